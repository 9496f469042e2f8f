//! Writes a configuration as text that loads as the same configuration on the same node. Secrets are masked.
//!
//! Nothing is inherited: each parameter of a resource is written out, at the outermost level of the resource where it
//! is allowed.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::format::{format_duration, format_size, quote};
use super::params::{Name, PARAMETERS, Parameter, Scope};
use super::probe::Probe;
use super::program::Program;
use super::replication_mode::ReplicationMode;
use super::secret::MASK;
use super::{Address, Config, HARDWARE_WATCHDOG, Resource, short_name};

pub(super) fn dump(config: &Config) -> String {
    let mut text =
        format!("# As node {} understands it. Secrets are masked, other nodes are only named.\n", config.node);
    let top = |parameter: &Parameter| parameter.is_allowed(Scope::Top);
    if let Some(instance) = &config.witness_instance {
        text += &format!("on {} {{\n\twitness_instance {}\n", quote(&config.node), quote(instance));
        write_parameters(&mut text, "\t", top, |name| top_value(config, name));
        text += "}\n";
    } else {
        write_parameters(&mut text, "", top, |name| top_value(config, name));
    }
    config.alerts.iter().for_each(|target| text += &(target.line(true) + "\n"));
    config.fence_agents.iter().for_each(|agent| text += &(agent.line(true) + "\n"));
    for resource in &config.resources {
        write_resource(&mut text, resource, &config.node);
    }
    text
}

fn write_resource(text: &mut String, resource: &Resource, node: &str) {
    *text += &format!("\nresource {} {{\n", quote(&resource.name));
    let outer = |parameter: &Parameter| parameter.is_allowed(Scope::Resource);
    let inner = |parameter: &Parameter| parameter.is_allowed(Scope::ResourceNode) && !outer(parameter);
    write_parameters(text, "\t", outer, |name| value(resource, name).filter(|_| !is_stop_default(resource, name)));
    write_stop_defaults(text, resource);
    if let Program::Parts(parts) = &resource.exec {
        parts.iter().for_each(|part| *text += &format!("\t{part}\n"));
    }
    resource.server_lines().iter().for_each(|line| *text += &format!("\t{}\n", line.line(true)));
    probe_lines(resource.checks.iter(), resource.requirements.iter(), true)
        .for_each(|line| *text += &format!("\t{line}\n"));
    resource.local_paths.iter().for_each(|path| *text += &format!("\tlocal_path {}\n", quote(path)));
    resource.routes.iter().for_each(|route| *text += &format!("\t{}\n", route.line()));
    resource.proxies.iter().for_each(|proxy| *text += &format!("\t{}\n", proxy.line()));
    let find = |name: &str| resource.nodes.iter().position(|node| node == name);
    let here = find(node).or_else(|| find(short_name(node)));
    for (index, node) in resource.nodes.iter().enumerate() {
        *text += &format!("\ton {} {{\n", quote(node));
        if Some(index) == here {
            write_parameters(text, "\t\t", inner, |name| value(resource, name));
        } else {
            *text += "\t\tremote none\n";
            if let Some(replication) = &resource.replication {
                let role = if replication.data_nodes.contains(node) { "secondary" } else { "watchdog" };
                *text += &format!("\t\trole_on_start {role}\n");
            }
        }
        *text += "\t}\n";
    }
    *text += "}\n";
}

/// The `check` and `require` lines of these probes. With `masked`, possible secrets are hidden.
pub(super) fn probe_lines<'a>(
    checks: impl Iterator<Item = &'a Probe>,
    requirements: impl Iterator<Item = &'a Probe>,
    masked: bool,
) -> impl Iterator<Item = String> {
    let all = checks.map(|probe| ("check", probe)).chain(requirements.map(|probe| ("require", probe)));
    all.map(move |(keyword, probe)| format!("{keyword} {}", probe.line(masked)))
}

/// Whether a limit is a default that would mean something else if it were written out.
const fn is_stop_default(resource: &Resource, name: Name) -> bool {
    match name {
        Name::StopTimeout => !resource.stop_defaults.is_unused(),
        Name::KillTimeout => resource.stop_defaults.kill.is_some(),
        _ => false,
    }
}

