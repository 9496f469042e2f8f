//! `hastmonctl deploy-step`: carries out one request of `setup --deploy` on this host, as root. Each can be repeated.

use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_cluster::view::{ClusterView, Health, ResourceView, Severity};
use hastmon_core::config::{Config, Part, WITNESS_STATE_DIRECTORY};
use hastmon_core::replication::{CopyDetail, ReplicaCommand};
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::{self, ALL_RESOURCES};
use hastmon_host::cli::CommonArgs;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::install::{self, Installation};
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, LoadError, secret_file, text_file};
use hastmon_host::helper::parts::named;
use hastmon_host::os::clock;
use hastmon_host::plugin_of;
use hastmon_part::adoption;
use hastmon_sys::files::{Replace, replace_file};
use rustix::stdio::dup2_stdout;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::examine::{examine, is_installed, parts};
use super::protocol::{Outcome, Reply, Request, Step, Stored, VERSION};
use super::ssh::INSTALLED;
use super::steadiness::{Look, Steadiness};
use crate::apply::{Applied, DeployOptions};
use crate::cli::{ApplyArgs, CtlArgs};
use crate::client::{self, ControlError, done};
use crate::left_behind::{Search, compare_hosts};
use crate::waiting::progress::Work;
use crate::waiting::{self, Wait};
use crate::{check, cluster, forward};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The nodes learn of a change within a few heartbeats, and disagree until then. A warning that outlasts this time
/// beside ready standbys concerns something else.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// A service that has had its primary for this many seconds need not prove again that it stays up.
const ESTABLISHED_SECONDS: f64 = 120.0;

pub(crate) fn deploy_step(args: &CtlArgs) -> Result<u8, ControlError> {
    let mut line = Zeroizing::new(String::new());
    io::stdin().read_line(&mut line)?;
    // The parser's message could quote a secret.
    let request = serde_json::from_str(&line).map_err(|_| "the request is not of setup --deploy".to_string());
    let reply = Reply { version: VERSION.to_string(), result: request.and_then(|request| carry_out(args, request)) };
    done(&Zeroizing::new(format!("\n{}\n", serde_json::to_string(&reply).map_err(io::Error::other)?)))
}

fn carry_out(args: &CtlArgs, Request { node, step }: Request) -> Result<Value, String> {
    Ok(match step {
        Step::Read => json!(read(&source(&node, None)?)?),
        Step::Examine(files) => {
            let Target { source, config, files } = Target::new(&node, &files)?;
            json!(examine(&source, &config, &files)?)
        }
        Step::WriteTokens(tokens) => {
            json!(tokens.iter().try_for_each(|(path, text)| write_token(path.as_ref(), text))?)
        }
        Step::Prepare { files, key, disable, set_aside } => {
            json!(Target::new(&node, &files)?.prepare(key.as_deref(), &disable, &set_aside)?)
        }
        Step::Start { files, stop } => json!(Target::new(&node, &files)?.start(&stop)?),
        Step::Withdraw(files) => json!(systemctl(&["disable", "--now", &Target::new(&node, &files)?.unit()])?),
        Step::Restore { files, enable, start, running } => {
            json!(Target::new(&node, &files)?.restore(&enable, &start, &running)?)
        }
        Step::SetAside { files, directories } => json!(Target::new(&node, &files)?.set_aside(&directories)?),
        Step::Forget { files, was_new } => json!(Target::new(&node, &files)?.forget(was_new)?),
        Step::Apply { files, off } => json!(Target::new(&node, &files)?.apply(args, off)?),
        Step::RollBack { has_database } => json!(roll_back(args, has_database)?),
        Step::YieldFiles(names) => json!(names.iter().try_for_each(|name| yield_files(&node, name))?),
        Step::Run(arguments) => json!(run(&node, &arguments)?),
        Step::Await(limit) => {
            waiting::relay();
            json!(await_failover(&source(&node, None)?, limit)?)
        }
    })
}

