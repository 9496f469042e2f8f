//! The helper process that makes one call to the provider of a route. It reads the token file, so the daemon never
//! has the token.

use std::io::{self, Write as _};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use hastmon_core::route::{Answer, Call, Fault};
use hastmon_host::os::process::self_program;
use hastmon_host::route;
use hastmon_host::script::{one_shot, printable};
use tokio::process::{Child, Command};

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon route";
/// The environment variable with the call as JSON.
const CALL_VARIABLE: &str = "HASTMON_ROUTE_CALL";
/// The longest call. It has room for two requests that each use up their own limit.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// The longest result. It fits into an empty pipe on every system.
const MAX_RESULT: usize = 4096;
/// The longest error text, which leaves room for escapes.
const MAX_TEXT_CHARS: usize = 400;

/// The command that starts the helper.
pub(crate) fn command(call: &Call) -> Command {
    // If this program cannot be found, starting the command reports that.
    let mut command = Command::new(self_program().unwrap_or_default());
    command.arg0(TITLE).env(CALL_VARIABLE, serde_json::to_string(call).unwrap_or_default());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    command
}

/// Waits for the helper's result. When `cancel` completes, the helper and its client are killed.
pub(crate) async fn result(started: io::Result<Child>, cancel: impl Future) -> Result<Answer, Fault> {
    let mut child = started.map_err(|error| Fault::unavailable(format!("cannot start a helper process: {error}")))?;
    let output = child.stdout.take();
    let (ended, _) = one_shot::wait(child, tokio::time::timeout(TIME_LIMIT, cancel)).await;
    ended.map_err(|_| Fault::unreachable(format!("the provider has not answered within {TIME_LIMIT:?}")))?;
    let mut bytes = [0; MAX_RESULT];
    let length = output.map_or(0, |output| rustix::io::read(&output, &mut bytes).unwrap_or(0));
    let result = serde_json::from_slice(bytes.get(..length).unwrap_or_default());
    result.unwrap_or_else(|_| Err(Fault::unavailable("the helper process has ended without a result")))
}

/// The main function of the helper. Prints the result as JSON.
pub fn main() -> ExitCode {
    let call = std::env::var(CALL_VARIABLE).ok().and_then(|text| serde_json::from_str::<Call>(&text).ok());
    let Some(call) = call else { return ExitCode::FAILURE };
    let mut result = route::perform(&call);
    match &mut result {
        Ok(Answer::Read(_, reading)) => reading.holder = printable::line(&reading.holder),
        Ok(Answer::Accepted) => {}
        Err(fault) => fault.text = printable::line(&fault.text).chars().take(MAX_TEXT_CHARS).collect(),
    }
    let text = serde_json::to_vec(&result).unwrap_or_default();
    ExitCode::from(u8::from(text.len() > MAX_RESULT || io::stdout().write_all(&text).is_err()))
}
