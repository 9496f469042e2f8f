//! A simulated worker process. It executes the actions of [`Worker`], as the real program does with its scripts, and
//! makes no decisions.

use hastmon_core::event::Event;
use hastmon_core::hooks::started_by::StartedBy;
use hastmon_core::hooks::{Hook, HookRun, HookTimeouts};
use hastmon_core::types::{Role, State};
use hastmon_core::wire::v0_session::Heartbeat;
use hastmon_core::worker::{Action, Input, Worker, WorkerRequest, WorkerSetup};

use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::variant::Variant;
use crate::kernel::{FromWorker, Kernel, ProcessEvent};
use crate::process::{ProcessStatus, ProcessTimer};

#[derive(Debug)]
pub(crate) struct WorkerProcess {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) resource: ResourceId,
    role: Role,
    pub(crate) core: Box<Worker>,
    timer: ProcessTimer,
    log_name: String,
    /// Whether an operator forced the start. Used only by the simulator's checks.
    is_forced: bool,
}

impl WorkerProcess {
    pub(crate) fn start(kernel: &mut Kernel, host: HostId, pid: Pid, setup: WorkerSetup) -> (Self, ProcessStatus) {
        let resource = ResourceId::of(&setup.resource.name);
        let (role, was_killed) =
            (setup.role, std::mem::take(&mut kernel.site_state_mut((host, resource)).has_stale_lock));
        let is_forced = forced_flag(&setup.first_request).unwrap_or(false);
        let (core, actions) = Worker::new(kernel.clock(host), setup, kernel.channel(pid).deadline, was_killed);
        let log_name = format!("{}{role} {}", resource.prefix(), kernel.channel(pid).id.0);
        let mut process = Self { pid, host, resource, role, core, timer: ProcessTimer::default(), log_name, is_forced };
        let status = process.execute_all(kernel, actions);
        (process, status)
    }

    pub(crate) fn handle(&mut self, kernel: &mut Kernel, event: ProcessEvent) -> ProcessStatus {
        let mut own = match event {
            ProcessEvent::Wake(generation) => self.timer.is_current(generation).then_some(Input::Timer),
            ProcessEvent::HookExited(id, exit) => Some(Input::HookExited { id, exit, output: Vec::new() }),
            ProcessEvent::Beat(end) => {
                kernel.send(end, Heartbeat { state: State::Stopping, seq: 1 }.encode());
                kernel.deliver_after(self.core.resource().heartbeat_interval, self.pid, event);
                None
            }
            ProcessEvent::ToWorker | ProcessEvent::Readable(_) | ProcessEvent::Closed(_) => None,
            other => unreachable!("{other:?} is not for a worker"),
        };
        // Pending messages are handled before the timer.
        while let Some(input) = kernel.channel(self.pid).unread.pop_front().or_else(|| own.take()) {
            if let Input::Request(request) = &input {
                self.is_forced = forced_flag(request).unwrap_or(self.is_forced);
            }
            let actions = self.core.handle(kernel.clock(self.host), kernel.channel(self.pid).deadline, input);
            if self.execute_all(kernel, actions) == ProcessStatus::Exited {
                return ProcessStatus::Exited;
            }
        }
        ProcessStatus::Running
    }

    /// Executes the worker's actions and sets the timer.
    fn execute_all(&mut self, kernel: &mut Kernel, actions: Vec<Action>) -> ProcessStatus {
        self.update_state_file(kernel);
        for action in actions {
            match action {
                Action::RunHook(call) => self.run_hook(kernel, &call),
                Action::TerminateHook(id) => {
                    kernel.log(self.host, &self.log_name, || format!("TERM to call {id}"));
                    kernel.terminate_script(self.pid, id);
                }
                Action::KillHook(id) => {
                    kernel.log(self.host, &self.log_name, || format!("KILL to call {id}"));
                    kernel.kill_script(self.pid, id);
                }
                Action::Report(report) => {
                    kernel.log_verbose(self.host, &self.log_name, || format!("{report:?}"));
                    kernel.send_to_daemon(self.pid, FromWorker::Report(report));
                }
                Action::FenceSelf | Action::Reboot => {
                    unreachable!("no host of the simulator does anything when `stop` fails")
                }
                // The simulation has only scripts, so there is no process to monitor.
                Action::Monitor { .. } => {}
                Action::CutOff(how) => kernel.cut_off((self.host, self.resource), how),
                Action::Event(event) => {
                    if event == Event::MayStillRun {
                        kernel.late_reports.push((kernel.now, (self.host, self.resource)));
                    }
                    kernel.log(self.host, &self.log_name, || event.to_string());
                }
                Action::Exit => return ProcessStatus::Exited,
            }
        }
        let now = kernel.clock(self.host);
        let deadline = self.core.next_deadline().into_iter().chain(self.core.permit_expiry()).min();
        let is_ahead = deadline.is_none_or(|deadline| deadline > now);
        assert!(is_ahead, "the deadline of {} has passed: {deadline:?} at {now:?}, {:?}", self.log_name, self.core);
        self.timer.set(kernel, self.host, self.pid, deadline);
        ProcessStatus::Running
    }

    fn update_state_file(&self, kernel: &mut Kernel) {
        let (recorded, resource) =
            (&mut kernel.site_state_mut((self.host, self.resource)).state_file, self.core.resource());
        let is_current = |recorded: &StartedBy| {
            recorded.exec == resource.exec && recorded.timeouts == Some(HookTimeouts::of(resource))
        };
        match self.core.may_leave_running() {
            Some(true) if !recorded.as_ref().is_some_and(is_current) => *recorded = Some(StartedBy::of(resource)),
            Some(false) => *recorded = None,
            Some(true) | None => {}
        }
    }

    fn run_hook(&self, kernel: &mut Kernel, call: &HookRun) {
        assert!(call.hook != Hook::Start || self.role == Role::Primary, "{} starts the resource", self.log_name);
        self.check_lease(kernel, call);
        let describe = || format!("call {}: {} ({})", call.id, call.hook, call.reason);
        if call.hook == Hook::Status {
            kernel.log_verbose(self.host, &self.log_name, describe);
        } else {
            kernel.log(self.host, &self.log_name, describe);
        }
        let is_broken = Variant::of(&self.core.resource().exec) == Variant::Broken;
        kernel.site_state_mut((self.host, self.resource)).has_broken_script = is_broken;
        kernel.run_script((self.host, self.resource), self.pid, call);
    }

    /// Checks that `start` begins only within the lease, and with an epoch no lower than that of any earlier start.
    fn check_lease(&self, kernel: &mut Kernel, call: &HookRun) {
        if call.hook != Hook::Start || !kernel.lease {
            return;
        }
        let (now, clock, permit) = (kernel.now, kernel.clock(self.host), self.core.permit());
        let (epoch, is_forced) = (self.core.epoch(), self.is_forced);
        if !is_forced && (epoch.is_none() || permit.is_none_or(|permit| clock >= permit.until)) {
            kernel.exclusion_of(self.resource).add_violation(now, "a start outside of the lease");
        }
        kernel.exclusion_of(self.resource).start(now, epoch.unwrap_or_default(), is_forced);
    }
}

fn forced_flag(request: &WorkerRequest) -> Option<bool> {
    Some(request.policy.as_ref()?.await_daemon.as_ref()?.is_forced)
}
