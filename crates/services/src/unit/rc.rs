//! Starts, stops and checks an rc.d service. Its `one` commands work without `NAME_enable` in rc.conf, so it is not
//! started at boot.
//!
//! Nothing prevents a manual `onestart` of a disabled service. A boot, a shutdown and a package upgrade leave it alone.

use std::ffi::OsString;
use std::time::Duration;

use hastmon_part::service_manager::{CommandOutput, now, run, search_path, sleep, stop_deadlines};
use hastmon_part::{Part, PartState};

/// The polling interval while waiting for the service to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A service of rc.d.
pub(super) struct RcService {
    name: String,
    /// The search path for `service`.
    path: OsString,
}

impl RcService {
    pub(super) fn new(name: String, _resource: String, _siblings: Vec<String>) -> Self {
        Self { name, path: search_path() }
    }
}

impl Part for RcService {
    fn check(&self) -> Result<(), String> {
        let name = &self.name;
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        if name.is_empty() || name.starts_with('-') || !name.bytes().all(is_valid) {
            return Err(format!("\"{name}\" is not a valid service name: \"service -l\" lists the services"));
        }
        let all = run(&self.path, "service", &["-l"], None)?;
        if !all.text.lines().any(|line| line.trim() == name) {
            return Err(format!("there is no service {name} on this host: install its package, or see \"service -l\""));
        }
        if self.service("enabled", None)?.status.success() {
            return Err(format!("each boot starts {name}, so it may run on two hosts: service {name} disable"));
        }
        match self.status() {
            PartState::Unclear(why) => Err(why),
            PartState::Running | PartState::Degraded(_) | PartState::Stopped => Ok(()),
        }
    }

    fn start(&self) -> Result<(), String> {
        if self.status() == PartState::Running {
            return Ok(());
        }
        // Discard the output, because a daemon may keep it open and outlive the reader.
        let script = "exec service \"$0\" onestart >/dev/null 2>&1";
        let output = run(&self.path, "sh", &["-c", script, &self.name], None)?;
        let name = &self.name;
        match self.status() {
            PartState::Running | PartState::Degraded(_) => Ok(()),
            PartState::Stopped => {
                Err(format!("{name} is not running after its start ({}): service {name} onestart", output.status))
            }
            PartState::Unclear(why) => Err(why),
        }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let [graceful, end, last_check] = stop_deadlines(within);
        if self.status() == PartState::Stopped {
            return Ok(());
        }
        // The status check below shows whether this worked.
        let _ = self.service("onestop", Some(graceful));
        loop {
            let output = self.service("onestatus", Some(last_check))?;
            match self.state(&output) {
                PartState::Stopped => return Ok(()),
                state if now() >= end => {
                    let why = if let PartState::Unclear(why) = state { why } else { output.first_line().to_owned() };
                    return Err(format!("{} still runs after being killed: {why}", self.name));
                }
                _ if now() >= graceful => {
                    let processes = processes(&output.text);
                    if !processes.is_empty() {
                        let _ = run(&self.path, "kill", &[&["-KILL"], processes.as_slice()].concat(), Some(end));
                    }
                }
                _ => {}
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn status(&self) -> PartState {
        self.service("onestatus", None).map_or_else(PartState::Unclear, |output| self.state(&output))
    }
}

impl RcService {
    fn state(&self, output: &CommandOutput) -> PartState {
        let name = &self.name;
        // A script without a status command prints its usage and exits as if the service were stopped.
        let is_unsupported = output.text.contains("Usage:") || output.text.contains("unknown directive");
        match output.status.code() {
            Some(0) => PartState::Running,
            Some(1) if !is_unsupported => PartState::Stopped,
            _ => PartState::Unclear(format!(
                "\"service {name} onestatus\" does not report whether {name} runs: {}",
                output.first_line()
            )),
        }
    }

    fn service(&self, action: &str, until: Option<Duration>) -> Result<CommandOutput, String> {
        run(&self.path, "service", &[&self.name, action], until)
    }
}

/// The PIDs in `nginx is running as pid 12 13.`
fn processes(output: &str) -> Vec<&str> {
    let named = output
        .lines()
        .filter_map(|line| line.split_once(" is running as pid "))
        .flat_map(|(_, rest)| rest.split([' ', '.']));
    named.filter(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit())).collect()
}

#[cfg(test)]
mod tests {
    use super::super::mock_programs::{MockPrograms, why};
    use super::*;

    /// A mock service(8) for nginx, which runs as a separate process.
    const SERVICE: &str = r#"
pid=$(cat "$dir/pid" 2>/dev/null)
# One that is dead stays in the list until the first process of the host takes note.
alive() { ps -o stat= -p "${pid:-0}" 2>/dev/null | grep -qv Z; }
case $* in
-l) printf 'cron\nnginx\nodd\n' ;;
*' enabled') [ -e "$dir/enabled" ] ;;
'odd onestatus') echo 'Usage: /etc/rc.d/odd [fast|force|one|quiet](start|stop)' >&2 && exit 1 ;;
'nginx onestart')
    [ ! -e "$dir/faulty" ] || exit 1
    sh -c 'trap "" TERM; while :; do sleep 0.05; done' & echo $! >"$dir/pid" ;;
