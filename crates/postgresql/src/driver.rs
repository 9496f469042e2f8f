//! Moves this node's copy towards its goal. Each step observes the files and processes, lets `decide` choose, and acts.

use std::path::PathBuf;
use std::time::Duration;

use hastmon_part::server::idle::Idle;
use hastmon_part::server::listening::NonlocalBind;
use hastmon_part::server::write_counter::{WriteCounter, fork_from_primary};
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::kept::KeptData;
use hastmon_part::unchanged::Unchanged;
use hastmon_replica::{
    Ancestry, Approval, ClientWrites, CopyId, CopyState, Diagnosis, Evidence, Facts, Finding, Goal, Ground, Origin,
    Position, Rebuild, Refusal, Remedy, Report, Topic, Veto,
};
use hastmon_sys::account::Account;

use super::archive::archiver::Archiver;
use super::archive::backlog;
use super::checkpoint::EarlyCheckpoint;
use super::cluster::Cluster;
use super::compare::Comparison;
use super::damage::Trace;
use super::decide::{Access, Clearance, Observed, Server, Step, Trouble, access, decide, may_act, needed_rebuild};
use super::directory::{Data, Directory};
use super::files::DISKS;
use super::follow::Follower;
use super::hold::Hold;
use super::instance::Instance;
use super::launch::{self, Launcher};
use super::local_wal::LocalWal;
use super::need::{CONFLICT, Method};
use super::origin::LastRole;
use super::processes::{self, Postmaster};
use super::rebuild::{self, Mark, Rebuilder};
use super::repair::Repair;
use super::running::{Running, repeat};
use super::settings::{self, Replication, Source};
use super::side::Marks;
use super::slots::{self, Slots};
use super::unmanaged::{self, Unmanaged};
use super::{check, client_writes, control, debian, files, listen, migrate, mounts, promotion, sorting, unlogged};

/// Recovery that stays in one WAL segment for this long, and does not read it, is waiting for WAL that it does not have.
const RECOVERY_STALL: Duration = Duration::from_secs(30);
/// Damaged data is replaced once it has looked the same for this long. A repair or an administrator may be at work.
const DAMAGE_TIME: Duration = Duration::from_secs(3);

/// The state kept between steps. All of it can be found out again.
pub(super) struct Driver {
    instance: Instance,
    cluster: Cluster,
    launcher: Launcher,
    rebuilder: Rebuilder,
    follower: Option<Follower>,
    running: Option<Running>,
    recovery: Unchanged<Option<String>>,
    damage: Unchanged<Option<String>>,
    repair: Repair,
    kept: KeptData,
    archiver: Archiver,
    slots: Slots,
    unmanaged: Unmanaged,
    disk: DiskWatch,
    checkpoint: EarlyCheckpoint,
    idle: Idle,
    writes: WriteCounter,
    /// The end of the data whose unlogged tables may be emptied. It spares a repeated start a second confirmation.
    approved_start: Option<Position>,
    /// The data that this step has found.
    data: Option<Data>,
    last: Report,
    has_drop_ins: bool,
    /// The last step wanted to start the server, or has found one that does not listen yet.
    is_starting: bool,
    /// Lets that server listen on the floating addresses. Only root can get it, so a start waits for the next step.
    permit: Option<NonlocalBind>,
    /// The Unix socket that this step has found.
    socket: Option<PathBuf>,
    /// The migration has succeeded, with the data in place.
    is_migrated: bool,
}

impl Driver {
    pub(super) fn new(instance: Instance, cluster: Cluster, disk: DiskWatch) -> Self {
        Self {
            kept: instance.kept(),
            instance,
            cluster,
            launcher: Launcher::default(),
            rebuilder: Rebuilder::default(),
            follower: None,
            running: None,
            recovery: Unchanged::default(),
            damage: Unchanged::default(),
            repair: Repair::default(),
            archiver: Archiver::default(),
            slots: Slots::default(),
            unmanaged: Unmanaged::default(),
            disk,
            checkpoint: EarlyCheckpoint::default(),
            idle: Idle::default(),
            writes: WriteCounter::default(),
            approved_start: None,
            data: None,
            last: Report::default(),
            has_drop_ins: false,
            is_starting: false,
            permit: None,
            socket: None,
            is_migrated: false,
        }
    }

