//! Tracks the periodic check of whether the parts of the resource can work on this node.

use alloc::string::String;

use hastmon_replica::message::Message;

use super::pair::CANNOT_WRITE;
use crate::config::Part;
use crate::config::part_output::PartReport;
use crate::event::Event;
use crate::hooks::Hook;
use crate::hooks::failures::part_message;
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
        let start = self.exits.give_up_failures.iter().find(|failure| failure.hook == Hook::Start);
        if result.is_ok() && start.and_then(|start| start.failed_part(self.program())).is_some_and(Part::is_address) {
            // The check covers what an address needs. A cable may have been out only between two checks.
            self.set_failed_start(cx, None);
            if self.holds_off(cx.now).is_none() {
                self.exits.give_up_failures.clear();
            }
        }
        (self.parts_fault, self.carryover.has_checked_parts) = (result.err(), true);
    }
}

#[cfg(test)]
mod tests {
    use crate::node::Input;
    use crate::testing::net::{A, B, Net};
    use crate::testing::{RESOURCE, s};
    use crate::wire::request::Request;

    const FILE: &str = "heartbeat_interval 1 timeout 2 secret \"a secret that nobody guesses\"
        node a 10.0.0.1
        node b 10.0.0.2
        witness c 10.0.0.3
        resource r {
            address 10.0.0.9/24
            unit web
        }";

    #[test]
    fn passed_check_ends_a_failed_start_only_if_an_address_has_caused_it() {
        for (line, is_ended) in [("address 10.0.0.9/24: eth0 has no carrier", true), ("unit web: failed", false)] {
            let mut net = Net::of([FILE; 3]);
            net.wait(s(10));
            net.nodes[B].host.cannot_start.insert(RESOURCE.into());
            net.nodes[B].host.output = [line.into()].into();
            net.control(A, &Request::Switchover { resource: RESOURCE.into(), to: Some("b".into()) });
            net.wait(s(120));
            net.give(B, Input::PartsChecked { resource: RESOURCE.into(), result: Ok(()) });
            assert_eq!(net.resource(B, RESOURCE).carryover.failed_start.why.is_none(), is_ended, "{line}");
        }
    }
}
