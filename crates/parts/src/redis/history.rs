//! Gives the data of a server a position that can be compared with those of other nodes.
//!
//! Offsets alone cannot be compared: a former primary may have written more than its successor, and a restart may reset
//! them. So each replication ID is recorded with the generation of the primary that created it. A snapshot contains its
//! ID and offset, and therefore gets its true position however old it is.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use hastmon_replica::Position;

use super::client::Info;

/// The number of replication IDs that are kept. A snapshot from before so many promotions counts as unknown data.
const MAX_ENTRIES: usize = 64;
/// The file with one replication ID and its generation per line, oldest first.
const GENERATIONS: &str = "redis-generations";
/// The file with a recent position, because an append-only file contains none.
const POSITION: &str = "redis-position";
/// Takes the place of the ID for a primary that has never had a replica. Its snapshots contain no ID.
const NO_ID: &str = "-";

pub(super) struct History {
    directory: PathBuf,
    entries: Vec<(String, u64)>,
    /// Whether this node's data belongs to the resource.
    has_joined: bool,
    is_saved: bool,
    saved_position: Position,
}

impl History {
    pub(super) fn open(directory: &Path) -> Self {
        let pair = |line: &str| line.split_once(' ').and_then(|(a, b)| Some((a.to_owned(), b.parse::<u64>().ok()?)));
        let read = |file| Some(fs::read_to_string(directory.join(file)).ok()?.lines().filter_map(pair).collect());
        let [entries, position]: [Option<Vec<_>>; 2] = [GENERATIONS, POSITION].map(read);
        let (generation, offset) = position.unwrap_or_default().pop().unwrap_or_default();
        Self {
            directory: directory.to_owned(),
            has_joined: entries.is_some(),
            entries: entries.unwrap_or_default(),
            is_saved: true,
            saved_position: Position { generation: generation.parse().unwrap_or_default(), offset },
        }
    }

    pub(super) const fn has_joined(&self) -> bool {
        self.has_joined
    }

    pub(super) const fn join(&mut self) {
        self.is_saved &= self.has_joined;
        self.has_joined = true;
    }

    fn generation(&self, id: &str) -> Option<u64> {
        self.entries.iter().find(|(known, _)| known == id).map(|(_, generation)| *generation)
    }

    fn latest(&self) -> u64 {
        self.entries.last().map_or(0, |(_, generation)| *generation)
    }

    fn record(&mut self, id: &str, generation: u64) {
        if self.generation(id) < Some(generation) {
            self.entries.retain(|(known, _)| known != id);
            self.entries.push((id.to_owned(), generation));
            self.entries.drain(..self.entries.len().saturating_sub(MAX_ENTRIES));
            (self.has_joined, self.is_saved) = (true, false);
        }
    }

    /// Records that the server receives from a primary of this generation.
    pub(super) fn record_replica(&mut self, info: &Info, generation: u64) {
        self.record(info.text("master_replid"), generation);
    }

    /// Records that the server is the primary. The lease's epoch is the generation, unless the voters have lost theirs.
    pub(super) fn record_primary(&mut self, info: &Info, epoch: u64) {
        let id = info.text("master_replid");
        let new = if epoch >= self.latest() { epoch } else { self.latest().saturating_add(1) };
        let generation = self.generation(id).unwrap_or(new);
        self.record(id, generation);
        if info.number("repl_backlog_active") == 0 {
            self.record(NO_ID, generation);
        }
    }

    pub(super) fn position(&self, info: &Info) -> Position {
        let known = ["master_replid", "master_replid2"].iter().find_map(|name| self.generation(info.text(name)));
        // A server with a backlog has replicated since its start, if only while hastmon was not looking.
        if let Some(generation) = known.or_else(|| (info.number("repl_backlog_active") == 1).then(|| self.latest())) {
            return Position { generation, offset: info.offset() };
        }
        if info.keys() == 0 {
            return Position::default();
        }
        let estimate = if info.number("aof_enabled") == 1 {
            self.saved_position.max(Position { generation: self.latest(), offset: 0 })
        } else {
            Position { generation: self.generation(NO_ID).unwrap_or_default(), offset: 0 }
        };
        estimate.max(Position { generation: 0, offset: info.keys() })
    }

    /// Writes new generations to disk.
    pub(super) fn save(&mut self) -> Result<(), String> {
        if !self.is_saved {
            let mut text = String::new();
            self.entries.iter().for_each(|(id, generation)| _ = writeln!(text, "{id} {generation}"));
            self.replace(GENERATIONS, &text, true)
                .map_err(|error| format!("cannot write to {}: {error}", self.directory.display()))?;
            self.is_saved = true;
        }
        Ok(())
    }

    /// Saves a position without waiting for the disk. If it is lost, the data only looks older after a restart.
    pub(super) fn save_position(&mut self, position: Position) {
        if std::mem::replace(&mut self.saved_position, position) != position {
            let _ = self.replace(POSITION, &format!("{} {}\n", position.generation, position.offset), false);
        }
    }

    fn replace(&self, name: &str, text: &str, is_durable: bool) -> io::Result<()> {
        let sync = |file: File| if is_durable { file.sync_all() } else { Ok(()) };
        let path = self.directory.join(name);
        let mut file = File::create(path.with_extension("new"))?;
        file.write_all(text.as_bytes())?;
        sync(file)?;
        fs::rename(path.with_extension("new"), path)?;
        sync(File::open(&self.directory)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(id: &str, offset: u64, more: &str) -> Info {
        Info(format!("master_replid:{id}\r\nslave_repl_offset:{offset}\r\n{more}"))
    }

    fn after_restart(history: &mut History, info: &Info) -> (u64, u64) {
        history.save().unwrap();
        let position = History::open(&history.directory).position(info);
        (position.generation, position.offset)
    }

    #[test]
    fn restarted_server_has_the_position_of_the_data_that_it_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let history = &mut History::open(dir.path());
        assert_eq!(after_restart(history, &info("foreign", 900, "db0:keys=2,expires=0\ndb1:keys=3")), (0, 5));
        history.record_replica(&info("old", 0, ""), 3);
        history.record_primary(&info("new", 0, "repl_backlog_active:1"), 7);
        history.save_position(Position { generation: 7, offset: 800 });
        assert_eq!(after_restart(history, &info("random", 1, "")), (0, 0));
        assert_eq!(after_restart(history, &info("random", 1, "aof_enabled:1")), (0, 0));
        assert_eq!(after_restart(history, &info("old", 500, "db0:keys=1")), (3, 500));
        assert_eq!(after_restart(history, &info("new", 600, "db0:keys=1")), (7, 600));
        assert_eq!(after_restart(history, &info("random", 1, "aof_enabled:1\ndb0:keys=1")), (7, 800));
        history.record_primary(&info("alone", 0, ""), 9);
        assert_eq!(after_restart(history, &info("random", 1, "db0:keys=1")), (9, 0));
    }

    #[test]
    fn generation_increases_although_the_epoch_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let history = &mut History::open(dir.path());
        history.record_replica(&info("old", 0, ""), 30);
        for _ in 0..2 {
            history.record_primary(&info("new", 0, ""), 1);
            assert_eq!(after_restart(history, &info("new", 5, "")), (31, 5));
        }
    }
}
