//! The channel between the daemon and a worker: JSON packets over a socket pair, optionally with descriptors. A packet
//! is never sent in part.

pub(crate) mod adoption_socket;

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;

use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::worker::{OrderlyExit, WaitingWorker, WorkerReport, WorkerRequest, WorkerSetup};
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::{log, process, sysexits};
use hastmon_sys::sync::lock;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::process::{Child, Command};
use zeroize::Zeroize;

/// The maximum packet size, which is the limit of FreeBSD's kernel. A setup with the maximum number of remotes and
/// friends takes half of it.
const MAX_PACKET: usize = 64 << 10;
/// The maximum number of descriptors per packet: the two connections to a secondary.
const MAX_DESCRIPTORS: usize = 2;

/// The version of the protocol between a daemon and a worker that it adopts. It stays the same as long as only fields
/// with defaults are added.
pub const VERSION: u32 = 1;

/// The first message of a worker without a daemon to each client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) version: u32,
    /// The state for adoption; `None` if the worker is exiting.
    pub(crate) waiting: Option<Box<WaitingWorker>>,
}

/// A message from the daemon to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToWorker {
    /// The first packet for a new worker. It carries the lease timer, if there is one.
    #[serde(rename = "Setup")]
    WorkerLaunch(Box<WorkerLaunch>),
    /// A reply to a [`Greeting`]: the client is now the worker's daemon. It carries a new timer, if there is one.
    Adopt { feeder: Option<std::path::PathBuf>, verbosity: u8 },
    /// The other reply to a greeting, understood by every version: no daemon will adopt the worker.
    Dismiss,
    /// The daemon is about to be replaced.
    Leaving,
    #[serde(rename = "Brief")]
    Request(WorkerRequest),
    /// The new end of the permit, for a worker that has no timer or must wake for each renewal.
    Deadline(Instant),
    /// The new socket of the hardware watchdog feeder; `None` if there is none.
    Feeder(Option<std::path::PathBuf>),
    /// The worker's lock may be gone, so check and recreate it. The flag says whether the loss has been logged.
    RenewLock(bool),
    /// Something unmonitored has changed, so check the resource even though its monitors are quiet.
    #[serde(rename = "LookAgain")]
    Recheck,
    /// Protocol 0: a secondary is sent a heartbeat. The packet carries copies of the two connections.
    Secondary,
}

/// Everything that a worker needs to start.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WorkerLaunch {
    /// The worker's task. Boxed, because deserializing it in place uses stack pages that a worker keeps.
    #[serde(rename = "charge")]
    pub(crate) worker: Box<WorkerSetup>,
    /// The socket of the hardware watchdog feeder, if there is one.
    pub(crate) feeder: Option<std::path::PathBuf>,
    #[serde(rename = "manner")]
    pub(crate) options: ProcessOptions,
    /// The file that the worker locks while it lives, so that no two workers of a resource act on this node, even under
    /// different daemons.
    pub(crate) lock: std::path::PathBuf,
    /// A worker of the previous daemon had something running. Once it has exited, its state file says whether it could
    /// stop that.
    #[serde(rename = "reads_note")]
    pub(crate) reads_state_file: bool,
    /// Run with realtime priority and locked memory. This does not apply to the scripts.
    pub(crate) realtime: bool,
}

/// The options that the daemon passes to the processes that run scripts.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProcessOptions {
    /// Log to standard error instead of syslog.
    pub(crate) foreground: bool,
    /// How often `-d` was given.
    pub(crate) verbosity: u8,
    /// The soft descriptor limit for scripts.
    pub(crate) descriptor_limit: Option<u64>,
}

impl ProcessOptions {
    /// Applies the options to this process.
    ///
    /// # Errors
    /// Fails if the log or the descriptor limit cannot be set up.
    pub(crate) fn apply(self) -> io::Result<()> {
        log::init(self.verbosity);
        log::use_nonblocking_sink(self.foreground)?;
        process::set_descriptor_limit(self.descriptor_limit)
    }
}

/// A message from a worker to the daemon.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromWorker {
    /// A report, with the time at which it was made.
    #[serde(rename = "Dated")]
    Report(Instant, WorkerReport),
    /// An event that the worker has logged, with its time. It is JSON text because a daemon of another version may not
    /// know it.
    Event(Instant, String),
    /// The worker is exiting.
    #[serde(rename = "Farewell")]
    Exiting(OrderlyExit),
}

/// Finishes a child process of the daemon: logs an error with the prefix `what`, and returns the exit code.
pub(crate) fn finish_process(what: &str, outcome: io::Result<()>) -> ExitCode {
    let code = match outcome {
        Ok(()) => sysexits::OK,
        Err(error) => {
            ::log::error!("{what}: {error}");
            sysexits::TEMPFAIL
        }
    };
    log::flush();
    ExitCode::from(code)
}

