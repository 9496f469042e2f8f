//! Converts what earlier releases have left: their records, and the servers that they have launched.

use std::path::Path;

use hastmon_replica::Position;
use hastmon_sys::files;

use super::client::{Client, Error, Info};
use super::history::{History, NO_ID};
use super::lineage::Lineage;
use super::mark::Mark;
use super::settings::{CONTROL_USER, TEST_KEYS};
use super::storage::Fingerprint;

/// The file in which 1.0.0-beta.1 stored a recent generation and offset of the append-only file.
const POSITION: &str = "redis-position";

/// Gives the files that 1.0.0-beta.1 has managed their mark. That release recorded generations, but no marks, and later
/// ones may have run without writing one.
///
/// Call it before a new server is identified. Only that server shows whether the files have keys and lack a replication
/// ID, and empty files must not get a position. The old file goes only after a mark is on disk.
pub(super) fn mark_files(directory: &Path, history: &mut History, info: &Info, found: Fingerprint) {
    let old = directory.join(POSITION);
    let mark = match history.marks.latest() {
        Some(mark) if old.exists() => mark.clone(),
        None if history.has_generations() && info.keys() > 0 && !info.has_stream() => {
            let position = if info.has_log() { end_of_log(&old, history) } else { end_of_snapshot(history) };
            Mark { files: found, lineage: Lineage::rootless(found.content, position) }
        }
        _ => return,
    };
    if history.marks.set_durably(mark) {
        // Nothing reads the file while there is a mark, and the next server causes another attempt.
        let _ = files::remove(&old);
    }
}

/// The file was not synced, so it may be missing, empty or out of date.
fn end_of_log(old: &Path, history: &History) -> Position {
    let text = files::read_text(old).unwrap_or_default();
    let (generation, offset) = text.trim_end().split_once(' ').unwrap_or_default();
    let stored = Position { generation: generation.parse().unwrap_or(0), offset: offset.parse().unwrap_or(0) };
    stored.max(Position { generation: history.latest(), offset: 0 }).max(history.lineage().position())
}

/// A snapshot without an ID is from a primary that had no replica yet.
fn end_of_snapshot(history: &History) -> Position {
    Position { generation: history.generation(NO_ID).unwrap_or(0), offset: 1 }
}

/// Lets hastmon's own user write the test key. Releases before 1.0.0-beta.3 launched the server without that right.
pub(super) fn allow_test_keys(client: &mut Client) -> Result<(), Error> {
    if client.ask_if_allowed(&["ACL", "WHOAMI"])?.is_some_and(|user| user.trim_end() == CONTROL_USER) {
        client.call_if_allowed(&["ACL", "SETUSER", CONTROL_USER, TEST_KEYS])?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hastmon_replica::Origin;
    use tempfile::{TempDir, tempdir};

    use super::super::history::Duty;
    use super::*;

    const GENERATIONS: &str =
        "- 2\n00000000000000a1ffffffffffffffffffffffff 3\n00000000000000a2ffffffffffffffffffffffff 7\n";
    const FILES: Fingerprint = Fingerprint { content: 78, series: 1, bytes: 100, modified: 10, end: None };
    const LOG: &str = "aof_enabled:1";

    fn node_of_9fd4a59() -> TempDir {
        let node = tempdir().unwrap();
        fs::write(node.path().join("redis-generations"), GENERATIONS).unwrap();
        fs::write(node.path().join("redis-position"), "7 800\n").unwrap();
        node
    }

    /// The first of two lines with one name counts.
    fn info(id: u64, offset: u64, more: &str) -> Info {
        let keys = if more.contains("keys=") { "" } else { "db0:keys=9" };
        let offsets = format!("master_repl_offset:{offset}\nslave_repl_offset:{}", offset.max(1));
        Info::new(format!("{more}\n{keys}\nrun_id:{id:016x}\nmaster_replid:{id:016x}\n{offsets}\nredis_version:7.0.15"))
    }

    /// A new helper sees a new server.
    fn start(node: &Path, info: &Info) -> (u64, u64, Origin) {
        let mut history = History::open(node);
        mark_files(node, &mut history, info, FILES);
        history.identify(info, FILES, None);
        history.observe(info, Duty::Other);
        let _ = history.save();
        let Position { generation, offset } = history.lineage().position();
        (generation, offset, history.lineage().origin)
    }

    #[test]
    fn files_of_9fd4a59_keep_their_meaning() {
        for (offset, more, (generation, end)) in [
            (500, "master_replid:00000000000000a1ffffffffffffffffffffffff", (3, 500)),
            (900, "master_port:1\nrepl_backlog_active:1\naof_enabled:1", (7, 900)),
            (0, LOG, (7, 800)),
            (0, "", (2, 1)),
        ] {
            let node = node_of_9fd4a59();
            assert_eq!(start(node.path(), &info(1, offset, more)), (generation, end, Origin::Cluster), "{more}");
            let mut history = History::open(node.path());
            history.observe(&info(5, 950, "role:master\nrepl_backlog_active:1"), Duty::Primary(8));
            history.save().unwrap();
            let generations = fs::read_to_string(node.path().join("redis-generations")).unwrap();
            assert_eq!(generations, format!("{GENERATIONS}0000000000000005 8\n"));
        }
    }

    #[test]
    fn crash_after_any_step_keeps_the_position() {
        for (more, expected) in [(LOG, (7, 800, Origin::Cluster)), ("", (2, 1, Origin::Cluster))] {
            let done = node_of_9fd4a59();
            mark_files(done.path(), &mut History::open(done.path()), &info(1, 0, more), FILES);
            assert!(!done.path().join(POSITION).exists());
            let mark = fs::read_to_string(done.path().join("redis-files-synced")).unwrap();
            // A power loss may empty the mark that is not synced.
            for (unsynced, has_synced, has_old) in [
                ("", false, true),
                (&*mark, false, true),
                (&*mark, true, true),
                ("", true, true),
                (&*mark, true, false),
                ("", true, false),
            ] {
                let node = node_of_9fd4a59();
                fs::write(node.path().join("redis-files"), unsynced).unwrap();
                if has_synced {
                    fs::write(node.path().join("redis-files-synced"), &mark).unwrap();
                }
                if !has_old {
                    fs::remove_file(node.path().join(POSITION)).unwrap();
                }
                for id in [1, 2] {
                    assert_eq!(start(node.path(), &info(id, 0, more)), expected);
                    assert!(!node.path().join(POSITION).exists());
                }
            }
        }
    }

    #[test]
    fn old_file_stays_until_the_mark_is_on_disk() {
        let node = node_of_9fd4a59();
        fs::create_dir(node.path().join("redis-files-synced")).unwrap();
        assert_eq!(start(node.path(), &info(1, 0, LOG)), (7, 800, Origin::Cluster));
        assert!(node.path().join(POSITION).exists());
    }

    #[test]
    fn empty_files_and_those_of_a_new_node_get_no_position() {
        assert_eq!(start(node_of_9fd4a59().path(), &info(1, 0, "aof_enabled:1\ndb0:keys=0")).1, 0);
        assert_eq!(start(tempdir().unwrap().path(), &info(1, 0, LOG)), (0, 1, Origin::OutsidePrimary));
    }
}
