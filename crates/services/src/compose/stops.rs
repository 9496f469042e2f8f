//! The services that somebody has stopped, as a backup does. An engine leaves them stopped, and so does hastmon for a time.
//! `compose down`, and a `compose up` that replaces containers, begin with such a stop too.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::container::text;

/// A stopped service is started again after this time, so that a backup that has failed causes no lasting outage.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Stops {
    /// The time of day at which hastmon has last stopped or started a container. Earlier events do not count.
    pub(super) since: String,
    /// The monotonic time at which each service was found stopped.
    pub(super) services: BTreeMap<String, Duration>,
}

/// The last action on each service, from the output of `events`. Docker and Podman name the fields differently.
pub(super) fn last_actions(events: &str) -> BTreeMap<String, String> {
    let action = |event: Value| {
        let (action, labels) =
            if event.get("Actor").is_some() { ("/Action", "/Actor/Attributes") } else { ("/Status", "/Attributes") };
        (text(&event, &format!("{labels}/com.docker.compose.service")).to_owned(), text(&event, action).to_owned())
    };
    events.lines().filter_map(|line| serde_json::from_str(line).ok()).map(action).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_event_of_each_service_counts() {
        let events = r#"{"Action": "stop", "Actor": {"Attributes": {"com.docker.compose.service": "web"}}}
            {"Action": "stop", "Actor": {"Attributes": {"com.docker.compose.service": "db"}}}
            {"Action": "start", "Actor": {"Attributes": {"com.docker.compose.service": "web"}}}
            {"Status": "kill", "Attributes": {"com.docker.compose.service": "mail"}}"#;
        let found: Vec<String> =
            last_actions(events).iter().map(|(service, action)| format!("{service} {action}")).collect();
        assert_eq!(found, ["db stop", "mail kill", "web start"]);
    }
}
