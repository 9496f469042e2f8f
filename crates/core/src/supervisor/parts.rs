//! Whether the parts of the resource can work on this node: somebody looks now and then, and tells.

use alloc::string::String;

use super::{Context, Supervisor};
use crate::event::Event;

pub(super) mod network;

impl Supervisor {
    /// Why they cannot, as was looked last.
    pub(crate) fn why_faulty(&self) -> Option<&str> {
        self.faulty.as_deref()
    }

    /// Somebody has looked. It is told when that changes.
    pub(crate) fn on_looked(&mut self, cx: &mut Context<'_>, result: Result<(), String>) {
        match (&self.faulty, &result) {
            (before, Err(why)) if before.as_ref() != Some(why) => {
                self.event(cx, Event::PartsFaulty { why: why.clone() });
            }
            (Some(_), Ok(())) => {
                self.event(cx, Event::PartsBack);
                // That is why its starts have failed, if they have.
                self.hold_off_until = None;
            }
            _ => {}
        }
        (self.faulty, self.next.has_checked_parts) = (result.err(), true);
    }
}
