//! Tracks the periodic check of whether the parts of the resource can work on this node.

use alloc::string::String;

use super::pair::CANNOT_WRITE;
use crate::config::part_output::PartReport;
use crate::event::Event;
use crate::hooks::failures::part_message;
use crate::reason::message::Message;
use crate::resource::{Context, Supervisor};

impl Supervisor {
    /// Why the parts cannot work on this node, according to the latest check. On one of two hosts, nothing can start
    /// without a vote record either.
    pub(crate) fn parts_fault(&self) -> Option<Message> {
        if self.inbound.pair.cannot_write {
            return Some(CANNOT_WRITE.into());
        }
        // The check examines the configured parts. During a pause, the program in use may get them only later.
        let text = self.parts_fault.as_ref()?;
        Some(match PartReport::read(self.program(), text) {
            Some(report) => part_message(self.program(), &report),
            None => text.clone().into(),
        })
    }

    /// Handles the result of a check, and logs it if it has changed.
    pub(crate) fn on_parts_checked(&mut self, cx: &mut Context<'_>, result: Result<(), String>) {
        match (&self.parts_fault, &result) {
            (before, Err(why)) if before.as_ref() != Some(why) => {
                self.event(cx, Event::PartsFaulty { why: why.clone() });
            }
            (Some(_), Ok(())) => {
                self.event(cx, Event::PartsBack);
                // Any failed starts were caused by the faulty parts, so stop holding off.
                self.hold_off_until = None;
            }
            _ => {}
        }
        if result.is_err() && self.holds_off(cx.now).is_some() {
            // The fault explains the starts that have just failed, and the checks notice its repair.
            self.set_failed_start(cx, None);
        }
        (self.parts_fault, self.carryover.has_checked_parts) = (result.err(), true);
    }
}
