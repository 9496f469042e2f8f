//! `hastmonctl apply` and `reload --dry-run`: has the configuration validated, shows its effects, and asks.

mod commit;
mod give_back;
mod guards;
mod nodes;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked, json_of};
use hastmon_cluster::rollout::sequence::{Apply, Trial};
use hastmon_cluster::rollout::{Standings, plan, replacement_faults};
use hastmon_cluster::verdict::of_added;
use hastmon_core::config::Config;
use hastmon_core::preview::Preview;
use hastmon_core::types::Role;
use hastmon_host::cluster::apply::{Report, Step, files, request};
use hastmon_host::config_file::ConfigSource;
use hastmon_host::config_file::install::{Installation, UNDONE};
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::os::file::open_own;
use hastmon_host::os::{log as log_sink, sysexits};
use hastmon_sys::random;
use rustix::fs::{FlockOperation, OFlags, flock};

use self::give_back::GiveBack;
use self::nodes::{Nodes, TIMEOUT};
use self::summary::Outcome;
use super::check::encryption;
use super::client::{ControlError, about, call, confirm, control_in_use, done, print};
use super::forward::detail_of;
use super::left_behind::Search;
use super::setup::key::KeyFile;
use super::unlogged;
use crate::cli::{ApplyArgs, CtlArgs};

const AT_ONCE: &str = "warning: with --at-once, all servers restart together, and a change that fails is not undone\n";
const ALREADY_UNDONE: &str =
    "the last apply has been undone already, and the configuration from before it is in effect";
const DRY_RUN: &str = "This was a dry run: nothing was changed.\n";

/// The choices that only `setup --deploy` can make.
#[derive(Clone, Copy, Default)]
pub(crate) struct DeployOptions {
    /// Do not wait for added resources. Their standbys must first give up their files, and `setup` then waits itself.
    pub(crate) skips_wait_for_added: bool,
    /// A rollback gives an adopted service back even to a host that does not run it now, because it has never worked.
    pub(crate) always_gives_back: bool,
}

/// How an `apply` has ended. The details are printed already.
#[derive(Clone, Copy)]
pub(crate) enum Applied {
    /// All nodes have the configuration, or have accepted it in a dry run.
    Everywhere,
    /// The same, but some nodes were not reached.
    Partly,
    /// The configuration was refused, and nothing was changed.
    Refused,
    /// The operator has not agreed.
    Declined,
    /// The change has failed, or an added resource does not work.
    Failed,
}

impl Applied {
    const fn exit_code(self) -> u8 {
        match self {
            Self::Everywhere => sysexits::OK,
            Self::Partly => sysexits::TEMPFAIL,
            Self::Refused => sysexits::CONFIG,
            Self::Declined => sysexits::USAGE,
            Self::Failed => sysexits::REFUSED,
        }
    }
}

/// Runs `hastmonctl reload --dry-run`.
pub(super) fn preview_reload(args: &CtlArgs) -> Result<u8, ControlError> {
    match checked(call(&control_in_use(args)?, None, &request(Step::Validate { salt: 0 }, None), TIMEOUT)?) {
        Ok(reply) => done(&(summary::text(&[("this node", json_of(&reply)?)].into(), true) + DRY_RUN)),
        Err(why) => Ok(refuse(&[why.to_string()]).exit_code()),
    }
}

/// Runs `hastmonctl apply`.
pub(super) fn apply(args: &CtlArgs, options: &ApplyArgs) -> Result<u8, ControlError> {
    if options.make_key {
        let key = KeyFile::beside(ConfigSource::new(&args.common)?.path())?;
        return key.write().and_then(|()| done(&key.line()));
    }
    run(args, options, DeployOptions::default()).map(Applied::exit_code)
}

