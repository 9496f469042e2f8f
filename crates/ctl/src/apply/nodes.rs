//! Sends the requests of `apply` to the nodes of the new configuration.

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked};
use hastmon_core::config::Config;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::apply::{IDENTITY, Step, request};
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::cluster::peer::Peer;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::script::printable;

use crate::client::{call, call_directly};

/// The time for a step that reads files or checks parts, both of which may hang.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The time for a step that a daemon answers from memory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// This node and its peers.
pub(super) struct Nodes<'a> {
    pub(super) control: &'a Path,
    pub(super) me: &'a str,
    /// The control socket after the reload.
    next_control: &'a Path,
    peers: Vec<Peer>,
    keys: Vec<ApplyKey>,
    /// The hash of the new configuration.
    pub(super) identity: u64,
}

impl<'a> Nodes<'a> {
    pub(super) fn of(control: &'a Path, config: &'a Config, files: &Snapshot, keys: Vec<ApplyKey>) -> Self {
        Self {
            control,
            next_control: Path::new(&config.control),
            me: config.own_name(),
            peers: Peer::all(config, &config.resources),
            keys,
            identity: files.identity(config),
        }
    }

    pub(super) fn names(&self) -> Vec<&str> {
        self.peers.iter().map(|peer| peer.name.as_str()).chain([self.me]).collect()
    }

    /// Sends a request, and repeats it with a proof if the node asks for an apply key that this host has.
    pub(super) fn send(&self, node: &str, message: &List, timeout: Duration) -> Result<List, CallError> {
        let reply = self.deliver(node, message, timeout)?;
        let proven = self.keys.iter().find_map(|key| key.prove(node, message, &reply));
        proven.map_or(Ok(reply), |message| self.deliver(node, &message, timeout))
    }

    /// Sends a request through the local daemon. A node that it cannot reach may be new, or already have its new
    /// address or secret, so that node is called directly.
    fn deliver(&self, node: &str, message: &List, timeout: Duration) -> Result<List, CallError> {
        let peer = self.peers.iter().find(|peer| peer.name == node);
        let control =
            if !self.control.exists() && self.next_control.exists() { self.next_control } else { self.control };
        match (call(control, peer.map(|_| node), message, timeout), peer) {
            (Err(CallError::Unreachable(_)), Some(peer)) => call_directly(peer, message, timeout),
            (reply, _) => reply,
        }
    }

    pub(super) fn step(&self, node: &str, step: Step, files: Option<&Snapshot>) -> Result<List, CallError> {
        let timeout = if matches!(step, Step::Renew | Step::Unlock) { LOCK_TIMEOUT } else { TIMEOUT };
        let identity = matches!(step, Step::Lock { .. }).then_some(self.identity);
        let message = request(step, files).with_some(identity, |list, hash| list.with_u64(IDENTITY, hash));
        self.send(node, &message, timeout).and_then(checked).map_err(|error| match error {
            CallError::Refused(why) => refusal(node, &why),
            other => other,
        })
    }

    /// Takes a step on several nodes at once.
    pub(super) fn each<'n>(
        &self,
        nodes: &[&'n str],
        step: Step,
        files: Option<&Snapshot>,
    ) -> Vec<(&'n str, Result<List, CallError>)> {
        nodes.iter().copied().zip(at_once(nodes, |node| self.step(node, step, files))).collect()
    }
}

/// Sends each request in a thread of its own, or in this one if no thread can be started.
pub(super) fn at_once<R: Sync, T: Send>(requests: &[R], send: impl Fn(&R) -> T + Sync) -> Vec<T> {
    let send = &send;
    std::thread::scope(|scope| {
        let spawn = |request| std::thread::Builder::new().spawn_scoped(scope, move || send(request));
        let threads: Vec<_> = requests.iter().map(spawn).collect();
        let replies = threads.into_iter().map(|thread| thread.ok()?.join().ok());
        replies.zip(requests).map(|(reply, request)| reply.unwrap_or_else(|| send(request))).collect()
    })
}

/// Names the node that has sent a refusal.
pub(super) fn refusal(node: &str, why: &str) -> CallError {
    CallError::Refused(format!("node {node}: {}", printable::text(why.trim_end())))
}
