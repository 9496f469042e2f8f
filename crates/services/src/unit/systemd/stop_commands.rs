//! Tracks the `ExecStop=` of oneshot services. Only that command undoes their effect, such as a mount or a promoted
//! replica. systemd shows such a unit as down even if the command fails, and never runs it again.

use std::fs;

use hastmon_sys::files;

use super::super::drop_in::{UnitGuard, write_private};
use super::super::family::{UnitFamily, UnitProperties};
use crate::container::of_unit;

/// Records the units whose stop command is about to run. An entry is the unit's name, followed by systemd's result once
/// the command has failed.
pub(super) fn record(family: &UnitFamily, guard: &UnitGuard) {
    let due: Vec<&str> = family.all().filter(|unit| depends_on_stop_command(unit)).map(UnitProperties::id).collect();
    if !due.is_empty() {
        let earlier = entries(guard);
        let kept = earlier.iter().map(String::as_str).filter(|entry| !due.contains(&unit_of(entry)));
        // A full or read-only /run must not prevent the stop.
        let _ = write_private(&guard.stop_commands_file, &kept.chain(due.clone()).collect::<Vec<_>>().join("\n"));
    }
}

/// The recorded units.
pub(super) fn pending(guard: &UnitGuard) -> Vec<String> {
    entries(guard).iter().map(|entry| unit_of(entry).to_owned()).collect()
}

/// Checks that the recorded stop commands of a stopped family have succeeded, and clears the record if so. A failure
/// is written to the record, because `systemctl reset-failed` erases it in systemd.
pub(super) fn verify(family: &UnitFamily, guard: &UnitGuard) -> Result<(), String> {
    let file = &guard.stop_commands_file;
    let failure = |entry: &String| {
        if entry.contains(' ') {
            return Some(entry.clone());
        }
        let result = family.all().find(|unit| unit.id() == entry)?.get("Result");
        (!matches!(result, "" | "success")).then(|| format!("{entry} {result}"))
    };
    let entries = entries(guard);
    if entries.is_empty() {
        return Ok(());
    }
    let failures: Vec<String> = entries.iter().filter_map(failure).collect();
    let Some((id, result)) = failures.first().and_then(|entry| entry.split_once(' ')) else {
        return files::remove(file).map_err(|error| format!("cannot remove {}: {error}", file.display()));
    };
    if failures != entries {
        // Until this succeeds, systemd's result shows the failure.
        let _ = write_private(file, &failures.join("\n"));
    }
    Err(format!(
        "the ExecStop= command of {id} failed (Result={result}), so the unit may still be in effect: see \
         \"journalctl -u {id} -n 20\", finish the stop by hand, then remove {}",
        file.display()
    ))
}

/// Containers are left out, because their engine is asked instead.
fn depends_on_stop_command(unit: &UnitProperties) -> bool {
    unit.get("Type") == "oneshot"
        && matches!(unit.get("SubState"), "exited" | "stop")
        && unit.commands("ExecStop").next().is_some()
        && !of_unit::has_container(unit)
}

fn entries(guard: &UnitGuard) -> Vec<String> {
    fs::read_to_string(&guard.stop_commands_file).unwrap_or_default().lines().map(Into::into).collect()
}

fn unit_of(entry: &str) -> &str {
    entry.split_once(' ').map_or(entry, |(unit, _)| unit)
}
