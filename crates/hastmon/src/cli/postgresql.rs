//! The command line of `hastmonctl postgresql`.

pub(super) const USAGE: &str = "\
hastmonctl postgresql [--yes] restore RESOURCE COMMAND
       hastmonctl postgresql [--yes] [--link] upgrade RESOURCE DIR [OPTION...]
       hastmonctl postgresql [--yes] detach RESOURCE";

pub(super) const HELP: &str = "\
Each task is checked while the database runs, and asks before it stops anything.

restore recovers the backup that COMMAND writes to $PGDATA, and replaces the
database on all nodes with it. upgrade runs pg_upgrade into DIR; run it on
the primary, then on each standby. detach makes the primary an ordinary server,
so that hastmon can be removed.";

/// The arguments of `hastmonctl postgresql`.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct PostgresqlArgs {
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
    /// upgrade: use hard links instead of copying the data
    #[arg(long)]
    pub link: bool,
    /// restore, upgrade or detach
    #[arg(hide_possible_values = true)]
    pub task: PostgresqlTask,
    /// The resource
    pub resource: String,
    /// The restore command, or the new directory and options
    #[arg(value_name = "ARGUMENT")]
    pub words: Vec<String>,
}

/// The task of `hastmonctl postgresql`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PostgresqlTask {
    /// Replace the database with a backup
    Restore,
    /// Upgrade to another major version
    Upgrade,
    /// Run the server without hastmon
    Detach,
}
