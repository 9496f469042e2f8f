//! The primary's side of replication: begins and ends the lead, and takes changes of the in-sync set to the voters.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::{Coverage, Position};

use super::membership::Followers;
use super::promotion::is_admitted;
use crate::config::{Part, ReplicationMode};
use crate::event::{Event, GiveUpReason, RoleReason};
use crate::hooks::Hook;
use crate::lease::Voters;
use crate::lease::in_sync::holder::InSyncHolder;
use crate::lease::in_sync::{InSyncSet, Veto};
use crate::replication::{CopyId, CopyState, Goal, Member, Report};
use crate::resource::{Context, Supervisor};
use crate::time::{Duration, Instant};
use crate::types::{Role, State};

/// The warning about the only in-sync copy waits this long. After a switchover, the old primary is back sooner.
const ONLY_COPY_DELAY: Duration = Duration::from_secs(5);
/// The interval between warnings that only one copy is in sync.
const ONLY_COPY_REPEAT: Duration = Duration::from_secs(60 * 60);

/// The state of a holder whose copy is being promoted or is writable.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) holder: InSyncHolder,
    pub(super) followers: Followers,
    /// The copy was already writable at the beginning, because the daemon or the worker was replaced.
    is_resumed: bool,
    /// The coverage that this promotion continues. `None` if it begins with the first version.
    inherited: Option<Coverage>,
    was_writable: bool,
    /// The resource was running at the last check.
    pub(super) was_running: bool,
    /// When to warn that this is the only in-sync copy, and whether that has happened before.
    only_copy: Option<(Instant, bool)>,
}

impl Lead {
    /// Whether the report shows the copy that was checked, in working order.
    pub(super) fn is_intact(&self, report: &Report) -> bool {
        let works = if self.was_writable { report.state == CopyState::Writable } else { report.state.is_promotable() };
        works && report.copy == Some(self.holder.me().copy)
    }

    /// Whether no short wait is in progress.
    pub(super) fn is_quiet(&self) -> bool {
        self.holder.settled().is_some() && !self.followers.has_missing()
    }
}

impl Supervisor {
    pub(super) fn lead(&self) -> Option<&Lead> {
        self.replicas.as_ref()?.lead.as_ref()
    }

    pub(super) fn lead_mut(&mut self) -> Option<&mut Lead> {
        self.replicas.as_mut()?.lead.as_mut()
    }

    /// Whether a script makes writes wait, and changes the set with `hastmonctl in-sync`.
    pub(super) fn is_set_managed_by_script(&self) -> bool {
        self.is_synchronous() && matches!(self.program().replicated_part(), Some(Part::ReplicatedExec(_)))
    }

    pub(super) fn lead_goal(&self) -> Option<Goal> {
        let mut wait_for = self.lead()?.holder.wait_for();
        if let Some(copies) = wait_for.as_mut().filter(|copies| copies.is_empty())
            && self.replication_mode() == Some(ReplicationMode::Strict)
        {
            // A copy that does not exist never acknowledges.
            copies.push(Member { node: "nobody".into(), copy: CopyId(0) });
        }
        Some(Goal::Lead { epoch: self.epoch()?, wait_for })
    }

    pub(super) fn check_lead(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let machine =
            self.role_machine().filter(|machine| machine.is_active_primary() && self.active_worker().is_some());
        let is_promoting = machine.is_some_and(|machine| machine.base.has_hook(Hook::Start));
        if machine.is_none_or(|machine| machine.base.has_hook(Hook::Stop)) || !self.holds_lease(cx.now) {
            self.replicas.as_mut()?.lead = None;
            return None;
        }
        if self.lead().is_none() {
            return self.begin_lead(cx);
        }
        let is_running = self.state() == Some(State::Run);
        if core::mem::replace(&mut self.lead_mut()?.was_running, is_running) && !is_running {
            let goal = self.lead_goal()?;
            self.order_goal(cx, goal);
        }
        self.commit_set(cx);
        let report = self.replicas.as_ref()?.current_report()?.clone();
        let has_gone_back = self.has_gone_back(&report);
        let lead = self.lead_mut()?;
        if !lead.is_intact(&report) || has_gone_back {
            let was_writable = lead.was_writable;
            if was_writable || !is_promoting {
                self.replicas.as_mut()?.lead = None;
            }
            return was_writable.then(|| self.on_copy_failed(cx, &report));
        }
        lead.was_writable |= report.state == CopyState::Writable;
        if lead.was_writable && lead.holder.is_new() {
            self.propose_first_set(cx.now);
        } else if lead.was_writable && self.replicas.as_ref()?.goal() == self.lead_goal().as_ref() {
            self.maintain_set(cx.now, &report);
        }
        self.warn_of_only_copy(cx)
    }

