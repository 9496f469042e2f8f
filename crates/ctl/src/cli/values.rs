//! Types and parsers for command-line options and arguments.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use hastmon_core::config::{Part, ReplicatedKind, parse_duration_up_to};
use hastmon_core::event::Level;
use hastmon_core::types::Role;

/// A host with its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostSpec {
    /// The name of the host.
    pub name: String,
    /// The address at which the other hosts reach it.
    pub address: String,
}

impl FromStr for HostSpec {
    type Err = &'static str;

    /// Parses a name and an address, separated by whitespace or `=`.
    fn from_str(words: &str) -> Result<Self, Self::Err> {
        let (name, address) = words
            .split_once(|c: char| c == '=' || c.is_whitespace())
            .map(|(name, address)| (name.trim(), address.trim()))
            .filter(|(name, address)| !name.is_empty() && !address.is_empty() && !address.contains(char::is_whitespace))
            .ok_or("expected a host name and its address, such as a=192.0.2.1")?;
        Ok(Self { name: name.to_string(), address: address.to_string() })
    }
}

/// Parses hosts given as `a=192.0.2.1`, or as two arguments, `a 192.0.2.1`.
///
/// # Errors
/// If a host has no address.
pub(super) fn parse_hosts(words: &[String]) -> Result<Vec<HostSpec>, String> {
    let mut hosts = Vec::new();
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        let is_whole = word.contains(|c: char| c == '=' || c.is_whitespace());
        let address = if is_whole { None } else { rest.next().filter(|next| !next.contains('=')) };
        let whole = address.map_or_else(|| word.clone(), |address| format!("{word}={address}"));
        hosts.push(whole.parse().map_err(|why| format!("{word:?}: {why}"))?);
    }
    Ok(hosts)
}

/// The arguments of `hastmonctl setup`.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Service")]
pub struct SetupArgs {
    /// Host that votes and runs nothing
    #[arg(long = "witness", value_name = "NAME=ADDR")]
    #[arg(help_heading = "Hosts")]
    pub witnesses: Vec<HostSpec>,
    /// Name of this cluster on a shared witness
    #[arg(long, value_name = "NAME", requires = "witnesses")]
    #[arg(help_heading = "Hosts")]
    pub instance: Option<String>,
    /// Mail address or URL that receives alerts
    #[arg(long = "alert", value_name = "TO")]
    pub alerts: Vec<String>,
    /// Script that fences another host
    #[arg(long, value_name = "PATH")]
    #[arg(help_heading = "Hosts")]
    pub fence: Option<String>,
    /// Name of the resource
    #[arg(long, value_name = "NAME", default_value = DEFAULT_RESOURCE)]
    #[arg(default_value_ifs([
        ("postgresql", clap::builder::ArgPredicate::IsPresent, "db"),
        ("mariadb", clap::builder::ArgPredicate::IsPresent, "db"),
        ("redis", clap::builder::ArgPredicate::IsPresent, "cache"),
    ]))]
    pub resource: String,
    /// Floating address of the resource
    #[arg(long = "address", value_name = "ADDR/PREFIX")]
    pub addresses: Vec<String>,
    /// PostgreSQL data directory to replicate
    #[arg(long, value_name = "DIR")]
    #[arg(help_heading = "Data")]
    pub postgresql: Option<String>,
    /// MariaDB data directory to replicate
    #[arg(long, value_name = "DIR", conflicts_with_all = ["postgresql", "redis", "drbd", "mount"])]
    #[arg(help_heading = "Data")]
    pub mariadb: Option<String>,
    /// Configuration of a Redis server to replicate
    #[arg(long, value_name = "FILE", conflicts_with_all = ["postgresql", "drbd", "mount"])]
    #[arg(help_heading = "Data")]
    pub redis: Option<String>,
    /// Block device or DRBD resource to replicate
    #[arg(long, value_name = "DEVICE", conflicts_with = "postgresql")]
    #[arg(help_heading = "Data")]
    pub drbd: Option<String>,
    /// Where to mount /dev/drbd0
    #[arg(long, value_name = "DIR", requires = "drbd")]
    #[arg(help_heading = "Data")]
    pub mount: Option<String>,
    /// Directory or single file that moves with the resource
    #[arg(long = "directory", value_name = "DIR")]
    #[arg(help_heading = "Data")]
    pub directories: Vec<String>,
    /// systemd unit to run; may be repeated
    #[arg(long, value_name = "NAME")]
    pub unit: Vec<String>,
    /// Unit whose failure moves nothing
    #[arg(long, value_name = "NAME")]
    pub optional_unit: Vec<String>,
    /// Compose stack and its volumes; may be repeated
    #[arg(long = "compose", value_name = "DIR")]
    pub stacks: Vec<String>,
    /// Path or volume that stays on each host
    #[arg(long = "local-path", value_name = "PATH")]
    #[arg(help_heading = "Data")]
    pub local_paths: Vec<String>,
    /// Foreground program to run
    #[arg(long, value_name = "COMMAND")]
    pub process: Option<String>,
    /// Script that runs the resource
    #[arg(long, value_name = "PATH")]
    pub exec: Option<String>,
    /// Health check of the running resource
    #[arg(long = "check", value_name = "PROBE")]
    pub checks: Vec<String>,
    /// Condition that a host must meet to run it
    #[arg(long = "require", value_name = "PROBE")]
    pub requirements: Vec<String>,
    /// Address or DNS name that a provider moves
    #[arg(long = "route", value_name = "ROUTE")]
    pub routes: Vec<String>,
    /// Hosts that can run it, the preferred one first
    #[arg(value_name = "NAME=ADDR")]
    #[arg(help_heading = "Hosts")]
    pub words: Vec<String>,
    /// The hosts parsed from `words`.
    #[arg(skip)]
    pub nodes: Vec<HostSpec>,
    /// The answer to the question whether a database may move as files.
    #[arg(skip)]
    pub allows_databases: Option<bool>,
    /// The options of `--deploy`.
    #[command(flatten)]
    pub deploy: DeployArgs,
}

