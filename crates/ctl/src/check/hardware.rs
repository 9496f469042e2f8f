//! Checks the hardware watchdog (`hardware_watchdog`): whether the device exists, and the status that the daemon
//! reports.

use std::path::Path;
use std::time::Duration;

use hastmon_host::os::watchdog;
use hastmon_host::os::watchdog::FEEDER_TITLE;

use super::Remarks;

/// Checks the device. `reported`: the status from a running daemon. Returns the reset timeout if the watchdog is armed.
pub(super) fn check(device: &str, reported: Option<Result<Duration, String>>, found: &mut Remarks) -> Option<Duration> {
    if watchdog::has_nowayout(Path::new(device)) {
        found.warning(format!(
            "hardware_watchdog: {device} cannot be stopped once it is armed (nowayout): the process `{FEEDER_TITLE}` stays when hastmon stops, \
             and killing it resets this host. To avoid that, load the driver with nowayout=0"
        ));
    }
    match reported {
        Some(Ok(after)) => return Some(after),
        Some(Err(why)) => found.error(format!("hardware_watchdog: it is not armed: {why}")),
        None if !Path::new(device).exists() => found.error(format!(
            "hardware_watchdog: there is no {device}: this host has no such hardware, or no driver for it is loaded"
        )),
        None => {}
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_unarmed_watchdog_is_an_error() {
        let run_check = |device, reported| {
            let mut found = Remarks::default();
            (check(device, reported, &mut found), found.errors.len())
        };
        let after = Duration::from_secs(2);
        assert_eq!(run_check("/no/such", Some(Ok(after))), (Some(after), 0));
        assert_eq!(run_check("/dev/null", Some(Err("in use".to_string()))), (None, 1));
        assert_eq!(run_check("/no/such", None), (None, 1));
        assert_eq!(run_check("/dev/null", None), (None, 0));
    }
}