    /// Takes one step as the server's user.
    pub(super) fn step(&mut self, goal: &Goal, evidence: &Evidence) -> Result<Report, Diagnosis> {
        let account = self.instance.account.clone();
        if !std::mem::take(&mut self.is_starting) {
            self.permit = None;
        } else if self.permit.is_none() {
            // The start itself reports an invalid configuration.
            let added = account.act(|| listen::write(&self.instance, &self.cluster.expected)).unwrap_or_default();
            self.permit = Some(NonlocalBind::allow(&added));
        }
        let Cluster { resource, node, .. } = &self.cluster;
        let marks = account.act(|| Ok(self.instance.marks()))?;
        let hold = Hold::of(&marks);
        let progress = hold.as_ref().map(|hold| hold.describe(resource, node));
        let (goal, known) = match access(goal, &marks) {
            Access::Pursue(goal) => (goal, Ok(())),
            Access::Held => {
                (self.running, self.last) = Default::default();
                return Ok(Report {
                    state: CopyState::Preparing,
                    detail: progress,
                    is_held: true,
                    ..Report::default()
                });
            }
            Access::Detached => {
                let undo = Remedy::on("To take it back", node, format!("hastmonctl postgresql undo {resource}"));
                return Err(Diagnosis::new("the server is detached", [undo]));
            }
            Access::Unknown(why) => (goal, Err(why)),
        };
        if !std::mem::replace(&mut self.has_drop_ins, true) && debian::has_systemd() {
            debian::begin_drop_ins(self.instance.clone(), self.cluster.resource.clone());
        }
        self.instance.create_directories(matches!(goal, Goal::Follow { .. }))?;
        self.data = None;
        let found = account.act(|| {
            let Instance { data, side, .. } = &self.instance;
            let mut watched = vec![data.clone(), side.clone(), data.join("global"), data.join("pg_replslot")];
            // A write calls for a step only if the reported positions limit what a failover may lose.
            watched.extend((!self.cluster.is_synchronous).then(|| data.join("pg_wal")));
            self.idle.begin_step(&watched);
            // A promotion may be announced during the step.
            let found = (!self.is_being_promoted(goal))
                .then(|| known.and_then(|()| self.advance(goal, evidence)).unwrap_or_else(failed));
            let Some(found) = found.filter(|_| !self.is_being_promoted(goal)) else {
                return Ok(repeat(&self.last, "being promoted".to_owned()));
            };
            if may_act(goal) && matches!(found.state, CopyState::Failed | CopyState::Empty) {
                self.repair.step(&self.instance, Postmaster::find(&self.instance).is_none());
            }
            let mut found = self.describe_data(found);
            let is_writable = found.state == CopyState::Writable;
            found.veto =
                sorting::differs(&self.instance, is_writable, evidence.sorts_differently).then(Veto::other_sorting);
            Ok(self.count_writes(found, evidence))
        });
        self.last = found.unwrap_or_else(failed);
        Ok(Report { is_held: hold.is_some(), detail: progress.or(self.last.detail.clone()), ..self.last.clone() })
    }

    /// The socket and the user of the running server, at which tunnels end.
    pub(super) fn take_exit(&mut self) -> Option<(PathBuf, Account)> {
        Some((self.socket.take()?, self.instance.account.clone()))
    }

    /// Whether the server has the settings, the role and the access rules that it is going to get.
    pub(super) fn is_prepared(&self) -> bool {
        self.running.as_ref().is_none_or(|running| running.upkeep.has_run || !running.gets_upkeep)
    }

    /// Whether the last step has found the control file of a running primary.
    pub(super) fn is_in_production(&self) -> bool {
        self.data.is_some_and(|data| data.control.is_in_production())
    }

    /// Whether another step would find the same as the last one, except for offsets.
    pub(super) fn is_idle(&self) -> bool {
        self.idle.lasts()
    }

    fn is_being_promoted(&self, goal: &Goal) -> bool {
        matches!(goal, Goal::Lead { .. })
            && self.last.state != CopyState::Writable
            && promotion::is_announced(&self.instance)
    }