/// The name of a resource without a database, unless `setup` is given one.
pub(crate) const DEFAULT_RESOURCE: &str = "web";

impl SetupArgs {
    /// The replicated parts that the options name.
    pub(crate) fn replicated_parts(&self) -> Vec<Part> {
        let mut parts = Vec::new();
        for &kind in ReplicatedKind::ALL {
            let paths = match kind {
                ReplicatedKind::Postgresql => self.postgresql.as_slice(),
                ReplicatedKind::Mariadb => self.mariadb.as_slice(),
                ReplicatedKind::Redis => self.redis.as_slice(),
                ReplicatedKind::Drbd => self.drbd.as_slice(),
                ReplicatedKind::Directory => self.directories.as_slice(),
            };
            for mut path in paths.iter().map(String::as_str) {
                let mut options = Vec::new();
                let known: &[&str] = match kind {
                    ReplicatedKind::Directory => &["exclude", "max_lag", "keep", "owners", "databases"],
                    ReplicatedKind::Drbd => &["network", "protected"],
                    _ => &[],
                };
                while let Some((rest, last)) = path.rsplit_once(' ')
                    && let Some((name, value)) = last.split_once('=').filter(|(name, _)| known.contains(name))
                {
                    options.insert(0, (name.to_owned(), value.to_owned()));
                    path = rest;
                }
                parts.push(Part::Replicated { kind, path: path.to_owned(), options });
            }
        }
        parts
    }
}

