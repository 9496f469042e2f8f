//! The ways out of a problem that only an operator can end, each with its loss. A takeover is offered only on a node
//! where that command would accept it.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::time::Duration;

use hastmon_core::config::shell::shell_quote;
use hastmon_core::replication::{CopyDetail, CopyState};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_replica::cause::CauseName;

use super::causes::Absence;
use super::{Cause, Way};
use crate::takeover::{self, Plan};

/// The losses of further resources are left to the question of `takeover`, because an alert has little room.
const MAX_LOSSES: usize = 3;

/// A takeover that would start a resource.
struct Offer<'a> {
    resource: &'a str,
    /// The status on the node that would take over.
    detail: &'a StatusDetail,
    /// The nodes that must be off.
    missing: Vec<String>,
    /// The nodes that may have taken writes without this one.
    unproven: Vec<&'a str>,
    /// No reachable node has data that it could serve, so the takeover is not advised.
    lacks_data: bool,
}

/// The choices for all resources of a view.
pub(super) struct Choices<'a> {
    unix_ms: u64,
    offers: Vec<Offer<'a>>,
    /// The resources that run, each with a standby whose copy has failed.
    failed_copies: Vec<(&'a str, &'a str)>,
}

fn copies(detail: &StatusDetail) -> impl Iterator<Item = &CopyDetail> {
    detail.replication.iter().flat_map(|data| &data.copies)
}

fn own_copy(detail: &StatusDetail) -> Option<&CopyDetail> {
    copies(detail).find(|copy| copy.node == detail.node)
}

fn lacks_data(detail: &StatusDetail) -> bool {
    takeover::why_no_data(detail).is_some()
}

/// The other data nodes that may have served without the node of `detail`. Only a node that still has its data and its
/// record can show that it has not: a host that was reinstalled is reachable, and proves nothing.
fn unproven<'a>(detail: &'a StatusDetail, reports: &[&StatusDetail]) -> Vec<&'a str> {
    let confirms = |node: &String| {
        let Some(report) = reports.iter().find(|report| report.node == *node) else { return false };
        !lacks_data(report) && copies(report).any(|copy| copy.node == detail.node && copy.is_in_sync)
    };
    let others = copies(detail).filter(|copy| copy.node != detail.node);
    others.filter(|copy| !copy.is_in_sync || !confirms(&copy.node)).map(|copy| copy.node.as_str()).collect()
}

/// The plan of a takeover on the node with this status, if it is needed there and no reachable copy is given up.
fn plan(resource: &str, detail: &StatusDetail) -> Option<Plan> {
    let plan = takeover::plan(resource, detail).ok().filter(|_| detail.needs_takeover)?;
    (plan.outvoted.is_empty() && takeover::unexamined_copy(detail).is_none()).then_some(plan)
}

fn list<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    names.into_iter().map(|name| name.as_ref().to_owned()).collect::<Vec<_>>().join(" and ")
}

impl<'a> Choices<'a> {
    pub(super) const fn new(unix_ms: u64) -> Self {
        Self { unix_ms, offers: Vec::new(), failed_copies: Vec::new() }
    }

