//! Counts the logins that this process has given up, but that still occupy a connection of the server. A backend that
//! waits for a lock during its login obeys no timeout, and does not notice that its client has left.

use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use hastmon_sys::sync::lock;
use rustix::process::Pid;

static ABANDONED: Mutex<Vec<Attempt>> = Mutex::new(Vec::new());

struct Attempt {
    server: Pid,
    /// The database or the address.
    target: String,
    stream: UnixStream,
}

impl Attempt {
    fn has_backend(&mut self) -> bool {
        io::copy(&mut self.stream, &mut io::sink()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// A login counts as abandoned if this value is dropped before the server has answered.
#[derive(Default)]
pub(super) struct PendingLogin(Option<Attempt>);

impl PendingLogin {
    /// `stream` must be non-blocking.
    pub(super) fn new(server: Pid, target: &str, stream: &UnixStream) -> io::Result<Self> {
        Ok(Self(Some(Attempt { server, target: target.to_owned(), stream: stream.try_clone()? })))
    }

    pub(super) fn note_answer(&mut self) {
        self.0 = None;
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        if let Some(attempt) = self.0.take() {
            // The backend exits as soon as it reads, unless it has done so already.
            let _ = attempt.stream.shutdown(Shutdown::Write);
            lock(&ABANDONED).push(attempt);
        }
    }
}

/// The target of each abandoned login that the server still has.
pub(super) fn targets(server: Pid) -> Vec<String> {
    let mut all = lock(&ABANDONED);
    all.retain_mut(Attempt::has_backend);
    all.iter().filter(|attempt| attempt.server == server).map(|attempt| attempt.target.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_login_counts_until_the_server_closes_it() {
        let (client, server) = UnixStream::pair().unwrap();
        client.set_nonblocking(true).unwrap();
        PendingLogin::new(Pid::INIT, "answered", &client).unwrap().note_answer();
        drop(PendingLogin::new(Pid::INIT, "locked", &client).unwrap());
        assert_eq!(targets(Pid::INIT), ["locked"]);
        server.shutdown(Shutdown::Write).unwrap();
        assert!(targets(Pid::INIT).is_empty());
    }
}
