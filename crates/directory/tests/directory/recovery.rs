//! Trees that were restored, replaced or added, disks that have failed, and files that were set aside.

use std::process::Command;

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
    assert!(pair.reports[A].warnings.iter().any(|warning| warning.text().contains("replica recover")));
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
    pair.says(A, "replica rebuild app. After that rebuild: hastmonctl switchover app");
    pair.hand_over(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.wait(|[a, _]| {
        a.summary().is_some_and(|text| text.ends_with("files, run on a: hastmonctl replica rebuild app"))
    });
    assert_eq!(sh("cat a/upload; ls b"), "late\nf");
}

#[test]
fn planned_move_has_a_commit_whose_sync_was_slow() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; sqlite3 a/db 'PRAGMA journal_mode=WAL; CREATE TABLE t(n)'; chown -R 4711 a");
    let mut pair = Pair::running();
    pair.converge();
    // A commit is visible only after its sync, which changes no file. The writer ends without a checkpoint.
    let script = "import os, sqlite3; os.setuid(4711); db = sqlite3.connect('a/db', isolation_level=None)
db.execute('INSERT INTO t VALUES (1)'); os._exit(0)";
    let slow = ["-o", "/dev/null", "-e", "inject=fsync,fdatasync:delay_exit=1500000", "python3", "-c", script];
    let mut writer = Command::new("strace").args(slow).spawn().unwrap();
    pair.wait(|_| writer.try_wait().unwrap().is_some());
    assert!(writer.wait().unwrap().success());
    pair.hand_over(A);
    assert_eq!(sh("sqlite3 b/db 'SELECT n FROM t'"), "1");
}

#[test]
fn starting_service_clears_its_cache_without_an_operator() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/cache; touch a/f; cd a/cache; touch $(seq 20)");
    let mut pair = Pair::running();
    pair.converge();
    pair.demote(A);
    pair.goals[B] = Goal::Lead { epoch: 2, wait_for: None };
    pair.reach(B, CopyState::Standby);
    // The service's line precedes that of the directory, so the mark is not set yet.
    sh("rm b/cache/*");
    pair.wait(|_| sh("grep Missing b.state/index | wc -l") == "20");
    sh("touch b/later");
    pair.wait(|_| sh("grep later b.state/index | wc -l") != "0");
    pair.wait(|_| true);
    assert_eq!((pair.reports[B].state, pair.reports[B].refused), (CopyState::Standby, None));
    pair.promote(B);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    assert_eq!(sh("ls a/cache"), "");
}

/// A command that commits a row to the log of a database, and ends without a checkpoint.
fn commit(tree: &str, row: u32) -> String {
    let script =
        format!("db = sqlite3.connect('{tree}/db', isolation_level=None); db.execute('INSERT INTO t VALUES ({row})')");
    format!(r#"python3 -c "import os, sqlite3; {script}; os._exit(0)""#)
}

#[test]
fn each_incident_keeps_a_usable_database_that_can_replace_the_primarys() {
    if !is_isolated() {
        return;
    }
    sh(
        "mkdir a; sqlite3 a/db 'PRAGMA journal_mode=WAL; CREATE TABLE t(n); CREATE TABLE pad AS SELECT zeroblob(900000)'",
    );
    let mut pair = Pair::running();
    pair.fail_over(A, &commit("a", 1), "sqlite3 b/db 'INSERT INTO t VALUES (2)'");
    // The name of an incident has whole seconds.
    sh("sleep 1");
    pair.hand_over(B);
    pair.follow(B, Rebuild::Forbidden);
    let unsent = format!("{}; mkdir -p a/mail/cur a/mail/tmp; echo text >a/mail/cur/1", commit("a", 3));
    pair.fail_over(A, &unsent, "sqlite3 b/db 'INSERT INTO t VALUES (4)'");
    pair.says(A, "2 folders");
    pair.says(A, "(5 files, 1.");
    let rows = "for incident in a.state/trees/app/set-aside/*; do rm -rf copy; cp -r $incident copy; sqlite3 copy/db 'SELECT group_concat(n) FROM t'; done";
    assert_eq!(sh(rows), "1\n2,3");

    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("brought back: 1 (mail/cur/1)") && !message.contains("--replace"), "{message}");
    assert_eq!(
        sh("find b ! -name 'db*' | sort; sqlite3 b/db 'SELECT group_concat(n) FROM t'"),
        "b\nb/mail\nb/mail/cur\nb/mail/cur/1\nb/mail/tmp\n2,4"
    );
    assert!(pair.recover(A, true).unwrap_err().contains("several incidents, so nothing was replaced"));
    sh("mv a.state/trees/app/set-aside/$(ls a.state/trees/app/set-aside | head -n 1) first");
    assert!(pair.recover(A, false).unwrap().contains("recover --replace app"));
    assert!(pair.recover(A, true).unwrap_err().contains("the resource is running"));
    // A look into the standby's database is no incident.
    sh("sqlite3 a/db 'INSERT INTO t VALUES (5)'");
    pair.converge();
    pair.demote(B);
    pair.goals[A] = Goal::Standby;
    assert!(pair.recover(A, true).unwrap().contains("brought back: 2 (db, db-wal)"));
    pair.promote(B);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    assert_eq!(
        sh("for db in b/db b.state/trees/app/replaced/*/db; do sqlite3 $db 'SELECT group_concat(n) FROM t'; done"),
        "2,3\n2,4"
    );
    assert_eq!(sh(rows), "2,4,5");
}

