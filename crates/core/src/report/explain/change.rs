//! Explains, for each role, what would make the resource run elsewhere.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Explainer, capitalize};
use crate::event::StaysSecondary;
use crate::lease::timing;
use crate::report::best_copy::heard_nodes;
use crate::report::redundancy;
use crate::report::standstill::stop_needs_takeover;
use crate::resource::FailoverStatus;
use crate::types::Role;
use crate::types::State;
use crate::wire::detail::Protection;

impl Explainer<'_> {
    pub(super) fn change(&self) -> Vec<String> {
        let pause = self.supervisor.is_paused().then(|| {
            format!("The end of the pause ({}). None of the following happens before then.", self.resume_command())
        });
        let of_role = match self.supervisor.role() {
            Role::Init => self.change_init(),
            Role::Primary => self.change_primary(),
            Role::Secondary => self.change_secondary(),
            Role::Witness => self.change_witness(),
        };
        pause.into_iter().chain(self.data_remedy()).chain(of_role).collect()
    }

    /// The way out of a stop or a task.
    pub(super) fn change_stopped(&self) -> Vec<String> {
        let name = self.name();
        if !stop_needs_takeover(self.supervisor, &self.detail) {
            let start = self.detail.restrictions.maintenance().is_none().then(|| format!("hastmonctl start {name}"));
            return start.into_iter().collect();
        }
        let own = self.supervisor.replica_status(self.now);
        let of_data = own.as_deref().and_then(|own| self.advise_takeover(&heard_nodes(self.now, self.supervisor, own)));
        let me = if self.supervisor.role() == Role::Witness { "a node that can run it" } else { self.me() };
        let takeover = of_data.unwrap_or_else(|| format!("Then run on {me}: hastmonctl takeover {name}"));
        Vec::from([format!(
            "Bring the missing nodes back first, if you can. Otherwise make sure that they are off. {takeover}"
        )])
    }

    /// Returns advice for the case that no quorum is reachable.
    fn no_quorum_advice(&self) -> String {
        let (name, me) = (self.name(), self.me());
        let is_alone =
            redundancy::redundancy(self.now, self.supervisor).is_some_and(|r| r.is_isolated(self.detail.voters));
        let first = if is_alone { "Check this host's network first: no other node is reachable. " } else { "" };
        if self.data_remedy().is_some() {
            // The remedy for the data already names the node to force.
            return format!("{first}Bring a node back: start hastmon there, or repair the network.");
        }
        let lacks_data = self.supervisor.replica_status(self.now).is_some_and(|own| own.lacks_data());
        let me = if lacks_data || self.supervisor.role() == Role::Witness { "a node that can run it" } else { me };
        format!(
            "{first}Bring a node back: start hastmon there, or repair the network. Only if the other nodes are certainly off, run on {me}: \
             hastmonctl takeover {name}. If one of them is still running the resource, it will run twice and may lose data."
        )
    }

    /// Two-node cluster: returns the absent peer if its vote is assumed.
    fn assumed_voter(&self) -> Option<&str> {
        self.supervisor.quorum()?.assumed_peer()
    }

    pub(super) fn change_init(&self) -> Vec<String> {
        let (name, me) = (self.name(), self.me());
        Vec::from([
            format!(
                "A role given by an operator: hastmonctl role secondary {name} lets {me} take over, hastmonctl role primary {name} starts the resource there once a quorum votes for {me}."
            ),
            format!("{me} still votes as long as its daemon runs."),
        ])
    }

    pub(super) fn change_primary(&self) -> Vec<String> {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let mut change = Vec::new();
        if self.supervisor.is_pinned_as_only_copy() {
            change.push(format!(
                "{me} has the only in-sync copy, so it keeps running without a quorum until another copy is in sync."
            ));
        } else if self.detail.is_lease_pinned {
            change.push(format!(
                "The resource keeps running without lease renewals while {} nodes hold their votes for {me}.",
                self.detail.needed
            ));
        } else if let Some(off) = redundancy::offline_peer(self.supervisor).filter(|_| self.state() == Some(State::Run))
        {
            let is_fenced = self.supervisor.inbound().fence.fenced_node().is_some();
            let how = if is_fenced { "was turned off by the fence script" } else { "is off, or was shut down cleanly" };
            change.push(format!("{off} {how}: {me} runs the resource without the vote of {off} until {off} is back."));
        } else if self.supervisor.needs_no_peer() {
            change.push(format!("{me} keeps running the resource without the other host."));
            change.extend(self.supervisor.reboot_warning(self.now).map(|warning| format!("{}.", warning.text())));
        } else if let Some(away) = self.assumed_voter().filter(|_| self.state() == Some(State::Run)) {
            change.push(format!(
                "{away} is silent. Its vote is kept for {me} until {me} is fenced, so {me} keeps running the resource, even if the fence script cannot turn {away} off."
            ));
        } else if self.detail.protection != Protection::None && !(self.is_brief && self.has_quorum() == Some(true)) {
            change.push(match (self.has_quorum(), self.state()) {
                (Some(false), Some(State::Run)) => {
                    format!(
                        "{}: unless that changes, {me} stops the resource when its lease ends.",
                        capitalize(&self.describe_reach())
                    )
                }
                (Some(false), _) => {
                    format!("More reachable nodes: {}. {}", self.describe_reach(), self.no_quorum_advice())
                }
                _ => format!(
                    "{me} stops the resource when fewer than {} of {} nodes have renewed the lease for {:?}.",
                    self.detail.needed, self.detail.voters, settings.lease
                ),
            });
        }
        let attempts = settings.attempts;
        change.extend((!self.is_brief).then(|| format!(
            "After {attempts} failed starts, {me} leaves the resource to another node that can run it, and does not take it back for {:?} unless an operator requests that. On {me}: hastmonctl role primary {}.",
            settings.complaint_interval,
            self.name()
        )));
        change.extend(self.successors());
        change
    }

    /// Returns the nodes that reply to this node and are not in the role `init`, but have no inbound session here.
    fn outbound_only_peers(&self) -> Vec<&str> {
        let quorum = self.supervisor.quorum();
        let statuses = self.supervisor.inbound().peer_statuses(self.now, self.supervisor.settings());
        let in_reach = quorum.into_iter().flat_map(|quorum| quorum.replies());
        in_reach
            .filter(|(node, reply)| reply.role != Role::Init && !statuses.contains_key(node))
            .map(|(node, _)| node)
            .collect()
    }

    /// Explains which secondaries would take over if this primary failed, according to their own reports.
    fn successors(&self) -> Vec<String> {
        let (name, me, settings) = (self.name(), self.me(), self.supervisor.settings());
        if self.supervisor.is_paused() {
            return Vec::from([format!("If {me} fails during the pause, nobody takes over.")]);
        }
        let outbound_only = self.outbound_only_peers();
        if self.secondaries.is_empty() && !outbound_only.is_empty() {
            return Vec::from([format!(
                "No standby connects to {me}, but {} can be reached. Either the configuration there no longer lists {me}, or a firewall blocks connections to {me}. If {me} fails, one of them may take over: hastmonctl explain {name} there.",
                outbound_only.join(" and ")
            )]);
        }
        if self.secondaries.is_empty() {
            return Vec::from([format!("No standby is connected to {me}: if {me} fails, nobody takes over.")]);
        }
        let quorum = self.supervisor.quorum();
        let is_ready = |node: &&str| quorum.and_then(|quorum| quorum.why_no_failover(node)).is_none();
        let ready: Vec<&str> = self.secondaries.iter().copied().filter(is_ready).collect();
        let mut sentences = Vec::new();
        let mut replies = quorum.into_iter().flat_map(|quorum| quorum.replies());
        let last_resort = replies.find(|(_, reply)| ready.is_empty() && reply.readiness.is_last_resort);
        if let Some((node, _)) = last_resort {
            sentences.push(format!("If {me} fails now, no node is ready. {node} tries as a last resort."));
        } else if ready.is_empty() {
            sentences.push(format!("If {me} fails now, nobody takes over."));
        } else {
            sentences.push(format!(
                "If {me} loses its power, {} takes over after about {:.1} s. An operator can move it now: hastmonctl \
                 switchover {name}.",
                ready.join(" or "),
                timing::failover_time(settings).as_secs_f64()
            ));
        }
        sentences
    }

    /// Says what makes this standby take over. A brief explanation leaves out the usual rule.
    fn failover_trigger(&self) -> Option<String> {
        let (name, me, settings) = (self.name(), self.me(), self.supervisor.settings());
        let limit = timing::silence_limit(settings);
        let absent = self.absent_holder();
        let status = self.supervisor.failover_status(self.now);
        let is_rule = absent.is_none()
            && !self.supervisor.is_legacy()
            && !matches!(status, FailoverStatus::Manual | FailoverStatus::WaitsForSlot);
        let trigger = match status {
            FailoverStatus::NeedsComplaints(_) | FailoverStatus::Blocked(_) if self.supervisor.is_legacy() => {
                self.describe_complaints()
            }
            _ if absent.is_some() && self.supervisor.pair_mode().is_some() => {
                format!("{me} takes over only when {} is back, or on an operator's order.", absent.unwrap_or_default())
            }
            _ if absent.is_some() => format!(
                "{me} takes over only when {} has released the votes kept for it or is fenced.",
                absent.unwrap_or_default()
            ),
            FailoverStatus::Manual => format!(
                "auto_takeover is off: when the primary fails, an operator has to take over. On {me}: hastmonctl role primary {name}."
            ),
            FailoverStatus::WaitsForSlot => format!("{me} takes over when a start slot is free (max_hooks)."),
            FailoverStatus::Campaigning => {
                format!("No primary is connected: {me} takes over as soon as a quorum can vote for it.")
            }
            _ => format!(
                "{me} takes over when the primary has been silent for {limit:?} and a quorum can vote for {me}."
            ),
        };
        (!(is_rule && self.is_brief)).then_some(trigger)
    }

    pub(super) fn change_secondary(&self) -> Vec<String> {
        let (name, me, settings) = (self.name(), self.me(), self.supervisor.settings());
        if self.supervisor.why_stay_secondary(self.now) == Some(StaysSecondary::Data) {
            return self.detail.takeover_outlook.iter().map(|standby| format!("{me} {standby}.")).collect();
        }
        let mut change = Vec::from_iter(self.failover_trigger());
        match self.supervisor.why_stay_secondary(self.now) {
            Some(StaysSecondary::Connected) => {
                let primary = self.primary.unwrap_or("A node");
                change.push(format!(
                    "{primary} is primary and connected to {me}: as long as it is, {me} stays a standby."
                ));
            }
            Some(why) => {
                change.push(format!("For now, {me} stays a standby in any case: {why}."));
                if matches!(why, StaysSecondary::HoldsOff(_)) {
                    change
                        .push(format!("To start the resource there now, run on {me}: hastmonctl role primary {name}."));
                }
                if matches!(why, StaysSecondary::NotReady) {
                    change.push(format!(
                        "If no better node will return, you can start the resource there anyway and lose the data that {me} lacks. Run on {me}: \
                         hastmonctl role primary {name}."
                    ));
                }
            }
            None => {}
        }
        match (self.has_quorum(), self.detail.takeover_time) {
            (Some(false), _) => {
                change.push(format!("No failover is possible: {}. {}", self.describe_reach(), self.no_quorum_advice()));
            }
            (_, Some(after)) if after.is_zero() || self.is_brief => {
                change.extend(self.detail.takeover_outlook.as_ref().map(|standby| format!("{me} {standby}.")));
            }
            (_, Some(after)) => change.push(format!(
                "If the primary loses power, a failover begins about {:.1} s after its last heartbeat, because votes stay bound to it for {:.1} s. After a clean stop the primary releases the lease, and {me} need not wait.",
                after.as_secs_f64(),
                timing::votes_free_after(settings).as_secs_f64()
            )),
            _ if self.supervisor.is_paused() => {}
            _ => change.extend(self.detail.takeover_outlook.as_ref().map(|standby| format!("{me} {standby}."))),
        }
        change
    }

    /// Describes the complaint count, which triggers the takeover in legacy mode.
    fn describe_complaints(&self) -> String {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let count = format_complaints(self.supervisor.complaints(self.now));
        let needed = timing::complaints_needed(settings);
        format!("{me} has received {count} and takes over at {needed} within {:?}.", settings.complaint_interval)
    }

    pub(super) fn change_witness(&self) -> Vec<String> {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let count = self.supervisor.complaints(self.now);
        let follows = match self.supervisor.is_legacy() {
            true => format!("a standby that receives {} takes over", timing::complaints_needed(settings)),
            false if !settings.auto_takeover => "auto_takeover is off, so an operator has to take over".to_string(),
            false => "standbys take over by themselves".to_string(),
        };
        let first = format!(
            "{me} has made {} within {:?}. It makes one for each heartbeat ({:?}) in which no primary runs the resource and no reachable node has it queued to start; {follows}.",
            format_complaints(count),
            settings.complaint_interval,
            settings.heartbeat_interval,
        );
        let second = match self.secondaries.as_slice() {
            [] => format!("No standby is connected to {me}: nobody would take over."),
            nodes => format!("Connected standbys: {}.", nodes.join(", ")),
        };
        let mut change = if self.is_brief && !self.supervisor.is_legacy() {
            Vec::from([second])
        } else {
            Vec::from([first, second])
        };
        if self.has_quorum() == Some(false) && self.detail.runs_on.is_none() && !self.supervisor.is_legacy() {
            change.push(self.no_quorum_advice());
        }
        change
    }
}

fn format_complaints(count: u32) -> String {
    format!("{count} complaint{}", if count == 1 { "" } else { "s" })
}
