//! Decides whether a new configuration can be put into effect, and in which order the nodes reload.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::lease::unseen::require_off;
use hastmon_core::preview::Preview;

use super::rename;

/// The steps of an `apply`.
#[derive(Debug, PartialEq, Eq)]
pub struct Plan<'a> {
    /// The removed resources, each with its primary. They are stopped first, while all nodes still vote for them. A
    /// renamed resource therefore cannot run under both names.
    pub stops: BTreeMap<&'a str, &'a str>,
    /// The order in which the nodes reload.
    pub order: Vec<&'a str>,
}

/// Plans an `apply` from the node `me`. `previews` are those of the nodes that have answered, including `me`.
///
/// # Errors
/// The reasons why nothing may be changed.
pub fn plan<'a>(me: &str, previews: &BTreeMap<&'a str, &'a Preview>, absent: &[&str]) -> Result<Plan<'a>, Vec<String>> {
    let mut faults: BTreeSet<String> = previews.values().flat_map(|preview| preview.hazards.iter().cloned()).collect();
    let is_new = |node: &str| previews.values().any(|preview| !preview.nodes.contains(node));
    if absent.len() > previews.len() {
        let (reached, all) = (previews.len(), previews.len() + absent.len());
        faults.insert(format!("only {reached} of {all} nodes answer. To change this node alone: hastmonctl reload"));
    }
    faults.extend(absent.iter().filter(|node| is_new(node)).map(|node| {
        format!("the new node {node} does not answer, but would count towards the quorum. Copy the configuration to it, and start hastmon there first")
    }));
    let removed = previews.values().copied().flat_map(|preview| &preview.removed_from);
    let stops: BTreeMap<&str, &str> = removed.map(|(resource, node)| (resource.as_str(), node.as_str())).collect();
    faults.extend(stops.iter().filter(|(_, node)| !previews.contains_key(*node)).map(|(resource, node)| {
        format!("resource {resource} would be removed, but may still run on {node}, which cannot be asked to stop it. Next: hastmonctl explain {resource}")
    }));
    faults.extend(rename::faults(previews, absent));
    let own = previews.get(me);
    let differs =
        |(name, hash): (&String, &u64)| own.and_then(|own| own.secrets.get(name)).is_some_and(|own| own != hash);
    faults.extend(previews.iter().filter(|(_, preview)| preview.secrets.iter().any(differs)).map(|(node, _)| {
        format!(
            "{node} would have a different secret than {me}. A secret_file is not copied: update it on each node first"
        )
    }));
    // Requests go through the local daemon, which must keep the old secret and addresses until the others have changed.
    let is_last = |node: &str| node == me && own.is_some_and(|own| own.changes_secret || own.changes_addresses);
    // A node that runs a new part must reload before the others have a quorum, with which they would start it too.
    let runs_new_part = |node: &str| previews.get(node).is_some_and(|of| of.runs_new_part);
    if is_last(me) && runs_new_part(me) {
        faults.insert(format!("a new part runs on {me} already, and could run twice meanwhile. Change the secret or the addresses with one apply, and add it with the next"));
    }
    if !faults.is_empty() {
        return Err(faults.into_iter().collect());
    }
    // New nodes come first because the others count on their votes. Two nodes can grow to three without losing
    // failover only if the primary changes first.
    let mut order: Vec<&str> = previews.keys().copied().collect();
    order.sort_by_key(|node| {
        (is_last(node), !is_new(node), !runs_new_part(node), !previews.get(node).is_some_and(|of| of.is_primary))
    });
    Ok(Plan { stops, order })
}

/// Why `apply` may not give the name of a primary to another host. The operator has stated that the hosts in `off` are off.
pub fn replacement_faults(previews: &BTreeMap<&str, &Preview>, off: &[String]) -> BTreeSet<String> {
    // A primary that answers at its new address has not been replaced.
    let moved = previews.iter().filter(|(_, preview)| preview.is_primary).map(|(node, _)| String::from(*node));
    let harmless: Vec<String> = moved.chain(off.iter().cloned()).collect();
    let replaced = previews.values().flat_map(|preview| &preview.replaced_primaries);
    replaced.filter_map(|(resource, nodes)| require_off(resource, nodes, &harmless).err()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby() -> Preview {
        Preview { nodes: ["a", "b", "w"].map(String::from).into(), ..Preview::default() }
    }

    #[test]
    fn new_nodes_reload_first_and_then_primaries_unless_they_relay_with_the_old_secret() {
        for (changes_secret, order) in [(false, ["c", "b", "a", "w"]), (true, ["c", "a", "w", "b"])] {
            let (other, b) = (standby(), Preview { is_primary: true, changes_secret, ..standby() });
            let all = [("a", &other), ("b", &b), ("c", &other), ("w", &other)].into();
            assert_eq!(plan("b", &all, &[]).unwrap().order, order);
        }
    }

    #[test]
    fn node_that_runs_a_new_part_reloads_before_the_primaries() {
        for (changes_secret, order) in [(false, Some(["b", "a", "w"].to_vec())), (true, None)] {
            let other = Preview { is_primary: true, ..standby() };
            let b = Preview { runs_new_part: true, changes_secret, ..standby() };
            let all = [("a", &other), ("b", &b), ("w", &other)].into();
            assert_eq!(plan("b", &all, &[]).ok().map(|plan| plan.order), order);
        }
    }

    #[test]
    fn replaced_primary_must_be_off_unless_it_answers_at_its_new_address() {
        let b = Preview { replaced_primaries: [("web".into(), ["a".into()].into())].into(), ..standby() };
        let a = Preview { is_primary: true, ..standby() };
        assert_eq!(replacement_faults(&[("b", &b)].into(), &[]).len(), 1);
        assert!(replacement_faults(&[("b", &b)].into(), &["a".into()]).is_empty());
        assert!(replacement_faults(&[("a", &a), ("b", &b)].into(), &[]).is_empty());
    }

    #[test]
    fn a_node_may_be_absent_unless_it_is_new_or_runs_a_removed_resource() {
        let (a, w) = (standby(), Preview { removed_from: [("web".into(), "b".into())].into(), ..standby() });
        assert!(plan("a", &[("a", &a), ("w", &a)].into(), &["b"]).is_ok());
        assert!(plan("a", &[("a", &a), ("w", &a)].into(), &["c"]).is_err());
        assert!(plan("a", &[("a", &a), ("w", &w)].into(), &["b"]).is_err());
        assert!(plan("a", &[("a", &a)].into(), &["b", "w"]).is_err());
    }
}
