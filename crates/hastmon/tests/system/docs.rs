//! Tests that the documentation is correct: its commands work on hosts like those it describes and print what it shows.
//! `docs/site/build` checks its links.
//!
//! A `console` code block has lines such as `a# hastmonctl status`, which is run on host a, as root, on a terminal. If
//! the page shows output, the real output must match, apart from numbers and line breaks. A line `...` matches
//! anything. A `diff` block edits a file. After a change, `HASTMON_WRITE_PAGES=1 cargo test -p hastmon --test system
//! docs` writes the current output into the pages. Review it before you commit it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_harness::command::{Output, run};
use hastmon_harness::guide::{self, Step};
use hastmon_harness::hosts::Hosts;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::{WAIT_TIMEOUT, now_ns, pause};

/// The pages with commands, in the order in which an administrator follows them.
const TESTED_PAGES: [&str; 3] = ["docs/install.md", "docs/operating.md", "docs/upgrade.md"];

/// The pages that need systemd, a real power loss, a database or Patroni. Other tests run their commands.
const TUTORIAL_PAGES: [&str; 15] = [
    "docs/machine.md",
    "docs/second-site.md",
    "docs/upgrade-os.md",
    "docs/recovery.md",
    "docs/drbd.md",
    "docs/mariadb.md",
    "docs/tutorial.md",
    "docs/migrating.md",
    "docs/shared-witness.md",
    "docs/postgresql.md",
    "docs/encryption.md",
    "docs/application.md",
    "docs/compose.md",
    "docs/patroni.md",
    "docs/parts.md",
];

/// Read-only commands, which are repeated until their output matches the page.
const READ_ONLY_COMMANDS: [&str; 5] =
    ["hastmonctl cluster", "hastmonctl status", "hastmonctl explain", "hastmonctl check", "hastmonctl history"];

/// If this variable is set, the pages are updated with the commands' output.
const WRITE_PAGES_VAR: &str = "HASTMON_WRITE_PAGES";

/// Stand-ins for what the pages assume: a program to run, and a service manager for hastmon.
const WEBD: &str =
    "#!/bin/sh\nwhile :; do sleep 1; done &\nif [ $1 = --foreground ]; then wait; else echo $! >\"$2\"; fi\n";
const SYSTEMCTL: &str = "#!/bin/sh\ncase \"$*\" in\n\
    'start hastmon' | 'enable --now hastmon') hastmon ;;\n\
    'stop hastmon') pid=$(cat /var/run/hastmon.pid) && kill $pid && while kill -0 $pid 2>/dev/null; do sleep 0.1; done ;;\n\
    *) exit 1 ;;\nesac\n";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// Three hosts, each with private state directories. Installed files are shared by all hosts, because the pages say to
/// copy them.
struct DocHosts {
    hosts: Hosts,
    dir: tempfile::TempDir,
    /// For each host, a process that keeps its UTS and mount namespaces alive.
    holders: BTreeMap<&'static str, Child>,
    /// The working directory of the next command.
    cwd: String,
}

impl DocHosts {
    fn new() -> Option<DocHosts> {
        let addresses =
            [("a", 1), ("b", 2), ("w", 3)].map(|(node, last)| (node.to_owned(), Ipv4Addr::new(192, 0, 2, last)));
        let hosts = Hosts::new(addresses.into())?;
        let dir = tempfile::Builder::new().prefix("hm").tempdir_in("/tmp").unwrap();
        let mut site = DocHosts { hosts, dir, holders: BTreeMap::new(), cwd: "/".to_owned() };
        site.install_files();
        for node in ["a", "b", "w"] {
            let holder = site.start_namespaces(node);
            site.holders.insert(node, holder);
        }
        Some(site)
    }