#[test]
fn recovery_of_more_files_and_directories_than_one_request_takes_leaves_only_the_conflict() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/f");
    let mut pair = Pair::running();
    let unsent = "mkdir -p many/flat; cd many; for n in $(seq 1100); do echo $n >flat/$n; done
        for n in $(seq 120); do mkdir -p $n/inner; echo $n >$n/inner/file; ln -s inner $n/link; done; cp -a . ../a";
    pair.fail_over(A, unsent, "mkdir b/flat; echo newer >b/flat/500");
    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("brought back: 1339 ") && message.contains("primary: 1 (flat/500)"), "{message}");
    assert_eq!(sh("diff -rq many b | sort"), "Files many/flat/500 and b/flat/500 differ\nOnly in b: f");
    assert_eq!(sh("cd a.state/trees/app/set-aside/*; find . | sort"), ".\n./flat\n./flat/500");
    pair.converge();
}

#[test]
fn recovery_that_fails_halfway_names_the_cause_and_goes_on_from_there() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/late");
    let mut pair = Pair::running();
    let unsent = "cd a; mkdir taken; echo 1 | tee early late/file >/dev/null
        for file in taken/large videos-1 videos-2; do head -c 40M /dev/urandom >$file; done";
    pair.fail_over(A, unsent, "touch b/taken");
    let left = "cd a.state/trees/app/set-aside/*; echo $(find * -type f | sort)";
    sh("chattr +i b/late");
    let error = pair.recover(A, false).unwrap_err();
    assert!(error.contains("not permitted"), "{error}");
    assert_eq!(sh(left), "late/file taken/large videos-1 videos-2");

    // There is room for one large file, and none is spent on the file whose directory cannot come back.
    // The nodes share a disk, so a link keeps the recovered file from making room.
    sh("ln a.state/trees/app/set-aside/*/videos-1 .");
    sh("chattr -i b/late; sync; fallocate -l $(($(stat -fc '%a * %S' .) - (65 << 20))) filler");
    let error = pair.recover(A, false).unwrap_err();
    assert!(error.contains("storage"), "{error}");
    assert_eq!(sh(left), "taken/large videos-2");
    sh("rm filler");
    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("back: 1 (videos-2)") && message.contains("primary: 1 (taken/large)"), "{message}");
}

#[test]
fn repeated_changes_on_a_standby_keep_their_names_and_push_out_no_failover() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 0 >a/log");
    let mut pair = Pair::running();
    pair.fail_over(A, "touch a/upload", "true");
    for number in 1..=19 {
        sh(&format!("echo {number} >>a/log"));
        pair.converge();
    }
    pair.wait(|_| sh("ls a.state/trees/app/set-aside | wc -l") == "17");
    assert_eq!(
        sh("cd a.state/trees/app/set-aside; ls *Z; tail -qn 1 */log | sort -n | sed -n '1p; $p'"),
        "log\nupload\n1\n19"
    );
}

