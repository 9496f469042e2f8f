//! Clients that write all the time and remember each acknowledged row. They know nothing about hastmon: each one stays
//! with one server, and writes whenever that server lets it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::hosts::Hosts;
use crate::time::{now_ns, pause, seconds};

/// The table that the clients need.
pub const TABLE: &str = "CREATE TABLE written (id bigint PRIMARY KEY)";
/// The pause between two statements of a client, and so the resolution of all figures.
const INTERVAL: Duration = Duration::from_millis(25);
/// A client gives up a statement after this time. It is longer than any takeover, so a late acknowledgement is seen.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// A session of the user postgres on port 5432, without a password.
pub struct Session(BufReader<TcpStream>);

impl Session {
    pub fn open(server: Ipv4Addr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&(server, 5432).into(), Duration::from_millis(500))?;
        stream.set_read_timeout(Some(STATEMENT_TIMEOUT))?;
        let mut session = Self(BufReader::new(stream));
        session.exchange(b"", b"\0\x03\0\0user\0postgres\0").map(|_| session)
    }

    /// Runs a statement that returns at most one column. A warning counts as an error.
    pub fn query(&mut self, sql: &str) -> io::Result<Vec<String>> {
        self.exchange(b"Q", sql.as_bytes())
    }

    fn exchange(&mut self, tag: &[u8], body: &[u8]) -> io::Result<Vec<String>> {
        let length = u32::try_from(body.len() + 5).unwrap().to_be_bytes();
        self.0.get_mut().write_all(&[tag, &length, body, b"\0"].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let mut body = vec![0; usize::try_from(u32::from_be_bytes(length)).unwrap() - 4];
            self.0.read_exact(&mut body)?;
            match tag {
                b'Z' => return Ok(rows),
                b'D' => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
                b'E' | b'N' => return Err(io::Error::other(String::from_utf8_lossy(&body).replace('\0', " "))),
                _ => {}
            }
        }
    }
}

/// An acknowledged row.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    id: u64,
    pub server: &'static str,
    timeline: u32,
    pub sent_ns: u64,
    pub acked_ns: u64,
}

#[derive(Default)]
struct Shared {
    /// In the order of acknowledgement.
    acks: Mutex<Vec<Ack>>,
    next_id: AtomicU64,
    is_over: AtomicBool,
}

/// All clients of one database. They end when this value is dropped.
#[derive(Default)]
pub struct Clients(Arc<Shared>);

impl Clients {
    /// Starts a client on `host` for one server.
    pub fn add(&self, hosts: &Hosts, host: &str, server: &'static str, address: Ipv4Addr) {
        let shared = Arc::clone(&self.0);
        let client = move || {
            while !shared.is_over.load(Ordering::Relaxed) {
                let _ = shared.write(server, address);
                pause(INTERVAL * 4);
            }
        };
        hosts.inside(host, || drop(thread::spawn(client)));
    }

    pub fn count(&self) -> usize {
        self.0.acks.lock().unwrap().len()
    }

    /// The acknowledged rows, apart from the first `skipped`.
    pub fn after(&self, skipped: usize) -> Vec<Ack> {
        self.0.acks.lock().unwrap()[skipped..].to_vec()
    }

    pub fn latest(&self) -> Option<Ack> {
        self.0.acks.lock().unwrap().last().copied()
    }

    /// The longest time without an acknowledgement that ended after `since_ns`, in seconds.
    pub fn longest_gap(&self, since_ns: u64) -> f64 {
        let acks = self.0.acks.lock().unwrap();
        let recent = acks.windows(2).rev().take_while(|pair| pair[1].acked_ns > since_ns);
        seconds(recent.map(|pair| pair[1].acked_ns - pair[0].acked_ns).max().unwrap())
    }

    /// The acknowledged rows that the primary lacks, apart from the first `skipped`.
    pub fn lost(&self, primary: &mut Session, skipped: usize) -> io::Result<Vec<Ack>> {
        let mut acks = self.0.acks.lock().unwrap()[skipped..].to_vec();
        let first = acks.iter().map(|ack| ack.id).min().unwrap();
        let rows = primary.query(&format!("SELECT id FROM written WHERE id >= {first}"))?;
        let present: BTreeSet<u64> = rows.iter().map(|id| id.parse().unwrap()).collect();
        acks.retain(|ack| !present.contains(&ack.id));
        Ok(acks)
    }

    /// Two rows that prove that two servers acknowledged writes at once.
    pub fn overlap(&self) -> Option<(Ack, Ack)> {
        let acks = self.0.acks.lock().unwrap().clone();
        overlap(&acks)
    }
}

/// A server must not acknowledge a row that was sent after a later primary had acknowledged one.
fn overlap(acks: &[Ack]) -> Option<(Ack, Ack)> {
    let mut firsts = BTreeMap::new();
    acks.iter().find_map(|ack| {
        firsts.entry(ack.timeline).or_insert(*ack);
        let conflicts = |first: &&Ack| first.server != ack.server && first.acked_ns < ack.sent_ns;
        firsts.range(ack.timeline..).map(|(_, first)| first).find(conflicts).map(|first| (*first, *ack))
    })
}

impl Shared {
    fn write(&self, server: &'static str, address: Ipv4Addr) -> io::Result<()> {
        let (mut session, mut is_writable) = (Session::open(address)?, false);
        while !self.is_over.load(Ordering::Relaxed) {
            is_writable = is_writable || session.query("SHOW in_hot_standby")? == ["off"];
            if is_writable {
                let (id, sent_ns) = (self.next_id.fetch_add(1, Ordering::Relaxed), now_ns());
                let sql = format!("INSERT INTO written VALUES ({id}) RETURNING pg_walfile_name(pg_current_wal_lsn())");
                let timeline = u32::from_str_radix(&session.query(&sql)?[0][..8], 16).unwrap();
                self.acks.lock().unwrap().push(Ack { id, server, timeline, sent_ns, acked_ns: now_ns() });
            }
            pause(INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

#[test]
fn checker_finds_two_writable_servers() {
    let ack = |server, timeline, sent_ns, acked_ns| Ack { id: 0, server, timeline, sent_ns, acked_ns };
    assert!(overlap(&[ack("a", 1, 0, 1), ack("b", 2, 2, 3), ack("a", 3, 4, 5)]).is_none());
    assert!(overlap(&[ack("a", 1, 0, 1), ack("b", 2, 2, 3), ack("a", 1, 4, 5)]).is_some());
    assert!(overlap(&[ack("a", 2, 0, 1), ack("b", 2, 2, 3)]).is_some());
}