    /// Creates the files shared by all hosts: those that a package installs, and the directories that the administrator
    /// writes to.
    fn install_files(&self) {
        let path = |name: &str| self.dir.path().join(name);
        let copied = run(Command::new("cp").args(["-a", "/etc"]).arg(path("etc")));
        assert_eq!(copied.code, 0, "{}", copied.stderr);
        for dir in ["local/bin", "local/sbin", "doc/hastmon"] {
            fs::create_dir_all(path(dir)).unwrap();
        }
        for (name, text) in [("webd", WEBD), ("systemctl", SYSTEMCTL)] {
            let program = path("local/bin").join(name);
            fs::write(&program, text).unwrap();
            fs::set_permissions(program, fs::Permissions::from_mode(0o755)).unwrap();
        }
        symlink(root().join("examples"), path("doc/hastmon/examples")).unwrap();
        for program in [hastmon(), hastmonctl()] {
            symlink(&program, path("local/sbin").join(program.file_name().unwrap())).unwrap();
        }
    }

    /// Starts the process that gives a host its name and its private directories.
    fn start_namespaces(&self, node: &str) -> Child {
        let script = "set -e; hostname \"$1\"\n\
            for dir in run lib log; do mkdir -p \"$0/$1/$dir\"; done\n\
            mount --bind \"$0/etc\" /etc; mount --bind \"$0/local\" /usr/local; mount --bind \"$0/doc\" /usr/share/doc\n\
            mount --bind \"$0/$1/lib\" /var/lib; mount --bind \"$0/$1/log\" /var/log; mount --bind \"$0/$1/run\" /run\n\
            echo ready; exec sleep infinity";
        let mut command = self.hosts.command(node, "unshare");
        command.args(["--uts", "--mount", "sh", "-c", script]).arg(self.dir.path()).arg(node);
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "ready\n", "host {node} cannot be made");
        child
    }

    /// Runs a command on a terminal of a host.
    fn run_on_terminal(&self, node: &str, command: &str) -> Output {
        let holder = self.holders.get(node).unwrap_or_else(|| panic!("no host {node}")).id().to_string();
        let mut typed = Command::new("nsenter");
        typed.args(["--target", &holder, "--net", "--uts", "--mount", "script", "-qec"]);
        // Use a fixed terminal size and no colours, because the pages show none.
        typed.arg(format!("stty cols 100 rows 50; cd {} && {command}", self.cwd)).arg("/dev/null");
        typed.env_clear().envs([
            ("NO_COLOR", "1"),
            ("TERM", "xterm"),
            ("HOME", "/root"),
            ("SHELL", "/bin/sh"),
            ("TZ", "UTC"),
        ]);
        typed.env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        let mut output = run(&mut typed);
        output.stdout = output.stdout.replace('\r', "");
        output
    }
}

fn steps(page: &str) -> Vec<Step> {
    let steps = guide::steps(&fs::read_to_string(root().join(page)).unwrap());
    assert!(!steps.is_empty(), "{page} has commands");
    steps
}

/// The words of a text, with every number replaced by 0.
fn words(text: &str) -> Vec<String> {
    let shape = |word: &str| {
        let mut shape = String::new();
        for letter in word.chars() {
            match (letter, shape.ends_with('0')) {
                ('0'..='9' | '.', true) => {}
                ('0'..='9', false) => shape.push('0'),
                _ => shape.push(letter),
            }
        }
        shape
    };
    // A busy machine causes a `lateness` line for a minute, and makes commands print the reasons of their waits.
    let depends_on_time = |line: &str| ["lateness:", "waiting:", "done:"].iter().any(|word| line.starts_with(word));
    let lines = text.lines().filter(|line| !depends_on_time(line.trim_start()));
    lines.flat_map(str::split_whitespace).map(shape).collect()
}

/// Whether the actual words match those shown in a page.
fn matches_page(shown: &[String], have: &[String]) -> bool {
    match shown.split_first() {
        None => have.is_empty(),
        Some((first, rest)) if first == "..." => (0..=have.len()).any(|left_out| matches_page(rest, &have[left_out..])),
        Some((first, rest)) => have.first() == Some(first) && matches_page(rest, &have[1..]),
    }
}

