//! The exchange between the helpers of a standby and of its primary. A MariaDB primary does not know how far each replica
//! has come, and cannot choose which of them acknowledges.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_part::store::channel::{Channel, Stream};
use hastmon_replica::CopyId;
use hastmon_sys::poll;
use hastmon_sys::program::{now, sleep};
use hastmon_sys::sync::lock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::instance::POLL_INTERVAL;
use super::proof::Proof;

const SERVICE: &str = "mariadb status";
/// The time between two exchanges.
const INTERVAL: Duration = Duration::from_millis(250);
/// A silent stream is replaced after this time, because another network may work.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A status is no longer sent if the server has not confirmed it for this long.
const MAX_STATUS_AGE: Duration = Duration::from_secs(2);
/// The longest message. A history grows by about 60 bytes with each promotion.
const MAX_LINE_BYTES: u64 = 4 << 20;

/// A standby's message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    /// While the copy is streaming: its ID, and the last transaction that it has on disk.
    pub(super) streams: Option<(CopyId, u64)>,
    /// The latest [`Order::id`] that the standby knows, if it does not acknowledge.
    pub(super) passive_under: Option<u64>,
    /// The primary refuses the standby's account.
    pub(super) is_denied: bool,
    /// The [`Proof::time`] of the last test commit that the standby has confirmed, or zero.
    pub(super) confirmed: u64,
}

/// A primary's answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Order {
    /// Changes with `chosen`.
    pub(super) id: u64,
    /// The one node that may acknowledge commits.
    pub(super) chosen: Option<String>,
    /// The nodes that have an account.
    pub(super) admitted: BTreeSet<String>,
    /// Commits wait although the chosen node has them.
    pub(super) lacks_acknowledgement: bool,
    /// The latest test commit.
    pub(super) proof: Option<Proof>,
    /// A planned move waits for the confirmation of a test commit.
    pub(super) is_moving: bool,
}

/// The latest message of one side, and its time.
type Slot<T> = Option<(Duration, T)>;

pub(super) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    socket.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

pub(super) fn receive<T: DeserializeOwned>(input: &mut BufReader<&UnixStream>) -> io::Result<T> {
    let mut line = String::new();
    if input.take(MAX_LINE_BYTES).read_line(&mut line)? == 0 {
        return Err(io::Error::other("the connection has ended"));
    }
    Ok(serde_json::from_str(&line)?)
}

/// The standby's side. Its thread ends with it.
pub(super) struct Uplink {
    /// The server ID of the primary.
    pub(super) server: u64,
    shared: Arc<Mutex<(Slot<Status>, Slot<Order>)>>,
}

impl Uplink {
    pub(super) fn new(channel: Channel, node: String, server: u64) -> Self {
        let shared = Arc::default();
        let weak = Arc::downgrade(&shared);
        Job::start(move || {
            while weak.strong_count() > 0 {
                // The age of the last order shows a failure.
                if let Ok(stream) = channel.connect(&node, &format!("{SERVICE} {server}")) {
                    let _ = Self::exchange(&stream.socket, &weak);
                }
                sleep(INTERVAL);
            }
            Ok(())
        });
        Self { server, shared }
    }

    fn exchange(socket: &UnixStream, shared: &Weak<Mutex<(Slot<Status>, Slot<Order>)>>) -> io::Result<()> {
        socket.set_read_timeout(Some(TIMEOUT))?;
        let mut input = BufReader::new(socket);
        while let Some(shared) = shared.upgrade() {
            let status = lock(&shared).0.filter(|(at, _)| now() < *at + MAX_STATUS_AGE);
            send(socket, &status.map(|(_, status)| status))?;
            let order = receive(&mut input)?;
            lock(&shared).1 = Some((now(), order));
            sleep(INTERVAL);
        }
        Ok(())
    }

    pub(super) fn set_status(&self, status: Status) {
        lock(&self.shared).0 = Some((now(), status));
    }

    /// The primary's order, if it has arrived `within` this time.
    pub(super) fn order(&self, within: Duration) -> Option<Order> {
        lock(&self.shared).1.clone().filter(|(at, _)| now() < *at + within).map(|(_, order)| order)
    }
}

/// The last status of each node, and its time.
pub(super) type Statuses = BTreeMap<String, (Duration, Status)>;

/// The primary's side. Its threads end with it.
pub(super) struct Downlinks {
    streams: Receiver<Stream>,
    shared: Arc<Mutex<(Statuses, Order)>>,
}

impl Downlinks {
    pub(super) fn new(channel: &Channel, server: u32) -> Self {
        Self { streams: channel.listen(&format!("{SERVICE} {server}")), shared: Arc::default() }
    }

    pub(super) fn statuses(&self) -> Statuses {
        lock(&self.shared).0.clone()
    }

    /// Returns a function that waits for the next status of a streaming standby, and returns whether one has come. With
    /// `node`, only that one counts.
    pub(super) fn next_contact(&self, node: Option<String>) -> impl FnOnce() -> bool + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            let began = now();
            let counts = |(from, (at, status)): (&String, &(Duration, Status))| {
                *at >= began && status.streams.is_some() && node.as_ref().is_none_or(|node| node == from)
            };
            poll::until(began + INTERVAL * 2, POLL_INTERVAL * 2, || lock(&shared).0.iter().any(counts))
        }
    }

    /// Sets the answer, and accepts new streams.
    pub(super) fn publish(&self, order: &Order) {
        lock(&self.shared).1.clone_from(order);
        for stream in self.streams.try_iter() {
            let weak = Arc::downgrade(&self.shared);
            Job::start(move || Self::answer(&stream, &weak).map_err(|error| error.to_string()));
        }
    }

    fn answer(stream: &Stream, shared: &Weak<Mutex<(Statuses, Order)>>) -> io::Result<()> {
        stream.socket.set_read_timeout(Some(TIMEOUT))?;
        let mut input = BufReader::new(&stream.socket);
        loop {
            let status: Option<Status> = receive(&mut input)?;
            let Some(shared) = shared.upgrade() else { return Ok(()) };
            lock(&shared).0.extend(status.map(|status| (stream.peer.clone(), (now(), status))));
            let order = lock(&shared).1.clone();
            send(&stream.socket, &order)?;
        }
    }
}
