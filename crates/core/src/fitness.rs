//! What keeps a node from its part when a primary fails, as it tells the others. What it is, each finds out for itself (`supervisor/standby.rs`).

use alloc::string::{String, ToString};
use core::fmt;

use crate::lease::Refusal;
use crate::reason::{Kind, Reason};

/// Letters of what another node says of itself that are read: it goes into logs and on terminals.
pub(crate) const MAX_TOLD: usize = 300;

/// Why no candidate could get a node's vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NoVote {
    /// Its daemon is shutting down.
    Leaving,
    /// The vote is kept for the node that the detail names, until that node releases it or is fenced.
    Kept,
    /// Any other reason.
    #[default]
    Other,
}

impl Kind for NoVote {
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leaving => write!(f, "{}", Refusal::Leaving),
            Self::Kept => write!(f, "{}", Refusal::Kept { holder: detail.to_string() }),
            Self::Other => f.write_str(detail),
        }
    }
}

impl Reason<NoVote> {
    /// The vote is kept for `holder`.
    pub(crate) fn kept_for(holder: &str) -> Self {
        Self::new(NoVote::Kept, holder)
    }
}

impl From<Refusal> for Reason<NoVote> {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Leaving => Self::new(NoVote::Leaving, ""),
            Refusal::Kept { holder } => Self::new(NoVote::Kept, holder),
            other => other.to_string().into(),
        }
    }
}

/// Why a standby would not take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NoTakeover {
    /// Its `status` prints `not ready: `. The detail may change with every call, so other nodes do not get it.
    NotReady,
    /// Its script cannot be started, or its `status` hangs.
    BrokenScript,
    /// It holds off because its own starts failed. The detail is the last failure.
    StartsFailed,
    /// Its worker does not respond.
    WorkerSilent,
    /// Any other reason.
    #[default]
    Other,
}

impl NoTakeover {
    /// Whether this is a result of the eligibility test. The other kinds do not keep an operator from a switchover.
    pub(crate) const fn fails_eligibility(self) -> bool {
        match self {
            Self::NotReady | Self::BrokenScript | Self::WorkerSilent => true,
            Self::StartsFailed | Self::Other => false,
        }
    }
}

impl Kind for NoTakeover {
    fn describe(self, detail: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (head, open, close) = match self {
            Self::NotReady => ("its script says that it is not ready", ": ", ""),
            Self::BrokenScript => ("its script does not work", ": ", ""),
            Self::StartsFailed => ("its starts have failed", " (", ")"),
            Self::WorkerSilent => ("its worker says nothing", ": ", ""),
            Self::Other => ("", "", ""),
        };
        if detail.is_empty() { f.write_str(head) } else { write!(f, "{head}{open}{detail}{close}") }
    }
}

/// What keeps a node from its part, in its own words. They stay the same as long as the reason does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unfit {
    /// Why nobody could have its vote.
    pub vote: Option<Reason<NoVote>>,
    /// Why it would not take over.
    pub takeover: Option<Reason<NoTakeover>>,
    /// All that it lacks for that is the vote of the primary: it does take over what a primary gives up.
    pub needs_primary: bool,
    /// Why it cannot tell whether the resource runs there.
    pub script: Option<String>,
    /// Why a part of the resource cannot work there: an operator cannot have it there, either.
    pub parts: Option<String>,
    /// What is wrong around the resource though it runs there: clients may not reach it, or it cannot write.
    pub trouble: Option<String>,
    /// It reaches another node on the network of the resource's address. Reported only where nodes have several networks.
    pub reaches_network: bool,
}

impl Unfit {
    /// It would take over what a primary gives up.
    pub(crate) const fn would_follow(&self) -> bool {
        (self.takeover.is_none() || self.needs_primary) && self.parts.is_none()
    }

    /// Whether its daemon is shutting down.
    pub(crate) fn is_leaving(&self) -> bool {
        self.vote.as_ref().is_some_and(|why| why.kind == NoVote::Leaving)
    }

    /// Whether it would not take over for a reason of this kind.
    pub(crate) fn has(&self, kind: NoTakeover) -> bool {
        self.takeover.as_ref().is_some_and(|why| why.kind == kind)
    }
}

/// Without control characters. What is too long ends with a whole word and says so: half a path would be taken for all of it.
pub(crate) fn clean(text: &str) -> String {
    const MORE: &str = " ...";
    let letters = || text.chars().filter(|c| !c.is_control());
    if letters().nth(MAX_TOLD).is_none() {
        return letters().collect();
    }
    let head: String = letters().take(MAX_TOLD - MORE.len()).collect();
    [head.rsplit_once(' ').map_or(head.as_str(), |(words, _)| words), MORE].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_too_long_ends_with_a_whole_word_and_says_so() {
        let fits = "\u{e4}".repeat(MAX_TOLD);
        assert_eq!(clean(&fits), fits);
        assert_eq!(clean(&["there is no /srv/", &fits].concat()), "there is no ...");
        assert_eq!(clean(&fits.repeat(2)).chars().count(), MAX_TOLD);
    }
}
