//! `hastmonctl postgresql`: restores, upgrades or detaches a database. This file checks the command, asks the operator and
//! reports the result. `database` takes the steps in between.

mod database;
mod journal;
mod line;
mod standbys;

use std::path::Path;

use hastmon_cluster::maintenance::{Facts, Outcome, Place, Stage, Task, describe_maintenance};
use hastmon_cluster::verdict::{self, Before, Verdict};
use hastmon_core::lease::unseen::require_off;
use hastmon_core::restriction::Maintenance;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::operation::Operation;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::sysexits;
use hastmon_host::script::printable;
use hastmon_part::detached::DetachMark;
use hastmon_postgresql::{self as server, Postgresql, Prepared};

use self::database::Database;
use self::journal::Record;
use self::standbys::Standbys;
use crate::cli::{CtlArgs, PostgresqlArgs, PostgresqlTask};
use crate::client::ControlError::{self, Refused};
use crate::client::{confirm, control_in_use, done, print};
use crate::waiting::progress::{Amount, Work};
use crate::waiting::{Look, Wait};

pub(super) fn postgresql(args: &CtlArgs, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
    let task = match (wanted.task, &wanted.words[..]) {
        (PostgresqlTask::Restore, [command]) if command.contains("PGDATA") => Some(Maintenance::Restore),
        (PostgresqlTask::Restore, _) => {
            return Err(Refused(
                "restore needs one command that writes the backup to $PGDATA; put it in single quotes".into(),
            ));
        }
        (PostgresqlTask::Upgrade, [_, ..]) => Some(Maintenance::Upgrade),
        (PostgresqlTask::Detach, []) => Some(Maintenance::Detach),
        (PostgresqlTask::Continue | PostgresqlTask::Undo, []) if !wanted.dry_run => None,
        _ => return Err(Refused("wrong arguments; see: hastmonctl postgresql --help".into())),
    };
    if task != Some(Maintenance::Upgrade) && (wanted.all_nodes || wanted.before_start.is_some()) {
        return Err(Refused("--all-nodes and --before-start are options of upgrade".into()));
    }
    let db = Database::open(control_in_use(args)?, ConfigSource::new(&args.common)?, &wanted.resource)?;
    check_statements(&db, wanted)?;
    if wanted.task == PostgresqlTask::Undo
        && let Ok(detail) = db.detail()
        && let Some(why) = DetachMark::new(&wanted.resource, &detail.node).obstacle()
    {
        return Err(unchanged(why));
    }
    match (unfinished(&db, wanted)?, task) {
        (Some(record), None) => resume(&db, &record, wanted).map(|_| sysexits::OK),
        (None, None) => end_for_other_node(&db, wanted),
        (Some(record), Some(task)) if wanted.dry_run || (record.task, &record.words) != (task, &wanted.words) => {
            let name = &wanted.resource;
            Err(Refused(format!(
                "an earlier {} has not ended; first run: hastmonctl postgresql continue {name}",
                record.task
            )))
        }
        (Some(record), Some(task)) => match resume(&db, &record, wanted)? {
            Outcome::Lapsed => Err(Refused(format!("no new {task} was begun. If you want one, repeat the command"))),
            Outcome::Done if !wanted.all_nodes => {
                done(&format!("This has finished the interrupted {task}, and begun no new one.\n"))
            }
            Outcome::Undone if Facts::new(&db.detail()?, &[]).place == Place::Elsewhere => {
                Err(Refused(format!("{} now runs on another node: repeat the command there", wanted.resource)))
            }
            _ => begin(args, &db, task, wanted),
        },
        (None, Some(task)) => begin(args, &db, task, wanted),
    }
}

fn unchanged(why: impl std::fmt::Display) -> ControlError {
    Refused(format!("{why}. Nothing was changed."))
}

/// Refuses a `--host-is-off` that is known to be wrong. The operator may have switched off another host by mistake.
fn check_statements(db: &Database, wanted: &PostgresqlArgs) -> Result<(), ControlError> {
    for node in &wanted.host_is_off {
        let detail = db.detail()?;
        let why = match detail.nodes.iter().find(|known| known.node == *node) {
            None => format!("it is not a node of {}", wanted.resource),
            Some(known) if known.role.is_some() && !detail.unseen_primaries.contains(node) => "it answers".into(),
            Some(_) => continue,
        };
        return Err(unchanged(format!("--host-is-off names {}, but {why}", printable::text(node))));
    }
    Ok(())
}

