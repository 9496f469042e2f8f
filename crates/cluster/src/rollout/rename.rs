//! Decides when `apply` refuses a rename. Votes, in-sync sets, pauses and stops are all stored by name.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::preview::{Effect, Preview, RenameObstacle};

/// Why the renames in these previews are refused.
pub(super) fn faults(previews: &BTreeMap<&str, &Preview>, absent: &[&str]) -> Vec<String> {
    // A rename that has reached one node must be allowed to reach the others.
    let is_new =
        |name| previews.values().all(|of| matches!(of.effects.get(name), Some(Effect::Added | Effect::Started)));
    let renames: BTreeMap<_, _> =
        previews.values().flat_map(|of| &of.renames).filter(|(_, new)| is_new(*new)).collect();
    let fault = |(old, new): (&String, &String)| {
        let why = match previews.values().filter_map(|of| of.rename_obstacles.get(old)).min() {
            Some(RenameObstacle::Replicated) => {
                "that would stop all copies of its data, and forget which are in sync. Keep the name".into()
            }
            Some(RenameObstacle::Paused) => format!("its pause would be lost. First run hastmonctl resume {old}"),
            Some(RenameObstacle::Stopped) => {
                format!("it is stopped, and would start. First run hastmonctl start {old}")
            }
            None if absent.is_empty() => return None,
            None => format!("{} would keep the old name. Wait until all nodes answer", absent.join(" and ")),
        };
        Some(format!(
            "resource {old} would be renamed to {new}, but {why}, or remove {old} with one apply and add {new} with the next"
        ))
    };
    renames.into_iter().filter_map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rename_that_would_lose_state_is_refused_unless_it_has_begun() {
        for (obstacle, absent, why) in [
            (None, &[][..], ""),
            (None, &["c"], "c would keep the old name"),
            (Some(RenameObstacle::Replicated), &[], "in sync"),
            (Some(RenameObstacle::Paused), &[], "resume old"),
            (Some(RenameObstacle::Stopped), &[], "start old"),
        ] {
            let a = Preview {
                effects: [("new".into(), Effect::Started)].into(),
                renames: [("old".into(), "new".into())].into(),
                rename_obstacles: obstacle.map(|obstacle| ("old".into(), obstacle)).into_iter().collect(),
                ..Preview::default()
            };
            let found = faults(&[("a", &a), ("b", &a)].into(), absent).concat();
            assert!(found.contains(why) && found.is_empty() == why.is_empty(), "{found}");
            assert!(faults(&[("a", &a), ("b", &Preview::default())].into(), absent).is_empty());
        }
    }
}
