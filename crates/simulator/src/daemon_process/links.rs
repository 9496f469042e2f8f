//! The outbound connections of a simulated daemon to other nodes. Makes only the decisions that the protocol dictates.

use std::collections::BTreeMap;

use hastmon_core::node::{Input, LinkError, LinkId, LinkParams};
use hastmon_core::wire::nv::List;
use hastmon_core::wire::tag;
use hastmon_core::wire::v0_session::LegacyReply;

use crate::kernel::ids::{HostId, Pid};
use crate::kernel::network::EndpointId;
use crate::kernel::{Kernel, ProcessEvent};

#[derive(Debug, Default)]
pub(super) struct SimLinks(BTreeMap<LinkId, SimLink>);

#[derive(Debug)]
struct SimLink {
    end: EndpointId,
    /// The first message, until it is sent.
    hello: Option<List>,
    is_up: bool,
}

impl SimLinks {
    pub(super) fn open(&mut self, kernel: &mut Kernel, (host, pid): (HostId, Pid), id: LinkId, params: LinkParams) {
        let end = kernel.connect(pid, host, &params.address);
        let hello = match &params.key {
            Some(key) if kernel.uses_tags => tag::add(params.hello.with_u8s(tag::NOISE, &[0]), key),
            _ => params.hello,
        };
        self.0.insert(id, SimLink { end, hello: Some(hello), is_up: false });
        kernel.deliver_after(params.timeout, pid, ProcessEvent::ConnectTimeout(end));
    }

    pub(super) fn send(&self, kernel: &mut Kernel, id: LinkId, message: List) {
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
    pub(super) fn handle(&mut self, kernel: &mut Kernel, end: EndpointId, event: &ProcessEvent) -> Option<Input> {
        let (&id, link) = self.0.iter_mut().find(|(_, link)| link.end == end)?;
        let error = match event {
            ProcessEvent::Established(_) => {
                kernel.send_v1(end, link.hello.take()?);
                return None;
            }
            ProcessEvent::ConnectTimeout(_) if link.is_up => return None,
            ProcessEvent::ConnectTimeout(_) => LinkError::Failed("no answer in time".to_string()),
            _ => match kernel.take_message(end) {
                Some((_, message)) if link.is_up => {
                    kernel.record_read(end, &message);
                    return Some(Input::LinkReply(id, message));
                }
                Some((_, message)) => match LegacyReply::decode(&message) {
                    Ok(LegacyReply::Refused { errmsg, .. }) => LinkError::Refused(errmsg),
                    _ => {
                        link.is_up = true;
                        return Some(Input::LinkUp(id, message));
                    }
                },
                None if link.hello.is_some() => LinkError::NotListening(kernel.close_reason(end)?.to_string()),
                None if link.is_up => LinkError::Failed(kernel.close_reason(end)?.to_string()),
                None => LinkError::HandshakeFailed(kernel.close_reason(end)?.to_string()),
            },
        };
        self.close(kernel, id);
        Some(Input::LinkLost(id, error))
    }
}
