//! `hastmonctl check`: checks the configuration and everything it refers to on this node, and reports the resulting
//! failover behaviour. Changes nothing.

mod alerts;
mod apply;
mod client_proxies;
mod control;
mod directories;
pub(crate) mod encryption;
mod fence_agents;
mod fence_script;
mod files;
mod hardware;
mod network;
mod nodes;
mod parts;
mod probes;
pub(crate) mod reload;
mod routes;
mod services;

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_cluster::view::Cause;
use hastmon_cluster::view::causes::{self, Absence};
use hastmon_cluster::view::print::hang;
use hastmon_core::config::reachability::NodeAddresses;
use hastmon_core::config::{Config, NodeName, Resource, SourceLocations};
use hastmon_core::hooks::Exit;
use hastmon_core::report::forecast::{Forecast, NodeSettings, forecast};
use hastmon_core::types::Role;
use hastmon_host::config_file::{ConfigSource, LoadError, shell_quote};
use hastmon_host::script::file::why_it_cannot_start;
use hastmon_replica::cause::CauseName;
use serde_json::{Value, json};

use self::network::ResolvedNames;
use self::probes::{Attempt, ListedProbe};
use crate::left_behind::{Search, compare_hosts};
use crate::{client, view};

/// The schema version of `check --json`.
const SCHEMA: u32 = 1;
/// The mode bit for write access by others.
const OTHERS_MAY_WRITE: u32 = 0o002;

/// The subject of an error, for a caller that can remove its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// The part with this line cannot work on this node.
    Part(String),
    /// A line would lock the operator out of a standby, or let others in. It may be in effect already.
    Lockout,
    /// The token file with this path is unusable.
    TokenFile(String),
    Other,
}

#[derive(Debug)]
struct Error {
    kind: ErrorKind,
    text: String,
}

/// The errors and warnings found, without duplicates.
#[derive(Debug, Default)]
struct Remarks {
    errors: Vec<Error>,
    warnings: Vec<String>,
    /// The changes that hastmon will make on this host.
    notes: Vec<String>,
    /// The errors and warnings, to find a repetition without a search.
    seen: HashSet<String>,
}

impl Remarks {
    fn error(&mut self, text: String) {
        self.error_of(ErrorKind::Other, text);
    }

    fn error_of(&mut self, kind: ErrorKind, text: String) {
        self.errors.extend(self.seen.insert(text.clone()).then_some(Error { kind, text }));
    }

    fn error_texts(&self) -> Vec<String> {
        self.errors.iter().map(|error| error.text.clone()).collect()
    }

    fn warning(&mut self, text: String) {
        self.warnings.extend(self.seen.insert(text.clone()).then_some(text));
    }
}

/// Formats a source location as the prefix of a message.
fn prefix(location: Option<&str>) -> String {
    location.map_or(String::new(), |location| format!("{location}: "))
}

/// The result of `hastmonctl check`.
#[derive(Debug, Default)]
pub(crate) struct CheckReport {
    file: PathBuf,
    node: String,
    /// Whether a daemon has answered.
    daemon_answers: bool,
    /// The daemon runs with a configuration that differs from the file.
    pub(crate) is_edited: bool,
    found: Remarks,
    /// The findings of the running daemon.
    causes: Vec<Cause>,
    resources: Vec<(String, Forecast)>,
    /// For each resource that the daemon knows: which nodes have the same node list.
    progress: BTreeMap<String, String>,
    /// For each resource that the daemon manages: how many nodes may fail right now.
    may_fail_now: BTreeMap<String, u32>,
    /// The resources that run on this node.
    running_here: HashSet<String>,
    /// The resources that run on another node.
    running_elsewhere: HashSet<String>,
    /// Resources, each with the warning about a directory that this node lacks.
    missing_directories: Vec<(String, String)>,
    /// The resources that run on this node and that a reload would stop.
    reload_stops: Vec<String>,
    /// The health probes of each resource.
    probes: BTreeMap<String, Vec<ListedProbe>>,
    /// The search of each resource for files that a move would leave behind.
    pub(crate) searches: BTreeMap<String, Search>,
    max_hooks: u32,
    /// The hardware watchdog status reported by the daemon.
    hardware_watchdog: Option<Result<Duration, String>>,
    /// The time after which the hardware watchdog resets this host if it hangs.
    reset_after: Option<Duration>,
}

