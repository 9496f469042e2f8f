//! Runs a step as root on one host: through the user's `ssh`, or directly on this host, and with sudo if necessary.
//! Passwords, requests and the package travel on the standard input.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use hastmon_host::config_file::shell_quote;
use hastmon_host::script::printable;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::protocol::{Reply, Request, Step, VERSION};
use crate::waiting::{self, Wait};

/// An unreachable host fails after 10 s, and a connection that has died after 30 s.
const SSH_OPTIONS: [&str; 5] = ["-T", "-o", "ConnectTimeout=10", "-o", "ServerAliveInterval=10"];
/// The package's place for the program.
pub(super) const INSTALLED: &str = "/usr/sbin/hastmonctl";
/// The start of each script. Scripts have one line, because csh cannot quote more.
const PROLOGUE: &str = "set -e; PATH=/usr/sbin:/usr/bin:/sbin:/bin:$PATH; cd /; IFS= read -r request";
/// Receives the package. /tmp and /run may forbid running programs.
const RECEIVE: &str = "dir=$(mktemp -d /var/lib/hastmon-deploy.XXXXXX); trap 'rm -rf \"$dir\"' EXIT; \
    trap 'exit 1' HUP INT TERM PIPE; cd \"$dir\"; cat >package";
/// For each kind of package: the end of its name, and the commands that unpack and install it.
const KINDS: [(&str, &str, &str); 3] = [
    (".deb", "dpkg-deb -x package .", "DEBIAN_FRONTEND=noninteractive dpkg -i package"),
    (".rpm", "rpm2archive - <package | tar xzf -", "rpm -U --replacepkgs package"),
    (".tar.gz", "tar xzf package; ln -s hastmon-*/files/usr usr", "tar xzf package; hastmon-*/install.sh"),
];

pub(super) struct Package {
    content: Vec<u8>,
    unpack: &'static str,
    install: &'static str,
}

impl Package {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let name = path.to_string_lossy();
        let kind = KINDS.iter().find(|(end, ..)| name.ends_with(end));
        let (_, unpack, install) = kind.ok_or_else(|| format!("--package {name}: name a .deb, .rpm or .tar.gz"))?;
        let content = std::fs::read(path).map_err(|error| format!("--package {name}: {error}"))?;
        Ok(Self { content, unpack, install })
    }
}

/// How a command becomes root.
enum Root {
    Already,
    Sudo,
    SudoWith(Zeroizing<String>),
}

/// The way to one host.
pub(super) struct Login<'a> {
    pub(super) node: String,
    /// The destination of ssh; `None` for this host.
    pub(super) destination: Option<String>,
    root: Root,
    /// The package, for as long as the host has not installed it. Steps then run the program in it.
    pub(super) package: Option<&'a Package>,
}

impl<'a> Login<'a> {
    /// Finds out how to become root, and asks for the password if sudo needs one.
    pub(super) fn open(node: &str, destination: Option<String>, package: Option<&'a Package>) -> Result<Self, String> {
        let mut login = Self { node: node.to_string(), destination, root: Root::Already, package };
        let probe = "if [ \"$(id -u)\" = 0 ]; then echo root; elif sudo -k -n true 2>/dev/null; then echo sudo; \
            elif command -v sudo >/dev/null; then echo password; else echo none; fi";
        let place = login.destination.clone().unwrap_or_else(|| "this host".to_string());
        let hint = format!("To log in differently: --ssh {node}=USER@HOST");
        login.root = match last_line(&login.run(probe, &[])?) {
            b"root" => Root::Already,
            b"sudo" => Root::Sudo,
            b"password" if io::stdin().is_terminal() => {
                Root::SudoWith(ask_password(node).map_err(|error| format!("cannot read the password: {error}"))?)
            }
            b"password" => return Err(format!("sudo on {place} needs a password, and there is no terminal. {hint}")),
            b"none" => return Err(format!("the user on {place} is not root, and has no sudo. {hint}")),
            _ => return Err(format!("cannot log in to {place}. {hint}")),
        };
        if matches!(login.root, Root::SudoWith(_)) && !login.run("true", &[])?.status.success() {
            return Err(format!("sudo on {place} has refused the password or the user. {hint}"));
        }
        Ok(login)
    }

