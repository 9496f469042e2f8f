//! Distinguishes a requested restart from a crash. Only crashes count towards a failover.

use std::time::Duration;

use hastmon_part::service_manager::now;

use super::super::drop_in::UnitGuard;
use super::super::family::{UnitFamily, UnitProperties};
use super::Systemd;

/// A restart that takes longer is a failure. systemd's default limits for a stop and a start add up to three minutes.
const LONGEST_RESTART: Duration = Duration::from_secs(300);
/// How often the state is read when the job that it shows has already ended. A restart has two such moments.
const READS: usize = 3;
/// Prefix of the noted lines that hold the last failure of a unit.
const FAILURE: &str = "failure ";

impl Systemd {
    /// The state of the family, in which units that systemd is restarting count as running.
    pub(super) fn query_with_restarts(&self, guard: &UnitGuard) -> Result<UnitFamily, String> {
        let mut family = self.query()?;
        // A first start is no restart, and neither is anything after hastmon's own stop.
        if !UnitFamily::was_seen_running(&guard.run_state()) {
            return Ok(family);
        }
        for _ in 1..READS {
            if self.mark_restarts(&mut family)? {
                return Ok(family);
            }
            family = self.query()?;
        }
        self.mark_restarts(&mut family)?;
        Ok(family)
    }

    /// Returns false if a job has ended since the state was read.
    fn mark_restarts(&self, family: &mut UnitFamily) -> Result<bool, String> {
        let mut is_current = true;
        for unit in family.all_mut().filter(|unit| has_just_left_active(unit)) {
            let is_restart = if unit.get("Job").is_empty() {
                // The service has ended by design, and systemd runs ExecStop= before restarting it.
                let is_clean = unit.may_exit() && unit.get("Result") == "success";
                unit.get("ActiveState") == "deactivating" && (is_clean || unit.has_used_up_its_time())
            } else {
                let jobs = self.systemctl(&["list-jobs", "--no-legend", "--full"], &[], None)?.text;
                let kind = jobs.lines().find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
                    [job, _, kind, ..] if job == unit.get("Job") => Some(kind),
                    _ => None,
                });
                is_current &= kind.is_some();
                // A restart job turns into a start job when the unit has stopped.
                matches!(kind, Some("restart" | "start"))
            };
            if is_restart {
                unit.mark_restarting();
            }
        }
        Ok(is_current)
    }
}

fn has_just_left_active(unit: &UnitProperties) -> bool {
    let left_at = unit.get("ActiveExitTimestampMonotonic").parse().ok().filter(|micros| *micros > 0);
    !unit.is_active() && left_at.is_some_and(|at| now().saturating_sub(Duration::from_micros(at)) < LONGEST_RESTART)
}

/// The last failure of each unit that has had one, as lines for the notes.
pub(super) fn failures(family: &UnitFamily, guard: &UnitGuard) -> Vec<String> {
    family.all().filter_map(|unit| failure(unit, guard)).collect()
}

fn failure(unit: &UnitProperties, guard: &UnitGuard) -> Option<String> {
    guard.last_failure(unit.id()).map(|failure| format!("{FAILURE}{} {failure}", unit.id()))
}

/// A unit that has crashed since these notes were written, and that systemd has started again.
pub(super) fn crashed<'a>(family: &'a UnitFamily, guard: &UnitGuard, noted: &[String]) -> Option<&'a UnitProperties> {
    let has_failed = |unit: &UnitProperties| match failure(unit, guard) {
        Some(line) if unit.is_recycled() && line.ends_with(" timeout") => false,
        Some(line) if !noted.contains(&line) => true,
        _ => !unit.may_exit(),
    };
    family.all().find(|unit| unit.was_restarted_since(noted) && has_failed(unit))
}