/// Runs all checks and returns the loaded configuration with the result. `control` overrides the configured control
/// socket. With `run`, each script's `status` and each probe is run.
///
/// # Errors
/// If the file cannot be read or has errors.
pub(crate) fn check(
    source: &ConfigSource,
    control: Option<&Path>,
    run: bool,
) -> Result<(Config, CheckReport), LoadError> {
    let (config, warnings) = source.read()?;
    let locations = source.locations()?;
    let mut checked = CheckReport {
        file: source.path().to_path_buf(),
        node: config.node.clone(),
        found: Remarks { warnings, ..Remarks::default() },
        max_hooks: config.max_hooks,
        ..CheckReport::default()
    };
    checked.check_file(source, &config)?;
    // Prefer the state directory that a running daemon reports: it may have been started with a different one.
    let about = client::about(control.unwrap_or(Path::new(&config.control)));
    let statedir = about.as_ref().map_or(&config.statedir, |about| &about.statedir);
    // A witness instance keeps its state beside its file, which `setup --deploy` checks before it writes it.
    if config.witness_instance.is_none() || source.path().exists() {
        files::check_statedir(Path::new(statedir), &mut checked.found);
    }
    checked.check_in_effect(&config, about.map(|about| about.identity));
    let mut names = ResolvedNames::default();
    let nodes = checked.nodes(source, &config, &mut names);
    for resource in &config.resources {
        let own = resource.own_name(&config.node);
        checked.check_scripts(resource, &locations);
        parts::check(resource, own, &locations, &mut checked.found);
        checked.check_directories(&config, resource, &locations);
        let search = Search::begin(resource, own, &config.resources);
        search.warnings().into_iter().for_each(|text| checked.found.warning(text));
        checked.searches.insert(resource.name.clone(), search);
        if run && !resource.is_vote_only {
            checked.run_status(resource, own, &locations);
        }
        let (nodes, address_lists) = nodes.get(&resource.name).cloned().unwrap_or_default();
        network::check_outbound(&config, resource, &address_lists, own, &mut names, &mut checked.found);
        encryption::check(resource, control.unwrap_or(Path::new(&config.control)), &mut names, &mut checked.found);
        let found = forecast(resource, &nodes);
        found.warnings.iter().for_each(|warning| checked.found.warning(format!("{}: {warning}", resource.name)));
        checked.resources.push((resource.name.clone(), found));
    }
    checked.query_daemon(control.unwrap_or(Path::new(&config.control)), checked.is_edited.then_some(&config));
    checked.check_probes(&config, run, &locations);
    if let Some(device) = &config.hardware_watchdog {
        checked.reset_after = hardware::check(device, checked.hardware_watchdog.take(), &mut checked.found);
    }
    // The socket directory of a witness instance exists only while its unit runs.
    if !checked.daemon_answers && control.is_none() && config.witness_instance.is_none() {
        control::look(&config.control, &config.statedir, &mut checked.found);
    }
    apply::check_key(source.path(), &config, &nodes, &mut checked.found);
    if checked.daemon_answers && config.remote_apply {
        apply::check_outdated(control.unwrap_or(Path::new(&config.control)), &mut checked.found);
    }
    client_proxies::check(&config, run, &mut checked.found);
    fence_agents::check(&config, run, &mut checked.found);
    fence_script::check(&config, &mut checked.found);
    routes::check(&config, run, &mut checked.found);
    checked.look_at_notify(&config);
    alerts::check(&config, &mut checked.found);
    network::check_listen(&config, &mut names, checked.daemon_answers, &mut checked.found);
    Ok((config, checked))
}

/// For each resource: the settings and the address lists of its nodes.
type ResourceNodes = BTreeMap<String, (Vec<NodeSettings>, Vec<NodeAddresses>)>;

