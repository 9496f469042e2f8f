//! Tests that a secret does not leak. It must not appear in the log, in any output or in the process list, and the
//! daemon's memory must hold only one copy.

use std::fs;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use super::client::{ask, framed, hello_of_b, inquire};
use super::{log_lines, wait_line};
use hastmon_harness::lab::Lab;
use hastmon_harness::peer::{self, Key, Session};
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, wait_for};

/// Long enough not to occur anywhere by chance.
pub(crate) const SECRET: &str = "Xq7-hunter2-Zm4wPb9sKd";
pub(crate) const NEW_SECRET: &str = "Vt3-another1-Rc8nQy5uLf";

pub(crate) fn key_line(secret: &str) -> String {
    format!("key {{ algorithm SHA256 secret \"{secret}\" }}")
}

/// How often a string occurs in the writable memory of a process; 0 if the process is gone.
fn copies(pid: i32, needle: &str) -> usize {
    let Ok(mut memory) = fs::File::open(format!("/proc/{pid}/mem")) else { return 0 };
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    let mut count_in = |line: &str| -> Option<usize> {
        let mut words = line.split_whitespace();
        let (start, end) = words.next()?.split_once('-')?;
        words.next().filter(|rights| rights.starts_with("rw"))?;
        let (start, end) = (u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?);
        let mut bytes = vec![0; usize::try_from(end - start).ok()?];
        memory.seek(SeekFrom::Start(start)).ok()?;
        memory.read_exact(&mut bytes).ok()?;
        Some(bytes.windows(needle.len()).filter(|window| *window == needle.as_bytes()).count())
    };
    maps.lines().filter_map(&mut count_in).sum()
}

/// The main daemon's process and that of its worker.
fn daemon_and_worker(lab: &Lab, node: &str) -> [i32; 2] {
    [lab.pid(node), lab.res(node).worker.expect("it has a worker")]
}

/// The daemon has the secret in its key, and in the text of the configuration that it keeps for a rollback.
const IN_DAEMON: usize = 2;

#[test]
fn daemon_memory_holds_no_stray_copy_of_the_secret_and_none_after_replacement() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource(&key_line(SECRET)).loopback();
    lab.run_standard();
    for node in ["a", "b", "w"] {
        let processes = daemon_and_worker(&lab, node);

        wait_for(&format!("the daemon of {node} alone has the secret"), || {
            processes.map(|pid| copies(pid, SECRET)) == [IN_DAEMON, 0]
        });
    }
    lab.write_config(&lab.standard_config().replace(SECRET, NEW_SECRET));
    for node in ["a", "b", "w"] {
        assert_eq!(lab.ctl(node, &["reload"]).code, 0);
    }
    for node in ["a", "b", "w"] {
        let processes = daemon_and_worker(&lab, node);
        wait_for(&format!("no process of {node} has the old secret"), || {
            processes.map(|pid| copies(pid, SECRET)) == [0, 0]
        });
        wait_for(&format!("the daemon of {node} alone has the new secret"), || {
            processes.map(|pid| copies(pid, NEW_SECRET)) == [IN_DAEMON, 0]
        });
    }
    wait_for("a is connected", || lab.res("a").is_connected());
    assert_eq!(lab.count("a", "start res"), 1);
}

/// Malformed key settings, with the secret in every position that it could end up in.
const FAULTY: [&str; 20] = [
    "key { algorithm SHA256 secret \"SECRET\"",
    "key { algorithm SHA255 secret \"SECRET\" }",
    "key { algorithm \"\" secret SECRET }",
    "key { secret SECRET }",
    "key { algoritm SHA256 secret SECRET }",
    "key { algorithm SHA256 secert SECRET }",
    "key { algorithm SHA256 SECRET }",
    "key { algorithm SHA256, secret SECRET }",
    "key { algorithm SHA256 secret SECRET SECRET }",
    "key { algorithm SHA256 secret = SECRET }",
    "key { algorithm SHA256 secret \"SECRET }",
    "key { algorithm SHA256 secret \"SECRET\\q\" }",
    "key { algorithm SHA256 secret SECRET$ }",
    "key { algorithm SHA256 secret=SECRET }",
    "key { algorithm=SHA256 secret \"SECRET\" } timeout soon",
    "key SHA256 \"SECRET\"",
    "key SECRET",
    "secret SECRET again",
    "timeout soon secret SECRET",
    "key { algorithm SHA256 secret SECRET } key { algorithm SHA255 secret SECRET }",
];

/// All output of the lab's processes so far, and the information about them in `/proc`.
pub(crate) fn visible_output(lab: &Lab) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for node in lab.nodes() {
        all.push((format!("log of {node}"), lab.log_text(node).into_bytes()));
        for pid in lab.tree(node) {
            for name in ["cmdline", "environ", "comm", "status"] {
                let path = format!("/proc/{pid}/{name}");
                all.extend(fs::read(&path).ok().map(|bytes| (path, bytes)));
            }
        }
    }
    let seen = lab.dir().join("seen");
    all.push(("what hooks have seen".to_owned(), fs::read(seen).unwrap_or_default()));
    all
}

#[track_caller]
pub(crate) fn assert_hidden(what: &str, bytes: &[u8]) {
    for secret in [SECRET, NEW_SECRET] {
        // Search for a part of the secret, because a partial leak is just as bad.
        let is_there = bytes.windows(8).any(|window| window == &secret.as_bytes()[4..12]);
        assert!(!is_there, "{what} shows the secret: {}", String::from_utf8_lossy(bytes));
    }
}

