//! Data directories, with files that only look like those of a server.

use std::fs;
use std::process::{Child, Command, Stdio};

use hastmon_replica::Rebuild;

use crate::exists;
use crate::harm::{fill_pool, fsync, mount_thin};
use crate::pair::{A, B, Pair, differences, is_isolated, sh};
use crate::transfer::Frozen;

/// Writes the control file of a running PostgreSQL 15.
fn write_control(full_page_writes: u8, wal_level: u32) {
    write_control_after(full_page_writes, wal_level, false);
}

/// The same, where the last checkpoint may be that of a shutdown.
fn write_control_after(full_page_writes: u8, wal_level: u32, is_shutdown: bool) {
    let mut bytes = [0; 8192];
    for (at, number) in [(8, 1300), (16, 6), (32, 900), (40, if is_shutdown { 900 } else { 800 }), (172, wal_level)] {
        bytes[at..at + 4].copy_from_slice(&u32::to_ne_bytes(number));
    }
    bytes[56] = full_page_writes;
    fs::write("a/db/global/pg_control", bytes).unwrap();
}

fn create_postgresql() {
    sh("touch databases; mkdir -p a/db/global a/db/base/5 a/db/empty; echo 0 >a/db/base/5/100; echo 0 >a/db/wal
        echo 15 >a/db/PG_VERSION; ln -s /run/t/a/outside a/db/link; chown -R 4711 a/db; chmod 700 a/db");
    write_control(1, 1);
}

/// A process that looks like the checkpointer of the server in `a/db`. It ends when its input is closed.
fn start_checkpointer() -> Child {
    sh("cp /bin/bash postgres");
    let mut command = Command::new("/run/t/postgres");
    command.args(["-c", "read line", "postgres: checkpointer"]).current_dir("a/db");
    command.stdin(Stdio::piped()).spawn().unwrap()
}

/// Commits until the table lags behind the log.
fn postpone_table(pair: &mut Pair) {
    let is_postponed = |text: String| table_after_commit(pair, &text) != text;
    assert!((100..1000).map(|number| number.to_string()).any(is_postponed));
}

/// Changes the table and the log, and returns the standby's table in the first moment that has this log.
#[track_caller]
fn table_after_commit(pair: &mut Pair, text: &str) -> String {
    sh(&format!("echo {text} >a/db/base/5/100; echo {text} >a/db/wal"));
    pair.wait(|[a, b]| sh("cat b/db/wal") == text && a.position == b.position);
    sh("cat b/db/base/5/100")
}

#[test]
fn relation_waits_for_the_next_checkpoint_or_a_planned_move() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    let mut server = start_checkpointer();
    let mut pair = Pair::running();
    postpone_table(&mut pair);
    let first = table_after_commit(&mut pair, "2");
    assert_eq!(table_after_commit(&mut pair, "3"), first);
    // A switchover waits for this position before it stops the service.
    pair.evidence[A].files.full_pass = Some(77);
    pair.wait(|[a, b]| a.files.as_ref().unwrap().full_pass == Some(77) && a.position == b.position);
    assert_eq!(sh("cat b/db/base/5/100"), "3");
    postpone_table(&mut pair);
    write_control(1, 1);
    pair.converge();
    // With these settings, the recovery does not repeat all writes.
    for (full_page_writes, wal_level) in [(1, 0), (0, 1)] {
        write_control(full_page_writes, wal_level);
        for text in ["4", "5", "6"] {
            assert_eq!(table_after_commit(&mut pair, text), text);
        }
    }
    pair.says(A, "runs with full_page_writes=off");
    // pg_upgrade runs the new server with that setting, and shuts it down.
    write_control_after(0, 1, true);
    pair.wait(|[a, _]| a.warnings.is_empty());
    write_control(1, 1);
    table_after_commit(&mut pair, "7");
    table_after_commit(&mut pair, "8");
    assert_ne!(table_after_commit(&mut pair, "9"), "9");
    pair.hand_over(A);
    assert_eq!(differences(), "");
    server.wait().unwrap();
}

#[test]
fn relation_waits_only_while_its_server_runs() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    let mut pair = Pair::running();
    for text in ["1", "2", "3"] {
        assert_eq!(table_after_commit(&mut pair, text), text);
    }
    let mut server = start_checkpointer();
    postpone_table(&mut pair);
    server.wait().unwrap();
    assert_eq!(table_after_commit(&mut pair, "4"), "4");
}

