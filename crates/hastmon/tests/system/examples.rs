//! Tests of the example scripts. When they report "stopped", no process of the service may be left, whatever happened
//! to its processes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_harness::command::run;
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, wait_for};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
/// The start of the test service: it spawns a process in its own session that keeps writing after the main process has
/// died.
const SERVICE: &str = "#!/bin/sh\nsetsid sh -c 'while :; do echo x >>\"$0\"; sleep 0.05; done' DIR/written &\n";

struct Example {
    dir: tempfile::TempDir,
    script: PathBuf,
}

fn executable(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

impl Example {
    /// Installs the script `text`, replacing each line that begins as given in `settings`.
    fn new(text: &str, service: &str, settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let here = |text: &str| text.replace("DIR", dir.path().to_str().unwrap());
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        for (begins, with) in settings {
            let line = lines.iter_mut().find(|line| line.starts_with(begins));
            *line.unwrap_or_else(|| panic!("no line begins with {begins:?}")) = here(with);
        }
        executable(&dir.path().join("webd"), &here(&format!("{SERVICE}{service}")));
        let script = dir.path().join("script");
        executable(&script, &(lines.join("\n") + "\n"));
        Self { dir, script }
    }

    fn call(&self, event: &str) -> i32 {
        let mut command = Command::new("timeout");
        let node = self.dir.path().file_name().unwrap();
        run(command
            .arg("20")
            .arg(&self.script)
            .args([event, "web"])
            .env("HASTMON_NODE", node)
            .env("HASTMON_TIMEOUT", "2"))
        .code
    }

    fn written(&self) -> u64 {
        fs::metadata(self.dir.path().join("written")).map_or(0, |file| file.len())
    }

    fn pid(&self) -> i32 {
        fs::read_to_string(self.dir.path().join("pid")).unwrap().trim().parse().unwrap()
    }

    /// Starts the service, applies `harm`, stops it, and checks that nothing still runs.
    fn assert_leaves_nothing(&self, harm: impl Fn(&Self)) {
        assert_eq!([self.call("start"), self.call("start"), self.call("status")], [0, 0, 0]);
        let before = self.written();
        wait_for("the service writes", || self.written() > before);
        harm(self);
        assert_eq!([self.call("stop"), self.call("stop"), self.call("status")], [0, 0, 1]);
        let after = self.written();
        // Four times the service's write interval.
        assert_stays(Duration::from_millis(200), "nothing writes", || self.written() == after);
    }

    fn assert_safe(&self) {
        self.assert_leaves_nothing(|_| ());
        self.assert_leaves_nothing(|example| fs::remove_file(example.dir.path().join("pid")).unwrap());
        self.assert_leaves_nothing(|example| {
            process::signal(example.pid(), rustix::process::Signal::KILL);
            wait_for("its end is seen", || example.call("status") == 2);
        });
    }
}

#[test]
fn minimal_script_reports_stopped_only_when_nothing_is_left() {
    if are_skipped() {
        return;
    }
    let page = fs::read_to_string(format!("{ROOT}/docs/scripts.md")).unwrap();
    let script = page.lines().skip_while(|line| *line != "    #!/bin/sh");
    let script: Vec<&str> = script.take_while(|line| line.is_empty() || line.starts_with("    ")).collect();
    let script = script.iter().map(|line| line.strip_prefix("    ").unwrap_or(line)).collect::<Vec<_>>().join("\n");
    let settings = [("PATH=", "PATH=DIR:/usr/sbin:/usr/bin:/sbin:/bin"), ("pidfile=", "pidfile=DIR/pid")];
    let webd = "while :; do sleep 0.1; done &\necho $! >\"$2\"\n";
    Example::new(&script, webd, &settings).assert_safe();
    // Test without mounted cgroups. The script's own mount disappears when it exits.
    let alone = format!("{}\n[ \"$ALONE\" ] || ALONE=1 exec unshare --mount \"$0\" \"$@\"", settings[0].1);
    Example::new(&script, webd, &[("PATH=", &alone), settings[1], ("groups=", "groups=")]).assert_safe();
}

#[test]
fn example_reports_stopped_only_when_nothing_is_left() {
    if are_skipped() {
        return;
    }
    let script = fs::read_to_string(format!("{ROOT}/examples/service.sh")).unwrap();
    let settings = [
        ("run()", "run() { DIR/webd -p $pidfile; }"),
        ("background=", "background=yes"),
        ("pidfile=", "pidfile=DIR/pid"),
        ("log=", "log=DIR/log"),
    ];
    let webd = "echo begun; while :; do sleep 0.1; done &\necho $! >\"$2\"\n";
    let example = Example::new(&script, webd, &settings);
    example.assert_safe();
    assert_eq!(["start", "kill", "status", "kill"].map(|event| example.call(event)), [0, 0, 1, 0]);
    assert!(fs::read_to_string(example.dir.path().join("log")).unwrap().contains("begun"), "its output is kept");
    assert_eq!(example.call("role"), 0);
    // The script must not wait forever for a service that ignores SIGTERM or that exits at once.
    Example::new(&script, &format!("trap '' TERM\n{webd}"), &settings).assert_leaves_nothing(|_| ());
    let broken = Example::new(&script, "", &settings);
    executable(&broken.dir.path().join("webd"), "#!/bin/sh\n");
    assert_eq!(["start", "status"].map(|event| broken.call(event)), [1, 1]);
}

#[test]
fn example_supports_a_foreground_program() {
    if are_skipped() {
        return;
    }
    let script = fs::read_to_string(format!("{ROOT}/examples/service.sh")).unwrap();
    let settings = [("program=", "program=DIR/webd"), ("pidfile=", "pidfile=DIR/pid"), ("log=", "log=DIR/log")];
    Example::new(&script, "while :; do sleep 0.1; done\n", &settings).assert_safe();
    let broken = Example::new(&script, "", &settings);
    executable(&broken.dir.path().join("webd"), "#!/bin/sh\n");
    assert_eq!(["start", "status"].map(|event| broken.call(event)), [1, 1]);
}
