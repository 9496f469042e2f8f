//! `hastmonctl postgresql`: restores, upgrades or detaches a database. The part does the work on the data. Meanwhile the
//! other nodes are drained, so that none promotes the old data, even if this command or its host dies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_core::config::{Config, Part, Resource};
use hastmon_core::replication::{CopyDetail, CopyState, ReplicaCommand};
use hastmon_core::restriction::Scope;
use hastmon_core::types::Role;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::{PauseReply, ReloadReply, Reply, RoleReply};
use hastmon_core::wire::request::Request;
use hastmon_parts::postgresql::{Postgresql, Task};

use crate::cli::{CtlArgs, PostgresqlArgs, PostgresqlTask};
use crate::config_file::ConfigSource;
use crate::config_file::install::Installation;
use crate::config_file::snapshot::Snapshot;
use crate::ctl::client::ControlError::{self, Refused};
use crate::ctl::client::{confirm, control_in_use, done, print, query, query_within, status};
use crate::ctl::forward::detail_of;
use crate::ctl::operate;
use crate::os::{clock, sysexits};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Added to the resource's own time limits, for the daemon's steps around a start or a stop.
const EXTRA_WAIT: Duration = Duration::from_secs(60);

/// One database on this node.
struct Database<'a> {
    control: PathBuf,
    source: &'a ConfigSource,
    settings: &'a Resource,
    server: Postgresql,
}

pub(super) fn postgresql(args: &CtlArgs, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
    let (source, name) = (ConfigSource::new(&args.common)?, &wanted.resource);
    let (config, files) = source.load_with_files()?;
    let (settings, directory, options) = line_of(&config, name)?;
    let db = Database {
        control: control_in_use(args)?,
        source: &source,
        settings,
        server: Postgresql::new(directory, options),
    };
    let detail = db.detail()?;
    let is_primary = detail.runs_on.as_ref() == Some(&detail.node);
    let (task, edited) = match (wanted.task, &wanted.words[..]) {
        (PostgresqlTask::Restore, _) if !is_primary && detail.runs_on.is_some() => {
            return Err(Refused(format!("run this on the primary of {name}, or first: hastmonctl stop {name}")));
        }
        (PostgresqlTask::Restore, [command]) if command.contains("PGDATA") => (Task::Restore(command.clone()), None),
        (PostgresqlTask::Restore, _) => {
            return Err(Refused(
                "restore needs one command that writes the backup to $PGDATA; put it in single quotes".into(),
            ));
        }
        (PostgresqlTask::Upgrade, [new, changes @ ..]) => {
            let edited = Snapshot::from_text(&edit_line(files.text(), directory, new, changes));
            let new = db.check_edit(&edited, new)?;
            if !is_primary {
                return db.upgrade_standby(&detail, &new, &edited);
            }
            (Task::Upgrade { new, link: wanted.link }, Some(edited))
        }
        (PostgresqlTask::Detach, []) if is_primary => (Task::Detach, None),
        (PostgresqlTask::Detach, []) => return Err(Refused(format!("run this on the primary of {name}"))),
        _ => return Err(Refused("wrong number of arguments; see: hastmonctl postgresql --help".into())),
    };
    let warning = db.server.prepare(&task).map_err(|why| Refused(format!("{why}. Nothing was changed.")))?;
    let is_wanted = wanted.yes || confirm(&(warning + "\n"), "you are sure", &format!("stop {name} now"))?;
    let drained = match is_wanted.then(|| db.stop(&task)) {
        Some(Ok(drained)) => drained,
        other => return db.server.abandon(&task).map_err(Refused).and(other.transpose()).map(|_| sysexits::USAGE),
    };
    db.finish(&task, edited.as_ref().zip(Some(&files)), &drained)
}

type Line<'a> = (&'a Resource, &'a str, &'a [(String, String)]);

fn line_of<'a>(config: &'a Config, name: &str) -> Result<Line<'a>, ControlError> {
    let settings = config.resource(name).filter(|settings| settings.role_on_start != Role::Witness);
    match settings.and_then(|settings| Some((settings, settings.exec.replicated_part()?))) {
        Some((settings, Part::Postgresql { directory, options })) => Ok((settings, directory, options)),
        _ => Err(Refused(format!("this node has no PostgreSQL database in a resource named {name}"))),
    }
}