#[test]
fn temporary_files_of_servers_stay_behind() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    let temporary = "db/base/pgsql_tmp/pgsql_tmp7.0 db/base/pgsql_tmp/pgsql_tmp7.1.fileset/i0 db/base/5/t3_16385 \
        space/PG_15_202209061/5/t12_16385 db/pg_stat_tmp/global.stat db/pg_notify/0000 my/ibtmp1 \
        my/#innodb_temp/temp_1.ibt my/#sql-temptable-1-2-3.MAD mongo/_tmp/extsort-doc-group.0";
    // The recovery of an interrupted ALTER TABLE needs its files.
    let lasting =
        "db/base/5/16385 my/app/#sql-alter-1-2.ibd my/app/#sql-ib25.ibd base/2026/t1_20260101.jpg _tmp/upload";
    let mut pair = Pair::running();
    sh(&format!("cd a; for name in {temporary} {lasting}; do mkdir -p $(dirname $name); echo 1 >$name; done"));
    pair.wait(|[a, b]| a.position == b.position && exists("b/_tmp/upload"));
    assert_eq!(sh(&format!("cd b; ls {lasting} >/dev/null; ls {temporary} 2>/dev/null || true")), "");
}

#[test]
fn backups_of_data_directories_are_ordinary_files() {
    if !is_isolated() {
        return;
    }
    sh("touch databases; mkdir -p a/pg a/my; cd a; touch pg/PG_VERSION pg/backup_label my/ibdata1 my/backup-my.cnf");
    let mut pair = Pair::running();
    pair.fail_over(A, "echo 1 | tee a/pg/late a/my/late", "true");
    pair.recover(A, false).unwrap();
    assert!(exists("b/pg/late") && exists("b/my/late") && !exists("a.state/trees/app/set-aside-databases"));
}

#[test]
fn postgresql_gets_its_write_errors_and_repairs_them_itself() {
    if !is_isolated() {
        return;
    }
    mount_thin("a");
    create_postgresql();
    let mut pair = Pair::running();
    pair.converge();
    fill_pool("a");
    sh("head -c 1M /dev/urandom >>a/db/base/5/100");
    pair.converge();
    sh("rm /run/pool/filler");
    assert!(fsync("a/db/base/5/100").is_err() && pair.reports[A].disk.is_none());
}

#[test]
fn relation_that_shrinks_during_its_transfer_is_read_again() {
    if !is_isolated() {
        return;
    }
    sh("mkdir b; truncate -s 200M /run/b; mkfs.ext4 -q /run/b; mount -o loop /run/b b; rmdir b/lost+found
        echo 4s >max_lag");
    create_postgresql();
    let mut pair = Pair::running();
    sh("head -c 40M /dev/urandom >table; fsfreeze -f b");
    let frozen = Frozen;
    sh("mv table a/db/base/5/200");
    pair.says(B, "base/5/200, with up to");
    // VACUUM does this. The rest of the file may have writes from before the last checkpoint.
    sh("truncate -s 1M a/db/base/5/200");
    drop(frozen);
    pair.converge();
}

#[test]
fn asynchronous_write_that_lands_late_belongs_to_the_moment_after_it() {
    if is_isolated() {
        sh("touch databases");
        assert_late_write_arrives("ibdata1", "1M");
    }
}

#[test]
fn late_write_to_a_small_disk_image_belongs_to_the_moment_after_it() {
    if is_isolated() {
        assert_late_write_arrives("image", "1M");
    }
}

#[test]
fn late_write_to_a_tracked_disk_image_belongs_to_the_moment_after_it() {
    if is_isolated() {
        assert_late_write_arrives("image", "16M");
    }
}

fn assert_late_write_arrives(name: &str, size: &str) {
    sh(&format!("mkdir -p a/db; echo 4s >max_lag; head -c {size} /dev/urandom >a/db/{name}; sync"));
    let mut pair = Pair::running();
    let mut writer = Command::new("python3").args(["-c", include_str!("slow_write.py"), name]).spawn().unwrap();
    pair.wait(|[a, b]| {
        writer.try_wait().unwrap().is_some_and(|it| !it.success())
            || (exists("b/db/ib_logfile0") && a.position == b.position)
    });
    let is_equal = fs::read(format!("a/db/{name}")).unwrap() == fs::read(format!("b/db/{name}")).unwrap();
    sh("touch stop");
    assert!(writer.wait().unwrap().success() && is_equal);
}

#[test]
fn server_without_a_doublewrite_buffer_is_reported() {
    if !is_isolated() {
        return;
    }
    sh("touch databases; echo 8s >max_lag; mkdir -p a/db; touch a/db/ibdata1; echo 'innodb_doublewrite = 0' >my.cnf");
    let mut pair = Pair::running();
    let script = "exec 3>>a/db/ibdata1; read line";
    let mut server = Command::new("sh");
    server.args(["-c", script, "mysqld", "--defaults-file=/run/t/my.cnf"]).stdin(std::process::Stdio::piped());
    let mut server = server.spawn().unwrap();
    pair.says(A, "a/db runs without innodb_doublewrite");
    server.wait().unwrap();
    pair.wait(|[a, _]| a.warnings.is_empty());
}

#[test]
fn table_that_has_only_grown_is_read_whole() {
    if !is_isolated() {
        return;
    }
    sh("touch databases; mkdir -p a/db; touch a/db/WiredTiger.wt; head -c 20M /dev/urandom >a/db/table.wt");
    let mut pair = Pair::running();
    let mut grow = |script: &str| {
        sh(&format!("{script}; head -c 8K /dev/urandom >>a/db/table.wt"));
        pair.wait(|[a, b]| {
            a.position == b.position && sh("stat -c %s a/db/table.wt") == sh("stat -c %s b/db/table.wt")
        });
    };
    (0..8).for_each(|_| grow("true"));
    grow(
        "python3 -c \"import os; f = os.open('a/db/table.wt', os.O_WRONLY); os.pwrite(f, b'row', 9 << 20); \
          os.pwrite(f, b'end', os.fstat(f).st_size)\"",
    );
    sh("cmp a/db/table.wt b/db/table.wt");
}

#[test]
fn data_directory_is_set_aside_whole_and_never_mixed() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    let mut pair = Pair::running();
    let copies = "a.state/trees/app/set-aside-databases/*/2*";
    pair.fail_over(
        A,
        "echo last >a/db/wal; echo 1 >a/db/base/5/200; echo 1 >a/upload; cp -a a/db old",
        "echo 2 >b/db/base/5/100",
    );
    pair.says(A, "a database was set aside");
    sh(&format!("rm old/link; diff -r old {copies}"));
    assert_eq!(
        sh(&format!("stat -c '%u %a' {copies}; cd a.state/trees/app/set-aside/*; find -type f")),
        "4711 700\n./upload"
    );
    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("postgres --single") && exists("b/upload") && !exists("b/db/base/5/200"), "{message}");
    assert!(pair.recover(A, true).unwrap_err().contains("To go back to it"));
    // An earlier release may have set single files aside.
    sh("cd a.state/trees/app/set-aside; mkdir -p 20260101T000000Z/db; touch 20260101T000000Z/db/segment");
    pair.recover(A, false).unwrap();
    assert!(!exists("b/db/segment"));
    sh("rm -r a.state/trees/app/set-aside/*");
    for round in 0..4 {
        pair.hand_over(B);
        pair.follow(B, Rebuild::IfNeeded);
        pair.fail_over(A, &format!("echo {round} >a/db/wal"), "echo other >b/db/wal");
    }
    let kept = sh(&format!("cat {copies}/wal"));
    assert!(
        kept.contains("2\n3") && kept.lines().count() <= 4 && !exists("b.state/trees/app/set-aside-databases"),
        "{kept}"
    );
    sh(&format!("rm -r {copies}"));
    pair.wait(|[a, _]| a.warnings.is_empty());
}

