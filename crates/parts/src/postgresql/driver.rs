//! Moves this node's copy towards its goal. Each step begins with the actual state of the files and processes.

use std::time::Duration;

use hastmon_replica::{CopyId, CopyState, Goal, Rebuild, Report};

use super::cluster::Cluster;
use super::compare::Method;
use super::control::{self, Control};
use super::follow::Follower;
use super::instance::Instance;
use super::launch::{self, Launcher};
use super::processes::{self, Phase, Postmaster};
use super::rebuild::{self, Mark, Rebuilder};
use super::running::Running;
use super::settings::{self, Replication, Source};
use super::unchanged::Unchanged;
use super::{check, files};

/// Recovery that stays in one WAL segment for this long is waiting for WAL that it does not have.
const RECOVERY_STALL: Duration = Duration::from_secs(30);

/// The state kept between steps. All of it can be found out again.
pub(super) struct Driver {
    instance: Instance,
    cluster: Cluster,
    launcher: Launcher,
    rebuilder: Rebuilder,
    follower: Option<Follower>,
    running: Option<Running>,
    recovery: Unchanged<Option<String>>,
    copy: Option<CopyId>,
    control: Option<Control>,
    last: Report,
}

impl Driver {
    pub(super) fn new(instance: Instance, cluster: Cluster) -> Self {
        Self {
            instance,
            cluster,
            launcher: Launcher::default(),
            rebuilder: Rebuilder::default(),
            follower: None,
            running: None,
            recovery: Unchanged::default(),
            copy: None,
            control: None,
            last: Report::default(),
        }
    }

    /// Takes one step as the server's user.
    pub(super) fn step(&mut self, goal: &Goal) -> Result<Report, String> {
        let account = self.instance.account.clone();
        self.instance.create_directories(matches!(goal, Goal::Follow { .. }))?;
        (self.copy, self.control) = (None, None);
        let found = account.act(|| self.advance(goal)).unwrap_or_else(|why| report(CopyState::Failed, why));
        let database = self.control.map(|control| control.database.to_string());
        self.last = Report { copy: self.copy, database, ..found };
        Ok(self.last.clone())
    }

    fn advance(&mut self, goal: &Goal) -> Result<Report, String> {
        let has_child = self.launcher.has_child();
        if let Some(progress) = self.rebuilder.progress(&self.instance)? {
            if *goal == Goal::Stop {
                rebuild::abort(&self.instance)?;
            }
            return Ok(report(CopyState::Preparing, progress));
        }
        // In this order, a server that has just shut down is seen with its final position.
        let postmaster = Postmaster::find(&self.instance);
        self.identify(goal)?;
        if let Some(postmaster) = postmaster.as_ref().filter(|_| processes::may_write(&self.instance)) {
            self.follower = None;
            return self.on_writable(goal, postmaster);
        }
        // In the role init, an operator may run the server by hand.
        if *goal == Goal::Stop && !postmaster.as_ref().is_some_and(|postmaster| postmaster.is_foreign) {
            self.rebuilder.forget_failures();
            if !self.launcher.stop(&self.instance)? || postmaster.is_some() {
                return Ok(report(CopyState::Preparing, "shutting down"));
            }
        }
        if let Some(report) = self.rebuild_if_planned(goal)? {
            return Ok(report);
        }
        match (self.control, postmaster) {
            (None, _) => self.on_empty(goal),
            (Some(control), Some(postmaster)) => self.on_standby(goal, control, &postmaster),
            (Some(_), None) if has_child && self.running.is_none() && may_act(goal) => {
                Ok(report(CopyState::Preparing, "starting"))
            }
            (Some(control), None) => self.on_down(goal, control),
        }
    }

    /// Finds out which database and copy the directory holds.
    fn identify(&mut self, goal: &Goal) -> Result<(), String> {
        let Some(control) = Control::read(&self.instance) else { return Ok(()) };
        match Mark::unfinished(&self.instance) {
            Some(mark) if mark.database == control.database.to_string() => return Ok(()),
            // An operator has replaced the remains of the rebuild with another database.
            Some(_) => files::remove(&self.instance.rebuilding_mark())?,
            None => {}
        }
        self.control = Some(control);
        self.copy = control::copy_id(&self.instance, &self.cluster.node, !matches!(goal, Goal::Observe | Goal::Stop))?;
        Ok(())
    }

