//! The end of a script that is no hook: `fence` or `notify`. What it says is read whatever it is, so that no full pipe keeps it from its work.

use std::convert::Infallible;

use hastmon_core::hooks::Exit;
use rustix::process::{Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr};

use super::{group_of, how_ended, printable};

/// Bytes of what it says on standard error that are told with its failure.
const MAX_SAID: usize = 1024;

/// How it has ended, and what it said on standard error. It is killed when `cut` gives a reason.
pub(crate) async fn end<Why>(mut child: Child, cut: impl Future<Output = Why>) -> (Result<Exit, Why>, Vec<String>) {
    let (mut errors, mut said) = (child.stderr.take(), Vec::new());
    let ended = tokio::select! {
        biased;
        ended = child.wait() => Ok(how_ended(ended)),
        why = cut => Err(why),
        never = read(errors.as_mut(), &mut said) => match never {},
    };
    if let Some(group) = group_of(&child).filter(|_| ended.is_err()) {
        // Fails only when the group is gone.
        let _ = kill_process_group(group, Signal::KILL);
        // One that is dropped has the runtime listen for CHLD, which would wake all workers (`guardian::prepare`).
        tokio::spawn(async move { child.wait().await });
    }
    // What it said last may not have been looked at yet.
    let mut last = [0; MAX_SAID];
    let read = errors.map_or(0, |errors| rustix::io::read(&errors, &mut last).unwrap_or(0));
    said.extend(last.iter().take(read.min(MAX_SAID - said.len())));
    (ended, printable::lines(&said))
}

/// Reads all that it says, and keeps the beginning.
async fn read(errors: Option<&mut ChildStderr>, said: &mut Vec<u8>) -> Infallible {
    if let Some(errors) = errors {
        let _ = errors.take(MAX_SAID as u64).read_to_end(said).await;
        let _ = tokio::io::copy(errors, &mut tokio::io::sink()).await;
    }
    std::future::pending().await
}