#[test]
fn tablespaces_and_logs_outside_the_data_directory_are_not_recovered() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    sh("mkdir -p a/space/PG_15_202209061/5");
    let mut pair = Pair::running();
    let parts = ["space/PG_15_202209061/5/200.1", "space/000000010000000000000002", "space/orders.ibd"];
    pair.fail_over(A, &format!("cd a; echo 1 | tee upload {}", parts.join(" ")), "true");
    let message = pair.recover(A, false).unwrap();
    assert!(message.contains("would damage the primary's database: 3") && exists("b/upload"), "{message}");
    assert_eq!(sh("find b/space -type f"), "");
}

#[test]
fn former_primary_does_not_trust_the_times_of_a_data_directory() {
    if !is_isolated() {
        return;
    }
    // On tmpfs, a write through a mapping whose page has been read changes no time, like one that a power loss has kept.
    sh("touch databases; mkdir a; mount -t tmpfs none a; mkdir a/db; echo 1 >a/db/WiredTiger.wt");
    let mut pair = Pair::running();
    pair.converge();
    pair.copies[A] = None;
    let before = sh("stat -c %z a/db/WiredTiger.wt");
    sh("python3 -c \"import mmap, os; m = mmap.mmap(os.open('a/db/WiredTiger.wt', os.O_RDWR), 0); m[0] = m[0] + 1\"");
    assert_eq!(sh("stat -c %z a/db/WiredTiger.wt; cat a/db/WiredTiger.wt"), format!("{before}\n2"));
    pair.demote(A);
    pair.promote(B);
    pair.boot(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
}

#[test]
fn standby_keeps_its_newer_database_when_the_primary_goes_back() {
    if !is_isolated() {
        return;
    }
    create_postgresql();
    let mut pair = Pair::running();
    sh("cp -a a/db backup; echo newer >a/db/wal");
    pair.converge();
    pair.demote(A);
    pair.copies[A] = None;
    // The recovery gives the restored log a new time.
    sh("find a/db -mindepth 1 -delete; cp -aT backup a/db; touch a/db/wal");
    pair.boot(A);
    pair.promote(A);
    pair.follow(B, Rebuild::IfNeeded);
    pair.converge();
    pair.says(B, "a database was set aside");
    assert_eq!(sh("cd b.state/trees/app/set-aside-databases/*; cat */wal */PG_VERSION"), "newer\n15");
}