    /// Tracks the goal's primary, and carries out a planned rebuild as far as the goal allows.
    fn rebuild_if_planned(&mut self, goal: &Goal) -> Result<Option<Report>, String> {
        let (instance, node, known) = (&self.instance, self.cluster.node.as_str(), self.follower.take());
        let Goal::Follow { primary, rebuild } = goal else { return Ok(None) };
        if let Some(database) = &primary.database
            && let Err(why) = rebuild::refuse_other_database(instance, self.control, &primary.member.node, database)
        {
            self.launcher.stop(instance)?;
            return Err(why);
        }
        if self.control.is_none() {
            check::contents(instance)?;
        }
        settings::write_password(instance, &self.cluster.password)?;
        let known = known.filter(|known| known.primary == *primary && known.copy == self.copy);
        let follower = self.follower.insert(known.unwrap_or_else(|| Follower::new(instance, node, primary, self.copy)));
        if *rebuild == Rebuild::Forbidden || !self.rebuilder.is_due() {
            return Ok(None);
        }
        let is_requested = self.copy.map(Rebuild::Replace) == Some(*rebuild);
        if follower.plan.is_none() && (is_requested || self.control.is_none()) {
            follower.examine(instance, || None, None);
        }
        let Some(plan) = follower.plan.clone() else {
            let waiting = || follower.problem.clone().unwrap_or_else(|| "preparing a new clone".to_owned());
            return Ok(is_requested.then(|| report(CopyState::Preparing, waiting())));
        };
        let reason = follower.problem.clone().filter(|_| !is_requested && self.control.is_some());
        self.running = None;
        if self.launcher.stop(instance)? {
            let method = if is_requested { Method::Clone } else { plan.method };
            self.rebuilder.start(instance, (node, primary), method, &plan.comparison)?;
            (self.follower, self.copy) = (None, None);
        }
        Ok(Some(report(CopyState::Preparing, reason.unwrap_or_else(|| "preparing a new clone".to_owned()))))
    }

    fn on_empty(&mut self, goal: &Goal) -> Result<Report, String> {
        check::contents(&self.instance)?;
        // The directory may have been emptied under a running server.
        if self.running.take().is_some() && may_act(goal) {
            launch::kill_remains(&self.instance)?;
        }
        let failure = || self.instance.rebuilding_mark().exists().then(|| rebuild::failure(&self.instance));
        let detail = self.follower.as_ref().and_then(|follower| follower.problem.clone()).or_else(failure);
        Ok(Report { state: CopyState::Empty, detail, ..Report::default() })
    }

    fn on_down(&mut self, goal: &Goal, control: Control) -> Result<Report, String> {
        (self.running, self.recovery) = (None, Unchanged::default());
        let instance = &self.instance;
        let down = Report { state: CopyState::Down, position: control.final_position(), ..Report::default() };
        if !may_act(goal) {
            return Ok(down);
        }
        check::startable(instance)?;
        let failure = self.launcher.failure(instance);
        if let Some(follower) = self.follower.as_mut().filter(|_| failure.is_some()) {
            // Most causes, such as a wrong setting, are no reason to touch the data.
            let rewound = Mark::unproven(instance).filter(|mark| mark.method == Method::Rewind);
            let otherwise = rewound.map(|_| (Method::Clone, "it does not start after a rewind"));
            follower.examine(instance, || Some(control.least_position(instance)), otherwise);
        }
        if !self.launcher.is_due() || !launch::kill_remains(instance)? {
            return failure.map_or(Ok(down), Err);
        }
        // A backup that was restored over the old files has brought back the old ID.
        if failure.is_none() && instance.data.join("backup_label").exists() && Mark::unproven(instance).is_none() {
            files::remove(&control::copy_file(instance))?;
            (self.copy, self.follower) = (None, None);
        }
        let source = self.follower.as_ref().map_or_else(Source::default, |follower| follower.source(instance));
        self.launcher.start(instance, source)?;
        failure.map_or(Ok(Report { position: down.position, ..report(CopyState::Preparing, "starting") }), Err)
    }

