//! The record of this node's copy, which survives a reboot: the copy's ID, and whether it has writes of its own. DRBD's
//! metadata have room for neither.

use hastmon_replica::{CopyId, Origin};
use serde::{Deserialize, Serialize};

use super::kernel::{Disk, Generations, JUST_CREATED, State};

/// Whether the other copy has received all the writes that this one has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Writes {
    Shared,
    /// As `Shared`. A promotion may begin a new generation, in which nothing has been written.
    Promoting,
    /// The copy has taken writes alone.
    Alone,
    /// The copy has begun a generation while hastmon did not manage it.
    Outside,
}

/// A reason to think that the copy has gone back in time, in order of certainty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Doubt {
    /// The disk was attached after a crash, or is a snapshot. The copy keeps its ID while no primary runs.
    Unclean,
    /// As `Unclean`. The copy has taken a new ID, and must be compared with the primary.
    Unverified,
    /// The copy has gone back in time. DRBD's bitmap does not cover what it lacks, so it must be copied whole.
    Restored,
}

/// The content of the file. Later versions read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) copy: CopyId,
    /// The copy has had usable data under this ID, so the ID may be in the in-sync set.
    pub(super) is_sound: bool,
    /// The generation that was last seen.
    pub(super) generation: u64,
    /// The last generation in which both copies were in sync.
    pub(super) shared: u64,
    pub(super) writes: Writes,
    /// Rises while both copies are in sync. The primary raises it only when the standby has its value, so the two differ
    /// by more than 1 only if one was restored.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) counter: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) doubt: Option<Doubt>,
}

const fn is_zero(counter: &u64) -> bool {
    *counter == 0
}

/// An observation of an attached or failed disk.
#[derive(Clone, Copy)]
pub(super) struct Seen {
    pub(super) state: State,
    pub(super) generations: Option<Generations>,
    /// See [`Note::Released`](super::notes::Note::Released).
    pub(super) is_released: bool,
    /// A random ID, in case the copy needs a new one.
    pub(super) fresh: CopyId,
}

impl Record {
    pub(super) const fn new(copy: CopyId) -> Self {
        Self { copy, is_sound: false, generation: 0, shared: 0, writes: Writes::Outside, counter: 0, doubt: None }
    }

    /// Takes an ID that no in-sync set has.
    pub(super) const fn renewed(self, fresh: CopyId) -> Self {
        Self { copy: fresh, is_sound: false, ..self }
    }

    /// Raises the doubt. Any but the mildest takes the copy out of the in-sync set.
    pub(super) fn doubted(self, doubt: Doubt, fresh: CopyId) -> Self {
        match self.doubt {
            Some(known) if known >= doubt => self,
            _ if doubt == Doubt::Unclean => Self { doubt: Some(doubt), ..self },
            _ => Self { doubt: Some(doubt), ..self.renewed(fresh) },
        }
    }

    /// The record after an observation.
    pub(super) fn after(mut self, Seen { state, generations, is_released, fresh }: Seen) -> Self {
        let is_other = generations.is_some_and(|found| !state.is_primary && !found.ids.contains(&self.generation));
        let misses_writes = match state.disk {
            // DRBD goes on with the other disk and calls no handler. If that disk or its node has failed too, it is
            // unknown which was last. The copy is then compared with the other one when it is attached again.
            Disk::Diskless => state.peer_disk == Disk::UpToDate,
            Disk::Inconsistent | Disk::Outdated => true,
            Disk::Unknown => false,
            Disk::Consistent | Disk::UpToDate => is_other,
        };
        if misses_writes && self.is_sound {
            self = self.renewed(fresh);
        }
        let Some(Generations { ids: [current, ..], .. }) = generations else { return self };
        if state.is_primary || current == JUST_CREATED {
            self.doubt = None;
        } else if is_other
            && self.generation > JUST_CREATED
            && !state.is_connected()
            && state.disk != Disk::Inconsistent
        {
            self = self.doubted(Doubt::Restored, fresh);
        }
        let is_expected = self.generation == current || is_released || state.disk == Disk::Inconsistent;
        self.writes = match self.writes {
            _ if state.is_in_sync() => Writes::Shared,
            Writes::Shared if !is_expected && (state.is_primary || state.is_connected()) => Writes::Alone,
            Writes::Shared if !is_expected => Writes::Outside,
            Writes::Promoting if !state.is_primary => Writes::Shared,
            same => same,
        };
        Self {
            is_sound: matches!(state.disk, Disk::Consistent | Disk::UpToDate),
            generation: current,
            shared: if state.is_in_sync() { current } else { self.shared },
            ..self
        }
    }

    /// The origin for a comparison with a primary that has these generations. The in-sync set accounts for this copy's
    /// writes only if that primary descends from the data that both last had.
    pub(super) fn origin(&self, primary: &[u64]) -> Origin {
        match self.writes {
            Writes::Shared | Writes::Promoting if self.shared != 0 && primary.contains(&self.shared) => Origin::Cluster,
            Writes::Outside => Origin::OutsidePrimary,
            _ => Origin::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_a_fixed_format() {
        let text = r#"{"copy":7,"is_sound":true,"generation":10,"shared":8,"writes":"promoting"}"#;
        let record = Record {
            copy: CopyId(7),
            is_sound: true,
            generation: 10,
            shared: 8,
            writes: Writes::Promoting,
            ..Record::new(CopyId(7))
        };
        assert_eq!(serde_json::from_str::<Record>(text).unwrap(), record);
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        let later = serde_json::to_string(&Record { counter: 3, doubt: Some(Doubt::Unverified), ..record }).unwrap();
        assert_eq!(later, text.replace('}', r#","counter":3,"doubt":"unverified"}"#));
    }

    #[test]
    fn words_of_03cf0667_never_change() {
        let all = [Writes::Shared, Writes::Promoting, Writes::Alone, Writes::Outside];
        assert_eq!(serde_json::to_string(&all).unwrap(), r#"["shared","promoting","alone","outside"]"#);
    }

    #[test]
    fn counter_and_doubts_of_009cb54a_keep_their_meaning() {
        for (word, doubt) in
            [("unclean", Doubt::Unclean), ("unverified", Doubt::Unverified), ("restored", Doubt::Restored)]
        {
            let text = format!(
                r#"{{"copy":7,"is_sound":true,"generation":10,"shared":8,"writes":"shared","counter":3,"doubt":"{word}"}}"#
            );
            let record: Record = serde_json::from_str(&text).unwrap();
            assert_eq!((record.counter, record.doubt), (3, Some(doubt)));
            assert_eq!(serde_json::to_string(&record).unwrap(), text);
        }
    }
}