    /// Examines one resource. `best` is the best-informed of the `reports` about it.
    pub(super) fn add(&mut self, resource: &'a str, best: Option<&'a StatusDetail>, reports: &[&'a StatusDetail]) {
        if let Some(primary) = best.filter(|best| best.runs_on.as_ref() == Some(&best.node)) {
            let has_failed = |copy: &&CopyDetail| {
                copy.node != primary.node && copy.state == Some(CopyState::Failed) && !copy.needs_operator
            };
            self.failed_copies.extend(copies(primary).filter(has_failed).map(|copy| (resource, copy.node.as_str())));
        }
        let needs_no_order = |detail: &&StatusDetail| {
            detail.runs_on.is_some() || (detail.takeover_time.is_some() && !detail.needs_takeover)
        };
        if reports.iter().any(needs_no_order) {
            return;
        }
        let rank = |offer: &Offer<'a>| {
            let own = offer.detail.nodes.iter().find(|of| of.node == offer.detail.node);
            let is_stale = own_copy(offer.detail).is_some_and(|copy| !copy.is_in_sync);
            (offer.missing.len(), is_stale, own.and_then(|own| own.priority), &offer.detail.node)
        };
        let all_lack_data = reports.iter().all(|report| own_copy(report).is_none() || lacks_data(report));
        let offer = |detail: &&'a StatusDetail| {
            let missing = match lacks_data(detail) {
                false => plan(resource, detail)?.missing,
                true if all_lack_data && detail.needs_takeover && !detail.missing_nodes().is_empty() => {
                    detail.missing_nodes()
                }
                true => return None,
            };
            Some(Offer {
                resource,
                detail,
                missing,
                unproven: unproven(detail, reports),
                lacks_data: lacks_data(detail),
            })
        };
        // A node that is reachable from here must not be declared off.
        let is_heard = |node: &String| reports.iter().any(|report| report.node == *node);
        let offers = reports.iter().filter_map(offer).filter(|offer| !offer.missing.iter().any(is_heard));
        self.offers.extend(offers.min_by_key(rank));
    }

    /// Whether there is a choice for all these resources.
    pub(super) fn covers(&self, resources: &[String]) -> bool {
        resources.iter().all(|name| self.offers.iter().any(|offer| offer.resource == name))
    }

    /// Gives each choice to its cause. The resources that wait for missing nodes share one.
    pub(super) fn attach(&self, causes: &mut [Cause], absence: &Absence<'_>) {
        let mut by_cause: BTreeMap<usize, Vec<&Offer<'_>>> = BTreeMap::new();
        let concerns = |cause: &Cause, resource: &str| cause.problem.resources.iter().any(|name| name == resource);
        for offer in &self.offers {
            let of_absence = causes.iter().position(|cause| cause.is_absence).filter(|_| !offer.missing.is_empty());
            let own = || causes.iter().position(|cause| concerns(cause, offer.resource));
            if let Some(index) = of_absence.or_else(own) {
                by_cause.entry(index).or_default().push(offer);
            }
        }
        let copy_failed = CauseName::CopyFailed.to_string();
        for (index, cause) in causes.iter_mut().enumerate() {
            if let Some(offers) = by_cause.get(&index) {
                cause.choice = self.ways_out_of_outage(offers, absence.are_hosts_up && cause.is_absence);
            }
        }
        // Both lists are in the order of the nodes.
        let mut repairable: Vec<&mut Cause> = causes.iter_mut().filter(|cause| cause.name == copy_failed).collect();
        for (resource, node) in &self.failed_copies {
            let Some(at) = repairable.iter().position(|cause| cause.problem.resources == [*resource]) else { continue };
            let cause = repairable.remove(at);
            if cause.choice.is_empty() {
                cause.choice = ways_to_repair(resource, node);
            }
        }
    }

    fn ways_out_of_outage(&self, offers: &[&Offer<'_>], are_hosts_up: bool) -> Vec<Way> {
        let missing: BTreeSet<&String> = offers.iter().flat_map(|offer| &offer.missing).collect();
        let all_copies =
            offers.iter().flat_map(|offer| copies(offer.detail).filter(|copy| copy.node != offer.detail.node));
        let in_sync: BTreeSet<&String> = all_copies.filter(|copy| copy.is_in_sync).map(|copy| &copy.node).collect();
        let repair = match (list(&missing), list(in_sync)) {
            (nodes, _) if !nodes.is_empty() && are_hosts_up => Some(format!("Start hastmon on {nodes}.")),
            (nodes, _) if offers.iter().any(|offer| offer.missing.len() >= offer.detail.needed.max(2) as usize) => {
                Some(format!(
                    "{nodes} may be serving without this host, so look there first. Bring them back, or repair the network."
                ))
            }
            (nodes, _) if !nodes.is_empty() => Some(format!("Bring {nodes} back, or repair the network.")),
            (_, nodes) if !nodes.is_empty() => Some(format!("Repair the copy on {nodes}.")),
            _ => None,
        };
        let mut ways = Vec::from_iter(repair.map(|text| Way { text: text + " That loses nothing.", command: None }));
        let mut text = match (missing.is_empty(), ways.is_empty()) {
            (false, _) => format!("Or switch {} off, and take over. ", list(&missing)),
            (true, false) => "Or take over. ".to_owned(),
            (true, true) => "Take over. ".to_owned(),
        };
        let mut by_node: BTreeMap<&String, Vec<&Offer<'_>>> = BTreeMap::new();
        for offer in offers.iter().filter(|offer| !offer.lacks_data) {
            by_node.entry(&offer.detail.node).or_default().push(offer);
        }
        for (node, offers) in by_node {
            let losses: Vec<String> = offers.iter().filter_map(|offer| self.loss(offer)).collect();
            text.extend(losses.iter().take(MAX_LOSSES).map(|loss| format!("{loss}. ")));
            if losses.len() > MAX_LOSSES {
                text += "The command shows the other losses. ";
            }
            let names: Vec<String> = offers.iter().map(|offer| shell_quote(offer.resource).to_string()).collect();
            let command = Some(format!("hastmonctl takeover {}", names.join(" ")));
            ways.push(Way { text: format!("{}Run on {node}:", core::mem::take(&mut text)), command });
        }
        let without_data = list(offers.iter().filter(|offer| offer.lacks_data).map(|offer| offer.resource));
        if !without_data.is_empty() {
            let text = format!(
                "No reachable node has usable data for {without_data}. If the others are lost for good, see Recovery in \
                 the manual."
            );
            ways.push(Way { text, command: None });
        }
        ways
    }

    /// `None` for a resource without replicated data.
    fn loss(&self, Offer { resource, detail, unproven: away, .. }: &Offer<'_>) -> Option<String> {
        let (data, own) = (detail.replication.as_ref()?, own_copy(detail)?);
        let alone = format!("every write that {} has accepted without {}, if any", away.join(" or "), detail.node);
        let writes = match (own.is_in_sync, own.missing_for) {
            (false, Some(span)) => format!("the writes since about {}", self.time_before(span)),
            (false, None) => "an unknown number of writes".to_owned(),
            (true, _) if away.is_empty() && data.is_synchronous => "no acknowledged write".to_owned(),
            (true, _) if away.is_empty() => "its last writes".to_owned(),
            (true, _) if data.is_synchronous => alone,
            (true, _) => format!("its last writes, and {alone}"),
        };
        let files = match data.files.iter().find(|files| files.node == detail.node) {
            Some(files) if files.is_in_sync => "; its files lack the last changes",
            Some(_) => "; its files are out of date",
            None => "",
        };
        let harm = own.veto.as_ref().map(|veto| format!("; besides, {}", veto.why)).unwrap_or_default();
        Some(format!("{resource} then loses {writes}{files}{harm}"))
    }

    /// A time to the minute, so that it stays the same from one view to the next.
    fn time_before(&self, span: Duration) -> String {
        let second = i64::try_from((self.unix_ms / 1000).saturating_sub(span.as_secs())).unwrap_or_default();
        jiff::Timestamp::from_second(second).unwrap_or_default().strftime("%Y-%m-%d %H:%M UTC").to_string()
    }
}

