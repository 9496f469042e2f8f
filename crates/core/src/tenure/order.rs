//! What the supervisor tells a tenure later.

use alloc::boxed::Box;
use alloc::string::String;

use crate::config::Resource;
use crate::lease::{GivenBack, Verdict};
use crate::pause::Pause;

/// What the supervisor tells a tenure later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// End: stop what runs here, close the connections, go.
    End {
        /// Why, for the environment of `stop`.
        reason: String,
        /// Somebody waits for the end: hooks that only tell the script of something get a heartbeat, not their whole time.
        hurry: bool,
        /// The node that alone may have the lease next.
        successor: Option<String>,
    },
    /// End, and nobody follows who would find what runs here: the same, in a hurry, and a secondary stops what it is not sure of.
    Leave {
        /// Why, for the environment of `stop`.
        reason: String,
        /// The daemon comes back: what is paused is left as it is.
        goes_on: bool,
    },
    /// The daemon ends, and with it the vote of this node: until another daemon is there, whoever counts on that is right.
    LastWord {
        /// The highest epoch that this node has seen: the lease of the other one must have a higher one.
        highest: u64,
    },
    /// The resource is paused, or no longer.
    Pause(Pause),
    /// Secondary: what it finds running is from before, under no lease: stop it, though the resource is paused.
    MustStop,
    /// A watchdog has polled this node for the resource.
    Polled,
    /// A complaint has been heard: tell the script.
    Complaint,
    /// New settings; `exec` is as before.
    Reconfigure(Box<Resource>),
    /// A reload has given this node so many resources that their scripts could be what keeps it busy, or has ended that.
    OneOfMany(bool),
    /// Primary: the daemon makes way for the next one, and the lease has to last until that is there.
    Bridge,
    /// The vote of this node.
    Verdict(Verdict),
    /// Secondary: stand for the lease; the vote of this node is free. Primary that waits for it: ask again, votes have become free.
    Stand {
        /// The highest epoch that this node's voter has seen. The others' answers may be some heartbeats old, and a vote is given for a higher
        /// epoch alone.
        highest: u64,
        /// The lease was given back a moment ago: votes are free, whatever was heard of them before.
        released: bool,
        /// The lease that was given back last, as far as this node has heard.
        given_back: Option<GivenBack>,
    },
    /// Secondary: it does not take over now. What it has got is given back.
    StandDown,
    /// Secondary: a primary has connected to this node; `None`: no longer.
    ServedBy(Option<String>),
    /// Watchdog: a primary that runs the resource is heard, until the next complaint. The tenure need not ask.
    PrimaryRuns,
    /// Watchdog: tell the secondaries and the script that no primary runs the resource.
    Complain {
        /// The lease was given back, so nobody need wait for its end.
        released: bool,
    },
    /// Primary: hand the resource over to this node if it is ready, or to the best of those that are. Secondary: have the primary hand it over to this one.
    HandOver(Option<String>),
    /// Primary: an operator answers for going on without a majority.
    Force,
    /// The fence script has turned a node off: the others shall know.
    Fenced {
        /// Which.
        node: String,
        /// The epoch that it has held at most.
        epoch: u64,
    },
}
