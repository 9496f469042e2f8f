use std::fs;

use hastmon_replica::Relation;
use tempfile::{TempDir, tempdir};

use super::*;

const PRIMARY: &str = "role:master\nrepl_backlog_active:1";
const REPLICA: &str = "master_port:1\nrepl_backlog_active:1\naof_enabled:1";
const LOG: &str = "aof_enabled:1";

/// A node whose replica helper is replaced after each observation.
struct Node(TempDir, u64);

impl Node {
    fn new() -> Self {
        Self(tempdir().unwrap(), 0)
    }

    /// The first of two lines with one name counts.
    fn info(&self, id: u64, offset: u64, more: &str) -> Info {
        let keys = if more.contains("keys=") { "" } else { "db0:keys=9" };
        let ids = format!("run_id:{:08x}00000000\nmaster_replid:{id:016x}", self.1);
        Info::new(format!("{more}\n{keys}\n{ids}\nmaster_repl_offset:{offset}\nredis_version:7.0.15"))
    }

    fn with(&self, change: impl FnOnce(&mut History)) -> Lineage {
        let mut history = History::open(self.0.path());
        change(&mut history);
        history.save().unwrap();
        history.lineage().clone()
    }

    fn see(&self, id: u64, offset: u64, more: &str, duty: Duty<'_>) -> Lineage {
        self.with(|history| history.observe(&self.info(id, offset, more), duty))
    }

    /// Starts a server. The offset is 0 if its files contain no ID.
    fn start(&mut self, id: u64, offset: u64, more: &str, files: Fingerprint) -> Lineage {
        self.1 += 1;
        let more = format!("{more}\nslave_repl_offset:{}", offset.max(1));
        self.with(|history| history.identify(&self.info(id, offset, &more), files, None));
        self.see(id, offset, &more, Duty::Other)
    }

    /// A replica at offset 500 of ID 2, with 1000 bytes in its files.
    fn replica() -> (Self, Lineage) {
        let mut node = Self::new();
        node.start(1, 0, "db0:keys=0", files(0));
        node.see(2, 500, REPLICA, Duty::Replica(3, &Ancestry::default()));
        let lineage = node.with(|history| history.note_logs(files(1000), false));
        (node, lineage)
    }
}

const fn files(bytes: u64) -> Fingerprint {
    Fingerprint { content: 77 + bytes, series: 1, bytes, modified: 10, end: None }
}

fn promoted(from: u64, at: u64, more: &str) -> String {
    format!("master_replid2:{from:016x}\nsecond_repl_offset:{}\n{more}", at + 1)
}

fn relation(own: &Lineage, other: &Lineage) -> Relation {
    own.ancestry().compare(own.offset, &other.ancestry(), other.offset)
}

const fn at(generation: u64, offset: u64) -> Position {
    Position { generation, offset }
}

#[test]
fn outside_data_is_comparable_only_with_a_common_id_or_the_same_files() {
    let load = |id, offset, bytes| Node::new().start(id, offset, "", files(bytes));
    assert_eq!(relation(&load(1, 50, 1), &load(1, 90, 2)), Relation::Behind);
    assert_eq!(relation(&load(1, 0, 1), &load(2, 0, 1)), Relation::Same);
    for (own, other) in [(50, 90), (0, 90), (0, 0)] {
        assert_eq!(relation(&load(1, own, 1), &load(2, other, 2)), Relation::Diverged(at(0, 0)));
    }
}

#[test]
fn snapshots_from_before_the_first_replica_are_behind() {
    for has_saved in [false, true] {
        let mut node = Node::new();
        let first = node.start(1, 0, "", files(1));
        let alone = node.see(2, 0, &promoted(1, 0, "role:master"), Duty::Primary(1));
        assert_eq!(relation(&first, &alone), Relation::Behind);
        let files = files(1 + u64::from(has_saved));
        node.with(|history| history.note_snapshot(files));
        let primary = node.see(3, 700, PRIMARY, Duty::Primary(1));
        let restarted = node.start(4, 0, "", files);
        assert_eq!(restarted, if has_saved { alone } else { first });
        assert_eq!(relation(&restarted, &primary), Relation::Behind);
    }
}

#[test]
fn snapshot_has_the_position_that_it_contains() {
    for (offset, expected) in [(400, Relation::Behind), (600, Relation::Behind), (601, Relation::Diverged(at(3, 600)))]
    {
        let (mut node, _) = Node::replica();
        // The voters have lost their epoch.
        let primary = node.see(3, 900, &promoted(2, 600, PRIMARY), Duty::Primary(1));
        assert_eq!(primary.position(), at(4, 900));
        assert_eq!(relation(&node.start(2, offset, "", files(5)), &primary), expected);
    }
}