/// Gives the `postgresql` lines of the directory `old` another one, and sets the options in `changes`.
fn edit_line(text: &str, old: &str, new: &str, changes: &[String]) -> String {
    let is_old = |word: &str| word.trim().trim_matches('"').trim_end_matches('/') == old;
    let is_changed = |word: &str| {
        changes.iter().any(|change| change.split_inclusive('=').next() == word.split_inclusive('=').next())
    };
    let edit = |word: &str| {
        let space = word.trim_start_matches(|letter: char| !letter.is_whitespace());
        match word {
            _ if is_old(word) => [&[new.to_owned()], changes].concat().join(" ") + space,
            _ if is_changed(word) => space.replace(' ', ""),
            _ => word.to_owned(),
        }
    };
    let lines = text.split_inclusive('\n').map(|line| {
        let names_it = line.split_whitespace().skip_while(|word| *word != "postgresql").nth(1).is_some_and(is_old);
        if names_it { line.split_inclusive(char::is_whitespace).map(edit).collect() } else { line.to_owned() }
    });
    lines.collect()
}

fn copies(detail: &StatusDetail) -> impl Iterator<Item = &CopyDetail> {
    detail.replication.iter().flat_map(|replication| &replication.copies)
}

impl Database<'_> {
    fn detail(&self) -> Result<StatusDetail, ControlError> {
        let name = &self.settings.name;
        match detail_of(&self.control, name) {
            Some(detail) if detail.pause.is_none() => Ok(detail),
            Some(_) => Err(Refused(format!("{name} is paused; first run: hastmonctl resume {name}"))),
            None => Err(Refused(format!("no running daemon on this node has the resource {name}"))),
        }
    }

    /// Returns the server of the edited configuration.
    fn check_edit(&self, edited: &Snapshot, new: &str) -> Result<Postgresql, ControlError> {
        let (installation, files) = Installation::new(self.source.current_path(), edited).map_err(Refused)?;
        installation.check_access().map_err(Refused)?;
        let (config, _) = self.source.parse(&files)?;
        match line_of(&config, &self.settings.name)? {
            (_, directory, options) if Path::new(directory) == Path::new(new) => {
                Ok(Postgresql::new(directory, options))
            }
            _ => Err(Refused(
                "cannot change the `postgresql` line: write it on one line, and use paths without spaces".into(),
            )),
        }
    }

    fn install(&self, files: &Snapshot) -> Result<(), ControlError> {
        Installation::new(self.source.current_path(), files).and_then(|(found, _)| found.write()).map_err(Refused)?;
        match query_within(&self.control, &Request::Reload, ReloadReply::decode, None)? {
            ReloadReply::Done(_) => Ok(()),
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => Err(Refused(why)),
        }
    }

    fn upgrade_standby(&self, detail: &StatusDetail, new: &Postgresql, edited: &Snapshot) -> Result<u8, ControlError> {
        if detail.runs_on.is_none()
            || copies(detail)
                .any(|copy| copy.node == detail.node && (copy.is_in_sync || copy.state == Some(CopyState::Streaming)))
        {
            return Err(Refused("run this on the primary first, while it is running. Nothing was changed.".into()));
        }
        self.server.prepare_upgraded_standby(new).map_err(Refused)?;
        self.install(edited)?;
        done(
            "This node now clones the primary, and keeps its old data. After the last standby, run: hastmonctl apply\n",
        )
    }

    fn operate(&self, operation: Operation) -> Result<(), ControlError> {
        let reply = operate::request(&self.control, None, std::slice::from_ref(&self.settings.name), operation)?;
        reply.entries.into_iter().try_for_each(|entry| entry.map(drop)).map_err(Refused)
    }

    fn set_role(&self, role: Role, force: bool) -> Result<(), ControlError> {
        let name = &self.settings.name;
        match query(&self.control, &Request::SetRole { role, resources: vec![name.clone()], force }, RoleReply::decode)?
        {
            Reply::Entries(entries) if entries.iter().all(|entry| entry.outcome.is_ok()) => Ok(()),
            _ => Err(Refused(format!("the daemon refuses the role {role}; see: hastmonctl explain {name}"))),
        }
    }

    fn wait(&self, what: &str, is_reached: impl Fn(&StatusDetail) -> bool) -> Result<(), ControlError> {
        let until = clock::now() + self.settings.stop_timeout.max(self.settings.start_timeout) + EXTRA_WAIT;
        while !is_reached(&self.detail()?) {
            if clock::now() > until {
                return Err(Refused(format!(
                    "the server does not {what}; see: hastmonctl explain {}",
                    self.settings.name
                )));
            }
            crate::ctl::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Stops the database everywhere, and the server on this node. Returns the nodes that were drained for that.
    fn stop(&self, task: &Task) -> Result<Vec<String>, ControlError> {
        let (before, name) = (self.detail()?, &self.settings.name);
        let needs_primary = !matches!(task, Task::Restore(_));
        let is_moved = |detail: &StatusDetail| needs_primary && detail.runs_on.as_ref() != Some(&detail.node);
        let moved = || Refused(format!("{name} no longer runs on this node. Its data was not changed."));
        if is_moved(&before) {
            return Err(moved());
        }
        let others = copies(&before).map(|copy| copy.node.clone());
        let drained: Vec<_> =
            others.filter(|node| *node != before.node && before.restrictions.drain_of(node).is_none()).collect();
        let undrain: String = drained.iter().map(|node| format!("; hastmonctl undrain {node}")).collect();
        print(&format!(
            "Stopping {name}. If this is interrupted, return to the old data with: hastmonctl role secondary {name}{undrain}\n"
        ))?;
        let attempt = || {
            drained.iter().try_for_each(|node| self.operate(Operation::Restrict(Scope::Node(node.clone()))))?;
            if is_moved(&self.detail()?) {
                return Err(moved());
            }
            // Unlike the drains, a stop survives an `undrain` that is meant for other resources.
            if matches!(task, Task::Detach) { self.operate(Operation::Restrict(Scope::Everywhere)) } else { Ok(()) }
        };
        attempt().inspect_err(|_| _ = self.undrain(&drained))?;
        // The worker's `stop` would kill the servers of the task too.
        let is_idle = || {
            status(&self.control, std::slice::from_ref(name))
                .is_ok_and(|all| all.iter().all(|entry| entry.outcome.as_ref().is_ok_and(|of| of.workerpid == 0)))
        };
        let is_down = |detail: &StatusDetail| detail.runs_on.is_none() && is_idle() && self.server.is_down();
        self.set_role(Role::Init, false)
            .and_then(|()| self.wait("stop", is_down))
            .map_err(|error| self.go_back(&drained, &error))?;
        Ok(drained)
    }

    fn undrain(&self, nodes: &[String]) -> Result<(), ControlError> {
        nodes.iter().try_for_each(|node| self.operate(Operation::Lift(Scope::Node(node.clone()))))
    }

    fn go_back(&self, drained: &[String], cause: &ControlError) -> ControlError {
        let has_quorum = |detail: &StatusDetail| detail.reachable > Some(detail.voters / 2);
        let is_back =
            self.set_role(Role::Secondary, false).and_then(|()| self.wait("reach the other nodes", has_quorum));
        Refused(match is_back.and_then(|()| self.undrain(drained)) {
            Ok(()) => format!("{cause}. The database is back at its old data; see: hastmonctl cluster"),
            Err(error) => {
                format!("{cause}. The database is DOWN, because the return to its old data has failed: {error}")
            }
        })
    }

    /// Carries the task out, and makes its result the primary. `files` are the new and the old configuration.
    fn finish(
        &self,
        task: &Task,
        files: Option<(&Snapshot, &Snapshot)>,
        drained: &[String],
    ) -> Result<u8, ControlError> {
        let name = &self.settings.name;
        if matches!(task, Task::Detach) {
            self.server.carry_out(task).map_err(Refused)?;
            return done(&format!(
                "The server runs without hastmon. Now remove hastmon, or the resource {name}, on all nodes.\n"
            ));
        }
        let switch = |(new, old)| self.install(new).inspect_err(|_| _ = self.install(old));
        let changed = self.server.carry_out(task).map_err(Refused).and_then(|()| files.map_or(Ok(()), switch));
        changed.map_err(|error| self.go_back(drained, &error))?;
        self.set_role(Role::Primary, true)?;
        self.wait("start", |detail| {
            // The new directory looks like a first takeover. Its unlogged tables are emptied, as by any restart.
            if copies(detail).any(|copy| copy.node == detail.node && copy.needs_operator) {
                let request = Request::Replica { resource: name.clone(), command: ReplicaCommand::Confirm };
                _ = query(&self.control, &request, PauseReply::decode);
            }
            detail.runs_on.is_some()
                && !detail.is_forced
                && copies(detail).any(|copy| copy.is_in_sync && copy.state == Some(CopyState::Writable))
        }).map_err(|error| Refused(format!(
            "{error}. The other nodes have the old data and stay drained. To return to it: hastmonctl role init {name} here, then undrain them"
        )))?;
        self.undrain(drained)?;
        done(match task {
            Task::Upgrade { .. } => {
                "The database is upgraded. It has NO STANDBY until you run the same command on the other data nodes.\n"
            }
            _ => "The backup is restored, and the standbys are being rebuilt; see: hastmonctl cluster\n",
        })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_line_of_the_old_directory_is_edited() {
        let edit = |text| super::edit_line(text, "/15", "/18", &["bin=/new".into()]);
        assert_eq!(edit("on a { postgresql /15/ bin=/old port=1 }\r\n"), "on a { postgresql /18 bin=/new port=1 }\r\n");
        assert_eq!(edit("\tpostgresql  \"/15\"\n"), "\tpostgresql  /18 bin=/new\n");
        let others = "filesystem /dev/x /15\npostgresql /15b bin=/old\n";
        assert_eq!(edit(others), others);
    }
}
