//! What comes from nodes of hastmon 0.3, and for which role it is.

use super::{Action, Duty, OriginalInput, Worker};
use crate::time::Instant;

impl Worker {
    pub(super) fn hear_original(&mut self, now: Instant, said: OriginalInput) {
        let base = &mut self.base;
        match (said, &mut self.duty) {
            (OriginalInput::PrimaryConnected { link, from }, Duty::Secondary(secondary)) if base.ending.is_none() => {
                secondary.served().on_connected(now, base, link, from);
            }
            (OriginalInput::PrimaryConnected { link, .. }, _) => base.act(Action::Disconnect(link)),
            (OriginalInput::Heartbeat { link, seq }, Duty::Secondary(secondary)) => {
                secondary.on_heartbeat(now, base, link, seq);
            }
            (OriginalInput::PrimaryLost { link, why }, Duty::Secondary(secondary)) => {
                secondary.served().on_lost(now, base, link, why);
            }
            (OriginalInput::Polled { link, answer }, Duty::Polls(polls)) => polls.on_answer(now, base, link, answer),
            (OriginalInput::Heartbeat { .. } | OriginalInput::PrimaryLost { .. } | OriginalInput::Polled { .. }, _) => {
            }
        }
    }
}
