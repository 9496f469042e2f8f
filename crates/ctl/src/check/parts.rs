//! Checks whether the parts of a resource can work on this node. Changes nothing.

use std::path::Path;
use std::time::Duration;

use hastmon_core::config::{Part, ProcessLine, Program, Resource, SourceLocations};
use hastmon_core::hooks::Hook;
use hastmon_core::types::Role;
use hastmon_host::helper::parts;
use hastmon_host::helper::parts::server_lines_fault;
use hastmon_host::plugin_of;
use hastmon_part::sequence::Named;
use hastmon_part::store::lockout;
use hastmon_sys::confinement::{self, Module};

use super::{ErrorKind, Remarks, files, prefix};

/// A database needs at least this long to stop.
const SHORT_STOP: Duration = Duration::from_secs(5);

/// Checks the parts of a resource on `node`, the local node. A witness is skipped, because it does not need them.
pub(super) fn check(resource: &Resource, node: &str, locations: &SourceLocations, found: &mut Remarks) {
    if let Some(why) = hastmon_part::detached::DetachMark::new(&resource.name, node).obstacle() {
        return found.error(format!("{}: {why}", resource.name));
    }
    let Program::Parts(parts) = &resource.exec else { return };
    if resource.role_on_start == Role::Witness {
        return;
    }
    let (name, stop) = (&resource.name, resource.stop_timeout);
    let needs_clean_stop = |part: &Part| matches!(part, Part::Unit(_) | Part::Process(_));
    if resource.kill_limit().is_none() && stop < SHORT_STOP && parts.iter().any(needs_clean_stop) {
        let location = parts
            .iter()
            .find(|part| needs_clean_stop(part))
            .map_or(String::new(), |part| location_prefix(locations, name, part));
        found.warning(format!(
            "{location}{name}: a unit or process is killed before stop_timeout ({stop:?}) expires: set \
             `stop_timeout` if it needs longer, as databases do"
        ));
    }
    check_programs(resource, parts, locations, found);
    // Scripts and programs are checked in more detail elsewhere.
    let is_checked_elsewhere = |part: &&Part| matches!(part.plain(), Part::Exec(_) | Part::Process(_));
    let mut text: Vec<String> = parts.iter().filter(is_checked_elsewhere).map(ToString::to_string).collect();
    // The other faults of such a unit would advise disabling it.
    text.extend(check_lockouts(name, parts, locations, found));
    let mut named = match parts::named(parts, node, std::slice::from_ref(name)) {
        Ok(named) => named,
        Err(why) => return found.error(format!("{name}: on {node}: {why}")),
    };
    for fault in parts::faults(parts, &named).into_iter().filter(|fault| !text.contains(&fault.part)) {
        let text =
            format!("{}{name}: {}, on {node}: {}", prefix(locations.part(name, &fault.part)), fault.part, fault.why);
        if fault.may_resolve {
            found.warning(format!("{text}, unless an earlier part provides it"));
        } else {
            found.error_of(ErrorKind::Part(fault.part), text);
        }
    }
    for (_, named) in parts.iter().zip(&named).filter(|(part, _)| matches!(part.plain(), Part::Process(_))) {
        if let Err(why) = named.part.check() {
            found.error(format!(
                "{}{name}: {}, on {node}: {why}",
                prefix(locations.part(name, &named.name)),
                named.name
            ));
        }
    }
    if let Some(why) = server_lines_fault(resource) {
        found.error(why);
    }
    // The server's warnings depend on all its settings.
    if let Some(complete) = resource.replica_part()
        && let Ok(mut built) = parts::named(&[complete], node, std::slice::from_ref(name))
        && let Some(complete) = built.pop()
        && let Some((_, server)) = parts.iter().zip(&mut named).find(|(part, _)| part.is_database())
    {
        server.part = complete.part;
    }
    check_advice(resource, &named, locations, found);
    for plugin in parts.iter().filter_map(plugin_of) {
        found.notes.extend(plugin.planned_changes().iter().map(|change| format!("{name}: hastmon will {change}")));
        found.notes.extend(plugin.hints().iter().map(|hint| format!("{name}: {hint}")));
        if let Some(risk) = confinement_risk(plugin.server_programs()) {
            found.warning(format!("{name}: {risk}"));
        }
    }
}

