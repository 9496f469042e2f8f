//! Builds the `drbd` part and its replica, which exist only on Linux.

use hastmon_core::config::Part;
#[cfg(target_os = "linux")]
use hastmon_parts::drbd::{Drbd, DrbdLine, DrbdReplica, Options};
use hastmon_parts::replica::ReplicaSetup;
use hastmon_replica::Replica;

#[cfg(target_os = "linux")]
fn line(part: &Part) -> Result<DrbdLine, String> {
    use hastmon_core::config::DrbdLine::{Device, Existing};
    Ok(match part.drbd().ok_or("this is no `drbd` line")? {
        Existing(name) => DrbdLine::Existing(name.to_owned()),
        Device { disk, minor, port, meta } => {
            DrbdLine::Device { disk: disk.to_owned(), minor, port, meta: meta.map(str::to_owned) }
        }
    })
}

#[cfg(target_os = "linux")]
pub(super) fn part(part: &Part) -> Result<Box<dyn hastmon_parts::Part>, String> {
    Ok(Box::new(Drbd::new(line(part)?)))
}

#[cfg(target_os = "linux")]
pub(in crate::helper) fn replica(part: &Part, setup: ReplicaSetup) -> Result<Box<dyn Replica>, String> {
    let hastmon_core::config::DrbdOptions { compares, detach_after, network } =
        part.drbd_options().ok_or("this is no `drbd` line")?;
    Ok(Box::new(DrbdReplica::new(line(part)?, Options { compares, detach_after, network }, setup)))
}

/// Whether the part is a `drbd` line whose device is a sound primary, according to the kernel alone.
#[cfg(target_os = "linux")]
pub(in crate::helper) fn is_sound_primary(part: &Part) -> bool {
    line(part).is_ok_and(|line| Drbd::new(line).is_sound_primary())
}

#[cfg(not(target_os = "linux"))]
pub(in crate::helper) const fn is_sound_primary(_: &Part) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
pub(super) fn part(part: &Part) -> Result<Box<dyn hastmon_parts::Part>, String> {
    Err(format!("{part}: DRBD needs Linux"))
}

#[cfg(not(target_os = "linux"))]
pub(in crate::helper) fn replica(part: &Part, _: ReplicaSetup) -> Result<Box<dyn Replica>, String> {
    Err(format!("{part}: DRBD needs Linux"))
}
