//! The command line of `hastmonctl postgresql`.

use super::values::HostSpec;

pub(super) const USAGE: &str = "\
hastmonctl postgresql [-y] [--dry-run] restore RESOURCE COMMAND
       hastmonctl postgresql [-y] [--dry-run] [--link] [--all-nodes]
                  [--before-start COMMAND] upgrade RESOURCE DIR [OPTION...]
       hastmonctl postgresql [-y] continue|undo RESOURCE";

pub(super) const HELP: &str = "\
Each task is checked while the database runs, and asks before it stops anything.

restore recovers the backup that COMMAND writes to $PGDATA, and replaces the
database on all nodes with it. upgrade runs pg_upgrade into DIR; run it on
the primary, then on each standby, or add --all-nodes.

The cluster keeps the database stopped until a task has ended, even after a
reboot. continue ends an interrupted task, as repeating its command does. undo
returns to the old data. For one task: hastmonctl help postgresql TASK";

/// The arguments of `hastmonctl postgresql`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct PostgresqlArgs {
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// State that this unreachable primary is off
    #[arg(long, value_name = "NAME")]
    pub host_is_off: Vec<String>,
    /// upgrade: use hard links instead of copying the data
    #[arg(long)]
    pub link: bool,
    /// Prepare and check the task, but change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// upgrade: also upgrade the standbys, through ssh
    #[arg(long)]
    pub all_nodes: bool,
    /// upgrade: reach this host at another ssh destination
    #[arg(long, value_name = "NAME=DEST", requires = "all_nodes")]
    pub ssh: Vec<HostSpec>,
    /// upgrade: run this on the new data in $PGDATA
    #[arg(long, value_name = "COMMAND")]
    pub before_start: Option<String>,
    /// restore, upgrade, continue or undo
    #[arg(hide_possible_values = true)]
    pub task: PostgresqlTask,
    /// The resource
    pub resource: String,
    /// The restore command, or the new directory and options
    #[arg(value_name = "ARGUMENT")]
    pub words: Vec<String>,
}

impl PostgresqlArgs {
    /// A task without options that the operator has confirmed.
    pub(crate) fn confirmed(task: PostgresqlTask, resource: &str, host_is_off: Vec<String>) -> Self {
        let (link, dry_run, all_nodes, ssh, before_start, words) = Default::default();
        Self {
            yes: true,
            task,
            resource: resource.into(),
            host_is_off,
            link,
            dry_run,
            all_nodes,
            ssh,
            before_start,
            words,
        }
    }
}

/// The task of `hastmonctl postgresql`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PostgresqlTask {
    /// Replace the database with a backup
    Restore,
    /// Upgrade to another major version
    Upgrade,
    /// Run the server without hastmon
    #[value(hide = true)]
    Detach,
    /// End an interrupted task
    Continue,
    /// Return to the old data
    Undo,
}
