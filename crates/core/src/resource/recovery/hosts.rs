//! Decides when a host counts as replaced or removed, and what a host does when it learns that about itself. The rules
//! are D1 to D5 in `docs/internals/lease.md`.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

use crate::event::RoleReason;
use crate::hosts::Dismissal;
use crate::io::session::Contact;
use crate::lease::Voters;
use crate::lease::rules::{Rule, is_disabled};
use crate::resource::{Context, Supervisor};
use crate::time::Instant;
use crate::types::Role;
use crate::wire::notice::Notice;

/// The reaction of a host to a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Obey,
    Wait,
    Ignore,
}

/// Judges a notice by the contacts with the other nodes that it names.
fn judge(contacts: &BTreeSet<Contact>, is_last_copy: bool) -> Verdict {
    if contacts.contains(&Contact::Accepted) {
        Verdict::Ignore
    } else if contacts.contains(&Contact::Pending) || (is_last_copy && contacts.contains(&Contact::Silent)) {
        Verdict::Wait
    } else {
        Verdict::Obey
    }
}

impl Supervisor {
    /// Keeps a dismissed host out of service. On any other host, checks which former hosts the cluster has dropped.
    pub(crate) fn check_hosts(&mut self, cx: &mut Context<'_>) {
        if let Some(dismissal) = cx.common.hosts.dismissal(&self.settings.name) {
            let reason = RoleReason::Restricted(dismissal.to_string());
            self.drop_pause(cx);
            self.assign_role(cx, Role::Init, reason);
        } else if !cx.common.hosts.former(&self.settings.name).is_empty() {
            self.confirm_former_hosts(cx);
        }
    }

    fn confirm_former_hosts(&mut self, cx: &mut Context<'_>) {
        let agreeing = self.inbound.nodes_with_same_hosts(cx.now, &self.settings);
        let mut all = cx.common.hosts.former(&self.settings.name).to_vec();
        for former in &mut all {
            let node = &former.host.node;
            if former.confirmed_by.is_empty() && !self.is_dropped_by_cluster(cx.now, node, &agreeing) {
                continue;
            }
            former.confirmed_by.extend(agreeing.iter().cloned());
            if !self.settings.nodes.contains(node) {
                // A removed host that still runs gets its notice when it connects again.
                self.inbound.disconnect(cx, &self.settings, node);
            }
        }
        if all != cx.common.hosts.former(&self.settings.name) {
            cx.common.hosts.change(&self.settings.name).former = all;
        }
    }

    /// Whether the cluster, and not just this node's file, has dropped the former host of `node`.
    fn is_dropped_by_cluster(&self, now: Instant, node: &str, agreeing: &BTreeSet<String>) -> bool {
        let voters = Voters::of(&self.settings);
        let is_active = self.inbound.voter().is_some_and(|voter| voter.active_digest() == voters.digest());
        // The primary may simply be the last node to reload.
        let has_vote = self.inbound.bound(now).is_some_and(|bound| bound.holder == node) && !agreeing.contains(node);
        self.runs_by_force() || (is_active && agreeing.len() >= voters.quorum() && !has_vote)
    }

    /// Handles a peer's notice that this host was replaced or removed. The sender may have missed that the host was taken
    /// back, so the other nodes that it names can refute it. Each new connection repeats the notice.
    pub(crate) fn on_notice(&mut self, cx: &mut Context<'_>, notice: Notice) {
        let is_known = cx.common.hosts.dismissal(&self.settings.name).is_some();
        let is_from_peer = self.inbound.may_connect(&self.settings, &notice.node).is_ok();
        if is_known || !is_from_peer || self.is_legacy() || is_disabled(Rule::Dismissed) {
            return;
        }
        let Some(quorum) = self.current.quorum() else { return };
        let others = notice.confirmed_by.into_iter().filter(|host| host.is_listed_in(&self.settings));
        let mut by: BTreeSet<String> = others.map(|host| host.node).filter(|node| node != self.inbound.me()).collect();
        let mut contacts: BTreeSet<Contact> = by.iter().map(|node| quorum.contact_with(&self.settings, node)).collect();
        by.insert(notice.node);
        if by.iter().any(|node| self.inbound.state_on(node).is_some()) {
            contacts.insert(Contact::Accepted);
        }
        // No other copy can have been promoted without a later epoch.
        let is_last_copy = self.is_pinned_as_only_copy() && self.epoch() >= Some(notice.epoch);
        let until = match judge(&contacts, is_last_copy) {
            Verdict::Obey => return self.dismiss(cx, Dismissal { fate: notice.fate, by }),
            // The next notice arrives within a heartbeat and a handshake.
            Verdict::Wait => cx.now + self.settings.heartbeat_interval + self.settings.timeout,
            Verdict::Ignore => cx.now,
        };
        self.update_role(cx, |machine| machine.defer_election(until));
    }

    fn dismiss(&mut self, cx: &mut Context<'_>, dismissal: Dismissal) {
        cx.common.hosts.change(&self.settings.name).dismissal = Some(dismissal);
        cx.log_dismissal(&self.settings);
        self.close_peers(cx);
        self.check_hosts(cx);
    }

    /// Handles a message from a node that had dropped this host, and therefore lists it again.
    pub(crate) fn on_taken_back(&mut self, cx: &mut Context<'_>, by: &str) {
        cx.end_dismissal(&self.settings, by);
        let role = match (self.settings.role_on_start, self.previous) {
            (Role::Init, Role::Primary) => Role::Secondary,
            (Role::Init, previous) => previous,
            (configured, _) => configured,
        };
        self.assign_role(cx, role, RoleReason::Start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_copy_waits_for_a_silent_node() {
        for (contact, expected) in [
            (Contact::Accepted, [Verdict::Ignore; 2]),
            (Contact::Pending, [Verdict::Wait; 2]),
            (Contact::Silent, [Verdict::Obey, Verdict::Wait]),
            (Contact::Refused, [Verdict::Obey; 2]),
        ] {
            assert_eq!(
                [false, true].map(|is_last_copy| judge(&[contact, Contact::Refused].into(), is_last_copy)),
                expected
            );
        }
    }
}
