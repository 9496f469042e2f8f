//! The interface of the parts that a resource consists of, the machinery that parts share, and the simple parts: an
//! address, a file system, an OCF agent, a process and a script. This crate knows nothing about leases or roles.
//!
//! Calls block. Except for [`Part::watch`] and [`Part::cut_off`], they run in a separate process, which is killed if it
//! takes too long. So a call may be interrupted at any point, and the next call must find out the actual state.

use std::any::Any;
use std::time::Duration;

pub mod address;
pub mod adoption;
pub mod backoff;
pub mod container_client;
pub mod detached;
pub mod exec;
pub mod filesystem;
pub mod footprint;
pub mod job;
pub mod marker;
pub mod names;
pub mod ocf;
pub mod process;
pub mod replicated_script;
pub mod script_group;
pub mod sequence;
pub mod server;
pub mod service_manager;
pub mod store;
pub mod unchanged;
pub mod watch;

pub use hastmon_sys::program::PARTS_VARIABLE;

/// The state of a part on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartState {
    /// The part is running.
    Running,
    /// The part is running, but has a problem that a restart would not fix. Holds the log message.
    Degraded(String),
    /// Nothing of the part is present on this node.
    Stopped,
    /// The part is present but not working, or its state cannot be determined. Holds the log message.
    Unclear(String),
}

impl PartState {
    /// Whether the part is running, possibly with a warning.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        matches!(self, Self::Running | Self::Degraded(_))
    }
}

/// One component of a resource. An error is a sentence without a full stop that says what is wrong and what to do.
pub trait Part: Any + Sync {
    /// Checks whether the part can work on this node. Changes nothing.
    ///
    /// # Errors
    /// If something prevents it from working.
    fn check(&self) -> Result<(), String>;

    /// The faults of [`check`](Self::check) that prove that a start would fail. Only these keep a node from taking
    /// over.
    ///
    /// # Errors
    /// If the part cannot start on this node.
    fn check_can_start(&self) -> Result<(), String> {
        self.check()
    }

    /// A warning about a risk that does not prevent the part from working, with advice. Changes nothing.
    fn warning(&self) -> Option<String> {
        None
    }

    /// The places that the part writes to, and its processes. Changes nothing.
    fn footprint(&self) -> footprint::Footprint {
        footprint::Footprint::default()
    }

    /// Ensures that only hastmon starts and stops the part on this node. Called when the node becomes a primary or a
    /// standby; idempotent.
    ///
    /// # Errors
    /// If something else may still start it.
    fn take_control(&self) -> Result<(), String> {
        Ok(())
    }

    /// Allows others to start and stop the part again. Does not change whether it runs.
    ///
    /// # Errors
    /// If others are still prevented from doing so.
    fn release(&self) -> Result<(), String> {
        Ok(())
    }

    /// The ways in which the part passes between hastmon and the host, if it needs any steps for that.
    fn adoption(&self) -> Option<&dyn adoption::Adoption> {
        None
    }

    /// Removes all traces of a test run, which has already stopped the part.
    ///
    /// # Errors
    /// If something of the test run remains.
    fn clean_up_test_run(&self) -> Result<(), String> {
        self.release()
    }

    /// Starts the part and returns when it is running. Does nothing if it already runs.
    ///
    /// # Errors
    /// If it is not running. It may be partly started.
    fn start(&self) -> Result<(), String>;

    /// Whether the part is stopped together with such parts next to it, and may be started together with them.
    fn is_concurrent(&self) -> bool {
        false
    }

    /// Whether such a part may start once the one before it is [prepared](Self::prepare_start).
    fn can_start_early(&self) -> bool {
        false
    }

    /// The steps of the start that the next part needs before its own. [`start`](Self::start) follows.
    ///
    /// # Errors
    /// If the part cannot start.
    fn prepare_start(&self) -> Result<(), String> {
        Ok(())
    }

    /// Like [`start`](Self::start), but returns within moments. A slow optional part must not hold up the others.
    ///
    /// # Errors
    /// If it is not running yet.
    fn begin_start(&self) -> Result<(), String> {
        self.start()
    }

    /// Stops the part. Does nothing if it is already stopped. `within` is the time limit of the whole call, which must
    /// leave time to report an error.
    ///
    /// # Errors
    /// If some of it may still be running.
    fn stop(&self, within: Duration) -> Result<(), String>;

    /// Stops the part at once, even if that harms it, because another host may start it when `within` is over. For
    /// a [server](Self::is_server), this may be called while its `stop` hangs.
    ///
    /// # Errors
    /// If it may still answer, or write to anything that another node uses. The node then keeps the lease.
    fn kill(&self, within: Duration) -> Result<(), String> {
        self.stop(within)
    }

    /// Takes the part away from its clients, in the worker's own process, while [`kill`](Self::kill) or `stop` may still
    /// be starting. This must not start a program, wait, or touch a disk. Parts that only a program can end do nothing.
    ///
    /// `is_late`: the hook has had its chance, so a harsher way than that of `kill` is justified.
    fn cut_off(&self, _is_late: bool) {}

    /// Whether later parts can hang in their stop until [`unblock`](Self::unblock) is called.
    fn can_block(&self) -> bool {
        false
    }

    /// Called repeatedly, from its own thread, while the parts of the resource are being ended.
    ///
    /// # Errors
    /// If later parts remain blocked.
    fn unblock(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns the current state quickly, without starting or stopping anything.
    fn status(&self) -> PartState;

    /// Whether [`status`](Self::status) waits for a container engine. The waits of several parts must not add up.
    fn has_slow_status(&self) -> bool {
        self.is_concurrent()
    }

    /// Why the part stopped without being asked to, if that is known.
    fn exit_reason(&self) -> Option<String> {
        None
    }

    /// The time limits that the part's authors advise, by event.
    fn advised_limits(&self) -> Vec<(&'static str, Duration)> {
        Vec::new()
    }

    /// The time to give [`stop`](Self::stop), if the part advises one.
    fn advised_stop(&self) -> Option<Duration> {
        None
    }

    /// The time to give [`kill`](Self::kill), if the part needs more than a moment.
    fn advised_kill(&self) -> Option<Duration> {
        None
    }

    /// Whether it follows the OCF rules: it is started only when it is cleanly stopped, and any failure calls for a
    /// stop.
    fn is_agent(&self) -> bool {
        false
    }

    /// The status just before a start. Any error, and no answer `within` the limit, is [`PartState::Unclear`].
    fn probe(&self, _within: Duration) -> PartState {
        self.status()
    }

    /// Why the last `stop` did not even try, if so: programs are missing, or the parameters are invalid.
    fn refusal(&self) -> Option<String> {
        None
    }

    /// Whether the program of the last `stop` or `kill` timed out or was killed. Only parts whose status may check
    /// less than their stop report this.
    fn stop_was_interrupted(&self) -> bool {
        false
    }

    /// Triggers that fire as soon as the state changes. Call it after the part was seen running (`runs`) or stopped.
    fn watch(&self, _runs: bool) -> watch::Watch {
        watch::Watch::default()
    }

    /// Passes on a notification event, which only scripts use.
    ///
    /// # Errors
    /// If the script fails.
    fn notify(&self, _event: &str) -> Result<(), String> {
        Ok(())
    }

    /// Whether stopping the part takes negligible time.
    fn stops_instantly(&self) -> bool {
        false
    }

    /// Whether the part consists of processes that can be ended while later parts still run.
    fn is_server(&self) -> bool {
        false
    }

    /// Whether later parts depend on this one, so that they must be restarted with it.
    fn has_dependents(&self) -> bool {
        false
    }
}
