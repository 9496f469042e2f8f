//! The cost of moments, trees that have none, and installations that fail.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command, Stdio};

use hastmon_replica::{CopyState, Goal, Rebuild, Report};

use crate::pair::{A, B, Pair, differences, is_isolated, nap, sh};
use crate::{background, exists};

fn counter(name: &str) -> u64 {
    sh("cat /proc/$PPID/io").lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

/// The bytes that both copies and the scripts have written so far.
pub(crate) fn written() -> u64 {
    counter("wchar: ")
}

fn is_partial(report: &Report) -> bool {
    report.files.as_ref().unwrap().is_partial
}

/// Stops following, so that the standby's files can be read.
fn hold(pair: &mut Pair) {
    pair.goals[B] = Goal::Standby;
    pair.reach(B, CopyState::Standby);
}

#[test]
fn only_changed_blocks_are_sent_and_written_without_rsync_or_room_for_a_copy() {
    if !is_isolated() {
        return;
    }
    sh(r#"mkdir a b; mount -t tmpfs -o size=30m none b; head -c 20M /dev/urandom >a/store
        for tool in rsync sqlite3; do mount --bind /bin/false "$(command -v $tool)"; done"#);
    let mut pair = Pair::running();
    let (inode, before) = (sh("stat -c %i b/store"), written());
    let change = |pair: &mut Pair, script: &str, name: &str| {
        sh(script);
        pair.wait(|[a, b]| a.position == b.position && sh(&format!("cmp -s a/{name} b/{name} || echo no")).is_empty());
    };
    change(&mut pair, "echo one | dd of=a/store bs=1k seek=9000 conv=notrunc", "store");
    change(&mut pair, "echo two >>a/store; mv a/store a/store.1; echo new >a/store", "store.1");
    pair.copies[B] = None;
    sh("echo three | dd of=a/store.1 bs=1k seek=77 conv=notrunc");
    pair.boot(B);
    change(&mut pair, "truncate -s 19M a/store.1", "store.1");
    assert_eq!(sh("stat -c %i b/store.1; cat b/store"), format!("{inode}\nnew"));
    assert!(written() - before < 1 << 20, "{}", written() - before);
}

#[test]
fn rotations_and_hard_links_copy_no_file_again() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/d; cd a/d; for name in log log.1 log.2; do head -c 3M /dev/urandom >$name; done");
    let mut pair = Pair::running();
    let before = written();
    fs::rename("a/d/log.1", "a/d/log.2").and_then(|()| fs::rename("a/d/log", "a/d/log.1")).unwrap();
    for script in ["true", "cp -al d backup", "echo line >>d/log.1", "rm -r d"] {
        sh(&format!("cd a; {script}"));
        pair.converge();
    }
    assert!(written() - before < 1 << 20, "{}", written() - before);
}

#[test]
fn large_log_is_not_read_for_each_line_and_a_planned_move_finds_an_edit_in_it() {
    if !is_isolated() {
        return;
    }
    const SIZE: u64 = 60 << 20;
    sh(&format!("mkdir a; head -c {SIZE} /dev/zero >a/log"));
    let (mut pair, log) = (Pair::running(), fs::File::options().write(true).open("a/log").unwrap());
    let append = |pair: &mut Pair| {
        let size = log.metadata().unwrap().len();
        log.write_all_at(b"line\n", size).unwrap();
        pair.wait(|_| fs::metadata("b/log").unwrap().len() > size);
    };
    (0..5).for_each(|_| append(&mut pair));
    let before = counter("rchar: ");
    (0..8).for_each(|_| append(&mut pair));
    assert!(counter("rchar: ") - before < 4 * SIZE, "{}", counter("rchar: ") - before);
    log.write_all_at(b"edit", SIZE / 2).unwrap();
    append(&mut pair);
    pair.wait(|[a, b]| a.position == b.position);
    pair.hand_over(A);
    assert_eq!(differences(), "");
}

#[test]
fn block_that_changes_and_changes_back_belongs_to_its_moment() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; head -c 4M /dev/zero >a/store");
    let mut pair = Pair::running();
    // Like an index and its table, two flags are equal whenever the journal is empty.
    let writer = std::thread::spawn(|| {
        let store = fs::File::options().write(true).open("a/store").unwrap();
        for flag in [1, 2].into_iter().cycle().take_while(|_| !exists("stop")) {
            for (byte, at) in [(1, 0), (flag, 1), (flag, 1 << 20), (flag, 3 << 20), (0, 0)] {
                store.write_all_at(&[byte], at).unwrap();
            }
            nap(4);
        }
    });
    for _ in 0..12 {
        for _ in 0..2 {
            let position = pair.reports[B].position;
            pair.wait(|[_, b]| b.position > position);
        }
        hold(&mut pair);
        let store = fs::read("b/store").unwrap();
        let flags = [store[1], store[1 << 20], store[3 << 20]];
        assert!(store[0] == 1 || flags == [store[1]; 3], "{flags:?}");
        pair.follow(B, Rebuild::Forbidden);
    }
    sh("touch stop");
    writer.join().unwrap();
}