#[test]
fn added_directory_with_other_files_waits_for_a_decision() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 1 >a/f");
    let mut pair = Pair::running();
    pair.copies = [None, None];
    sh("mkdir a.more b.more; echo only >b.more/document");
    [A, B].into_iter().for_each(|node| pair.boot(node));
    pair.says(B, "b.more was added, and has other files than on the primary");
    assert!(pair.reports[B].refused.is_some() && pair.reports[B].files.as_ref().unwrap().is_partial);
    sh("cp -a b.more/document a.more");
    pair.reach(B, CopyState::Streaming);
    assert_eq!(sh("cat b.more/document; find . -name set-aside -o -name replaced"), "only");
}

#[test]
fn files_that_were_given_up_can_come_back_and_an_outdated_writer_replaces_nothing() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; echo 1 >a/f; echo only >b/document");
    let mut pair = Pair::new();
    pair.promote(A);
    pair.follow(B, Rebuild::Replace(pair.reports[B].copy.unwrap()));
    pair.reach(B, CopyState::Streaming);
    assert!(pair.recover(B, false).unwrap().contains("move that folder into /run/t/b.state/trees/app/set-aside/"));
    sh("cd b.state/trees/app; mv replaced/* set-aside/");
    assert_eq!(pair.recover(B, false).unwrap(), "files brought back: 1 (document)");
    pair.converge();
    pair.demote(A);
    pair.promote(B);
    pair.demote(B);
    assert!(pair.recover(A, true).unwrap_err().contains("b has run the resource since"));
}

#[test]
fn recovery_returns_no_file_that_a_later_primary_has_deleted() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/log a/album; echo 1 >a/log/1; echo old >a/again");
    let mut pair = Pair::running();
    sh("rm a/again");
    let unsent = "cd a; echo more >>log/1; echo 2 | tee log/2 log/3 log/lock album/photo upload again";
    pair.fail_over(A, unsent, "cd b; touch log/2 log/lock; rm -r log/lock log/1 album");
    // The new primary reaches the third segment only after the old one has returned.
    for script in ["touch b/log/3", "rm b/log/2 b/log/3"] {
        sh(script);
        pair.converge();
    }
    pair.copies[B] = None;
    pair.boot(B);
    pair.reach(B, CopyState::Writable);
    sh("touch b/log/4");
    pair.converge();
    let (before, preview) = (sh("find a.state/trees b"), pair.preview(A).unwrap());
    assert!(preview.contains("on the primary: /run/t/a/again, /run/t/a/upload. Left out"), "{preview}");
    assert_eq!(sh("find a.state/trees b"), before);
    let message = pair.recover(A, false).unwrap();
    assert_eq!(sh("cd b; find . -type f | sort"), "./again\n./log/4\n./upload", "{message}");
    assert!(message.contains("has deleted: 5 (album/photo, log/1, log/2, ...)"), "{message}");

    // After a move back, only the standby knows of the deletions.
    pair.hand_over(B);
    pair.follow(B, Rebuild::Forbidden);
    pair.converge();
    assert_eq!(pair.preview(A).unwrap(), "");
    assert!(pair.recover(A, false).unwrap().contains("brought back: 0"));
    assert_eq!(sh("ls a/log; find a.state/trees/app/set-aside -type f | wc -l"), "4\n5");
}

#[test]
fn recovery_works_without_the_other_node_and_leaves_out_what_that_had_deleted() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/f");
    let mut pair = Pair::running();
    let unsent = "cd a; echo 1 | tee early brief segment upload";
    pair.fail_over(A, unsent, "cd b; touch early segment; rm early");
    // The primary fails as soon as these deletions have been copied.
    sh("cd b; touch brief later; rm brief segment");
    pair.converge();
    pair.copies[B] = None;
    pair.promote(A);
    pair.copies[A] = None;
    pair.boot(A);
    pair.reach(A, CopyState::Writable);
    pair.says(A, "replica recover app");
    let message = pair.recover(A, false).unwrap();
    assert_eq!(sh("ls a"), "f\nlater\nupload", "{message}");
}

