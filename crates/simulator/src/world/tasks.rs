//! Runs `async` code on the virtual clock. The commands of hastmonctl and the daemon's tasks send a request, wait and
//! continue, and are written here in the same sequential form as in the real programs.

use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hastmon_core::time::Instant;

use super::World;
use crate::event_queue::Time;
use crate::kernel::SimEvent;
use crate::kernel::ids::{HostId, Pid, TaskId};

/// How often the task of a frozen daemon checks whether it may continue.
const THAW_POLL: Duration = Duration::from_millis(50);

type Job = Box<dyn FnOnce(&mut World)>;

/// The handle through which `async` code reaches the world.
#[derive(Clone)]
pub(crate) struct Task {
    pub(super) id: TaskId,
    pub(crate) host: HostId,
    job: Rc<Cell<Option<Job>>>,
}

/// The process that a task belongs to. It also ends when its host loses power.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner {
    /// A hastmonctl that begins at the first time. The operator interrupts it at the second.
    Command(Time, Option<Time>),
    Daemon(Pid),
}

pub(super) struct Running {
    task: Task,
    owner: Owner,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on {:?}", self.owner, self.task.host)
    }
}

/// Waits until the task is woken, for whatever reason.
pub(super) async fn suspend() {
    let mut is_woken = false;
    poll_fn(|_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl Task {
    /// Runs `job` at once. No simulated time passes.
    pub(crate) async fn with<T: 'static>(&self, job: impl FnOnce(&mut World) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let slot = Rc::clone(&result);
        self.job.set(Some(Box::new(move |world| slot.set(Some(job(world))))));
        suspend().await;
        result.take().expect("the job has run")
    }

    pub(crate) async fn sleep(&self, span: Duration) {
        let id = self.id;
        let until = self.with(move |world| world.wake_task(id, span)).await;
        while self.with(|world| world.now()).await < until {
            suspend().await;
        }
    }

    /// The time on the host's clock.
    pub(crate) async fn clock(&self) -> Instant {
        let host = self.host;
        self.with(move |world| world.kernel.clock(host)).await
    }

    pub(crate) async fn log(&self, who: &'static str, text: String) {
        let host = self.host;
        self.with(move |world| text.lines().for_each(|line| world.kernel.log(host, who, || line.to_string()))).await;
    }
}

impl World {
    pub(crate) fn spawn_task(&mut self, host: HostId, owner: Owner, code: impl AsyncFnOnce(Task) + 'static) {
        let task = Task { id: TaskId(self.kernel.new_id()), host, job: Rc::default() };
        let (begins, ends) = if let Owner::Command(begins, ends) = owner { (begins, ends) } else { (self.now(), None) };
        for at in [begins].into_iter().chain(ends) {
            self.kernel.events.add(at, SimEvent::Task(task.id));
        }
        let handle = task.clone();
        let future = Box::pin(async move { code(handle).await });
        self.tasks.insert(task.id, Running { task, owner, future });
    }

    /// Wakes a task after `span`, and returns that time.
    pub(super) fn wake_task(&mut self, id: TaskId, span: Duration) -> Time {
        self.kernel.events.add(self.now() + span, SimEvent::Task(id));
        self.now() + span
    }

    pub(super) fn host_of_task(&self, id: TaskId) -> Option<HostId> {
        self.tasks.get(&id).map(|running| running.task.host)
    }

    /// The hosts on which a hastmonctl is running or scheduled.
    pub(crate) fn running_commands(&self) -> impl Iterator<Item = HostId> {
        let commands = self.tasks.values().filter(|running| matches!(running.owner, Owner::Command(..)));
        commands.map(|running| running.task.host)
    }

    pub(super) fn discard_tasks(&mut self, host: HostId) {
        let now = self.now();
        self.tasks.retain(|_, running| {
            running.task.host != host || matches!(running.owner, Owner::Command(begins, _) if begins > now)
        });
    }

    pub(super) fn continue_task(&mut self, id: TaskId) {
        let Some(mut running) = self.tasks.remove(&id) else { return };
        let host = self.kernel.host(running.task.host);
        match running.owner {
            _ if !host.up => return,
            Owner::Command(_, Some(ends)) if self.now() >= ends => {
                return self.kernel.log(running.task.host, "ctl", || "is interrupted".to_string());
            }
            Owner::Daemon(pid) if host.daemon != Some(pid) => return,
            Owner::Daemon(pid) if self.frozen.contains_key(&pid) => {
                self.tasks.insert(id, running);
                self.wake_task(id, THAW_POLL);
                return;
            }
            Owner::Command(..) | Owner::Daemon(_) => {}
        }
        while running.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            let Some(job) = running.task.job.take() else {
                self.tasks.insert(id, running);
                return;
            };
            job(self);
        }
    }
}