fn ways_to_repair(resource: &str, node: &str) -> Vec<Way> {
    let rebuild = Way {
        text: format!("Or, if its data is at fault, replace that with the primary's. Run on {node}:"),
        command: Some(format!("hastmonctl replica rebuild {}", shell_quote(resource))),
    };
    vec![Way { text: format!("Remove that cause on {node}. hastmon then tries again."), command: None }, rebuild]
}

#[cfg(test)]
mod tests {
    use hastmon_core::replication::ReplicationDetail;
    use hastmon_core::types::Role;
    use hastmon_core::wire::detail::NodeDetail;

    use super::*;

    /// The status on a standby that has lost the primary a. Its copy has been out of sync for `stale_for` seconds.
    fn standby(me: &str, stale_for: Option<u64>) -> StatusDetail {
        let node = |name: &str| NodeDetail {
            node: name.into(),
            role: (name != "a").then_some(Role::Secondary),
            ..NodeDetail::default()
        };
        let own = CopyDetail {
            node: me.into(),
            state: Some(CopyState::Standby),
            is_in_sync: stale_for.is_none(),
            missing_for: stale_for.map(Duration::from_secs),
            ..CopyDetail::default()
        };
        let copies = vec![CopyDetail { node: "a".into(), is_in_sync: true, ..CopyDetail::default() }, own];
        StatusDetail {
            node: me.into(),
            needs_takeover: true,
            nodes: ["a", me].map(node).into(),
            replication: Some(ReplicationDetail { copies, is_synchronous: true, ..ReplicationDetail::default() }),
            ..StatusDetail::default()
        }
    }

