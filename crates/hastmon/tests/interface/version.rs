//! Tests the version line of the built programs. `tests/booted/packages --failover` checks that the commit is right.

use std::process::Command;

#[test]
fn both_programs_print_their_version_and_commit() {
    let programs = [("hastmon", env!("CARGO_BIN_EXE_hastmon")), ("hastmonctl", env!("CARGO_BIN_EXE_hastmonctl"))];
    for (name, path) in programs {
        let output = Command::new(path).arg("--version").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let line = String::from_utf8(output.stdout).unwrap();
        let (version, commit) = line.split_once(" (commit ").unwrap();
        assert_eq!(version, format!("{name} {}", env!("CARGO_PKG_VERSION")));
        let commit = commit.strip_suffix(")\n").unwrap().trim_end_matches("-modified");
        let is_hash = commit.len() >= 10 && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        let head = Command::new("git").args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "HEAD"]).output();
        let is_checkout = head.is_ok_and(|head| head.status.success());
        assert!(is_hash || (commit == "unknown" && !is_checkout), "{line}");
    }
}
