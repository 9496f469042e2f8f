//! Acknowledges commits in place of a standby, on a primary that may write alone.
//!
//! Only the checkpointer can switch the wait for standbys off, and it ignores reloads while it syncs files or runs a
//! forced checkpoint. A WAL sender releases commits at any time. So a local client streams the WAL and discards it.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use hastmon_part::job::Job;

use super::connection::{Connection, QueryError};
use super::instance::Instance;
use super::processes::Postmaster;

/// The client's name in `synchronous_standby_names`.
pub(super) const NAME: &str = "hastmon_writes_alone";
/// The longest time between two replies. A sender that has just become synchronous releases commits at the next one.
const REPLY_INTERVAL: Duration = Duration::from_millis(20);
/// The size of the first three fields of a message with WAL: its start, the end of the log, and the time.
const WAL_HEADER_BYTES: usize = 24;

/// The running client. It ends when this value is dropped.
pub(super) struct StandIn {
    stream: UnixStream,
    task: Job<()>,
}

impl StandIn {
    /// `flushed` is an offset that the server has on disk.
    pub(super) fn start(instance: &Instance, postmaster: &Postmaster, flushed: u64) -> Result<Self, QueryError> {
        let mut connection = Connection::open_replication(instance, postmaster)?;
        connection.query(&format!("SET application_name = {NAME}"))?;
        connection.send(&format!("START_REPLICATION PHYSICAL {:X}/{:X}", flushed >> 32, flushed & 0xFFFF_FFFF))?;
        let stream = connection.into_stream();
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(REPLY_INTERVAL))?;
        let own = stream.try_clone()?;
        Ok(Self { stream, task: Job::start(move || acknowledge(own, flushed).map_err(|error| error.to_string())) })
    }

    pub(super) fn has_ended(&self) -> bool {
        self.task.result(Duration::ZERO).is_some()
    }
}

impl Drop for StandIn {
    fn drop(&mut self) {
        // The server may have closed the connection.
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Confirms only WAL that has arrived. The server would remember a later offset, and then not wait for real standbys.
fn acknowledge(mut stream: UnixStream, mut received: u64) -> io::Result<()> {
    let (mut input, mut buffer) = (BytesMut::new(), vec![0; 1 << 17]);
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => input.extend_from_slice(buffer.get(..length).unwrap_or_default()),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
        while let Some(message) = take_message(&mut input) {
            match &*message {
                [b'd', _, _, _, _, b'w', body @ ..] => received = end_of_wal(body).unwrap_or(received),
                [b'E' | b'Z' | b'c', ..] => return Ok(()),
                _ => {}
            }
        }
        // A status update: the offsets that are written, flushed and replayed, no time, and no request for an answer.
        stream.write_all(&[b"d\0\0\0\x26r".as_slice(), &received.to_be_bytes().repeat(3), &[0; 9]].concat())?;
    }
}

/// A whole message: its type, its length and its body.
fn take_message(input: &mut BytesMut) -> Option<BytesMut> {
    let length = usize::try_from(input.get(1..5)?.get_u32()).ok()?;
    (input.len() > length).then(|| input.split_to(length + 1))
}

fn end_of_wal(body: &[u8]) -> Option<u64> {
    u64::from_be_bytes(*body.first_chunk()?).checked_add(body.get(WAL_HEADER_BYTES..)?.len().try_into().ok()?)
}
