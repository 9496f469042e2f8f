//! The directories that the units of a family declare, their configuration, and their processes.

use std::path::{Path, PathBuf};

use hastmon_sys::control_group;

use super::family::{UnitFamily, UnitProperties};
use crate::shared::container::{Container, DEFAULT_FILES};
use crate::shared::footprint::{Footprint, Sign, Store};

/// These directories in /etc describe the host, although units are named after them.
const OF_THE_HOST: [&str; 4] = ["docker", "network", "ssh", "systemd"];

/// The unit's own files, those that it names, and its place in /etc, such as /etc/grafana for grafana-server.
fn settings(unit: &UnitProperties) -> Vec<PathBuf> {
    let id = unit.id();
    let mut paths = vec![format!("/etc/systemd/system/{id}"), format!("/etc/systemd/system/{id}.d")];
    paths.extend(unit.values(&["FragmentPath", "EnvironmentFiles"]).filter(|word| word.starts_with('/')));
    // Other arguments are as often data.
    let arguments = unit.get("ExecStart").split([' ', '=']);
    paths.extend(
        arguments.filter(|word| word.starts_with("/etc/") || word.starts_with("/usr/local/")).map(str::to_owned),
    );
    let name = id.split(['.', '@']).next().unwrap_or_default();
    for name in [name, name.split('-').next().unwrap_or_default()] {
        if !name.is_empty() && !OF_THE_HOST.contains(&name) {
            paths.extend([format!("/etc/{name}"), format!("/etc/{name}.conf")]);
        }
    }
    let directory = Path::new(unit.get("WorkingDirectory").trim_start_matches(['-', '!']));
    let own = DEFAULT_FILES.split(':').chain([".env"]).map(|file| directory.join(file));
    paths.into_iter().map(PathBuf::from).chain(own.filter(|path| path.is_absolute())).collect()
}

pub(super) fn of(family: &UnitFamily, containers: &[Container]) -> Footprint {
    let mut all = Footprint::default();
    for unit in family.all() {
        // A relative name is that of a StateDirectory=. The others may have a prefix, and a target after a colon.
        for entry in unit.values(&["StateDirectory", "ReadWritePaths", "BindPaths"]) {
            let name = entry.trim_start_matches(['-', '+']).split(':').next().unwrap_or_default();
            let path = Path::new("/var/lib").join(name);
            if path.is_dir() || !name.starts_with('/') {
                all.stores.push(Store::on_host(path, Sign::Declared(unit.id().to_owned())));
            }
        }
        all.settings.extend(settings(unit));
        all.users.extend(unit.values(&["User"]));
        all.processes.extend(control_group::processes(unit.get("ControlGroup")));
    }
    for own in containers.iter().map(Container::footprint) {
        all.stores.extend(own.stores);
        all.processes.extend(own.processes);
    }
    all
}
