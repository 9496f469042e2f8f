//! Trees that were restored or replaced, and disks that have failed.

use hastmon_replica::{CopyState, DiskFault, Goal, Rebuild};

use crate::pair::{A, B, Pair, differences, is_isolated, sh};

#[test]
fn promoted_standby_with_older_files_erases_no_newer_one() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo newest | tee a/restored a/lost a/same");
    let mut pair = Pair::running();
    pair.converge();
    pair.demote(A);
    (pair.copies[B], pair.goals[B]) = (None, Goal::Standby);
    sh("echo old >b/restored; rm b/lost");
    pair.boot(B);
    pair.reach(B, CopyState::Standby);
    pair.promote(B);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    assert!(pair.reports[A].warnings.iter().any(|warning| warning.text.contains("replica recover")));
    assert_eq!(sh("cd a.state/trees/app/set-aside/*; grep . *"), "lost:newest\nrestored:newest");
}

#[test]
fn replaced_tree_does_not_stop_the_others() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a a.more b.more; echo 1 >a.more/key");
    let mut pair = Pair::running();
    sh("mv a.more old; mkdir a.more");
    pair.says(A, "was replaced");
    sh("echo 2 >old/key; echo 3 >a/upload");
    pair.converge();
    sh("mv -T old a.more");
    pair.wait(|[a, b]| a.position == b.position && sh("cat b.more/key") == "2");
    sh("mv a.more old");
    pair.says(A, "is missing");
    sh("echo 4 >a/last");
    pair.hand_over(A);
    assert_eq!(differences(), "");
    assert_eq!(sh("cat b.more/key"), "2");
}

#[test]
fn last_pass_reports_a_failed_disk() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; truncate -s 20M /run/a; mkfs.ext4 -q /run/a; mount -o loop /run/a a; echo 1 >a/f");
    let mut pair = Pair::running();
    // EXT4_IOC_SHUTDOWN
    sh(r#"python3 -c 'import fcntl, os; fcntl.ioctl(os.open("a", 0), 0x8004587D, bytes(4))'"#);
    pair.demote(A);
    pair.evidence[A].files.full_pass = Some(1);
    pair.wait(|[a, _]| a.files.as_ref().unwrap().full_pass == Some(1));
    assert_eq!(pair.reports[A].disk, Some(DiskFault::Unwritable));
    assert_eq!(sh("cat b/f"), "1");
}

#[test]
fn rolled_back_primary_erases_no_newer_file() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo newest | tee a/restored a/edited a/lost a/same");
    let mut pair = Pair::running();
    pair.converge();
    pair.demote(A);
    pair.copies[A] = None;
    sh("echo old >a/restored; touch -d yesterday a/restored; echo edit >a/edited; rm a/lost");
    pair.boot(A);
    pair.promote(A);
    pair.follow(B, Rebuild::IfNeeded);
    pair.converge();
    pair.says(B, "replica recover");
    assert_eq!(sh("cd b.state/trees/app/set-aside/*; grep -r ."), "restored:newest");
    assert_eq!(sh("cd b.state/trees/app/deleted/*; grep . *"), "edited:newest\nlost:newest");
}

#[test]
fn write_in_place_is_noted_before_it_settles() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 1 >a/f");
    let mut pair = Pair::running();
    let marks = || sh("grep Changed a.state/index | wc -l");
    let (before, file) = (marks(), std::fs::File::options().write(true).open("a/f").unwrap());
    pair.wait(|_| {
        std::os::unix::fs::FileExt::write_all_at(&file, b"2", 0).unwrap();
        marks() != before
    });
    pair.converge();
}

#[test]
fn writes_into_a_replaced_tree_stay_and_are_reported_after_a_move() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 1 >a/f");
    let mut pair = Pair::running();
    pair.converge();
    sh("mv a old; mkdir a; echo late >a/upload");
    pair.says(A, "was replaced");
    pair.hand_over(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.says(A, "written there since stays on a");
    assert_eq!(sh("cat a/upload; ls b"), "late\nf");
}
