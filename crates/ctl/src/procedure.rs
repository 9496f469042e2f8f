//! Runs a command that the core has as a state machine: sends its requests and prints its progress.

use hastmon_cluster::call::CallError;
use hastmon_cluster::procedure::{Failure, Next, Procedure, Replies};
use hastmon_host::os::clock;
use hastmon_host::script::printable;

use super::client::{ControlError, print};
use super::waiting::Wait;

/// The reason for a wait, if the procedure gives none.
const UNFINISHED: &str = "the nodes have not finished the last step";

/// `send` returns the replies to one round.
pub(super) fn run<P: Procedure>(
    mut procedure: P,
    send: impl Fn(&[P::Ask]) -> Replies<P::Answer>,
) -> Result<(), Failure> {
    let (mut replies, mut waiting) = (Vec::new(), Wait::new(UNFINISHED));
    loop {
        let mut shown = String::new();
        let next = procedure.step(clock::now(), replies, &mut shown);
        // A lost terminal is no reason to stop halfway.
        let _ = print(&printable::text(&shown));
        if !shown.is_empty() {
            drop(waiting);
            waiting = Wait::new(UNFINISHED);
        }
        waiting.set(procedure.waits_for().unwrap_or_else(|| UNFINISHED.into()));
        replies = match next {
            Next::End(outcome) => return outcome,
            Next::Round(wait, asks) => {
                super::sleep(wait);
                send(&asks)
            }
        };
    }
}

/// The error of a request, as a procedure reads it.
pub(super) fn failure(error: impl Into<ControlError>) -> Failure {
    classify(&error.into())
}

/// Tells whether a failed request was refused, was not sent, or may have taken effect.
pub(super) fn classify(error: &ControlError) -> Failure {
    let text = error.to_string();
    match error {
        ControlError::Refused(_) | ControlError::Call(CallError::Refused(_) | CallError::TooOld(_)) => {
            Failure::Refused(text)
        }
        ControlError::NoAnswer { .. } | ControlError::Call(CallError::Lost(_)) => Failure::Lost(text),
        _ => Failure::Unsent(text),
    }
}
