//! Continuously sends malformed messages, or nothing, from known and unknown addresses.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{PORT, Wire, encode, poll_of};
use hastmon_harness::random::Random;
use hastmon_harness::time::pause;

/// The number of connections held open at once. It is below the daemon's limit for one address.
const MAX_HELD: usize = 12;

/// The background sender. It stops when this value is dropped.
pub(crate) struct GarbageSender {
    stopped: Arc<AtomicBool>,
    sent: Arc<AtomicUsize>,
    thread: Option<JoinHandle<()>>,
}

/// The daemons that receive garbage, and the source addresses.
struct Targets {
    daemons: Vec<(Ipv4Addr, PathBuf)>,
    sources: Vec<Ipv4Addr>,
}

/// A connection that is held open.
#[expect(dead_code, reason = "held, never read")]
enum HeldConnection {
    Network(Wire),
    Control(UnixStream),
}

impl GarbageSender {
    pub(crate) fn start(lab: &Lab, mut random: Random) -> Self {
        let targets = Targets {
            daemons: ["a", "b", "w"].map(|node| (lab.ip(node), lab.control_socket(node))).into(),
            // x is not in any node's configuration.
            sources: ["a", "b", "w", "x"].map(|node| lab.ip(node)).into(),
        };
        let (stopped, sent) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (is_over, count) = (Arc::clone(&stopped), Arc::clone(&sent));
        let thread = std::thread::spawn(move || {
            let mut held = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                held.extend(send(&targets, &mut random));
                count.fetch_add(1, Ordering::Relaxed);
                if held.len() > MAX_HELD {
                    drop(held.swap_remove(random.below(MAX_HELD)));
                }
                pause(random.ms(20, 200));
            }
        });
        Self { stopped, sent, thread: Some(thread) }
    }

    /// Stops the sender and returns the number of connection attempts.
    pub(crate) fn stop(mut self) -> usize {
        self.stopped.store(true, Ordering::Relaxed);
        self.thread.take().into_iter().for_each(|thread| thread.join().expect("nothing to fail in it"));
        self.sent.load(Ordering::Relaxed)
    }
}

impl Drop for GarbageSender {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}

/// Sends garbage over one new connection, and returns the connection if it should stay open. A daemon that is down or
/// closes the connection is not an error.
fn send(targets: &Targets, random: &mut Random) -> Option<HeldConnection> {
    let (ip, control) = random.pick(&targets.daemons);
    let is_local = random.below(4) == 0;
    // A flipped bit can turn the poll into a valid command, which the control socket must obey.
    let message = match random.below(if is_local { 5 } else { 6 }) {
        0 => Vec::new(),
        1 => {
            let count = 1 + random.below(200);
            random.bytes(count)
        }
        // A header that announces four gigabytes.
        2 => vec![0, 0xff, 0xff, 0xff, 0xff],
        // An unknown protocol version.
        3 => vec![77, 8, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8],
        // A truncated message.
        4 => encode(&poll_of("res"))[..9].to_vec(),
        _ => {
            let mut message = encode(&poll_of("res"));
            let at = random.below(message.len());
            message[at] ^= 1 << random.below(8);
            message
        }
    };
    let held = if is_local {
        let mut stream = UnixStream::connect(control).ok()?;
        let _ = stream.write_all(&message);
        HeldConnection::Control(stream)
    } else {
        let mut wire = Wire::connect(random.pick(&targets.sources), std::net::SocketAddrV4::new(ip, PORT)).ok()?;
        wire.send(&message);
        HeldConnection::Network(wire)
    };
    (random.below(2) == 0).then_some(held)
}
