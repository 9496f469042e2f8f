//! Runs the hastmonctl commands. Most query the daemon over its control socket and print the reply in the format of
//! hastmon 0.3.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hastmon_core::types::{ErrorCode, Role, State};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::reply::{Entry, PauseReply, ReloadReply, Reply, ResourceStatus, RoleReply, WorkerStatus};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::cluster::history::HistoryQuery;
use hastmon_host::config_file::{ConfigSource, LoadError, options};
use hastmon_host::history::reader::EventFilter;
use hastmon_host::history::show::{ShowOptions, show};
use hastmon_host::history::since;
use hastmon_host::os::{clock, log as log_sink, sysexits};

use crate::cli::{self, CtlArgs, CtlCommand, NameKind, Shell};
use crate::client::{self, ControlError, confirm, control_in_use, done, operator, print, query, query_within, status};
use crate::explain::explain;
use crate::replies::{exit_code_of, no_resource, show_pause_reply, show_role_reply, show_status_reply};
use crate::setup::deploy;
use crate::too_old::{status_and_version, with_version_checked};
use crate::waiting::{self, Wait};
use crate::watch::WatchOptions;
use crate::{cluster, images, man, named_node, operate, probe, replication, shorten, view};

/// The reply timeout for a reload. The daemon reads its configuration and checks the new parts, and both may hang.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait for a new primary to begin starting a resource before reporting why it has not.
const START_WAIT: Duration = Duration::from_secs(2);
/// The polling interval while waiting for a start.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of resources whose new role or reason for waiting is printed. It is usually the same for all.
const MAX_REPORTED: usize = 5;

/// The warning shown before a node is forced to be primary without a majority.
const FORCE_WARNING: &str = "\
With --force this node starts the resource without asking whether another one runs it.
Do that only when the other nodes are certainly off: switched off, or cut off from everything that the resource
writes to. A node that merely does not answer may run it, and what two nodes write at once may be lost for good:
when they reconnect, the resource keeps running here and is stopped on the other node.
";

/// The consequences of a forced start.
const FORCED_ADVICE: &str = "\
A restart of hastmon or of this host ends the forcing: nothing runs then until you force it again.
To return to normal, bring the missing nodes back, or replace them with hastmonctl setup --deploy.
";
/// How long to wait for forced resources to run. A slower one is reported as not running yet.
const FORCE_WAIT: Duration = Duration::from_secs(10);

/// Runs hastmonctl and returns the process exit code.
pub fn main(args: &CtlArgs) -> ExitCode {
    log_sink::init(args.common.debug);
    client::OPTIONS.get_or_init(|| options(&args.common));
    let outcome = match named_node::check(args) {
        Ok(()) => run(args),
        Err(error)
            if matches!(
                args.command,
                CtlCommand::Status { probe: true, .. } | CtlCommand::Cluster { probe: true, .. }
            ) =>
        {
            let (line, code) = probe::line(Err(&error.to_string()));
            print(&line).map(|()| code)
        }
        Err(error) => Err(error),
    };
    let code = match outcome {
        Ok(code) => code,
        Err(ControlError::Load(LoadError::Invalid { report, .. })) => {
            log_sink::report(&report);
            sysexits::CONFIG
        }
        Err(error) => {
            log::error!("{error}");
            error.exit_code()
        }
    };
    ExitCode::from(code)
}

