//! Starts and stops the worker process: decides which worker starts, with which setup, and how it is asked to exit.
//! `liveness.rs` handles a silent worker, and `exit.rs` handles its exit.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};

use super::{Context, Latest, Process, Supervisor};
use crate::config::Resource;
use crate::daemon::ids::WorkerId;
use crate::event::Event;
use crate::guardian::runner::{LAST_STOP_PAUSE, LAST_STOP_TRIES};
use crate::hooks::{KILL_GRACE, TERM_GRACE};
use crate::lease::Unasked;
use crate::started::Started;
use crate::tenure::assignment::{Assignment, LeasePart};
use crate::time::{Duration, Instant, Told};
use crate::types::Role;

/// At shutdown, at most this many workers are started to stop what a killed worker left running. After that, an
/// operator must check.
pub const MAX_LAST_WORKERS: u32 = 3;
/// Spreads worker IDs over all bits of the seed: 2^64 divided by the golden ratio.
const SEED_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl Supervisor {
    /// Describes the worker's state, unless it is running normally.
    pub(crate) fn worker_is(&self, now: Instant) -> Option<String> {
        match &self.worker {
            Process::None if self.role == Role::Init => None,
            Process::None => Some("no worker runs".to_string()),
            Process::Ending { .. } if self.leaving => Some(self.why_leaving().to_string()),
            Process::Ending { .. } => Some("what the role before has begun is being ended".to_string()),
            Process::Pausing(until) => {
                let why = self.ends.not_started.as_ref().map_or(String::new(), |why| alloc::format!(" ({why})"));
                Some(alloc::format!("the worker is started in {}{why}", Told(until.since(now))))
            }
            Process::Running(_) if self.role != Role::Init && self.tenure().is_none() => {
                Some("the worker has just been started and has not reported".to_string())
            }
            Process::Running(_) => {
                let silent_for = self.stuck_for(now)?;
                Some(alloc::format!("the worker has said nothing for {} s", silent_for.as_secs()))
            }
        }
    }

    /// Starts a worker where there was none. Starts are throttled, except for a primary, for which the operator or the
    /// clients are waiting.
    pub(super) fn start_in_turn(&mut self, cx: &mut Context<'_>) {
        let at = match self.role {
            Role::Secondary | Role::Watchdog => cx.common.pace.starts.join(cx.now),
            Role::Init | Role::Primary => cx.now,
        };
        if at > cx.now {
            self.worker = Process::Pausing(at);
        } else {
            self.start_worker(cx);
        }
    }

    /// Records that the worker now has a process. Its deadlines count from this time.
    pub(crate) fn on_worker_started(&mut self, now: Instant) {
        self.latest.is_started = true;
        self.notice.listen(now);
        self.latest.excused_until = now;
        let ends_by = self.ends_by(now);
        if let Process::Ending { kill_at: Some(kill_at), .. } = &mut self.worker {
            *kill_at = ends_by;
        }
    }

    /// When to kill a worker that is asked to exit at `now`.
    fn ends_by(&self, now: Instant) -> Instant {
        now + end_budget(&self.latest.runs.settings(&self.settings))
    }

    /// The settings with the timeouts that the worker uses. It may still be using a previous script.
    pub(crate) fn script_settings(&self) -> Cow<'_, Resource> {
        self.worker().map_or(Cow::Borrowed(&self.settings), |_| self.latest.runs.settings(&self.settings))
    }

    /// The settings with the script and the voter set that are in effect.
    pub(super) fn settings_for_worker(&self) -> Box<Resource> {
        let mut settings = Box::new(self.started().settings(&self.settings).into_owned());
        if let Some(before) = &self.next.voters {
            settings.nodes = before.iter().map(ToString::to_string).collect();
        }
        settings
    }

    pub(super) fn start_worker(&mut self, cx: &mut Context<'_>) {
        let is_found = matches!(self.role, Role::Primary | Role::Secondary) && !self.leaving;
        if let Some(left) = self.ends.left_running.clone().filter(|left| !is_found || left.exec != *self.program()) {
            self.start_last_worker(cx, left);
            return;
        }
        if self.leaving || (self.role, self.told) == (Role::Init, Role::Init) {
            self.worker = Process::None;
        } else {
            self.run_worker(cx);
        }
    }

    /// Starts the worker for the current role.
    fn run_worker(&mut self, cx: &mut Context<'_>) {
        let role = self.role;
        let changed_from = (self.told != role).then_some(self.told);
        self.told_before = core::mem::replace(&mut self.told, role);
        let id = WorkerId(cx.new_id());
        self.worker = Process::Running(id);
        self.latest = Latest::new(cx.now, self.started(), role == Role::Primary);
        let voters_before = self.voters_of_lease(cx.now);
        let stood_for = self.next.stood_for.as_deref().filter(|_| role == Role::Primary);
        let off = self.partner_off().map(|node| Unasked::Off(node.to_string()));
        let lease = (!self.is_legacy()).then(|| LeasePart {
            grant: self.next.grant.take().filter(|_| role == Role::Primary),
            keep_until: self.lease_until.filter(|_| role == Role::Primary || self.ends.left_running.is_some()),
            promised: self.next.promised,
            voters_before,
            has_held: self.next.has_held && role == Role::Primary,
            force: core::mem::take(&mut self.next.force) && role == Role::Primary,
            seed: cx.common.seed ^ id.0.wrapping_mul(SEED_STEP),
            pause: self.peers.pause().told(cx.now),
            must_stop: self.ends.must_stop,
            unasked: off.or_else(|| stood_for.map(|node| Unasked::Keeps(node.to_string()))),
            counts: self.next.counts.clone(),
            highest: self.next.highest,
        });
        let replaces =
            self.originals.as_ref().filter(|_| role == Role::Primary).and_then(|originals| originals.lost.clone());
        let (resource, in_haste) = (self.settings_for_worker(), lease.is_some());
        let node = self.peers.me().to_string();
        let is_one_of_many = cx.common.has_many();

        let assignment = Assignment {
            node,
            resource,
            role,
            changed_from,
            replaces,
            lease,
            in_haste,
            is_again: false,
            is_one_of_many,
            adopted: self.next.adopted.take(),
        };
        self.begin_tenure(cx, id, assignment);
    }

    /// Starts a cleanup worker for a leftover resource that the next worker, if any, would not detect. The cleanup
    /// worker is a secondary that is asked to exit at once, so it only stops the resource.
    pub(super) fn start_last_worker(&mut self, cx: &mut Context<'_>, left: Started) {
        if self.leaving && self.ends.last_workers >= MAX_LAST_WORKERS {
            self.event(cx, Event::MayStillRun);
            self.ends.stays = true;
            self.worker = Process::None;
            return;
        }
        self.ends.last_workers += 1;
        self.latest = Latest::new(cx.now, left.clone(), false);
        self.told_before = self.told;
        let id = WorkerId(cx.new_id());
        let resource = Box::new(left.settings(&self.settings).into_owned());
        let assignment = Assignment {
            node: self.peers.me().to_string(),
            resource,
            role: Role::Secondary,
            changed_from: None,
            replaces: None,
            lease: None,
            in_haste: !self.is_legacy(),
            is_again: self.ends.stops_in_vain > 0,
            is_one_of_many: false,
            adopted: None,
        };
        self.begin_tenure(cx, id, assignment);
        let has_left = self.leaving && !self.comes_back;
        let more = if has_left { ", and the configuration has the resource no more" } else { "" };
        self.end_last_worker(cx, id, &alloc::format!("an earlier worker has left it running{more}"), false);
    }

    /// Asks a worker to exit that another worker will replace. `successor` is the node for which the lease is reserved.
    pub(super) fn end_worker(&mut self, cx: &mut Context<'_>, reason: &str, successor: Option<String>) {
        if let Process::Running(id) = self.worker {
            self.worker = Process::Ending { id, kill_at: Some(self.ends_by(cx.now)) };
            self.attend(cx, |tenure| tenure.make_way(reason.to_string(), successor));
        }
    }

    /// Asks a worker to exit that has no successor to stop what it leaves running. `goes_on` means that the resource
    /// may keep running because it is paused.
    pub(super) fn end_last_worker(&mut self, cx: &mut Context<'_>, id: WorkerId, reason: &str, goes_on: bool) {
        let kill_at = match self.worker {
            Process::Ending { kill_at, .. } => kill_at,
            _ => Some(self.ends_by(cx.now)),
        };
        self.worker = Process::Ending { id, kill_at };
        self.attend(cx, |tenure| tenure.leave(reason.to_string(), goes_on));
    }
}

/// How long a worker may take to exit: all attempts of `stop` with their `status` checks, then the notification hooks.
pub(super) fn end_budget(settings: &Resource) -> Duration {
    let grace = TERM_GRACE + KILL_GRACE;
    let stop = settings.longest_stop() + settings.status_timeout + grace * 2 + LAST_STOP_PAUSE;
    stop * LAST_STOP_TRIES + (settings.hook_timeout + grace) * 2
}
