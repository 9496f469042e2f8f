//! A server or a long job of a replicating part. It is recorded like a `process` part, so it outlives the process that
//! launched it, and any other process can find it.

use std::process::{Child, Command};
use std::time::Duration;

use hastmon_sys::account::Account;
use hastmon_sys::program::sleep;
use rustix::process::{Pid, Signal, kill_process};

use super::context::Context;
use super::record::ProcessRecord;
use super::{Launcher, MIN_POLL_INTERVAL, Owner, Process};
use crate::Part as _;
use crate::watch::Trigger;

/// A handle on a program that stays in the foreground, whether or not it runs.
pub struct Server(Process);

impl Server {
    /// The numbers of a resource's servers are independent of those of its `process` parts.
    #[must_use]
    pub fn new(owner: Owner<'_>, launcher: Launcher) -> Self {
        Self(Process::new(Vec::new(), Owner { resource: &format!("{}.server", owner.resource), ..owner }, launcher))
    }

    /// Launches the program as `account`; `adjust` may set its environment and input. Returns once it is recorded or has
    /// exited. It exits at once if another instance runs. The caller must reap the child.
    pub fn launch(
        &self,
        argv: &[String],
        account: Option<&Account>,
        adjust: impl FnOnce(&mut Command),
    ) -> Result<Child, String> {
        let failed = |error| format!("{} cannot be started: {error}", argv.first().map_or("", String::as_str));
        let mut command = self.0.command().map_err(failed)?;
        let user = account.map(|account| account.name.clone());
        let context = Context { has_private_files: user.is_some(), user, ..Context::default() };
        adjust(command.args(argv).envs(context.variables()));
        let mut child = command.spawn().map_err(failed)?;
        while child.try_wait().map_err(failed)?.is_none()
            && !self.0.record_file.read()?.is_some_and(|record| record.is_of(child.id()))
        {
            sleep(MIN_POLL_INTERVAL);
        }
        Ok(child)
    }

    /// The main process, if it is alive.
    ///
    /// # Errors
    /// If the record cannot be read.
    pub fn main(&self) -> Result<Option<Pid>, String> {
        Ok(self.0.record_file.find()?.filter(ProcessRecord::runs).map(|record| record.main))
    }

    /// Whether the main process and all its descendants have exited.
    ///
    /// # Errors
    /// If the record or the process table cannot be read.
    pub fn is_gone(&self) -> Result<bool, String> {
        let Some(record) = self.0.record_file.find()? else { return Ok(true) };
        Ok(!record.runs() && record.live_processes()?.is_empty())
    }

    /// Sends a signal to the main process, if it is alive.
    pub fn signal(&self, signal: Signal) {
        if let Ok(Some(main)) = self.main() {
            // The process may just have exited.
            let _ = kill_process(main, signal);
        }
    }

    /// Keeps the server from running. Returns whether its control group is frozen, so that SIGCONT has no effect.
    pub fn suspend(&self) -> bool {
        self.signal(Signal::STOP);
        self.set_frozen(true)
    }

    /// Lets a suspended server continue.
    pub fn resume(&self) {
        self.set_frozen(false);
        self.signal(Signal::CONT);
    }

    fn set_frozen(&self, is_frozen: bool) -> bool {
        self.0.record_file.find().ok().flatten().is_some_and(|record| record.set_frozen(is_frozen))
    }

    /// Kills the main process and all its descendants.
    ///
    /// # Errors
    /// If one is left after `within`.
    pub fn kill(&self, within: Duration) -> Result<(), String> {
        self.0.kill(within)
    }

    /// The last lines that the latest instance printed, joined into one. Empty after [`kill`](Self::kill).
    #[must_use]
    pub fn last_output(&self) -> String {
        let record = self.0.record_file.read().ok().flatten();
        record.map(|record| self.0.output.since(record.printed_before)).unwrap_or_default()
    }

    /// The end of what the latest instance printed, line by line.
    pub fn last_text(&self) -> String {
        let record = self.0.record_file.read().ok().flatten();
        record.map(|record| self.0.output.text_since(record.printed_before)).unwrap_or_default()
    }

    /// Limits the size of the log file. Call it every few seconds.
    pub fn maintain_log(&self) {
        // A server works without its log.
        let _ = self.0.output.limit();
    }

    /// A trigger that fires when the main process exits, if the system has one.
    #[must_use]
    pub fn exit_trigger(&self) -> Option<Trigger> {
        self.0.watch(true).triggers.pop()
    }
}