fn run(args: &CtlArgs) -> Result<u8, ControlError> {
    match &args.command {
        CtlCommand::Dump { short: true, output } => shorten_file(args, output.as_deref()),
        CtlCommand::Dump { .. } => done(&ConfigSource::new(&args.common)?.load()?.dump()),
        CtlCommand::Setup(wanted) if wanted.deploy.is_wanted => deploy::deploy(&args.common, *wanted.clone()),
        CtlCommand::DeployStep => deploy::step::deploy_step(args),
        CtlCommand::Setup(wanted) => {
            let (text, has_errors) = crate::setup::setup(&args.common, *wanted.clone())?;
            print(&text)?;
            Ok(if has_errors { sysexits::CONFIG } else { sysexits::OK })
        }
        CtlCommand::Role { role, names, force, yes } => set_role(args, *role, names, *force, *yes),
        CtlCommand::Takeover { names, yes } => crate::takeover::takeover(args, names, *yes),
        CtlCommand::Status { names, watch: true, .. } => watch(args, names, None),
        CtlCommand::Status { names, probe: true, .. } => probe(args, names),
        CtlCommand::Status { names, json, .. } => show_resources(args, names, *json),
        CtlCommand::Explain { resource, verbose, json } => explain(&control_in_use(args)?, resource, *verbose, *json),
        CtlCommand::Report { statedir } => crate::report::report(args, statedir.as_deref()),
        CtlCommand::Check { run, json } => check(args, *run, *json),
        CtlCommand::Replica(wanted) => replication::replica(args, wanted),
        CtlCommand::Postgresql(wanted) => crate::postgresql::postgresql(args, wanted),
        CtlCommand::IsPrimary { resource } => crate::is_primary::is_primary(args, resource),
        CtlCommand::Detach { resource, undo: true, .. } => crate::detach::undo(args, resource, &[]),
        CtlCommand::Detach { resource, yes, .. } => crate::detach::detach(args, resource, *yes),
        CtlCommand::RemovalNotice => crate::detach::notice::print_notice(args),
        CtlCommand::StopStandbys => crate::detach::standbys::stop(args),
        CtlCommand::InSync { resource, nodes } => replication::in_sync(args, resource, nodes),
        CtlCommand::TestExec { resource, yes } => crate::test_exec::test_exec(args, resource, *yes),
        CtlCommand::Upgrade { .. } => crate::upgrade::upgrade(args),
        CtlCommand::Leave { for_service } => crate::leave::leave(args, *for_service),
        CtlCommand::Man { page } => {
            let text = man::page(page).unwrap_or_default();
            if man::show(&text)? { Ok(sysexits::OK) } else { done(&text) }
        }
        CtlCommand::Completion { shell } => done(match shell {
            Shell::Bash => include_str!("completion/hastmonctl.bash"),
            Shell::Zsh => include_str!("completion/_hastmonctl"),
            Shell::Fish => include_str!("completion/hastmonctl.fish"),
        }),
        CtlCommand::CompleteNames { of } => complete_names(args, *of),
        CtlCommand::Switchover { yes, resource, to } => switchover(args, resource, to.as_deref(), *yes),
        CtlCommand::Alert { from, .. } => crate::alert::test(&control_in_use(args)?, from.as_deref()),
        CtlCommand::Import(import) => crate::import::import(import),
        CtlCommand::Cluster { probe: true, .. } => probe_cluster(args),
        CtlCommand::Cluster { json, .. } => cluster::cluster(&control_in_use(args)?, *json),
        CtlCommand::Drain { target, for_shutdown, yes } => {
            operate::drain(&control_in_use(args)?, target, *for_shutdown, *yes)
        }
        CtlCommand::Undrain { target } => operate::undrain(&control_in_use(args)?, target),
        CtlCommand::Stop { names, yes } => operate::stop(&control_in_use(args)?, names, *yes),
        CtlCommand::Start { names, yes } => operate::start(&control_in_use(args)?, names, *yes),
        CtlCommand::Restart { resource, part, yes } => {
            operate::restart(&control_in_use(args)?, resource, part.clone(), *yes)
        }
        CtlCommand::Drill(drill) => crate::drill::drill(args, drill),
        CtlCommand::Watch { names, statedir } => watch(args, names, statedir.as_ref()),
        CtlCommand::History(history) => show_history(args, history),
        CtlCommand::Pause { span, names } => {
            let request = Request::Pause { resources: names.clone(), by: operator(), span: *span };
            // No timeout here: the daemon limits its own wait for the other nodes.
            show_pause_reply(&query_within(&control_in_use(args)?, &request, PauseReply::decode, None)?)
        }
        CtlCommand::Resume { names } => {
            let request = Request::Resume { resources: names.clone() };
            show_pause_reply(&query_within(&control_in_use(args)?, &request, PauseReply::decode, None)?)
        }
        CtlCommand::Reload { dry_run: false } => reload(args),
        CtlCommand::Reload { dry_run: true } => crate::apply::preview_reload(args),
        CtlCommand::Apply(options) => crate::apply::apply(args, options),
    }
}

fn check(args: &CtlArgs, run: bool, json: bool) -> Result<u8, ControlError> {
    let (config, mut checked) = crate::check::check(&ConfigSource::new(&args.common)?, args.control.as_deref(), run)?;
    checked.add_cluster_findings(args.control.as_deref().unwrap_or(config.control.as_ref()));
    print(&if json { checked.json() } else { checked.text() })?;
    Ok(if checked.has_errors() { sysexits::CONFIG } else { sysexits::OK })
}

