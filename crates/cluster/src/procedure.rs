//! Commands that take several requests are state machines. Each step gets the replies to one round of requests, and
//! returns the next round.

use alloc::string::String;
use alloc::vec::Vec;

use hastmon_core::time::{Duration, Instant};

/// A command that takes several requests.
pub trait Procedure {
    /// One request.
    type Ask;
    /// The reply to a request that has succeeded.
    type Answer;

    /// Handles the replies to the last round, in the order of its requests. The first step gets none. Progress for the
    /// operator is appended to `shown`.
    fn step(&mut self, now: Instant, replies: Replies<Self::Answer>, shown: &mut String) -> Next<Self::Ask>;

    /// The reason to show if the next line of progress takes long.
    fn waits_for(&self) -> Option<String> {
        None
    }
}

/// Lets the caller examine a procedure after it has run.
impl<P: Procedure> Procedure for &mut P {
    type Ask = P::Ask;
    type Answer = P::Answer;

    fn step(&mut self, now: Instant, replies: Replies<Self::Answer>, shown: &mut String) -> Next<Self::Ask> {
        P::step(self, now, replies, shown)
    }

    fn waits_for(&self) -> Option<String> {
        P::waits_for(self)
    }
}

/// The replies to one round.
pub type Replies<T> = Vec<Result<T, Failure>>;

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next<Ask> {
    /// Wait this long, and then send these requests. They may run at the same time.
    Round(Duration, Vec<Ask>),
    /// The command has ended.
    End(Result<(), Failure>),
}

impl<Ask> Next<Ask> {
    pub(crate) fn now(asks: impl IntoIterator<Item = Ask>) -> Self {
        Self::Round(Duration::ZERO, asks.into_iter().collect())
    }
}

/// Why a request or a command has failed, with the text for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// A node has refused.
    #[error("{0}")]
    Refused(String),
    /// The request was not sent.
    #[error("{0}")]
    Unsent(String),
    /// The request was sent, and may have taken effect.
    #[error("{0}")]
    Lost(String),
}

impl Failure {
    pub(crate) fn followed_by(mut self, line: &str) -> Self {
        let (Self::Refused(text) | Self::Unsent(text) | Self::Lost(text)) = &mut self;
        text.extend(["\n", line]);
        self
    }
}
