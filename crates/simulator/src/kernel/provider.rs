//! The provider of the routes. It carries a write out some time after it has accepted it, and has no conditions.

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_core::route::{Answer, Call, Fault, FaultKind, Reading};

use crate::event_queue::Time;

/// The time from a call to its result.
pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(80);

#[derive(Debug, Default)]
pub(crate) struct Provider {
    /// The writes of each route, by the time at which they take effect.
    writes: BTreeMap<String, BTreeMap<Time, String>>,
    /// When each request arrived.
    pub(crate) requests: Vec<Time>,
    /// The time until a write takes effect.
    pub(crate) delay: Duration,
    /// This many of the next writes are accepted, and then fail.
    pub(crate) lost_writes: u32,
    /// All calls fail in this way.
    pub(crate) fault: Option<FaultKind>,
    /// This node has a wrong token.
    pub(crate) denies: Option<&'static str>,
}

impl Provider {
    pub(crate) fn holder(&self, now: Time, target: &str) -> &str {
        let latest = self.writes.get(target).and_then(|writes| writes.range(..=now).next_back());
        latest.map_or("", |(_, node)| node)
    }

    pub(crate) fn write(&mut self, at: Time, target: &str, node: &str) {
        self.writes.entry(target.into()).or_default().insert(at, node.into());
    }

    pub(crate) fn answer(&mut self, now: Time, call: &Call) -> Result<Answer, Fault> {
        self.requests.push(now);
        if let Some(kind) = self.fault.or((self.denies == Some(&call.node)).then_some(FaultKind::Denied)) {
            return Err(Fault { kind, text: "simulated".into() });
        }
        let target = &call.route.target;
        if call.replaces.is_none() {
            // The first call also looks the server up.
            self.requests.extend(call.own_id.is_none().then_some(now));
            let holder = self.holder(now, target).into();
            return Ok(Answer::Read(call.node.clone(), Reading { holder, ..Reading::default() }));
        }
        match self.lost_writes.checked_sub(1) {
            Some(left) => self.lost_writes = left,
            None => self.write(now + self.delay, target, &call.node),
        }
        Ok(Answer::Accepted)
    }
}
