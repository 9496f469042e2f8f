//! `setup --unit systemd-nspawn@NAME` and `lxc@NAME`: the lines that move a system container with its unit.

use std::path::{Path, PathBuf};

use hastmon_core::config::word;
use hastmon_left_behind as left_behind;
use hastmon_part::footprint::{Sign, Store};
use hastmon_services::machine::{Engine, Machine};

use super::databases;
use crate::cli::SetupArgs;
use crate::client::ControlError;

/// The advice for an application that is set up from its parts.
const RECOMMENDATION: &str = "an application with accounts, a host name in its data, or many services moves \
                                         best as a whole machine: see /usr/share/doc/hastmon/docs/machine.md";

/// Adds the directories of the containers, as this host has them, and requires their links. Recommends a container for
/// other units.
///
/// # Errors
/// If a container cannot move as files.
pub(super) fn add_lines(wanted: &mut SetupArgs) -> Result<(), ControlError> {
    let units = wanted.unit.iter().chain(&wanted.optional_unit);
    let machines: Vec<Machine> = units.filter_map(|unit| Machine::of_unit(unit)).collect();
    if machines.is_empty() && !wanted.unit.is_empty() {
        eprintln!("note: {RECOMMENDATION}");
    }
    machines.iter().try_for_each(|machine| add_machine(machine, wanted))
}

fn add_machine(machine: &Machine, wanted: &mut SetupArgs) -> Result<(), ControlError> {
    let (name, settings) = (&machine.name, machine.settings());
    // The settings of LXC are in the container's own directory, usually beside its root.
    let home = settings.file.as_deref().and_then(Path::parent).map(PathBuf::from);
    let place = if settings.root.is_absolute() { &settings.root } else { home.as_ref().unwrap_or(&settings.root) };
    if wanted.drbd.is_some() || wanted.local_paths.iter().any(|top| place.starts_with(top)) {
        return Ok(());
    }
    if let Some(why) = settings.obstacle() {
        return Err(ControlError::Refused(format!(
            "cannot replicate the container {name}: {why}. If each host has its own, add --local-path {}",
            word(&place.to_string_lossy())
        )));
    }
    let finding = format!("The container {name} may run a database, now or later");
    let databases = if databases::agrees(&finding, wanted)? { databases::OPTION } else { "" };
    let mut stores = settings.stores(name);
    if machine.engine == Engine::Lxc {
        stores.extend(home.map(|path| Store::on_host(path, Sign::Mounted(name.clone()))));
    } else if let Some(file) = &settings.file
        && !file.starts_with("/run")
        && !wanted.directories.iter().chain(&wanted.local_paths).any(|top| file.starts_with(top))
    {
        eprintln!("{} will be replicated.", file.display());
        wanted.directories.push(file.display().to_string());
    }
    for directory in left_behind::directories_of_stacks(stores, &wanted.replicated_parts(), &wanted.local_paths) {
        eprintln!("{} will be replicated.", word(&directory));
        let options = match settings.root.strip_prefix(&directory) {
            // journald maps files of up to 128 MB, which would be read whole after each message.
            Ok(inner) => {
                let journal = Path::new("/").join(inner).join("var/log/journal/*");
                format!(" owners=numbers{databases} exclude={}", journal.display())
            }
            Err(_) => format!(" owners=numbers{databases}"),
        };
        wanted.directories.push(directory + &options);
    }
    if wanted.addresses.is_empty() && wanted.routes.is_empty() {
        if settings.links.is_empty() {
            eprintln!(
                "warning: {name} is on no bridge of your network, so its clients cannot follow it to another host. Give \
                 it one, or add --address. See docs/machine.md"
            );
        }
        let missing = settings.links.iter().map(|link| format!("link {link}"));
        let missing: Vec<String> = missing.filter(|line| !wanted.requirements.contains(line)).collect();
        wanted.requirements.extend(missing);
    }
    Ok(())
}
