//! Describes a stop and drained nodes for `status` and `explain`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::pause::TimeOfDay;
use crate::resource::Supervisor;
use crate::restriction::{Restriction, Restrictions};

fn dated(restriction: &Restriction) -> String {
    format!("{restriction} since {}", TimeOfDay(restriction.since_unix_s))
}

/// The lines of `status`, as pairs of name and value.
pub(super) fn lines(restrictions: &Restrictions) -> impl Iterator<Item = (&'static str, String)> {
    let drains = restrictions.drains().map(|(node, drain)| ("drained", format!("{node} {}", dated(drain))));
    let task = restrictions.maintenance().map(|(task, of)| ("maintenance", format!("{task} {}", dated(of))));
    restrictions.stop().map(|stop| ("stopped", dated(stop))).into_iter().chain(drains).chain(task)
}

/// The sentences of `explain`.
pub(super) fn explain(supervisor: &Supervisor) -> Vec<String> {
    let (name, restrictions) = (&supervisor.settings().name, supervisor.restrictions());
    if let Some(task) = supervisor.describe_maintenance() {
        return [format!("{name} is in maintenance: {task}")].into();
    }
    let stop = restrictions.stop().map(|stop| format!("{name} is stopped {}. No node starts it.", dated(stop)));
    let drains = restrictions.drains().map(|(node, drain)| match supervisor.why_drain_stays(node) {
        Some(why) => why,
        None => format!(
            "{node} is drained {}. It votes, but does not run {name} until: hastmonctl undrain {node}",
            dated(drain)
        ),
    });
    stop.into_iter().chain(drains).collect()
}
