//! Attaches the server to the primary. The server may then replace all its data, so that needs the gate's approval.

use std::time::Duration;

use hastmon_replica::{
    Act, Approval, CopyState, Facts, Goal, Ground, Origin, Rebuild, Refusal, Relation, Report, Upstream, authorize,
};

use super::{RedisReplica, TIMEOUT};
use crate::program::now;
use crate::redis::client::{Client, Info};
use crate::redis::keep::Keeper;

/// The time after which the primary's next address is tried. By default it delays a full synchronization by 5 s.
const NEXT_HOST_AFTER: Duration = Duration::from_secs(10);

impl RedisReplica {
    pub(super) fn follow(
        &mut self,
        (goal, primary): (&Goal, &Upstream),
        keeper: &mut Keeper,
        client: &mut Client,
        info: &Info,
    ) -> Result<Report, String> {
        let act = if self.is_ordered(goal) { Act::Clone } else { Act::Follow };
        if act == Act::Follow && self.last.state == CopyState::Streaming {
            (self.linked_at, self.is_retrying) = (now(), false);
            return Ok(self.last.clone());
        }
        let approval = match self.may_replace(act, goal, info, keeper.has_room(info)) {
            Ok(approval) => approval,
            Err(refusal) => {
                self.detach(client, info)?;
                let state = if refusal.needs_operator() { CopyState::Failed } else { CopyState::Diverged };
                return Ok(self.refuse(state, &format!("the server has {} keys", info.keys()), refusal));
            }
        };
        // A server that was replicating a moment ago usually continues where it was, and a failover must not wait for a
        // save. Its data is redundant, and is set aside only when a full synchronization becomes likely.
        let may_continue = act == Act::Follow
            && approval.ground == Ground::Redundant
            && (info.has_backlog() || host_index(info, primary).is_some());
        if approval.keeps && may_continue && (info.is_copying() || (self.is_retrying && !info.is_linked())) {
            keeper.set_aside(approval.ground, client, info)?;
        } else if approval.keeps && !may_continue {
            let may_have_changed = !keeper.is_set_aside && self.detach(client, info)?;
            if may_have_changed || !keeper.set_aside(approval.ground, client, info)? {
                return Ok(self.last_with(self.last.state, "setting the old data aside"));
            }
        }
        if act == Act::Clone {
            return self.discard(approval, keeper, info);
        }
        if self.attach(approval, primary, client, info)? && !may_continue && !self.is_retrying {
            self.approved = Some(approval);
        }
        Ok(self.connecting(primary, info))
    }

    fn may_replace(&self, act: Act, goal: &Goal, info: &Info, has_room: bool) -> Result<Approval, Refusal> {
        let (lineage, ancestry) = (self.history.lineage(), &self.last.ancestry);
        let is_in_generation = matches!(goal, Goal::Follow { primary, .. }
            if host_index(info, primary).is_some() && primary.generation == lineage.position().generation);
        let relation = match ancestry.compare(lineage.offset, &self.evidence.primary, u64::MAX) {
            // A primary of an earlier release sends no ancestry. Only that primary has written in its generation.
            Relation::Unknown if is_in_generation && ancestry.origin == Origin::Cluster => Relation::Behind,
            relation => relation,
        };
        let facts = Facts {
            is_empty: lineage.is_empty() || info.keys() == 0,
            relation,
            origin: ancestry.origin,
            position: self.last.position,
            has_left_set: !matches!(goal, Goal::Follow { rebuild: Rebuild::Forbidden, .. }),
            has_room,
            is_ordered: self.is_ordered(goal),
        };
        authorize(act, &facts, &self.evidence)
    }

    /// Kills the server and removes its files. The next server is empty, so it copies everything.
    fn discard(&mut self, approval: Approval, keeper: &mut Keeper, info: &Info) -> Result<Report, String> {
        if !approval.keeps && approval.ground != Ground::Empty {
            // The memory could not be saved. The older files can stay until their space is needed.
            let _ = keeper.keep_files(approval.ground, info);
        }
        self.unless_promoted(|| self.instance.server.kill(TIMEOUT).and_then(|()| keeper.storage.remove_all(approval)))?;
        self.approved = Some(approval);
        Ok(self.last_with(CopyState::Preparing, "starting the server without data"))
    }

    /// Gives the server the primary's first address, or the next one after a while. Returns whether it has done so.
    fn attach(&mut self, _: Approval, primary: &Upstream, client: &mut Client, info: &Info) -> Result<bool, String> {
        let index = host_index(info, primary);
        if info.is_copying() {
            self.linked_at = now();
        }
        if index.is_some() && now() - self.linked_at < NEXT_HOST_AFTER {
            return Ok(false);
        }
        let host = index.and_then(|index| primary.hosts.get(index + 1)).or(primary.hosts.first());
        let unknown = || format!("the address of {} is unknown", primary.member.node);
        let (host, port) = host.zip(primary.port).ok_or_else(unknown)?;
        (self.linked_at, self.is_retrying) = (now(), index.is_some());
        self.unless_promoted(|| client.call(&["REPLICAOF", host, &port.to_string()]).map(drop)).map(|()| true)
    }

    fn connecting(&self, primary: &Upstream, info: &Info) -> Report {
        let (node, copied) = (&primary.member.node, info.number("master_sync_read_bytes") >> 20);
        if info.is_copying() {
            return self.last_with(self.last.state, format!("copying all data from {node}: {copied} MB"));
        }
        self.last_with(self.last.state, format!("connecting to {node}; if this lasts, see the server's log"))
    }
}

/// Which of the primary's addresses the server uses, if any.
pub(super) fn host_index(info: &Info, primary: &Upstream) -> Option<usize> {
    let index = primary.hosts.iter().position(|host| host == info.text("master_host"));
    index.filter(|_| primary.port.map(u64::from) == Some(info.number("master_port")))
}