#[test]
fn interrupted_copy_of_a_large_file_resumes() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; head -c 20M /dev/urandom >a/video");
    let staged = "b.state/trees/app/staging/part-$(printf %s =2fapp/video | sha256sum | head -c 16)-1";
    sh(&format!("mkdir -p b.state/trees/app/staging; head -c 19M a/video >{staged}; echo damage 1<>{staged}"));
    let inode = sh(&format!("stat -c %i {staged}"));
    Pair::running().converge();
    assert_eq!(sh("stat -c %i b/video; ls b.state/trees/app/staging"), inode);
}

#[test]
fn unfinished_installation_is_not_promoted_and_ends_without_the_primary() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/first a/last; echo old | tee a/first/f a/last/f");
    let mut pair = Pair::running();
    hold(&mut pair);
    sh("chattr +i b/last; echo new | tee a/first/f a/last/f");
    pair.follow(B, Rebuild::Forbidden);
    pair.says(B, "b/last");
    pair.wait(|[_, b]| is_partial(b));
    assert_eq!(sh("cat b/*/f"), "new\nold");
    (pair.copies, pair.goals[B]) = ([None, None], Goal::Standby);
    pair.boot(B);
    pair.says(B, "b/last");
    assert!(is_partial(&pair.reports[B]));
    let before = pair.reports[B].position;
    sh("chattr -i b/last");
    pair.wait(|[_, b]| !is_partial(b) && b.position > before && b.warnings.is_empty());
    assert_eq!(sh("cat b/*/f"), "new\nnew");
}

#[test]
fn program_that_changes_a_file_during_its_installation_is_named() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/first a/last; echo old | tee a/first/f a/last/f");
    let mut pair = Pair::running();
    hold(&mut pair);
    sh("chattr +i b/last; echo new | tee a/first/f a/last/f");
    pair.follow(B, Rebuild::Forbidden);
    pair.says(B, "b/last");
    let output = fs::File::create("other").unwrap();
    let mut program = Command::new("sleep").arg("200").stdout(output).spawn().unwrap();
    sh("mv other b/first/f; chattr -i b/last");
    pair.says(B, &format!("b/first/f: a program on the standby is changing it, probably sleep (pid {})", program.id()));
    program.kill().and_then(|()| program.wait()).unwrap();
}

#[test]
fn interrupted_installation_does_not_count_as_a_change_on_the_standby() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/first a/last; echo old | tee a/first/f a/last/f");
    let mut pair = Pair::running();
    hold(&mut pair);
    // The primary writes in place. The standby renames the new file into `first`, and so changes that directory's time.
    sh("chattr +i b/last; echo new | tee a/first/f a/last/f");
    pair.follow(B, Rebuild::Forbidden);
    pair.says(B, "b/last");
    (pair.copies[B], pair.goals[B]) = (None, Goal::Standby);
    let time = sh("chattr -i b/last; stat -c %y a/first; rm -r a/first");
    pair.boot(B);
    pair.wait(|[_, b]| b.state == CopyState::Standby && !is_partial(b));
    let found = sh("cat b/first/f; stat -c %y b/first");
    pair.follow(B, Rebuild::Forbidden);
    pair.converge();
    assert_eq!(sh("find . -name set-aside"), "");
    assert_eq!(found, format!("new\n{time}"));
}