fn check_primaries(detail: &StatusDetail, wanted: &PostgresqlArgs) -> Result<(), String> {
    require_off(&wanted.resource, &detail.unseen_primaries, &wanted.host_is_off)
}

/// The task that this node has begun. If its record is gone, as after a detach, only an undo is possible.
fn unfinished(db: &Database, wanted: &PostgresqlArgs) -> Result<Option<Record>, ControlError> {
    if let Some(record) = db.journal.read()? {
        return Ok(Some(record));
    }
    let (detail, files) = (db.detail()?, db.files()?);
    let own = detail.restrictions.maintenance().filter(|(_, of)| of.node == detail.node).map(|(task, _)| task);
    let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
    let is_held = copies.any(|copy| copy.node == detail.node && copy.is_held);
    let task = match own {
        _ if db.server_in(&files)?.0.is_detached() => {
            (wanted.task == PostgresqlTask::Undo).then_some(Maintenance::Detach)
        }
        None if is_held => Some(Maintenance::Upgrade),
        own => own,
    };
    let files = files.text().to_owned();
    Ok(task.map(|task| Record { task, stage: Stage::Undoing, words: Vec::new(), files, is_other_database: false }))
}

/// Ends a task that was interrupted.
fn resume(db: &Database, record: &Record, wanted: &PostgresqlArgs) -> Result<Outcome, ControlError> {
    let (name, task, wants_undo) = (&wanted.resource, record.task, wanted.task == PostgresqlTask::Undo);
    // The task itself waits for a daemon that has just started.
    if let Ok(detail) = db.detail()
        && Facts::new(&detail, &[]).has_quorum
        && matches!(record.stage, Stage::Working | Stage::Promoting)
        && !wants_undo
    {
        check_primaries(&detail, wanted).map_err(unchanged)?;
    }
    let outcome = db.run(Task::resume(task, name, db.patience(), record.stage, wants_undo), record, wanted)?;
    match outcome {
        Outcome::Done => report(db, record, &Before::default(), wanted.all_nodes)?,
        Outcome::Undone => {
            let is_surprise = wanted.task == PostgresqlTask::Continue;
            let more =
                if is_surprise { " It could not be continued from that step, but you can begin it again." } else { "" };
            print(&format!("{}{more}\n", await_undone(db, task)?))?;
        }
        Outcome::Lapsed => print(&format!(
            "An earlier {task} had been ended on another node. Its record is now removed, and {name} keeps its present data.\n"
        ))?,
    }
    Ok(outcome)
}

/// Prepares a task, and shows the progress of a restore.
fn prepare(name: &str, server: &Postgresql, task: &server::Task) -> Result<Prepared, String> {
    if !matches!(task, server::Task::Restore(_)) {
        return server.prepare(task);
    }
    let (step, meter) = (format!("{name}: restoring the backup"), server.restore_meter()?);
    let _wait = Wait::asking(move || Look::Work(Work { step: step.clone(), amount: Amount::Done(meter()) }));
    server.prepare(task)
}

/// Waits for the database after an undo, and describes its state.
fn await_undone(db: &Database, task: Maintenance) -> Result<String, ControlError> {
    await_service(db, None)?;
    let state = if db.detail()?.restrictions.stop().is_some() { "stays stopped" } else { "runs again" };
    Ok(format!("The {task} was undone, and {} {state}.", db.settings.name))
}

