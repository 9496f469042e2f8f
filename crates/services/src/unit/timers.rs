//! The times at which timers with `Persistent=true` last ran. systemd keeps each as the time of a stamp file, and a timer
//! that starts runs its job if that was due since. Each host has its own files, so the daemons exchange these times.
//! Also lists the timers that no resource manages.

use std::collections::BTreeMap;
use std::fs::{self, File, FileTimes};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The directory of systemd's stamp files.
const STAMPS: &str = "/var/lib/systemd/timers";
/// Limits the memory that another node can fill. No resource has this many timers.
const MAX_TIMERS: usize = 256;
/// A time that is further ahead comes from a wrong clock, and would hide all later runs.
const MAX_AHEAD_S: u64 = 600;

/// For each timer of one resource, its last run in seconds since 1970. The time is 0 if no run is known.
pub type LastRuns = BTreeMap<String, u64>;

/// Keeps the later run of each timer.
pub fn merge(known: &mut LastRuns, news: LastRuns, now_s: u64) {
    let is_possible = |time: u64| time <= now_s.saturating_add(MAX_AHEAD_S);
    known.retain(|_, time| is_possible(*time));
    for (timer, time) in news {
        if is_possible(time) && (known.len() < MAX_TIMERS || known.contains_key(&timer)) {
            let last = known.entry(timer).or_default();
            *last = time.max(*last);
        }
    }
}

/// Advances the stamps of this host to the `known` runs, and returns the times of those stamps by resource. `units` are
/// pairs of a resource and a unit that may run here; no other timer is touched. Blocks on the disk.
#[must_use]
pub fn update_stamps(units: &[(String, String)], known: &BTreeMap<String, LastRuns>) -> BTreeMap<String, LastRuns> {
    let mut found = BTreeMap::<String, LastRuns>::new();
    let members = guarded_timers(units);
    for (resource, timer) in units.iter().filter(|(_, unit)| is_timer(unit)).chain(&members) {
        let last_s = known.get(resource).and_then(|runs| runs.get(timer)).copied().unwrap_or(0);
        // A full disk only keeps a missing stamp from being created, and a timer without one repeats nothing.
        let time = advance(&Path::new(STAMPS).join(format!("stamp-{timer}")), last_s).unwrap_or(0);
        found.entry(resource.clone()).or_default().insert(timer.clone(), time);
    }
    found
}

fn is_timer(unit: &str) -> bool {
    unit.ends_with(".timer") && !unit.contains('/')
}

/// Returns the time of the stamp, which is at least `last_s` afterwards.
fn advance(stamp: &Path, last_s: u64) -> io::Result<u64> {
    let modified = fs::metadata(stamp).and_then(|file| file.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    let own_s = modified.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    if own_s < last_s {
        let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(last_s)).ok_or(io::ErrorKind::InvalidData)?;
        // Some versions of systemd read the access time.
        let times = FileTimes::new().set_accessed(time).set_modified(time);
        File::options().append(true).create(true).open(stamp)?.set_times(times)?;
    }
    Ok(own_s.max(last_s))
}

/// The timers that the resources guard. These include the members of a target, which have no line of their own.
#[cfg(target_os = "linux")]
fn guarded_timers(units: &[(String, String)]) -> Vec<(String, String)> {
    use super::drop_in::{self, UnitGuard};

    let run = Path::new("/run");
    let with_resource = |(timer, permission): (String, std::path::PathBuf)| {
        let guard = UnitGuard::of_permission(run, &permission)?;
        let (resource, _) = units.iter().find(|(resource, _)| guard.is_of_resource(run, resource))?;
        Some((resource.clone(), timer))
    };
    drop_in::all(run).into_iter().filter(|(unit, _)| is_timer(unit)).filter_map(with_resource).collect()
}

#[cfg(not(target_os = "linux"))]
fn guarded_timers(_units: &[(String, String)]) -> Vec<(String, String)> {
    Vec::new()
}

/// An active timer that no resource manages.
#[derive(Debug)]
pub struct HostTimer {
    /// The name of the unit.
    pub name: String,
    /// The path of its file.
    pub file: String,
    /// The user of its job. Empty for root.
    pub user: String,
    /// The commands and the directories of its job.
    pub job: String,
}

/// The active timers that no resource manages. Blocks on systemd.
#[cfg(target_os = "linux")]
#[must_use]
pub fn host_timers() -> Vec<HostTimer> {
    use hastmon_part::service_manager::{now, run_systemctl, search_path};

    use super::family::UnitProperties;

    /// A host's timers are listed in a tenth of a second.
    const TIMEOUT: Duration = Duration::from_secs(5);
    const JOB: [&str; 5] = ["ExecCondition", "ExecStartPre", "ExecStart", "WorkingDirectory", "Environment"];
    let show = |properties: &str, names: &[&str]| {
        let properties = format!("--property=Id,{properties}");
        let arguments = [&["show", properties.as_str(), "--"], names].concat();
        let shown = run_systemctl(&search_path(), &arguments, Some(now() + TIMEOUT));
        shown.map(|shown| UnitProperties::parse(&shown.text)).unwrap_or_default()
    };
    let mut timers = show("ActiveState,Unit,FragmentPath,DropInPaths", &["*.timer"]);
    timers.retain(|timer| timer.is_active() && !timer.get("DropInPaths").contains(super::drop_in::NAME));
    if timers.is_empty() {
        return Vec::new();
    }
    let names: Vec<&str> = timers.iter().map(|timer| timer.get("Unit")).collect();
    let services = show(&format!("User,StateDirectory,{}", JOB.join(",")), &names);
    let describe = |timer: &UnitProperties| {
        let service = services.iter().find(|service| service.id() == timer.get("Unit"))?;
        let state = service.values(&["StateDirectory"]).map(|name| format!("/var/lib/{name}"));
        let job = service.values(&JOB).chain(state).collect::<Vec<_>>().join(" ");
        let [name, file, user] = [timer.id(), timer.get("FragmentPath"), service.get("User")].map(str::to_owned);
        Some(HostTimer { name, file, user, job })
    };
    timers.iter().filter_map(describe).collect()
}

/// Only systemd has timers.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn host_timers() -> Vec<HostTimer> {
    Vec::new()
}

/// A descriptor that has data to read whenever a stamp has changed. Blocks on the disk.
#[cfg(target_os = "linux")]
#[must_use]
pub fn watch_stamps() -> Option<OwnedFd> {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};

    fs::create_dir_all(STAMPS).ok()?;
    let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
    inotify::add_watch(&watch, STAMPS, WatchFlags::ATTRIB).ok()?;
    Some(watch)
}

/// Only systemd has timers.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn watch_stamps() -> Option<OwnedFd> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_run_only_advances_and_ignores_a_wrong_clock() {
        let directory = tempfile::tempdir().unwrap();
        let (stamp, mut known) = (directory.path().join("stamp-a.timer"), LastRuns::new());
        for (reported, expected) in [(0, 0), (500, 500), (400, 500), (u64::MAX, 500), (1001, 1001)] {
            merge(&mut known, [("a.timer".to_owned(), reported)].into(), 1000);
            advance(&stamp, known["a.timer"]).unwrap();
            assert_eq!((advance(&stamp, 0).unwrap(), stamp.exists()), (expected, expected > 0));
        }
    }
}
