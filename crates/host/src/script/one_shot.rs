//! Waits for a script that is not a hook: `fence` or `notify`. Its standard error is always drained, so that a full
//! pipe cannot block it.

use std::convert::Infallible;

use hastmon_core::hooks::Exit;
use rustix::process::{Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, ChildStderr};

use super::{exit_of_wait, group_of, printable};

/// The number of bytes of standard error that are reported with a failure.
const MAX_STDERR: usize = 1024;

/// Waits for the script, and returns its exit and its standard error output. The script is killed when `abort`
/// completes.
pub async fn wait<Why>(mut child: Child, abort: impl Future<Output = Why>) -> (Result<Exit, Why>, Vec<String>) {
    let (mut errors, mut output) = (child.stderr.take(), Vec::new());
    let ended = tokio::select! {
        biased;
        ended = child.wait() => Ok(exit_of_wait(ended)),
        why = abort => Err(why),
        never = read(errors.as_mut(), &mut output) => match never {},
    };
    if let Some(group) = group_of(&child).filter(|_| ended.is_err()) {
        // Fails only if the group is already gone.
        let _ = kill_process_group(group, Signal::KILL);
        // Dropping the child would make the runtime listen for SIGCHLD, which would wake all workers
        // (`worker::prepare`).
        tokio::spawn(async move { child.wait().await });
    }
    // The last output may not have been read yet.
    let mut last = [0; MAX_STDERR];
    let read = errors.map_or(0, |errors| rustix::io::read(&errors, &mut last).unwrap_or(0));
    output.extend(last.iter().take(read.min(MAX_STDERR - output.len())));
    (ended, printable::lines(&output))
}

/// Reads all output, and keeps its beginning.
async fn read(errors: Option<&mut ChildStderr>, output: &mut Vec<u8>) -> Infallible {
    if let Some(errors) = errors {
        let _ = errors.take(MAX_STDERR as u64).read_to_end(output).await;
        let _ = tokio::io::copy(errors, &mut tokio::io::sink()).await;
    }
    std::future::pending().await
}
