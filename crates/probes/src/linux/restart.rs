//! Finds out whether a service fails its check because somebody has run `systemctl restart` for one of its units.
//! A restart after a crash does not count, and a stop counts only while packages are being installed.

use std::fs::File;
use std::time::Duration;

use hastmon_services::machine::Machine;
use rustix::process::{FlockType, fcntl_getlk};
use rustix::time::{ClockId, clock_gettime};

use super::unit::{Properties, job_of, systemctl};
use crate::context::Context;
use crate::outcome::Step;

const PROPERTIES: &str =
    "--property=Id,ActiveState,SubState,Result,NRestarts,Job,ActiveEnterTimestampMonotonic,ConsistsOf";
/// How often the units are read if a job has ended between two queries. A restart ends once.
const READS: usize = 2;
/// The time that systemd has to answer. It allows for a `daemon-reload` or a slow host, but a systemd that hangs must
/// not hold up a failover for long.
const TIMEOUT: Duration = Duration::from_secs(4);
/// dpkg or rpm holds one of these while it installs packages.
const PACKAGE_LOCKS: [&str; 3] =
    ["/var/lib/dpkg/lock-frontend", "/var/lib/rpm/.rpm.lock", "/usr/lib/sysimage/rpm/.rpm.lock"];

/// How long ago one of these units, or a unit that is `PartOf=` one, was last started on request. Zero during a restart.
/// `None` if there was no such start, or systemd does not say. A restart inside a system container counts too.
pub(crate) async fn last_restart(context: &Context, units: &[String]) -> Option<Duration> {
    let machines: Vec<Machine> = units.iter().filter_map(|unit| Machine::of_unit(unit)).collect();
    let mut inside = None;
    if !machines.is_empty() {
        let ask = context.blocking(move || Ok(machines.iter().filter_map(Machine::last_restart).min()));
        inside = tokio::time::timeout(TIMEOUT * 2, ask).await.ok().and_then(Result::ok).flatten();
    }
    if inside == Some(Duration::ZERO) {
        return inside;
    }
    let on_host = tokio::time::timeout(TIMEOUT, query(context, units)).await.ok().and_then(Result::ok).flatten();
    inside.into_iter().chain(on_host).min()
}

async fn query(context: &Context, names: &[String]) -> Step<Option<Duration>> {
    let mut units = Vec::new();
    for _ in 0..READS {
        units = show(context, names.iter().map(String::as_str)).await?;
        if units.iter().any(is_stopped) && context.blocking(|| Ok(PACKAGE_LOCKS.into_iter().any(is_locked))).await? {
            return Ok(Some(Duration::ZERO));
        }
        let members = show(context, units.iter().flat_map(|unit| unit.get("ConsistsOf").split_whitespace())).await?;
        units.extend(members);
        let changing: Vec<&Properties> = units.iter().filter(|unit| unit.has_job() && !unit.awaits_restart()).collect();
        if changing.is_empty() {
            break;
        }
        let jobs = systemctl(context, &["list-jobs", "--no-legend"]).await?;
        if changing.iter().any(|unit| is_restarting(unit, job_of(&jobs, unit.get("Id")))) {
            return Ok(Some(Duration::ZERO));
        }
        if changing.iter().all(|unit| job_of(&jobs, unit.get("Id")).is_some()) {
            break;
        }
    }
    Ok(units.iter().filter_map(started_ago).min())
}

async fn show(context: &Context, names: impl Iterator<Item = &str>) -> Step<Vec<Properties>> {
    let names: Vec<&str> = names.collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let output = systemctl(context, &[&["show", PROPERTIES, "--"], names.as_slice()].concat()).await?;
    Ok(output.split("\n\n").map(|unit| Properties(unit.to_owned())).collect())
}

fn is_stopped(unit: &Properties) -> bool {
    matches!(unit.get("ActiveState"), "inactive" | "deactivating") && unit.get("Result") == "success"
}

fn is_locked(path: &str) -> bool {
    File::open(path).is_ok_and(|file| fcntl_getlk(&file, &FlockType::WriteLock.into()).is_ok_and(|held| held.is_some()))
}

/// systemd counts its automatic restarts, and resets the count when it begins a requested start.
fn was_requested(unit: &Properties) -> bool {
    matches!(unit.get("NRestarts"), "" | "0")
}

fn is_restarting(unit: &Properties, job: Option<&str>) -> bool {
    match job {
        Some("restart" | "try-restart") => true,
        // systemd turns a restart job into a start job once the unit has stopped.
        Some("start") => was_requested(unit) || unit.get("ActiveState") != "activating",
        _ => false,
    }
}

/// A unit can be active long before its service answers.
fn started_ago(unit: &Properties) -> Option<Duration> {
    if unit.get("ActiveState") != "active" || !was_requested(unit) {
        return None;
    }
    let at = Duration::from_micros(unit.get("ActiveEnterTimestampMonotonic").parse().ok()?);
    Some(Duration::try_from(clock_gettime(ClockId::Monotonic)).ok()?.saturating_sub(at))
}
