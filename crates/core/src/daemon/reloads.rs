//! The configuration is read again: who has asked for it, and what came of it.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::{Action, ConnId, Daemon, Pass, PeerProtocol, STOPPING};
use crate::config::Config;
use crate::event::Event;
use crate::lease::Voters;
use crate::wire::reply::ReloadReply;

/// Callers that may wait for a reload to end. Administrators are few, and a file system that hangs must not use up the control socket.
pub(super) const MAX_RELOAD_CALLERS: usize = 16;
/// A file that is read while it is written is often empty, and would stop everything.
const NO_RESOURCE: &str =
    "the file has no resource at all; to switch all of them off: hastmonctl role init all, or end hastmon";

/// One reload at a time: what was read last is in force at the end, however long each takes.
#[derive(Debug, Default)]
pub(super) struct Reloads {
    under_way: bool,
    /// Who waits to hear what comes of the one under way.
    callers: Vec<ConnId>,
    /// It was asked for again meanwhile, by these: the file may have changed since it was read.
    next: Option<Vec<ConnId>>,
}

impl Daemon {
    /// The daemon stops: nobody waits for a reload any more.
    pub(super) fn refuse_reloads(&mut self, pass: &mut Pass<'_>) {
        let waiting = self.reloads.next.take();
        self.reloads.callers.extend(waiting.into_iter().flatten());
        self.on_reload_over(pass, &ReloadReply::Refused(STOPPING.to_string()));
    }

    pub(super) fn on_reload_asked(&mut self, pass: &mut Pass<'_>, caller: Option<ConnId>) {
        let waiting = self.reloads.callers.len() + self.reloads.next.as_ref().map_or(0, Vec::len);
        if self.common.stopping || waiting >= MAX_RELOAD_CALLERS {
            let why =
                if self.common.stopping { STOPPING } else { "many wait already for the configuration to be read" };
            pass.out.push(Action::Event(None, Event::ReloadFailed { why: why.to_string() }));
            pass.reply_to_reload(caller, &ReloadReply::Refused(why.to_string()));
        } else if self.reloads.under_way {
            self.reloads.next.get_or_insert_default().extend(caller);
        } else {
            self.reloads.under_way = true;
            self.reloads.callers.extend(caller);
            pass.out.push(Action::LoadConfig);
        }
    }

    /// Why a reload of this configuration would be refused now, because of the nodes of a resource: the lease is safe only if its voters change one
    /// by one.
    pub fn why_not_change_nodes(&self, config: &Config) -> Option<String> {
        if self.peers == PeerProtocol::Legacy {
            return None;
        }
        config.resources.iter().find_map(|new| {
            let (_, supervisor) = self.find(&new.name)?;
            let why = supervisor.why_not_change_nodes(&Voters::of(new))?;
            Some(alloc::format!("resource {}: {why}", new.name))
        })
    }

    /// The file has been read.
    pub(super) fn on_config(&mut self, pass: &mut Pass<'_>, config: Config) {
        if self.common.stopping {
            self.on_reload_failed(pass, STOPPING.to_string(), None);
        } else if config.resources.is_empty() && !self.resources.is_empty() {
            self.on_reload_failed(pass, NO_RESOURCE.to_string(), None);
        } else if let Some(why) = self.why_not_change_nodes(&config).or_else(|| self.why_not_rename(pass.now, &config))
        {
            self.on_reload_failed(pass, why, None);
        } else {
            let changes = self.reload(pass, config);
            self.on_reload_over(pass, &ReloadReply::Done(changes));
        }
    }

    /// Nothing changes: why, in one line for the log, and in as many as it takes for who asked.
    pub(super) fn on_reload_failed(&mut self, pass: &mut Pass<'_>, why: String, reply: Option<ReloadReply>) {
        let reply = reply.unwrap_or_else(|| ReloadReply::Refused(why.clone()));
        pass.out.push(Action::Event(None, Event::ReloadFailed { why }));
        self.on_reload_over(pass, &reply);
    }

    /// Tells who asked for it, and begins the next one if it was asked for meanwhile.
    pub(super) fn on_reload_over(&mut self, pass: &mut Pass<'_>, reply: &ReloadReply) {
        let Reloads { callers, next, .. } = core::mem::take(&mut self.reloads);
        callers.into_iter().for_each(|caller| pass.reply_to_reload(Some(caller), reply));
        if let Some(callers) = next {
            self.reloads = Reloads { under_way: true, callers, next: None };
            pass.out.push(Action::LoadConfig);
        }
    }

    /// Puts a new configuration into force; says what it changes.
    pub(super) fn reload(&mut self, pass: &mut Pass<'_>, config: Config) -> String {
        pass.out.push(Action::Adopt);
        let changes = self.apply(pass, config).to_string();
        pass.out.push(Action::Event(None, Event::Reloaded { changes: changes.clone() }));
        changes
    }
}