/// The exact title of a worker process, so that `pgrep -f` finds it.
pub fn worker_title(resource: &str, role: Role) -> String {
    format!("hastmon: {resource} ({role})")
}

/// Starts this program again with `title`, in its own process group, so that ^C on the terminal reaches only the
/// daemon. Its standard input is the other end of the channel, see [`take_stdin`].
///
/// # Errors
/// Fails if the channel or the process cannot be created.
pub(crate) async fn start_self(
    starter: &Starter,
    title: &str,
    arguments: &[OsString],
    variable: Option<(&str, &str)>,
) -> io::Result<(Child, Channel)> {
    let (ours, theirs) = pair()?;
    let mut command = Command::new(process::self_program()?);
    command.arg0(title).args(arguments).envs(variable).stdin(Stdio::from(theirs)).process_group(0);
    Ok((starter.start(command).await?, ours))
}

/// Takes the channel that this process got as standard input, and replaces it with `/dev/null` for child processes.
///
/// # Errors
/// Fails if no descriptor is free, or `/dev/null` cannot be opened.
pub(crate) fn take_stdin() -> io::Result<OwnedFd> {
    let channel = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), 3)?;
    let null = std::fs::File::open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    Ok(channel)
}

/// One end of the channel.
#[derive(Debug)]
pub(crate) struct Channel {
    /// Registered only for reading. Writability is watched only while the channel is full, or each packet that the
    /// other side reads would wake this one.
    socket: AsyncFd<OwnedFd>,
}

/// Creates a channel: one end for this process, and one for another.
///
/// # Errors
/// Fails if the system lacks descriptors or memory.
pub(crate) fn pair() -> io::Result<(Channel, OwnedFd)> {
    let (ours, theirs) = socket_pair()?;
    Ok((Channel::new(ours)?, theirs))
}

/// Like [`pair`], for a process without a runtime.
pub(crate) fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?)
}

/// Passes `descriptor` to a process whose standard streams are all in use, and returns the writing end of its input.
/// The descriptor travels with a leading space.
pub(crate) fn attach_to_input(command: &mut std::process::Command, descriptor: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    send_bytes(&ours, b" ", &[descriptor])?;
    command.stdin(theirs);
    Ok(ours)
}

/// Takes the descriptor of [`attach_to_input`].
pub(crate) fn take_attached(input: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(input, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    descriptors_of(&mut control).pop().ok_or_else(|| io::Error::other("the daemon has passed no descriptor"))
}

impl Channel {
    /// Takes an end that was inherited.
    ///
    /// # Errors
    /// The descriptor cannot be watched.
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        Ok(Self { socket: watched(socket, Interest::READABLE)? })
    }

    /// Sends a message with descriptors, waiting while the channel is full. Cancelling loses only this message.
    ///
    /// # Errors
    /// Fails if the other side is gone, or the message is too large for a packet.
    pub(crate) async fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        loop {
            match send_packet(self.socket.get_ref(), message, descriptors) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable().await?,
                sent => return sent,
            }
        }
    }

    /// Waits until the channel is writable, or the other side is gone.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        watched(self.socket.get_ref().try_clone()?, Interest::WRITABLE)?.writable().await.map(drop)
    }

    /// Like [`send`](Self::send), but does not wait.
    ///
    /// # Errors
    /// As for `send`, and [`io::ErrorKind::WouldBlock`] if the channel is full.
    pub(crate) fn try_send(&self, message: &impl Serialize) -> io::Result<()> {
        self.try_send_with(message, &[])
    }

    /// Like `try_send`, with descriptors.
    pub(crate) fn try_send_with(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        send_packet(self.socket.get_ref(), message, descriptors)
    }

    /// Whether a message is pending, even one that the runtime has not noticed yet.
    pub(crate) fn has_unread(&self) -> bool {
        rustix::io::ioctl_fionread(self.socket.get_ref()).is_ok_and(|bytes| bytes > 0)
    }

    /// Waits for the next message; `None` if the other side is gone. Cancel safe.
    ///
    /// # Errors
    /// Fails if the packet cannot be parsed, which means that the other side is another version.
    pub(crate) async fn receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        self.socket.async_io(Interest::READABLE, |_| self.try_receive()).await
    }

    /// Like [`receive`](Self::receive), but reads directly. Fails with [`io::ErrorKind::WouldBlock`] if no message is
    /// pending.
    pub(crate) fn try_receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        for _ in 0..2 {
            match receive_packet(self.socket.get_ref()) {
                // The other side exited with unread data. Linux reports that once, before its remaining messages.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
                received => return received,
            }
        }
        Ok(None)
    }
}