    fn advance(&mut self, goal: &Goal, evidence: &Evidence) -> Result<Report, String> {
        let has_child = self.launcher.has_child(&self.instance);
        let is_launched = has_child && self.running.is_none();
        if let Some(progress) = self.rebuilder.progress(&self.instance)? {
            if *goal == Goal::Stop {
                self.rebuilder.abort(&self.instance)?;
            }
            return Ok(Report {
                progress: super::rebuild::amount(&progress),
                ..report(CopyState::Preparing, progress)
            });
        }
        // A failure must not keep the server from being observed or stopped.
        let migrated = if self.is_migrated { Ok(()) } else { migrate::run(&self.instance, &self.cluster.node) };
        // In this order, a server that has just shut down is seen with its final position.
        let postmaster = Postmaster::find(&self.instance);
        self.disk.set_running(DISKS, &self.instance.data, postmaster.as_ref().is_some_and(|found| !found.is_foreign));
        self.socket = postmaster.as_ref().and_then(|found| found.socket.clone());
        // The server opens its Unix socket after its ports, and both may be long after it has written its pid.
        self.is_starting = has_child && self.permit.is_some() && self.socket.is_none();
        let may_change = !matches!(goal, Goal::Observe | Goal::Stop);
        let (marks, directory) = Directory::read(&self.instance, &self.cluster.node, may_change, postmaster.is_none());
        let mut seen = Observed::new(classify(&self.instance, postmaster.as_ref(), is_launched));
        let directory = match directory {
            Err(why) if decide(goal, &seen, evidence).0 == Step::Stop => {
                return self.launcher.stop(&self.instance, postmaster.as_ref()).and(Err(why));
            }
            found => found?,
        };
        if let (Directory::Remains(mark), None) = (&directory, &postmaster)
            && self.rebuilder.resume(&self.instance, mark)?
        {
            return Ok(report(CopyState::Preparing, "finishing the rebuild"));
        }
        self.data = directory.data();
        self.is_migrated = migrated.is_ok() && (self.is_migrated || self.data.is_some());
        (seen.has_data, seen.is_new) = (self.data.is_some(), marks.managed.get()?.is_none());
        seen.is_damaged = matches!(directory, Directory::Damaged(_));
        self.observe_clearance(goal, postmaster.as_ref(), &mut seen);
        self.observe_primary(goal, (&directory, &marks), &mut seen)?;
        self.slots.primary_has_none = evidence.primary_has_no_slots;
        let evidence = &self.writes.add_count(goal, self.data.and_then(|data| data.copy), evidence);
        let (step, refused) = decide(goal, &seen, evidence);
        let mut report = self.act(step, goal, (&seen, &marks, &directory), postmaster.as_ref()).unwrap_or_else(failed);
        report.warn(migrated.err().map(Finding::unsaved_record));
        if self.data.is_some() && may_change {
            self.archiver.step(&self.instance, &mut report, evidence.unarchived_from);
        }
        if let Some(postmaster) = &postmaster {
            let is_done = self.checkpoint.step(&self.instance, postmaster, evidence.wants_checkpoint);
            report.needs_checkpoint =
                report.state == CopyState::Writable && (!is_done || slots::has_new(&self.instance));
            let writer = self.data.and_then(|data| data.copy).filter(|_| report.state == CopyState::Writable);
            report.has_no_slots = writer.is_some_and(|copy| slots::has_only_own(&self.instance, &self.cluster, copy));
            if !evidence.wants_checkpoint
                && let Some(running) = &self.running
                && let Some(mut pids) = running.idle_processes(&report, self.cluster.peers.len())
            {
                pids.push(postmaster.pid.as_raw_pid());
                self.idle.enter(&pids);
            }
        }
        Ok(self.describe_obstacles(report, &directory, refused))
    }

