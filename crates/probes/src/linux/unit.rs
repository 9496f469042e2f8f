//! Tests that a unit of systemd is active, without changing anything about it.
//!
//! `systemctl` is asked once. Its answer holds until the main process exits or systemd changes the unit's invocation
//! link, which exists from the first command of a run until the unit is inactive.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::Pid;

use super::events::{self, Events};
use crate::command::{last_line, tool};
use crate::context::Context;
use crate::outcome::{Outcome, Step};
use crate::validate::check_unit;

/// Exists if systemd runs this host; see sd_booted(3).
const BOOTED: &str = "/run/systemd/system";
/// The directory of invocation links.
const INVOCATIONS: &str = "/run/systemd/units";
const PROPERTIES: &str = "--property=Id,LoadState,ActiveState,SubState,Result,MainPID,NRestarts,Job";
/// Queries per attempt while the answer is already out of date, and the pause between them.
const MAX_QUERIES: u32 = 3;
const QUERY_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Unit {
    name: String,
    /// systemd's name for the unit, with its suffix and without aliases.
    id: String,
    directory: Option<Events>,
    /// The target of the invocation link at the last query.
    invocation: Option<PathBuf>,
    main_exit: Option<Events>,
    /// The unit was active at the last query, and we would notice its end.
    is_watched: bool,
    /// systemd's count of automatic restarts, if the last query passed.
    passed_with_restarts: Option<String>,
}

/// The output of `systemctl show`.
pub(super) struct Properties(pub(super) String);

impl Properties {
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    pub(super) fn has_job(&self) -> bool {
        !matches!(self.get("Job"), "" | "0")
    }

    /// Whether the service has exited, and systemd is about to restart it by itself.
    pub(super) fn awaits_restart(&self) -> bool {
        self.get("SubState").contains("auto-restart")
    }
}

/// The type of a unit's job, from the output of `systemctl list-jobs`.
pub(super) fn job_of<'a>(jobs: &'a str, id: &str) -> Option<&'a str> {
    jobs.lines().find_map(|line| line.split_whitespace().skip_while(|word| *word != id).nth(1))
}

impl Unit {
    pub(crate) fn new(name: String) -> Self {
        Self {
            id: name.clone(),
            name,
            directory: None,
            invocation: None,
            main_exit: None,
            is_watched: false,
            passed_with_restarts: None,
        }
    }

    pub(crate) async fn attempt(&mut self, context: &Context) -> Step<String> {
        if self.is_watched
            && !self.main_exit.as_ref().is_some_and(Events::is_readable)
            && self.read_invocation() == self.invocation
        {
            return Ok(format!("{} is active", self.id));
        }
        (self.is_watched, self.main_exit) = (false, None);
        check_unit(&self.name).map_err(Outcome::Failed)?;
        if !Path::new(BOOTED).is_dir() {
            return Err(Outcome::Failed(format!("systemd does not run this host, so there is no unit {}", self.name)));
        }
        self.directory = self.directory.take().or_else(|| Events::directory(INVOCATIONS).ok());
        let mut queries = 1;
        loop {
            let unit = self.show(context).await?;
            let (verdict, is_current) = self.judge(context, &unit).await?;
            if is_current || queries == MAX_QUERIES {
                self.passed_with_restarts = verdict.is_ok().then(|| unit.get("NRestarts").to_owned());
                return verdict;
            }
            queries += 1;
            tokio::time::sleep(QUERY_PAUSE).await;
        }
    }

    pub(crate) async fn changed(&self) {
        let invocation_changed = async {
            loop {
                events::next(self.directory.as_ref()).await;
                if self.read_invocation() != self.invocation {
                    return;
                }
            }
        };
        tokio::select! {
            () = invocation_changed => {}
            () = events::exited(self.main_exit.as_ref()) => {}
        }
    }

    /// /run is in memory, so this does not block.
    fn read_invocation(&self) -> Option<PathBuf> {
        fs::read_link(format!("{INVOCATIONS}/invocation:{}", self.id)).ok()
    }

    async fn show(&mut self, context: &Context) -> Step<Properties> {
        let unit = Properties(systemctl(context, &["show", PROPERTIES, "--", &self.name]).await?);
        if unit.get("Id").is_empty() {
            return Err(Outcome::Failed(format!("systemd does not know {}: {}", self.name, last_line(&unit.0))));
        }
        unit.get("Id").clone_into(&mut self.id);
        self.invocation = self.read_invocation();
        Ok(unit)
    }

    /// Returns the verdict, and whether `unit` still seems to be current.
    async fn judge(&mut self, context: &Context, unit: &Properties) -> Step<(Step<String>, bool)> {
        let state = unit.get("ActiveState");
        if matches!(state, "active" | "reloading" | "refreshing") {
            let is_current = state != "active" || unit.has_job() || self.watch(unit);
            return Ok((Ok(format!("{} is {state}", self.id)), is_current));
        }
        // An automatic restart after a crash has a job too.
        let has_crashed = unit.awaits_restart()
            || self.passed_with_restarts.as_ref().is_some_and(|before| {
                let now = unit.get("NRestarts");
                // A restart by hand resets the count.
                now != before && now != "0"
            });
        if !unit.has_job() || has_crashed {
            return Ok((Err(self.failure(unit)), true));
        }
        let jobs = systemctl(context, &["list-jobs", "--no-legend"]).await?;
        let job = job_of(&jobs, &self.id);
        // systemd turns a restart job into a start job once the unit has stopped.
        let is_restart = matches!(job, Some("restart" | "try-restart"))
            || (job == Some("start") && self.passed_with_restarts.is_some());
        let verdict = if is_restart { Ok(format!("{} is restarting", self.id)) } else { Err(self.failure(unit)) };
        Ok((verdict, job.is_some()))
    }

    /// Starts to watch an active unit. Returns false if its main process has exited, which systemd has yet to notice.
    fn watch(&mut self, unit: &Properties) -> bool {
        let Some(pid) = unit.get("MainPID").parse().ok().and_then(Pid::from_raw) else {
            self.is_watched = self.invocation.is_some();
            return true;
        };
        match Events::exit(pid) {
            Ok(exit) if exit.is_readable() => false,
            Ok(exit) => {
                (self.is_watched, self.main_exit) = (true, Some(exit));
                true
            }
            Err(error) => Errno::from_io_error(&error) != Some(Errno::SRCH),
        }
    }

    fn failure(&self, unit: &Properties) -> Outcome {
        let id = &self.id;
        Outcome::Failed(match (unit.get("LoadState"), unit.get("ActiveState")) {
            ("not-found", _) => format!("there is no unit {id} on this host"),
            ("masked", _) => format!("{id} is masked"),
            (_, "failed") => format!("{id} has failed ({})", unit.get("Result")),
            (_, state) => format!("{id} is {state} ({})", unit.get("SubState")),
        })
    }
}

/// Unlike `hastmon_sys::systemctl::run`, this kills the program when the attempt is dropped.
pub(super) async fn systemctl(context: &Context, arguments: &[&str]) -> Step<String> {
    let (status, output) =
        tool(context, &[&[hastmon_sys::systemctl::PROGRAM, "--full", "--no-pager"], arguments].concat()).await?;
    if status.success() {
        Ok(output)
    } else {
        Err(Outcome::Failed(format!("systemctl failed: {}", last_line(&output))))
    }
}
