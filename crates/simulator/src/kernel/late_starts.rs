//! Slow program starts: on a starved host, every hook, worker and helper begins late. Processes that already run are not
//! affected. This module chooses and records the delays; `slow_starts.rs` judges their effect.

use std::time::Duration;

use hastmon_core::config::Program;
use hastmon_core::worker::CutOff;

use crate::event_queue::Time;
use crate::kernel::Kernel;
use crate::kernel::ids::Site;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgramKind {
    Hook,
    Worker,
    Helper,
}

#[derive(Debug)]
pub(crate) struct LateStart {
    pub(crate) site: Site,
    pub(crate) kind: ProgramKind,
    /// When the start was requested.
    pub(crate) at: Time,
    pub(crate) delay: Duration,
}

impl Kernel {
    /// How late a program begins that is started now.
    pub(crate) fn start_delay(&mut self, site: Site, kind: ProgramKind) -> Duration {
        let most = self.host(site.0).start_delay;
        if most.is_zero() {
            return Duration::ZERO;
        }
        let delay = self.rng.between((most / 2, most));
        self.late_starts.push(LateStart { site, kind, at: self.now, delay });
        delay
    }

    /// A worker or a daemon signals a built-in server itself, which needs no new program. A script may have handed
    /// its service to a service manager, so only its hook counts.
    pub(crate) fn cut_off(&mut self, site: Site, how: CutOff) {
        let mut resources = self.host(site.0).config.resources.iter();
        let is_script = resources.any(|it| it.name == site.1.name() && matches!(it.exec, Program::Script(_)));
        // Where programs start promptly, the hook must end the server in time without this help.
        if how == CutOff::Everything && !is_script && !self.late_starts.is_empty() {
            self.set_runs(site, false, "cut off");
        }
    }
}
