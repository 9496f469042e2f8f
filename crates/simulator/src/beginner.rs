//! The process of a worker before it begins: it waits for an earlier worker of its resource on this host to end, and ends what one that was
//! killed has left of its script. Decides nothing about roles.

use std::time::Duration;

use hastmon_core::daemon::WorkerId;
use hastmon_core::orphan::{Treatment, treatment};
use hastmon_core::succession::Succession;
use hastmon_core::worker::{Assignment, Farewell, ToDaemon};

use crate::agenda::Time;
use crate::kernel::ids::{HostId, Pid};
use crate::kernel::{FromWorker, Happening, Kernel, ToWorker};

/// How often it looks whether its time has come.
const LOOKS_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Beginner {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) daemon: Pid,
    pub(crate) id: WorkerId,
    pub(crate) assignment: Assignment,
    /// An earlier worker was told that what it runs goes on: from then on that is the business of this one, whatever it hears.
    has_taken_over: bool,
    /// Since when it ends what it has found.
    ends_since: Option<Time>,
    /// What the daemon has said meanwhile: it does not listen then.
    pub(crate) unheard: Vec<Happening>,
}

/// What follows for a beginner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Waits,
    Begins,
    /// It is not needed any more.
    Ends(Farewell),
}

impl Beginner {
    pub(crate) const fn new(pid: Pid, host: HostId, daemon: Pid, id: WorkerId, assignment: Assignment) -> Self {
        Self { pid, host, daemon, id, assignment, has_taken_over: false, ends_since: None, unheard: Vec::new() }
    }

    pub(crate) fn handle(&mut self, kernel: &mut Kernel, what: Happening) -> Next {
        match what {
            Happening::Wake(_) => self.look(kernel),
            what @ Happening::ToWorker(_) if self.ends_since.is_some() => {
                self.unheard.push(what);
                Next::Waits
            }
            Happening::ToWorker(ToWorker::Serve { link, asks, answers, .. }) => {
                kernel.close(asks);
                kernel.close(answers);
                self.tell_daemon(kernel, FromWorker::Said(ToDaemon::PrimaryGone(link)));
                Next::Waits
            }
            Happening::ToWorker(ToWorker::Order(order)) => {
                let last = order.clone();
                if self.assignment.hear(order) {
                    return Next::Waits;
                }
                self.end(ToWorker::Order(last))
            }
            // It does not listen any more.
            Happening::ToWorker(gone @ ToWorker::Gone) if !self.unheard.is_empty() => {
                self.unheard.push(Happening::ToWorker(gone));
                Next::Waits
            }
            Happening::ToWorker(ToWorker::Gone) => self.end(ToWorker::Gone),
            // On connections that are on their way to it.
            Happening::Readable(_) | Happening::Closed(_) => Next::Waits,
            other => unreachable!("{other:?} is not for a beginner"),
        }
    }

    /// It is not needed any more; but what it has taken over it ends first.
    fn end(&mut self, why: ToWorker) -> Next {
        let stops = self.assignment.only_stops() && matches!(why, ToWorker::Order(_));
        if !self.has_taken_over && !stops {
            return Next::Ends(Farewell::AsOrdered);
        }
        self.unheard.push(Happening::ToWorker(why));
        Next::Waits
    }

    pub(crate) fn look(&mut self, kernel: &mut Kernel) -> Next {
        let now = kernel.now;
        if !kernel.lock(self.host, self.pid) {
            let host = kernel.host(self.host);
            if let (Some(holder), Some(waiting)) = (host.lock, host.waiting.clone()) {
                let next = self.assignment.succeed(&waiting);
                kernel.tell(self.host, "beginner", || format!("finds a primary that waits: {next:?}"));
                kernel.soon(holder, Happening::Successor(next));
                if next != Succession::IsStopped {
                    self.has_taken_over = true;
                    self.tell_daemon(kernel, FromWorker::Said(ToDaemon::Awaits(waiting.lease())));
                }
            }
            kernel.after(LOOKS_EVERY, self.pid, Happening::Wake(0));
            return Next::Waits;
        }
        let (clock, host) = (kernel.clock(self.host), kernel.host_mut(self.host));
        if std::mem::take(&mut host.is_note_read)
            && !self.has_taken_over
            && let Some(farewell) = self.assignment.why_not_begin(host.noted.clone())
        {
            return Next::Ends(farewell);
        }
        self.assignment.follow(clock, std::mem::take(&mut host.is_lock_left), host.bequest.take());
        let orphans = kernel.scripts_of_others(self.host, self.pid);
        let since = *self.ends_since.get_or_insert(now);
        let in_haste = self.assignment.in_haste;
        let mut waits = false;
        for (worker, call, hook) in orphans {
            kernel.tell(self.host, "beginner", || format!("finds {hook}, call {call} of a worker that was killed"));
            let treatment = treatment(hook.name(), in_haste, &self.assignment.resource, now - since);
            match treatment {
                Treatment::LetEnd => {}
                Treatment::Terminate => kernel.terminate_script(worker, call),
                Treatment::Kill | Treatment::KillAndGoOn => kernel.kill_script(worker, call),
            }
            waits |= treatment != Treatment::KillAndGoOn;
        }
        if !waits {
            return Next::Begins;
        }
        kernel.after(LOOKS_EVERY, self.pid, Happening::Wake(0));
        Next::Waits
    }

    pub(crate) fn tell_daemon(&self, kernel: &mut Kernel, what: FromWorker) {
        kernel.send_on_channel(self.pid, self.daemon, Happening::FromWorker(self.id, what));
    }
}