fn shorten_file(args: &CtlArgs, output: Option<&Path>) -> Result<u8, ControlError> {
    let source = ConfigSource::new(&args.common)?;
    let (short, hint) = shorten::shorten(&source.files()?)?;
    match output {
        Some(path) => shorten::write(path, source.path(), &short.with_secrets)?,
        None => print(&short.masked)?,
    }
    hint.into_iter().for_each(|hint| log::warn!("{hint}"));
    let files = source.files()?.with_text(short.with_secrets);
    if let Ok((config, _)) = source.parse(&files)
        && let Err(why) = source.check_secret(&files, &config)
    {
        log::warn!("No daemon accepts the short form yet. {why}");
    }
    Ok(sysexits::OK)
}

/// Runs `hastmonctl role`. `yes`: the operator has already answered its questions.
fn set_role(args: &CtlArgs, role: Role, names: &[String], force: bool, yes: bool) -> Result<u8, ControlError> {
    let action = || format!("start here without a majority: {}", names.join(", "));
    if force {
        eprint!("{}", replication::force_warnings(args, names));
    }
    if force && !yes && !confirm(FORCE_WARNING, "you are sure", &action())? {
        return Ok(sysexits::USAGE);
    }
    let request = Request::SetRole { role, resources: names.to_vec(), force };
    let control = control_in_use(args)?;
    let runs_here = |detail: &StatusDetail| detail.runs_on.as_ref() == Some(&detail.node);
    if role != Role::Primary && !crate::unlogged::may_drop(&control, names, runs_here, yes)? {
        return Ok(sysexits::USAGE);
    }
    let mut orders = Vec::new();
    if role == Role::Primary {
        let me = client::about(&control).map(|about| about.identity.0);
        for name in names.iter().filter(|name| images::last_node(&control, name).is_some_and(|node| Some(node) != me)) {
            if !orders.push_mut(images::Order::new(&control, name, None, None)).upgrade(yes)? {
                return Ok(sysexits::USAGE);
            }
        }
    }
    let reply = query(&control, &request, RoleReply::decode)?;
    let code = show_role_reply(&reply);
    if code == sysexits::OK {
        orders.into_iter().for_each(images::Order::keep);
    }
    report_unknown(&control, &reply);
    // Without --force, only on a terminal: scripts expect no output, and should not be delayed for a message.
    if !force && io::stderr().is_terminal() {
        report_role(&control, role, &reply);
    }
    if code == sysexits::OK && role == Role::Primary && force {
        report_forced(&control, names);
    } else if code == sysexits::OK && role == Role::Primary && io::stderr().is_terminal() {
        report_waiting(&control, names);
    }
    Ok(code)
}

/// Says what the role means for each resource that has got it. The change may still be in progress.
fn report_role(control: &Path, role: Role, reply: &RoleReply) {
    let Reply::Entries(entries) = reply else { return };
    let node = client::about(control).map(|about| about.identity.0);
    let node = node.as_deref().unwrap_or("this node");
    let changed: Vec<_> = entries.iter().filter(|entry| entry.outcome.is_ok()).collect();
    for Entry { resource, .. } in changed.iter().take(MAX_REPORTED) {
        let effect = match role {
            Role::Primary => "is to be primary: it runs the resource once it has the votes".to_owned(),
            Role::Secondary => "is a standby (secondary): it keeps the resource stopped until it takes over".to_owned(),
            Role::Witness => "is a witness (watchdog): it votes, and does not run the resource".to_owned(),
            Role::Init => format!(
                "has the role init: it STOPS the resource, and takes nothing over. To end that: hastmonctl \
                 role standby {resource}"
            ),
        };
        eprintln!("{resource}: {node} {effect}");
    }
    if changed.len() > MAX_REPORTED {
        eprintln!("The same applies to {} more.", changed.len() - MAX_REPORTED);
    }
}

/// Waits briefly for forced resources to run, and reports the state of each. The exit code only says that the role is set.
fn report_forced(control: &Path, names: &[String]) {
    let (until, runs_here) =
        (clock::now() + FORCE_WAIT, |detail: &StatusDetail| detail.runs_on.as_ref() == Some(&detail.node));
    let mut chosen = BTreeSet::new();
    let wait = Wait::new(format!("{}: the forced start has not finished", names.join(", ")));
    let details = loop {
        let entries = status(control, names).unwrap_or_default().into_iter();
        let details: Vec<_> = entries.filter_map(|entry| Some((entry.resource, entry.outcome.ok()?.detail?))).collect();
        let has_result = |(name, detail): &(String, StatusDetail)| {
            // A copy that was waiting for a decision starts only after the other primary has stopped.
            let mut copies = detail.replication.iter().flat_map(|data| &data.copies);
            if copies.any(|copy| copy.node == detail.node && copy.needs_operator) {
                chosen.insert(name.clone());
            }
            let runs = if chosen.contains(name) { runs_here(detail) } else { detail.runs_on.is_some() };
            runs || !detail.script_failures.is_empty()
        };
        // One of two nodes may win a regular lease a moment after its forced start.
        let may_settle = details.iter().any(|(_, detail)| detail.is_forced && detail.continues_alone);
        if (details.iter().all(has_result) && !may_settle) || clock::now() >= until {
            break details;
        }
        crate::sleep(POLL_INTERVAL);
    };
    drop(wait);
    for (name, detail) in &details {
        match &detail.runs_on {
            Some(node) if runs_here(detail) && detail.is_forced => eprintln!("{name}: runs on {node}, forced"),
            Some(node) => eprintln!("{name}: runs on {node}"),
            None => eprintln!("{name}: does NOT RUN yet. More: hastmonctl explain {name}"),
        }
    }
    if details.iter().any(|(_, detail)| detail.is_forced && !detail.continues_alone) {
        eprint!("{FORCED_ADVICE}");
    }
}