    /// Adds why the copy does not work and is not rebuilt. The server's own error comes first.
    fn describe_obstacles(&self, mut report: Report, directory: &Directory, refused: Option<Refusal>) -> Report {
        let follower = self.follower.as_ref();
        if let Directory::Damaged(damage) = directory
            && report.approved.is_none()
        {
            // Only a finished stop reports damaged data as empty, and the daemon waits for that stop.
            let state = if report.state == CopyState::Empty { CopyState::Down } else { CopyState::Failed };
            report = Report { state, copy: Some(damage.id), ..failed(damage.why.clone()) };
        }
        let is_failed = report.state == CopyState::Failed;
        let obstacle = match refused {
            Some(refusal @ Refusal::Unrelated) => {
                let (resource, node) = (&self.cluster.resource, &self.cluster.node);
                let upgrade = format!("hastmonctl postgresql upgrade {resource} DIRECTORY");
                let mut diagnosis = refusal.explain(resource, node);
                diagnosis.remedies.push(Remedy::Advice("But if the primary was upgraded:".into(), Some(upgrade)));
                Some(diagnosis)
            }
            Some(refusal) if refusal.needs_operator() || report.detail.is_none() => {
                Some(refusal.explain(&self.cluster.resource, &self.cluster.node))
            }
            _ if is_failed && self.running.is_none() => {
                follower.and_then(|follower| follower.problem.clone()).map(Diagnosis::from)
            }
            _ => None,
        };
        if let Some(obstacle) = obstacle {
            report.detail = Some(match report.detail.take() {
                Some(error) if is_failed && obstacle.remedies.is_empty() => {
                    Diagnosis { remedies: error.remedies, ..obstacle.after(&error.text) }
                }
                Some(error) if is_failed => obstacle.after(&error.text),
                _ => obstacle,
            });
        }
        if refused.is_some() {
            (report.refused, report.copy) = (refused, directory.id());
        }
        // With `replication strict`, the last standby leaves the in-sync set only if it is diverged or has no usable data.
        if is_failed && refused == Some(Refusal::Member) && follower.is_some_and(|follower| follower.plan.is_some()) {
            report.state = CopyState::Empty;
        }
        report
    }

    /// Adds whether a running server may be taken over, or a stopped one started.
    fn observe_clearance(&mut self, goal: &Goal, postmaster: Option<&Postmaster>, seen: &mut Observed) {
        seen.clearance = match (postmaster, self.data) {
            _ if !may_act(goal) => return,
            (Some(found), _) if seen.awaits_takeover() => self.unmanaged.of_running(&self.instance, found, goal),
            (None, Some(data)) if seen.server == Server::Down => {
                self.clearance_to_start(data, seen.is_new).unwrap_or_else(Clearance::Blocked)
            }
            _ => return,
        };
        let may_start = postmaster.is_none() && matches!(seen.clearance, Clearance::Given { .. });
        self.is_starting = may_start && self.launcher.prepare(&self.instance);
        seen.is_start_due = self.is_starting && self.permit.is_some();
    }

    fn clearance_to_start(&mut self, data: Data, is_new: bool) -> Result<Clearance, String> {
        check::startable(&self.instance)?;
        if is_new && data.role.is_writer() && !self.unmanaged.may_start(&self.instance)? {
            return Ok(Clearance::Pending("examining the stopped server"));
        }
        // Unlogged rows that were written under hastmon are outside its promise, so no failover waits for an operator.
        let is_takeover = matches!(data.role, LastRole::OutsidePrimary | LastRole::FileCopy)
            && self.approved_start != data.control.final_position();
        Ok(Clearance::Given { loses_rows: is_takeover && unlogged::survive_restart(&self.instance, data.control) })
    }

