//! Finds the services of a started stack that somebody has stopped. Only the engine's events tell a stop from a crash.

use std::time::Duration;

use hastmon_sys::program::now;
use jiff::Timestamp;

use super::{EXIT_DELAY, Stack};
use crate::compose::model::Service;
use crate::compose::record::Fact;
use crate::compose::stops::{HOLD_TIME, Stops, last_actions};
use crate::container::{Container, State};

/// A time of day as the engines read it.
fn time_of_day(from_now: Duration) -> String {
    let time = Timestamp::now().as_duration().unsigned_abs() + from_now;
    format!("{}.{:09}", time.as_secs(), time.subsec_nanos())
}

impl Stack {
    fn stops(&self) -> Stops {
        self.record.read(Fact::Stops).unwrap_or_default()
    }

    /// Call this after hastmon itself has stopped or started containers.
    pub(super) fn note_own_action(&self) {
        // A full /run must not disturb a running stack.
        let _ = self.record.write(Fact::Stops, &Stops { since: time_of_day(Duration::ZERO), ..self.stops() });
    }

    pub(super) fn has_held_service(&self) -> bool {
        self.stops().services.values().any(|since| now() < *since + HOLD_TIME)
    }

    /// The services that stay stopped for now.
    pub(super) fn held(&self, services: &[Service], containers: &[Container]) -> Vec<String> {
        if self.record.has(Fact::Stopping) {
            return Vec::new();
        }
        let (mut stops, any_is_alive) = (self.stops(), containers.iter().any(Container::is_alive));
        if stops.since.is_empty() {
            stops.since = time_of_day(Duration::ZERO);
        }
        let own = |service: &Service| {
            Vec::from_iter(containers.iter().filter(|it| it.service == service.name && !it.is_one_off))
        };
        let is_down = |service: &&Service| {
            let is_done = |it: &&Container| {
                it.is_waiting || (service.may_finish && any_is_alive && it.state == State::Exited(Some(0)))
            };
            let own = own(service);
            if own.is_empty() {
                !(service.may_finish && any_is_alive)
            } else {
                own.iter().any(|it| !it.is_alive() && !is_done(it))
            }
        };
        let down: Vec<&Service> = services.iter().filter(is_down).collect();
        stops.services.retain(|name, _| down.iter().any(|service| service.name == *name));
        if !down.is_empty() {
            // Podman has no event for a stop, but marks the container, as it does after a kill.
            let kinds = ["start", if self.engine.is_podman() { "kill" } else { "stop" }];
            // The event follows the exit.
            let events = self.engine.events(kinds, [&stops.since, &time_of_day(EXIT_DELAY)], Some(self.deadline));
            let actions = last_actions(&events.unwrap_or_default());
            for service in down {
                let action = actions.get(&service.name).map_or("", String::as_str);
                let is_marked = own(service).iter().any(|it| it.was_stopped && matches!(it.state, State::Exited(_)));
                if action == "start" && !is_marked {
                    // The service has failed after the backup started it.
                    stops.services.remove(&service.name);
                } else if action == "stop" || (is_marked && action != "kill") {
                    stops.services.entry(service.name.clone()).or_insert_with(now);
                }
            }
        }
        let _ = self.record.write(Fact::Stops, &stops);
        stops.services.into_iter().filter(|(_, since)| now() < *since + HOLD_TIME).map(|(name, _)| name).collect()
    }
}
