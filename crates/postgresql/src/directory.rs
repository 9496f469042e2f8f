//! Finds out what the data directory holds. A directory that cannot be read is an error, and never empty.

use hastmon_replica::{CopyId, Facts, Relation, Upstream};

use super::control::{self, Control};
use super::damage::{self, Damage, Trace};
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
    Damaged(Damage),
    Data(Data),
}

impl Directory {
    /// Reads hastmon's marks and the directory. Data without a copy ID gets one, if `may_assign`.
    pub(super) fn read(
        instance: &Instance,
        node: &str,
        may_assign: bool,
        is_down: bool,
    ) -> (Marks, Result<Self, String>) {
        // A promotion creates its mark before it removes the signal, so this order misses neither.
        let signal = files::read(&instance.standby_signal()).map(Option::unwrap_or_default);
        let marks = instance.marks();
        let damaged = |signal: &[u8], why| Self::Damaged(Damage::new(instance, node, signal, why));
        let identify = |control| {
            let (signal, copy) = (signal.as_ref()?, control::copy_id(instance, node, may_assign)?);
            let role = LastRole::find(instance, (signal, &marks), control, copy, Mark::unproven(&marks).is_some())?;
            Ok(Self::Data(Data { control, copy, role }))
        };
        let examine = || {
            let (control, signal) = (Control::load(instance), signal.as_deref().unwrap_or_default());
            if !matches!(control, Ok(Some(_))) {
                mounts::check(instance, &marks).and_then(|()| check::owner(instance))?;
            }
            Ok(match (Mark::unfinished(instance, &marks), control) {
                (Ok(Some(mark)), _) => Self::Remains(mark),
                (Err(why), _) | (_, Err(why)) => damaged(signal, why),
                (_, Ok(None)) if files::is_empty(&instance.data) => Self::Empty,
                (_, Ok(None)) if check::was_database(instance, &marks) => {
                    damaged(signal, format!("{}/global/pg_control is missing or incomplete", instance.data.display()))
                }
                (_, Ok(None)) => check::contents(instance).map(|()| Self::Empty)?,
                (_, Ok(Some(control))) => match if is_down { damage::check(instance) } else { Ok(()) } {
                    Err(why) => damaged(signal, why),
                    // The cause may be a full disk, which is no reason to replace the data unasked.
                    Ok(()) => identify(control).unwrap_or_else(|why| damaged(&[], why)),
                },
            })
        };
        let found = examine();
        (marks, found)
    }

    /// The end of the WAL, as far as it is known without the server.
    pub(super) fn least_end(&self) -> impl FnOnce(&Instance) -> Option<End> + Send + use<> {
        let trace = if let Self::Damaged(damage) = self { damage.trace } else { None };
        let data = self.data();
        move |instance| data.map(|data| data.least_end(instance)).or(trace.map(Trace::least_end))
    }

    pub(super) const fn data(&self) -> Option<Data> {
        if let Self::Data(data) = self { Some(*data) } else { None }
    }

    /// The ID by which an operator's order names the content.
    pub(super) const fn id(&self) -> Option<CopyId> {
        match self {
            Self::Empty => None,
            Self::Remains(mark) => Some(mark.remains()),
            Self::Damaged(damage) => Some(damage.id),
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
                position: Some(plan.end),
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
            (Self::Damaged(Damage { trace: Some(trace), .. }), Some(database)) => {
                let is_related = trace.database.to_string() == *database;
                let relation = if is_related { facts.relation } else { Relation::Unrelated };
                Facts { relation, origin: trace.role.origin(), ..facts }
            }
            (Self::Damaged(_), _) => Facts { relation: Relation::Unknown, ..facts },
            (Self::Remains(mark), Some(database)) if plan.is_some() && mark.covers_data(instance)? => {
                mark.recall(primary.member.copy, database, facts)
            }
            _ => facts,
        })
    }
}