    /// Tracks the goal's primary, and adds what the comparison with it has found.
    fn observe_primary(
        &mut self,
        goal: &Goal,
        (directory, marks): (&Directory, &Marks),
        seen: &mut Observed,
    ) -> Result<(), String> {
        let damage = if let Directory::Damaged(damage) = directory { Some(damage.why.clone()) } else { None };
        let damage_age = self.damage.age(damage);
        let (instance, data, mut known) = (&self.instance, self.data, self.follower.take());
        let Goal::Follow { primary, rebuild } = goal else { return Ok(()) };
        if matches!(seen.server, Server::Primary(_) | Server::ForeignPrimary) {
            return Ok(());
        }
        settings::write_password(instance, &self.cluster.password)?;
        let (has_left_set, is_ordered) =
            (*rebuild != Rebuild::Forbidden, directory.id().map(Rebuild::Replace) == Some(*rebuild));
        self.rebuilder.set_order(if let Rebuild::Replace(copy) = rebuild { Some(*copy) } else { None });
        let known = known.take_if(|known| known.continues(primary, data, is_ordered));
        let new = || Follower::new(marks, &self.cluster.node, primary, data, is_ordered);
        let follower = self.follower.insert(known.unwrap_or_else(new));
        let (rebuilt, is_repaired) = (Mark::unproven(marks), self.repair.has_run());
        let keeps_exiting = data.is_some() && seen.server == Server::Down && self.launcher.has_failed();
        let trouble = match directory {
            Directory::Empty => Some(Trouble::Empty),
            Directory::Remains(mark) => Some(Trouble::Remains(mark.next_method(primary.member.copy))),
            Directory::Damaged(_) => (damage_age > DAMAGE_TIME && is_repaired).then_some(Trouble::Damaged),
            Directory::Data(_) => keeps_exiting.then_some(Trouble::KeepsExiting {
                rebuilt: rebuilt.as_ref(),
                cannot_recover: self.launcher.cannot_recover() && is_repaired,
            }),
        };
        let facts = Facts { has_left_set, is_ordered, ..Facts::default() };
        let need = needed_rebuild(trouble, &facts).filter(|_| self.rebuilder.is_due());
        if need.is_some() || keeps_exiting {
            follower.examine(instance, directory.least_end(), need);
        }
        let plan = follower.plan.as_ref().filter(|_| self.rebuilder.is_due());
        seen.planned = plan.map(|plan| plan.method);
        seen.facts = directory.facts(instance, primary, plan, facts)?;
        Ok(())
    }

    fn act(
        &mut self,
        step: Step,
        goal: &Goal,
        (seen, marks, directory): (&Observed, &Marks, &Directory),
        postmaster: Option<&Postmaster>,
    ) -> Result<Report, String> {
        let waiting = |detail: &str| Ok(report(CopyState::Preparing, detail));
        let down = self.data.filter(|_| seen.server == Server::Down).map(|data| self.on_down(data));
        match (step, self.data, postmaster) {
            (Step::TakeOver, ..) => unmanaged::carry_out(&self.instance).and_then(|()| on_foreign(goal)),
            (Step::AwaitClearance, ..) => match &seen.clearance {
                Clearance::Blocked(why) => Err(why.clone()),
                Clearance::Pending(what) if down.is_none() => waiting(what),
                _ => Ok(down.unwrap_or_default()),
            },
            (Step::KeepUnlogged(refusal), ..) => Ok(unlogged::refused(refusal, &self.cluster, down.is_none())),
            (Step::AwaitRetry, ..) => self.launcher.failure(&self.instance).map_or(Ok(down.unwrap_or_default()), Err),
            (Step::RunPrimary, _, Some(postmaster)) => self.run_primary(goal, marks, postmaster),
            (Step::RunStandby, Some(data), Some(postmaster)) => self.run_standby(goal, data, postmaster),
            (Step::AwaitRecovery, Some(data), Some(postmaster)) => self.await_recovery(goal, (data, marks), postmaster),
            (Step::Start(approval), Some(data), _) => self.start(data, marks, approval),
            (Step::Rebuild(approval), ..) => self.rebuild(approval, directory, postmaster),
            (Step::Stop, ..) => {
                if *goal == Goal::Stop {
                    self.rebuilder.forget_failures();
                }
                let is_down = self.launcher.stop(&self.instance, postmaster)? && postmaster.is_none();
                if is_down {
                    self.act(Step::ReportDown, goal, (seen, marks, directory), None)
                } else {
                    waiting("shutting down")
                }
            }
            (Step::StopForeign, ..) => self.launcher.stop(&self.instance, postmaster).and_then(|_| on_foreign(goal)),
            (Step::Reject, ..) => self
                .launcher
                .stop(&self.instance, postmaster)
                .map(|_| Report { state: CopyState::Failed, ..Report::default() }),
            (Step::AwaitPlan, ..) => waiting(&self.rebuild_reason()),
            (Step::AwaitStart, ..) => waiting("starting"),
            (Step::AwaitShutdown, ..) => waiting("shutting down"),
            (Step::ReportForeign, ..) => on_foreign(goal),
            (Step::ReportDamage, ..) => Ok(Report { state: CopyState::Failed, ..Report::default() }),
            (_, Some(data), _) => Ok(self.on_down(data)),
            (_, None, _) => self.on_empty(goal, marks),
        }
    }