/// Runs a command from a page. Returns its output, and a description of the failure if it does not match the page.
fn try_step(site: &DocHosts, page: &str, step: &Step) -> (String, Option<String>) {
    let shown = words(&step.shown.join("\n"));
    let is_read_only = READ_ONLY_COMMANDS.iter().any(|command| step.command.starts_with(command));
    let start = now_ns();
    loop {
        let late = u128::from(now_ns() - start) > WAIT_TIMEOUT.as_nanos();
        let output = site.run_on_terminal(&step.node, &step.command);
        let place = format!("{page}:{}: {}# {}", step.line, step.node, step.command);
        if output.code == 0 && (shown.is_empty() || matches_page(&shown, &words(&output.stdout))) {
            return (output.stdout, None);
        }
        // Retry as an administrator would, because the nodes may not be connected yet.
        let is_final =
            if output.code == 0 { !is_read_only || std::env::var_os(WRITE_PAGES_VAR).is_some() } else { false };
        if is_final || late {
            let fault =
                format!("{place}\nexit code {}, and it prints\n{}{}", output.code, output.stdout, output.stderr);
            return (output.stdout, Some(fault));
        }
        pause(Duration::from_millis(200));
    }
}

#[test]
fn documented_commands_print_the_documented_output() {
    let Some(mut site) = DocHosts::new() else { return };
    let write = std::env::var_os(WRITE_PAGES_VAR).is_some();
    let has_commands = pages().into_iter().filter(|(_, text)| text.contains("```console")).map(|(path, _)| path);
    let tried = TESTED_PAGES.into_iter().chain(TUTORIAL_PAGES).map(|page| root().join(page));
    assert!(has_commands.eq(tried.collect::<BTreeSet<_>>()), "all pages with commands have their place");
    for page in TESTED_PAGES {
        let mut text: Vec<String> = fs::read_to_string(root().join(page)).unwrap().lines().map(str::to_owned).collect();
        let mut longer = 0_isize;
        for step in steps(page) {
            if let Some(dir) = step.command.strip_prefix("cd ") {
                dir.clone_into(&mut site.cwd);
                continue;
            }
            if write {
                // There is no condition to wait for, so give the cluster time to settle.
                pause(Duration::from_secs(5));
            }
            let (printed, fault) = try_step(&site, page, &step);
            let is_written = write && !step.shown.is_empty() && !step.shown.contains(&"...".to_owned());
            assert!(
                is_written || fault.is_none(),
                "{}\n{WRITE_PAGES_VAR}=1 writes that into the page.",
                fault.unwrap_or_default()
            );
            if !is_written {
                continue;
            }
            let from = step.line.checked_add_signed(longer).unwrap();
            let new: Vec<String> = printed.trim_end().lines().map(str::to_owned).collect();
            longer += new.len().cast_signed() - step.shown.len().cast_signed();
            text.splice(from..from + step.shown.len(), new);
        }
        if write {
            fs::write(root().join(page), text.join("\n") + "\n").unwrap();
        }
    }
}

/// All Markdown pages, by path.
fn pages() -> BTreeMap<PathBuf, String> {
    let inside = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let all = inside(root())
        .chain(inside(root().join("docs")))
        .chain(inside(root().join("docs/internals")))
        .filter(|path| path.extension().is_some_and(|end| end == "md"));
    all.map(|path| (path.clone(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn documentation_names_only_existing_commands_and_options() {
    let mut faults = String::new();
    let mut count = 0;
    for (path, text) in pages() {
        // Look at the spans between single backquotes.
        for span in text.replace("```", "").split('`').skip(1).step_by(2) {
            let Some(rest) = span.strip_prefix("hastmonctl ").filter(|rest| !rest.starts_with('-')) else { continue };
            let (subcommand, options) = rest.split_once(' ').unwrap_or((rest, ""));
            let help = run(Command::new(hastmonctl()).args([subcommand, "--help"]));
            let is_there =
                |option: &str| help.stdout.split([' ', ',', '\n', '=', '[', ']', '|']).any(|word| word == option);
            let unknown = options.split_whitespace().any(|word| word.starts_with('-') && !is_there(word));
            count += 1;
            if help.code != 0 || unknown {
                writeln!(faults, "{}: {span}", path.display()).unwrap();
            }
        }
    }
    assert_eq!(faults, "");
    assert!(count > 20, "{count} commands");
}
