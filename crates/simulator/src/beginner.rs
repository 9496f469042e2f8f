//! The startup phase of a worker process. It waits for an earlier worker of the same resource on this host to exit, and
//! terminates scripts that a killed worker left behind. It makes no decisions about roles.

use std::time::Duration;

use hastmon_core::guardian::{Charge, Input, Parting};
use hastmon_core::orphan::{Treatment, treatment};

use crate::agenda::Time;
use crate::kernel::ids::{HostId, Pid, ResourceId};
use crate::kernel::{Happening, Kernel};

/// How often a starting worker checks whether it may begin.
const LOOKS_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Beginner {
    pub(crate) pid: Pid,
    pub(crate) host: HostId,
    pub(crate) charge: Charge,
    /// When the worker began to terminate orphaned scripts. It reads no requests during that time.
    ends_since: Option<Time>,
}

/// The next step of a starting worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Waits,
    Begins,
    /// The worker is no longer needed and exits.
    Ends(Parting),
}

impl Beginner {
    pub(crate) const fn new(pid: Pid, host: HostId, charge: Charge) -> Self {
        Self { pid, host, charge, ends_since: None }
    }

    pub(crate) fn handle(&mut self, kernel: &mut Kernel, what: &Happening) -> Next {
        match what {
            Happening::Wake(_) => self.look(kernel),
            Happening::ToWorker if self.ends_since.is_some() => Next::Waits,
            Happening::ToWorker => self.listen(kernel),
            other => unreachable!("{other:?} is not for a beginner"),
        }
    }

    fn listen(&mut self, kernel: &mut Kernel) -> Next {
        let is_needed = kernel.channel(self.pid).unread.drain(..).all(|input| match input {
            Input::Brief(brief) => self.charge.hear(brief),
            _ => false,
        });
        if is_needed { Next::Waits } else { Next::Ends(Parting::Done) }
    }

    fn look(&mut self, kernel: &mut Kernel) -> Next {
        let (now, site) = (kernel.now, (self.host, ResourceId::of(&self.charge.resource.name)));
        if !kernel.lock(site, self.pid) {
            kernel.after(LOOKS_EVERY, self.pid, Happening::Wake(0));
            return self.listen(kernel);
        }
        let share = kernel.share_mut(site);
        if std::mem::take(&mut share.is_note_read)
            && let Some(parting) = self.charge.why_not_begin(share.noted.clone())
        {
            return Next::Ends(parting);
        }
        let orphans = kernel.scripts_of_others(site, self.pid);
        let since = *self.ends_since.get_or_insert(now);
        let in_haste = self.charge.in_haste;
        let mut waits = false;
        for (worker, call, hook) in orphans {
            kernel.tell(self.host, "beginner", || format!("finds {hook}, call {call} of a worker that was killed"));
            let treatment = treatment(hook.name(), in_haste, &self.charge.resource, now - since);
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
}
