//! Predicts the behaviour of a resource from its settings: how quickly a failure is detected and recovered from, and
//! which failures are tolerated. The times come from [`timing`], which the state machines also use. This module makes
//! no decisions for a running cluster.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::Resource;
use crate::lease::Voters;
use crate::lease::timing;
use crate::lease::two_node::{ORPHANED_ADDRESS_TIME, is_fenced_pair};
use crate::resource::inbound::SILENT_BEATS;
use crate::role::steady_plan::REST_BEATS;
use crate::time::Duration;
use crate::types::Role;

/// The predicted failover behaviour of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// Time from the last message of a primary until the other nodes consider it dead.
    pub detection: Duration,
    /// Approximate time from the last message of a primary that loses power until another node begins to start the
    /// resource.
    pub takeover: Duration,
    /// The longest loss of the network that stops nothing.
    pub tolerated_blackout: Duration,
    /// Maximum time from the death of a daemon that is not restarted until another node begins to start the resource.
    pub after_killed_daemon: Duration,
    /// Time from the last message of a primary that loses power until the resource runs elsewhere, if `start` takes its
    /// full timeout.
    pub longest_interruption: Duration,
    /// Two nodes with fencing: minimum time from the death of the standby's daemon until its host is fenced.
    pub standby_fenced: Option<Duration>,
    /// The nodes that vote.
    pub nodes: Vec<String>,
    /// The number of votes in a quorum.
    pub needed: usize,
    /// The number of node failures tolerated. If any such number of nodes fail and all others work, the resource keeps
    /// running or fails over automatically.
    pub may_fail: usize,
    /// Why there is no automatic failover, and how to enable it; `None` if there is one.
    pub why_no_failover: Option<String>,
    /// The nodes that start as witnesses.
    pub witnesses: Vec<String>,
    /// The nodes that may run the resource.
    pub eligible_nodes: Vec<String>,
    /// Warnings about single points of failure and similar problems, as sentences.
    pub warnings: Vec<String>,
}

/// The settings of one node that matter to the other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    /// The node's name.
    pub name: String,
    /// The node's initial role.
    pub role_on_start: Role,
    /// The node's heartbeat interval.
    pub heartbeat_interval: Duration,
}

