//! The path of a write: from the client to the primary, over the network to the standbys, and back.
//!
//! Messages are subject to the delays and cuts of the simulated network. A lost one is made up for by the next, as a
//! standby that reconnects would do.

use std::time::Duration;

use hastmon_replica::{CopyId, Origin};

use super::log::{Log, Segment};
use super::{Leader, Server, Store, StoreEvent};
use crate::kernel::ids::HostId;
use crate::kernel::{Kernel, SimEvent};

/// The percentage of writes that the primary sends at once. The others wait for the standby's next request, so that a
/// crash often finds the standbys behind.
const PROMPT_PERCENT: u64 = 50;

#[derive(Debug)]
pub(crate) enum Message {
    /// A standby reports what it has on disk.
    Flushed {
        copy: CopyId,
        tip: Segment,
        wants_log: bool,
    },
    Log(Log),
    /// The primary has exited.
    Closed,
}

impl Leader {
    /// The offset that this copy, which ends at `own`, and all copies that it waits for have on disk.
    pub(super) fn safe_offset(&self, own: u64) -> Option<u64> {
        let (members, _) = self.wait_for.as_ref()?;
        members.iter().try_fold(own, |least, member| Some(least.min(self.followers.get(&member.copy)?.1)))
    }
}

impl Kernel {
    /// The server's own work, which needs no daemon.
    pub(super) fn step_server(&mut self, host: HostId) {
        let (now, is_idle) = (self.now, self.database.is_idle);
        let Store { server, data: Some(data), .. } = self.store(host) else { return };
        match server {
            Server::Writable(leader) if !is_idle => {
                data.log.append();
                leader.waiting.push((data.log.tip().end.offset, now));
                self.acknowledge(host);
                if self.rng.percent(PROMPT_PERCENT) {
                    self.send_log(host);
                }
            }
            Server::Standby { .. } => self.report_flushed(host, true),
            _ => {}
        }
    }

    /// Sends the log of a writable copy to its standbys.
    pub(crate) fn send_log(&mut self, host: HostId) {
        let Store { server: Server::Writable(leader), data: Some(data), .. } = self.store(host) else { return };
        let messages: Vec<_> =
            leader.followers.values().map(|(to, ..)| (*to, Message::Log(data.log.clone()))).collect();
        messages.into_iter().for_each(|(to, message)| self.send_to_store(host, to, message));
    }

    /// Closes the connections of a writable copy's standbys, after all that was sent on them.
    pub(super) fn close_streams(&mut self, host: HostId) {
        let Server::Writable(leader) = &self.database.stores[&host].server else { return };
        for (to, ..) in leader.followers.values() {
            self.events.add(self.now + self.delay.1, SimEvent::Store(*to, StoreEvent::Message(host, Message::Closed)));
        }
    }

    fn report_flushed(&mut self, host: HostId, wants_log: bool) {
        let Store { upstream: Some(to), data: Some(data), .. } = self.store(host) else { return };
        let (to, message) = (*to, Message::Flushed { copy: data.id, tip: data.log.tip(), wants_log });
        self.send_to_store(host, to, message);
    }

    fn send_to_store(&mut self, from: HostId, to: HostId, message: Message) {
        let extra = self.slow.get(&(from, to)).copied().unwrap_or_default();
        let at = self.now + self.rng.between(self.delay) + self.rng.between((Duration::ZERO, extra));
        self.events.add(at, SimEvent::Store(to, StoreEvent::Message(from, message)));
    }

    pub(super) fn reaches_store(&self, from: HostId, to: HostId) -> bool {
        !self.cuts.contains(&(from, to)) && !self.database.stores[&to].is_blocked
    }

    pub(super) fn receive(&mut self, from: HostId, host: HostId, message: Message) {
        if !self.reaches_store(from, host) {
            return;
        }
        let now = self.now;
        let Store { server, data: Some(data), upstream, .. } = self.store(host) else { return };
        match (server, message) {
            (Server::Writable(leader), Message::Flushed { copy, tip, wants_log }) => {
                leader.followers.retain(|_, (at, ..)| *at != from);
                if data.log.has(tip) {
                    leader.followers.insert(copy, (from, tip.end.offset, now));
                }
                let reply = wants_log.then(|| Message::Log(data.log.clone()));
                reply.into_iter().for_each(|reply| self.send_to_store(host, from, reply));
                self.acknowledge(host);
            }
            (Server::Standby { heard, .. }, Message::Closed) if *upstream == Some(from) => *heard = None,
            (Server::Standby { heard, has_diverged }, Message::Log(log)) if *upstream == Some(from) => {
                let is_new = !data.log.has(log.tip());
                (*heard, *has_diverged) = (Some(now), is_new && (data.has_gap || !log.has(data.log.tip())));
                if is_new && !*has_diverged {
                    data.before_restore.take_if(|before| log.tip().end >= before.tip().end);
                    (data.log, data.origin, data.was_hidden) = (log, Origin::Cluster, false);
                    self.report_flushed(host, false);
                }
            }
            _ => {}
        }
    }

    /// Replies to the clients whose writes have reached all copies that they wait for.
    pub(super) fn acknowledge(&mut self, host: HostId) {
        let store = self.database.stores.get_mut(&host).unwrap();
        let Store { server: Server::Writable(leader), data: Some(data), .. } = store else { return };
        let Some(safe) = leader.safe_offset(data.log.tip().end.offset) else { return };
        let count = leader.waiting.partition_point(|(offset, _)| *offset <= safe);
        if let Some(ledger) = &mut self.database.ledger {
            leader.waiting[..count].iter().for_each(|(offset, _)| ledger.record(host, &data.log, *offset));
        }
        let Some((offset, made)) = leader.waiting.drain(..count).next_back() else { return };
        self.database.acknowledged.record(&data.log, offset);
        self.database.last_write = made;
        let stall = self.now - std::mem::replace(&mut self.database.last_reply, self.now);
        self.database.longest_stall = self.database.longest_stall.max(stall);
        self.count("acknowledged writes", count);
        if self.database.is_strict && self.synchronous_standbys(host) == 0 && !self.exclusion.has_lost_writes {
            self.lose_write(format!("{host:?} acknowledges a write alone despite `replication strict`"));
        }
    }
}