impl CheckReport {
    pub(crate) const fn has_errors(&self) -> bool {
        !self.found.errors.is_empty()
    }

    fn check_file(&mut self, source: &ConfigSource, config: &Config) -> Result<(), LoadError> {
        if let Err(why) = source.check_secret(&source.files()?, config) {
            self.found.error(why);
        } else {
            for (resource, warning) in source.weak_secrets(config) {
                self.found.warning(resource.map_or(String::new(), |name| format!("{name}: ")) + &warning);
            }
        }
        let mode = fs::metadata(source.path()).map(|file| file.permissions().mode());
        if mode.is_ok_and(|mode| mode & OTHERS_MAY_WRITE != 0) {
            let path = source.path().display();
            self.found.error(format!("{path} is writable by all users: chmod 600 {path}"));
        }
        Ok(())
    }

    /// Warns if the running daemon uses a different configuration. `runs`: its node name and configuration digest.
    fn check_in_effect(&mut self, config: &Config, runs: Option<(String, u64)>) {
        let other = runs.filter(|(node, digest)| *node == config.node && *digest != config.digest());
        if let Some((node, _)) = &other {
            let (path, verb) = (self.file.display(), if config.remote_apply { "apply" } else { "reload" });
            self.found.warning(format!(
                "{path} is newer than the configuration that hastmon uses on {node}, or is a different file: to \
                 apply it, run there: hastmonctl {verb}"
            ));
        }
        self.is_edited = other.is_some();
    }

    fn check_scripts(&mut self, resource: &Resource, locations: &SourceLocations) {
        let optional = [
            ("fence", resource.fence_script().filter(|_| !resource.is_vote_only)),
            ("notify", resource.notify.as_deref()),
        ];
        let optional = optional.iter().filter_map(|(what, path)| Some((*what, (*path)?)));
        let exec = resource.exec.scripts().map(|path| ("exec", path));
        for (what, path) in exec.chain(optional) {
            let line = prefix(locations.path(&resource.name, what, path));
            files::check_script(resource, (what, path), &line, &mut self.found);
        }
    }

    fn check_probes(&mut self, config: &Config, run: bool, locations: &SourceLocations) {
        for resource in &config.resources {
            let runs_here = self.running_here.contains(&resource.name);
            let attempt = if run { Attempt::Once { runs_here } } else { Attempt::None };
            let listed = probes::check(resource, resource.own_name(&config.node), attempt, locations, &mut self.found);
            self.probes.insert(resource.name.clone(), listed);
        }
    }

    fn probes_of(&self, resource: &str) -> impl Iterator<Item = &ListedProbe> {
        self.probes.get(resource).into_iter().flatten()
    }

    /// The daemon's own `notify` script, where no resource has had it checked.
    fn look_at_notify(&mut self, config: &Config) {
        let is_checked = config.resources.iter().any(|resource| resource.notify == config.notify);
        if let Some(path) = config.notify.as_ref().filter(|_| !is_checked)
            && let Some(why) = why_it_cannot_start(Path::new(path))
        {
            self.found.error(format!("notify {path}: {why}"));
        }
    }

    fn run_status(&mut self, resource: &Resource, node: &str, locations: &SourceLocations) {
        let path = resource.exec.scripts().next().and_then(|path| locations.path(&resource.name, "exec", path));
        let location = format!("{}{}: {} status", prefix(path), resource.name, resource.exec);
        match crate::exec::run_script(resource, node, "status", resource.status_timeout) {
            Err(error) => self.found.error(format!("{location}: {error}")),
            Ok(ran) if !ran.timed_out && matches!(ran.exit, Exit::Code(0 | 1)) => {}
            Ok(ran) => {
                let output: String = ran.output.lines().map(|line| format!("\n    | {line}")).collect();
                self.found.error(format!("{location}: {}{output}", ran.describe()));
            }
        }
    }

