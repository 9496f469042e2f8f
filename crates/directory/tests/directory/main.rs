//! Tests of the directory engine with real files. Each test has its own mounts and processes.
#![cfg(test)]
#![cfg(target_os = "linux")]

mod databases;
mod harm;
mod hints;
mod model;
mod moments;
mod pair;
mod recovery;
mod room;
mod single;
mod system_root;
mod transfer;
mod unnotified;
mod upgrade;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::{Child, Command};

use hastmon_replica::{Act, CopyState, Rebuild};

use self::pair::{A, B, Pair, differences, is_isolated, sh};

fn exists(path: &str) -> bool {
    fs::exists(path).unwrap()
}

fn background(script: &str) -> Child {
    Command::new("sh").args(["-c", &format!("until [ -e stop ]; do {script}; done 2>/dev/null")]).spawn().unwrap()
}

#[test]
fn files_arrive_as_they_were_and_a_planned_move_loses_nothing() {
    if !is_isolated() {
        return;
    }
    sh(r#"mkdir -p a/d/e a/kind; cd a; echo 1 >d/e/f; echo 2 >one; ln one d/two; ln -s /etc/passwd link; mkfifo fifo
        echo 3 >"$(printf -- '-\377\n*')"; head -c 512 /dev/zero >$(printf %0255d 0); echo 4 >x.local; echo 5 >kind/f; echo 6 >mapped
        truncate -s 20M holes; echo end >>holes; head -c 9M /dev/urandom >large; chown -h 100999:100998 . one link; chmod 4750 one
        setfacl -m u:daemon:r,g:4711:w d/e/f; setfacl -dm u:daemon:rx d; setfattr -n user.x -v 0x00ff large"#);
    let mut pair = Pair::running();
    assert_eq!(differences(), "");
    assert!(!exists("b/x.local") && fs::metadata("b/holes").unwrap().blocks() < 100);
    let inodes = sh("stat -c %i b/d/e/f b/large");
    sh("cd a; mv d moved; mv large big; chown 7 big");
    pair.converge();
    assert_eq!(sh("stat -c %i b/moved/e/f b/big"), inodes, "renamed files were copied again");
    for change in [
        "echo more >>one; echo new >moved/e/g; echo more >>big; truncate -s 10M big",
        "ln moved/e/f three; rm one; setfacl -k moved; setfattr -x user.x big",
        "rm -r kind link; echo file >kind; mkdir link; echo 7 >link/f",
        "touch -r kind ../time; echo FILE >kind; touch -r ../time kind",
    ] {
        sh(&format!("cd a; {change}"));
        pair.converge();
    }
    assert_eq!(sh("cat b.state/trees/app/deleted/*/kind/f"), "5");
    // A write through a name outside the tree causes no notification.
    sh(
        "ln a/mapped outside; touch -r outside time; echo 8 >outside; touch -r time outside; rm outside; echo last >a/last",
    );
    pair.hand_over(A);
    assert_eq!(differences(), "");
    pair.follow(A, Rebuild::Forbidden);
    sh("echo back >b/last; rm b/three");
    pair.converge();
    let position = pair.reports[B].position;
    pair.copies = [None, None];
    [A, B].into_iter().for_each(|node| pair.boot(node));
    pair.reach(A, CopyState::Streaming);
    assert_eq!(pair.reports[B].position, position);
    assert_eq!(sh("cat a/x.local; find . -name set-aside"), "4");
}

#[test]
fn files_that_the_primary_lacks_are_set_aside_and_come_back() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; echo a >a/both; echo b >b/both; touch -r a/both b/both; echo 1 | tee a/same b/same a/old b/default");
    let mut pair = Pair::new();
    pair.promote(A);
    pair.follow(B, Rebuild::IfNeeded);
    pair.says(B, "only on b: 1 (default), different: 1 (both), only on a: 1");
    assert_eq!(sh("cat b/both"), "b");
    pair.follow(B, Rebuild::Replace(pair.reports[B].copy.unwrap()));
    pair.converge();
    sh("echo edited >b/old; rm b/same");
    pair.converge();
    assert_eq!(sh("cd b.state/trees/app/replaced/*; grep . *"), "both:b\ndefault:1");
    assert_eq!(sh("cd b.state/trees/app/set-aside/*; grep -r ."), "old:edited");
    pair.promote(B);
    let before = pair.reports[A].position;
    sh("mkdir a/up; echo late >a/up/load; chown -R 4711 a/up; echo late >a/both; echo new | tee b/both b/old");
    pair.wait(|reports| reports[A].position > before);
    pair.copies[A] = None;
    sh("echo unseen >a/unseen");
    pair.demote(A);
    pair.boot(A);
    pair.follow(A, Rebuild::Forbidden);
    pair.reach(A, CopyState::Diverged);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    assert!(!exists("b/up"));
    pair.says(A, "replica recover app");
    pair.evidence[A].files.recover = Some(1);
    pair.wait(|reports| reports[A].files.as_ref().unwrap().recovered.is_some());
    pair.converge();
    assert_eq!(sh("cat b/up/load b/unseen b/both; stat -c %u b/up"), "late\nunseen\nnew\n4711");
    assert_eq!(sh("cd a.state/trees/app/set-aside/*; grep -r ."), "both:late");
}