fn confinement_risk(programs: &[&str]) -> Option<String> {
    let server = programs.first()?;
    Some(match confinement::of(programs)? {
        Module::SeLinux => format!(
            "SELinux is enforcing, with which hastmon is not tested. It launches {server} outside its usual domain, so \
             confined clients such as Apache may be denied its socket: test the application, and see: ausearch -m avc"
        ),
        Module::AppArmor => format!(
            "AppArmor confines {server}, with which hastmon is not tested. Its profile may deny it hastmon's files, as in \
             /var/log/hastmon: test a switchover, and see: journalctl -k -g DENIED"
        ),
    })
}

/// Reports the lines that would lock the operator out or let others in, and returns them.
fn check_lockouts(resource: &str, parts: &[Part], locations: &SourceLocations, found: &mut Remarks) -> Vec<String> {
    let mut lines = Vec::new();
    for (part, why) in parts.iter().filter_map(|part| Some((part, lockout::fault(part)?))) {
        found.error_of(
            ErrorKind::Lockout,
            format!("{}{resource}: {part}: {why}", location_prefix(locations, resource, part)),
        );
        lines.push(part.to_string());
    }
    lines
}

/// Reports the parts' own warnings, and time limits that are shorter than the parts advise.
fn check_advice(resource: &Resource, named: &[Named], locations: &SourceLocations, found: &mut Remarks) {
    let (name, mut stops) = (&resource.name, Duration::ZERO);
    for named in named {
        let about = format!("{}{name}: {}", prefix(locations.part(name, &named.name)), named.name);
        if let (Some(why), Program::Parts(parts)) = (named.part.warning(), &resource.exec) {
            let why = parts::without_secrets(parts, &why);
            found.warning(format!("{about}: {why}"));
        }
        if let (Some(limit), Some(advised)) = (resource.kill_limit(), named.part.advised_kill())
            && limit < advised
        {
            found.warning(format!(
                "{about}: a kill is cut off after {limit:?}, which may be too short to remove a container: set \
                 `kill_timeout` to {advised:?} or more"
            ));
        }
        for (event, advised) in named.part.advised_limits() {
            let is_start = event == Hook::Start.name();
            let limit = if is_start { resource.start_timeout } else { resource.longest_stop() };
            if !is_start && advised <= limit {
                stops = stops.saturating_add(advised);
            }
            if advised > limit {
                found.warning(format!(
                    "{about}: the agent advises {advised:?} for {event}, but the timeout here is {limit:?}: set \
                     `{event}_timeout` if it needs longer"
                ));
            }
        }
    }
    if stops > resource.longest_stop() {
        found.warning(format!(
            "{name}: its agents together advise {stops:?} to stop, but they share a stop_timeout of {:?}: raise or remove `stop_timeout`",
            resource.longest_stop()
        ));
    }
}

fn location_prefix(locations: &SourceLocations, resource: &str, part: &Part) -> String {
    prefix(locations.part(resource, &part.to_string()))
}

/// Checks the programs of `process` parts. Skips those that an earlier script or agent may provide, or that are on an
/// unmounted file system of the resource.
fn check_programs(resource: &Resource, parts: &[Part], locations: &SourceLocations, found: &mut Remarks) {
    for part in parts {
        match part.plain() {
            Part::Exec(_) | Part::ReplicatedExec(_) | Part::Ocf { .. } => return,
            Part::Process(words) => {
                let program = ProcessLine::of(words)
                    .command
                    .first()
                    .filter(|path| Path::new(path).exists() || !parts::is_on_any(parts, path));
                let location = location_prefix(locations, &resource.name, part);
                program.into_iter().for_each(|path| files::check_script(resource, ("process", path), &location, found));
            }
            Part::Optional(_)
            | Part::Address { .. }
            | Part::Filesystem { .. }
            | Part::Unit(_)
            | Part::Compose(_)
            | Part::Replicated { .. } => {}
        }
    }
}
