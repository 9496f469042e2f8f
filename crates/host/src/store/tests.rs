//! Tests of the store with crashes, full and read-only disks, garbage, and other daemons.

use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::os::clock;
use hastmon_core::lease::Voters;

/// The path of a state directory that does not exist yet.
pub(super) fn directory() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    (directory, path)
}

pub(super) fn record(epoch: u64) -> VoteRecord {
    let voters = Voters::new(["node-a", "node-b"].map(String::from));
    VoteRecord {
        holder: "node-a".into(),
        epoch,
        hold: Duration::from_millis(40_000),
        voters,
        pinned: false,
        pinned_for: None,
        is_only_copy: false,
        has_casting_vote: false,
        in_sync: None,
    }
}

/// Other tests of this process start children, which hold a copy of a lock for the moment between fork and exec.
fn open_soon(path: &Path) -> Store {
    loop {
        match Store::open(path) {
            Err(StoreError::Held { .. }) => std::thread::yield_now(),
            other => return other.unwrap(),
        }
    }
}

#[test]
fn a_vote_is_found_by_the_next_daemon() {
    let (_directory, path) = directory();
    let names = ["web", "a/b", "..", "web~", &"x".repeat(255)];
    let store = Store::open(&path).unwrap();
    for (epoch, name) in (1..).zip(names) {
        assert_eq!(store.read(name).unwrap(), None);
        store.write(name, &record(0)).unwrap();
        store.write(name, &record(epoch)).unwrap();
    }
    drop(store);
    let store = open_soon(&path);
    for (epoch, name) in (1..).zip(names) {
        assert_eq!(store.read(name).unwrap(), Some(record(epoch)));
    }
    assert_eq!(fs::read_dir(&path).unwrap().count(), names.len() + 1, "and the lock");
}

#[test]
fn mark_of_a_primary_that_writes_alone_is_kept_although_the_write_fails() {
    use hastmon_core::lease::in_sync::InSyncSet;
    use hastmon_core::replication::{CopyId, Member, Position};

    let with_floor = |epoch| {
        let own_floor = Some(OwnFloor { copy: CopyId(1), epoch, until: Position::default() });
        let members = vec![Member { node: "node-a".into(), copy: CopyId(1) }];
        VoteRecord { in_sync: Some(InSyncSet { epoch: 1, members, own_floor, ..InSyncSet::default() }), ..record(1) }
    };
    let (plain, marked) = (with_floor(1), with_floor(1 | OwnFloor::ALONE));
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    store.write("web", &plain).unwrap();
    for record in [&plain, &marked] {
        assert!(store.write("web", &VoteRecord { holder: "a".repeat(MAX_TEXT_LEN), ..record.clone() }).is_err());
        assert_eq!(store.read("web").unwrap().as_ref(), Some(record));
    }
    store.write("web", &plain).unwrap();
    assert_eq!(store.read("web").unwrap(), Some(plain));
}

#[test]
fn the_directory_and_its_files_are_private() {
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    store.write("web", &record(1)).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);
    assert_eq!(mode(&path.join("vote.web")), 0o600);
}

#[test]
fn a_directory_that_others_may_write_to_is_refused() {
    let (_directory, path) = directory();
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o770)).unwrap();
    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::Insecure(_)), "{error}");
    assert!(error.to_string().contains("chmod 700"), "{error}");
}

#[test]
fn invalid_directory_or_lock_is_refused_and_left_alone() {
    let (_directory, path) = directory();
    fs::write(&path, "x").unwrap();
    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::NotADirectory(_)), "{error}");
    assert_eq!(fs::read(&path).unwrap(), b"x");

    let (_directory, path) = directory();
    fs::create_dir(&path).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o700)).unwrap();
    fs::write(path.join(LOCK), "a letter").unwrap();
    let error = Store::open(&path).unwrap_err();
    assert!(matches!(error, StoreError::NotALock(_)), "{error}");
    assert_eq!(fs::read(path.join(LOCK)).unwrap(), b"a letter");
}

#[test]
fn missing_parent_directory_is_reported_with_advice() {
    let (_directory, path) = directory();
    let path = path.join("deeper");
    let error = Store::open(&path).unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot create the state directory {}: ", path.display())), "{error}");
    assert!(error.ends_with("create its parent directory, or name another state directory with -s"));
}

