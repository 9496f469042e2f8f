//! Explains a pause, and the effect of votes that are pinned to a silent node.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::Explainer;
use crate::lease::two_node::pins_votes;
use crate::report::location::{Location, locate};
use crate::resource::failover::outlook::{FailoverOutlook, failover_outlook};
use crate::wire::detail::StatusDetail;

impl Explainer<'_> {
    pub(super) fn resume_command(&self) -> String {
        format!("hastmonctl resume {} on any node", self.name())
    }

    /// Explains that the resource is paused, what that means, and how the pause ends.
    pub(super) fn paused(&self) -> Vec<String> {
        if !self.supervisor.is_paused() {
            return Vec::new();
        }
        let (name, pause, StatusDetail { voters, needed, .. }) =
            (self.name(), self.supervisor.current_pause(self.now), &self.detail);
        let is_timed = pause.paused.as_ref().is_some_and(|paused| paused.left.is_some());
        let end = if is_timed { "" } else { ", until it is resumed" };
        let mut sentences = Vec::from([
            format!("{name} is {pause}{end}."),
            "During the pause no node starts, stops or takes over the resource: if the resource or its host fails, it stays down.".to_string(),
        ]);
        sentences.extend(self.detail.pinned_votes.as_ref().map(|(node, pinned)| match pinned >= needed {
            true => format!(
                "{pinned} of {voters} nodes keep their votes for {node}: hastmon may be stopped there and leaves {name} running, and \
                 no other node can start it."
            ),
            false => format!(
                "Only {pinned} of {voters} nodes keep their votes for {node}, and {needed} are needed: do not stop hastmon there, because that would stop {name}. The end of the lease would stop {name} too."
            ),
        }));
        sentences.push(match self.absent_holder() {
            Some(holder) if self.fences_after_pause() => format!(
                "{} ends the pause, and the fence script then TURNS {holder} OFF: if that host is healthy, start hastmon there first.",
                self.resume_command()
            ),
            Some(holder) => {
                format!("{} ends the pause, but no other node starts {name} until {holder} is back.", self.resume_command())
            }
            None => format!("{} ends the pause.", self.resume_command()),
        });
        sentences
    }

    /// Whether a missing primary will be fenced when the pause ends.
    fn fences_after_pause(&self) -> bool {
        let settings = self.supervisor.settings();
        self.supervisor.is_paused() && settings.fence.is_some() && settings.auto_takeover
    }

    /// Returns the silent node to which this node's vote is pinned, if any.
    pub(super) fn absent_holder(&self) -> Option<String> {
        match locate(self.now, self.supervisor, &self.detail) {
            Location::LeftPaused(holder) | Location::MayRun(holder) | Location::Unseen(holder) => {
                let is_bound = self.detail.bound.as_ref().is_some_and(|(bound, _)| *bound == holder);
                (is_bound && self.detail.is_vote_pinned).then_some(holder)
            }
            _ => None,
        }
    }

    /// Explains how the vote pinned to `holder` blocks a takeover, and what to do about it.
    pub(super) fn describe_blocking_vote(&self, holder: &str) -> String {
        let settings = self.supervisor.settings();
        let standby = failover_outlook(self.now, self.supervisor);
        if let Some(FailoverOutlook::Fencing(node, since)) = &standby {
            let (name, me) = (self.name(), self.me());
            return format!(
                "The fence script has been turning {node} off for {} s, and {me} starts {name} as soon as that is done",
                since.as_secs()
            );
        }
        if self.fences_after_pause() {
            return format!(
                "No other node starts {} before the pause is over and {holder} is back or turned off",
                self.name()
            );
        }
        let takes_over = matches!(standby, Some(FailoverOutlook::TakesOver(_)));
        if takes_over && settings.fence.is_some() && pins_votes(settings) {
            let (name, me) = (self.name(), self.me());
            return format!("{me} first fences {holder}, and starts {name} as soon as that is done");
        }
        if self.supervisor.replica_status(self.now).is_some_and(|own| own.lacks_data()) {
            return format!("{} keeps its vote for {holder}, and has no usable data", self.me());
        }
        let left = self.supervisor.inbound().outlasts_pause(self.now).map(|bound| bound.left);
        self.supervisor.current_pause(self.now).pinned_vote_advice(self.name(), self.me(), holder, left)
    }
}
