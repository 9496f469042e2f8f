//! The reason to compare one table, and how much of it must be read. Does no I/O.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::digest::Cursor;
use crate::record::{Damage, Repair};

/// The rows that may differ. The definition and the first rows are always compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Extent {
    /// No row was rewritten. A column that was added in place has one value in all rows, which the first ones show.
    #[default]
    FirstRows,
    /// The server has rewritten all rows. They may differ only if the columns have changed too.
    Rebuilt,
    AllRows,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// An administrator has written, and the binary log may lack a part of that. Any other cause is more likely.
    #[default]
    PartlyLogged,
    Structure,
    /// An administrator has changed rows, and has logged nothing.
    Unlogged,
    /// The engine does not commit together with the binary log, and the server has crashed.
    Crash,
}

/// Where the change was made. That decides what happens to this copy if it differs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Place {
    #[default]
    Primary,
    /// On this copy, while it may have served clients.
    FormerPrimary,
    /// On this copy, by an administrator, while it was a standby.
    Standby,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    pub(super) extent: Extent,
    pub(super) cause: Cause,
    pub(super) place: Place,
    /// The partitions with new files, whose first rows are compared too.
    pub(super) partitions: BTreeSet<String>,
    /// In the journal: the rows that an administrator may have changed. A standby that has counted fewer lacks some.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rows: Option<u64>,
    /// The definition and the first rows were found equal.
    #[serde(skip)]
    pub(super) is_sampled: bool,
    /// The sample has found a new column whose values each server chooses itself.
    #[serde(skip)]
    pub(super) has_chosen_values: bool,
    /// How far all rows were found equal.
    #[serde(skip)]
    pub(super) cursor: Option<Cursor>,
    /// The rows before the cursor must be read again. The reading goes on first, so that frequent changes hide no rows.
    #[serde(skip)]
    pub(super) needs_second_pass: bool,
}

impl Change {
    pub(super) fn new(extent: Extent, cause: Cause, place: Place) -> Self {
        Self { extent, cause, place, ..Self::default() }
    }

    pub(super) fn add(&mut self, later: &Self) {
        self.needs_second_pass |= self.cursor.is_some() && later.extent > Extent::FirstRows;
        self.extent = self.extent.max(later.extent);
        self.cause = self.cause.max(later.cause);
        self.place = self.place.max(later.place);
        self.partitions.extend(later.partitions.iter().cloned());
        (self.rows, self.is_sampled) = (self.rows.max(later.rows), false);
    }

    /// Whether the rows that are still to be read can differ from those that clients know. After any other change of
    /// structure, they are read only as a precaution. After a crash, only tables outside the promise are read.
    pub(super) fn is_doubtful(&self) -> bool {
        let can_differ = match self.cause {
            Cause::Unlogged | Cause::PartlyLogged => true,
            Cause::Structure => self.has_chosen_values,
            Cause::Crash => false,
        };
        can_differ && self.place != Place::FormerPrimary
    }

    pub(super) fn may_have_own_rows(&self) -> bool {
        self.place == Place::Standby && self.cause >= Cause::Unlogged
    }

    /// The consequence of a difference in the table with this name.
    pub(super) fn damage(&self, name: &str) -> Damage {
        let when = match (self.cause, self.place) {
            (_, Place::Standby) => "after a change with sql_log_bin=0 on this replica",
            (Cause::Structure, _) => "after a change of its structure",
            (Cause::Unlogged | Cause::PartlyLogged, _) => {
                "after a change with sql_log_bin=0, as by myloader without --enable-binlog"
            }
            (Cause::Crash, _) => "after a crash",
        };
        let repair = match self.place {
            Place::Primary => Some(Repair::Clone),
            Place::FormerPrimary => Some(Repair::KeepingData),
            Place::Standby => None,
        };
        Damage { why: format!("{name} differs from the primary's {when}"), repair }
    }
}
