//! A simulated worker process. It executes the actions of [`Guardian`], as the real program does with its scripts, and
//! makes no decisions.

use hastmon_core::guardian::{Action, Brief, Charge, Guardian, Input};
use hastmon_core::hooks::{Call, Hook, Limits};
use hastmon_core::started::Started;
use hastmon_core::types::{Role, State};
use hastmon_core::wire::session::Heartbeat;

use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{FromWorker, Happening, Kernel};
use crate::process::{Life, Waker};

#[derive(Debug)]
pub(crate) struct WorkerProcess {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) resource: ResourceId,
    role: Role,
    pub(crate) core: Box<Guardian>,
    waker: Waker,
    who: String,
    /// Whether an operator forced the start. Used only by the simulator's checks.
    is_forced: bool,
}

impl WorkerProcess {
    pub(crate) fn start(kernel: &mut Kernel, host: HostId, pid: Pid, charge: Charge) -> (Self, Life) {
        let resource = ResourceId::of(&charge.resource.name);
        let (role, was_killed) = (charge.role, std::mem::take(&mut kernel.share_mut((host, resource)).is_lock_left));
        let is_forced = says_forced(&charge.first).unwrap_or(false);
        let (core, actions) = Guardian::new(kernel.clock(host), charge, kernel.channel(pid).deadline, was_killed);
        let who = format!("{}{role} {}", resource.prefix(), kernel.channel(pid).id.0);
        let mut process = Self { pid, host, resource, role, core, waker: Waker::default(), who, is_forced };
        let life = process.finish(kernel, actions);
        (process, life)
    }

    pub(crate) fn handle(&mut self, kernel: &mut Kernel, what: Happening) -> Life {
        let mut own = match what {
            Happening::Wake(generation) => self.waker.is_current(generation).then_some(Input::Timer),
            Happening::HookExited(id, exit) => Some(Input::HookExited { id, exit, output: Vec::new() }),
            Happening::Beat(end) => {
                kernel.send(end, Heartbeat { state: State::Stopping, seq: 1 }.encode());
                kernel.after(self.core.resource().heartbeat_interval, self.pid, what);
                None
            }
            Happening::ToWorker | Happening::Readable(_) | Happening::Closed(_) => None,
            other => unreachable!("{other:?} is not for a worker"),
        };
        // Pending messages are handled before the timer.
        while let Some(input) = kernel.channel(self.pid).unread.pop_front().or_else(|| own.take()) {
            if let Input::Brief(brief) = &input {
                self.is_forced = says_forced(brief).unwrap_or(self.is_forced);
            }
            let actions = self.core.handle(kernel.clock(self.host), kernel.channel(self.pid).deadline, input);
            if self.finish(kernel, actions) == Life::Ends {
                return Life::Ends;
            }
        }
        Life::GoesOn
    }

    /// Executes the worker's actions and sets the timer.
    fn finish(&mut self, kernel: &mut Kernel, actions: Vec<Action>) -> Life {
        self.note_what_runs(kernel);
        for action in actions {
            match action {
                Action::RunHook(call) => self.run_hook(kernel, &call),
                Action::TerminateHook(id) => {
                    kernel.tell(self.host, &self.who, || format!("TERM to call {id}"));
                    kernel.terminate_script(self.pid, id);
                }
                Action::KillHook(id) => {
                    kernel.tell(self.host, &self.who, || format!("KILL to call {id}"));
                    kernel.kill_script(self.pid, id);
                }
                Action::Tell(account) => {
                    kernel.whisper(self.host, &self.who, || format!("{account:?}"));
                    kernel.tell_daemon(self.pid, FromWorker::Said(account));
                }
                Action::FenceMyself | Action::Reboot => {
                    unreachable!("no host of the simulator does anything when `stop` fails")
                }
                // The simulation has only scripts, so there is no process to monitor.
                Action::Watch { .. } => {}
                Action::Event(event) => kernel.tell(self.host, &self.who, || event.to_string()),
                Action::Exit => return Life::Ends,
            }
        }
        let now = kernel.clock(self.host);
        let deadline = self.core.next_deadline().into_iter().chain(self.core.permit_ends()).min();
        let is_ahead = deadline.is_none_or(|deadline| deadline > now);
        assert!(is_ahead, "the deadline of {} has passed: {deadline:?} at {now:?}, {:?}", self.who, self.core);
        self.waker.set(kernel, self.host, self.pid, deadline);
        Life::GoesOn
    }

    fn note_what_runs(&self, kernel: &mut Kernel) {
        let (noted, resource) = (&mut kernel.share_mut((self.host, self.resource)).noted, self.core.resource());
        let is_current = |noted: &Started| noted.exec == resource.exec && noted.limits == Some(Limits::of(resource));
        match self.core.leaves_something() {
            Some(true) if !noted.as_ref().is_some_and(is_current) => *noted = Some(Started::by(resource)),
            Some(false) => *noted = None,
            Some(true) | None => {}
        }
    }

    fn run_hook(&self, kernel: &mut Kernel, call: &Call) {
        assert!(call.hook != Hook::Start || self.role == Role::Primary, "{} starts the resource", self.who);
        self.check_lease(kernel, call);
        let tell = || format!("call {}: {} ({})", call.id, call.hook, call.reason);
        if call.hook == Hook::Status {
            kernel.whisper(self.host, &self.who, tell);
        } else {
            kernel.tell(self.host, &self.who, tell);
        }
        kernel.run_script((self.host, self.resource), self.pid, call);
    }

    /// Checks that `start` begins only within the lease, and with an epoch no lower than that of any earlier start.
    fn check_lease(&self, kernel: &mut Kernel, call: &Call) {
        if call.hook != Hook::Start || !kernel.lease {
            return;
        }
        let (now, clock, permit) = (kernel.now, kernel.clock(self.host), self.core.permit());
        let (epoch, is_forced) = (self.core.epoch(), self.is_forced);
        if !is_forced && (epoch.is_none() || permit.is_none_or(|permit| clock >= permit.until)) {
            kernel.exclusion_of(self.resource).violate(now, "a start outside of the lease");
        }
        kernel.exclusion_of(self.resource).start(now, epoch.unwrap_or_default(), is_forced);
    }
}

fn says_forced(brief: &Brief) -> Option<bool> {
    Some(brief.will.as_ref()?.waits.as_ref()?.is_forced)
}
