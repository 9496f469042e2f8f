//! The resource job: the script job.sh, whose service records each start and end in an event log on its host.

pub mod faults;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use crate::cluster::machine::Machine;
use crate::cluster::site::Site;
use crate::events::{self, Event, Overlap};
use crate::time::now_ns;

/// The times are short, so that a hook that hangs or keeps failing is given up within a round.
pub const LINES: &str = "exec /var/lib/job.sh\nattempts 3\ncomplaint_interval 8
start_timeout 3\nstop_timeout 3\nstatus_timeout 2\nhook_timeout 2";
pub const SCRIPT: &str = "/var/lib/job.sh";
/// A copy of the script, for reloads that change `exec`.
const OTHER_SCRIPT: &str = "/var/lib/other-job.sh";
pub const SERVICE_TITLE: &str = "sleep 2000000";

pub fn install(member: &Machine) {
    member.save(SCRIPT, include_str!("job.sh"));
    member.shell(&format!("chmod +x {SCRIPT}; cp {SCRIPT} {OTHER_SCRIPT}"));
}

/// This path also leads to the log while the host is off.
fn log_of(site: &Site, host: &Machine) -> PathBuf {
    site.logs().join(host.name).join("job-events")
}

fn events_of(site: &Site, host: &Machine) -> Vec<Event> {
    events::parse(&fs::read_to_string(log_of(site, host)).unwrap_or_default())
}

/// Records the end of the service on each host that has lost its power.
pub(super) fn record_power_losses(site: &Site) {
    for host in site.members().filter(|host| !host.is_on()) {
        if events_of(site, host).last().is_some_and(|event| event.what == "up") {
            let mut log = File::options().append(true).open(log_of(site, host)).unwrap();
            log.write_all(format!("{} {} died pid=0\n", now_ns(), host.name).as_bytes()).unwrap();
        }
    }
}

/// The intervals before `until_ns` in which the service ran on two hosts, in their order.
pub(super) fn overlaps(site: &Site, until_ns: u64) -> Vec<Overlap> {
    let mut all: Vec<Event> = site.members().flat_map(|host| events_of(site, host)).collect();
    all.retain(|event| event.at_ns < until_ns);
    all.sort_by_key(|event| event.at_ns);
    let mut found = events::overlaps(&all);
    // The order of two hosts' events within one tick of the clock is unknown.
    found.retain(|overlap| overlap.until_ns != Some(overlap.from_ns));
    found
}