fn source(node: &str, config: Option<PathBuf>) -> Result<ConfigSource, String> {
    ConfigSource::new(&CommonArgs { config, debug: 0, node: Some(node.to_string()) }).map_err(describe)
}

/// The configuration of a node in these files, if they are valid.
pub(super) fn load(node: &str, files: &str) -> Option<Config> {
    Target::new(node, files).ok().map(|target| target.config)
}

fn describe(error: LoadError) -> String {
    if let LoadError::Invalid { report, .. } = error { report } else { error.to_string() }
}

fn read(source: &ConfigSource) -> Result<Stored, String> {
    let files = match source.files() {
        Err(LoadError::Missing { .. }) => None,
        found => Some(Zeroizing::new(Snapshot::of(&found.map_err(describe)?).text().to_string())),
    };
    let key = Some(ApplyKey::path(source.path())).filter(|path| path.exists());
    let sockets = source.control_sockets().unwrap_or_default();
    Ok(Stored {
        files,
        key: key.as_deref().map(secret_file::read_line).transpose()?,
        runs: sockets.iter().any(|socket| client::about(Path::new(socket)).is_some()),
        is_installed: is_installed(),
    })
}

/// The new configuration, and its place on this host.
struct Target {
    source: ConfigSource,
    config: Config,
    files: Snapshot,
}

impl Target {
    fn new(node: &str, files: &str) -> Result<Self, String> {
        let (usual, files) = (source(node, None)?, Snapshot::from_text(files));
        let (config, _) = usual.as_if(&files).read().map_err(describe)?;
        let place = |name| Path::new(WITNESS_STATE_DIRECTORY).join(name).join("hastmon.conf");
        Ok(Self { source: source(node, config.witness_instance.as_ref().map(place))?, config, files })
    }

    /// Writes the files, and returns the previous ones.
    fn write(&self, files: &Snapshot) -> Result<Snapshot, String> {
        let (installation, _) = Installation::new(self.source.path(), files)?;
        let previous = installation.on_disk();
        installation.write().map(|()| previous)
    }

    /// Saves the present files if the new ones differ, because they may hold edits that exist nowhere else.
    fn back_up(&self) -> Result<(), String> {
        let old = self.source.files().ok().map(|old| Snapshot::of(&old)).filter(|old| *old != self.files);
        old.map_or(Ok(()), |old| install::save(&self.source.path().with_extension("conf.hastmon-old"), &old))
    }

