//! The restrictions with which a new resource begins. They are stored for each resource, but a drain also applies to
//! resources that are added later.

use alloc::collections::BTreeMap;
use alloc::string::String;

use crate::config::Resource;
use crate::pause::PauseRecord;
use crate::resource::Supervisor;
use crate::resource::recovery::RecoveredResource;
use crate::restriction::{Restriction, Restrictions, Scope};

/// The restrictions of the resources that this node had before a reload or a restart.
pub(super) struct KnownRestrictions(BTreeMap<String, Restrictions>);

impl KnownRestrictions {
    pub(super) fn new(running: &[Supervisor], recovered: &BTreeMap<String, RecoveredResource>) -> Self {
        let stored = recovered.iter().filter_map(|(name, of)| Some((name, &of.pause.as_ref()?.pause.restrictions)));
        let all = stored.chain(running.iter().map(|of| (&of.settings().name, of.restrictions())));
        Self(all.filter(|(_, of)| !of.is_empty()).map(|(name, of)| (name.clone(), of.clone())).collect())
    }

    /// Adds to the recovered state of a resource, unless it may be running here: an interrupted drain must not stop it.
    pub(super) fn pass_on(&self, to: &mut RecoveredResource, settings: &Resource, node: &str) {
        let here = Scope::Node(settings.own_name(node).into());
        let is_settled = |record: &PauseRecord| record.pinned || record.pause.restrictions.get(&here).is_some();
        if to.waiting.is_some() || to.pause.as_ref().is_some_and(is_settled) {
            return;
        }
        if let Some(drain) = self.drain(&here) {
            let record = to.pause.get_or_insert_with(|| PauseRecord::none(settings.name.clone()));
            record.pause.restrictions.insert(here, drain.clone());
        }
    }

    /// The operator's drain of a node. That of a restore, upgrade or detach concerns only its own resource.
    fn drain(&self, node: &Scope) -> Option<&Restriction> {
        let all =
            self.0.values().filter_map(|of| of.get(node)).filter(|of| of.maintenance.is_none() && !of.is_for_detach());
        all.max_by_key(|of| (of.since_unix_s, of.is_lifted)).filter(|drain| !drain.is_lifted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restriction::{DETACH_AUTHOR, Maintenance};

    #[test]
    fn drain_of_a_task_is_not_passed_on() {
        let here = Scope::Node("b".into());
        for (by, maintenance, is_passed_on) in
            [("root", None, true), ("root", Some(Maintenance::Restore), false), (DETACH_AUTHOR, None, false)]
        {
            let (node, by, mut of_db) = ("a".into(), by.into(), Restrictions::NONE);
            let drain = Restriction { version: 1, is_lifted: false, since_unix_s: 1, node, by, maintenance };
            of_db.insert(here.clone(), drain);
            let known = KnownRestrictions([("db".into(), of_db)].into());
            assert_eq!(known.drain(&here).is_some(), is_passed_on);
        }
    }
}
