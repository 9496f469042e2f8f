//! Tests of `hastmonctl check` and `dump` without a daemon: file encodings, and problems that would appear after
//! startup.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use hastmon_harness::command::{Output, run};
use hastmon_harness::plan::Plan;
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::wait_for;
use tempfile::TempDir;

const CONFIG: i32 = 78;
const EXAMPLE: &str = include_str!("../../../../examples/hastmon.conf");

/// A configuration and a script in a temporary directory. No daemon listens on the configured addresses.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.write_script("#!/bin/sh\nexit 1\n");
        files
    }

    fn script(&self) -> PathBuf {
        self.0.path().join("web.sh")
    }

    fn write_script(&self, text: &str) {
        fs::write(self.script(), text).unwrap();
        fs::set_permissions(self.script(), fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// A configuration with these global settings and these contents of the node sections.
    fn config(&self, settings: &str, [a, b, w]: [&str; 3]) -> String {
        format!(
            "control {0}/ctl\n{settings}\nresource web {{\n exec {0}/web.sh\n on a {{ {a} }}\n on b {{ {b} }}\n on w {{ {w} role_on_start watchdog }}\n}}\n",
            self.0.path().display()
        )
    }

    fn ctl(&self, command: &str, text: &[u8]) -> Output {
        let path = self.0.path().join("hastmon.conf");
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        run(Command::new(hastmonctl()).args([command, "-n", "a", "-c"]).arg(path))
    }

    #[track_caller]
    fn assert_check(&self, text: &str, code: i32, part: &str) {
        let output = self.ctl("check", text.as_bytes());
        assert!(output.code == code && output.stdout.contains(part), "{part}: {output:?}");
    }
}

const USUAL: [&str; 3] = [
    "remote 198.51.100.2 friends 198.51.100.3",
    "remote 198.51.100.1 friends 198.51.100.3",
    "remote 198.51.100.1 198.51.100.2",
];

#[test]
fn example_parses_the_same_in_every_encoding_and_line_ending() {
    let files = Files::new();
    let expected = files.ctl("dump", EXAMPLE.as_bytes());
    assert_eq!((expected.code, expected.stderr.as_str()), (0, ""));
    let windows = EXAMPLE.replace('\n', "\r\n");
    let utf16 =
        |bytes: fn(u16) -> [u8; 2]| "\u{feff}".encode_utf16().chain(windows.encode_utf16()).flat_map(bytes).collect();
    let latin1 = [b"# Gr\xf6\xdfe, \x8a\x95\n", EXAMPLE.as_bytes()].concat();
    for (how, bytes) in [
        ("with a byte order mark and CR LF", ["\u{feff}", &windows].concat().into_bytes()),
        ("in UTF-16", utf16(u16::to_le_bytes)),
        ("in UTF-16, big end first", utf16(u16::to_be_bytes)),
        ("with a comment in Latin-1", latin1),
    ] {
        let output = files.ctl("dump", &bytes);
        assert_eq!((output.code, output.stdout, output.stderr.as_str()), (0, expected.stdout.clone(), ""), "{how}");
    }
    let damaged = files.ctl("dump", &[b"# one\nexec /caf\xe9\n", EXAMPLE.as_bytes()].concat());
    assert_eq!(damaged.code, CONFIG);
    assert!(
        damaged.stderr.contains("this is not UTF-8 text") && damaged.stderr.contains("hastmon.conf:2:10"),
        "{damaged:?}"
    );
}

#[test]
fn file_that_would_be_misread_is_refused_without_quoting_it() {
    let files = Files::new();
    let text = format!("# a comment\nauth {{ secret hunter2hunter2 }}\n{EXAMPLE}");
    for (bytes, expected) in [
        (text.encode_utf16().flat_map(u16::to_le_bytes).collect(), "line 1 has a NUL byte, as in UTF-16 without"),
        (text.replace('\n', "\r").into_bytes(), "line 1 has a carriage return"),
    ] {
        let output = files.ctl("dump", &bytes);
        assert_eq!((output.code, output.stderr.lines().count()), (CONFIG, 1), "{output:?}");
        assert!(output.stderr.contains(expected), "{output:?}");
    }
}

#[test]
fn check_finds_a_script_with_windows_line_endings() {
    let files = Files::new();
    files.assert_check(&files.config("", USUAL), 0, "\n0 errors");
    files.write_script("#!/bin/sh\r\nexit 1\r\n");
    files.assert_check(&files.config("", USUAL), CONFIG, "Windows line endings (CR LF)");
}

#[test]
fn check_reports_parts_that_cannot_run_here_with_their_line() {
    let files = Files::new();
    let text = |parts: &str| format!("node a 198.51.100.1\nnode b 198.51.100.2\nresource web {{\n{parts}\n}}\n");
    let parts = text("address 198.51.100.9/24 none0\nprocess /nonexistent -f\nunit nonexistent");
    files.assert_check(&parts, CONFIG, "hastmon.conf:4: web: address 198.51.100.9/24 none0, on a: ");
    files.assert_check(&parts, CONFIG, "hastmon.conf:5: web: process /nonexistent: ");
    files.assert_check(&parts, CONFIG, "hastmon.conf:6: web: unit nonexistent, on a: ");
    files.assert_check(&text("exec /nonexistent"), CONFIG, "hastmon.conf:4: web: exec /nonexistent: ");
}

#[test]
fn check_finds_a_node_that_another_node_does_not_list() {
    let files = Files::new();
    let [a, _, w] = USUAL;
    files.assert_check(
        &files.config("", [a, "remote 198.51.100.1", w]),
        0,
        "b refuses connections from w (198.51.100.3)",
    );
}

#[test]
fn check_finds_an_unreachable_listen_address() {
    let files = Files::new();
    files.assert_check(
        &files.config("listen localhost", USUAL),
        CONFIG,
        "a loopback address, where no other node can reach it",
    );
    files.assert_check(
        &files.config("listen 198.51.100.77", USUAL),
        CONFIG,
        "198.51.100.77 is not an address of this host",
    );
    // Loopback addresses are valid for a cluster on one host.
    let inside =
        ["remote 127.0.0.2 friends 127.0.0.3", "remote 127.0.0.1 friends 127.0.0.3", "remote 127.0.0.1 127.0.0.2"];
    files.assert_check(&files.config("listen 127.0.0.1:18458", inside), 0, "\n0 errors");
}

#[test]
fn check_finds_a_source_address_that_other_nodes_do_not_expect() {
    let Some(lab) = Plan::new(&["a", "b", "w"]).hosts() else { return };
    lab.write_config(&lab.standard_config().replacen(&format!("\tlisten tcp4://{}\n", lab.listen_address("a")), "", 1));
    let check = || {
        run(lab.hosts().command("a", hastmonctl().to_str().unwrap()).args(["check", "-n", "a", "-c"]).arg(lab.config()))
    };
    let output = check();
    assert!(output.stdout.contains("res:") && !output.stdout.contains("this host connects to"), "{output:?}");
    let (second, [one, two, three, _]) = (lab.ip("x"), lab.ip("a").octets());
    let script =
        format!("ip addr add {second}/24 dev eth0 && ip route replace {one}.{two}.{three}.0/24 dev eth0 src {second}");
    assert_eq!(run(lab.hosts().command("a", "sh").args(["-c", &script])).code, 0);
    let output = check();
    let expected = format!("from {second}, but the other nodes know it as {}", lab.ip("a"));
    assert!(output.stdout.contains(&expected), "{output:?}");
    // Use a name that resolves to a loopback address only on this host, as Debian does for its own host name.
    let by_name = fs::read_to_string(lab.config()).unwrap().replace(&format!("//{}", lab.ip("a")), "//localhost");
    lab.write_config(&by_name);
    let output = check();
    assert!(output.stdout.contains("res:") && !output.stdout.contains("Set `listen"), "{output:?}");
}

#[test]
fn daemon_listening_on_loopback_reports_why_it_reaches_no_peer() {
    let Some(lab) = Plan::new(&["a", "b", "w"]).hosts() else { return };
    let listens = format!("listen tcp4://{}", lab.listen_address("a"));
    lab.write_config(&lab.standard_config().replacen(&listens, "listen 127.0.1.1", 1));
    lab.start("a");
    lab.role("a", "secondary");
    wait_for("a says why", || lab.ctl("a", &["status"]).stdout.contains("from 127.0.1.1, the `listen` address"));
}

#[cfg(target_os = "linux")]
#[test]
fn database_with_an_archive_is_refused_by_check_but_does_not_prevent_an_upgrade() {
    let files = Files::new();
    let data = files.0.path().join("data");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("PG_VERSION"), "15").unwrap();
    fs::write(data.join("postgresql.conf"), "archive_mode = on").unwrap();
    let text = format!(
        "control {0}/ctl\nstatedir {0}/state\nsecret Hq2Vn9Xc4Bm6Kd7Lp3Rt8Wz5\nnode a 127.0.0.1\nnode b 127.0.0.2\n\
         witness w 127.0.0.3\nresource web {{\n directory {0}/data databases=allow\n exec {0}/web.sh\n}}\n",
        files.0.path().display()
    );
    files.assert_check(&text, CONFIG, "archives its WAL");
    // It goes on to ask the daemon.
    let output = files.ctl("upgrade", text.as_bytes());
    assert!(output.code != CONFIG && output.stderr.contains("/ctl"), "{output:?}");
}