    fn prepare(&self, key: Option<&String>, disable: &[String], set_aside: &[String]) -> Result<(), String> {
        // The key comes first, so that a later run never finds a configuration without it.
        let path = ApplyKey::path(self.source.path());
        if let Some(key) = key.filter(|key| !secret_file::read_line(&path).is_ok_and(|old| *old == **key)) {
            let line = Zeroizing::new([key, "\n"].concat());
            let directory = path.parent().map_or(Ok(()), std::fs::create_dir_all);
            let written = directory
                .and_then(|()| replace_file(&path, &*line, Replace { backup: path.exists(), ..Replace::DURABLE }));
            written.map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        self.back_up()?;
        self.write(&self.files)?;
        disable.iter().try_for_each(|unit| systemctl(&["disable", "--", unit]))?;
        self.set_aside(set_aside)?;
        let (errors, _) = check::check(&self.source, None, false).map_err(describe)?.1.errors_and_remarks();
        if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
    }

    fn set_aside(&self, directories: &[String]) -> Result<(), String> {
        for part in self.config.resources.iter().flat_map(parts) {
            if let Part::Replicated { path, .. } = part
                && directories.contains(path)
                && let Some(plugin) = plugin_of(part)
            {
                plugin.set_unused_aside()?;
            }
        }
        Ok(())
    }

    /// The daemon's unit.
    fn unit(&self) -> String {
        let instance = self.config.witness_instance.as_ref();
        instance.map_or_else(|| "hastmon".to_string(), |name| format!("hastmon-witness@{name}"))
    }

    fn start(&self, stop: &[String]) -> Result<(), String> {
        stop.iter().try_for_each(|unit| systemctl(&["stop", "--", unit]))?;
        let unit = self.unit();
        systemctl(&["enable", "--now", &unit]).map_err(|why| format!("{why}\nFor the reason: journalctl -u {unit}"))
    }

    fn restore(&self, enable: &[String], start: &[String], running: &[String]) -> Result<(), String> {
        for resource in &self.config.resources {
            let node = resource.own_name(&self.config.node);
            let stacks: Vec<Part> =
                parts(resource).iter().filter(|part| matches!(part, Part::Compose(_))).cloned().collect();
            for stack in named(&stacks, node, std::slice::from_ref(&resource.name))?
                .iter()
                .filter(|it| running.contains(&it.name))
            {
                stack.tell(stack.part.adoption().map_or(Ok(()), adoption::Adoption::undo_adoption))?;
            }
            for part in parts(resource) {
                let Part::Unit(unit) = part.plain() else { continue };
                if !enable.contains(unit) && !start.contains(unit) {
                    continue;
                }
                // This removes the daemon's guard, and enables the unit.
                for named in named(std::slice::from_ref(part), node, std::slice::from_ref(&resource.name))? {
                    adoption::give_back(&*named.part)?;
                }
                if !enable.contains(unit) {
                    systemctl(&["disable", "--", unit])?;
                }
            }
        }
        start.iter().try_for_each(|unit| systemctl(&["start", "--", unit]))
    }

    /// The next run must find a new host, and no record of failed starts.
    fn forget(&self, was_new: bool) -> Result<(), String> {
        let (path, statedir) = (self.source.path(), &self.config.statedir);
        let aside = format!("{statedir}.failed-{}", jiff::Timestamp::now().as_second());
        std::fs::rename(statedir, aside).map_err(|error| format!("cannot rename {statedir}: {error}"))?;
        let renamed = if was_new { std::fs::rename(path, path.with_extension("conf.failed")) } else { Ok(()) };
        renamed.map_err(|error| format!("cannot rename {}: {error}", path.display()))
    }

    fn apply(&self, args: &CtlArgs, host_is_off: Vec<String>) -> Result<(), String> {
        self.back_up()?;
        let previous = self.write(&self.files)?;
        let options = ApplyArgs { yes: true, host_is_off, ..ApplyArgs::default() };
        let deploy = DeployOptions { skips_wait_for_added: true, always_gives_back: false };
        // A refused file must not take effect at the next restart.
        match run_apply(args, &options, deploy) {
            Ok(Applied::Everywhere) => Ok(()),
            Ok(Applied::Partly) => Err("apply has not reached all nodes".into()),
            Ok(Applied::Declined | Applied::Failed) => Err("apply has failed".into()),
            Ok(Applied::Refused) => self.write(&previous).and(Err("apply was refused".into())),
            Err(ControlError::Load(error)) => self.write(&previous).and(Err(describe(error))),
            Err(error) => Err(format!("apply has failed: {error}")),
        }
    }
}

fn roll_back(args: &CtlArgs, has_database: bool) -> Result<(), String> {
    let options = ApplyArgs { yes: true, rollback: true, ..ApplyArgs::default() };
    let deploy = DeployOptions { skips_wait_for_added: !has_database, always_gives_back: !has_database };
    match run_apply(args, &options, deploy) {
        Ok(Applied::Everywhere) => Ok(()),
        Ok(Applied::Partly) => Err("the rollback has not reached all nodes".into()),
        Ok(Applied::Refused | Applied::Declined | Applied::Failed) => Err("the rollback has failed".into()),
        Err(ControlError::Load(error)) => Err(format!("the rollback has failed: {}", describe(error))),
        Err(error) => Err(format!("the rollback has failed: {error}")),
    }
}

/// Runs `apply` with its output on the standard error, which the operator sees. The standard output carries the reply.
fn run_apply(args: &CtlArgs, options: &ApplyArgs, deploy: DeployOptions) -> Result<Applied, ControlError> {
    let reply = io::stdout().as_fd().try_clone_to_owned()?;
    dup2_stdout(io::stderr()).map_err(io::Error::from)?;
    let applied = crate::apply::run(args, options, deploy);
    let _ = io::stdout().flush();
    dup2_stdout(reply).map_err(io::Error::from)?;
    applied
}

fn yield_files(node: &str, resource: &str) -> Result<(), String> {
    let control = PathBuf::from(source(node, None)?.read().map_err(describe)?.0.control);
    let request = request::Request::Replica { resource: resource.into(), command: ReplicaCommand::YieldFiles };
    let reply =
        client::query_within(&control, &request, PauseReply::decode, None).map_err(|error| error.to_string())?;
    reply.entries.into_iter().find_map(Result::err).map_or(Ok(()), Err)
}

fn write_token(path: &Path, text: &str) -> Result<(), String> {
    let written = path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| text_file::create(path, text));
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

fn run(node: &str, arguments: &[String]) -> Result<(), String> {
    let ran = Command::new(INSTALLED).args(["-n", node]).args(arguments).output();
    let ran = ran.map_err(|error| format!("cannot run {INSTALLED}: {error}"))?;
    if ran.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ran.stderr).trim_end().to_owned()) }
}

