//! Handles configuration reloads: tracks the clients that requested one, and sends them the result.

mod apply;
mod conditions;
mod inherit;
mod losses;
mod preview;
mod rename;

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Action, ConnId, Daemon, DaemonStep, PeerProtocol, STOPPING};
use crate::config::Config;
use crate::event::Event;
use crate::lease::Voters;
use crate::reload_plan::Definition;
use crate::time::Instant;
use crate::wire::reply::ReloadReply;

/// Maximum number of clients waiting for a reload. There are few administrators, and a hanging file system must not use
/// up all control socket connections.
pub(super) const MAX_RELOAD_CLIENTS: usize = 16;
/// The reason for refusing a configuration without resources. A file that is read while being written is often empty,
/// and applying it would stop everything.
const NO_RESOURCE: &str =
    "the configuration has no resource at all; to stop all resources, run hastmonctl role init all, or stop hastmon";

/// The state of reloads. Only one runs at a time, so the configuration read last ends up in effect however long each
/// takes.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    in_progress: bool,
    /// The resources of the current reload whose service runs on this node already.
    pub(super) found_running: Vec<String>,
    /// The clients waiting for the result of the current reload.
    clients: Vec<ConnId>,
    /// The clients that requested another reload meanwhile. It must run too, because the file may have changed since it
    /// was read.
    next: Option<Vec<ConnId>>,
}

impl Daemon {
    /// Refuses all pending reloads because the daemon is shutting down.
    pub(super) fn refuse_reloads(&mut self, step: &mut DaemonStep<'_>) {
        let waiting = self.reloads.next.take();
        self.reloads.clients.extend(waiting.into_iter().flatten());
        self.finish_reload(step, &ReloadReply::Refused(STOPPING.to_string()));
    }

    pub(super) fn on_reload_requested(&mut self, step: &mut DaemonStep<'_>, client: Option<ConnId>) {
        let waiting = self.reloads.clients.len() + self.reloads.next.as_ref().map_or(0, Vec::len);
        if self.common.stopping || waiting >= MAX_RELOAD_CLIENTS {
            let why = if self.common.stopping { STOPPING } else { "too many reload requests are already waiting" };
            step.out.push(Action::Event(None, Event::ReloadFailed { why: why.to_string() }));
            step.reply_to_reload(client, &ReloadReply::Refused(why.to_string()));
        } else if self.reloads.in_progress {
            self.reloads.next.get_or_insert_default().extend(client);
        } else {
            self.reloads.in_progress = true;
            self.reloads.clients.extend(client);
            step.out.push(Action::LoadConfig);
        }
    }

    /// Returns why this configuration would be refused now because of a membership change. The lease is safe only if
    /// the voters change one at a time.
    pub fn why_not_change_nodes(&self, config: &Config) -> Option<String> {
        if self.protocol == PeerProtocol::Legacy {
            return None;
        }
        config.resources.iter().find_map(|new| {
            let (_, supervisor) = self.find(&new.name)?;
            let why =
                supervisor.why_not_need_peer(new).or_else(|| supervisor.why_not_change_nodes(&Voters::of(new)))?;
            Some(alloc::format!("resource {}: {why}", new.name))
        })
    }

    /// Returns why a valid configuration would be refused now.
    fn why_not_reload(&self, now: Instant, config: &Config) -> Option<String> {
        if self.common.stopping {
            return Some(STOPPING.to_string());
        }
        if config.resources.is_empty() && !self.resources.is_empty() {
            return Some(NO_RESOURCE.to_string());
        }
        let legacy = config.why_not_legacy().filter(|_| self.protocol == PeerProtocol::Legacy);
        legacy
            .or_else(|| self.why_not_change_nodes(config))
            .or_else(|| self.why_not_rename(now, &Definition::all(config)))
            .or_else(|| self.why_not_move_parts(config))
    }

    /// Refuses to give a part to another resource while its present one may run on any node.
    fn why_not_move_parts(&self, config: &Config) -> Option<String> {
        let mut moved = self.moved_parts(config).into_iter();
        moved.find(|(owner, _)| !owner.is_stopped() && !owner.is_legacy()).map(|(_, why)| why)
    }

    /// Handles a newly loaded configuration.
    pub(super) fn on_config(&mut self, step: &mut DaemonStep<'_>, config: Config) {
        if let Some(why) = self.why_not_reload(step.now, &config) {
            self.on_reload_failed(step, why, None);
        } else {
            let changes = self.reload(step, config);
            self.finish_reload(step, &ReloadReply::Done(changes));
        }
    }

    /// Reports a failed reload. `why` is one line for the log; `report` is the full text for the requester.
    pub(super) fn on_reload_failed(&mut self, step: &mut DaemonStep<'_>, why: String, reply: Option<ReloadReply>) {
        let reply = reply.unwrap_or_else(|| ReloadReply::Refused(why.clone()));
        step.out.push(Action::Event(None, Event::ReloadFailed { why }));
        self.finish_reload(step, &reply);
    }

    /// Replies to the waiting clients, and starts the next reload if one was requested meanwhile.
    pub(super) fn finish_reload(&mut self, step: &mut DaemonStep<'_>, reply: &ReloadReply) {
        let Reloads { clients, next, .. } = core::mem::take(&mut self.reloads);
        clients.into_iter().for_each(|client| step.reply_to_reload(Some(client), reply));
        if let Some(clients) = next {
            self.reloads = Reloads { in_progress: true, clients, ..Reloads::default() };
            step.out.push(Action::LoadConfig);
        }
    }

    /// Applies a new configuration and returns a summary of the changes.
    pub(super) fn reload(&mut self, step: &mut DaemonStep<'_>, config: Config) -> String {
        step.out.push(Action::CommitConfig);
        let changes = self.apply(step, config).to_string();
        step.out.push(Action::Event(None, Event::Reloaded { changes: changes.clone() }));
        changes
    }
}