#[test]
fn check_finds_a_volatile_or_uncreatable_state_directory() {
    let files = Files::new();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let statedir = |path: &str| files.config(&format!("statedir {path}"), USUAL);
    files.assert_check(&statedir(memory.path().to_str().unwrap()), 0, "is in memory (tmpfs)");
    files.assert_check(&statedir(memory.path().join("new").to_str().unwrap()), 0, "is in memory (tmpfs)");
    // A missing directory is fine, because the daemon creates it at its first start.
    let new = files.ctl("check", statedir(files.0.path().join("new").to_str().unwrap()).as_bytes());
    assert!(
        new.code == 0 && !new.stdout.contains("warning: statedir") || new.stdout.contains("is in memory"),
        "{new:?}"
    );
    files.assert_check(&statedir("/nonexistent/hastmon"), CONFIG, "its parent directory does not exist");
}

#[test]
fn what_the_daemon_refuses_at_its_start_is_an_error() {
    let files = Files::new();
    let dir = files.0.path().to_str().unwrap();
    for name in ["shared", "locked", "locked/lock"] {
        fs::create_dir(format!("{dir}/{name}")).unwrap();
        let mode = if name == "shared" { 0o770 } else { 0o700 };
        fs::set_permissions(format!("{dir}/{name}"), fs::Permissions::from_mode(mode)).unwrap();
    }
    std::os::unix::fs::symlink("gone", format!("{dir}/link")).unwrap();
    for (settings, error) in [
        ("statedir @/shared", "is writable by its group"),
        ("statedir @/locked", "is not the lock of a state directory"),
        ("statedir @/link", "is a link to a directory that does not exist"),
        ("on a { control @/gone/ctl }", "gone does not exist"),
        ("on a { control @/web.sh }", "exists and is not a socket"),
        ("on a { control @/web.sh/ctl }", "Not a directory"),
        ("listen tcp6://[fe80::1]", "error: listen "),
    ] {
        files.assert_check(&files.config(&settings.replace('@', dir), USUAL), CONFIG, error);
    }
    files.assert_check(&format!("control {dir}/ctl\nnode a 198.51.100.1\nnotify {dir}/gone"), CONFIG, "error: notify ");
    let inside = format!("on a {{ statedir {dir}/new control {dir}/new/ctl }}");
    files.assert_check(&files.config(&inside, USUAL), 0, "\n0 errors");
}

