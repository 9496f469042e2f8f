//! The steps of a detach that `hastmonctl postgresql` performs.

use hastmon_cluster::detach::TaskCommand;
use hastmon_postgresql::{Postgresql, Task};

use crate::cli::{CtlArgs, PostgresqlArgs, PostgresqlTask};
use crate::client::ControlError;
use crate::postgresql::postgresql;

pub(super) fn run_task(args: &CtlArgs, resource: &str, command: TaskCommand) -> Result<(), ControlError> {
    let (task, off) = match command {
        TaskCommand::Begin => (PostgresqlTask::Detach, Vec::new()),
        TaskCommand::Continue => (PostgresqlTask::Continue, Vec::new()),
        TaskCommand::Undo(off) => (PostgresqlTask::Undo, off),
    };
    postgresql(args, &PostgresqlArgs::confirmed(task, resource, off))?;
    Ok(())
}

/// Whether `name` is the data directory of a detached server.
pub(super) fn is_detached_directory(name: &str) -> bool {
    name.starts_with('/') && Postgresql::new(name, &[]).is_detached()
}

/// Removes the marks of the detach from a data directory.
pub(super) fn take_back_directory(directory: &str) -> Result<(), String> {
    Postgresql::new(directory, &[]).take_back(&Task::Detach)
}