fn systemctl(arguments: &[&str]) -> Result<(), String> {
    let why = match hastmon_sys::systemctl::run(arguments, None) {
        Ok(ran) if ran.succeeded() => return Ok(()),
        Ok(ran) => ran.errors,
        Err(error) => error.to_string(),
    };
    Err(format!("systemctl {}: {}", arguments.join(" "), why.trim_end()))
}

/// Whether all nodes are up with one configuration, and each resource runs and could fail over to every standby.
fn is_ready(view: &ClusterView) -> bool {
    let is_covered = |resource: &ResourceView| {
        resource.health == Health::Healthy
            && (resource.takeover_node.is_some() || resource.manual_takeover_node.is_some())
            && !resource.standbys.is_empty()
            && resource.standbys.iter().all(|standby| standby.ready)
    };
    view.nodes.iter().all(|node| node.up && node.same_configuration == Some(true))
        && !view.resources.is_empty()
        && view.resources.iter().all(is_covered)
}

/// The copies of the data of all resources.
fn work(control: &Path) -> Option<Work> {
    let entries = client::status(control, &[ALL_RESOURCES.to_owned()]).ok()?;
    entries.iter().find_map(|entry| Work::of(&entry.resource, entry.outcome.as_ref().ok()?.detail.as_ref()?))
}

fn copies(control: &Path) -> Vec<CopyDetail> {
    let entries = client::status(control, &[ALL_RESOURCES.to_owned()]).unwrap_or_default();
    let replicated = entries.into_iter().filter_map(|entry| entry.outcome.ok()?.detail?.replication);
    replicated.flat_map(|replication| replication.copies.into_iter().chain(replication.files)).collect()
}

/// Asks all nodes, because only a primary knows of its failures.
fn look(control: &Path, view: &ClusterView) -> Look {
    let status = |node: &str| match node == view.node {
        true => client::status(control, &[ALL_RESOURCES.to_owned()]),
        false => forward::status_on(control, node, ALL_RESOURCES),
    };
    let entries = view.nodes.iter().filter(|node| node.up).flat_map(|node| status(&node.name).unwrap_or_default());
    if entries.filter_map(|entry| entry.outcome.ok()?.detail).any(|it| it.is_retrying || it.is_unsteady) {
        Look::Failing
    } else if view.resources.iter().any(|resource| resource.health != Health::Healthy) {
        Look::Waiting
    } else if view.resources.iter().all(|resource| resource.running_seconds > Some(ESTABLISHED_SECONDS)) {
        Look::Established
    } else {
        Look::Running
    }
}

