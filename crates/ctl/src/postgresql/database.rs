//! One database on this node: carries out the requests of a task, whose order `hastmon_cluster::maintenance` decides.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_cluster::maintenance::{self, Ask, Facts, Hold, Outcome, Stage};
use hastmon_core::config::Resource;
use hastmon_core::replication::ReplicaCommand;
use hastmon_core::restriction::Maintenance;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, ReloadReply, Reply, RoleReply};
use hastmon_core::wire::request::Request;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::config_file::install::Installation;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_postgresql::{Postgresql, Task};

use super::journal::{Journal, Record};
use super::line::{edit_line, line_of};
use crate::cli::PostgresqlArgs;
use crate::client::ControlError::{self, Refused};
use crate::client::{about, query, query_within};
use crate::forward::{self, detail_of};
use crate::{operate, procedure};

/// Added to the resource's own time limits, for the daemon's steps around a start or a stop.
const EXTRA_WAIT: Duration = Duration::from_secs(60);

pub(super) struct Database {
    pub(super) control: PathBuf,
    pub(super) source: ConfigSource,
    pub(super) settings: Resource,
    pub(super) journal: Journal,
}

impl Database {
    pub(super) fn open(control: PathBuf, source: ConfigSource, name: &str) -> Result<Self, ControlError> {
        let settings = line_of(&source.read()?.0, name)?.0.clone();
        let daemon =
            about(&control).ok_or_else(|| Refused("hastmon does not answer on this node: start it first".into()))?;
        Ok(Self { journal: Journal::open(Path::new(&daemon.statedir), name)?, control, source, settings })
    }

    pub(super) fn detail(&self) -> Result<StatusDetail, ControlError> {
        let name = &self.settings.name;
        detail_of(&self.control, name)
            .ok_or_else(|| Refused(format!("no running daemon on this node has the resource {name}")))
    }

    pub(super) fn files(&self) -> Result<Snapshot, ControlError> {
        Ok(Snapshot::of(&self.source.files()?))
    }

    /// The server that a configuration names, and its directory.
    pub(super) fn server_in(&self, files: &Snapshot) -> Result<(Postgresql, String), ControlError> {
        let (config, _) = self.source.as_if(files).read()?;
        let (_, directory, options) = line_of(&config, &self.settings.name)?;
        Ok((Postgresql::new(directory, options), directory.to_owned()))
    }

    /// The configuration after an upgrade with these arguments, and its server.
    pub(super) fn upgraded(&self, files: &Snapshot, words: &[String]) -> Result<(Snapshot, Postgresql), ControlError> {
        let (new, changes) = words.split_first().ok_or_else(|| Refused("upgrade needs the new directory".into()))?;
        let edited = Snapshot::from_text(&edit_line(files.text(), &self.server_in(files)?.1, new, changes));
        Installation::new(self.source.current_path(), &edited)
            .and_then(|(it, _)| it.check_access())
            .map_err(Refused)?;
        match self.server_in(&edited)? {
            (server, directory) if Path::new(&directory) == Path::new(new) => Ok((edited, server)),
            _ => Err(Refused(
                "cannot change the `postgresql` line: write it on one line, and use paths without spaces".into(),
            )),
        }
    }

    pub(super) fn install(&self, files: &Snapshot) -> Result<(), ControlError> {
        Installation::new(self.source.current_path(), files).and_then(|(found, _)| found.write()).map_err(Refused)?;
        match query_within(&self.control, &Request::Reload, ReloadReply::decode, None)? {
            ReloadReply::Done(_) => Ok(()),
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => Err(Refused(why)),
        }
    }

    pub(super) fn operate(&self, operation: Operation) -> Result<(), ControlError> {
        all_succeed(operate::request(&self.control, None, std::slice::from_ref(&self.settings.name), operation)?)
    }

    /// Sends a command about the copy to `node`, or to the local daemon.
    pub(super) fn command_copy(&self, node: Option<&str>, command: ReplicaCommand) -> Result<(), ControlError> {
        let request = Request::Replica { resource: self.settings.name.clone(), command };
        all_succeed(forward::ask(&self.control, node, &request, PauseReply::decode)?)
    }

    /// The time limit of each wait.
    pub(super) fn patience(&self) -> Duration {
        self.settings.stop_timeout.max(self.settings.start_timeout) + EXTRA_WAIT
    }

