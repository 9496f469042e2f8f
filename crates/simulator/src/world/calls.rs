//! Calls: requests of hastmonctl or of a daemon's task to any node, relayed by the local daemon. A call or its reply is
//! lost if a path is cut or one of the two daemons exits. The simulator does not encode calls or open connections for them.

use std::time::Duration;

use hastmon_cluster::procedure::Failure;
use hastmon_cluster::rollout::{Order, Report, Standing, Step, Terms};
use hastmon_core::client_hold::Notice;
use hastmon_core::node::RemoteOperator;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::request::Request;

use super::World;
use super::tasks::{Task, suspend};
use crate::event_queue::Time;
use crate::kernel::ids::{CallId, HostId, Pid, TaskId};
use crate::kernel::variant::Variant;
use crate::kernel::{ProcessEvent, SimEvent};

/// A caller notices a silent peer after this time at the latest, however long it would wait for a reply.
const SILENCE_LIMIT: Duration = Duration::from_secs(10);
/// How often a waiting caller checks the time limits, and whether both daemons still run.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time limit of an order about a trial, as in the real program.
pub(crate) const ORDER_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A request that the core answers.
    Core(Request),
    /// A step of `apply`, with the files that it may need.
    Step(Step, Variant),
    Begin(Box<Terms>, Variant),
    Order(Order),
    Notice(Notice),
}

#[derive(Debug)]
pub(crate) enum Reply {
    Core(List),
    Done,
    Report(Box<Report>),
    Begun(Box<Terms>),
    Standing(Box<Standing>),
}

pub(crate) type Outcome = Result<Reply, Failure>;

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) to: HostId,
    pub(crate) message: Message,
    pub(crate) timeout: Duration,
}

#[derive(Debug)]
pub(super) struct OpenCall {
    task: TaskId,
    from: HostId,
    call: Call,
    /// The daemons on both hosts when the call began.
    daemons: [Option<Pid>; 2],
    deadline: Time,
    /// The outcome, and when the caller learns of it.
    outcome: Option<(Time, Outcome)>,
}

impl Task {
    /// Makes all calls at the same time, and waits for their outcomes.
    pub(crate) async fn call_all(&self, calls: Vec<Call>) -> Vec<Outcome> {
        let (task, host) = (self.id, self.host);
        let begin = move |world: &mut World| calls.into_iter().map(|call| world.begin_call(task, host, call)).collect();
        let ids: Vec<CallId> = self.with(begin).await;
        let mut next_check = Time::ZERO;
        loop {
            let ids = ids.clone();
            let (now, outcomes) = self.with(move |world| (world.now(), world.take_outcomes(&ids))).await;
            if let Some(outcomes) = outcomes {
                return outcomes;
            }
            if now >= next_check {
                next_check = self.with(move |world| world.wake_task(task, CHECK_INTERVAL)).await;
            }
            suspend().await;
        }
    }

    pub(crate) async fn call(&self, to: HostId, message: Message, timeout: Duration) -> Outcome {
        self.call_all(vec![Call { to, message, timeout }]).await.remove(0)
    }
}

impl World {
    pub(crate) fn host_named(&self, name: &str) -> HostId {
        HostId(self.kernel.hosts.iter().position(|host| host.name == name).expect("a node of the cluster"))
    }

    fn is_cut(&self, one: HostId, other: HostId) -> bool {
        one != other && (self.kernel.cuts.contains(&(one, other)) || self.kernel.cuts.contains(&(other, one)))
    }

    /// Whether a new connection from the first daemon would be accepted by the second.
    pub(super) fn can_call(&self, from: HostId, to: HostId) -> bool {
        let knows = |host: HostId, other: HostId| {
            let is_awake = |pid| !self.frozen.contains_key(&pid) && !self.kernel.host(host).paused;
            let name = &self.kernel.host(other).name;
            self.daemon(host).is_some_and(|it| {
                is_awake(it.pid) && it.core.resources().iter().any(|of| of.settings().nodes.contains(name))
            })
        };
        knows(from, to) && knows(to, from) && !self.is_cut(from, to)
    }