    /// Completes a report with the identity and history of the data, and with the kept data.
    fn describe_data(&mut self, mut report: Report) -> Report {
        report.kept = self.kept.maintain();
        report.kept.extend(self.archiver.kept(&self.instance));
        let Some(data) = self.data else { return report };
        (report.copy, report.database) = (data.copy, Some(data.control.database.to_string()));
        let Some(position) = report.position else { return report };
        let is_still = matches!(report.state, CopyState::Standby | CopyState::Diverged);
        let key = |of: &Report| {
            (of.copy, of.state, of.position.map(|at| if is_still { at } else { Position { offset: 0, ..at } }))
        };
        let ancestry = if key(&report) == key(&self.last) && !self.last.ancestry.branches.is_empty() {
            self.last.ancestry.clone()
        } else {
            // An empty ancestry is an unknown one.
            LocalWal::find(&self.instance).ancestry(position, is_still).unwrap_or_default()
        };
        Report { ancestry: Ancestry { origin: data.role.origin(), ..ancestry }, ..report }
    }

    /// Adds what clients have written since the fork, during a dispute.
    fn count_writes(&mut self, mut report: Report, evidence: &Evidence) -> Report {
        let plan = self.follower.as_ref().and_then(|follower| follower.plan.as_ref());
        let is_exact = plan.is_none_or(|plan| plan.comparison.is_exact && report.position == Some(plan.end));
        // The comparison tells only the last shared timeline from another with its number. The ancestries tell all.
        let fork = plan.map(|plan| plan.fork.offset.min(fork_from_primary(&report, evidence).unwrap_or(u64::MAX)));
        self.writes.complete(&mut report, fork, evidence, || {
            let instance = self.instance.clone();
            move |range| {
                let found = client_writes::count(&instance, range)?;
                Ok(ClientWrites { is_complete: found.is_complete && is_exact, ..found })
            }
        });
        report
    }

    fn rebuild_reason(&self) -> String {
        let problem = self.follower.as_ref().and_then(|follower| follower.problem.clone());
        problem.unwrap_or_else(|| "preparing a new clone".to_owned())
    }

    fn rebuild(
        &mut self,
        approval: Approval,
        directory: &Directory,
        postmaster: Option<&Postmaster>,
    ) -> Result<Report, String> {
        let mut report = report(CopyState::Preparing, self.rebuild_reason());
        self.running = None;
        if self.launcher.stop(&self.instance, postmaster)?
            && let Some(Follower { primary, plan: Some(plan), .. }) = self.follower.take()
        {
            match settle_backlog(&self.instance, directory, &plan.comparison) {
                // Unreadable WAL must not prevent a clone that keeps the old data or was ordered.
                Err(why) if plan.method == Method::Clone && (approval.keeps || approval.ground == Ground::Ordered) => {
                    eprintln!("WAL that is not archived yet may stay out of the archive: {why}");
                }
                result => result?,
            }
            self.rebuilder.start(&self.instance, (&self.cluster.node, &primary), plan, approval)?;
            (self.data, report.approved) = (None, Some((approval.act, approval.ground)));
        }
        Ok(report)
    }

    fn on_empty(&mut self, goal: &Goal, marks: &Marks) -> Result<Report, String> {
        // The directory may have been emptied under a running server.
        if self.running.take().is_some() && may_act(goal) {
            launch::kill_remains(&self.instance)?;
        }
        let failure = || marks.rebuilding.is_present().then(|| rebuild::failure(&self.instance));
        let detail = self.follower.as_ref().and_then(|follower| follower.problem.clone()).or_else(failure);
        Ok(Report { state: CopyState::Empty, detail: detail.map(Into::into), ..Report::default() })
    }

    fn on_down(&mut self, data: Data) -> Report {
        (self.running, self.recovery) = (None, Unchanged::default());
        Report { state: CopyState::Down, position: data.control.final_position(), ..Report::default() }
    }