    /// Loads the file as each node would, to get that node's settings.
    fn nodes(&mut self, source: &ConfigSource, config: &Config, names: &mut ResolvedNames) -> ResourceNodes {
        let mut read: BTreeMap<&str, Option<Config>> = BTreeMap::new();
        let mut nodes = ResourceNodes::new();
        for (at, resource) in config.resources.iter().enumerate() {
            let (all, address_lists) = nodes.entry(resource.name.clone()).or_default();
            for name in &resource.nodes {
                let there = read.entry(name).or_insert_with(|| {
                    let there = source.read_as(&NodeName::new(name).ok()?);
                    there
                        .map_err(|error| self.found.error(format!("on node {name}: {error}")))
                        .ok()
                        .map(|(config, _)| config)
                });
                // A file without errors has the same resources in the same order on every node.
                let found = there.as_ref().and_then(|there| Some((there, there.resources.get(at)?)));
                let found = found.filter(|(_, found)| found.name == resource.name);
                address_lists
                    .extend(found.map(|(there, found)| names.node_addresses(name, there, found, &mut self.found)));
                let (role_on_start, heartbeat_interval) = found
                    .map_or((Role::Init, resource.heartbeat_interval), |(_, found)| {
                        (found.role_on_start, found.heartbeat_interval)
                    });
                all.push(NodeSettings { name: name.clone(), role_on_start, heartbeat_interval });
            }
        }
        nodes
    }

    /// Adds the findings that need a running daemon, such as peers with a different configuration. `next`: the
    /// configuration that a reload would apply.
    fn query_daemon(&mut self, control: &Path, next: Option<&Config>) {
        let names = [hastmon_core::wire::request::ALL_RESOURCES.to_string()];
        let Ok(entries) = client::status(control, &names) else { return };
        self.daemon_answers = true;
        if let Some(config) = next {
            reload::check_new_nodes(config, &entries, &mut self.found);
            let plan = reload::plan(control, config, &entries);
            self.reload_stops = reload::report(&self.file.display().to_string(), plan, &mut self.found);
        }
        let consequences: BTreeMap<_, _> = self.resources.iter().map(|(name, found)| (name, found)).collect();
        let mut findings = Vec::new();
        for entry in entries {
            let Some(detail) = entry.outcome.ok().and_then(|status| status.detail) else { continue };
            if detail.runs_on.as_ref() == Some(&detail.node) {
                self.running_here.insert(entry.resource.clone());
            } else if detail.runs_on.is_some() {
                self.running_elsewhere.insert(entry.resource.clone());
            }
            // This command compares the hosts itself.
            let found = detail.findings.iter().filter(|finding| finding.cause != CauseName::LeftBehind);
            findings.extend(found.map(|finding| match finding.cause {
                CauseName::Paused => {
                    let resume = format!("hastmonctl resume {}", shell_quote(&entry.resource));
                    Cause::of(finding, Some(&entry.resource), Some((&detail.node, resume)))
                }
                CauseName::NodeUnreachable => Cause {
                    consequences: detail.node_problems.iter().map(|(node, why)| format!("{node} {why}")).collect(),
                    ..view::shown(finding, &entry.resource, &detail.node)
                },
                _ => view::shown(finding, &entry.resource, &detail.node),
            }));
            if let Some((&name, &found)) = consequences.get_key_value(&entry.resource) {
                self.progress.insert(name.clone(), nodes::progress(&found.nodes, &detail));
                if let Some(why) = nodes::why_not_reload(&found.nodes, &detail) {
                    self.found.error(format!("{name}: {why}"));
                }
                self.may_fail_now.extend(detail.may_fail.map(|may_fail| (name.clone(), may_fail)));
            }
            self.hardware_watchdog = detail.hardware_watchdog.or(self.hardware_watchdog.take());
        }
        self.causes = causes::group(&causes::sorted(findings), &Absence::default());
    }

    /// Adds the findings that depend on the other hosts. `setup` and `upgrade` leave them out.
    pub(crate) fn add_cluster_findings(&mut self, control: &Path) {
        self.warn_of_missing_directories();
        self.search_other_hosts(control);
    }

