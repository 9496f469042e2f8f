//! Lets a package stop its unit for an upgrade. A start at that moment would run the old program again, and the
//! package's own start would then have no effect.

use std::path::Path;
use std::time::Duration;

use hastmon_part::service_manager::now;
use hastmon_sys::packages;

use super::super::drop_in::UnitGuard;
use super::super::family::{UnitFamily, UnitProperties};
use super::Systemd;

/// Enough for some hundred packages. A package manager that takes longer probably waits for an answer.
const LONGEST_UPGRADE: Duration = Duration::from_secs(15 * 60);
/// Prefix of the noted line with the time at which the stop was seen. systemd forgets the times of a stopped unit.
const STOPPED_AT: &str = "upgrade ";
/// The exit status of a program, such as Java, that ends on SIGTERM with a code instead of the signal.
const TERMINATED: &str = "143";

impl Systemd {
    /// Whether the family was running, and has been stopped while packages are being installed. It then counts as
    /// running, as during a requested restart.
    pub(super) fn awaits_upgrade(&self, family: &UnitFamily, guard: &UnitGuard) -> bool {
        let stopped = family.not_running();
        let has_not_failed =
            |unit: &&UnitProperties| unit.get("Result") == "success" || unit.get("ExecMainStatus") == TERMINATED;
        if stopped.is_empty() || !stopped.iter().all(has_not_failed) {
            return false;
        }
        let (mut noted, root) = (guard.run_state(), self.run.parent().unwrap_or(Path::new("/")));
        if !UnitFamily::was_seen_running(&noted) || !packages::is_installing(root) {
            return false;
        }
        if let Some(since) = noted.iter().find_map(|line| line.strip_prefix(STOPPED_AT)?.parse().ok()) {
            return now().saturating_sub(Duration::from_secs(since)) < LONGEST_UPGRADE;
        }
        noted.push(format!("{STOPPED_AT}{}", now().as_secs()));
        guard.save_run_state(&noted)
    }
}