#[test]
fn disk_without_room_for_two_moments_keeps_the_old_one_until_a_rebuild() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=8m none b; head -c 5M /dev/urandom >a/old");
    let mut pair = Pair::running();
    hold(&mut pair);
    sh("rm a/old; head -c 5M /dev/urandom >a/new");
    pair.follow(B, Rebuild::Forbidden);
    pair.says(B, "is full");
    assert!(exists("b/old") && !is_partial(&pair.reports[B]));
    pair.follow(B, Rebuild::Replace(pair.reports[B].copy.unwrap()));
    pair.wait(|_| !exists("b/old"));
    sh("rm -r b/.hastmon/app/replaced");
    pair.converge();
    pair.wait(|[_, b]| !is_partial(b) && b.warnings.is_empty());
}

#[test]
fn files_below_a_mount_do_not_stop_a_first_copy() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/cache; echo 1 | tee a/cache/f a/f");
    let mut pair = Pair::new();
    pair.promote(A);
    sh("mount -t tmpfs none a/cache");
    pair.follow(B, Rebuild::IfNeeded);
    pair.wait(|[_, b]| b.state == CopyState::Streaming && !is_partial(b));
    assert_eq!(sh("cat b/f"), "1");
}

#[test]
fn planned_move_has_the_last_writes_through_mappings() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a");
    let mut pair = Pair::running();
    sh(r#"python3 -c 'import mmap, time
for number in range(200):
    with open(f"a/{number}", "w+b") as file:
        file.truncate(4096)
        with mmap.mmap(file.fileno(), 0) as view:
            view[9:13] = b"body"; time.sleep(number % 20 / 1000); view[:4] = b"head"'"#);
    pair.hand_over(A);
    assert_eq!(differences(), "");
}

/// Rewrites one of the blocks of a large store all the time.
fn start_restless_writer() -> Child {
    sh("head -c 30M /dev/zero >a/store");
    let script = "import os, random
while not os.path.exists(\"stop\"): os.pwrite(3, os.urandom(8), random.randrange(30 << 20))";
    background(&format!("python3 -c '{script}' 3<>a/store"))
}

#[test]
fn writer_that_never_holds_still_is_paused_as_the_last_resort() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 4s >max_lag");
    let mut writer = start_restless_writer();
    let mut pair = Pair::running();
    pair.says(B, "b/store never holds still, so its writer is paused");
    pair.wait(|[_, b]| !is_partial(b) && exists("b/store"));
    sh("touch stop");
    writer.wait().unwrap();
    pair.converge();
}

#[test]
fn tree_without_a_moment_is_reported_and_moves_with_a_switchover() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 2s >max_lag; echo text >a/settings; head -c 30M /dev/zero >a/store");
    let mut pair = Pair::running();
    // hastmon pauses none of its own processes.
    let writer = std::thread::spawn(|| {
        let store = fs::File::options().write(true).open("a/store").unwrap();
        for number in (0_u64..).take_while(|_| !exists("stop")) {
            store.write_all_at(&number.to_le_bytes(), number * 1_000_003 % (30 << 20)).unwrap();
        }
    });
    pair.says(B, "b/store never holds still");
    let files = pair.reports[B].files.clone().unwrap();
    assert!(files.awaits_moment && pair.reports[B].position < pair.reports[A].position);
    sh("touch stop");
    writer.join().unwrap();
    pair.hand_over(A);
    assert_eq!(differences(), "");
}

#[test]
fn file_that_is_written_through_a_mapping_is_followed_once_it_was_noticed() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; head -c 1M /dev/zero >a/store");
    let script = "import mmap, sys; store = mmap.mmap(3, 0)
