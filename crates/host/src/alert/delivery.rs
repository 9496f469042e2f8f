//! Hands one alert to `sendmail` or `curl`. A URL reaches curl only on its standard input, and curl's messages are
//! discarded, because they repeat the URL.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hastmon_cluster::view::Severity;
use hastmon_core::config::{AlertFormat, AlertTarget};
use hastmon_core::hooks::{Exit, HookOutcome};
use hastmon_sys::program::{find, own_path_then};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::time::timeout;

use super::message::Message;
use crate::os::realtime::Starter;
use crate::script::one_shot;

/// The program is killed after this time, so that the next node can try.
const RUN_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit of a whole delivery. Even the start of a program can hang on a failed disk.
pub const TIMEOUT: Duration = Duration::from_secs(20);
/// A host that is cut off gives up early, because its alert would be stale when the network returns. The time still
/// lets the resolver try a second name server.
const CONNECT_SECONDS: &str = "7";
/// Searched after `PATH`, which often lacks the directory of `sendmail`.
const DIRECTORIES: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
/// The digits of an HTTP status.
const STATUS_DIGITS: u64 = 3;

/// The reply to a test: each receiver's name with its result.
pub type TestResults = Vec<(String, Result<(), String>)>;

const fn program(target: &AlertTarget) -> &'static str {
    if target.is_url() { "curl" } else { "sendmail" }
}

fn not_installed(target: &AlertTarget) -> String {
    let package = if target.is_url() { "the package curl" } else { "a mail server, or a client such as msmtp-mta" };
    format!("{} is not installed: install {package}", program(target))
}

/// Says what to install if this host lacks the program for a receiver. May block.
pub fn missing_program(target: &AlertTarget) -> Option<String> {
    match find(own_path_then(DIRECTORIES), program(target), Path::is_file) {
        Some(_) => None,
        None => Some(not_installed(target)),
    }
}

/// Delivers a message, or says why that has failed.
pub async fn deliver(starter: &Starter, target: &AlertTarget, message: &Message) -> Result<(), String> {
    let result = timeout(TIMEOUT, Box::pin(run(starter, target, message))).await;
    result.unwrap_or_else(|_| Err(format!("{} hangs", program(target))))
}

async fn run(starter: &Starter, target: &AlertTarget, message: &Message) -> Result<(), String> {
    let name = program(target);
    let mut command = Command::new(name);
    command.env("PATH", own_path_then(DIRECTORIES)).stdin(Stdio::piped()).process_group(0);
    let input = match target {
        AlertTarget::Mail { to, from } => {
            command.arg("-i").args(from.iter().flat_map(|from| ["-f", from.as_str()])).arg(to);
            command.stdout(Stdio::null()).stderr(Stdio::piped());
            message.mail(to, from.as_deref())
        }
        AlertTarget::Url { format, .. } => {
            command.args(["-q", "--silent", "--globoff", "--output", "/dev/null", "--write-out", "%{http_code}"]);
            command
                .args(["--connect-timeout", CONNECT_SECONDS, "--config", "-"])
                .stdout(Stdio::piped())
                .stderr(Stdio::null());
            curl_options(target.address(), *format, message)
        }
    };
    let mut child = starter.start(command).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => not_installed(target),
        _ => format!("{name} cannot be started: {error}"),
    })?;
    let (stdin, stdout) = (child.stdin.take(), child.stdout.take());
    let write_input = async {
        // The exit code says more than a failed write.
        let _ = async { stdin?.write_all(input.as_bytes()).await.ok() }.await;
        std::future::pending::<()>().await
    };
    let (ended, errors) = one_shot::wait(child, timeout(RUN_TIMEOUT, write_input)).await;
    match (ended, stdout) {
        (Ok(Exit::Code(0)), None) => Ok(()),
        (Ok(Exit::Code(code)), Some(stdout)) => {
            let mut status = String::new();
            let _ = stdout.take(STATUS_DIGITS).read_to_string(&mut status).await;
            curl_result(code, status.parse().ok())
        }
        (ended, _) => {
            let outcome = ended.map_or(HookOutcome::TimedOut(RUN_TIMEOUT), HookOutcome::Ended);
            Err(format!("{name}: {outcome}{}", errors.first().map_or(String::new(), |line| format!(": {line}"))))
        }
    }
}

/// The request, in the syntax of curl's configuration files.
fn curl_options(url: &str, format: AlertFormat, message: &Message) -> String {
    let option = |name: &str, value: &str| {
        format!("{name} = \"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
    };
    let priority = if message.level == Severity::Critical { "X-Priority: high" } else { "X-Priority: default" };
    let (headers, body) = match format {
        AlertFormat::Text => {
            (vec!["Content-Type: text/plain; charset=utf-8", "X-Title: hastmon", priority], message.text())
        }
        AlertFormat::Slack => (vec!["Content-Type: application/json"], message.slack()),
    };
    let mut options = option("url", url) + &option("data-raw", &body);
    options.extend(headers.into_iter().map(|header| option("header", header)));
    options
}

/// Explains the exit codes of curl(1). A redirection is a failure, because the alert has not arrived.
fn curl_result(code: i32, status: Option<u16>) -> Result<(), String> {
    let why = match (code, status) {
        (0, Some(200..300) | None) => return Ok(()),
        (0, Some(status)) => return Err(format!("the server answered with HTTP status {status}")),
        (3, _) => "the URL is malformed",
        (5 | 6, _) => "the name of the server or proxy cannot be resolved",
        (7, _) => "the connection to the server failed",
        (28, _) => "the server does not answer",
        (35, _) => "the TLS handshake failed",
        (51 | 60 | 77, _) => "the server's certificate cannot be verified",
        (52 | 55 | 56, _) => "the server closed the connection",
        _ => "the request failed",
    };
    Err(format!("{why} (exit code {code} of curl)"))
}
