//! `setup --compose`: the lines for Compose stacks and their data, their order, and their resource.

use std::path::Path;

use hastmon_core::config::{ComposeLine, Part, Program, Resource, word};
use hastmon_host::helper::parts::footprint;
use hastmon_left_behind as left_behind;
use hastmon_part::store::volume;
use hastmon_services::compose::networks_of;

use super::databases;
use crate::cli::SetupArgs;
use crate::client::ControlError;

/// The official images of database servers keep their data at or below these paths.
const DATA_PATHS: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/data/db"];

/// The line for a directory, which may be followed by options such as `engine=podman`.
pub(super) fn line(typed: &str) -> String {
    let (mut path, mut options) = (typed, String::new());
    while let Some((rest, last)) = path.rsplit_once(' ')
        && let Some((name, value)) = last.split_once('=')
    {
        options.insert_str(0, &format!(" {}={}", word(name), word(value)));
        path = rest;
    }
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.into());
    format!("compose {}{options}", word(&absolute.to_string_lossy()))
}

fn stacks_in(program: &Program) -> Vec<ComposeLine> {
    let Program::Parts(parts) = program else { return Vec::new() };
    parts
        .iter()
        .filter_map(|part| if let Part::Compose(line) = part.plain() { Some(line.clone()) } else { None })
        .collect()
}

/// Puts each stack after those that create its networks, and chooses the resource that has a stack on the same network.
/// Such stacks cannot reach each other from different hosts.
///
/// # Errors
/// If the options name another resource, or the stacks need two.
pub(super) fn arrange(wanted: &mut SetupArgs, existing: &[Resource]) -> Result<(), ControlError> {
    // The validation of the file reports an invalid line.
    let lines = |typed: &String| Program::from_lines(&line(typed)).as_ref().map(stacks_in).unwrap_or_default();
    let new: Vec<ComposeLine> = wanted.stacks.iter().flat_map(lines).collect();
    if new.is_empty() || new.len() != wanted.stacks.len() {
        return Ok(());
    }
    let networks: Vec<[Vec<String>; 2]> = new.iter().map(networks_of).collect();
    let mut is_chosen =
        existing.iter().any(|it| it.name == wanted.resource) || wanted.resource != crate::cli::DEFAULT_RESOURCE;
    for resource in existing {
        for old in stacks_in(&resource.exec) {
            let own = networks_of(&old).concat();
            let shared = networks.iter().flatten().flatten().find(|name| own.contains(name));
            let why = match shared {
                _ if resource.name == wanted.resource => continue,
                _ if new.iter().any(|line| line.directory == old.directory) => format!("has {} already", old.directory),
                Some(network) => format!("has {}, which is on the network {network} too", old.directory),
                None => continue,
            };
            if is_chosen {
                let name = word(&resource.name);
                return Err(ControlError::Refused(format!(
                    "the resource {name} {why}. Stacks that share a network must move together: use --resource {name}"
                )));
            }
            eprintln!("The resource {} {why}, so the stack will join it.", word(&resource.name));
            (wanted.resource, is_chosen) = (resource.name.clone(), true);
        }
    }
    wanted.stacks = start_order(&networks).into_iter().filter_map(|at| wanted.stacks.get(at).cloned()).collect();
    Ok(())
}

/// The positions of stacks, each with the networks that it creates and those that it only uses. The given order stays
/// where the networks allow it.
fn start_order(networks: &[[Vec<String>; 2]]) -> Vec<usize> {
    let (mut left, mut order): (Vec<_>, _) = (networks.iter().enumerate().collect(), Vec::new());
    while !left.is_empty() {
        let is_to_come = |name: &String| left.iter().any(|(_, [created, _])| created.contains(name));
        let next = left.iter().position(|(_, [_, used])| !used.iter().any(is_to_come));
        order.push(left.remove(next.unwrap_or(0)).0);
    }
    order
}

/// Adds the directories and volumes of the stacks, as this host has them. `lines` are the parts that the options name.
pub(super) fn add_directories(wanted: &mut SetupArgs, lines: &[String], existing: &[Resource]) {
    // The validation of the file reports an invalid line.
    if let Some(Program::Parts(mut parts)) = Program::from_lines(&lines.join("\n")) {
        let stacks: Vec<Part> = parts.iter().filter(|part| matches!(part, Part::Compose(_))).cloned().collect();
        let mut local_paths = wanted.local_paths.clone();
        if let Some(resource) = existing.iter().find(|resource| resource.name == wanted.resource) {
            let moved = super::deploy::parts(resource).iter().filter(|part| !matches!(part, Part::Compose(_)));
            parts.extend(moved.cloned());
            local_paths.extend(resource.local_paths.iter().cloned());
        }
        let stores = footprint(&stacks, "", "").stores;
        // A stack that has never run has no database on disk yet.
        let mut future = stores.clone();
        future.retain(|store| {
            let is_empty = !volume::resolve(&store.name).read_dir().is_ok_and(|mut entries| entries.next().is_some());
            is_empty && DATA_PATHS.iter().any(|path| store.seen_as.starts_with(path))
        });
        for mut directory in left_behind::directories_of_stacks(stores, &parts, &local_paths) {
            eprintln!("{0} will be replicated. To keep it on each host instead: --local-path {0}", word(&directory));
            if let Some(store) = future.iter().find(|store| Path::new(&store.name).starts_with(&directory))
                && databases::agrees(&format!("{} will hold a database", word(&store.name)), wanted)
                    .is_ok_and(|is_agreed| is_agreed)
            {
                directory.push_str(databases::OPTION);
            }
            wanted.directories.push(directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stack_follows_the_one_that_creates_its_network() {
        let order = |stacks: &[[&str; 2]]| {
            start_order(&Vec::from_iter(
                stacks.iter().map(|both| both.map(|names| names.split_whitespace().map(Into::into).collect())),
            ))
        };
        assert_eq!(
            order(&[["wiki", "proxy"], ["mail", ""], ["shop", "proxy db"], ["proxy", ""], ["db", "lan"]]),
            [1, 3, 0, 4, 2]
        );
        assert_eq!(order(&[["a", "b"], ["b", "a"]]), [0, 1]);
    }
}
