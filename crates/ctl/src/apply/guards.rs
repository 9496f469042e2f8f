//! Refuses an `apply` that would undo a newer change, start a second instance, or lock this host out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hastmon_cluster::rollout::LostUpdates;
use hastmon_core::config::{Config, NodeName};
use hastmon_core::types::Role;
use hastmon_host::cluster::apply::Report;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::{ConfigSource, check_apply_key};
use hastmon_host::script::printable;

/// This host's apply keys. One must be that of the new configuration, which is at `path`.
pub(super) fn keys(path: &Path, config: &Config) -> Result<Vec<ApplyKey>, String> {
    check_apply_key(config)?;
    let (keys, file) = (ApplyKey::all(path)?, ApplyKey::path(path));
    match &config.apply_key {
        Some(_) if keys.is_empty() => Err(format!(
            "apply needs {}, which this host does not have. Run it on a data node that has the file. Never copy it to a witness.",
            file.display()
        )),
        Some(wanted) if keys.iter().all(|key| key.public() != *wanted) => Err(format!(
            "the apply_key of the configuration does not belong to {}. To print the one that does: hastmonctl apply --make-key",
            file.display()
        )),
        _ => Ok(keys),
    }
}

/// The refusal of new units and stacks that the `absent` node may be running by itself. `new` reads the new files, and
/// `own` is this node's report.
pub(super) fn unseen_services(new: &ConfigSource, own: &Report, absent: &str) -> Option<String> {
    let there = NodeName::new(absent).ok().and_then(|node| new.read_as(&node).ok());
    let may_run = |name: &str| match &there {
        Some((config, _)) => config.resource(name).is_some_and(|it| it.role_on_start != Role::Witness),
        None => true,
    };
    let services = own.preview.new_services.iter().filter(|(name, _)| may_run(name));
    let parts = services.map(|(_, part)| part.as_str()).collect::<Vec<_>>().join(", ");
    (!parts.is_empty()).then(|| {
        format!(
            "{absent} does not answer and may be running {parts}, which would then run twice. Start hastmon there first.\n\
             If {absent} neither runs that nor starts it at boot, add: --host-is-off {absent}"
        )
    })
}

/// Adds a warning about each new directory that no node has. A primary reports those that it lacks by itself.
pub(super) fn warn_of_missing_directories(reports: &mut BTreeMap<&str, Report>) {
    let all = reports.values().flat_map(|report| &report.new_directories);
    let present: BTreeSet<String> = all.filter(|(_, exists)| *exists).map(|(path, _)| path.clone()).collect();
    for report in reports.values_mut() {
        let missing = report.new_directories.iter().filter(|(path, _)| !present.contains(path));
        let warnings = missing.map(|(path, _)| Report::missing_directory(path));
        let new: Vec<String> = warnings.filter(|warning| !report.warnings.contains(warning)).collect();
        report.warnings.extend(new);
    }
}

/// The refusal of the configuration with the hash `new`, if it would undo a change that the node `me` never had. In
/// doubt, and with `overwrites`, the reports get a warning instead.
pub(super) fn lost_update(
    me: &str,
    new: u64,
    overwrites: bool,
    reports: &mut BTreeMap<&str, Report>,
) -> Option<String> {
    let LostUpdates { certain, possible } = LostUpdates::find(me, new, reports);
    for (node, report) in &mut *reports {
        if certain.contains(node) {
            report.warnings.push(format!("a change that {me} never had will be overwritten"));
        } else if possible.contains(node) {
            report.warnings.push(format!("the configuration there differs from that of {me}, and may be newer"));
        }
    }
    let first = certain.first().filter(|_| !overwrites)?;
    let diff = Some(reports.get(first)?.diff.as_str()).filter(|diff| !diff.is_empty());
    Some(format!(
        "the configuration of {me} is outdated: it has missed a change that is in effect on {}.\n\
         Applying it would change this on {first}:\n{}\n\
         To bring {me} up to date, run hastmonctl apply on a node that has the change, and then repeat your edit.\n\
         To apply this file anyway: hastmonctl apply --overwrite",
        certain.join(", "),
        printable::text(&diff.unwrap_or("only the secret\n").replace('\t', "    "))
    ))
}
