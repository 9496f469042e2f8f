//! Finds out what the data directory holds. A directory that cannot be read is an error, and never empty.

use hastmon_replica::{CopyId, Facts, Relation, Upstream};

use super::control::{self, Control};
use super::instance::Instance;
use super::need::End;
use super::origin::LastRole;
use super::rebuild::{Contents, Mark, Plan};
use super::side::Marks;
use super::{check, files, mounts};

/// A complete copy of some database.
#[derive(Clone, Copy)]
pub(super) struct Data {
    pub(super) control: Control,
    pub(super) copy: Option<CopyId>,
    pub(super) role: LastRole,
}

impl Data {
    /// The end of the WAL, as far as it is known without the server.
    pub(super) fn least_end(self, instance: &Instance) -> End {
        End { position: self.control.least_position(instance), is_exact: false, is_own: self.role.is_writer() }
    }
}

pub(super) enum Directory {
    Empty,
    /// The remains of an unfinished rebuild.
    Remains(Mark),
    Data(Data),
}

impl Directory {
    /// Reads hastmon's marks and the directory. Data without a copy ID gets one, if `may_assign`.
    pub(super) fn read(instance: &Instance, node: &str, may_assign: bool) -> (Marks, Result<Self, String>) {
        // A promotion creates its mark before it removes the signal, so this order misses neither.
        let signal = files::read(&instance.standby_signal()).map(Option::unwrap_or_default);
        let marks = instance.marks();
        let found = signal.and_then(|signal| Self::examine(instance, (&signal, &marks), node, may_assign));
        (marks, found)
    }

    fn examine(
        instance: &Instance,
        (signal, marks): (&[u8], &Marks),
        node: &str,
        may_assign: bool,
    ) -> Result<Self, String> {
        let control = Control::load(instance)?;
        if control.is_none() {
            mounts::check(instance, marks).and_then(|()| check::contents(instance))?;
        }
        Ok(match (Mark::unfinished(instance, marks)?, control) {
            (Some(mark), _) => Self::Remains(mark),
            (None, None) => Self::Empty,
            (None, Some(control)) => {
                let copy = control::copy_id(instance, node, may_assign)?;
                let role = LastRole::find(instance, (signal, marks), control, copy, Mark::unproven(marks).is_some())?;
                Self::Data(Data { control, copy, role })
            }
        })
    }

    pub(super) const fn data(&self) -> Option<Data> {
        if let Self::Data(data) = self { Some(*data) } else { None }
    }

    /// The ID by which an operator's order names the content.
    pub(super) const fn id(&self) -> Option<CopyId> {
        match self {
            Self::Empty => None,
            Self::Remains(mark) => Some(mark.remains()),
            Self::Data(data) => data.copy,
        }
    }

    /// Adds the facts about the data to those of the goal.
    pub(super) fn facts(
        &self,
        instance: &Instance,
        primary: &Upstream,
        plan: Option<&Plan>,
        mut facts: Facts,
    ) -> Result<Facts, String> {
        if let Some(plan) = plan {
            facts = Facts {
                relation: plan.comparison.relation,
                position: Some(plan.fork),
                has_room: plan.has_room,
                ..facts
            };
            facts.is_empty = self.data().is_none() && Contents::read(instance)?.is_empty();
        }
        let database = plan.map(|plan| &plan.comparison.database).or(primary.database.as_ref());
        Ok(match (self, database) {
            (Self::Data(data), Some(database)) if data.control.database.to_string() != *database => {
                Facts { relation: Relation::Unrelated, ..facts }
            }
            (Self::Data(data), _) => Facts { origin: data.role.origin(), ..facts },
            (Self::Remains(mark), Some(database)) if plan.is_some() && mark.covers_data(instance)? => {
                mark.recall(primary.member.copy, database, facts)
            }
            _ => facts,
        })
    }
}
