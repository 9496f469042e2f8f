//! Tests that an interface is up and has a carrier.

use std::io;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use super::events::{self, Events};
use crate::context::Context;
use crate::outcome::{Outcome, Step};

/// Pause after an event of another link. A host that starts containers has many of those.
const EVENT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Link {
    name: String,
    events: Option<Events>,
    was_up: bool,
}

impl Link {
    pub(crate) const fn new(name: String) -> Self {
        Self { name, events: None, was_up: false }
    }

    pub(crate) async fn attempt(&mut self, context: &Context) -> Step<String> {
        // Subscribe before reading the state, so that no change falls in between.
        self.events = self.events.take().or_else(|| Events::links().ok());
        let state = self.state(context).await;
        self.was_up = state.is_ok();
        state
    }

    /// Ignores events that leave this link as it was: each extra attempt would count towards `fall` or `rise`.
    pub(crate) async fn changed(&self, context: &Context) {
        loop {
            events::next(self.events.as_ref()).await;
            if self.state(context).await.is_ok() != self.was_up {
                return;
            }
            tokio::time::sleep(EVENT_PAUSE).await;
        }
    }

    async fn state(&self, context: &Context) -> Step<String> {
        let name = self.name.clone();
        // The list waits for a kernel lock, which a slow driver can hold for seconds.
        context.blocking(move || state(&name)).await
    }
}

fn state(name: &str) -> Step<String> {
    let mut links =
        getifaddrs().map_err(|error| Outcome::from_error("cannot list interfaces", &io::Error::from(error)))?;
    let fault = match links.find(|link| link.interface_name == name).map(|link| link.flags) {
        None => "does not exist",
        Some(flags) if !flags.contains(InterfaceFlags::IFF_UP) => "is down",
        Some(flags) if !flags.contains(InterfaceFlags::IFF_LOWER_UP | InterfaceFlags::IFF_RUNNING) => "has no carrier",
        Some(_) => return Ok(format!("{name} is up")),
    };
    Err(Outcome::Failed(format!("{name} {fault}")))
}
