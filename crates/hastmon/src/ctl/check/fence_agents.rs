//! Checks the fence agents that this node may have to call. Turns nothing off.

use std::time::Duration;

use hastmon_core::config::{Config, FenceAgent};

use super::Findings;
use crate::helper::fence_agent;
use crate::script::fence;

/// Checks that each agent is installed and has its password. With `run`, it also logs in to its device.
pub(super) fn check(config: &Config, run: bool, found: &mut Findings) {
    for (agent, limit) in fence::agents_in_use(config, config.resources.iter()) {
        let subject = format!("fence_agent {}", agent.node);
        let outcome = match fence_agent::fault(agent) {
            Some(why) => Err(why),
            None if run => monitor(agent, limit),
            None => continue,
        };
        match outcome {
            Ok(warnings) => warnings.iter().for_each(|warning| found.warning(format!("{subject}: {warning}"))),
            Err(why) => found.error(format!("{subject}: {why}")),
        }
    }
}

fn monitor(agent: &FenceAgent, limit: Duration) -> Result<Vec<String>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    runtime.block_on(async { fence::monitor_result(fence::monitor_command(agent).spawn(), limit).await })
}