/// Writes the default stop limits of parts as comments.
fn write_stop_defaults(text: &mut String, resource: &Resource) {
    let defaults = resource.stop_defaults;
    if !defaults.is_unused() {
        let agents = if defaults.least_for_agent.is_some() { "; OCF agents get the time they advise" } else { "" };
        *text += &format!("\t# stop_timeout {} (default{agents})\n", format_duration(resource.stop_timeout));
    }
    if let Some(kill) = defaults.kill {
        *text += &format!("\t# kill_timeout {} (default)\n", format_duration(kill));
    }
}

/// Writes a line for each chosen parameter that has a value.
fn write_parameters(
    text: &mut String,
    indent: &str,
    chosen: impl Fn(&Parameter) -> bool,
    value: impl Fn(Name) -> Option<String>,
) {
    for parameter in PARAMETERS.iter().filter(|parameter| chosen(parameter)) {
        if let Some(value) = value(parameter.name) {
            *text += &format!("{indent}{} {value}\n", parameter.keyword);
        }
    }
}

pub(super) fn top_value(config: &Config, name: Name) -> Option<String> {
    match name {
        Name::Control => Some(quote(&format!("uds://{}", config.control)).into_owned()),
        Name::Listen => Some(quote(&config.listen.text).into_owned()),
        Name::Friends => list(&config.friends),
        Name::Statedir => Some(quote(&config.statedir).into_owned()),
        Name::History => Some(format_size(config.history_bytes)),
        Name::Metrics => Some(quote(&config.metrics.as_ref()?.text).into_owned()),
        Name::Http => Some(quote(&config.http.as_ref()?.text).into_owned()),
        // Left out when off. The digest of a configuration is stored and compared, so it must not change.
        Name::RemoteApply => config.remote_apply.then(|| "on".to_owned()),
        Name::ApplyKey => config.apply_key.clone(),
        Name::ControlGroup => Some(quote(config.control_group.as_deref()?).into_owned()),
        Name::Notify => Some(quote(config.notify.as_deref()?).into_owned()),
        Name::Realtime => Some(if config.realtime { "on" } else { "off" }.to_owned()),
        Name::HardwareWatchdog => Some(match config.hardware_watchdog.as_deref() {
            None => "off".to_owned(),
            Some(HARDWARE_WATCHDOG) => "on".to_owned(),
            Some(device) => quote(device).into_owned(),
        }),
        Name::MaxHooks => Some(config.max_hooks.to_string()),
        _ => None,
    }
}

/// Like [`value`], but with both states of the switches whose default depends on whether the file has `node` lines.
pub(super) fn value_in_effect(resource: &Resource, name: Name) -> Option<String> {
    let is_on = match name {
        Name::OnlyCopyNeedsQuorum => !resource.replication.as_ref()?.pins_only_copy,
        Name::PrimaryNeedsPeer if resource.nodes.len() != 2 || resource.fence.is_some() => return None,
        Name::PrimaryNeedsPeer => resource.pair_mode().is_none(),
        _ => return value(resource, name),
    };
    Some(if is_on { "on" } else { "off" }.to_owned())
}

