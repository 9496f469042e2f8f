//! Answers a peer's status request before a test run of a script. The request changes no state and does not count as
//! contact with the peer.

use alloc::vec::Vec;
use core::net::SocketAddr;

use crate::io::action::Action;
use crate::io::ids::ConnId;
use crate::node::{Daemon, DaemonStep};
use crate::wire::last_release::check_peer;
use crate::wire::nv::List;
use crate::wire::remote_status::Inquiry;
use crate::wire::reply::{Entry, Reply, ResourceStatus};

impl Daemon {
    pub(in crate::node) fn on_inquiry(
        &self,
        step: &mut DaemonStep<'_>,
        conn: ConnId,
        client: SocketAddr,
        inquiry: &Inquiry,
        first: &List,
    ) {
        let Inquiry { version, node, resource } = inquiry;
        let authorized = self.authorize_inquiry(resource, node, client.ip(), first);
        match authorized.and_then(|supervisor| check_peer(node, version).map(|()| supervisor)) {
            Ok(supervisor) => {
                let mut status = self.status_of(step.now, supervisor);
                // Omit the script's output: the peer does not need it, and it may be long.
                status.lines = Vec::new();
                status.detail.iter_mut().for_each(|detail| detail.script_failures = Vec::new());
                let key = supervisor.settings().key.clone();
                let entry: Entry<ResourceStatus> = Entry { resource: resource.clone(), outcome: Ok(status) };
                let answer = Reply::Entries(Vec::from([entry])).encode();
                step.out.push(Action::Welcome { conn, answer, key });
            }
            Err(why) => step.refuse_hello(conn, &client, &alloc::format!("status request for {resource}: "), why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Input;
    use crate::testing::{DaemonBench, RESOURCE};
    use crate::types::{Role, State};
    use crate::wire::reply::StatusReply;
    use alloc::string::ToString;

    /// Sends a status request from the given address and returns the reply, or `None` if it is refused.
    fn request_status(bench: &mut DaemonBench, from: &str, node: &str) -> Option<ResourceStatus> {
        let [version, node, resource] = ["1", node, RESOURCE].map(ToString::to_string);
        let (conn, client) = (ConnId(900), DaemonBench::client_at(from));
        let before = bench.actions.len();
        bench.give(Input::Hello { conn, client, message: Inquiry { version, node, resource }.encode() });
        let answer = bench.actions.drain(before..).find_map(|action| match action {
            Action::Welcome { answer, .. } => Some(answer),
            _ => None,
        })?;
        let StatusReply::Entries(mut entries) = StatusReply::decode(&answer).unwrap() else { return None };
        entries.pop()?.outcome.ok()
    }

    #[test]
    fn inquiry_returns_the_status_and_does_not_count_as_contact() {
        let mut bench = DaemonBench::with_lease("", "");
        bench.peer("b", Role::Primary, 1, State::Run);
        let status = request_status(&mut bench, "10.0.0.3", "c").unwrap();
        assert_eq!(status.role, Role::Init);
        let detail = status.detail.unwrap();
        assert_eq!((detail.node.as_str(), detail.runs_on.as_deref()), ("a", Some("b")));
        assert!(bench.daemon.resources()[0].inbound().state_on("c").is_none());
        for (from, node) in [("10.0.0.99", "c"), ("10.0.0.3", "stranger"), ("10.0.0.3", "a")] {
            assert_eq!(request_status(&mut bench, from, node), None, "{node} at {from}");
        }
    }
}
