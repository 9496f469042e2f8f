//! Describes the redundancy that a resource loses with a new configuration.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::{ReplicationMode, Resource};
use crate::lease::two_node::is_fenced_pair;
use crate::types::Role;

/// One phrase for each loss, as the node `me` sees it.
pub(super) fn losses(me: &str, old: &Resource, new: &Resource) -> Vec<String> {
    let may_fail = |of: &Resource| if is_fenced_pair(of) { 1 } else { of.nodes.len().saturating_sub(1) / 2 };
    let takes_over = |of: &Resource| of.auto_takeover && matches!(of.role_on_start, Role::Primary | Role::Secondary);
    let copies = |of: &Resource| of.data_nodes().count();
    let mode = |of: &Resource| of.replication.as_ref().map(|replication| replication.mode);
    let all = [
        (may_fail(new) < may_fail(old))
            .then(|| format!("the nodes that may fail go from {} to {}", may_fail(old), may_fail(new))),
        (copies(new) < copies(old))
            .then(|| format!("the copies of its data go from {} to {}", copies(old), copies(new))),
        (new.exec.file_parts().count() < old.exec.file_parts().count())
            .then(|| "a directory is no longer copied".into()),
        (takes_over(old) && !takes_over(new)).then(|| format!("{me} is no longer configured to take over")),
        (old.fence.is_some() && new.fence.is_none()).then(|| "a silent node is no longer fenced".into()),
        (old.is_synchronous() && mode(new) == Some(ReplicationMode::Async))
            .then(|| "a failover can lose acknowledged writes".into()),
        (mode(old) == Some(ReplicationMode::Strict) && mode(new) == Some(ReplicationMode::Sync))
            .then(|| "writes can be acknowledged with only one copy".into()),
    ];
    all.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::config_of;

    #[test]
    fn each_loss_is_named_and_its_reversal_is_not() {
        let old = "secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2\nnode c 10.0.0.3\nresource r {\npostgresql /d\nreplication strict\n}";
        for (word, slip, loss) in [
            ("node c 10.0.0.3", "", "may fail go from 1 to 0"),
            ("node c", "witness c", "data go from 3 to 2"),
            ("strict", "async", "can lose acknowledged writes"),
            ("strict", "sync", "only one copy"),
            ("}", "auto_takeover off\n}", "a is no longer configured"),
        ] {
            let [old, new] = [old, &old.replace(word, slip)].map(|text| config_of(text).resources.remove(0));
            assert!(losses("a", &old, &new)[0].contains(loss), "{loss}");
            assert!(losses("a", &new, &old).is_empty(), "{loss}");
        }
    }
}
