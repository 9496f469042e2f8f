//! The record of a rebuild.

use hastmon_replica::{CopyId, Facts, Ground, Origin, Position, Relation};

use super::steps::Stage;
use crate::control::{self, Control};
use crate::instance::Instance;
use crate::need::Method;
use crate::side::{Entry, Found, Marks};
use crate::{files, origin};

const METHODS: [(Method, &str); 2] = [(Method::Rewind, "rewind"), (Method::Clone, "clone")];
const STAGES: [(Stage, &str); 7] = [
    (Stage::Saving, "saving"),
    (Stage::Rewinding, "rewinding"),
    (Stage::Restoring, "restoring"),
    (Stage::Damaged, "damaged"),
    (Stage::Clearing, "clearing"),
    (Stage::Cloning, "cloning"),
    (Stage::Installing, "installing"),
];
const GROUNDS: [(Ground, &str); 5] = [
    (Ground::Empty, "empty"),
    (Ground::Redundant, "redundant"),
    (Ground::Unacknowledged, "unacknowledged"),
    (Ground::AcceptedLoss, "accepted-loss"),
    (Ground::Ordered, "ordered"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) method: Method,
    /// The primary's system identifier, copy and node.
    pub(super) database: String,
    pub(crate) source: CopyId,
    pub(super) node: String,
    pub(super) stage: Stage,
    /// Why the gate allowed the rebuild.
    pub(super) ground: Ground,
    /// Where the old data left the primary's history, or else where it ended.
    pub(crate) fork: Position,
    /// Identifies the control file of the old data. The approval holds for no other data.
    pub(super) control_file: String,
}

impl Mark {
    /// The source of a clone from a backup. No primary has this ID, so the clone is compared before it is attached.
    pub(super) const BACKUP: CopyId = CopyId(0);

    pub(crate) fn is_from_backup(&self) -> bool {
        self.source == Self::BACKUP
    }

    /// Whether a new clone of the primary may work where the result of this rebuild does not.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.method == Method::Rewind || self.is_from_backup()
    }

    /// The rebuild that has begun and not finished. Ends it if a database has been restored or mounted in its place.
    pub(crate) fn unfinished(instance: &Instance, marks: &Marks) -> Result<Option<Self>, String> {
        let path = instance.path(Entry::Rebuilding);
        let Some(text) = marks.rebuilding.get()? else { return Ok(None) };
        let damaged = || format!("{} is damaged", path.display());
        let mark = Self::parse(text).ok_or_else(damaged)?;
        let is_replaced = Control::read(instance).is_some_and(|control| {
            mark.stage == Stage::Cloning || (mark.database != control.database.to_string() && !mark.is_for(instance))
        });
        if is_replaced { files::remove(&path).map(|()| None) } else { Ok(Some(mark)) }
    }

    /// The finished rebuild after which the server has not streamed yet.
    pub(crate) fn unproven(marks: &Marks) -> Option<Self> {
        Self::intact(&marks.rebuilt)
    }

    /// Notes that the rebuilt copy works.
    pub(crate) fn prove(instance: &Instance) -> Result<(), String> {
        files::remove(&instance.path(Entry::Rebuilt))
    }

    fn is_for(&self, instance: &Instance) -> bool {
        control::file_identity(instance).is_ok_and(|found| found == self.control_file)
    }

    /// Whether the directory holds nothing but what this rebuild was allowed to discard.
    pub(crate) fn covers_data(&self, instance: &Instance) -> Result<bool, String> {
        let Ok(control) = Control::load(instance) else { return Ok(self.is_for(instance)) };
        let Some(control) = control else { return Ok(self.stage != Stage::Cloning) };
        Ok(self.is_for(instance) && !origin::was_written_by_hand(instance, control)?)
    }

    /// The ID under which an operator can order the remains to be replaced.
    pub(crate) const fn remains(&self) -> CopyId {
        CopyId(!self.source.0)
    }

    /// The way to continue from the primary `source`. An interrupted `pg_rewind` cannot be repeated.
    pub(crate) fn next_method(&self, source: CopyId) -> Method {
        if self.stage == Stage::Saving && source == self.source { Method::Rewind } else { Method::Clone }
    }

    /// Adds what is still known about the old data, which can no longer be compared with the primary.
    pub(crate) fn recall(&self, source: CopyId, database: &str, facts: Facts) -> Facts {
        let known = Facts { origin: Origin::Cluster, position: Some(self.fork), ..facts };
        match self.ground {
            _ if database != self.database => Facts { relation: Relation::Unrelated, ..facts },
            Ground::Empty => facts,
            Ground::Ordered => Facts { is_ordered: true, ..facts },
            Ground::AcceptedLoss => known,
            // The WAL that proved this may be gone.
            Ground::Redundant | Ground::Unacknowledged if source == self.source => {
                Facts { relation: Relation::Behind, ..known }
            }
            Ground::Redundant | Ground::Unacknowledged => Facts { relation: Relation::Diverged(self.fork), ..known },
        }
    }

    pub(super) fn write(&self, instance: &Instance) -> Result<(), String> {
        files::replace(&instance.path(Entry::Rebuilding), self.text()).map(drop)
    }

    fn text(&self) -> String {
        let Self { database, source, node, fork: Position { generation, offset }, control_file, .. } = self;
        let (method, stage, ground) =
            (word(&METHODS, self.method), word(&STAGES, self.stage), word(&GROUNDS, self.ground));
        format!("{method} {database} {source} {node}\n{stage} {ground} {generation} {offset} {control_file}\n")
    }

    /// The record, unless it is absent, unreadable or damaged.
    pub(crate) fn intact(found: &Found<String>) -> Option<Self> {
        if let Found::Present(text) = found { Self::parse(text) } else { None }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        Some(Self {
            method: value(&METHODS, words.next()?)?,
            database: words.next()?.to_owned(),
            source: CopyId(u64::from_str_radix(words.next()?, 16).ok()?),
            node: words.next()?.to_owned(),
            stage: value(&STAGES, words.next()?)?,
            ground: value(&GROUNDS, words.next()?)?,
            fork: Position { generation: words.next()?.parse().ok()?, offset: words.next()?.parse().ok()? },
            control_file: words.collect::<Vec<_>>().join(" "),
        })
    }
}