/// Sends each request of protocol 0 to a cluster whose primary is a: unsigned, with wrong keys, and with the right one.
pub(crate) fn send_legacy_requests(lab: &Lab) {
    let (b, w, a) = (lab.ip("b"), lab.ip("w"), lab.listen_address("a"));
    for key in
        [None, Some(Key::new("SHA256", NEW_SECRET)), Some(Key::new("MD5", SECRET)), Some(Key::new("SHA256", SECRET))]
    {
        assert!(Session::open(b, a, "res", 7, key.as_ref()).is_err());
        peer::poll(w, a, "res", key.as_ref());
        peer::set_role(w, a, 9, key.as_ref());
        peer::complain(w, lab.listen_address("b"), "res", key.as_ref());
    }
}

#[test]
fn secret_appears_in_no_log_or_output_even_on_errors() {
    let lab = Plan::new(&["a", "b", "w"]).in_resource(&key_line(SECRET)).loopback();
    let dump_script =
        "for process in $$ $PPID; do cat /proc/$process/cmdline /proc/$process/environ; done >>@LAB@/seen";
    for (node, event) in [("a", "status"), ("b", "connect"), ("w", "complain")] {
        lab.before_hook(node, event, &dump_script.replace("@LAB@", &lab.dir().display().to_string()));
    }
    for node in ["a", "b", "w"] {
        lab.spawn_with(node, &["-d", "-d"]);
    }
    wait_for("all answer", || ["a", "b", "w"].iter().all(|node| lab.res(node).role == "init"));
    lab.standard_roles();
    lab.wait_status("w", "watchdog", "run");

    send_legacy_requests(&lab);
    inquire(lab.ip("b"), lab.listen_address("a"));
    ask(lab.ip("b"), lab.listen_address("a"), &framed(&hello_of_b("res", &["a", "b", "w"]).encode()));
    wait_line(&lab, "a", "the peer has no key");
    for arguments in
        [["dump"].as_slice(), &["status"], &["dump", "-d", "-d"], &["role", "-d", "-d", "secondary", "none"]]
    {
        let output = lab.ctl("a", arguments);
        assert_hidden(&format!("{arguments:?}"), &[output.stdout, output.stderr].concat().into_bytes());
    }
    assert!(lab.ctl("a", &["dump"]).stdout.contains("secret \"********\""));

    let valid = lab.standard_config();
    for faulty in FAULTY {
        lab.write_config(&valid.replace(&key_line(SECRET), &faulty.replace("SECRET", SECRET)));
        let control = lab.control_socket("a").display().to_string();
        for arguments in [["dump"].as_slice(), &["reload", "--control", &control]] {
            let output = lab.ctl("a", arguments);
            assert_eq!(output.code, 78, "{faulty}: {output:?}");
            assert_hidden(faulty, &[output.stdout, output.stderr].concat().into_bytes());
        }
    }
    // Give b a different secret than its peers, so that handshakes fail on both sides. A reload would keep the old one.
    lab.write_config(&valid.replace(SECRET, NEW_SECRET));
    assert_eq!(lab.stop("b"), 0);
    lab.spawn_with("b", &["-d", "-d"]);
    wait_for("b answers", || !lab.res("b").role.is_empty());
    lab.role("b", "secondary");
    wait_line(&lab, "a", "the keys differ");
    wait_line(&lab, "b", "the keys differ");

    let all = visible_output(&lab);
    assert!(all.iter().any(|(what, bytes)| what == "what hooks have seen" && bytes.len() > 500));
    all.iter().for_each(|(what, bytes)| assert_hidden(what, bytes));
    assert!(log_lines(&lab, "a", "reload failed, the previous configuration stays in effect").len() >= FAULTY.len());
}

#[test]
fn security_weaknesses_are_logged_at_startup() {
    const READABLE: &str = "is readable by all users: chmod 600";
    const SHORT: &str = "[res] the secret has 7 bytes";
    const NO_KEY: &str = "no key for res";
    let lab = Plan::new(&["a", "b"]).loopback();
    let warnings = |key: &str, mode: u32| {
        lab.write_config(&lab.standard_config().replace("resource res {", &format!("resource res {{\n{key}")));
        fs::set_permissions(lab.config(), fs::Permissions::from_mode(mode)).unwrap();
        let _ = fs::remove_file(lab.log_path("a"));
        lab.start("a");
        wait_line(&lab, "a", "started on node a");
        assert_eq!(lab.stop("a"), 0);
        [READABLE, SHORT, NO_KEY].map(|text| log_lines(&lab, "a", text).len())
    };
    assert_eq!(warnings(&key_line(SECRET), 0o644), [1, 0, 0]);
    assert_eq!(warnings(&key_line("hunter2"), 0o600), [0, 1, 0]);
    assert_eq!(warnings("", 0o644), [0, 0, 1], "there is no secret in it");
    assert_eq!(warnings(&key_line(SECRET), 0o600), [0, 0, 0]);
    assert_eq!(warnings(&key_line(SECRET), 0o640), [0, 0, 0], "a group is chosen on purpose");
}

#[test]
fn no_worker_has_the_key_in_memory() {
    let lab = Plan::new(&["a", "b"]).resources(["one", "two"].map(str::to_owned)).loopback();
    let config = lab.standard_config().replace("resource two {", &format!("resource two {{\n{}", key_line(SECRET)));
    lab.write_config(&config);
    lab.start("a");
    lab.role("a", "secondary");
    let worker = |name: &str| lab.worker("a", &format!("hastmon: {name} (secondary)"));
    wait_for("both have a worker", || worker("one").is_some() && worker("two").is_some());
    wait_for("the daemon has the secret", || copies(lab.pid("a"), SECRET) == IN_DAEMON);
    assert_stays(Duration::from_secs(1), "its workers have not", || {
        ["one", "two"].map(|name| copies(worker(name).unwrap(), SECRET)) == [0, 0]
    });
}