    fn ways(resources: &[(&str, &[&StatusDetail])]) -> Vec<String> {
        let mut choices = Choices::new(3_600_000);
        for (name, reports) in resources {
            choices.add(name, reports.first().copied(), reports);
        }
        let mut causes = [Cause { is_absence: true, ..Cause::default() }];
        choices.attach(&mut causes, &Absence::default());
        causes[0].choice.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn resources_that_wait_for_one_host_share_one_command() {
        let web = StatusDetail { replication: None, ..standby("b", None) };
        let expected = [
            "Bring a back, or repair the network. That loses nothing.",
            "Or switch a off, and take over. db then loses the writes since about 1970-01-01 00:50 UTC. \
             Run on b: hastmonctl takeover db web",
        ];
        assert_eq!(ways(&[("db", &[&standby("b", Some(570))]), ("web", &[&web])]), expected);
    }

    #[test]
    fn takeover_is_offered_on_the_best_copy() {
        let (mut worse, better) = (standby("b", None), standby("c", Some(60)));
        assert!(
            ways(&[("db", &[&better, &worse])])[1].ends_with("without b, if any. Run on b: hastmonctl takeover db")
        );
        worse.replication.as_mut().unwrap().better_copy = Some("c".into());
        assert!(ways(&[("db", &[&worse, &better])])[1].ends_with("Run on c: hastmonctl takeover db"));
        assert_eq!(ways(&[("db", &[&worse])]), [""; 0]);
    }

    #[test]
    fn host_that_misses_a_quorum_points_to_the_others_first() {
        let mut cut_off = StatusDetail { needed: 2, ..standby("b", None) };
        cut_off.nodes.push(NodeDetail { node: "w".into(), ..NodeDetail::default() });
        assert!(ways(&[("db", &[&cut_off])])[0].starts_with("a and w may be serving without this host"));
    }

    #[test]
    fn no_takeover_is_offered_on_a_copy_that_cannot_start() {
        for (state, needs_operator) in [(CopyState::Empty, false), (CopyState::Failed, true)] {
            let mut detail = standby("b", None);
            let own = &mut detail.replication.as_mut().unwrap().copies[1];
            (own.state, own.needs_operator) = (Some(state), needs_operator);
            let found = ways(&[("db", &[&detail])]);
            assert!(
                found[0].starts_with("Bring a back") && found[1].starts_with("No reachable node has usable data"),
                "{found:?}"
            );
            assert!(ways(&[("db", &[&detail, &standby("c", Some(60))])])[1].ends_with("c: hastmonctl takeover db"));
        }
    }

    #[test]
    fn no_loss_is_promised_only_if_every_other_data_node_confirms_it() {
        let mut b = standby("b", None);
        b.nodes[0].role = Some(Role::Secondary);
        b.replication.as_mut().unwrap().copies[0].state = Some(CopyState::Standby);
        let intact = StatusDetail { node: "a".into(), needs_takeover: false, ..b.clone() };
        let mut without_record = intact.clone();
        without_record.replication.as_mut().unwrap().copies.iter_mut().for_each(|copy| copy.is_in_sync = false);
        let without_data = StatusDetail { lacks_data: true, ..intact.clone() };
        let loss = |reports: &[&StatusDetail]| {
            let mut choices = Choices::new(0);
            choices.add("db", Some(&b), reports);
            choices.loss(&choices.offers[0]).unwrap()
        };
        assert_eq!(loss(&[&b, &intact]), "db then loses no acknowledged write");
        for reports in [&[&b, &without_record][..], &[&b, &without_data], &[&b]] {
            assert_eq!(loss(reports), "db then loses every write that a has accepted without b, if any");
        }
    }

    #[test]
    fn failed_copy_of_a_standby_can_be_rebuilt() {
        let mut primary = StatusDetail { node: "a".into(), runs_on: Some("a".into()), ..standby("b", None) };
        primary.replication.as_mut().unwrap().copies[1].state = Some(CopyState::Failed);
        let mut choices = Choices::new(0);
        choices.add("db", Some(&primary), &[&primary]);
        let mut causes = [Cause { name: CauseName::CopyFailed.to_string(), ..Cause::default() }];
        causes[0].problem.resources = vec!["db".into()];
        choices.attach(&mut causes, &Absence::default());
        assert!(causes[0].choice[1].to_string().ends_with("Run on b: hastmonctl replica rebuild db"));
    }

    #[test]
    fn no_takeover_is_offered_while_another_way_is_open() {
        let stuck = standby("b", Some(60));
        let ready = StatusDetail { needs_takeover: false, takeover_time: Some(Duration::ZERO), ..standby("c", None) };
        let sees_primary = StatusDetail { node: "w".into(), runs_on: Some("a".into()), ..StatusDetail::default() };
        let missing_one = StatusDetail { node: "a".into(), ..StatusDetail::default() };
        for other in [ready, sees_primary, missing_one] {
            assert_eq!(ways(&[("db", &[&stuck, &other])]), [""; 0], "{}", other.node);
        }
    }
}