fn word<T: Copy + PartialEq>(table: &[(T, &'static str)], value: T) -> &'static str {
    table.iter().find(|row| row.0 == value).map_or("", |row| row.1)
}

fn value<T: Copy>(table: &[(T, &str)], word: &str) -> Option<T> {
    table.iter().find(|row| row.1 == word).map(|row| row.0)
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{Act, Coverage, Evidence, Refusal, authorize};

    use super::*;

    const RELEASED: &str = "rewind 7311 00000000000000ab db-1\n";

    #[test]
    fn mark_keeps_its_format() {
        let mark = Mark::parse(&format!("{RELEASED}saving empty 2 500")).unwrap();
        assert_eq!(
            (mark.method, &*mark.database, mark.source, &*mark.node),
            (Method::Rewind, "7311", CopyId(0xab), "db-1")
        );
        let stages = ["saving", "rewinding", "restoring", "damaged", "clearing", "cloning", "installing"];
        let grounds = ["empty", "redundant", "unacknowledged", "accepted-loss", "ordered"];
        for text in
            stages.iter().flat_map(|stage| grounds.map(|ground| format!("{RELEASED}{stage} {ground} 2 500 12 1700\n")))
        {
            assert_eq!(Mark::parse(&text).unwrap().text(), text);
        }
    }

    #[test]
    fn clone_after_a_failed_rewind_passes_the_gate_again() {
        let at = |generation| Position { generation, offset: 0 };
        let evidence =
            Evidence { coverage: Some(Coverage { since: at(2), lossless_since: Some(at(4)) }), ..Evidence::default() };
        for (line, source, has_room, keeps) in [
            ("rewinding accepted-loss 18446744073709551615 0", 0xab, true, Ok(true)),
            ("rewinding accepted-loss 18446744073709551615 0", 0xab, false, Err(Refusal::NoRoom)),
            ("damaged accepted-loss 4 9", 0xab, true, Ok(true)),
            ("damaged accepted-loss 4 9", 0xab, false, Err(Refusal::NoRoom)),
            ("damaged unacknowledged 4 9", 0xcd, false, Ok(false)),
            ("damaged redundant 3 9", 0xab, false, Ok(false)),
            ("damaged redundant 3 9", 0xcd, false, Err(Refusal::NoRoom)),
            ("clearing empty 4 9", 0xab, true, Err(Refusal::OwnWrites(None))),
        ] {
            let mark = Mark::parse(&format!("{RELEASED}{line}")).unwrap();
            let facts = mark.recall(CopyId(source), "7311", Facts { has_left_set: true, has_room, ..Facts::default() });
            assert_eq!(authorize(Act::Clone, &facts, &evidence).map(|approval| approval.keeps), keeps, "{line}");
        }
    }
}