/// The options of `hastmonctl setup --deploy`.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Deployment")]
pub struct DeployArgs {
    /// Set up and start all hosts through ssh
    #[arg(id = "deploy", long = "deploy")]
    pub is_wanted: bool,
    /// The .deb, .rpm or .tar.gz to install
    #[arg(long, value_name = "FILE", requires = "deploy")]
    pub package: Option<PathBuf>,
    /// Reach this host at another ssh destination
    #[arg(long, value_name = "NAME=DEST", requires = "deploy")]
    pub ssh: Vec<HostSpec>,
    /// Log in as this user, and use sudo
    #[arg(long, value_name = "USER", requires = "deploy")]
    pub ssh_user: Option<String>,
    /// Only check the hosts and show the plan
    #[arg(long, requires = "deploy")]
    pub dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Allow replacing the data of standbys
    #[arg(long, requires = "deploy")]
    pub set_aside: bool,
    /// State that this unreachable primary is off
    #[arg(long, value_name = "NAME", requires = "deploy")]
    pub host_is_off: Vec<String>,
    /// Wait this long for a ready standby (2m)
    #[arg(long, value_name = "TIME", value_parser = pause_duration, requires = "deploy")]
    pub wait: Option<Duration>,
}

/// The arguments of `hastmonctl history`.
#[derive(Args, Debug, PartialEq, Eq)]
pub struct HistoryArgs {
    // Overrides the global option with the same id, so that `-n` is free for another use here.
    /// Act as this node of the configuration
    #[arg(id = "node", long = "node", value_name = "NAME")]
    pub own_node: Option<String>,
    /// State directory, overriding the configuration
    #[arg(short, long, value_name = "DIR")]
    pub statedir: Option<PathBuf>,
    /// Only the last N events (with -f: 10)
    #[arg(short = 'n', long = "lines", value_name = "N", value_parser = lines)]
    pub last: Option<u64>,
    /// Only events since this time
    #[arg(long, value_name = "T")]
    pub since: Option<String>,
    /// Only events of this resource
    #[arg(long, value_name = "R")]
    pub resource: Option<String>,
    /// Minimum level: debug, info, warning, error
    #[arg(long, value_name = "L", value_parser = level_parser(), hide_possible_values = true)]
    pub level: Option<Level>,
    /// JSON lines, as described in hastmonctl(8)
    #[arg(long)]
    pub json: bool,
    /// Keep showing new events
    #[arg(short, long)]
    pub follow: bool,
    /// Merge the events of all reachable nodes
    #[arg(long, conflicts_with_all = ["follow", "statedir"])]
    pub cluster: bool,
    /// The same as --resource
    #[arg(value_name = "RESOURCE", conflicts_with = "resource")]
    pub operand: Option<String>,
}

/// The maximum number of rounds of one drill; more than anybody would wait for.
const MAX_ROUNDS: u32 = 1000;

/// The error for a non-numeric `-n`. In other commands `-n` names the node, so the message points to `--node`.
fn number_error(word: &str) -> String {
    if word.starts_with(|c: char| c.is_ascii_digit() || c == '-') {
        return "not a valid number".to_string();
    }
    format!("not a number; the node is named with --node {word}")
}

fn lines(word: &str) -> Result<u64, String> {
    word.parse().map_err(|_| number_error(word))
}

fn rounds(word: &str) -> Result<u32, String> {
    let rounds: u32 = word.parse().map_err(|_| number_error(word))?;
    if (1..=MAX_ROUNDS).contains(&rounds) { Ok(rounds) } else { Err(format!("must be from 1 to {MAX_ROUNDS}")) }
}

/// The arguments of `hastmonctl apply`.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct ApplyArgs {
    /// Only show what would change
    #[arg(long)]
    pub dry_run: bool,
    /// With --dry-run: as JSON
    #[arg(long, requires = "dry_run")]
    pub json: bool,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// Return to the previous configuration
    #[arg(long)]
    pub rollback: bool,
    /// Wait this long before undoing the change
    #[arg(long, value_name = "TIME", value_parser = pause_duration)]
    pub wait: Option<Duration>,
    /// Also restart this database's servers, in turn
    #[arg(long, value_name = "NAME")]
    pub restart: Vec<String>,
    /// Do not roll, wait or undo
    #[arg(long, conflicts_with_all = ["wait", "restart"])]
    pub at_once: bool,
    /// Apply even if this node has missed a change
    #[arg(long)]
    pub overwrite: bool,
    /// State that this unreachable primary is off
    #[arg(long, value_name = "NAME")]
    pub host_is_off: Vec<String>,
    /// Create apply.key if missing, and print its line
    #[arg(long, conflicts_with_all = ["dry_run", "json", "rollback", "overwrite"])]
    pub make_key: bool,
}