    fn begin_lead(&mut self, cx: &mut Context<'_>) -> Option<()> {
        let report = self.copy_report()?;
        if report.state == CopyState::Failed && self.state() == Some(State::Run) {
            self.on_copy_failed(cx, &report.clone());
            return None;
        }
        let is_resumed = report.state == CopyState::Writable;
        self.check_copy(cx.now).ok().filter(|()| is_resumed || !self.is_paused())?;
        let holder = InSyncHolder::new(Member { node: self.inbound.me().into(), copy: report.copy? });
        let inherited = self.inherited_coverage(cx.now, report);
        let (followers, replicas) = (Followers::default(), self.replicas.as_mut()?);
        replicas.lead = Some(Lead {
            holder,
            followers,
            is_resumed,
            inherited,
            was_writable: false,
            was_running: false,
            only_copy: None,
        });
        (replicas.knows_peers_set, replicas.rebuild) = (true, None);
        let goal = self.lead_goal()?;
        self.order_goal(cx, goal);
        Some(())
    }

    /// The coverage that is left when this copy is promoted.
    fn inherited_coverage(&self, now: Instant, own: &Report) -> Option<Coverage> {
        if self.runs_by_force() {
            return Some(Coverage::default());
        }
        let set = self.inbound.in_sync().newest().filter(|set| !set.is_retired)?;
        let since = set.coverage.since.min(own.position?);
        if is_admitted(set, self.inbound.me(), own) {
            return Some(Coverage { since, ..set.coverage });
        }
        // A node that appears empty may have the newest data on a disk that is not mounted.
        let has_seen_all = self.recent_copies(now).all(|(_, status)| status.state() != Some(CopyState::Empty));
        has_seen_all.then_some(Coverage { since, lossless_since: None })
    }

    /// Whether a member's data is now behind the floor, for example because a backup was restored during a pause.
    fn has_gone_back(&self, report: &Report) -> bool {
        let is_overruled = self.runs_by_force() && self.lead().is_some_and(|lead| lead.holder.is_new());
        let set = self.inbound.in_sync().newest().filter(|set| set.is_synchronous && !set.is_retired && !is_overruled);
        let offer = report.copy.zip(report.position);
        set.zip(offer)
            .is_some_and(|(set, (copy, at))| set.admits(self.inbound.me(), copy, at.offset) == Err(Veto::BehindFloor))
    }

    /// Reacts to a writable server that has died or hangs. A ready replica is quicker than a crash recovery.
    fn on_copy_failed(&mut self, cx: &mut Context<'_>, report: &Report) {
        if self.is_paused() {
            return;
        }
        let detail = report.detail.clone().unwrap_or_else(|| report.state.to_string());
        let why = format!("the writable copy of the data has failed ({detail})");
        self.kill_after_grace(cx.now);
        if self.quorum().is_some_and(|quorum| quorum.has_standby()) && !self.runs_by_force() {
            self.set_role(cx, Role::Secondary, RoleReason::GaveUp(GiveUpReason::CopyFailed(why)));
        } else {
            self.event(cx, Event::CopyRestart { why: why.clone() });
            self.restart_resource(cx, &why);
        }
    }

    /// Proposes this holder's first version. It keeps the members that can follow at once, so that writes need not wait
    /// for the old primary.
    fn propose_first_set(&mut self, now: Instant) -> Option<()> {
        let lead = self.lead()?;
        let me = lead.holder.me();
        let known = self.inbound.in_sync().newest().filter(|set| {
            set.members.contains(me)
                && !set.is_retired
                && set.is_synchronous == self.is_synchronous()
                && (lead.is_resumed || !self.runs_by_force())
        });
        let all: Vec<Member> =
            known.iter().flat_map(|set| &set.members).filter(|member| *member != me).cloned().collect();
        let old_primary = self.replicas.as_ref()?.last_leader.as_ref().map(|(_, node)| node);
        let can_follow = |member: &&Member| {
            let state = self.recent_status(now, &member.node).and_then(|status| status.state());
            matches!(state, Some(CopyState::Standby | CopyState::Streaming)) && old_primary != Some(&member.node)
        };
        let ready: Vec<Member> = all.iter().filter(can_follow).cloned().collect();
        let needs_one = ready.is_empty() && self.replication_mode() == Some(ReplicationMode::Strict);
        let keeps_all = lead.is_resumed || needs_one || self.is_set_managed_by_script();
        self.propose_set(now, if keeps_all { all } else { ready })
    }

