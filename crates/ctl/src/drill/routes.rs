//! Tests whether clients reach the service through its routes: after a switchover, the previous primary connects.

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{checked, json_of, op};
use hastmon_core::route::Reach;
use hastmon_host::os::clock;
use hastmon_host::route::reach::{Attempt, OP};
use serde_json::{Value, json};

use crate::client::call;
use crate::waiting::Wait;

/// A provider's network may lag behind its API, and the standby's server must start before its port is known.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(500);
/// The node waits a few seconds for each address and port that does not answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The test of one route while one node is primary.
#[derive(Debug)]
struct RouteTest {
    from: String,
    primary: String,
    attempt: Attempt,
}

/// The tests of one drill.
#[derive(Debug, Default)]
pub(crate) struct RouteTests(Vec<RouteTest>);

impl RouteTests {
    /// Makes the node `from` connect through each route.
    pub(super) fn run(&mut self, control: &Path, resource: &str, from: &str, primary: &str) {
        let (request, began) = (op(OP).with_str("resource0", resource), clock::now());
        let _wait = Wait::new(format!("{resource}: {from} does not reach {primary} through all routes yet"));
        let attempts = loop {
            let reply = call(control, Some(from), &request, CALL_TIMEOUT).and_then(checked);
            let attempts: Vec<Attempt> = reply.and_then(|reply| json_of(&reply)).unwrap_or_else(|error| {
                vec![Attempt { route: "routes".into(), reach: Reach::Untested, text: error.to_string(), doubt: None }]
            });
            if attempts.iter().all(|it| it.reach <= Reach::Untested) || clock::now().since(began) >= PATIENCE {
                break attempts;
            }
            crate::sleep(RETRY);
        };
        self.0.extend(attempts.into_iter().map(|attempt| RouteTest {
            from: from.into(),
            primary: primary.into(),
            attempt,
        }));
    }

    /// Whether clients get through, or `None` if that is unknown. A doubt ends if the same test passes on another node.
    fn result(&self, attempt: &Attempt) -> Option<bool> {
        let can_pass = self.0.iter().any(|it| it.attempt.route == attempt.route && it.attempt.reach == Reach::Accepted);
        match attempt.reach {
            Reach::Accepted => Some(true),
            Reach::Untested => None,
            _ if attempt.doubt.is_some() && !can_pass => None,
            Reach::Refused | Reach::Standby | Reach::Silent => Some(false),
        }
    }

    /// Why the drill has failed.
    pub(super) fn failure(&self) -> Option<String> {
        let RouteTest { from, primary, attempt } = self.0.iter().find(|it| self.result(&it.attempt) == Some(false))?;
        Some(format!(
            "{from} cannot connect through {} while {primary} is primary: {}. On {primary}, look at the firewall, and \
             run hastmonctl check --run. If only clients may connect, add service_port=none to the line",
            attempt.route, attempt.text
        ))
    }

    /// One line for each test.
    pub(super) fn text(&self) -> String {
        let line = |RouteTest { from, primary, attempt }: &RouteTest| {
            let result = match (self.result(attempt), &attempt.doubt) {
                (Some(true), _) => attempt.text.clone(),
                (Some(false), _) => format!("FAILED: {}", attempt.text),
                (None, Some(doubt)) if attempt.reach != Reach::Untested => {
                    format!("could not be tested: {}, but {doubt}", attempt.text)
                }
                (None, _) => format!("could not be tested: {}", attempt.text),
            };
            format!("{}, from {from} to {primary}: {result}\n", attempt.route)
        };
        self.0.iter().map(line).collect()
    }

    /// `None` for a resource without routes.
    pub(super) fn json(&self) -> Option<Value> {
        let json = |RouteTest { from, primary, attempt }: &RouteTest| {
            let (route, ok) = (attempt.route.strip_prefix("route "), self.result(attempt));
            json!({ "route": route, "from": from, "to": primary, "ok": ok, "text": attempt.text })
        };
        (!self.0.is_empty()).then(|| self.0.iter().map(json).collect())
    }
}
