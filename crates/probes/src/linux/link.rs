//! Tests that an interface is up and has a carrier. In place of an interface, the unit of a system container stands for
//! all links that it uses.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use hastmon_services::machine::{Machine, Settings};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use super::events::{self, Events};
use super::uplinks;
use crate::context::Context;
use crate::outcome::{Outcome, Step};

/// Pause after an event of another link. A host that starts containers has many of those.
const EVENT_PAUSE: Duration = Duration::from_millis(20);

pub(crate) struct Link {
    name: String,
    /// The system containers of the resource.
    machines: Vec<Machine>,
    events: Option<Events>,
    was_up: bool,
}

impl Link {
    pub(crate) fn new(name: String, units: &[String]) -> Self {
        Self {
            name,
            machines: units.iter().filter_map(|unit| Machine::of_unit(unit)).collect(),
            events: None,
            was_up: false,
        }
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
        let (name, machines) = (self.name.clone(), self.machines.clone());
        // The list waits for a kernel lock, which a slow driver can hold for seconds.
        context.blocking(move || state(&name, &machines)).await
    }
}

fn state(name: &str, machines: &[Machine]) -> Step<String> {
    let all = getifaddrs().map_err(|error| Outcome::from_error("cannot list interfaces", &io::Error::from(error)))?;
    let links: BTreeMap<String, InterfaceFlags> = all.map(|link| (link.interface_name, link.flags)).collect();
    let fault = if let Some(machine) = Machine::of_unit(name) {
        let settings = [machine.settings()];
        // An earlier part may create a missing link, and a bridge without an uplink gets its carrier from the container.
        let matters = |link: &&String| {
            settings[0].cards.iter().any(|card| card.outside == **link)
                || (links.contains_key(*link) && !uplinks::is_isolated(link))
        };
        settings[0].links.iter().filter(matters).find_map(|link| fault_with(link, &links, &settings))
    } else if uplinks::fault(name, &links).is_some() {
        fault_with(name, &links, &machines.iter().map(Machine::settings).collect::<Vec<_>>())
    } else {
        None
    };
    fault.map_or_else(|| Ok(format!("{name} is up")), |fault| Err(Outcome::Failed(fault)))
}

/// The fault of a link that one of these containers may own. Such a card is down while its host has it, and missing
/// from the host otherwise. The check of the parts reports a card that is nowhere.
fn fault_with(name: &str, links: &BTreeMap<String, InterfaceFlags>, machines: &[Settings]) -> Option<String> {
    let mut cards = machines.iter().flat_map(|settings| settings.cards.iter().map(move |card| (settings, card)));
    match (cards.find(|(_, card)| card.outside == name), links.get(name)) {
        (Some((settings, card)), None) => settings.lacks_carrier(card).then(|| format!("{name} has no carrier")),
        (Some(_), Some(flags)) if !flags.contains(InterfaceFlags::IFF_UP) => None,
        // Such a bridge gets its carrier from the container.
        (None, Some(flags))
            if flags.contains(InterfaceFlags::IFF_UP)
                && machines.iter().any(|settings| settings.links.iter().any(|link| link == name))
                && uplinks::is_isolated(name) =>
        {
            None
        }
        _ => uplinks::fault(name, links),
    }
}
