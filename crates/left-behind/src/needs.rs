//! Finds the paths and groups that this host lacks, and without which a unit cannot start.

use std::path::{Path, PathBuf};

use hastmon_config::word;
use hastmon_part::footprint::{Footprint, Input, Need};
use nix::unistd::Group;

use super::entry::Entry;
use super::places::can_replicate;

const GROUPS: &str = "/etc/group";

/// `is_own` says whether a path stays on this host. `local` are the paths of the `local_path` lines.
pub(super) fn findings(footprint: &Footprint, local: &[PathBuf], is_own: impl Fn(&Path) -> bool) -> Vec<Entry> {
    let mut found = Vec::new();
    for Input { path, unit, need } in &footprint.inputs {
        let name = path.display().to_string();
        let remedy = match need {
            Need::Content => continue,
            Need::Presence if can_replicate(&name) => format!("create it, or add `directory {}`", word(&name)),
            Need::Presence => "create it".to_owned(),
            Need::Encrypted => "encrypt it on each host with systemd-creds".to_owned(),
        };
        if is_own(path) && !path.exists() {
            let text = format!("{name} is missing, so {unit} cannot start: {remedy}");
            found.push(Entry::finding(name, &text, path, true));
        }
    }
    let is_missing = |name: &&String| name.parse::<u32>().is_err() && matches!(Group::from_name(name), Ok(None));
    if !local.iter().any(|path| path == Path::new(GROUPS)) {
        found.extend(footprint.groups.iter().filter(is_missing).map(|name| {
            let text = format!("the group {name} is missing, so the service cannot start: run `groupadd -r {name}`");
            Entry::finding(format!("the group {name}"), &text, GROUPS.as_ref(), true)
        }));
    }
    found
}
