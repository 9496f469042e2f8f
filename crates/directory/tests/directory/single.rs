//! Lines that name a single file.

use hastmon_replica::{CopyState, Goal, Rebuild, Report};

use crate::pair::{A, B, Pair, is_isolated, sh};
use crate::{background, exists};

fn is_complete(report: &Report) -> bool {
    report.state == CopyState::Streaming && !report.files.as_ref().unwrap().is_partial
}

/// Waits until both hosts have the same content, owner, mode and time under these names, or lack them.
#[track_caller]
fn await_equal(pair: &mut Pair, names: &str) {
    let of =
        |host: &str| sh(&format!("cd {host}; stat -c '%N %u %g %a %y' {names} 2>&1 || true; cat {names} 2>&1 || true"));
    pair.wait(|[a, b]| a.position == b.position && of("a.host") == of("b.host"));
}

#[test]
fn single_files_follow_every_way_of_editing_and_their_neighbours_stay() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a a.host/conf/keys b.host/conf; echo conf/one conf/two conf/keys/key >lines; echo b >b.host/conf/own
        cd a.host/conf; echo a | tee own other one two keys/key; chown 7:8 keys keys/key; chmod 640 keys/key; chmod 710 keys .");
    let (mut pair, all) = (Pair::running(), "conf/one conf/two conf/keys/key");
    await_equal(&mut pair, all);
    assert_eq!(sh("stat -c '%a %g' b.host/conf/keys b.host/conf"), "710 8\n755 0");
    // Only notifications can bring so many changes within the time of one wait.
    let mut edits = [
        "echo more | tee -a one two",
        "sed -i s/a/b/ one two",
        "mv one one~; echo new >one; rm one~",
        "echo package >two.dpkg-new; ln two two.dpkg-tmp; mv two.dpkg-new two; rm two.dpkg-tmp",
        "chown 9 one; chmod 600 two",
        "mv one swap; mv two one; mv swap two",
        "echo last | tee -a one two keys/key",
    ]
    .into_iter();
    let (before, state) = (sh("stat -c %y b.host/conf"), "stat -c '%u %a' one two; cat one two keys/key");
    pair.wait(|_| {
        let of = |host: &str| sh(&format!("cd {host}/conf; ({state}) 2>&1 || true"));
        of("a.host") == of("b.host") && edits.next().map(|edit| sh(&format!("cd a.host/conf; {edit}"))).is_none()
    });
    assert_ne!(sh("stat -c %y b.host/conf"), before, "cron would not notice the changes");
    sh("rm a.host/conf/one");
    pair.says(A, "a.host/conf/one does not exist on a");
    await_equal(&mut pair, all);
    sh("echo again >a.host/conf/one");
    pair.hand_over(A);
    pair.follow(A, Rebuild::Forbidden);
    sh("echo back >b.host/conf/two");
    await_equal(&mut pair, all);
    assert_eq!(sh("cd b.host/conf; cat one two own; ls"), "again\nback\nb\nkeys\none\nown\ntwo");
    assert_eq!(sh("cat a.host/conf/own a.host/conf/other; find . -name set-aside"), "a\na");
}

#[test]
fn changes_beside_a_single_file_cause_no_moments() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a a.host b.host; echo f >lines; echo 1 >a.host/f");
    let mut pair = Pair::running();
    await_equal(&mut pair, "f");
    let mut busy = background("for host in a.host b.host; do mkdir $host/d; date >>$host/log; rmdir $host/d; done");
    let before = pair.reports[A].position;
    pair.wait(|_| sh("cat b.host/log | wc -l").parse::<u32>().unwrap() > 20);
    pair.evidence[A].files.full_pass = Some(1);
    pair.wait(|[a, _]| a.files.as_ref().unwrap().full_pass == Some(1));
    assert_eq!(pair.reports[A].position, before);
    sh("echo 2 >a.host/f");
    await_equal(&mut pair, "f");
    sh("touch stop");
    busy.wait().unwrap();
    assert_eq!(sh("find . -name set-aside"), "");
}

#[test]
fn single_file_may_appear_later_and_a_standby_of_another_kind_says_so() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a a.host b.host; echo f >lines");
    let mut pair = Pair::running();
    pair.says(A, "a.host/f does not exist on a");
    sh("echo stray >b.host/f");
    pair.says(B, "b.host/f is a file here, but not on a");
    assert!(!is_complete(&pair.reports[B]));
    sh("rm b.host/f");
    pair.wait(|[_, b]| is_complete(b));
    sh("echo 1 >a.host/f");
    await_equal(&mut pair, "f");
    pair.wait(|[a, b]| is_complete(b) && a.warnings.is_empty());
    // Docker makes a directory for a missing file that a container mounts.
    pair.copies[B] = None;
    sh("rm b.host/f; mkdir b.host/f");
    pair.boot(B);
    pair.says(B, "b.host/f is a file on a, but a directory here");
    assert!(!is_complete(&pair.reports[B]));
    sh("rmdir b.host/f");
    await_equal(&mut pair, "f");
    pair.wait(|[_, b]| is_complete(b));
}

#[test]
fn single_file_is_set_aside_and_recovered_and_its_loss_during_a_stop_needs_a_decision() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a a.host b.host; echo f >lines; echo 1 >a.host/f");
    let mut pair = Pair::running();
    await_equal(&mut pair, "f");
    pair.fail_over(A, "echo unsent >a.host/f", "true");
    pair.says(A, "replica recover app");
    await_equal(&mut pair, "f");
    assert_eq!(sh("cat a.host/f a.state/trees/f*/set-aside/*/f"), "1\nunsent");
    pair.demote(B);
    assert!(pair.recover(A, true).unwrap().contains("brought back: 1 (f)"));
    pair.wait(|_| sh("cat a.host/f b.host/f") == "unsent\nunsent");
    (pair.copies[B], pair.goals[B]) = (None, Goal::Standby);
    sh("rm b.host/f");
    pair.boot(B);
    pair.says(B, "b.host/f has vanished");
    assert!(exists("a.host/f"));
}

#[test]
fn single_database_arrives_with_its_log_and_a_single_link_names_its_target() {
    if !is_isolated() {
        return;
    }
    // Links into /run are never reported.
    sh("mount --bind /run/t /mnt");
    std::env::set_current_dir("/mnt").unwrap();
    sh(
        r#"mkdir a a.host b.host; echo db link >lines; cd a.host; echo 1 >target; ln -s target link; python3 -c 'import os, sqlite3
database = sqlite3.connect("db")
database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 42")
os._exit(0)'"#,
    );
    let mut pair = Pair::running();
    pair.says(A, "a.host/link is a link to /mnt/a.host/target, which is not replicated");
    pair.wait(|[_, b]| is_complete(b));
    pair.hand_over(A);
    assert_eq!(sh("cd b.host; ls; readlink link; sqlite3 db 'SELECT * FROM t'"), "db\ndb-wal\nlink\ntarget\n42");
}
