//! The subcommands of hastmonctl and their arguments.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Parser, Subcommand};
use hastmon_core::types::Role;
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::cli::CommonArgs;

use super::import::{self, ImportArgs};
use super::postgresql;
use super::values::{
    ApplyArgs, DrillArgs, HistoryArgs, NameKind, ReplicaArgs, SetupArgs, Shell, pause_duration, role_parser,
};
use super::{cluster_help, help};
use crate::man;

/// The command line of `hastmonctl`.
#[derive(Debug, PartialEq, Eq, Parser)]
#[command(name = "hastmonctl", version, help_template = help::CTL_HELP, override_usage = help::CTL_USAGE)]
#[command(args_override_self = true)]
pub struct CtlArgs {
    /// Options that apply to every command.
    #[command(flatten)]
    pub common: CommonArgs,
    /// Control socket, overriding the configuration
    #[arg(long, global = true, value_name = "PATH")]
    pub control: Option<PathBuf>,
    /// The subcommand.
    #[command(subcommand)]
    pub command: CtlCommand,
}

/// A subcommand of `hastmonctl`. A list of resource names is never empty, and "all" is never combined with names.
#[derive(Debug, PartialEq, Eq, Subcommand)]
pub enum CtlCommand {
    /// Give resources a role on this node
    #[command(after_help = help::ROLE_HELP, override_usage = help::ROLE_USAGE)]
    Role {
        /// Do not wait for votes: the other nodes are off
        #[arg(long)]
        force: bool,
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        /// The new role
        #[arg(value_parser = role_parser(), hide_possible_values = true)]
        role: Role,
        /// Resources, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Hand a resource to another node
    #[command(after_help = help::SWITCHOVER_HELP, override_usage = help::SWITCHOVER_USAGE)]
    Switchover {
        /// Do not ask about unlogged tables or sorting
        #[arg(short, long)]
        yes: bool,
        /// The resource
        resource: String,
        /// The target node
        #[arg(value_name = "NODE")]
        to: Option<String>,
    },
    /// Run resources here, because their host is lost
    #[command(after_help = cluster_help::TAKEOVER_HELP, override_usage = cluster_help::TAKEOVER_USAGE)]
    Takeover {
        /// Do not ask: the missing hosts are off
        #[arg(short, long)]
        yes: bool,
        /// The resources
        #[arg(required = true, value_name = "RESOURCE")]
        names: Vec<String>,
    },
    /// Move a resource to another node and back, and measure it
    #[command(after_help = help::DRILL_HELP, override_usage = help::DRILL_USAGE)]
    Drill(DrillArgs),
    /// Show all nodes and resources
    #[command(after_help = cluster_help::CLUSTER_HELP, override_usage = cluster_help::CLUSTER_USAGE)]
    Cluster {
        /// As JSON
        #[arg(long)]
        json: bool,
        /// One line and an exit code, for Nagios and the like
        #[arg(long, conflicts_with = "json")]
        probe: bool,
    },
    /// Send a test alert
    #[command(after_help = cluster_help::ALERT_HELP, override_usage = cluster_help::ALERT_USAGE)]
    Alert {
        /// Send a test to each receiver
        #[arg(long, required = true)]
        test: bool,
        /// Only from this node
        #[arg(value_name = "NODE")]
        from: Option<String>,
    },
    /// Move all resources off a node and keep them off
    #[command(after_help = cluster_help::DRAIN_HELP, override_usage = cluster_help::DRAIN_USAGE)]
    Drain {
        /// Do not ask about unlogged tables
        #[arg(short, long)]
        yes: bool,
        /// The node
        #[arg(value_name = "NODE")]
        target: String,
        /// Fail unless the host can be switched off
        #[arg(long)]
        for_shutdown: bool,
    },
    /// Let a drained node run resources again
    #[command(after_help = cluster_help::UNDRAIN_HELP, override_usage = cluster_help::UNDRAIN_USAGE)]
    Undrain {
        /// The node
        #[arg(value_name = "NODE")]
        target: String,
    },
    /// Keep resources down in the whole cluster
    #[command(after_help = cluster_help::STOP_HELP, override_usage = cluster_help::STOP_USAGE)]
    Stop {
        /// Do not ask about unlogged tables
        #[arg(short, long)]
        yes: bool,
        /// Resources, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// End a stop
    #[command(after_help = cluster_help::START_HELP, override_usage = cluster_help::START_USAGE)]
    Start {
        /// Do not ask about earlier files
        #[arg(short, long)]
        yes: bool,
        /// Resources, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Restart a resource where it runs
    #[command(after_help = cluster_help::RESTART_HELP, override_usage = cluster_help::RESTART_USAGE)]
    Restart {
        /// Do not ask about unlogged tables
        #[arg(short, long)]
        yes: bool,
        /// The resource
        resource: String,
        /// Only this part: its number, or a word of its line
        part: Option<String>,
    },
    /// Exit with 0 if a resource runs on this node
    #[command(after_help = cluster_help::IS_PRIMARY_HELP, override_usage = cluster_help::IS_PRIMARY_USAGE)]
    IsPrimary {
        /// The resource
        resource: String,
    },
    /// Give a running resource back to systemd
    #[command(after_help = cluster_help::DETACH_HELP, override_usage = cluster_help::DETACH_USAGE)]
    Detach {
        /// Do not ask
        #[arg(short, long)]
        yes: bool,
        /// Take a detached resource back
        #[arg(long)]
        undo: bool,
        /// The resource
        resource: String,
    },
    /// Say what stops if hastmon is removed from this host
    #[command(hide = true)]
    RemovalNotice,
    /// Stop the standby servers that have outlived the daemon
    #[command(hide = true)]
    StopStandbys,
    /// Suspend starts, stops and failovers cluster-wide
    #[command(after_help = help::PAUSE_HELP, override_usage = help::PAUSE_USAGE)]
    Pause {
        /// Resume automatically after this time
        #[arg(long = "for", value_name = "DURATION", value_parser = pause_duration)]
        span: Option<Duration>,
        /// Resources, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// End a pause
    #[command(after_help = help::RESUME_HELP, override_usage = help::RESUME_USAGE)]
    Resume {
        /// Resources, or "all"
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Restart, rebuild or initialize a replica
    #[command(after_help = help::REPLICA_HELP, override_usage = help::REPLICA_USAGE)]
    Replica(ReplicaArgs),
    /// Restore or upgrade a PostgreSQL database
    #[command(after_help = postgresql::HELP, override_usage = postgresql::USAGE)]
    Postgresql(postgresql::PostgresqlArgs),
    /// Record which copies have all writes (for scripts)
    #[command(after_help = help::IN_SYNC_HELP, override_usage = help::IN_SYNC_USAGE)]
    InSync {
        /// The resource
        resource: String,
        /// The nodes for which writes wait
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// Explain why a resource runs where it does, or nowhere
    #[command(after_help = help::EXPLAIN_HELP, override_usage = help::EXPLAIN_USAGE)]
    Explain {
        /// Also show the general rules
        #[arg(short, long)]
        verbose: bool,
        /// As JSON
        #[arg(long)]
        json: bool,
        /// The resource (default: all resources of this node)
        #[arg(default_value = ALL_RESOURCES, hide_default_value = true)]
        resource: String,
    },
    /// Collect what a bug report needs, with secrets masked
    #[command(after_help = cluster_help::REPORT_HELP, override_usage = cluster_help::REPORT_USAGE)]
    Report {
        /// State directory, overriding the configuration
        #[arg(short, long, value_name = "DIR")]
        statedir: Option<PathBuf>,
    },
    /// Check the configuration and show its effects
    #[command(after_help = help::CHECK_HELP, override_usage = help::CHECK_USAGE)]
    Check {
        /// Also run each script's status and each probe
        #[arg(long)]
        run: bool,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Test the exec script of a stopped resource
    #[command(after_help = help::TEST_EXEC_HELP, override_usage = help::TEST_EXEC_USAGE)]
    TestExec {
        /// Confirm that it runs on no node
        #[arg(short, long)]
        yes: bool,
        /// The resource
        resource: String,
    },
    /// Switch to the installed version without interruption
    #[command(after_help = help::UPGRADE_HELP, override_usage = help::UPGRADE_USAGE)]
    Upgrade {
        /// Has no effect, because an upgrade needs no pause
        #[arg(long)]
        no_pause: bool,
    },
    /// End the daemon for a restart; resources keep running
    #[command(after_help = help::LEAVE_HELP, override_usage = help::LEAVE_USAGE)]
    Leave {
        /// Only when systemd restarts the unit that calls this
        #[arg(long, hide = true)]
        for_service: bool,
    },
    /// Show the manual
    #[command(after_help = help::MAN_HELP, override_usage = help::MAN_USAGE)]
    Man {
        /// The page
        #[arg(default_value = "hastmonctl", hide_possible_values = true, value_parser = PossibleValuesParser::new(man::NAMES))]
        page: String,
    },
    /// Print a shell completion script
    #[command(after_help = help::COMPLETION_HELP, override_usage = help::COMPLETION_USAGE)]
    Completion {
        /// The shell
        shell: Shell,
    },
    #[command(hide = true)]
    #[expect(missing_docs, reason = "only shell completion calls this hidden command")]
    CompleteNames { of: NameKind },
    /// Show resources: role, state, remotes, complaints
    #[command(after_help = help::STATUS_HELP, override_usage = help::STATUS_USAGE)]
    Status {
        /// As JSON
        #[arg(long, conflicts_with = "watch")]
        json: bool,
        /// Show live changes, like the watch command
        #[arg(short, long, hide = true)]
        watch: bool,
        /// One line and an exit code, for Nagios and the like
        #[arg(long, conflicts_with_all = ["json", "watch"])]
        probe: bool,
        /// Resources (default: all resources of this node)
        #[arg(value_name = "NAME", default_value = ALL_RESOURCES, hide_default_value = true)]
        names: Vec<String>,
    },
    /// Show resources, nodes and events as they change
    #[command(after_help = help::WATCH_HELP, override_usage = help::WATCH_USAGE)]
    Watch {
        /// State directory, overriding the configuration
        #[arg(short, long, value_name = "DIR")]
        statedir: Option<PathBuf>,
        /// Resources (default: all resources of this node)
        #[arg(value_name = "NAME", default_value = ALL_RESOURCES, hide_default_value = true)]
        names: Vec<String>,
    },
    /// Show what has happened on this node
    #[command(after_help = help::HISTORY_HELP, override_usage = help::HISTORY_USAGE)]
    History(HistoryArgs),
    /// Make the daemon reload its configuration
    #[command(after_help = help::RELOAD_HELP, override_usage = help::RELOAD_USAGE)]
    Reload {
        /// Only show what would change
        #[arg(long)]
        dry_run: bool,
    },
    /// Put this node's configuration into effect on all nodes
    #[command(after_help = help::APPLY_HELP, override_usage = help::APPLY_USAGE)]
    Apply(ApplyArgs),
    /// Check the configuration and print it as understood
    #[command(after_help = help::DUMP_HELP, override_usage = help::DUMP_USAGE)]
    Dump {
        /// Print the shortest equivalent form
        #[arg(long)]
        short: bool,
        /// With --short: write to this file, with secrets
        #[arg(short, long, value_name = "FILE", requires = "short")]
        output: Option<PathBuf>,
    },
    /// Set up a cluster, or write its first configuration
    #[command(after_help = help::SETUP_HELP, override_usage = help::SETUP_USAGE)]
    Setup(Box<SetupArgs>),
    #[command(hide = true)]
    #[expect(missing_docs, reason = "only setup --deploy calls this hidden command")]
    DeployStep,
    /// Convert the configuration of keepalived
    #[command(after_help = import::HELP, override_usage = import::USAGE)]
    Import(ImportArgs),
}