    /// Compares the hosts. Their daemons do not know the lines of an edited file. [`text`](Self::text) reports a missing
    /// daemon.
    fn search_other_hosts(&mut self, control: &Path) {
        if self.is_edited {
            self.searches.values_mut().for_each(|search| search.skip("the edited file is not in effect yet"));
        } else if self.daemon_answers {
            compare_hosts(self.searches.values_mut(), control);
        }
        self.searches.values().flat_map(Search::file_warnings).for_each(|text| self.found.warning(text));
    }

    /// Drops the errors of one kind and subject.
    pub(crate) fn excuse(&mut self, kind: &ErrorKind) {
        self.found.errors.retain(|error| error.kind != *kind);
    }

    /// The errors, and the notes and warnings with their labels.
    pub(crate) fn errors_and_remarks(self) -> (Vec<String>, Vec<String>) {
        let errors = self.found.error_texts();
        let Remarks { warnings, notes, .. } = self.found;
        let notes = notes.iter().map(|line| format!("note: {line}"));
        (errors, notes.chain(warnings.iter().map(|line| format!("warning: {line}"))).collect())
    }

    /// Only the notes, warnings and errors, one per line.
    pub(crate) fn problem_lines(&self) -> String {
        let lines =
            |what: &str, list: &[String]| list.iter().map(|line| format!("{what}: {line}\n")).collect::<String>();
        lines("note", &self.found.notes)
            + &lines("warning", &self.found.warnings)
            + &lines("error", &self.found.error_texts())
    }

    /// The report as human-readable text.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("{} as node {}\n", self.file.display(), self.node);
        for (name, found) in &self.resources {
            // Writing to a string cannot fail.
            let _ = write_forecast(&mut text, name, found, self.may_fail_now.get(name).copied());
            if let Some(progress) = self.progress.get(name) {
                let _ = writeln!(text, "  have these nodes in their file          {progress}");
            }
            if let Some(standbys) = self.searches.get(name).map(Search::standbys).filter(|all| !all.is_empty()) {
                let _ = writeln!(text, "  files and accounts compared with        {}", standbys.join(" "));
            }
            text.extend(self.probes_of(name).map(ListedProbe::text));
        }
        if self.resources.len() > usize::try_from(self.max_hooks).unwrap_or(usize::MAX) {
            let (many, max_hooks) = (self.resources.len(), self.max_hooks);
            text += &format!(
                "\n{many} resources, of which {max_hooks} are started at a time (max_hooks): when more must start at \
                 once, the rest are queued and take longer than shown above.\n"
            );
        }
        if let Some(after) = self.reset_after {
            text += &format!("\nThe hardware watchdog resets this host if it hangs for {after:?}.\n");
        }
        if !self.daemon_answers {
            text += "\nNo daemon answers here, so the configuration was not compared with that of the other nodes.\n";
        }
        for (what, list) in
            [("note", &self.found.notes), ("warning", &self.found.warnings), ("error", &self.found.error_texts())]
        {
            if !list.is_empty() {
                text.push('\n');
            }
            // Editors and scripts expect one line for each.
            let width = view::Screen::of_stdout().map_or(usize::MAX, |_| view::width());
            text.extend(
                list.iter().flat_map(|line| hang(&format!("{what}: "), "    ", line, width)).map(|line| line + "\n"),
            );
        }
        if !self.causes.is_empty() {
            text.push('\n');
        }
        text.extend(self.causes.iter().flat_map(|it| view::finding_lines(it, view::width())).map(|line| line + "\n"));
        let count = |number: usize, what: &str| format!("{number} {what}{}", if number == 1 { "" } else { "s" });
        text + &format!(
            "\n{}, {}\n",
            count(self.found.errors.len(), "error"),
            count(self.found.warnings.len() + self.causes.len(), "warning")
        )
    }

    /// The report as JSON.
    pub(crate) fn json(&self) -> String {
        let resources = self.resources.iter().map(|(name, found)| {
            json_of(name, found, self.may_fail_now.get(name), self.probes_of(name).map(ListedProbe::json).collect())
        });
        let resources: Vec<Value> = resources.collect();
        let of_daemon =
            self.causes.iter().flat_map(|it| [it.problem.to_string()].into_iter().chain(it.consequences.clone()));
        let value = json!({
            "schema": SCHEMA,
            "file": self.file.display().to_string(),
            "node": self.node,
            "daemon_answers": self.daemon_answers,
            "reload_needed": self.is_edited,
            "reload_stops": self.reload_stops,
            "max_hooks": self.max_hooks,
            "reset_after_seconds": self.reset_after.map(|after| after.as_secs_f64()),
            "errors": self.found.error_texts(),
            "warnings": Vec::from_iter(self.found.warnings.iter().cloned().chain(of_daemon)),
            "notes": self.found.notes,
            "resources": resources,
        });
        format!("{value:#}\n")
    }
}

