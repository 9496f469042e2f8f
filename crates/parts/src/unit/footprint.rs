//! The directories that the units of a family declare, and their processes.

use std::path::Path;

use super::family::UnitFamily;
use crate::container::Container;
use crate::control_group;
use crate::footprint::{Footprint, Sign, Store};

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
        all.users.extend(unit.values(&["User"]));
        all.processes.extend(control_group::processes(unit.get("ControlGroup")));
    }
    for own in containers.iter().map(Container::footprint) {
        all.stores.extend(own.stores);
        all.processes.extend(own.processes);
    }
    all
}