/// A blocking end of the channel, for a process without a runtime.
#[derive(Debug)]
pub(crate) struct BlockingChannel(OwnedFd);

impl AsFd for BlockingChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl BlockingChannel {
    /// Takes an end that was inherited.
    pub(crate) const fn new(socket: OwnedFd) -> Self {
        Self(socket)
    }

    /// Waits for the next message; `None` when the other side is gone.
    ///
    /// # Errors
    /// As of [`Channel::receive`].
    pub(crate) fn receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
        loop {
            match receive_packet(&self.0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // If a signal interrupts the wait, just try again.
                    let _ = poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None);
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
                received => return received,
            }
        }
    }

    /// Waits for `span`. Returns `true` if no message arrives and the channel stays open.
    pub(crate) fn is_silent_for(&self, span: std::time::Duration) -> bool {
        let wait = || poll(&mut [PollFd::new(&self.0, PollFlags::IN)], span.try_into().ok().as_ref());
        rustix::io::retry_on_intr(wait) == Ok(0)
    }

    /// Sends a message.
    ///
    /// # Errors
    /// As of [`Channel::try_send`].
    pub(crate) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_with(message, &[])
    }

    /// Like `send`, with descriptors.
    pub(crate) fn send_with(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        send_packet(&self.0, message, descriptors)
    }
}

#[expect(
    deprecated,
    reason = "for types that close or change their descriptor unseen, which this one cannot; what follows it is unsafe"
)]
pub(crate) fn watched(socket: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(socket, interest)
}

/// The buffer for packets, used for one at a time. Packets may contain secrets of a resource's parts, so it is wiped,
/// and has a fixed size because growing would leave copies. Only the pages that were used take memory.
static PACKET_BUFFER: Mutex<[u8; MAX_PACKET]> = Mutex::new([0; MAX_PACKET]);

fn send_packet(socket: &OwnedFd, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut buffer = lock(&PACKET_BUFFER);
    let mut rest = buffer.as_mut_slice();
    let written = serde_json::to_writer(&mut rest, message);
    let size = MAX_PACKET - rest.len();
    let (packet, _) = buffer.split_at_mut(size);
    let sent = match written {
        Ok(()) => send_bytes(socket, packet, descriptors),
        // Serializing can fail only because the buffer is full.
        Err(_) => Err(io::Error::new(io::ErrorKind::InvalidInput, "too large for a packet between daemon and worker")),
    };
    packet.zeroize();
    sent
}

fn send_bytes(socket: &OwnedFd, packet: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() && !control.push(SendAncillaryMessage::ScmRights(descriptors)) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too many descriptors for a packet"));
    }
    sendmsg(socket, &[IoSlice::new(packet)], &mut control, SendFlags::NOSIGNAL | SendFlags::DONTWAIT)?;
    Ok(())
}

fn receive_packet<T: DeserializeOwned>(socket: &OwnedFd) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut buffer = lock(&PACKET_BUFFER);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let received = recvmsg(socket, &mut [IoSliceMut::new(&mut *buffer)], &mut control, flags)?;
    // Descriptors beyond this process's limit are dropped, but the message is still valid.
    if received.flags.contains(ReturnFlags::TRUNC) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a packet between daemon and worker was truncated"));
    }
    let packet = buffer.get_mut(..received.bytes).unwrap_or_default();
    if packet.is_empty() {
        return Ok(None);
    }
    let message = serde_json::from_slice(packet);
    packet.zeroize();
    Ok(Some((message?, descriptors_of(&mut control))))
}

