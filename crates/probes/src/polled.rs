//! Links, processes and services on systems other than Linux: each attempt runs `ifconfig`, `ps` or `service`.

use std::time::Duration;

use crate::command::{last_line, tool};
use crate::context::Context;
use crate::outcome::{Outcome, Step};
use crate::validate::check_unit;

/// Bytes of a command name that FreeBSD keeps: `MAXCOMLEN`.
const MAX_COMM: usize = 19;

pub(crate) struct Link(String);

impl Link {
    pub(crate) const fn new(name: String, _units: &[String]) -> Self {
        Self(name)
    }

    pub(crate) async fn attempt(&self, context: &Context) -> Step<String> {
        let (status, output) = tool(context, &["ifconfig", &self.0]).await?;
        if status.success() { link_state(&self.0, &output) } else { Err(Outcome::Failed(last_line(&output).into())) }
    }
}

fn link_state(name: &str, output: &str) -> Step<String> {
    let flags = output.split(['<', '>']).nth(1).unwrap_or_default();
    // Loopback and tunnel interfaces have no status line.
    let status = output.lines().find_map(|line| line.trim().strip_prefix("status: "));
    if !flags.split(',').any(|flag| flag == "UP") {
        Err(Outcome::Failed(format!("{name} is down")))
    } else if status.is_some_and(|status| !matches!(status, "active" | "associated" | "running")) {
        Err(Outcome::Failed(format!("{name} has no carrier")))
    } else {
        Ok(format!("{name} is up"))
    }
}

pub(crate) struct Process(String);

impl Process {
    pub(crate) const fn new(name: String) -> Self {
        Self(name)
    }

    pub(crate) async fn attempt(&self, context: &Context) -> Step<String> {
        let name = &self.0;
        let (status, output) = tool(context, &["ps", "-axww", "-o", "state=", "-o", "ucomm=", "-o", "args="]).await?;
        if !status.success() {
            Err(Outcome::Failed(format!("ps failed: {}", last_line(&output))))
        } else if output.lines().any(|line| is_running(name, line)) {
            Ok(format!("{name} is running"))
        } else {
            Err(Outcome::Failed(format!("no running process is named {name}")))
        }
    }
}

fn is_running(name: &str, line: &str) -> bool {
    let mut words = line.split_whitespace();
    let (Some(state), Some(comm)) = (words.next(), words.next()) else { return false };
    // A script's name follows its interpreter and one optional argument.
    let candidates = if comm.len() == MAX_COMM && name.starts_with(comm) { 3 } else { 1 };
    let is_named = |word: &str| word == name || word.rsplit('/').next() == Some(name);
    !state.starts_with(['Z', 'T']) && (comm == name || words.take(candidates).any(is_named))
}

pub(crate) struct Unit(String);

impl Unit {
    pub(crate) const fn new(name: String) -> Self {
        Self(name)
    }

    pub(crate) async fn attempt(&self, context: &Context) -> Step<String> {
        let name = &self.0;
        check_unit(name).map_err(Outcome::Failed)?;
        let (status, output) = tool(context, &["service", name, "onestatus"]).await?;
        if status.success() {
            return Ok(format!("{name} is running"));
        }
        let reason = output.lines().next().unwrap_or("no output");
        Err(Outcome::Failed(format!("service {name} onestatus: {reason}")))
    }
}

/// rc.d keeps no record of a restart.
pub(crate) fn last_restart(_: &Context, _: &[String]) -> impl Future<Output = Option<Duration>> {
    std::future::ready(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ifconfig_shows_flags_and_carrier() {
        let state = |flags, status| link_state("em0", &format!("em0: flags=8843<{flags}> mtu 1500\n\t{status}\n"));
        assert!(state("UP,RUNNING", "status: active").is_ok() && state("UP,LOOPBACK", "groups: lo").is_ok());
        assert_eq!(state("UP,RUNNING", "status: no carrier"), Err(Outcome::Failed("em0 has no carrier".into())));
        assert_eq!(state("BROADCAST,LOWER_UP", "status: active"), Err(Outcome::Failed("em0 is down".into())));
    }

    #[test]
    fn ps_shows_running_processes() {
        assert!(is_running("nginx", "Ss nginx nginx: master process"));
        assert!(is_running("a-very-long-name-of-a-daemon", "S a-very-long-name-of /bin/a-very-long-name-of-a-daemon"));
        for line in ["Z nginx <defunct>", "Ts nginx nginx", "S vi vi nginx", ""] {
            assert!(!is_running("nginx", line), "{line}");
        }
    }
}
