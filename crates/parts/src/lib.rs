//! What a resource is made of: an address, a unit of the service manager, a file system, an OCF agent. Each is started, stopped and looked at here.
//! Knows nothing of leases, roles and other nodes, and of no file of hastmon.
//!
//! Calls block. They run in a process of their own, one at a time, that is ended from outside when it takes too long: what a call does may be cut short
//! anywhere, and the next call finds out what there is.

use std::time::Duration;

pub mod address;
mod container;
#[cfg(target_os = "linux")]
mod control_group;
pub mod exec;
pub mod filesystem;
pub mod journal;
mod named;
mod names;
pub mod ocf;
#[cfg(target_os = "linux")]
pub mod pidfile;
#[cfg(target_os = "linux")]
pub mod proc;
pub mod process;
mod program;
pub mod sequence;
pub mod unit;
pub mod watch;

/// The variable in which a process is told its parts. It may have secrets, so no program that is started for a part has it.
pub const VARIABLE: &str = "HASTMON_PARTS";

/// What is there of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It works.
    Runs,
    /// It works, and something around it is wrong that no other start would mend: what, for the log.
    Troubled(String),
    /// Nothing of it is here.
    Stopped,
    /// Something of it is here and does not work, or nobody can tell: why, for the log.
    Unclear(String),
}

impl State {
    /// Whether it works.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        matches!(self, Self::Runs | Self::Troubled(_))
    }
}

/// One thing that a resource is made of. What goes wrong is told in a sentence without a full stop: what, and what to do.
pub trait Part {
    /// What keeps it from ever working on this node. Changes nothing.
    ///
    /// # Errors
    /// Something does.
    fn check(&self) -> Result<(), String>;

    /// The faults of [`check`](Self::check) that prove that a start would fail. Only these keep a node from taking over.
    ///
    /// # Errors
    /// It cannot start on this node.
    fn check_can_start(&self) -> Result<(), String> {
        self.check()
    }

    /// What may go wrong with it though it works, and what to do. Changes nothing.
    fn doubt(&self) -> Option<String> {
        None
    }

    /// From now on hastmon alone starts and stops it on this node. Called at each change of role, and may be called again.
    ///
    /// # Errors
    /// Somebody else may start it.
    fn take_charge(&self) -> Result<(), String> {
        Ok(())
    }

    /// From now on others may start and stop it, too. Leaves it as it is.
    ///
    /// # Errors
    /// They are still kept from it.
    fn release(&self) -> Result<(), String> {
        Ok(())
    }

    /// After a trial, which has stopped it: leaves it as if there had been none.
    ///
    /// # Errors
    /// Something of the trial is left.
    fn forget_trial(&self) -> Result<(), String> {
        self.release()
    }

    /// Makes it work; changes nothing when it does. Returns when it works.
    ///
    /// # Errors
    /// It does not work. Something of it may be here.
    fn start(&self) -> Result<(), String>;

    /// Ends it; changes nothing when nothing is here. `within` is what the whole call has, so that it can still say what went wrong.
    ///
    /// # Errors
    /// Something of it may still be here.
    fn stop(&self, within: Duration) -> Result<(), String>;

    /// Ends it at once, at whatever cost to it: another host may start it when `within` is over.
    ///
    /// # Errors
    /// Something of it may still be here.
    fn kill(&self, within: Duration) -> Result<(), String> {
        self.stop(within)
    }

    /// Looks, quickly, and changes nothing.
    fn status(&self) -> State;

    /// Why it has ended, when nobody has stopped it, as far as that is known.
    fn last_words(&self) -> Option<String> {
        None
    }

    /// Events for which it wants a certain time, by the word of those who have made it.
    fn advised_limits(&self) -> Vec<(&'static str, Duration)> {
        Vec::new()
    }

    /// The time to give [`stop`](Self::stop), if the part advises one.
    fn advised_stop(&self) -> Option<Duration> {
        None
    }

    /// Whether it follows the OCF rules: it is started only when it is cleanly stopped, and any failure calls for a stop.
    fn is_agent(&self) -> bool {
        false
    }

    /// The status just before a start. Any error, and no answer `within` the limit, is [`State::Unclear`].
    fn probe(&self, _within: Duration) -> State {
        self.status()
    }

    /// Why the last `stop` did not even try, if so: programs are missing, or the parameters are invalid.
    fn refusal(&self) -> Option<String> {
        None
    }

    /// What tells at once when that changes. To be asked for after it was seen to work (`runs`), or that nothing of it is here.
    fn watch(&self, _runs: bool) -> watch::Watch {
        watch::Watch::default()
    }

    /// Another event that scripts may want to know of.
    ///
    /// # Errors
    /// A script says so.
    fn tell(&self, _event: &str) -> Result<(), String> {
        Ok(())
    }

    /// Whether its end takes no time to speak of.
    fn ends_at_once(&self) -> bool {
        false
    }

    /// Whether parts that are started after this one work on what it gives them, and have to be started anew with it.
    fn carries_others(&self) -> bool {
        false
    }
}