#[test]
fn failed_full_synchronization_leaves_a_new_copy_without_a_position() {
    for (more, is_lost) in [
        ("db0:keys=0", true),
        ("db0:keys=4", true),
        ("db0:keys=0\nrepl_backlog_active:1", false),
        ("db0:keys=4\nredis_version:6.2.0", false),
    ] {
        let (node, _) = Node::replica();
        let copy = || History::open(node.0.path()).copy(&node.info(2, 0, ""));
        let before = copy();
        for _ in 0..2 {
            let position = node.see(2, 500, more, Duty::Other).position();
            assert_eq!((position, copy() != before), (if is_lost { at(0, 0) } else { at(3, 500) }, is_lost), "{more}");
        }
        assert_eq!(node.see(2, 800, REPLICA, Duty::Other).position(), at(3, 800));
    }
}

#[test]
fn append_only_file_is_compared_with_its_mark() {
    for (bytes, expected) in
        [(1000, Relation::Same), (900, Relation::Behind), (1, Relation::Behind), (1100, Relation::Ahead(at(3, 500)))]
    {
        let (mut node, before) = Node::replica();
        let loaded = node.start(7, 0, LOG, files(bytes));
        assert_eq!((relation(&loaded, &before), loaded.origin), (expected, Origin::Cluster));
    }
}

#[test]
fn offsets_that_start_again_do_not_claim_the_old_data() {
    let (mut node, before) = Node::replica();
    node.start(7, 0, LOG, files(900));
    node.see(8, 0, &promoted(7, 0, "role:master"), Duty::Primary(4));
    let primary = node.see(9, 14, PRIMARY, Duty::Primary(4));
    assert_eq!((primary.position(), relation(&before, &primary)), (at(4, 14), Relation::Unknown));
}

#[test]
fn writes_without_hastmon_do_not_belong_to_the_cluster() {
    let backup = Fingerprint { series: 2, modified: 1, ..files(5) };
    for (offset, more, found, has_exited) in
        [(900, "", files(5), false), (0, "", files(5), false), (0, LOG, backup, false), (0, LOG, files(1100), true)]
    {
        let (mut node, _) = Node::replica();
        if has_exited {
            node.with(|history| history.note_exit(files(1000)));
        }
        assert_ne!(node.start(7, offset, more, found).origin, Origin::Cluster, "{found:?}");
    }
    let (node, _) = Node::replica();
    for (offset, origin) in [(500, Origin::OutsideStandby), (530, Origin::OutsidePrimary)] {
        assert_eq!(node.see(3, offset, &promoted(2, 500, PRIMARY), Duty::PromotedByHand).ancestry().origin, origin);
    }
}

/// An unreadable file counts as missing, so a renamed field would silently turn the data into outside data.
#[test]
fn files_of_03cf0667_keep_their_meaning() {
    const LINEAGE: &str = r#"{"branches":[{"generation":3,"begin":100,"id":2}],"offset":500,"origin":"Cluster"}"#;
    let record = format!(
        r#"{{"run_id":5,"replication_id":2,"losses":1,"lineage":{LINEAGE},"keys":9,"uncounted":4,
        "is_anonymous":true,"was_attached":true,"has_exited":true}}"#
    );
    let mark = format!(r#"{{"files":{{"content":1077,"series":1,"bytes":1000,"modified":10}},"lineage":{LINEAGE}}}"#);
    let node = Node::new();
    fs::write(node.0.path().join("redis-lineage"), &record).unwrap();
    fs::write(node.0.path().join("redis-files"), &mark).unwrap();
    let history = History::open(node.0.path());
    assert_eq!((history.lineage().position(), history.lineage().origin), (at(3, 500), Origin::Cluster));
    for (old, new) in [(record, serde_json::json!(history.record)), (mark, serde_json::json!(history.marks.latest()))] {
        for (key, value) in serde_json::from_str::<serde_json::Map<_, _>>(&old).unwrap() {
            assert_eq!(new[&key], value, "{key}");
        }
    }
}

#[test]
fn files_of_0014a6ba_keep_their_meaning() {
    const LINEAGE: &str =
        r#"{"branches":[{"generation":3,"begin":100,"id":2}],"offset":500,"origin":"Cluster","serial":6}"#;
    const FILES: &str = r#"{"content":1077,"series":1,"bytes":1000,"modified":10,"end":{"file":8,"bytes":900}}"#;
    for log in ["Current", "Uncertain", "Off"] {
        let record = format!(
            r#"{{"lineage":{LINEAGE},"is_complete":true,"primaries":[95,96],"log":"{log}","rejections":2,
                "module_failures":1,"has_gaps":true}}"#
        );
        let (node, mark) = (Node::new(), format!(r#"{{"files":{FILES},"lineage":{LINEAGE}}}"#));
        fs::write(node.0.path().join("redis-lineage"), &record).unwrap();
        fs::write(node.0.path().join("redis-files-synced"), &mark).unwrap();
        let history = History::open(node.0.path());
        assert!(history.has_gaps());
        hastmon_testing::golden::assert_kept(&record, &serde_json::json!(history.record));
        hastmon_testing::golden::assert_kept(&mark, &serde_json::json!(history.marks.latest()));
    }
}

