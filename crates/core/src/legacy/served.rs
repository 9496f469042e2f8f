//! The connection from a legacy primary to this secondary. The primary asks for the local state at every heartbeat, and
//! counts as lost when it stops doing so.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::config::Resource;
use crate::event::Event;
use crate::hooks::Hook;
use crate::io::session::RemoteReport;
use crate::io::session::SessionId;
use crate::legacy::action::LegacyAction;
use crate::legacy::input::LegacyInput;
use crate::role::action::Action;
use crate::role::shared::RoleShared;
use crate::time::{Duration, Instant};
use crate::types::State;

/// The connection counts as lost after two heartbeats without a message from the primary, as in hastmon 0.3.
fn silence_limit(base: &RoleShared) -> Duration {
    base.heartbeat() * 2
}

/// Handles an input that does not apply to the current role. A connecting primary is disconnected so that it does not
/// keep waiting.
pub(crate) fn reject(base: &mut RoleShared, input: &LegacyInput) {
    if let LegacyInput::PrimaryConnected { link, .. } = input {
        base.act(Action::Legacy(LegacyAction::Disconnect(*link)));
    }
}

/// The primary being served, if any.
#[derive(Debug, Default)]
pub(crate) struct ServedPrimary(Option<PrimaryConnection>);

#[derive(Debug)]
struct PrimaryConnection {
    link: SessionId,
    from: String,
    last_heard: Instant,
}

impl ServedPrimary {
    /// Returns when the primary counts as lost.
    pub(crate) fn silent_at(&self, base: &RoleShared) -> Option<Instant> {
        self.0.as_ref().map(|primary| primary.last_heard + silence_limit(base))
    }

    pub(crate) fn on_timer(&mut self, now: Instant, base: &mut RoleShared) {
        let limit = silence_limit(base);
        let silent = self.0.take_if(|primary| now.since(primary.last_heard) >= limit);
        Self::on_lost(base, silent, format!("no heartbeat for {limit:?}"));
    }

    /// Handles an input from a primary. `state` is the local state to report in heartbeat replies.
    pub(crate) fn on_input(&mut self, now: Instant, base: &mut RoleShared, input: LegacyInput, state: State) {
        match input {
            LegacyInput::PrimaryConnected { link, from } if base.shutdown.is_none() => {
                Self::on_lost(base, self.0.take(), "a newer connection takes its place".to_string());
                base.event(Event::Connected { remote: from.clone() });
                self.0 = Some(PrimaryConnection { link, from, last_heard: now });
                base.run_hook(Hook::Connect, "a primary has connected");
            }
            LegacyInput::Heartbeat { link, seq } => {
                if let Some(primary) = self.0.as_mut().filter(|primary| primary.link == link) {
                    primary.last_heard = now;
                    base.act(Action::Legacy(LegacyAction::AnswerHeartbeat { link, seq, state }));
                }
            }
            LegacyInput::PrimaryLost { link, why } => {
                Self::on_lost(base, self.0.take_if(|primary| primary.link == link), why);
            }
            LegacyInput::PrimaryConnected { .. } | LegacyInput::Polled { .. } | LegacyInput::Link(..) => {
                reject(base, &input)
            }
        }
    }

    /// Applies new settings. The connection is kept if the primary is still a remote, and its silence is counted from
    /// now.
    pub(crate) fn reconfigure(&mut self, now: Instant, base: &mut RoleShared) {
        let stays = |from: &str| base.resource.remotes.iter().any(|remote| remote.to_string() == from);
        let gone = self.0.take_if(|primary| !stays(&primary.from));
        Self::on_lost(base, gone, "it is no longer a remote".to_string());
        self.0.iter_mut().for_each(|primary| primary.last_heard = now);
    }

    pub(crate) fn close(&mut self, base: &mut RoleShared) {
        if let Some(primary) = self.0.take() {
            base.act(Action::Legacy(LegacyAction::Disconnect(primary.link)));

            base.run_hook(Hook::Disconnect, "connection from the primary closed");
        }
    }

    pub(crate) fn reports(&self, resource: &Resource) -> Vec<RemoteReport> {
        let connected = |address: &str| self.0.as_ref().is_some_and(|primary| primary.from == address);
        resource.remotes.iter().map(|remote| RemoteReport::Connected(connected(&remote.to_string()))).collect()
    }

    fn on_lost(base: &mut RoleShared, gone: Option<PrimaryConnection>, why: String) {
        let Some(primary) = gone else { return };
        base.act(Action::Legacy(LegacyAction::Disconnect(primary.link)));

        base.event(Event::Disconnected { remote: primary.from, why });
        base.run_hook(Hook::Disconnect, "connection from the primary lost");
    }
}