    /// Sends a request to hastmonctl on the host.
    pub(super) fn ask<T: DeserializeOwned>(&self, step: Step) -> Result<T, String> {
        let _wait = step.unfinished().map(|what| Wait::new(format!("{} has not {what} yet", self.node)));
        let relays = matches!(step, Step::Await(_));
        let request = serde_json::to_vec(&Request { node: self.node.clone(), step });
        let request = Zeroizing::new(request.map_err(|error| error.to_string())?);
        // printf is built into the shell, so the request does not become a command line.
        let call = |program: &str| format!("printf '%s\\n' \"$request\" | {program} deploy-step");
        let output = match self.package {
            Some(Package { content, unpack, .. }) => {
                let script = format!("{PROLOGUE}; {RECEIVE}; {unpack}; {}", call(&format!(".{INSTALLED}")));
                self.run_relaying(&script, &[&request, b"\n", content], relays)?
            }
            None => self.run_relaying(&format!("{PROLOGUE}; {}", call(INSTALLED)), &[&request, b"\n"], relays)?,
        };
        let reply: Reply = serde_json::from_slice(last_line(&output)).map_err(|_| match self.package {
            Some(_) => "hastmonctl of the package did not answer: check the connection, the free space in /var/lib, \
                and that the package fits that host"
                .to_string(),
            None => format!("{INSTALLED} did not answer: if hastmon {VERSION} is not installed, add --package FILE"),
        })?;
        if reply.version != VERSION {
            let theirs = printable::line(&reply.version);
            return Err(format!("hastmonctl is {theirs} there, but {VERSION} here: add --package with {VERSION}"));
        }
        serde_json::from_value(reply.result.map_err(|why| printable::text(&why))?).map_err(|error| error.to_string())
    }

    pub(super) fn install(&mut self) -> Result<(), String> {
        let Some(Package { content, install, .. }) = self.package else { return Ok(()) };
        let _wait = Wait::new(format!("{} has not installed the package yet", self.node));
        let output = self.run(&format!("{PROLOGUE}; {RECEIVE}; {install} 2>&1"), &[b"\n", content])?;
        if !output.status.success() {
            return Err(format!("the package was not installed:\n{}", printable::lines(&output.stdout).join("\n")));
        }
        self.package = None;
        Ok(())
    }

    /// Runs a script. Its standard error, and that of ssh, goes to the user.
    fn run(&self, script: &str, input: &[&[u8]]) -> Result<Output, String> {
        self.run_relaying(script, input, false)
    }

    /// With `relays`, this process shows the waits of the script, because only it may have a terminal.
    fn run_relaying(&self, script: &str, input: &[&[u8]], relays: bool) -> Result<Output, String> {
        let (sudo, password): (&[&str], &[u8]) = match &self.root {
            Root::Already => (&[], b""),
            Root::Sudo => (&["sudo", "-n"], b""),
            // With -k, sudo always reads the password, so that the script never gets it.
            Root::SudoWith(line) => (&["sudo", "-k", "-S", "-p", ""], line.as_bytes()),
        };
        let words: Vec<String> = sudo.iter().chain(&["sh", "-c", script]).map(|word| shell_quote(word)).collect();
        let mut command = Command::new(if self.destination.is_some() { "ssh" } else { "sh" });
        match &self.destination {
            Some(destination) => command.args(SSH_OPTIONS).args(["--", destination]),
            None => command.arg("-c"),
        };
        let program = command.get_program().display().to_string();
        let failed = |error: io::Error| format!("cannot run {program}: {error}");
        command.arg(words.join(" ")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child =
            command.stderr(if relays { Stdio::piped() } else { Stdio::inherit() }).spawn().map_err(failed)?;
        if let Some(mut stdin) = child.stdin.take() {
            // A script reads all input before it prints much. If it has ended early, its reply or status shows that.
            let _ = [password].iter().chain(input).try_for_each(|bytes| stdin.write_all(bytes));
        }
        let errors = child.stderr.take();
        std::thread::scope(|scope| {
            if let Some(errors) = errors {
                std::thread::Builder::new().spawn_scoped(scope, || waiting::show_relayed(errors))?;
            }
            child.wait_with_output()
        })
        .map_err(failed)
    }
}

/// A login script may print something first.
fn last_line(output: &Output) -> &[u8] {
    output.stdout.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default()
}

/// Reads a line without echo. The shell restores the terminal also after Ctrl-C.
fn ask_password(node: &str) -> io::Result<Zeroizing<String>> {
    let script = "trap 'stty echo; echo >&2' EXIT; trap 'exit 1' INT TERM; stty -echo || exit; \
        printf 'Password for sudo on %s: ' \"$0\" >&2; IFS= read -r line && printf '%s\\n' \"$line\"";
    let output = Command::new("sh").args(["-c", script, node]).stdin(Stdio::inherit()).stderr(io::stderr()).output()?;
    let line = Zeroizing::new(String::from_utf8(output.stdout).map_err(io::Error::other)?);
    if output.status.success() { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