    fn start(&mut self, mut data: Data, marks: &Marks, approval: Approval) -> Result<Report, String> {
        let (down, instance) = (self.on_down(data), &self.instance);
        let failure = self.launcher.failure(instance);
        if !launch::kill_remains(instance)? {
            return failure.map_or(Ok(down), Err);
        }
        // A backup that was restored over the old files has brought back the old ID.
        if failure.is_none() && instance.data.join("backup_label").exists() && Mark::unproven(marks).is_none() {
            files::remove(&control::copy_file(instance))?;
            (data.copy, data.role) = (control::copy_id(instance, &self.cluster.node, true)?, LastRole::OutsideStandby);
            (self.data, self.follower) = (Some(data), None);
        }
        backlog::record(instance, data.control, false)?;
        mounts::remember(instance)?;
        data.copy.map_or(Ok(()), |copy| data.role.record(instance, copy))?;
        let source = self.follower.as_ref().map_or_else(Source::default, |follower| follower.source(instance));
        self.launcher.start(instance, source, approval)?;
        self.approved_start = down.position;
        let approved = (approval.ground != Ground::Empty).then_some((approval.act, approval.ground));
        let starting = Report { position: down.position, ..report(CopyState::Preparing, "starting") };
        Ok(Report { approved, ..failure.map_or(starting, failed) })
    }

    fn run_primary(&mut self, goal: &Goal, marks: &Marks, postmaster: &Postmaster) -> Result<Report, String> {
        self.launcher.on_ready(true);
        let running = running(&mut self.running, postmaster, true);
        running.gets_upkeep = matches!(goal, Goal::Lead { .. });
        let mut report = running.as_primary((&self.instance, postmaster), goal, &self.last)?;
        if let (Goal::Lead { .. }, CopyState::Writable, Some(copy)) =
            (goal, report.state, self.data.and_then(|data| data.copy))
        {
            running.upkeep.step(&self.instance, &self.cluster, postmaster, copy);
            running.upkeep.add_warnings(&mut report);
            let unfit = Finding::of_copy(Topic::Upkeep, "hastmon cannot control the server");
            report.warn(running.upkeep.why_unfit.clone().map(|why| unfit.because(why)));
            if let Goal::Lead { wait_for: Some(members), .. } = goal {
                let failure = slots::wait_for_standbys((&self.instance, postmaster), copy, members).err();
                let warning = Finding::of_copy(Topic::Slot, "replication slots do not wait for the standbys");
                report.warn(failure.map(|why| warning.because(why)));
            }
            // This waits for the disk, so it comes after the report that clients wait for.
            let is_settled = self.last.leader.as_ref().is_some_and(|leader| leader.waits_since.is_some());
            if is_settled && marks.promoted.is_present() {
                report.warn(self.on_working(LastRole::Primary, copy).err().map(Finding::unsaved_record));
            }
        }
        Ok(Report { port: postmaster.port, ..report })
    }

    fn run_standby(&mut self, goal: &Goal, data: Data, postmaster: &Postmaster) -> Result<Report, String> {
        self.launcher.on_ready(false);
        let running = running(&mut self.running, postmaster, false);
        running.gets_upkeep = may_act(goal);
        let found = running.as_standby((&self.instance, postmaster), may_act(goal), self.follower.as_mut(), &self.last);
        let Cluster { node, resource, .. } = &self.cluster;
        let mut report = match found {
            Ok(report) => report,
            Err(why) => {
                let rebuild = Remedy::rebuild("If its data is damaged", resource, node);
                return Ok(report(CopyState::Failed, Diagnosis::new(why, [rebuild])));
            }
        };
        if let Some(copy) = data.copy.filter(|_| may_act(goal)) {
            running.upkeep.step(&self.instance, &self.cluster, postmaster, copy);
            running.upkeep.add_warnings(&mut report);
            if let Some(why) = &running.upkeep.why_unfit {
                (report.state, report.detail) = (CopyState::Failed, Some(why.into()));
            }
            if report.state == CopyState::Streaming {
                report.warn(self.on_working(LastRole::Standby, copy).err().map(Finding::unsaved_record));
                if let Goal::Follow { primary, .. } = goal {
                    report.warn(self.slots.step((&self.instance, postmaster), primary));
                }
            }
        }
        Ok(Report { port: postmaster.port, ..report })
    }

