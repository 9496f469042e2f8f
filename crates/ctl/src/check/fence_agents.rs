//! Checks the fence agents that this node may have to call. Turns nothing off.

use std::time::Duration;

use hastmon_core::config::{Config, FenceAgent, Resource};
use hastmon_host::helper::fence_agent;
use hastmon_host::script::fence;

use super::Remarks;

/// The agents that ask a cloud provider, which takes many seconds and cannot be cancelled.
const CLOUD_AGENTS: &str = "aliyun aws azure_arm compute gce hetzner_cloud ibm_powervs ibm_vpc openstack ovh";
/// The `fence_delay` that is longer than a cloud provider usually takes.
const CLOUD_DELAY: Duration = Duration::from_secs(30);

/// Checks that each agent is installed and has its password. With `run`, it also logs in to its device.
pub(super) fn check(config: &Config, run: bool, found: &mut Remarks) {
    if let Some(agent) = config.resources.iter().find_map(slow_agent_of_pair) {
        found.warning(format!(
            "fence_agent {}: a cloud provider takes so long to turn a host off that both hosts could switch each other \
             off. Add a witness, or set fence_delay {}s",
            agent.agent,
            CLOUD_DELAY.as_secs()
        ));
    }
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

fn slow_agent_of_pair(resource: &Resource) -> Option<&FenceAgent> {
    let is_cloud = |agent: &&FenceAgent| {
        let name = agent.agent.rsplit("fence_").next().unwrap_or_default();
        CLOUD_AGENTS.split(' ').any(|known| known == name)
    };
    resource
        .fence_agents
        .iter()
        .find(is_cloud)
        .filter(|_| resource.nodes.len() == 2 && resource.fence_delay < CLOUD_DELAY)
}

fn monitor(agent: &FenceAgent, limit: Duration) -> Result<Vec<String>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    runtime.block_on(async { fence::monitor_result(fence::monitor_command(agent).spawn(), limit).await })
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    #[test]
    fn cloud_agent_of_two_hosts_needs_a_long_delay() {
        for (agent, line, warns) in [
            ("hetzner_cloud", "", true),
            ("/opt/fence_aws", "", true),
            ("aws", "fence_delay 30s", false),
            ("aws", "witness w 10.0.0.3", false),
            ("ipmilan", "", false),
        ] {
            let agents = format!("fence_agent a {agent}\nfence_agent b {agent}");
            let text = format!("node a 10.0.0.1\nnode b 10.0.0.2\n{line}\n{agents}\nresource r {{\nexec /r\n}}");
            let config = load(&text, &NodeName::new("a").unwrap()).config.unwrap();
            assert_eq!(slow_agent_of_pair(&config.resources[0]).is_some(), warns, "{agent} {line}");
        }
    }
}