#[test]
fn second_daemon_is_refused_with_the_pid_of_the_first() {
    let (_directory, path) = directory();
    let _first = Store::open(&path).unwrap();
    fs::write(path.join(LOCK), "4711").unwrap();
    let error = Store::open(&path).unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("hastmon runs here already, pid: 4711: "), "{text}");
    assert!(text.contains(&path.display().to_string()), "{text}");
    assert_eq!(error.exit_code(), 75);
}

#[test]
fn a_write_that_was_cut_short_anywhere_leaves_the_old_record() {
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    for old in [None, Some(record(1))] {
        let new = record(2).to_text();
        for size in 0..=new.len() {
            old.iter().for_each(|old| store.write("web", old).unwrap());
            // Simulate what a crash leaves at each step before the rename.
            fs::write(path.join(".vote.web~"), &new[..size]).unwrap();
            assert_eq!(store.read("web").unwrap(), old);
            assert_eq!(store.read("web~").unwrap(), None);
        }
        store.write("web", &record(3)).unwrap();
        assert_eq!(store.read("web").unwrap(), Some(record(3)));
        assert!(!path.join(".vote.web~").exists());
    }
}

#[test]
fn garbage_at_any_byte_is_an_error_that_names_the_file() {
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    let text = record(1).to_text().into_bytes();
    let file = path.join("vote.web");
    for at in 0..text.len() {
        for byte in [0, b'\n', b'7', 0xff, text[at] ^ 1] {
            let mut changed = text.clone();
            changed[at] = byte;
            fs::write(&file, &changed).unwrap();
            match store.read("web") {
                Ok(read) => assert!(changed == text && read == Some(record(1))),
                Err(error) => assert!(error.to_string().contains(&file.display().to_string()), "{error}"),
            }
        }
        fs::write(&file, &text[..at]).unwrap();
        assert!(store.read("web").is_err());
    }
    fs::write(&file, text.repeat(1000)).unwrap();
    assert!(store.read("web").is_err());
    store.write("web", &record(2)).unwrap();
    assert_eq!(store.read("web").unwrap(), Some(record(2)));
}

#[test]
fn record_that_is_not_a_regular_file_is_an_error_and_not_followed() {
    let (directory, path) = directory();
    let store = Store::open(&path).unwrap();
    let target = directory.path().join("target");
    fs::write(&target, record(1).to_text()).unwrap();
    symlink(&target, path.join("vote.link")).unwrap();
    fs::create_dir(path.join("vote.directory")).unwrap();
    assert!(store.read("link").is_err());
    assert!(store.read("directory").is_err());
    assert!(store.write("directory", &record(2)).is_err());
    symlink(&target, path.join(".vote.web~")).unwrap();
    store.write("web", &record(2)).unwrap();
    assert_eq!(fs::read_to_string(&target).unwrap(), record(1).to_text());
}

#[test]
fn a_holder_with_too_long_a_name_is_not_recorded() {
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    let long = VoteRecord { holder: "x".repeat(MAX_TEXT_LEN), ..record(1) };
    assert!(matches!(store.write("web", &long), Err(StoreError::TooLong)));
    assert_eq!(store.read("web").unwrap(), None);
}

/// Runs a test of `helper_process` in its own process, through `wrapper`.
fn child(wrapper: &[&str], test: &str, directory: &Path) -> Command {
    let program = std::env::current_exe().unwrap();
    let mut args = wrapper.iter().map(std::ffi::OsStr::new).chain([program.as_os_str()]);
    let mut command = Command::new(args.next().unwrap());
    command.args(args).args(["--ignored", "--nocapture", "--exact", &format!("store::tests::helper_process::{test}")]);
    command.env("STATE_DIRECTORY", directory);
    command
}

fn child_directory() -> PathBuf {
    std::env::var_os("STATE_DIRECTORY").unwrap().into()
}