/// Waits until a failover would work, or until waiting is useless. Returns the last view and whether it is ready.
fn await_readiness(control: &Path, limit: Duration, services: &mut Steadiness) -> Result<(ClusterView, bool), String> {
    let (began, wait) = (clock::now(), Wait::new("the cluster is starting"));
    let (mut ready_since, mut stuck_since) = (None, None);
    loop {
        let (view, waited) = (cluster::fetch(control), clock::now().since(began));
        services.note(waited, view.as_ref().map_or(Look::Waiting, |view| look(control, view)));
        let copies = copies(control);
        let has_passed = copies.iter().all(|copy| copy.findings.is_empty() && !copy.is_pending);
        ready_since = (has_passed && view.as_ref().is_ok_and(is_ready)).then(|| ready_since.unwrap_or(waited));
        // Waiting longer is useless for a failed check, and for a copy that needs a command, as a new DRBD device does.
        let needs_operator = copies.iter().any(|copy| copy.needs_operator || !copy.findings.is_empty());
        stuck_since = needs_operator.then(|| stuck_since.unwrap_or(waited));
        let is_clean = view.as_ref().is_ok_and(|view| view.level == Severity::Ok);
        let is_over = ready_since.is_some_and(|since| is_clean || waited >= since + SETTLE_TIME)
            && services.is_steady(waited)
            || waited >= limit
            || services.is_hopeless(waited)
            || stuck_since.is_some_and(|since| waited >= since + SETTLE_TIME);
        if is_over && !services.is_pending(waited) {
            return Ok((view.map_err(|error| error.to_string())?, ready_since.is_some() && services.is_steady(waited)));
        }
        match (work(control), view) {
            (Some(work), _) => wait.show(waiting::Look::Work(work)),
            (None, Ok(_)) if is_clean && services.is_pending(waited) => {
                wait.set("watching whether the service stays up".into())
            }
            (None, Ok(view)) => wait.set(view.summary),
            (None, Err(error)) => wait.set(error.to_string()),
        }
        crate::sleep(POLL_INTERVAL);
    }
}

fn await_failover(source: &ConfigSource, limit: Duration) -> Result<Outcome, String> {
    let config = source.read().map_err(describe)?.0;
    let control = PathBuf::from(&config.control);
    let mut services = Steadiness::default();
    let (view, is_ready) = await_readiness(&control, limit, &mut services)?;
    let mut lines: Vec<String> = cluster::lines(&view).into_iter().map(|(_, line)| line).collect();
    let is_well = |resource: &&ResourceView| {
        resource.health == Health::Healthy
            && (resource.takeover_node.is_some() || resource.manual_takeover_node.is_some())
            && resource.standbys.iter().all(|it| it.ready)
    };
    for resource in view.resources.iter().filter(|resource| !is_ready && (services.is_broken() || !is_well(resource))) {
        let standbys = resource.standbys.iter().filter(|standby| !standby.ready).map(|standby| standby.text.clone());
        let sentences = forward::explain(&control, &resource.name, true).unwrap_or_default();
        let why = crate::view::sentences(&sentences, &jiff::tz::TimeZone::UTC);
        lines.push(format!("\n{}:", resource.name));
        lines.extend(resource.no_takeover.clone().into_iter().chain(standbys).chain([why]));
    }
    let is_manual = view.resources.iter().any(|resource| resource.manual_takeover_node.is_some());
    let mut searches: Vec<_> =
        config.resources.iter().map(|it| Search::begin(it, it.own_name(&config.node), &config.resources)).collect();
    compare_hosts(&mut searches, &control);
    Ok(Outcome {
        is_ready,
        is_broken: services.is_broken(),
        down: view.resources.iter().filter(|it| it.health == Health::Down).map(|it| it.name.clone()).collect(),
        is_manual,
        left_behind: searches.iter().flat_map(Search::file_warnings).collect(),
        is_incomplete: searches.iter().any(Search::has_entries),
        coverage: searches.iter().map(Search::coverage).collect(),
        text: lines.join("\n").trim_end().to_string() + "\n",
    })
}