#[test]
fn unmounted_replaced_or_full_disks_erase_nothing() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b disk; mount --bind disk a; mount -t tmpfs -o size=2m none b; echo 1 >a/f");
    let mut pair = Pair::running();
    sh("head -c 3M /dev/urandom >a/large; echo 2 >a/small");
    pair.says(B, "is full");
    assert!(pair.reports[B].position < pair.reports[A].position && !pair.reports[B].files.as_ref().unwrap().is_partial);
    assert_eq!(sh("ls b"), "f");
    sh("mount -o remount,size=20m b; mkdir a/sub a/db; touch a/db/ibdata1");
    pair.converge();
    pair.says(A, "exclude=/db");
    pair.wait(|_| hastmon_testing::apart::run("umount", &["a"]));
    pair.says(A, "no longer mounted");
    assert!(pair.reports[A].state == CopyState::Writable && exists("b/f"));
    sh("mount --bind disk a; mount -t tmpfs none a/sub");
    pair.says(A, "another file system");
    sh("umount -l a/sub; rm -r a/*; echo 3 >a/g");
    pair.converge();
    assert_eq!(sh("cat b/.hastmon/app/deleted/*/f; stat -c %a b/.hastmon"), "1\n700");
    sh("mount -t tmpfs none a; echo 4 >a/h");
    pair.says(A, "was replaced");
    assert_eq!(sh("ls b"), "g");
    pair.evidence[A].confirmed = Some(Act::DropDamaged);
    pair.converge();
    pair.goals[B] = hastmon_replica::Goal::Standby;
    pair.reach(B, CopyState::Standby);
    sh("rm -r b/h b/.hastmon");
    pair.reach(B, CopyState::Failed);
    pair.follow(B, Rebuild::Forbidden);
    pair.converge();
}

mod slow {
    use super::*;

    #[test]
    fn swapped_links_lead_nowhere_and_the_trees_converge() {
        if !is_isolated() {
            return;
        }
        sh("mkdir -p a/d outside; echo secret >outside/f");
        let mut pair = Pair::running();
        let swap = |tree| {
            format!(
                "mv -T {tree}/d {tree}/e; ln -sT ../outside {tree}/d; sleep .01; rm {tree}/d; mv -T {tree}/e {tree}/d; sleep .01"
            )
        };
        let swappers = [background(&format!("date +%N | tee a/d/f >a/d/g; {}", swap("a"))), background(&swap("b"))];
        pair.wait(|reports| reports[A].position.unwrap().offset > 60);
        sh("touch stop");
        swappers.into_iter().for_each(|mut swapper| _ = swapper.wait());
        pair.converge();
        assert_eq!(sh("grep -rl secret .; ls outside"), "./outside/f\nf");
    }
}