/// Writes the forecast for one resource. `now`: how many nodes may fail right now, if known.
fn write_forecast(text: &mut String, name: &str, found: &Forecast, now: Option<u32>) -> std::fmt::Result {
    let seconds = |span: Duration, more: &str| format!("{:.2} s{more}", span.as_secs_f64());
    let (nodes, list) = (found.nodes.len(), found.nodes.join(" "));
    writeln!(text, "\n{name}:")?;
    let mut row = |what: &str, value: String| writeln!(text, "  {what:40}{value}");
    row("a silent primary is noticed after", seconds(found.detection, ""))?;
    if let Some(why) = &found.why_no_failover {
        row("power loss, or a killed daemon", format!("NOT started elsewhere: {why}"))?;
    } else {
        // With two nodes, the failed one must be fenced first.
        let limit = if found.standby_fenced.is_some() { " plus the time of the fence script" } else { " at most" };
        row("power loss: started elsewhere after", seconds(found.takeover, limit))?;
        let killed = seconds(found.after_killed_daemon, &format!("{limit} (unless it is started again)"));
        row("killed daemon: started elsewhere after", killed)?;
        let fence = if found.standby_fenced.is_some() { limit } else { "" };
        let longest = seconds(found.longest_interruption, &format!("{fence} (if start takes its whole timeout)"));
        row("longest interruption", longest)?;
    }
    if nodes > 1 {
        row("a network blackout stops nothing up to", seconds(found.tolerated_blackout, ""))?;
    }
    if let Some(after) = found.standby_fenced {
        row("a silent standby is fenced after", seconds(after, " at the earliest"))?;
    }
    let may_fail = if found.may_fail == 0 { "none".to_string() } else { format!("any {}", found.may_fail) };
    // With two nodes, the survivor fences the other and does not need its vote.
    let needed = if nodes == 2 && found.may_fail > 0 { String::new() } else { format!("{} needed, ", found.needed) };
    let suffix = nodes::may_fail_suffix(found.may_fail, now);
    row("nodes", format!("{nodes} ({list}); {needed}{may_fail} may fail{suffix}"))?;
    row("may run it", found.eligible_nodes.join(" "))?;
    row(
        "watchdogs",
        if found.witnesses.is_empty() { "none by role_on_start".into() } else { found.witnesses.join(" ") },
    )
}

fn json_of(name: &str, found: &Forecast, now: Option<&u32>, probes: Value) -> Value {
    json!({
        "name": name,
        "detection_seconds": found.detection.as_secs_f64(),
        "takeover_after_power_loss_seconds": found.takeover.as_secs_f64(),
        "takeover_after_killed_daemon_seconds": found.after_killed_daemon.as_secs_f64(),
        "longest_interruption_seconds": found.longest_interruption.as_secs_f64(),
        "tolerated_blackout_seconds": found.tolerated_blackout.as_secs_f64(),
        "nodes": found.nodes,
        "votes_needed": found.needed,
        "nodes_that_may_fail": found.may_fail,
        "nodes_that_may_fail_now": now,
        "not_started_elsewhere": found.why_no_failover,
        "may_run": found.eligible_nodes,
        "watchdogs": found.witnesses,
        "probes": probes,
        "warnings": found.warnings,
    })
}