    /// Records that the copy works in the cluster, which also ends a rebuild.
    fn on_working(&mut self, role: LastRole, copy: CopyId) -> Result<(), String> {
        self.rebuilder.forget_failures();
        self.repair.forget_failures();
        Mark::prove(&self.instance)?;
        self.kept.finish()?;
        role.record(&self.instance, copy)
    }

    /// Recovery may take any time, as long as it makes progress.
    fn await_recovery(
        &mut self,
        goal: &Goal,
        (data, marks): (Data, &Marks),
        postmaster: &Postmaster,
    ) -> Result<Report, String> {
        let instance = &self.instance;
        let (running, follower) = (running(&mut self.running, postmaster, false), self.follower.as_mut());
        if let Some(report) =
            running.as_closed_standby((instance, postmaster), may_act(goal), follower, data.control)?
        {
            if let Some(copy) = data.copy.filter(|_| may_act(goal) && report.state == CopyState::Streaming) {
                self.on_working(LastRole::Standby, copy)?;
            }
            return Ok(Report { port: postmaster.port, ..report });
        }
        let segment = processes::recovering_segment(instance);
        let is_stalled = self.recovery.age(segment.clone()) > RECOVERY_STALL
            // A slow host may need longer for one segment, and would need as long again after a rebuild.
            && !processes::titled(instance, "startup").is_some_and(|(pid, _)| processes::reads_wal(pid))
            && (segment.is_some() || Mark::unproven(marks).is_some_and(|mark| mark.is_from_backup()));
        if let Some(follower) = &mut self.follower {
            Replication::standby(follower.source(instance), is_stalled).apply(instance, postmaster, true)?;
            if is_stalled {
                let otherwise = Some((Method::Rewind, "its recovery makes no progress"));
                follower.examine(instance, move |instance| Some(data.least_end(instance)), otherwise);
            }
        }
        let detail = match segment {
            Some(at) if is_stalled => {
                format!("recovery is stuck at WAL segment {at}: see {}", instance.log_file().display())
            }
            Some(at) => format!("recovering, at WAL segment {at}"),
            None => "starting".to_owned(),
        };
        Ok(Report { position: data.control.final_position(), ..report(CopyState::Preparing, detail) })
    }
}

/// Before a rebuild, notes the WAL that is not archived yet, or keeps that of a foreign history out of the archive.
fn settle_backlog(instance: &Instance, directory: &Directory, found: &Comparison) -> Result<(), String> {
    let belongs_to_cluster = |role: LastRole, database: u64| {
        let is_own =
            role.origin() == Origin::Cluster && found.need != Some(CONFLICT) && database.to_string() == found.database;
        is_own || found.relation.is_contained()
    };
    match directory {
        Directory::Data(data) if belongs_to_cluster(data.role, data.control.database) => {
            backlog::record(instance, data.control, true)
        }
        Directory::Data(_) => backlog::abandon(instance),
        Directory::Damaged(damage) => match damage.trace {
            Some(Trace { role, database, .. }) if belongs_to_cluster(role, database) => {
                backlog::record_as(instance, role.is_writer(), false, true)
            }
            _ => backlog::abandon(instance),
        },
        Directory::Empty | Directory::Remains(_) => Ok(()),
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

fn classify(instance: &Instance, postmaster: Option<&Postmaster>, is_launched: bool) -> Server {
    let Some(postmaster) = postmaster else { return if is_launched { Server::Launched } else { Server::Down } };
    match (postmaster.is_foreign, processes::may_write(instance)) {
        (false, false) => Server::Standby(postmaster.phase),
        (false, true) => Server::Primary(postmaster.phase),
        (true, false) => Server::ForeignStandby,
        (true, true) => Server::ForeignPrimary,
    }
}

fn failed(why: String) -> Report {
    report(CopyState::Failed, why)
}

pub(super) fn report(state: CopyState, detail: impl Into<Diagnosis>) -> Report {
    Report { state, detail: Some(detail.into()), ..Report::default() }
}