    /// Proposes that the set consist of this copy and `replicas`.
    pub(super) fn propose_set(&mut self, now: Instant, replicas: Vec<Member>) -> Option<()> {
        let (lead, epoch, is_synchronous) = (self.lead()?, self.epoch()?, self.is_synchronous());
        let position @ Position { offset, .. } = self.copy_report()?.position.unwrap_or_default();
        let mut known = self.inbound.in_sync().newest().cloned().unwrap_or_else(|| {
            // A running primary may have lost its record. The clock is ahead of any version that it has used.
            let is_first = !lead.is_resumed && !self.runs_by_force();
            let (epoch, version) = if is_first { (0, 0) } else { (epoch, now.as_nanos()) };
            InSyncSet {
                epoch,
                version,
                members: [lead.holder.me().clone()].into(),
                is_synchronous,
                ..InSyncSet::default()
            }
        });
        if known.floor > offset || !known.members.contains(lead.holder.me()) || known.is_synchronous != is_synchronous {
            known.floor = 0;
        }
        if lead.holder.is_new() {
            known.coverage = lead.inherited.unwrap_or(Coverage { since: position, lossless_since: None });
        }
        known.coverage.lossless_since = known.coverage.lossless_since.or(Some(position)).filter(|_| is_synchronous);
        known.is_synchronous = is_synchronous;
        let set = self.lead_mut()?.holder.propose(&known, epoch, replicas)?;
        let removed = &mut self.replicas.as_mut()?.removed;
        removed.extend(known.members.into_iter().map(|member| (member.node, (now, Duration::ZERO))));
        removed.retain(|node, _| set.member_on(node).is_none() && self.settings.nodes.contains(node));
        self.inbound.learn_set(&set, true);
        Some(())
    }

    /// The voters that commit a change. A forced primary has only itself.
    pub(super) fn set_voters(&self) -> Voters {
        if self.runs_by_force() { Voters::new([self.inbound.me().into()]) } else { self.lease().claim.voters().clone() }
    }

    fn commit_set(&mut self, cx: &mut Context<'_>) -> Option<()> {
        self.lead().filter(|lead| lead.holder.settled().is_none())?;
        let (voters, off) = (self.set_voters(), self.peer_known_off());
        let lead = self.replicas.as_mut()?.lead.as_mut()?;
        lead.holder.on_recorded(self.inbound.me(), self.inbound.in_sync().published()?);
        let is_repeat = lead.is_resumed && lead.holder.committed().is_none();
        let set = lead.holder.try_commit(&voters, off.as_deref())?;
        let nodes: Vec<String> = set.members.iter().map(|member| member.node.clone()).collect();
        let ends_warning = nodes.len() > 1 && lead.only_copy.take().is_some_and(|(_, has_warned)| has_warned);
        (!is_repeat).then(|| self.event(cx, Event::InSyncChanged { nodes, ends_warning }))
    }

    fn warn_of_only_copy(&mut self, cx: &mut Context<'_>) -> Option<()> {
        self.data_nodes().nth(1)?;
        let blocks_writes = self.replication_mode() == Some(ReplicationMode::Strict);
        let lead = self.lead_mut()?;
        let is_alone = lead.holder.committed()?.members.len() == 1 || (blocks_writes && lead.followers.has_missing());
        if !is_alone {
            lead.only_copy = None;
            return None;
        }
        if cx.now >= lead.only_copy.get_or_insert((cx.now + ONLY_COPY_DELAY, false)).0 {
            lead.only_copy = Some((cx.now + ONLY_COPY_REPEAT, true));
            self.event(cx, Event::OnlyCopy { blocks_writes });
        }
        Some(())
    }
}
