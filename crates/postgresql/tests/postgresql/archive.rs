//! Servers with a WAL archive.

use hastmon_part::Part as _;
use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::node::{LIMIT, Node, until};
use crate::{ROWS, detail};

/// A primary with the row 1. The archive is beside its data, and fails on a node that has the file `broken` there.
fn primary() -> Node {
    let mut a = Node::with_database("a");
    let archive = a.shell("mkdir archive; echo $PWD/archive");
    a.configure(&format!(
        "archive_mode = on
         archive_command = 'test ! -e ../broken && cp %p {archive}/%f.new && mv {archive}/%f.new {archive}/%f'
         restore_command = 'test ! -e ../hangs || sleep 600; cp {archive}/%f %p'"
    ));
    a.lead_alone();
    a.sql("CREATE TABLE t AS SELECT 1 n");
    a
}

/// Inserts a row, and returns the name of the finished segment that holds it.
fn fill_segment(node: &Node, row: u32) -> String {
    node.sql(&format!("INSERT INTO t VALUES ({row})"));
    node.sql("SELECT pg_walfile_name(pg_switch_wal())")
}

fn await_archived(node: &mut Node, name: &str) {
    until(&mut [node], |node| node.sql(&format!("SELECT last_archived_wal >= '{name}' FROM pg_stat_archiver")) == "t");
}

mod slow {
    use super::*;

    #[test]
    fn unarchived_wal_survives_a_rewind_and_a_clone_and_reaches_the_archive_later() {
        let (mut a, mut b) = (primary(), Node::empty("b"));
        b.follow(&mut a, Rebuild::IfNeeded);
        a.shell("touch broken");
        let [first, second] = [2, 3].map(|row| fill_segment(&a, row));
        b.follow(&mut a, Rebuild::Forbidden);
        b.reach(Goal::Stop, CopyState::Down);
        a.sql("INSERT INTO t VALUES (4)");
        a.part.kill(LIMIT).unwrap();
        // A power loss can lose the newest mark.
        a.shell(&format!("cd \"$PGDATA/pg_wal\"; cp {first} {second} ../..; rm archive_status/{second}.ready"));
        b.lead_alone();
        a.follow(&mut b, Rebuild::IfNeeded);
        a.follow(&mut b, Rebuild::Replace(a.member().copy));
        until(&mut [&mut a], |a| detail(a).contains("the archive lacks"));
        let has_backlog = |a: &Node| a.report.kept.iter().any(|kept| kept.path.ends_with("unarchived"));
        assert!(has_backlog(&a) && !a.data.join("pg_wal").join(&first).exists());
        a.shell("rm broken");
        until(&mut [&mut a], |a| !has_backlog(a) && detail(a).is_empty());
        a.shell(&format!("cmp {first} archive/{first}; cmp {second} archive/{second}"));
    }

    #[test]
    fn foreign_wal_in_the_archive_is_not_replayed_and_its_timeline_number_is_skipped() {
        let (mut a, mut b, c) = (primary(), Node::empty("b"), Node::empty("c"));
        b.follow(&mut a, Rebuild::IfNeeded);
        b.reach(Goal::Stop, CopyState::Down);
        // A snapshot first continues the cluster's own timeline, and is then promoted.
        c.shell(&format!("cp -a \"{}\" \"$PGDATA\"; rm \"$PGDATA/standby.signal\"", b.data.display()));
        a.sql("INSERT INTO t VALUES (2)");
        b.follow(&mut a, Rebuild::Forbidden);
        a.part.kill(LIMIT).unwrap();
        b.reach(Goal::Stop, CopyState::Down);
        let insert = "psql -X postgres -c 'INSERT INTO t VALUES (9)'; pg_ctl stop";
        c.shell(&format!("pg_ctl -l log start; {insert}"));
        c.shell(&format!("touch \"$PGDATA/standby.signal\"; pg_ctl -l log start; pg_ctl promote; {insert}"));
        a.lead_alone();
        assert_eq!((a.sql(ROWS).as_str(), a.report.position.unwrap().generation), ("1,2", 4));
        assert!(a.side_file("server.log").contains("was written by another server"));
        b.follow(&mut a, Rebuild::Forbidden);
        assert_eq!(b.sql(ROWS), "1,2");
    }

    #[test]
    fn standby_catches_up_from_the_archive_across_a_promotion_and_is_promoted_while_it_hangs() {
        let (mut a, mut b) = (primary(), Node::empty("b"));
        b.follow(&mut a, Rebuild::IfNeeded);
        b.reach(Goal::Stop, CopyState::Down);
        // The comparison needs the last archived segment on the primary.
        a.configure("max_slot_wal_keep_size = 1MB\nwal_keep_size = 2MB");
        a.part.stop(LIMIT).unwrap();
        a.lead_alone();
        for row in 2..7 {
            let name = fill_segment(&a, row);
            await_archived(&mut a, &name);
        }
        a.sql("CHECKPOINT");
        a.shell("! ls \"$PGDATA\"/pg_wal/00000002????????????????");
        a.restart_helper();
        b.follow(&mut a, Rebuild::Forbidden);
        b.shell("touch hangs");
        a.part.kill(LIMIT).unwrap();
        b.lead_alone();
        assert_eq!(b.sql(ROWS), "1,2,3,4,5,6");
        assert!(!b.side_file("restore.suspended").is_empty());
    }
}