    fn call_delay(&mut self, from: HostId, to: HostId) -> Duration {
        let extra = self.kernel.slow.get(&(from, to)).copied().unwrap_or_default();
        self.kernel.rng.between(self.kernel.delay) + self.kernel.rng.between((Duration::ZERO, extra))
    }

    fn begin_call(&mut self, task: TaskId, from: HostId, call: Call) -> CallId {
        let (id, now, to) = (CallId(self.kernel.new_id()), self.now(), call.to);
        let (daemons, deadline) = ([from, to].map(|host| self.daemon_of(host)), now + call.timeout);
        self.calls.insert(id, OpenCall { task, from, call, daemons, deadline, outcome: None });
        match daemons {
            [Some(_), Some(target)] if from == to || self.can_call(from, to) => {
                let arrives = now + self.call_delay(from, to);
                self.kernel.events.add(arrives, SimEvent::Process(target, ProcessEvent::Call(id)));
            }
            _ => {
                let is_refused = daemons[0].is_none() || (self.kernel.host(to).up && !self.is_cut(from, to));
                let takes = if is_refused { self.call_delay(from, to) } else { SILENCE_LIMIT };
                self.end_call(id, takes, Err(Failure::Unsent(format!("{to:?} cannot be reached"))));
            }
        }
        id
    }

    fn end_call(&mut self, id: CallId, after: Duration, outcome: Outcome) {
        let now = self.now();
        let Some(open) = self.calls.get_mut(&id) else { return };
        let is_late = now + after > open.deadline;
        if is_late && !matches!(outcome, Err(Failure::Unsent(_))) {
            return;
        }
        let (task, after) = (open.task, after.min(open.deadline.saturating_sub(now)));
        open.outcome = Some((now + after, outcome));
        self.wake_task(task, after);
    }

    /// A call has reached the daemon `pid`.
    pub(super) fn serve_call(&mut self, pid: Pid, id: CallId) {
        let Some(open) = self.calls.get(&id).filter(|open| self.daemon_of(open.call.to) == Some(pid)) else { return };
        let (from, to) = (open.from, open.call.to);
        let reply = match open.call.message.clone() {
            Message::Core(request) => {
                let remote = (from != to).then(|| RemoteOperator {
                    by: "operator".to_string(),
                    node: self.kernel.host(from).name.clone(),
                    resource: self.kernel.host(to).first_resource().name(),
                    has_secret: true,
                });
                return self.deliver(pid, ProcessEvent::Request(id, request, remote.map(Box::new)));
            }
            Message::Notice(notice) => return self.take_notice(id, from, to, notice),
            Message::Step(step, files) => self.take_step(from, to, step, files),
            Message::Begin(terms, files) => self.begin_trial(from, to, *terms, files),
            Message::Order(order) => Ok(self.take_order(from, to, &order)),
        };
        self.answer_call(id, reply.map_err(|why| Failure::Refused(format!("{to:?}: {why}"))));
    }

    pub(super) fn answer_call(&mut self, id: CallId, outcome: Outcome) {
        let Some((from, to)) = self.calls.get(&id).map(|open| (open.from, open.call.to)) else { return };
        if self.is_cut(from, to) {
            return self.end_call(id, SILENCE_LIMIT, Err(Failure::Lost(format!("the reply of {to:?} is lost"))));
        }
        let takes = self.call_delay(to, from);
        self.end_call(id, takes, outcome);
    }

    /// The outcomes of these calls, once all have ended. A call that is still on its way may take effect later.
    fn take_outcomes(&mut self, ids: &[CallId]) -> Option<Vec<Outcome>> {
        let now = self.now();
        let has_ended = |open: &OpenCall| match open.outcome {
            Some((at, _)) => now >= at,
            None => now >= open.deadline || open.daemons != [open.from, open.call.to].map(|it| self.daemon_of(it)),
        };
        if !ids.iter().all(|id| has_ended(&self.calls[id])) {
            return None;
        }
        let take = |id: &CallId| match self.calls[id].outcome {
            Some(_) => self.calls.remove(id).and_then(|open| open.outcome).expect("it has ended").1,
            None => Err(Failure::Lost(format!("{:?} has not replied", self.calls[id].call.to))),
        };
        Some(ids.iter().map(take).collect())
    }
}
