//! Checks the hardware watchdog (`hardware_watchdog`): whether the device exists, and the status that the daemon
//! reports.

use std::path::Path;
use std::time::Duration;

use super::Findings;
use crate::feeder::TITLE;
use crate::os::watchdog;

/// Checks the device. `told`: the status from a running daemon. Returns the reset timeout if the watchdog is armed.
pub(super) fn look(device: &str, told: Option<Result<Duration, String>>, found: &mut Findings) -> Option<Duration> {
    if watchdog::has_nowayout(Path::new(device)) {
        found.warning(format!(
            "hardware_watchdog: {device} cannot be stopped once it is armed (nowayout): the process `{TITLE}` stays when hastmon stops, \
             and killing it resets this host. To avoid that, load the driver with nowayout=0"
        ));
    }
    match told {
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
    fn what_is_not_there_is_an_error_whoever_says_so() {
        let look = |device, told| {
            let mut found = Findings::default();
            (look(device, told, &mut found), found.errors.len())
        };
        let after = Duration::from_secs(2);
        assert_eq!(look("/no/such", Some(Ok(after))), (Some(after), 0));
        assert_eq!(look("/dev/null", Some(Err("in use".to_string()))), (None, 1));
        assert_eq!(look("/no/such", None), (None, 1));
        assert_eq!(look("/dev/null", None), (None, 0));
    }
}
