//! Checks that this node can send alerts.

use hastmon_core::config::Config;
use hastmon_core::types::Role;
use hastmon_host::alert::delivery::missing_program;

use super::Remarks;

pub(super) fn check(config: &Config, found: &mut Remarks) {
    let targets = config.own_alerts();
    if targets.is_empty() && !config.alerts.is_empty() {
        found
            .notes
            .push("a shared witness sends no mail: add an alert URL to learn of the loss of all other hosts".into());
    }
    // A witness sends only if no other node can.
    let is_witness = config.resources.iter().all(|resource| resource.role_on_start == Role::Witness);
    for (name, target) in targets {
        match missing_program(&target).map(|why| format!("this host cannot send alerts to {name}: {why}")) {
            Some(text) if is_witness => found.warning(text),
            Some(text) => found.error(text),
            None => {}
        }
    }
}