fn descriptors_of(control: &mut RecvAncillaryBuffer<'_>) -> Vec<OwnedFd> {
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    descriptors
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    #[test]
    fn messages_arrive_whole_in_order_and_with_their_descriptors() {
        run(async {
            let (daemon, worker) = pair().unwrap();
            let worker = Channel::new(worker).unwrap();
            let (mut reader, writer) = std::io::pipe().unwrap();
            let adopt = ToWorker::Adopt { feeder: None, verbosity: 3 };
            daemon.send(&ToWorker::Recheck, &[]).await.unwrap();
            daemon.send(&adopt, &[writer.as_fd()]).await.unwrap();
            drop((daemon, writer));

            let (first, none) = worker.receive::<ToWorker>().await.unwrap().unwrap();
            assert!(matches!(first, ToWorker::Recheck) && none.is_empty());
            let (second, mut passed) = worker.receive::<ToWorker>().await.unwrap().unwrap();
            assert!(matches!(second, ToWorker::Adopt { verbosity: 3, .. }));
            std::fs::File::from(passed.pop().unwrap()).write_all(b"through").unwrap();
            let mut text = String::new();
            reader.read_to_string(&mut text).unwrap();
            assert_eq!(text, "through");
            assert!(
                worker.receive::<ToWorker>().await.unwrap().is_none(),
                "the end of the daemon is the end of the channel"
            );
        });
    }

    #[test]
    fn message_arriving_during_a_poll_is_not_truncated() {
        const COUNT: u64 = 60_000;
        run(async {
            let (ours, theirs) = pair().unwrap();
            let sender = std::thread::spawn(move || {
                run(async {
                    let channel = Channel::new(theirs).unwrap();
                    for number in 0..COUNT {
                        channel.send(&number, &[]).await.unwrap();
                        // Send slowly, so that the other side polls before the message arrives.
                        std::thread::yield_now();
                        tokio::task::yield_now().await;
                    }
                });
            });
            for expected in 0..COUNT {
                let received = ours.receive::<u64>().await.unwrap();
                assert!(matches!(received, Some((number, _)) if number == expected));
            }
            assert!(ours.receive::<FromWorker>().await.unwrap().is_none());
            sender.join().unwrap();
        });
    }

    #[test]
    fn last_message_is_received_from_a_side_that_exits_with_unread_data() {
        run(async {
            let (daemon, worker) = pair().unwrap();
            let worker = Channel::new(worker).unwrap();
            daemon.send(&ToWorker::Recheck, &[]).await.unwrap();
            worker.send(&FromWorker::Exiting(OrderlyExit::Done), &[]).await.unwrap();
            drop(worker);
            let (last, _) = daemon.receive::<FromWorker>().await.unwrap().unwrap();
            assert!(matches!(last, FromWorker::Exiting(OrderlyExit::Done)));
            assert!(daemon.receive::<FromWorker>().await.unwrap().is_none());
        });
    }

    #[test]
    fn full_channel_does_not_block_the_sender() {
        run(async {
            let (daemon, _worker) = pair().unwrap();
            let full = (0..100_000).find_map(|_| daemon.try_send(&ToWorker::Recheck).err());
            assert_eq!(full.unwrap().kind(), io::ErrorKind::WouldBlock);
        });
    }

    #[test]
    fn a_message_larger_than_a_packet_is_refused() {
        run(async {
            let (daemon, _worker) = pair().unwrap();
            let order = "x".repeat(MAX_PACKET);
            assert_eq!(daemon.send(&order, &[]).await.unwrap_err().kind(), io::ErrorKind::InvalidInput);
        });
    }

    /// A worker outlives an upgrade of its daemon. If this test fails, give the new field a default or raise
    /// [`VERSION`].
    #[test]
    fn messages_of_version_1_are_understood() {
        const MESSAGES: &str = r#"[
            {"version":1,"waiting":{"resource":"web","permit":PERMIT,"heritage":HERITAGE,"is":IS,
                "runs":{"exec":{"Script":"/r"},"limits":{"start":SPAN,"stop":SPAN,"kill":null,"status":SPAN,"other":SPAN}}}},
            [{"Adopt":{"feeder":null,"verbosity":0}},"Dismiss",{"Deadline":9},{"Feeder":"/f"},{"RenewLock":true},"LookAgain",
                {"Brief":{"number":1,"permit":PERMIT,"will":{"state":"run","is_ending":false,"waits":HERITAGE,"stops":true,"kept":[2,3]},
                    "commands":[{"Run":["status","why"]},{"Stop":"why"},{"Close":"why"},"Hurry",{"Watch":true},"Leave"]}}],
            [{"Event":[9,"of a later version"]},{"Farewell":"Done"},
                {"Dated":[9,{"number":1,"is":IS,"deeds":["Stopping","Closed","Failed",{"Watched":SPAN},"Noticed",
                    {"Finished":[{"hook":"stop","outcome":{"ended":{"code":0}},"took":SPAN},["line"]]}]}]}]
        ]"#;
        let text = MESSAGES
            .replace("PERMIT", r#"{"epoch":7,"until":9,"budget":BUDGET}"#)
            .replace(
                "HERITAGE",
                r#"{"terms":{"lease":SPAN,"budget":BUDGET},"is_forced":false,"voters":["a"],"unasked":{"Off":"b"}}"#,
            )
            .replace(
                "IS",
                r#"{"is_closed":false,"is_ending":false,"is_vital":false,"calls":["start"],"has_left_over":false}"#,
            )
            .replace("BUDGET", r#"{"span":SPAN,"kills":true}"#)
            .replace("SPAN", r#"{"secs":1,"nanos":0}"#);
        let (greeting, ..): (Greeting, Vec<ToWorker>, Vec<FromWorker>) = serde_json::from_str(&text).unwrap();
        assert_eq!(greeting.version, VERSION);
    }

    #[test]
    fn the_title_of_a_worker_is_exact() {
        assert_eq!(worker_title("web", Role::Secondary), "hastmon: web (secondary)");
    }
}