#[test]
fn no_message_about_a_file_system_shows_its_password() {
    let files = Files::new();
    let dir = files.0.path().display();
    let text = format!(
        "control {dir}/ctl\nnode a 198.51.100.1\nresource web {{\nfilesystem {dir}/gone,password=hunter2 {dir} ext4 pass=hunter3\n}}"
    );
    for command in ["dump", "check"] {
        let output = files.ctl(command, text.as_bytes());
        assert!(output.stdout.contains("password=********") && !format!("{output:?}").contains("hunter"), "{output:?}");
    }
    // The process that starts the parts prints what the daemon logs.
    let request =
        format!(r#"{{"parts":[{{"Filesystem":{{"device":"{dir}/gone,password=hunter2","directory":"{dir}"}}}}]}}"#);
    let mut start = Command::new(hastmon());
    let output =
        run(start.arg0("hastmon parts").env(hastmon_sys::program::PARTS_VARIABLE, request).args(["start", "masked"]));
    assert!(output.code == 1 && output.stdout.contains("gone,password=********"), "{output:?}");
    assert!(!format!("{output:?}").contains("hunter"), "{output:?}");
}

#[test]
fn metrics_that_cannot_be_served_get_a_warning() {
    let files = Files::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for address in ["198.51.100.77".to_string(), "8458".to_string(), taken.local_addr().unwrap().to_string()] {
        files.assert_check(&files.config(&format!("metrics {address}"), USUAL), 0, "so there will be no metrics");
    }
}

#[test]
fn check_finds_an_example_or_truncated_secret() {
    let files = Files::new();
    let with = |secret: &str| files.config(&format!("key {{\n algorithm SHA256\n secret {secret}\n}}"), USUAL);
    files.assert_check(&with("\"put a long random text here\""), 0, "the secret is a publicly known example");
    files.assert_check(&with("Zk3mXq8Tn2vYw5Rb7Jc1Lf9H"), 0, "the secret is a publicly known example");
    files.assert_check(&with("0123456789abcdef#ghi"), 0, "the secret ends before this `#`");
    let output = files.ctl("check", with("Wq8ZkT3u}Lm0RxV7yN2s").as_bytes());
    assert!(output.code == CONFIG && output.stderr.contains("unexpected text after the secret"), "{output:?}");
    assert!(!format!("{output:?}").contains("Lm0R") && !format!("{output:?}").contains("Wq8Z"), "{output:?}");
}

#[test]
fn several_hosts_need_a_secret_of_their_own() {
    let files = Files::new();
    let (dir, command) = (files.0.path().display(), "head -c 24 /dev/urandom | base64");
    let one =
        format!("control {dir}/ctl\nstatedir {dir}/state\nnode a 127.0.0.1\nresource web {{ exec {dir}/web.sh }}\n");
    files.assert_check(&one, 0, "no key for web");
    for (secret, what) in [("", "no secret"), ("secret \"put a long random text here\"", "the secret of an example")] {
        files.assert_check(&format!("{secret}\nnode b 127.0.0.2\n{one}"), CONFIG, what);
        let conf = files.0.path().join("hastmon.conf");
        let daemon = run(Command::new(hastmon()).args(["-F", "-n", "a", "-P", &format!("{dir}/pid"), "-c"]).arg(conf));
        assert!(daemon.code == CONFIG && daemon.stderr.contains(command), "{daemon:?}");
    }
}

/// Runs in a private mount namespace that has no other agents.
#[test]
fn check_reports_an_agent_that_advises_a_longer_timeout() {
    let files = Files::new();
    let asked = files.0.path().join("asked");
    let agent = "#!/bin/sh\necho $1 >> ASKED\n[ $1 != meta-data ] || echo \"<resource-agent><actions>\
                 <action name='start' timeout='120s'/><action name='stop' timeout='20s'/></actions></resource-agent>\"\n";
    files.write_script(&agent.replace("ASKED", asked.to_str().unwrap()));
    let conf = files.0.path().join("hastmon.conf");
    fs::write(&conf, "node a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nresource db {\n\tocf test:db\n\tstop_timeout 30s\n}\n")
        .unwrap();
    let with_agent = "mkdir -p /usr/lib/ocf && mount -t tmpfs agents /usr/lib/ocf && mkdir -p /usr/lib/ocf/resource.d/test && \
                      cp -p \"$1\" /usr/lib/ocf/resource.d/test/db && shift && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", with_agent, "sh"]).arg(files.script());
    let output = run(command.arg(hastmonctl()).args(["check", "-n", "a", "-c"]).arg(conf));
    let expected = "hastmon.conf:5: db: ocf test:db: the agent advises 120s for start, but the timeout here is 60s: set `start_timeout` if it needs longer";
    assert!(output.stdout.contains(expected) && !output.stdout.contains("for its stop"), "{output:?}");
    assert_eq!(
        fs::read_to_string(asked).unwrap(),
        "meta-data\nvalidate-all\n",
        "each question takes an agent its time"
    );
}