/// Computes the forecast from the local settings and from `nodes`, the settings of each node.
pub fn forecast(resource: &Resource, nodes: &[NodeSettings]) -> Forecast {
    let voters = Voters::of(resource);
    // With two nodes and fencing, or with `allow_address_on_both`, the vote of a lost node is not needed.
    let needs_one_vote = is_fenced_pair(resource) || resource.may_be_on_both();
    let nodes_with = |is: fn(Role) -> bool| {
        nodes.iter().filter(|node| is(node.role_on_start)).map(|node| node.name.clone()).collect::<Vec<_>>()
    };
    let witnesses: Vec<String> = nodes_with(|role| role == Role::Witness);
    let eligible_nodes: Vec<String> = nodes_with(|role| role != Role::Witness);
    let votes_left = if needs_one_vote { 1 } else { voters.len() - voters.quorum() };
    let why_no_failover = match (voters.len(), eligible_nodes.as_slice()) {
        (1, _) => Some("there is no other node: add one, and a witness"),
        (_, [] | [_]) => Some("no other node can run it: give another node the role secondary"),
        (2, _) if !needs_one_vote => Some("one of two nodes has no majority: add a witness, or fence"),
        _ if !resource.auto_takeover => Some("auto_takeover is off: an operator has to take over"),
        _ => None,
    };
    // The failed nodes may be exactly those that can run the resource.
    let may_fail = if why_no_failover.is_some() { 0 } else { votes_left.min(eligible_nodes.len().saturating_sub(1)) };
    let mut warnings = Vec::new();
    match voters.len() {
        1 => warnings.push(format!("{} is the only node: nobody can take over.", voters)),
        2 if needs_one_vote => {}
        2 if resource.pair_mode().is_some() => warnings.push(format!(
            "There are two nodes only ({voters}): when the primary fails, switch it off and run on the other: hastmonctl \
             takeover {}. For automatic failover, add a third host that only votes (witness NAME ADDRESS).",
            resource.name
        )),
        2 => warnings.push(format!(
            "There are two nodes only ({voters}): when one of them fails, the other has no majority and stops the resource too. \
             Add a third host that only votes (witness NAME ADDRESS), or a script that switches the other one off (fence PATH). \
             With `primary_needs_peer off`, the loss of the standby stops nothing."
        )),
        many if many % 2 == 0 => {
            warnings.push(format!("{many} nodes tolerate no more failures than {} nodes: {votes_left} may fail.", many - 1));
        }
        _ => {}
    }
    if !resource.auto_takeover && voters.len() > 1 {
        warnings.push("auto_takeover is off: if the primary fails, an operator has to take over.".into());
    }
    match eligible_nodes.as_slice() {
        [] => warnings.push("Every node is a witness, so no node runs the resource.".into()),
        [only] if voters.len() > 1 => {
            warnings.push(format!("{only} is the only node that can run it: nobody can take over."));
        }
        several if several.len() == nodes_with(|role| role == Role::Init).len() => warnings.push(
            "role_on_start is init on all nodes that could run it: after all of them restart, the resource stays down until an operator assigns roles."
                .into(),
        ),
        _ => {}
    }
    warnings.extend(several_primaries(&nodes_with(|role| role == Role::Primary)));
    warnings.extend(heartbeat_mismatch(nodes));
    let takeover = timing::failover_time(resource);
    Forecast {
        detection: timing::silence_limit(resource),
        takeover,
        tolerated_blackout: timing::tolerated_blackout(resource),
        after_killed_daemon: if resource.may_be_on_both() { takeover.min(ORPHANED_ADDRESS_TIME) } else { takeover },
        longest_interruption: takeover.saturating_add(resource.start_timeout),
        standby_fenced: timing::fenced_after(resource, Role::Secondary),
        nodes: resource.nodes.clone(),
        needed: voters.quorum(),
        may_fail,
        why_no_failover: why_no_failover.map(String::from),
        witnesses,
        eligible_nodes,
        warnings,
    }
}

/// Returns a warning if several nodes start as primary.
fn several_primaries(primaries: &[String]) -> Option<String> {
    (primaries.len() > 1).then(|| {
        format!(
            "{} all start as primary: the node with the lowest priority number takes the resource, even from a node that is running it.",
            primaries.join(" and ")
        )
    })
}