#[test]
fn recovery_is_refused_while_the_deletions_of_a_node_are_not_known() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/f");
    let mut pair = Pair::running();
    pair.fail_over(A, "echo 1 >a/segment", "true");
    pair.hand_over(B);
    // As if a third node had been the last primary.
    pair.copies = [None, None];
    sh(r#"sed -i 's/"knows_deletions_of":"b"/"knows_deletions_of":"c"/' a.state/index"#);
    pair.boot(A);
    pair.says(A, "replica recover app");
    assert!(pair.recover(A, false).unwrap_err().contains("b may have deleted some of them, and does not answer"));
    assert_eq!(sh("ls a"), "f");
}

#[test]
fn replacement_gives_one_whole_moment_or_changes_nothing() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a");
    let mut pair = Pair::running();
    let unsent = "echo unsent | tee a/journal a/new";
    for (unsent, later, is_whole) in [
        (unsent, "echo later >b/zone", false),
        (unsent, "echo later >b/zone.next", false),
        (unsent, "rm b/zone", false),
        (unsent, "mkdir b/new", false),
        ("echo unsent >a/journal; rm a/zone", "true", false),
        (unsent, "echo later | tee b/journal b/new", true),
    ] {
        sh("rm -rf a/*; echo first | tee a/zone a/journal");
        pair.fail_over(A, &format!("{unsent}; rm -rf moment; cp -a a moment"), later);
        pair.demote(B);
        let before = sh("find b -printf '%p %C@\n'");
        let answer = pair.recover(A, true);
        if is_whole {
            assert_eq!(sh("diff -r moment b"), "", "{answer:?}");
        } else {
            assert!(answer.unwrap_err().contains("nothing was replaced, because other files"), "{later}");
            assert_eq!(sh("find b -printf '%p %C@\n'"), before);
        }
        sh("rm -rf a.state/trees/app/set-aside/*");
        pair.hand_over(B);
        pair.follow(B, Rebuild::IfNeeded);
    }
}

#[test]
fn replacement_that_does_not_fit_is_refused_before_it_begins() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs -o size=10m none b; echo 1 | tee a/index a/table");
    let mut pair = Pair::running();
    pair.fail_over(A, "echo 2 >a/index; head -c 12M /dev/urandom >a/table", "true");
    pair.demote(B);
    pair.recover(A, true).unwrap_err();
    assert_eq!(sh("cat b/index b/table"), "1\n1");
}

#[test]
fn replacement_that_fails_during_the_transfer_changes_nothing() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a b; mount -t tmpfs none b; cd a; echo 1 | tee $(seq 30)");
    let mut pair = Pair::running();
    pair.fail_over(A, "cd a; echo 2 | tee $(seq 30)", "true");
    pair.says(A, "The primary has other versions");
    pair.demote(B);
    sh("mount -o remount,nr_inodes=$(($(df --output=iused b | tail -n 1) + 15)) b");
    pair.recover(A, true).unwrap_err();
    assert_eq!(sh("sort -u b/*; ls a.state/trees/app/set-aside/* | wc -l"), "1\n30");
}

#[test]
fn replacement_that_a_crash_interrupts_is_finished_before_a_start() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/tables; echo 1 | tee a/index a/tables/one");
    let mut pair = Pair::running();
    pair.fail_over(A, "mkdir -p a/new/empty; echo 2 | tee a/index a/new/file a/tables/one; cp -a a moment", "true");
    pair.demote(B);
    sh("chattr +i b/tables");
    pair.recover(A, true).unwrap_err();
    assert_eq!(sh("cat b/index b/tables/one"), "2\n1");
    pair.copies[B] = None;
    pair.boot(B);
    pair.reach(B, CopyState::Standby);
    assert!(pair.reports[B].files.as_ref().unwrap().is_partial);
    sh("chattr -i b/tables");
    pair.wait(|[_, b]| !b.files.as_ref().unwrap().is_partial);
    pair.promote(B);
    pair.converge();
    assert_eq!(sh("diff -r moment a; cd b.state/trees/app/replaced/*; cat index tables/one"), "1\n1");
}