/// `undo` for a task whose node is lost.
fn end_for_other_node(db: &Database, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
    let (detail, name) = (db.detail()?, &wanted.resource);
    let Some((task, of)) = detail.restrictions.maintenance() else {
        return done(&format!("No task on {name} has to be ended.\n"));
    };
    let (node, is_undo) = (&of.node, wanted.task == PostgresqlTask::Undo);
    if task == Maintenance::Detach && !is_undo {
        return done(&format!("{name} is {}\n", describe_maintenance(&detail, name).unwrap_or_default()));
    }
    if !is_undo || detail.nodes.iter().any(|known| known.node == *node && known.role.is_some()) {
        let way_out = format!(". Only if {node} is lost for good, run here: hastmonctl postgresql undo {name}");
        let way_out = if is_undo { "" } else { &way_out };
        return Err(Refused(format!("the {task} was begun on {node}: run the command there{way_out}")));
    }
    check_primaries(&detail, wanted).map_err(unchanged)?;
    let warning = format!(
        "{node} does not answer. This lets another node run {name} with the data from before the {task}. Writes that {node} \
         has taken since are LOST, and if its server still runs, TWO servers take writes.\n"
    );
    if wanted.yes {
        eprint!("{warning}");
    } else if !confirm(&warning, &format!("{node} is off"), &format!("run {name} without {node}"))? {
        return Ok(sysexits::USAGE);
    }
    db.operate(Operation::EndMaintenance)?;
    done(&(await_undone(db, task)? + "\n"))
}

/// Checks everything that the daemon would refuse after the slow preparation.
fn check_cluster(detail: &StatusDetail, task: Maintenance, wanted: &PostgresqlArgs) -> Result<(), String> {
    let (name, facts) = (&wanted.resource, Facts::new(detail, &[]));
    let own = detail.nodes.iter().find(|known| known.node == detail.node);
    if let Some(other) = describe_maintenance(detail, name) {
        Err(other)
    } else if detail.pause.is_some() {
        Err(format!("{name} is paused; first run: hastmonctl resume {name}"))
    } else if own.is_some_and(|own| own.role == Some(hastmon_core::types::Role::Init)) {
        Err(format!("this node has the role init; first run: hastmonctl role secondary {name}"))
    } else if !facts.has_quorum {
        Err("this node reaches no quorum: bring back or replace the missing nodes first".into())
    } else if let Err(why) = check_primaries(detail, wanted) {
        Err(why)
    } else if detail.reachable < Some(detail.needed) && !Facts::new(detail, &wanted.host_is_off).is_taken_over {
        // The task ends the lease, which alone keeps the database running.
        let missing = detail.missing_nodes();
        Err(format!(
            "{name} could not start again without {}. Bring that back, or switch it off and add: --host-is-off {}",
            missing.join(" or "),
            missing.join(" --host-is-off ")
        ))
    } else if task == Maintenance::Restore && facts.place == Place::Elsewhere {
        Err(format!("run this on the primary of {name}, or first: hastmonctl stop {name}"))
    } else if task != Maintenance::Restore && facts.place != Place::Here {
        Err(format!("run this on the primary of {name}"))
    } else {
        Ok(())
    }
}

