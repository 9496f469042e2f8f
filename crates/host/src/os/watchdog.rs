//! The settings of a hardware watchdog: its timeout, and whether it can be stopped. They are read from sysfs and set
//! with wdctl(8).

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{major, minor};

/// The title of the process that feeds the watchdog.
pub const FEEDER_TITLE: &str = "hastmon hardware watchdog";

/// The outcome of an attempt to set the timeout.
#[derive(Debug)]
pub struct Timeout {
    /// The timeout that the device has now, if it can be read. Drivers round, and some have a fixed one.
    pub actual: Option<Duration>,
    /// Why it could not be set.
    pub error: Option<String>,
}

/// Sets the timeout of a device that is not open, unless it has that already, and reads it back. The device is not
/// armed for that moment.
pub fn set_timeout(device: &Path, wanted: Duration) -> Timeout {
    let current = timeout(device);
    // An ordinary file stands in for the device in tests, and has no timeout of its own.
    let is_device = fs::metadata(device).is_ok_and(|file| file.file_type().is_char_device());
    if !is_device || current == Some(wanted) {
        return Timeout { actual: current.or(Some(wanted)), error: None };
    }
    let seconds = wanted.as_secs().to_string();
    let (printed, error) =
        match Command::new("wdctl").env("LC_ALL", "C").args(["--settimeout", &seconds]).arg(device).output() {
            Ok(output) => {
                let complaint = String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ");
                let error = if complaint.is_empty() { format!("wdctl: {}", output.status) } else { complaint };
                (printed_timeout(&String::from_utf8_lossy(&output.stdout)), (!output.status.success()).then_some(error))
            }
            Err(error) => (None, Some(format!("wdctl, from util-linux, cannot be run: {error}"))),
        };
    Timeout { actual: timeout(device).or(printed), error }
}

/// Whether the driver has `nowayout`: once armed, the device cannot be stopped until the host reboots.
pub fn has_nowayout(device: &Path) -> bool {
    attribute(device, "nowayout") == Some(1)
}

/// The timeout according to sysfs.
pub fn timeout(device: &Path) -> Option<Duration> {
    attribute(device, "timeout").filter(|seconds| *seconds > 0).map(Duration::from_secs)
}

/// The line `Timeout:       30 seconds` of wdctl, for kernels without CONFIG_WATCHDOG_SYSFS.
fn printed_timeout(output: &str) -> Option<Duration> {
    let seconds = output.lines().find_map(|line| line.strip_prefix("Timeout:"))?.split_whitespace().next()?;
    seconds.parse().ok().filter(|seconds| *seconds > 0).map(Duration::from_secs)
}

/// A number that sysfs has for the device. The device may be named by a link, or by a node with another name.
fn attribute(device: &Path, attribute: &str) -> Option<u64> {
    let device = fs::canonicalize(device).ok()?;
    let node = fs::metadata(&device).ok().filter(|file| file.file_type().is_char_device());
    let by_number = node
        .and_then(|node| fs::read_link(format!("/sys/dev/char/{}:{}", major(node.rdev()), minor(node.rdev()))).ok());
    let name = by_number.as_deref().unwrap_or(&device).file_name()?.to_str()?;
    // /dev/watchdog is a second node for the first device.
    let name = if name == "watchdog" { "watchdog0" } else { name };
    fs::read_to_string(format!("/sys/class/watchdog/{name}/{attribute}")).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_read_from_the_report_of_wdctl_and_not_from_its_confirmation() {
        let confirmation = "Timeout has been set to 3 seconds.\nDevice:        /dev/watchdog0\n";
        let report = format!("{confirmation}Timeout:       4 seconds\nPre-timeout:    0 seconds\n");
        assert_eq!((printed_timeout(&report), printed_timeout(confirmation)), (Some(Duration::from_secs(4)), None));
    }
}