/// Validates the configuration on all nodes, shows its effects, and puts it into effect.
pub(crate) fn run(args: &CtlArgs, options: &ApplyArgs, deploy: DeployOptions) -> Result<Applied, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let (config, files) = load(args, options.rollback)?;
    let control = control_in_use(args)?;
    let nodes = match guards::keys(source.path(), &config) {
        Ok(keys) => Nodes::of(&control, &config, &files, keys),
        Err(why) => return refuse_change(options, &Validation::default(), &[why]),
    };
    let mut found = validate(&nodes, &files)?;
    if !options.dry_run
        && !options.at_once
        && commit::await_undo(&nodes, &Vec::from_iter(found.reports.keys().copied()))
    {
        found = validate(&nodes, &files)?;
    }
    found.run_guards(&nodes, options, &source.as_if(&files));
    found.faults.extend(encryption::new_exposures(&config, &control));
    let Validation { reports, absent, faults } = &found;
    let plan = match if faults.is_empty() { plan(nodes.me, &found.previews(), absent) } else { Err(faults.clone()) } {
        Ok(plan) => plan,
        Err(faults) => return refuse_change(options, &found, &faults),
    };
    let reached = reports.keys().copied().collect::<Vec<_>>().join(", ");
    let standings = commit::look(&nodes, &plan.order);
    let is_idle = options.restart.is_empty() && standings.values().all(|of| !of.phase.is_open());
    if is_idle && reports.values().all(|report| report.is_current && report.preview.is_same) {
        let what = if options.rollback { ALREADY_UNDONE } else { "the configuration is already in effect" };
        let text = format!("Nothing to do: {what} on {reached}.\n");
        print(&if options.json { summary::json(reports, absent, Outcome::Unchanged(&text)) } else { text })?;
        return Ok(report_absent(absent));
    }
    let (id, wait) = (random::number().map_err(io::Error::other)?, options.wait.unwrap_or_default());
    let restarts: Vec<String> = reports.values().flat_map(|of| &of.restarts).chain(&options.restart).cloned().collect();
    let trial = Trial::new(id, nodes.identity, nodes.me, &plan, reports, wait, &restarts);
    let method = match trial.forecast(&standings) {
        _ if options.at_once => AT_ONCE.to_string(),
        Ok(moves) => moves + "If a healthy resource fails or the nodes lose contact, the change is undone.\n",
        Err(why) => return refuse_change(options, &found, &[why]),
    };
    let give_back = GiveBack::plan(options, deploy.always_gives_back, reports, absent);
    let effects = summary::text(reports, options.restart.is_empty()) + &give_back.notes;
    let text = effects + &method + &notes(&config, &nodes, reports, absent);
    print(&if options.json { summary::json(reports, absent, Outcome::Changes(&text)) } else { text })?;
    for name in trial.interrupted(&standings) {
        unlogged::warn(&name, detail_of(&control, &name).as_ref());
    }
    if options.dry_run {
        return print(if options.json { "" } else { DRY_RUN }).map(|()| report_absent(absent));
    }
    if !options.yes && !confirm("", "you want these changes", &format!("apply this on {reached}"))? {
        return Ok(Applied::Declined);
    }
    let (_lock, added) = (lock(&control)?, trial.added(&standings));
    let apply = Apply::new(nodes.me, &plan, reports, options.rollback);
    let apply = if options.at_once { apply } else { apply.with_trial(trial) };
    let changes_nodes = reports.values().any(|report| report.preview.nodes.len() != nodes.names().len());
    if let Err(why) = commit::run(apply, &nodes, &plan.order, &files, changes_nodes) {
        log_sink::report(&format!("{why}{}", saved_edits(&control, &files).unwrap_or_default()));
        return Ok(Applied::Failed);
    }
    print(&format!("The configuration is in effect on {reached}. To see the result: hastmonctl cluster\n"))?;
    give_back.run(&nodes, &plan.order)?;
    // A first start may need the nodes that are absent.
    let works = !absent.is_empty()
        || deploy.skips_wait_for_added
        || await_added(&config, &added, wait, || commit::look(&nodes, &plan.order));
    Ok(if works { report_absent(absent) } else { Applied::Failed })
}

/// Waits for the resources that the change has added, and reports each. Returns whether all of them work.
fn await_added(config: &Config, added: &BTreeSet<String>, wait: Duration, look: impl Fn() -> Standings) -> bool {
    let starts_by_itself =
        |name: &&String| config.resource(name).is_none_or(|it| it.auto_takeover || it.role_on_start == Role::Primary);
    let (mut all, mut works) = (Standings::new(), true);
    for name in added.iter().filter(starts_by_itself) {
        // One look serves all resources that were running by then.
        let mut is_first = !all.is_empty();
        let verdict = super::verdict::wait(name, wait, || {
            if !std::mem::take(&mut is_first) {
                all = look();
            }
            of_added(name, &all)
        });
        if let Err(why) = verdict {
            log::error!("the new resource {name} does not work: {why}. Next: hastmonctl explain {name}");
            works = false;
        }
    }
    works
}

/// The configuration to apply, as resolved for this node, and its files.
fn load(args: &CtlArgs, is_rollback: bool) -> Result<(Config, Snapshot), ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let found = if is_rollback {
        let reply = checked(call(&control_in_use(args)?, None, &request(Step::Previous, None), TIMEOUT)?)?;
        let previous = files(&reply).unwrap_or_default();
        Installation::new(source.current_path(), &previous).map_err(ControlError::Refused)?.1
    } else {
        source.files()?
    };
    Ok((source.parse(&found)?.0, Snapshot::of(&found)))
}