/// Returns a warning if two nodes have incompatible heartbeat intervals.
fn heartbeat_mismatch(nodes: &[NodeSettings]) -> Option<String> {
    let fastest = nodes.iter().min_by_key(|node| node.heartbeat_interval)?;
    let slowest = nodes.iter().max_by_key(|node| node.heartbeat_interval)?;
    // A node in contact with the primary sends only one heartbeat in `REST_BEATS`.
    let is_lost = slowest.heartbeat_interval * REST_BEATS >= fastest.heartbeat_interval * SILENT_BEATS;
    is_lost.then(|| {
        let (of_fastest, of_slowest) = (fastest.heartbeat_interval, slowest.heartbeat_interval);
        let (fast, slow) = (&fastest.name, &slowest.name);
        format!(
            "heartbeat_interval is {of_slowest:?} on {slow} and {of_fastest:?} on {fast}: {fast} loses its connection from {slow} \
             repeatedly. Use the same value on all nodes."
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::lease::lease_config;
    use crate::testing::s;

    fn forecast_for(nodes: &[&str], roles: &[Role], inside: &str) -> Forecast {
        let resource = lease_config(nodes, "", inside).resources.remove(0);
        let node = |(name, role): (&String, &Role)| NodeSettings {
            name: name.clone(),
            role_on_start: *role,
            heartbeat_interval: resource.heartbeat_interval,
        };
        let nodes: Vec<_> = resource.nodes.iter().zip(roles).map(node).collect();
        forecast(&resource, &nodes)
    }

    #[track_caller]
    fn warns(found: &Forecast, part: &str) {
        assert!(found.warnings.iter().any(|warning| warning.contains(part)), "{part}: {:#?}", found.warnings);
    }

    #[test]
    fn forecast_times_match_the_state_machines() {
        use Role::{Primary, Secondary, Witness};
        let found = forecast_for(&["b", "c"], &[Primary, Secondary, Witness], "lease 6 stop_timeout 4");
        // 3 heartbeats of silence; (6 s + 4 s) x 1.01.
        assert_eq!(found.detection, s(3));
        assert_eq!((found.takeover, found.after_killed_daemon), (Duration::from_millis(10_100), found.takeover));
        assert_eq!(found.longest_interruption, Duration::from_millis(70_100));
        assert_eq!((found.needed, found.may_fail), (2, 1));
        assert_eq!((found.witnesses.join(" "), found.eligible_nodes.join(" ")), ("c".into(), "a b".into()));
        assert_eq!(found.warnings, [""; 0], "nobody depends on the watchdog");
        let found = forecast_for(&["b", "c"], &[Primary, Secondary, Witness], "auto_takeover off");
        warns(&found, "auto_takeover is off");
    }

    #[test]
    fn no_failover_is_predicted_where_none_is_possible() {
        use Role::{Primary, Secondary, Witness};
        let three = [Primary, Secondary, Witness];
        let of = |nodes: &[&str], roles: &[Role], inside| {
            let found = forecast_for(nodes, roles, inside);
            assert_eq!(found.may_fail == 0, found.why_no_failover.is_some(), "{found:?}");
            found.why_no_failover
        };
        assert_eq!(of(&["b", "c"], &three, ""), None);
        assert_eq!(of(&["b"], &three[..2], "fence /off"), None);
        for (nodes, roles, inside, part) in [
            (&["b"][..], &three[..2], "", "add a witness, or fence"),
            (&["b", "c"], &three, "auto_takeover off", "an operator has to take over"),
            (&["b", "c"], &[Primary, Witness, Witness], "", "no other node can run it"),
            (&[], &[Primary], "", "there is no other node"),
        ] {
            let why = of(nodes, roles, inside).unwrap();
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn single_points_of_failure_cause_warnings() {
        use Role::{Init, Primary, Secondary, Witness};
        warns(&forecast_for(&[], &[Primary], ""), "a is the only node");
        let pair = forecast_for(&["b"], &[Primary, Secondary], "");
        warns(&pair, "two nodes only (a b)");
        assert_eq!(pair.may_fail, 0);
        assert_eq!(pair.standby_fenced, None);
        let pair = forecast_for(&["b"], &[Primary, Secondary], "fence /off");
        assert_eq!(pair.standby_fenced, Some(s(2)));
        assert!(pair.may_fail == 1 && !pair.warnings.iter().any(|warning| warning.contains("two nodes")), "{pair:?}");
        warns(&forecast_for(&["b", "c"], &[Primary, Witness, Witness], ""), "a is the only node that can run it");
        warns(&forecast_for(&["b", "c"], &[Init, Init, Witness], ""), "role_on_start is init");
        warns(&forecast_for(&["b", "c"], &[Primary, Primary, Witness], ""), "a and b all start as primary");
        warns(
            &forecast_for(&["b", "c", "d"], &[Primary, Secondary, Witness, Witness], ""),
            "4 nodes tolerate no more failures than 3 nodes: 1 may fail",
        );
        let five = forecast_for(&["b", "c", "d", "e"], &[Primary, Secondary, Secondary, Witness, Witness], "");
        assert_eq!((five.may_fail, five.warnings.len()), (2, 0));
    }

    #[test]
    fn incompatible_heartbeat_intervals_cause_a_warning() {
        let resource = lease_config(&["b"], "", "").resources.remove(0);
        let of = |b: u64| {
            let node = |name: &str, ms| NodeSettings {
                name: name.into(),
                role_on_start: Role::Secondary,
                heartbeat_interval: Duration::from_millis(ms),
            };
            forecast(&resource, &[node("a", 1_000), node("b", b)])
        };
        warns(&of(2_000), "heartbeat_interval is 2s on b and 1s on a: a loses its connection from b");
        warns(&of(400), "heartbeat_interval is 1s on a and 400ms on b: b loses its connection from a");
        for ms in [510, 1_000, 1_990] {
            assert!(!of(ms).warnings.iter().any(|warning| warning.contains("heartbeat_interval")), "{ms}");
        }
    }
}
