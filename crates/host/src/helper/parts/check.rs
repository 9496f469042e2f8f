//! The event that checks whether the parts could work on this node, and takes new ones over for an `apply`.

use std::process::ExitCode;

use hastmon_core::config::Part;
use hastmon_core::config::part_output::fault_line;
use hastmon_part::adoption::{self, Adoption};
use hastmon_part::detached::DetachMark;

use super::{faults, faults_by, named};

/// Follows the resource's name if the parts are not in use yet. Likely mistakes count as faults then.
pub const NEW: &str = "new";
/// Like [`NEW`], but without the faults that [`ADOPT`] removes, such as an enabled unit.
pub const ADOPTABLE: &str = "adoptable";
/// Like [`ADOPTABLE`], and takes the parts over if they have no faults.
pub const ADOPT: &str = "adopt";
/// Checks nothing, and reverses [`ADOPT`] for parts that were running.
pub const UNDO: &str = "undo-adoption";
/// Begins a line of [`ADOPTABLE`] or [`ADOPT`] with the index of a part that was running already.
pub const RUNNING: &str = "running ";
/// The line of a successful check, without one of those words, of parts that run containers.
pub const CONTAINERS: &str = "containers";

/// Prints the faults. `args` are the resource's name, and one of the words above or none.
pub(super) fn run(parts: &[Part], args: &[String], mark: &DetachMark) -> ExitCode {
    let (resource, mode) = (args.get(..1).unwrap_or_default(), args.get(1).map(String::as_str));
    let outcome = match mark.obstacle() {
        Some(why) if mode.is_some() => Err(why),
        _ if mark.is_set() => Ok(ExitCode::SUCCESS),
        _ => check(parts, resource, mode),
    };
    outcome.inspect_err(|why| println!("{why}")).unwrap_or(ExitCode::FAILURE)
}

fn check(parts: &[Part], resource: &[String], mode: Option<&str>) -> Result<ExitCode, String> {
    let named = named(parts, "", resource).map_err(|why| format!("{}: {why}", resource.concat()))?;
    if mode == Some(UNDO) {
        let failed: Vec<_> =
            named.iter().filter_map(|named| named.tell(named.part.adoption()?.undo_adoption()).err()).collect();
        return if failed.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(failed.join("\n")) };
    }
    // A node must still take over with such a line if it is in effect already.
    let lockout = |part: &Part| Some(fault_line(part, &hastmon_part::store::lockout::fault(part)?));
    if let Some(why) = parts.iter().filter(|_| mode.is_some()).find_map(lockout) {
        return Err(why);
    }
    let mut found = match mode {
        Some(NEW) => faults(parts, &named),
        Some(_) => faults_by(parts, &named, adoption::check),
        None => faults_by(parts, &named, |part| part.check_can_start()),
    };
    // A node must take over even if an optional part cannot run there.
    let is_excused = |name: &str| mode.is_none() && named.iter().any(|part| part.is_optional && part.name == name);
    found.retain(|fault| !fault.may_resolve && !is_excused(&fault.part));
    if !found.is_empty() {
        let lines: Vec<String> = found.iter().map(|fault| fault_line(&fault.part, &fault.why)).collect();
        return Err(lines.join("\n"));
    }
    if mode.is_none()
        && named.iter().filter_map(|named| hastmon_services::containers_of(&*named.part)).any(|part| part.has_any())
    {
        println!("{CONTAINERS}");
    }
    if matches!(mode, Some(ADOPTABLE | ADOPT)) {
        let running =
            named.iter().enumerate().filter(|(_, named)| named.part.adoption().is_some_and(Adoption::runs_unmanaged));
        running.for_each(|(at, _)| println!("{RUNNING}{at}"));
    }
    if mode == Some(ADOPT) {
        named.iter().try_for_each(|named| named.tell(adoption::adopt(&*named.part)))?;
    }
    Ok(ExitCode::SUCCESS)
}