/// The arguments of `hastmonctl drill`.
#[derive(Args, Debug, PartialEq, Eq)]
pub struct DrillArgs {
    // Overrides the global option with the same id, so that `-n` is free for another use here.
    /// Act as this node of the configuration
    #[arg(id = "node", long = "node", value_name = "NAME")]
    pub own_node: Option<String>,
    /// Number of round trips
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1, value_parser = rounds)]
    pub rounds: u32,
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// As JSON, at the end
    #[arg(long)]
    pub json: bool,
    /// The resource
    pub resource: String,
    /// The target node
    #[arg(value_name = "NODE")]
    pub to: Option<String>,
}

/// The arguments of `hastmonctl replica`.
#[derive(Args, Debug, PartialEq, Eq)]
pub struct ReplicaArgs {
    /// Do not ask
    #[arg(short, long)]
    pub yes: bool,
    /// With recover: replace the last primary's files
    #[arg(long)]
    pub replace: bool,
    /// restart, rebuild, confirm, recover, discard or init
    #[arg(hide_possible_values = true)]
    pub action: ReplicaAction,
    /// The resource
    pub resource: String,
    /// The node whose copy is meant (default: this node)
    #[arg(value_name = "NODE")]
    pub target: Option<String>,
}

/// The action of `hastmonctl replica`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReplicaAction {
    /// Stop the server and start it again
    Restart,
    /// Replace the data with the primary's
    Rebuild,
    /// Accept the loss of data that `status` names
    Confirm,
    /// Bring back the files that this node has set aside
    Recover,
    /// Delete the files and databases that were set aside
    Discard,
    /// Prepare new devices for DRBD
    Init,
}

/// A shell for which completion is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Shell {
    /// bash
    Bash,
    /// zsh
    Zsh,
    /// fish
    Fish,
}

/// The kinds of names that a shell can complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum NameKind {
    /// Resource names.
    Resources,
    /// Node names.
    Nodes,
}

pub(super) fn role_parser() -> impl TypedValueParser<Value = Role> {
    /// The words that the guides use for two of the roles.
    const ALIASES: [(&str, Role); 2] = [("standby", Role::Secondary), ("witness", Role::Witness)];
    let value = |role: Role| {
        let aliases = ALIASES.iter().filter(|(_, of)| *of == role).map(|(alias, _)| *alias);
        PossibleValue::new(role.as_str()).aliases(aliases)
    };
    let role = |word: String| match ALIASES.iter().find(|(alias, _)| *alias == word) {
        Some((_, role)) => Ok(*role),
        None => word.parse::<Role>(),
    };
    PossibleValuesParser::new(Role::ALL.map(value)).try_map(role)
}

fn level_parser() -> impl TypedValueParser<Value = Level> {
    let level = |word: String| Level::ALL.into_iter().find(|level| level.as_str() == word).ok_or("not a log level");
    PossibleValuesParser::new(Level::ALL.map(Level::as_str)).try_map(level)
}

/// The longest timed pause: a year.
const MAX_PAUSE: Duration = Duration::from_secs(366 * 24 * 3600);

/// Parses the time of a pause or a wait, in the syntax of the configuration.
pub(super) fn pause_duration(word: &str) -> Result<Duration, &'static str> {
    match parse_duration_up_to(word, MAX_PAUSE) {
        Some(span) if !span.is_zero() => Ok(span),
        _ => Err("not a time such as 90s, 30m, 1.5h or 7d, of a year at most"),
    }
}