'nginx onestop') [ -e "$dir/deaf" ] || kill -KILL "$pid"; while alive; do sleep 0.05; done ;;
'nginx onestatus') alive && echo "nginx is running as pid $pid." || { echo 'nginx is not running.'; exit 1; } ;;
esac"#;

    fn service(programs: &MockPrograms, name: &str) -> RcService {
        RcService { path: programs.path(), ..RcService::new(name.to_owned(), "web".to_owned(), Vec::new()) }
    }

    #[test]
    fn service_is_started_once_checked_and_stopped() {
        let programs = MockPrograms::new("service", SERVICE);
        let nginx = service(&programs, "nginx");
        nginx.check().unwrap();
        nginx.take_control().unwrap();
        assert_eq!(nginx.status(), PartState::Stopped);
        nginx.start().unwrap();
        nginx.start().unwrap();
        assert_eq!(programs.log().matches("onestart").count(), 1);
        assert_eq!(nginx.status(), PartState::Running);
        nginx.release().unwrap();
        nginx.stop(Duration::from_secs(20)).unwrap();
        assert_eq!(nginx.status(), PartState::Stopped);
    }

    #[test]
    fn service_that_ignores_stop_is_killed_after_the_graceful_time() {
        let programs = MockPrograms::new("service", SERVICE);
        programs.put("deaf", "");
        let nginx = service(&programs, "nginx");
        nginx.start().unwrap();
        let began = now();
        nginx.kill(Duration::from_secs(8)).unwrap();
        assert!(now() - began >= Duration::from_secs(6));
        assert_eq!(nginx.status(), PartState::Stopped);
    }

    #[test]
    fn service_problems_are_reported() {
        let programs = MockPrograms::new("service", SERVICE);
        let error = |name: &str| service(&programs, name).check().unwrap_err();
        assert!(error("ngnix").starts_with("there is no service ngnix"));
        assert!(error("a b").contains("is not a valid service name"));
        assert!(error("odd").contains("does not report whether odd runs"));
        assert!(why(service(&programs, "odd").status()).contains("does not report"));
        programs.put("enabled", "");
        assert!(error("nginx").ends_with("service nginx disable"));
        programs.put("faulty", "");
        assert!(
            service(&programs, "nginx")
                .start()
                .unwrap_err()
                .contains("is not running after its start (exit status: 1)")
        );
    }

    #[test]
    fn pids_are_parsed_from_the_status_output() {
        assert_eq!(processes("a is running as pid 12 13.\n"), ["12", "13"]);
        assert_eq!(processes("a is not running.\n"), Vec::<&str>::new());
    }
}