#[test]
fn unloadable_files_are_never_redundant_and_are_foreign_if_replaced_after_a_stop() {
    let other = Fingerprint { series: 2, ..files(5) };
    for (found, has_exited, origin) in
        [(other, false, Origin::Cluster), (files(900), true, Origin::Cluster), (other, true, Origin::Unknown)]
    {
        let (node, before) = Node::replica();
        if has_exited {
            node.with(|history| history.note_exit(files(1000)));
        }
        let lineage = History::open(node.0.path()).of_unloadable(found);
        assert_eq!((lineage.origin, relation(&lineage, &before)), (origin, Relation::Ahead(at(3, 500))));
    }
}

#[test]
fn log_keeps_its_position_if_a_power_loss_empties_the_mark() {
    let (mut node, _) = Node::replica();
    node.with(|history| {
        history.observe(&node.info(2, 5000, REPLICA), Duty::Replica(3, &Ancestry::default()));
        history.note_logs(files(5500), false);
    });
    fs::write(node.0.path().join("redis-files"), "").unwrap();
    assert_eq!(node.start(7, 0, LOG, files(5600)).position(), at(3, 5001));
}

#[test]
fn writes_between_the_query_and_the_mark_count_for_the_log() {
    let (mut node, _) = Node::replica();
    node.with(|history| {
        history.note_logs(files(5500), false);
        history.observe(&node.info(2, 5000, REPLICA), Duty::Replica(3, &Ancestry::default()));
        history.note_logs(files(5500), false);
    });
    assert_eq!(node.start(7, 0, LOG, files(5500)).position(), at(3, 5000));
}

#[test]
fn rejected_command_ends_the_lineage_until_all_data_is_copied_again() {
    let (mut node, _) = Node::replica();
    let report = |node: &Node| History::open(node.0.path()).report(&node.info(2, 0, ""));
    let has_gaps = |node: &Node| History::open(node.0.path()).has_gaps();
    let member = report(&node).copy;
    for count in [1, 0] {
        let more = format!("{REPLICA}\nunexpected_error_replies:{count}");
        assert_eq!(node.see(2, 900, &more, Duty::Replica(3, &Ancestry::default())).position(), at(3, 501));
        assert!(has_gaps(&node) && report(&node).copy != member);
    }
    assert_eq!((node.start(2, 900, "", files(5)).position(), has_gaps(&node)), (at(3, 501), true));
    // This server has rejected a command in its own log.
    node.start(7, 0, "unexpected_error_replies:1", files(6));
    node.see(2, 950, &format!("{REPLICA}\nunexpected_error_replies:1"), Duty::Replica(3, &Ancestry::default()));
    assert_eq!((report(&node).position, has_gaps(&node)), (Some(at(3, 950)), false));
}

#[test]
fn module_command_that_fails_on_both_servers_is_no_gap() {
    let (node, _) = Node::replica();
    for (rejected, failed, has_gaps) in [(1, 1, false), (2, 5, false), (3, 5, true)] {
        let more =
            format!("{REPLICA}\nunexpected_error_replies:{rejected}\ncmdstat_FT.DROP:calls=9,failed_calls={failed}");
        node.see(2, 900, &more, Duty::Replica(3, &Ancestry::default()));
        assert_eq!(History::open(node.0.path()).has_gaps(), has_gaps, "{rejected}");
    }
}

#[test]
fn log_of_a_replica_that_is_promoted_during_a_rewrite_counts_only_if_it_has_changed() {
    const REWRITING: &str = "aof_enabled:1\naof_rewrite_in_progress:1";
    for (bytes, generation) in [(1000, 3), (1100, 4)] {
        let (mut node, _) = Node::replica();
        node.see(2, 600, &format!("{REPLICA}\n{REWRITING}"), Duty::Replica(3, &Ancestry::default()));
        node.see(3, 700, &promoted(2, 600, &format!("{PRIMARY}\n{REWRITING}")), Duty::Primary(4));
        node.with(|history| [1000, bytes].into_iter().for_each(|bytes| history.note_logs(files(bytes), true)));
        assert_eq!(node.start(7, 0, LOG, files(bytes)).position().generation, generation);
        assert_eq!(History::open(node.0.path()).record.is_complete, generation == 4);
    }
}

#[test]
fn record_of_9f09a7a0_keeps_its_evictions() {
    let (node, record) = (Node::new(), r#"{"evictions":3}"#);
    fs::write(node.0.path().join("redis-lineage"), record).unwrap();
    hastmon_testing::golden::assert_kept(record, &serde_json::json!(History::open(node.0.path()).record));
}
