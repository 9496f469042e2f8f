//! Replication with TLS, and between servers of which only one has `tls-replication yes`.

use hastmon_replica::Goal;

use super::instance::Instance;
use super::settings::Settings;

/// The goal, with the primary's port for the protocol that this server replicates with. A primary reports the port for
/// its own `tls-replication`, which differs while that setting changes node by node.
pub(super) fn with_usable_port(goal: &Goal, instance: &Instance) -> Goal {
    let mut goal = goal.clone();
    if let Goal::Follow { primary, .. } = &mut goal
        && let (Some(reported), Some(own)) = (primary.port, instance.port())
        && reported != own
        && let Ok((settings, _)) = instance.line.load()
        && let Some(ports) = both_ports(&settings)
    {
        primary.port = Some(choose_port(reported, own, ports));
    }
    goal
}

/// The plain port and the TLS port.
fn both_ports(settings: &Settings) -> Option<[u16; 2]> {
    Some([settings.get("port").unwrap_or("6379").parse().ok()?, settings.get("tls-port")?.parse().ok()?])
}

/// A primary that reports one of this server's two `ports` is assumed to have the other one too.
fn choose_port(reported: u16, own: u16, ports: [u16; 2]) -> u16 {
    if ports.contains(&reported) && ports.contains(&own) { own } else { reported }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_keeps_its_protocol_and_follows_any_other_change_of_port() {
        assert_eq!(choose_port(6379, 6380, [6379, 6380]), 6380);
        assert_eq!(choose_port(6380, 6379, [6379, 6380]), 6379);
        assert_eq!(choose_port(7000, 6380, [6379, 6380]), 7000);
        // The file already has the new port, but this server still runs with the old one.
        assert_eq!(choose_port(7000, 6380, [6379, 7000]), 7000);
    }
}