#[test]
fn warning_advises_recovery_until_that_has_done_all_it_can() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 1 | tee a/page a/other");
    let mut pair = Pair::running();
    pair.fail_over(A, "echo 2 | tee a/page a/upload", "echo 3 >b/other");
    pair.says(A, "replica recover app");
    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("replica discard app") && !message.contains("--replace"), "{message}");
    pair.copies[A] = None;
    pair.boot(A);
    pair.says(A, "then delete them. For that, run on a: hastmonctl replica discard app");
    assert!(!format!("{:?}", pair.reports[A].warnings).contains("replica recover"));
    sh("echo 4 >stray; mv stray a");
    pair.says(A, "replica recover app");
}

#[test]
fn discarding_from_any_node_removes_only_what_was_listed() {
    if !is_isolated() {
        return;
    }
    sh("touch databases; mkdir -p a/db a.more b.more; echo 1 >a/db/WiredTiger.wt");
    let mut pair = Pair::running();
    assert_eq!(pair.discard(A, None, "").unwrap(), "");
    pair.fail_over(A, "echo 2 | tee a/db/WiredTiger.wt a/upload a.more/key", "true");
    pair.says(A, "a database was set aside");
    assert_eq!(pair.discard(B, Some("b"), "").unwrap(), "");
    assert!(pair.discard(B, Some("c"), "").unwrap_err().contains("has no copy"));
    let listed = pair.discard(B, None, "").unwrap();
    for part in
        ["On a: /run/t/a.state/trees/app/set-aside/2", "files: 1 (upload)", "files: 1 (key)", "a database", "mongod"]
    {
        assert!(listed.contains(part), "{part} in {listed}");
    }
    assert!(listed.contains("unless you discard it: The data directory"), "{listed}");
    let kept = || sh("cd a.state/trees; find */set-aside* -type f -printf '%f\n' | sort");
    sh("echo 3 >stray; mv stray a");
    pair.converge();
    assert_eq!(kept(), "WiredTiger.wt\nkey\nstray\nupload");
    assert!(pair.discard(B, None, &listed).unwrap_err().contains("files: 2 (stray, upload)"));
    assert_eq!(kept(), "stray\nupload");

    pair.copies[B] = None;
    let listed = pair.discard(A, None, "").unwrap();
    assert!(pair.discard(A, None, &listed).unwrap_err().contains("Nothing is discarded on b"));
    pair.wait(|[a, _]| {
        a.warnings.is_empty() && sh("find a.state/trees -name upload 2>/dev/null || echo busy").is_empty()
    });
    assert_eq!(sh("cat a/db/*"), "1");
}

#[test]
fn recovery_returns_a_new_file_whose_name_was_deleted_in_an_earlier_term() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/job; touch a/job/old a/report a/segment");
    let mut pair = Pair::running();
    pair.hand_over(A);
    pair.follow(A, Rebuild::Forbidden);
    sh("rm -r b/job b/report; touch b/lock; rm b/lock");
    pair.converge();
    pair.hand_over(B);
    pair.follow(B, Rebuild::Forbidden);
    pair.fail_over(A, "cd a; mkdir job; echo new | tee job/result report lock", "touch b/lock; rm b/lock");
    let message = pair.recover(A, false).unwrap();
    assert_eq!(sh("cd b; find . -type f | sort"), "./job/result\n./report\n./segment", "{message}");
}

#[test]
fn recovery_returns_no_file_that_a_starting_service_has_created_and_removed() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; touch a/f");
    let mut pair = Pair::running();
    pair.converge();
    pair.goals[B] = Goal::Lead { epoch: 2, wait_for: None };
    pair.reach(B, CopyState::Standby);
    sh("cd a; touch brief longer renamed upload");
    pair.copies[A] = None;
    pair.demote(A);
    // The service's line precedes that of the directory, so the changes get no versions yet.
    sh("touch b/brief b/longer temporary; mv temporary b/renamed; rm b/brief b/renamed");
    pair.wait(|_| sh("grep longer b.state/index | wc -l") != "0");
    sh("rm b/longer; touch b/later");
    pair.wait(|_| sh("grep later b.state/index | wc -l") != "0");
    pair.promote(B);
    pair.boot(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.reach(A, CopyState::Streaming);
    pair.converge();
    assert!(pair.recover(A, false).unwrap().contains("brought back: 1 (upload)"), "{}", sh("ls b"));
}