/// Waits briefly for the resources to begin starting here, then logs why any have not.
fn report_waiting(control: &Path, names: &[String]) {
    let until = clock::now() + START_WAIT;
    while let Ok(entries) = status(control, names) {
        let waits = |entry: &Entry<ResourceStatus>| {
            let status = entry.outcome.as_ref().ok()?;
            let begins =
                |worker: &WorkerStatus| !matches!(worker.state, State::Stopped | State::Unknown | State::Ready);
            let why = status.detail.as_ref()?.waiting_for.as_deref().map(String::from);
            // A node that may not run the resource stays secondary.
            let is_pending = status.role == Role::Primary || why.is_some();
            (is_pending && !status.worker.as_ref().is_some_and(begins)).then(|| (entry.resource.clone(), why))
        };
        let waiting: Vec<(String, Option<String>)> = entries.iter().filter_map(waits).collect();
        if waiting.is_empty() {
            return;
        }
        if clock::now() >= until {
            for (name, why) in waiting.iter().take(MAX_REPORTED) {
                let why = why.as_deref().unwrap_or("no reason is known yet");
                log::warn!(target: name, "not started yet: {why}. More: hastmonctl explain {name}");
            }
            return;
        }
        crate::sleep(POLL_INTERVAL);
    }
}

fn show_resources(args: &CtlArgs, names: &[String], json: bool) -> Result<u8, ControlError> {
    let request = Request::Status { resources: names.to_vec() };
    let control = control_in_use(args)?;
    let reply = with_version_checked(&control, query(&control, &request, status_and_version)?);
    let code = match &reply {
        Reply::Entries(entries) if json => {
            print(&format!("{:#}\n", hastmon_cluster::view::status::json(entries)))?;
            exit_code_of(entries)
        }
        reply => show_status_reply(reply)?,
    };
    report_unknown(&control, &reply);
    Ok(code)
}

fn probe(args: &CtlArgs, names: &[String]) -> Result<u8, ControlError> {
    let ask =
        |control: PathBuf| Ok(with_version_checked(&control, client::status_now(&control, names, status_and_version)?));
    let entries = client::entries_of(control_in_use(args).and_then(ask));
    let (line, code) = probe::line(entries.as_deref().map_err(String::as_str));
    print(&line)?;
    Ok(code)
}

fn probe_cluster(args: &CtlArgs) -> Result<u8, ControlError> {
    let (line, code) = match control_in_use(args).and_then(|control| Ok(cluster::fetch(&control)?)) {
        Ok(view) => probe::cluster_line(&view),
        Err(error) => probe::line(Err(&error.to_string())),
    };
    print(&line)?;
    Ok(code)
}

/// Logs a readable error for each unknown resource name. The regular output has only the error number, which scripts
/// parse.
fn report_unknown<T>(control: &Path, reply: &Reply<T>) {
    let Reply::Entries(entries) = reply else { return };
    let is_unknown = |entry: &&Entry<T>| matches!(entry.outcome, Err(error) if error == ErrorCode::NoEntry.to_wire());
    let mut unknown = entries.iter().filter(is_unknown).peekable();
    if unknown.peek().is_none() {
        return;
    }
    let known = status(control, &[ALL_RESOURCES.to_string()]).unwrap_or_default();
    for entry in unknown {
        log::error!("{}", no_resource(&entry.resource, known.iter().map(|entry| entry.resource.as_str())));
    }
}