    fn on_writable(&mut self, goal: &Goal, postmaster: &Postmaster) -> Result<Report, String> {
        if postmaster.is_foreign {
            return on_foreign(goal);
        }
        if postmaster.phase != Phase::Ready {
            return Ok(report(CopyState::Preparing, "shutting down"));
        }
        self.launcher.on_ready(true);
        let running = running(&mut self.running, postmaster, true);
        let mut report = running.as_primary((&self.instance, postmaster), goal, &self.last)?;
        if let (Goal::Lead { .. }, CopyState::Writable, Some(copy)) = (goal, report.state, self.copy) {
            running.upkeep.step(&self.instance, &self.cluster, postmaster, copy);
            report.detail = running.upkeep.problem.clone().or(report.detail);
        }
        Ok(Report { port: postmaster.port, ..report })
    }

    fn on_standby(&mut self, goal: &Goal, control: Control, postmaster: &Postmaster) -> Result<Report, String> {
        if postmaster.is_foreign || postmaster.phase == Phase::Stopping {
            if may_act(goal) {
                self.launcher.stop(&self.instance)?;
            }
            return if postmaster.is_foreign {
                on_foreign(goal)
            } else {
                Ok(report(CopyState::Preparing, "shutting down"))
            };
        }
        if postmaster.phase == Phase::Starting {
            return self.on_recovering(control, postmaster);
        }
        self.launcher.on_ready(false);
        let running = running(&mut self.running, postmaster, false);
        let mut report =
            running.as_standby((&self.instance, postmaster), may_act(goal), self.follower.as_mut(), &self.last)?;
        if let Some(copy) = self.copy.filter(|_| may_act(goal)) {
            running.upkeep.step(&self.instance, &self.cluster, postmaster, copy);
            report.detail = report.detail.or_else(|| running.upkeep.problem.clone());
            if report.state == CopyState::Streaming {
                Mark::prove(&self.instance)?;
                self.rebuilder.forget_failures();
            }
            if running.upkeep.ignores_reloads {
                (report.state, report.detail) = (CopyState::Failed, running.upkeep.problem.clone());
            }
        }
        Ok(Report { port: postmaster.port, ..report })
    }

    /// Recovery may take any time, as long as it makes progress.
    fn on_recovering(&mut self, control: Control, postmaster: &Postmaster) -> Result<Report, String> {
        let instance = &self.instance;
        let segment = processes::recovering_segment(instance);
        let is_stalled = self.recovery.age(segment.clone()) > RECOVERY_STALL && segment.is_some();
        if let Some(follower) = &mut self.follower {
            Replication::standby(follower.source(instance), is_stalled).apply(instance, postmaster, true)?;
            if is_stalled {
                let otherwise = Some((Method::Rewind, "its recovery makes no progress"));
                follower.examine(instance, || Some(control.least_position(instance)), otherwise);
            }
        }
        let detail = match segment {
            Some(at) if is_stalled => {
                format!("recovery is stuck at WAL segment {at}: see {}", instance.log_file().display())
            }
            Some(at) => format!("recovering, at WAL segment {at}"),
            None => "starting".to_owned(),
        };
        Ok(Report { position: control.final_position(), ..report(CopyState::Preparing, detail) })
    }
}

/// The state kept for this server in this role.
fn running<'a>(known: &'a mut Option<Running>, postmaster: &Postmaster, is_promoted: bool) -> &'a mut Running {
    known.take_if(|known| !known.session.is_for(postmaster, is_promoted));
    known.get_or_insert_with(|| Running::new(postmaster, is_promoted))
}

/// A server without hastmon's settings can neither lead nor be promoted.
fn on_foreign(goal: &Goal) -> Result<Report, String> {
    let why = "the server was not started by hastmon, and needs a restart";
    if matches!(goal, Goal::Lead { .. }) { Err(why.to_owned()) } else { Ok(report(CopyState::Preparing, why)) }
}

/// Whether the goal asks for a running standby.
const fn may_act(goal: &Goal) -> bool {
    matches!(goal, Goal::Standby | Goal::Follow { .. })
}

pub(super) fn report(state: CopyState, detail: impl Into<String>) -> Report {
    Report { state, detail: Some(detail.into()), ..Report::default() }
}