fn begin(args: &CtlArgs, db: &Database, task: Maintenance, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
    let (detail, files, name) = (db.detail()?, db.files()?, &wanted.resource);
    let (server, directory) = db.server_in(&files)?;
    // The cluster no longer knows of a detach that was undone on another node.
    if server.is_detached() && detail.restrictions.maintenance().is_none() {
        return Err(unchanged(format!(
            "the server here is still detached; first run: hastmonctl postgresql undo {name}"
        )));
    }
    let is_upgraded =
        task == Maintenance::Upgrade && wanted.words.first().is_some_and(|new| Path::new(new) == Path::new(&directory));
    if is_upgraded && wanted.all_nodes && !wanted.dry_run {
        return Standbys::check(db, wanted)?.upgrade(args, wanted);
    } else if is_upgraded {
        // The first run on a standby may have lacked an option, such as bin=.
        let edited = db.upgraded(&files, &wanted.words)?.0;
        if edited != files && !wanted.dry_run && detail.runs_on.as_ref() != Some(&detail.node) {
            db.install(&edited)?;
            return done(&format!("This node uses {directory} already, and now has the new options.\n"));
        }
        return done(&format!("This node uses {directory} already. Nothing was changed.\n"));
    } else if task == Maintenance::Upgrade && !wanted.all_nodes && detail.runs_on.as_ref() != Some(&detail.node) {
        check_primaries(&detail, wanted).map_err(unchanged)?;
        return standbys::upgrade_this(db, wanted);
    }
    check_cluster(&detail, task, wanted).map_err(unchanged)?;
    let standbys = wanted.all_nodes.then(|| Standbys::check(db, wanted)).transpose()?;
    let (words, files) = (wanted.words.clone(), files.text().to_owned());
    let mut record = Record { task, stage: Stage::Stopping, words, files, is_other_database: false };
    let (server, work) = db.task_of(&record, wanted)?;
    let prepared = prepare(name, &server, &work).map_err(unchanged)?;
    record.is_other_database = prepared.is_other_database;
    let others = match task {
        Maintenance::Detach if DetachMark::new(name, &detail.node).is_set() => " The other parts keep running.",
        Maintenance::Detach => " The resource's other parts, such as its address, stay stopped.",
        _ => "",
    };
    let warning = printable::text(&prepared.warning) + others + "\n";
    if wanted.yes || wanted.dry_run {
        print(&warning)?;
    }
    if wanted.dry_run || !(wanted.yes || confirm(&warning, "you are sure", &format!("stop {name} now"))?) {
        server.take_back(&work).map_err(Refused)?;
        return if wanted.dry_run { done("This was a dry run: nothing was changed.\n") } else { Ok(sysexits::USAGE) };
    }
    // The preparation and the question may have taken hours.
    if let Err(why) = check_primaries(&db.detail()?, wanted) {
        server.take_back(&work).map_err(Refused)?;
        return Err(unchanged(why));
    }
    if db.run(Task::begin(task, name, db.patience()), &record, wanted)? != Outcome::Done {
        return Err(Refused(format!("the {task} was undone")));
    }
    let outcome = report(db, &record, &Before::of(&detail), wanted.all_nodes);
    // A database that fails a check needs its standbys all the more.
    let code = standbys.map_or(Ok(sysexits::OK), |standbys| standbys.upgrade(args, wanted));
    outcome.and(code)
}

/// Waits until the database runs. With `before`, it must also do no worse in its checks.
fn await_service(db: &Database, before: Option<&Before>) -> Result<(), ControlError> {
    let name = &db.settings.name;
    let look = || match (db.detail(), before) {
        (Err(error), _) => Verdict::Pending(db.patience(), error.to_string()),
        // An operator's own stop outlasts an undo.
        (Ok(detail), _) if detail.restrictions.stop().is_some() => Verdict::AwaitsOperator("it is stopped".into()),
        (Ok(detail), _) if detail.runs_on.is_none() => Verdict::Pending(db.patience(), "it does not run".into()),
        (Ok(detail), Some(before)) => verdict::of_primary(before, &detail),
        (Ok(_), None) => Verdict::Passed,
    };
    let failed = |why| Refused(format!("the task has ended, but {why}. Next: hastmonctl explain {name}"));
    crate::verdict::wait(name, std::time::Duration::ZERO, look).map_err(failed)
}

/// Orders the standbys' rebuilds, and describes the result of the restore.
fn end_restore(db: &Database, record: &Record) -> Result<String, ControlError> {
    let nodes = standbys::rebuild_all(db)?.join(" and ");
    let command = format!("hastmonctl replica rebuild {}", db.settings.name);
    if nodes.is_empty() {
        Ok("The backup is restored, and the standbys are being rebuilt; see: hastmonctl cluster\n".into())
    } else if record.is_other_database {
        Err(Refused(format!(
            "the backup is restored and runs, but the old database stays on {nodes}. Run there: {command}"
        )))
    } else {
        Ok(format!("The backup is restored. There is no new copy on {nodes} yet; see: hastmonctl cluster\n"))
    }
}

/// Reports a task that has succeeded, and fails unless the database passes its checks.
fn report(db: &Database, record: &Record, before: &Before, has_all_nodes: bool) -> Result<(), ControlError> {
    print(&match record.task {
        Maintenance::Restore => end_restore(db, record)?,
        Maintenance::Upgrade if has_all_nodes => "The database is upgraded.\n".into(),
        Maintenance::Upgrade => {
            "The database is upgraded. It has NO STANDBY until you run the same command on the other data nodes.\n"
                .into()
        }
        Maintenance::Detach => format!(
            "The server runs without hastmon. Now remove hastmon, or the resource {}, on all nodes.\n",
            db.settings.name
        ),
    })?;
    if record.task == Maintenance::Detach { Ok(()) } else { await_service(db, Some(before)) }
}
