//! Finds out whether a service fails its check because somebody has run `systemctl restart` for one of its units.
//! A stop and a restart after a crash do not count.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::unit::{Properties, job_of, systemctl};
use crate::context::Context;
use crate::outcome::Step;

const PROPERTIES: &str = "--property=Id,ActiveState,SubState,NRestarts,Job,ActiveEnterTimestampMonotonic,ConsistsOf";
/// How often the units are read if a job has ended between two queries. A restart ends once.
const READS: usize = 2;
/// The time that systemd has to answer. It allows for a `daemon-reload` or a slow host, but a systemd that hangs must
/// not hold up a failover for long.
const TIMEOUT: Duration = Duration::from_secs(4);

/// How long ago one of these units, or a unit that is `PartOf=` one, was last started on request. Zero during a restart.
/// `None` if there was no such start, or systemd does not say.
pub(crate) async fn last_restart(context: &Context, units: &[String]) -> Option<Duration> {
    tokio::time::timeout(TIMEOUT, query(context, units)).await.ok()?.ok()?
}

async fn query(context: &Context, names: &[String]) -> Step<Option<Duration>> {
    let mut units = Vec::new();
    for _ in 0..READS {
        units = show(context, names.iter().map(String::as_str)).await?;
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