    /// The server from before a task, and the task as the part takes it.
    pub(super) fn task_of(&self, record: &Record, wanted: &PostgresqlArgs) -> Result<(Postgresql, Task), ControlError> {
        let files = Snapshot::from_text(&record.files);
        let task = match record.task {
            Maintenance::Restore => Task::Restore(record.words.concat()),
            // The record was lost, so only the marks of the task can be removed.
            Maintenance::Upgrade if record.words.is_empty() => {
                Task::Upgrade { new: self.server_in(&files)?.0, link: false, before_start: None }
            }
            Maintenance::Upgrade => {
                let new = self.upgraded(&files, &record.words)?.1;
                Task::Upgrade { new, link: wanted.link, before_start: wanted.before_start.clone() }
            }
            Maintenance::Detach => Task::Detach,
        };
        Ok((self.server_in(&files)?.0, task))
    }

    /// Runs a task to its end.
    pub(super) fn run(
        &self,
        mut steps: maintenance::Task,
        record: &Record,
        wanted: &PostgresqlArgs,
    ) -> Result<Outcome, ControlError> {
        let (server, task) = self.task_of(record, wanted)?;
        let send =
            |ask: &Ask| self.carry_out(ask, record, (&server, &task), &wanted.host_is_off).map_err(procedure::failure);
        procedure::run(&mut steps, |round| round.iter().map(send).collect()).map_err(|why| Refused(why.to_string()))?;
        Ok(steps.outcome())
    }

    fn carry_out(
        &self,
        ask: &Ask,
        record: &Record,
        (server, task): (&Postgresql, &Task),
        off: &[String],
    ) -> Result<Option<Facts>, ControlError> {
        match ask {
            Ask::Look => {
                let uses_old_data = record.task == Maintenance::Upgrade
                    && record.stage == Stage::Promoting
                    && !server.is_held()
                    && self.names_old_directory(&self.files()?, record)?;
                let facts = Facts::new(&self.detail()?, off);
                return Ok(Some(Facts { is_server_down: server.is_down(), uses_old_data, ..facts }));
            }
            Ask::Store(stage) => self.journal.write(stage.map(|stage| Record { stage, ..record.clone() }).as_ref()),
            Ask::Hold(Some(Hold::Down)) => server.hold(true, "stopping the server").map_err(Refused),
            Ask::Hold(Some(Hold::Untouched)) => server.hold(false, describe_work(record.task)).map_err(Refused),
            Ask::Hold(None) => server.release().map_err(Refused),
            Ask::Operate(operation) => self.operate(operation.clone()),
            Ask::CarryOut => server.carry_out(task).map_err(Refused),
            Ask::TakeBack => server.take_back(task).map_err(Refused),
            Ask::Configure { is_new } if record.task == Maintenance::Upgrade && !record.words.is_empty() => {
                self.configure(record, *is_new)
            }
            Ask::Configure { .. } => Ok(()),
            Ask::Force => self.force(),
            Ask::Confirm(loss) if self.detail()?.pending_loss == Some(*loss) => {
                self.command_copy(None, ReplicaCommand::Confirm)
            }
            Ask::Confirm(_) => Ok(()),
        }
        .map(|()| None)
    }

    fn names_old_directory(&self, files: &Snapshot, record: &Record) -> Result<bool, ControlError> {
        Ok(self.server_in(files)?.1 == self.server_in(&Snapshot::from_text(&record.files))?.1)
    }

    /// Keeps the changes that an `apply` has made since the task began, or fails.
    fn configure(&self, record: &Record, is_new: bool) -> Result<(), ControlError> {
        let (before, now) = (Snapshot::from_text(&record.files), self.files()?);
        match (is_new, self.names_old_directory(&now, record)?) {
            (true, true) => self.install(&self.upgraded(&now, &record.words)?.0),
            // The file may have been written without the reload that follows.
            (true, false) | (false, true) => self.install(&now),
            // The task has not changed the file yet, so the line is that of a later upgrade.
            (false, false) if matches!(record.stage, Stage::Stopping | Stage::Working) => Ok(()),
            (false, false) if now == self.upgraded(&before, &record.words)?.0 => self.install(&before),
            (false, false) => {
                Err(Refused("the configuration has changed since: put the old `postgresql` line back".into()))
            }
        }
    }

    fn force(&self) -> Result<(), ControlError> {
        match query(&self.control, &Request::force_primary(&self.settings.name), RoleReply::decode)? {
            Reply::Entries(entries) if entries.iter().all(|entry| entry.outcome.is_ok()) => Ok(()),
            _ => Err(Refused("the daemon refuses the role primary".into())),
        }
    }
}

fn all_succeed(reply: PauseReply) -> Result<(), ControlError> {
    reply.entries.into_iter().try_for_each(|entry| entry.map(drop)).map_err(Refused)
}

const fn describe_work(task: Maintenance) -> &'static str {
    match task {
        Maintenance::Restore => "moving the backup into place",
        Maintenance::Upgrade => "running pg_upgrade",
        Maintenance::Detach => "starting the server without hastmon",
    }
}