pub(super) fn value(resource: &Resource, name: Name) -> Option<String> {
    Some(match name {
        Name::Exec => match &resource.exec {
            Program::Script(path) => quote(path).into_owned(),
            // Parts are written separately, in their order.
            Program::Parts(_) => return None,
        },
        Name::Optional | Name::Address | Name::Filesystem | Name::Unit | Name::Ocf | Name::Process => return None,
        Name::Replicated(_) | Name::Check | Name::Require | Name::Pgbouncer | Name::ClientHold => {
            return None;
        }
        Name::Compose | Name::LocalPath | Name::PgSetting | Name::PgHba | Name::Route => return None,
        Name::Replication => resource.replication.as_ref()?.mode.as_str().to_owned(),
        Name::ReplicaOnly => {
            let nodes = resource.replication.as_ref()?.replica_only.iter();
            nodes.map(|node| quote(node).into_owned()).reduce(|all, node| all + " " + &node)?
        }
        Name::OnlyCopyNeedsQuorum => return resource.pins_only_copy().then(|| "off".to_owned()),
        // Every file with `node` lines has this value, but it has an effect only on two nodes.
        Name::PrimaryNeedsPeer if resource.pair.primary_needs_peer == Some(false) => {
            return resource.pair_mode().map(|_| "off".to_owned());
        }
        Name::PrimaryNeedsPeer => return resource.pair.primary_needs_peer.map(|_| "on".to_owned()),
        Name::AllowAddressOnBoth => return resource.pair.allows_address_on_both.then(|| "on".to_owned()),
        Name::MaxLag => {
            resource.exec.database()?;
            format_size(resource.replication.as_ref().filter(|it| it.mode == ReplicationMode::Async)?.max_lag)
        }
        Name::OnCheckFailure if resource.checks.is_empty() => return None,
        Name::OnCheckFailure => resource.on_check_failure.as_str().to_owned(),
        Name::Pidfile => quote(resource.pidfile.as_deref()?).into_owned(),
        Name::Fence => quote(resource.fence_script()?).into_owned(),
        Name::Notify => quote(resource.notify.as_deref()?).into_owned(),
        Name::Remote => list(&resource.remotes).unwrap_or_else(|| "none".to_owned()),
        Name::Friends => return list(&resource.friends),
        Name::Priority => resource.priority.to_string(),
        Name::Weight => resource.weight.to_string(),
        Name::RoleOnStart => resource.role_on_start.to_string(),
        Name::AutoTakeover => if resource.auto_takeover { "on" } else { "off" }.to_owned(),
        Name::Attempts => resource.attempts.to_string(),
        Name::Timeout => format_duration(resource.timeout),
        Name::HeartbeatInterval => format_duration(resource.heartbeat_interval),
        Name::ComplaintCount => resource.complaint_count.to_string(),
        Name::ComplaintInterval => format_duration(resource.complaint_interval),
        Name::Lease => format_duration(resource.lease),
        Name::StartTimeout => format_duration(resource.start_timeout),
        Name::StopTimeout => format_duration(resource.stop_timeout),
        Name::KillTimeout => format_duration(resource.kill_timeout?),
        Name::StatusTimeout => format_duration(resource.status_timeout),
        Name::HookTimeout => format_duration(resource.hook_timeout),
        Name::FenceTimeout => format_duration(resource.fence_timeout),
        Name::FenceDelay => format_duration(resource.fence_delay),
        Name::FenceRequired => if resource.fence_required { "on" } else { "off" }.to_owned(),
        Name::FenceShared => if resource.fence_shared { "on" } else { "off" }.to_owned(),
        Name::InheritLocale => if resource.inherit_locale { "on" } else { "off" }.to_owned(),
        Name::OnStopFailure => resource.on_stop_failure.as_str().to_owned(),
        Name::Key => format!("{{ algorithm {} secret \"{MASK}\" }}", resource.key.as_ref()?.algorithm),
        // These are daemon-wide, inside a key, or written as sections.
        Name::Control | Name::Listen | Name::Statedir | Name::Realtime => return None,
        Name::HardwareWatchdog | Name::MaxHooks | Name::History | Name::Metrics => return None,
        Name::Http | Name::RemoteApply | Name::ApplyKey | Name::ControlGroup => return None,
        Name::Alert | Name::FenceAgent | Name::SecretFile | Name::WitnessInstance => return None,
        Name::Algorithm | Name::Secret | Name::On | Name::Resource => return None,
        Name::Include | Name::Node | Name::Witness | Name::Nodes | Name::Failback => return None,
    })
}

/// Formats addresses as a list; `None` if there are none.
fn list(addresses: &[Address]) -> Option<String> {
    let tokens: Vec<_> = addresses.iter().map(|address| quote(&address.to_token()).into_owned()).collect();
    (!tokens.is_empty()).then(|| tokens.join(" "))
}
