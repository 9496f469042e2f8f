//! The outbound connections of a simulated daemon to other nodes. Makes only the decisions that the protocol dictates.

use std::collections::BTreeMap;

use hastmon_core::daemon::{Input, LinkCall, LinkId, Loss};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::session::Answer;

use crate::kernel::ids::{HostId, Pid};
use crate::kernel::network::EndId;
use crate::kernel::{Happening, Kernel};

#[derive(Debug, Default)]
pub(super) struct Links(BTreeMap<LinkId, Link>);

#[derive(Debug)]
struct Link {
    end: EndId,
    /// The first message, until it is sent.
    hello: Option<List>,
    is_up: bool,
}

impl Links {
    pub(super) fn open(&mut self, kernel: &mut Kernel, (host, pid): (HostId, Pid), id: LinkId, call: LinkCall) {
        let end = kernel.connect(pid, host, &call.address);
        self.0.insert(id, Link { end, hello: Some(call.hello), is_up: false });
        kernel.after(call.timeout, pid, Happening::CallDeadline(end));
    }

    pub(super) fn say(&self, kernel: &mut Kernel, id: LinkId, message: List) {
        if let Some(link) = self.0.get(&id) {
            assert!(link.is_up, "{id:?} is not up");
            kernel.send_v1(link.end, message);
        }
    }

    pub(super) fn close(&mut self, kernel: &mut Kernel, id: LinkId) {
        self.0.remove(&id).into_iter().for_each(|link| kernel.close(link.end));
    }

    /// Handles an event on a connection. Returns `None` if the connection is not one of these links, or the core needs
    /// no input.
    pub(super) fn handle(&mut self, kernel: &mut Kernel, end: EndId, what: &Happening) -> Option<Input> {
        let (&id, link) = self.0.iter_mut().find(|(_, link)| link.end == end)?;
        let loss = match what {
            Happening::Established(_) => {
                kernel.send_v1(end, link.hello.take()?);
                return None;
            }
            Happening::CallDeadline(_) if link.is_up => return None,
            Happening::CallDeadline(_) => Loss::Failed("no answer in time".to_string()),
            _ => match kernel.take_message(end) {
                Some((_, message)) if link.is_up => {
                    kernel.note_read(end, &message);
                    return Some(Input::LinkSaid(id, message));
                }
                Some((_, message)) => match Answer::decode(&message) {
                    Ok(Answer::Refused { errmsg, .. }) => Loss::Refused(errmsg),
                    _ => {
                        link.is_up = true;
                        return Some(Input::LinkUp(id, message));
                    }
                },
                None if link.is_up || link.hello.is_some() => Loss::Failed(kernel.is_closed(end)?.to_string()),
                None => Loss::Unwelcome(kernel.is_closed(end)?.to_string()),
            },
        };
        self.close(kernel, id);
        Some(Input::LinkLost(id, loss))
    }
}