/// The answers of all nodes.
#[derive(Default)]
struct Validation<'a> {
    reports: BTreeMap<&'a str, Report>,
    absent: Vec<&'a str>,
    faults: Vec<String>,
}

impl Validation<'_> {
    fn previews(&self) -> BTreeMap<&str, &Preview> {
        self.reports.iter().map(|(node, report)| (*node, &report.preview)).collect()
    }

    /// Adds the faults and warnings that no single node can find. `new` reads the new files.
    fn run_guards(&mut self, nodes: &Nodes<'_>, options: &ApplyArgs, new: &ConfigSource) {
        self.faults.extend(guards::lost_update(nodes.me, nodes.identity, options.overwrite, &mut self.reports));
        guards::warn_of_missing_directories(&mut self.reports);
        let replaced = replacement_faults(&self.previews(), &options.host_is_off);
        self.faults.extend(replaced);
        for node in self.absent.iter().filter(|node| options.host_is_off.iter().all(|off| off != **node)) {
            self.faults.extend(self.reports.get(nodes.me).and_then(|own| guards::unseen_services(new, own, node)));
        }
    }
}

fn validate<'a>(nodes: &'a Nodes<'_>, files: &Snapshot) -> Result<Validation<'a>, ControlError> {
    let salt = random::number().map_err(io::Error::other)?;
    let mut found = Validation::default();
    for (node, reply) in nodes.each(&nodes.names(), Step::Validate { salt }, Some(files)) {
        match reply.and_then(|reply| json_of(&reply)) {
            Ok(report) => _ = found.reports.insert(node, report),
            Err(error @ CallError::Unreachable(_)) if node == nodes.me => return Err(error.into()),
            Err(CallError::Unreachable(why)) => {
                log::warn!("{why}");
                found.absent.push(node);
            }
            Err(error) => found.faults.push(error.to_string()),
        }
    }
    Ok(found)
}

/// The consequences that leave work for the operator.
fn notes(config: &Config, nodes: &Nodes<'_>, reports: &BTreeMap<&str, Report>, absent: &[&str]) -> String {
    let (names, previews) = (nodes.names(), || reports.values().map(|report| &report.preview));
    let before: BTreeSet<&str> = previews().flat_map(|preview| &preview.nodes).map(String::as_str).collect();
    let removed = before.into_iter().filter(|node| !names.contains(node));
    let mut text: String =
        removed.map(|node| format!("{node} will leave the cluster: stop hastmon there afterwards.\n")).collect();
    if !absent.is_empty() && previews().any(|preview| preview.changes_secret) {
        text.extend(["warning: the old secret stays valid until it is changed on ", &absent.join(", "), "\n"]);
    }
    for resource in config.resources.iter().filter(|resource| resource.exec.has_stack()) {
        let left = Search::begin(resource, resource.own_name(&config.node), &config.resources).file_warnings();
        text.extend(left.iter().map(|warning| format!("warning: {warning}\n")));
    }
    if !config.remote_apply && names.len() > 1 {
        text += "warning: without `remote_apply on`, a node accepts no further apply or rollback from another node\n";
    }
    text
}

/// A line with the place of the operator's files, if an undo has replaced them.
fn saved_edits(control: &Path, files: &Snapshot) -> Option<String> {
    let path = Path::new(&about(control)?.statedir).join(UNDONE);
    let is_saved = *hastmon_host::config_file::text_file::read(&path).ok()? == files.text();
    is_saved.then(|| format!("\nYour edited files are saved in {}", path.display()))
}

fn refuse_change(options: &ApplyArgs, found: &Validation<'_>, faults: &[String]) -> Result<Applied, ControlError> {
    if options.json {
        print(&summary::json(&found.reports, &found.absent, Outcome::Refused(faults)))?;
    }
    Ok(refuse(faults))
}

fn refuse(faults: &[String]) -> Applied {
    log_sink::report(&format!("{}\nNothing was changed.", faults.join("\n").trim_end()));
    Applied::Refused
}

/// Names the nodes that were not reached.
fn report_absent(absent: &[&str]) -> Applied {
    for node in absent {
        log::warn!("{node} was not reached and may be out of date. When it is back, run hastmonctl apply here again");
    }
    if absent.is_empty() { Applied::Everywhere } else { Applied::Partly }
}

/// Excludes other runs on this node until the file is closed.
fn lock(control: &Path) -> Result<File, ControlError> {
    let mut path = control.to_owned();
    path.as_mut_os_string().push("~apply");
    let file = open_own(&path, OFlags::RDWR | OFlags::CREATE);
    let file = file.map_err(|error| ControlError::Write { path, source: error.into() })?;
    let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
    locked.map_err(|_| ControlError::Refused("another apply is running on this node. Nothing was changed.".into()))?;
    Ok(file)
}
