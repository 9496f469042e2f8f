//! Decides when a primary reports to its `notify` script that a standby is not ready.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use hastmon_replica::message::Message;

use crate::event::Event;
use crate::readiness::{Cause, Verdict};
use crate::report::standbys::verdicts;
use crate::resource::Supervisor;
use crate::time::{Duration, Instant};
use crate::types::Role;

/// A former primary has usually become a ready standby within this time.
const DELAY: Duration = Duration::from_secs(30);

/// For each resource and standby, since when the standby is not ready; `None` once that has been reported.
#[derive(Debug, Default)]
pub struct StandbyWatch(BTreeMap<(String, String), Option<Instant>>);

impl StandbyWatch {
    /// Returns the events that are due, each with its resource. Call it every few seconds.
    pub fn check(&mut self, now: Instant, resources: &[Supervisor]) -> Vec<(String, Event)> {
        let (mut known, mut events) = (core::mem::take(&mut self.0), Vec::new());
        for resource in resources.iter().filter(|it| it.settings().notify.is_some() && it.role() == Role::Primary) {
            if resource.is_paused() || resource.is_stopped() {
                continue;
            }
            let name = &resource.settings().name;
            for Verdict { node, causes, .. } in verdicts(now, resource) {
                // An unreachable node has its own event, and a drain is planned.
                let texts = causes.into_iter().filter(|(cause, _)| *cause != Cause::Unreachable).map(|(_, text)| text);
                let why = Message::join(texts).filter(|_| resource.restrictions().drain_of(&node).is_none());
                let Some(why) = why else { continue };
                let key = (name.clone(), node.clone());
                let mut since = known.remove(&key).unwrap_or(Some(now));
                if since.take_if(|since| now.since(*since) >= DELAY).is_some() {
                    events.push((name.clone(), Event::StandbyNotReady { node, why: why.to_string() }));
                }
                self.0.insert(key, since);
            }
        }
        events
    }
}