#[test]
fn a_daemon_killed_at_any_moment_leaves_a_record_that_can_be_read() {
    let (_directory, path) = directory();
    let mut last = 0;
    for round in 0..30 {
        let mut child = child(&[], "writes_until_it_is_killed", &path).stdout(Stdio::null()).spawn().unwrap();
        let start = clock::now();
        let is_under_way = || match fs::read_to_string(path.join("vote.web")) {
            Ok(text) => VoteRecord::from_text(&text).unwrap().epoch > last,
            Err(_) => false,
        };
        while !is_under_way() {
            assert!(clock::now().since(start) < Duration::from_secs(60));
        }
        // Kill the child at a different point of a write each time.
        let until = clock::now() + Duration::from_micros(round * 97);
        while clock::now() < until {}
        child.kill().unwrap();
        child.wait().unwrap();
        let epoch = open_soon(&path).read("web").unwrap().unwrap().epoch;
        assert!(epoch > last);
        last = epoch;
    }
}

#[cfg(target_os = "linux")]
#[test]
fn full_or_read_only_disk_fails_with_advice_and_keeps_the_old_record() {
    if !rustix::process::geteuid().is_root() {
        hastmon_testing::skip("only root can mount a small disk");
        return;
    }
    let (_directory, path) = directory();
    fs::create_dir(&path).unwrap();
    let wrapper = ["unshare", "--mount", "sh", "-ec"];
    let mount =
        r#"mount -t tmpfs -o size=32k,mode=700 tmpfs "$STATE_DIRECTORY" || { echo no mount; exit 0; }; exec "$0" "$@""#;
    let output = child(&[&wrapper[..], &[mount]].concat(), "fills_its_disk", &path).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    if text.contains("unshare failed") || text.contains("no mount") {
        hastmon_testing::skip(&format!("this system does not let root mount a small disk: {text}"));
        return;
    }
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

#[test]
fn cached_names_are_read_back_and_a_damaged_file_is_ignored() {
    let (_directory, path) = directory();
    let store = Store::open(&path).unwrap();
    assert_eq!(store.read_names(), DnsCache::default());
    let mut names = DnsCache::default();
    names.insert("b.example".to_string(), vec!["192.0.2.2".parse().unwrap()]);
    store.write_names(&names.to_text()).unwrap();
    assert_eq!(store.read_names(), names);
    for damaged in ["", "b.example 192.0.2.2\n", "\0", &"x".repeat(2 * dns_cache::MAX_TEXT_LEN)] {
        fs::write(path.join(NAMES), damaged).unwrap();
        assert_eq!(store.read_names(), DnsCache::default());
    }
    fs::remove_file(path.join(NAMES)).unwrap();
    fs::create_dir(path.join(NAMES)).unwrap();
    assert_eq!(store.read_names(), DnsCache::default());
}

mod helper_process {
    use super::*;

    #[test]
    #[ignore = "other tests start this process"]
    fn writes_until_it_is_killed() {
        let store = open_soon(&child_directory());
        let epoch = store.read("web").unwrap().map_or(0, |record| record.epoch);
        for epoch in epoch + 1..u64::MAX {
            store.write("web", &record(epoch)).unwrap();
        }
    }

    #[test]
    #[ignore = "other tests start this process"]
    fn fills_its_disk() {
        let path = child_directory();
        let store = Store::open(&path).unwrap();
        store.write("web", &record(1)).unwrap();
        let mut filler = File::create(path.join("filler")).unwrap();
        while filler.write_all(&[1; 512]).is_ok() {}

        let error = store.write("web", &record(2)).unwrap_err().to_string();
        assert!(error.contains(&path.join("vote.web").display().to_string()), "{error}");
        assert!(error.ends_with("make room there, or name a state directory elsewhere with -s"), "{error}");
        assert!(!path.join(".vote.web~").exists());
        assert_eq!(store.read("web").unwrap(), Some(record(1)));
        drop(filler);
        fs::remove_file(path.join("filler")).unwrap();
        store.write("web", &record(3)).unwrap();

        // Bind-mount the directory onto itself, because the original mount cannot become read-only while the lock is open.
        let on_top = r#"mount --bind "$0" "$0" && mount -o remount,bind,ro "$0""#;
        assert!(Command::new("sh").arg("-c").arg(on_top).arg(&path).status().unwrap().success());
        let error = store.write("web", &record(4)).unwrap_err().to_string();
        assert!(error.contains("mount it for writing"), "{error}");
        assert_eq!(store.read("web").unwrap(), Some(record(3)));
    }
}