fn complete_names(args: &CtlArgs, of: NameKind) -> Result<u8, ControlError> {
    // Shell completion must not print errors.
    if let Ok((config, _)) = ConfigSource::new(&args.common).and_then(|source| source.read()) {
        let found: BTreeSet<&str> = match of {
            NameKind::Resources => config.resources.iter().map(|resource| resource.name.as_str()).collect(),
            NameKind::Nodes => config.resources.iter().flat_map(|r| r.nodes.iter().map(String::as_str)).collect(),
        };

        print(&found.iter().map(|name| format!("{name}\n")).collect::<String>())?;
    }
    Ok(sysexits::OK)
}

fn reload(args: &CtlArgs) -> Result<u8, ControlError> {
    let (why, advice) =
        match query_within(&control_in_use(args)?, &Request::Reload, ReloadReply::decode, Some(RELOAD_TIMEOUT))? {
            ReloadReply::Done(changes) => {
                return done(&format!("The configuration is in force. Resources: {changes}.\n"));
            }
            ReloadReply::Refused(why) => (why, ""),
            ReloadReply::Faulty(why) => {
                (why, ". Do not restart it before the configuration is fixed: it would not start")
            }
        };
    log_sink::report(&format!("{}\nhastmon keeps its previous configuration{advice}.", why.trim_end()));
    Ok(sysexits::CONFIG)
}

/// The number of past events shown with `-f`.
const FOLLOW_BACKLOG: u64 = 10;

fn show_history(args: &CtlArgs, history: &cli::HistoryArgs) -> Result<u8, ControlError> {
    let now = jiff::ZonedDateTime::now();
    let since = history
        .since
        .as_ref()
        .map(|text| since::parse(text, &now).ok_or_else(|| ControlError::InvalidTime(text.clone())));
    let since_ms = since.transpose()?;
    if since_ms.is_some_and(|ms| i128::from(ms) > i128::from(now.timestamp().as_millisecond())) {
        log::error!("the time of --since is in the future: this host has {}", now.strftime("%F %T %Z"));
        return Ok(sysexits::USAGE);
    }
    let filter = EventFilter { since_ms, resource: history.resource.clone(), level: history.level };
    // Configuration errors are left to other commands to report.
    let config = ConfigSource::new(&args.common).and_then(|source| source.read()).map(|(config, _)| config);
    if let (Some(name), Ok(config)) = (&history.resource, &config)
        && config.resource(name).is_none()
    {
        // Only a warning: the resource may have existed earlier, so its events are still shown.
        log::warn!("{}", no_resource(name, config.resources.iter().map(|resource| resource.name.as_str())));
    }
    let needs_daemon = history.statedir.is_none()
        && !history.follow
        && !rustix::process::geteuid().is_root()
        && control_in_use(args).is_ok_and(|control| client::is_of_another_user(&control));
    if history.cluster || needs_daemon {
        let EventFilter { since_ms, resource, level } = filter;
        let query = HistoryQuery { since_ms, resource, level, last: history.last, kinds: Vec::new() };
        let show = if history.cluster { cluster::history } else { cluster::own_history };
        return show(&control_in_use(args)?, &query, history.json);
    }
    let path = match (&history.statedir, config) {
        (Some(path), _) => path.clone(),
        (None, Err(LoadError::Invalid { summary, .. })) => client::statedir_despite_errors(args, &summary)?,
        (None, config) => client::statedir(args.control.as_deref(), config)?,
    };
    let last = history.last.or_else(|| (history.follow && filter.since_ms.is_none()).then_some(FOLLOW_BACKLOG));
    let what = ShowOptions { filter, last, json: history.json, follow: history.follow };
    show(&path, what, io::stdout().lock()).map_err(|source| ControlError::History { path, source })?;
    Ok(sysexits::OK)
}

fn switchover(args: &CtlArgs, resource: &str, to: Option<&str>, yes: bool) -> Result<u8, ControlError> {
    operate::switchover(&control_in_use(args)?, resource, to, yes)
}

fn watch(args: &CtlArgs, names: &[String], statedir: Option<&PathBuf>) -> Result<u8, ControlError> {
    waiting::disable();
    let is_dumb = std::env::var_os("TERM").is_none_or(|term| term.is_empty() || term == "dumb");
    let screen = view::Screen::of_stdout().filter(|_| io::stdin().is_terminal() && !is_dumb);
    let screen = screen.ok_or(ControlError::NoTerminal)?;
    let control = control_in_use(args)?;
    let config = ConfigSource::new(&args.common).and_then(|source| source.load());
    let history = match statedir {
        Some(path) => Ok(path.clone()),
        None => client::statedir(Some(&control), config).map_err(|error| error.to_string()),
    };
    let names = names.iter().filter(|name| *name != ALL_RESOURCES).cloned().collect();
    let watch = WatchOptions { names, control, history, has_colours: screen.has_colours };
    Ok(crate::watch::watch(watch)?)
}
