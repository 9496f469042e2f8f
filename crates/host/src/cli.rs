//! The options that both programs share, and the daemon's command line, which `hastmonctl upgrade` also parses.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgAction, Args, Parser};

use crate::os::sysexits;

/// The daemon's PID file when `-P` is not given.
pub const DEFAULT_PIDFILE: &str = "/var/run/hastmon.pid";

/// A reason to exit before doing any work: help, the version, or a usage error.
#[derive(Debug, PartialEq, Eq)]
pub struct EarlyExit {
    /// The text to print. Ends with a newline.
    pub text: String,
    /// 0 for requested output (printed to stdout), 64 for a usage error (printed to stderr).
    pub code: u8,
    /// Whether the text is the version line.
    pub is_version: bool,
}

impl EarlyExit {
    /// Prints the text to stdout or stderr and returns the exit code. The version line also gets `commit`, which only
    /// the binaries know.
    pub fn report(mut self, commit: &str) -> ExitCode {
        if self.is_version {
            self.text = format!("{} (commit {commit})\n", self.text.trim_end());
        }
        // Ignore write errors: the reader may have closed the pipe.
        let _ = match self.code {
            sysexits::OK => io::stdout().write_all(self.text.as_bytes()),
            _ => io::stderr().write_all(self.text.as_bytes()),
        };
        ExitCode::from(self.code)
    }
}

impl From<clap::Error> for EarlyExit {
    fn from(error: clap::Error) -> Self {
        let code = if error.use_stderr() { sysexits::USAGE } else { sysexits::OK };
        Self { text: error.render().to_string(), code, is_version: error.kind() == ErrorKind::DisplayVersion }
    }
}

/// The options that both programs have.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct CommonArgs {
    /// Configuration
    #[arg(short, long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Log more; twice to log everything
    #[arg(short, long, global = true, action = ArgAction::Count)]
    pub debug: u8,
    /// Act as this node instead of the host name
    #[arg(short, long, global = true, value_name = "NAME")]
    pub node: Option<String>,
}

const DAEMON_USAGE: &str = "\
hastmon [-dFhV] [-c config] [-n node] [-P pidfile] [-s statedir]
               [--legacy-peers]";

const DAEMON_ABOUT: &str = "\
hastmon runs each resource of its configuration on one node of the cluster, and
starts it on another node when that one fails.";

const DAEMON_HELP: &str = "\
Start: hastmon reads the configuration, opens its sockets and goes to the
background. Until then, errors go to the terminal; afterwards they go to the
system log (facility daemon).

Files:
  /etc/hastmon/hastmon.conf    configuration, the same file on every node, or
  /usr/local/etc/hastmon.conf  this one, which is used if both exist
  /var/run/hastmon.pid         process id of the daemon
  /var/run/hastmonctl          socket that hastmonctl talks to
  /var/lib/hastmon             votes granted, so that a restart does
    (/var/db on FreeBSD)         not grant them twice; pauses; the history

Signals:
  HUP        reload the configuration; an invalid one changes nothing
  TERM, INT  stop the resources that run on this node, then exit; a paused
             resource keeps running if a quorum keeps its votes for it

Examples:
  hastmonctl status              show the resources of this node
  hastmonctl dump                check the configuration and print all values
  hastmonctl switchover web      move the resource web to another node
  hastmon -F -d                  run in the foreground with debug output
  ps ax | grep '[h]astmon: '     the workers: one process for each resource

Exit codes:
  0 done             64 wrong usage          66 a file cannot be read
  69 unavailable     70 internal error       71 system error
  73 no pidfile      75 already running      78 invalid configuration

The manual: man hastmon, or: hastmonctl man hastmon";

/// The command line of `hastmon`.
#[derive(Debug, PartialEq, Eq, Parser)]
#[command(name = "hastmon", version, about = DAEMON_ABOUT, after_help = DAEMON_HELP, override_usage = DAEMON_USAGE)]
#[command(args_override_self = true)]
pub struct DaemonArgs {
    /// Options that both programs have.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Stay in the foreground and log to stderr
    #[arg(short = 'F', long)]
    pub foreground: bool,
    /// Directory for persistent state
    #[arg(short, long, value_name = "DIR")]
    pub statedir: Option<PathBuf>,
    /// Also accept hastmon 0.3 peers; no lease
    #[arg(long)]
    pub legacy_peers: bool,
    /// File for the process id
    #[arg(short = 'P', long, value_name = "FILE", default_value = DEFAULT_PIDFILE)]
    pub pidfile: PathBuf,
}

/// Parses the command line of `hastmon`; the first word is the program's name.
///
/// # Errors
/// If help or the version is requested, or the command line is invalid.
pub fn parse_daemon(words: impl IntoIterator<Item = OsString>) -> Result<DaemonArgs, EarlyExit> {
    Ok(DaemonArgs::try_parse_from(words)?)
}