for line in sys.stdin: store[:1] = line[:1].encode(); print(flush=True)";
    let mut command = Command::new("sh");
    command.args(["-c", "exec python3 -c \"$0\" 3<>a/store", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let (mut writer, mut pair) = (command.spawn().unwrap(), Pair::running());
    let mut write = |byte: &str| {
        std::io::Write::write_all(writer.stdin.as_mut().unwrap(), format!("{byte}\n").as_bytes()).unwrap();
        std::io::Read::read_exact(writer.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    };
    write("1");
    pair.evidence[A].files.full_pass = Some(1);
    pair.converge();
    write("2");
    sh("touch a/later");
    pair.wait(|_| exists("b/later"));
    assert_eq!(sh("head -c 1 b/store"), "2");
    drop(writer.stdin.take());
    writer.wait().unwrap();
}

fn start_writer(name: &str, mode: &str, style: &str) -> Child {
    sh(&format!(
        "sqlite3 new 'PRAGMA journal_mode={mode}; CREATE TABLE total AS SELECT 0 n; CREATE TABLE t(id INTEGER PRIMARY KEY, n, pad);
         CREATE INDEX i ON t(n); INSERT INTO t SELECT value, 0, zeroblob(2000) FROM generate_series(1, 3000)'
         chown 4711 a new; mv new a/{name}"
    ));
    // The engine runs in this process, where `try_wait` would take the pause of a direct child for its end.
    let arguments =
        ["-c", "python3 -c \"$@\" || exit", "sh", include_str!("writer.py"), &format!("a/{name}"), mode, style];
    Command::new("sh").args(arguments).stdout(Stdio::piped()).spawn().unwrap()
}

/// Returns the number of commits.
fn stop_writer(writer: Child) -> String {
    sh("touch stop");
    let ended = writer.wait_with_output().unwrap();
    assert!(ended.status.success(), "the writer got an error");
    sh("rm stop");
    String::from_utf8(ended.stdout).unwrap().trim().to_owned()
}

/// Checks the standby's database, and returns its number of commits.
fn check_copy(name: &str) -> String {
    let found = sh(&format!(
        "rm -rf copy; mkdir copy; cp b/{name}* copy
         sqlite3 copy/{name} 'PRAGMA integrity_check; SELECT n - (SELECT sum(n) FROM t), n FROM total'"
    ));
    found.strip_prefix("ok\n0|").unwrap_or_else(|| panic!("{name}: {found}")).to_owned()
}

mod slow {
    use super::*;

    #[test]
    fn busy_databases_are_consistent_and_their_writers_get_no_error() {
        if !is_isolated() {
            return;
        }
        sh("mkdir a; echo 4s >max_lag");
        let (mut pair, mut commits) = (Pair::running(), Vec::new());
        for name in [
            "delete.tight",
            "delete.exclusive",
            "truncate.reopen",
            "persist.open",
            "wal.tight",
            "wal.reopen",
            "wal.exclusive",
        ] {
            let (mode, style) = name.split_once('.').unwrap();
            let writer = start_writer(name, mode, style);
            for _ in 0..4 {
                let position = pair.reports[A].position;
                pair.wait(|[_, b]| b.position > position && exists(&format!("b/{name}")));
                hold(&mut pair);
                check_copy(name);
                pair.follow(B, Rebuild::Forbidden);
            }
            commits.push((name, stop_writer(writer)));
        }
        pair.hand_over(A);
        commits.iter().for_each(|(name, count)| assert_eq!(check_copy(name), *count, "{name}"));
        assert_eq!(sh("find a b ! -uid 4711; find b -name '*-shm'"), "");
        // The old primary's journal must not meet the new database.
        pair.follow(A, Rebuild::Forbidden);
        sh("sqlite3 b/wal.tight 'UPDATE total SET n = -1'");
        pair.hand_over(B);
        assert_eq!(
            sh("sqlite3 a/wal.tight 'PRAGMA integrity_check; SELECT n FROM total'; find . -name set-aside"),
            "ok\n-1"
        );
    }

    #[test]
    fn more_names_than_a_moment_takes_arrive_in_pieces_and_a_rename_copies_none() {
        if !is_isolated() {
            return;
        }
        sh("mkdir a b; mount -t tmpfs none a; mount -t tmpfs none b");
        let mut pair = Pair::running();
        hold(&mut pair);
        sh("mkdir a/many; cd a/many; seq 110000 | xargs touch");
        pair.evidence[A].files.full_pass = Some(1);
        pair.wait(|[a, _]| a.files.as_ref().unwrap().full_pass == Some(1));
        pair.follow(B, Rebuild::Forbidden);
        pair.wait(|[_, b]| is_partial(b));
        pair.wait(|[a, b]| !is_partial(b) && a.position == b.position);
        let inode = sh("stat -c %i b/many/110000");
        sh("mv a/many a/moved");
        pair.wait(|[a, b]| exists("b/moved/110000") && !is_partial(b) && a.position == b.position);
        assert_eq!((sh("stat -c %i b/moved/110000"), differences()), (inode, String::new()));
    }
}