mod slow {
    use super::*;

    mod heavy {
        use super::*;

        /// It compares processor time, which a busy machine does not stretch, and leaves linear growth a factor of 2.5.
        #[test]
        fn eight_times_as_many_resources_do_not_cost_sixty_four_times_as_much() {
            let files = Files::new();
            let cost = |count: usize| {
                let [a, b, w] = USUAL;
                let resource = |number| {
                    format!(
                        "resource r{number} {{\nexec /bin/true\non a {{ {a} }}\non b {{ {b} }}\non w {{ {w} }}\n}}\n"
                    )
                };
                let path = files.0.path().join("many.conf");
                let control = format!("control {}/ctl\n", files.0.path().display());
                fs::write(&path, (0..count).map(resource).chain([control]).collect::<String>()).unwrap();
                let script = "TIMEFORMAT='%U %S'; time \"$0\" check -n a -c \"$1\" | grep -c '^r[0-9]*:'";
                let output =
                    run(Command::new("bash").env("LC_ALL", "C").args(["-c", script]).arg(hastmonctl()).arg(path));
                assert_eq!(output.stdout.trim(), count.to_string(), "{output:?}");
                output.stderr.split_whitespace().map(|seconds| seconds.parse::<f64>().unwrap()).sum::<f64>()
            };
            let (few, many) = (cost(500), cost(4000));
            assert!(many < 20.0 * few, "{few} s and {many} s");
        }
    }
}
