//! `hastmonctl setup --deploy`: examines all hosts, shows a plan, and carries it out. It keeps no record of its own:
//! each run starts from what the hosts have, so it can be repeated after a failure, or with another list of hosts.

mod addition;
mod examine;
mod members;
mod plan;
mod protocol;
mod ssh;
mod steadiness;
pub(crate) mod step;
mod trees;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use hastmon_core::config::Address;
use hastmon_host::cli::CommonArgs;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, secret_file};
use hastmon_host::os::{log as log_sink, sysexits};
use hastmon_host::script::printable;
use hastmon_sys::host;
use zeroize::Zeroizing;

pub(super) use self::examine::parts;
use self::members::Member;
use self::plan::{Host, Plan};
use self::protocol::{Facts, Files, Outcome, Step, Stored};
use self::ssh::{Login, Package};
use super::key;
use crate::cli::{DeployArgs, SetupArgs};
use crate::client::{ControlError, confirm, done, print};

const READY: &str = "\nA failover would work now. To test it: hastmonctl drill RESOURCE\n";
const READY_BY_COMMAND: &str =
    "\nA takeover by command would work now. To test a move: hastmonctl switchover RESOURCE\n";
const INCOMPLETE: &str = "\nThe service would move, but MAY NOT WORK AFTERWARDS. Follow the advice of each warning. If \
    you add lines to the resource, run: hastmonctl apply\n";
const UNKNOWN: &str =
    "\nThe service would move, but it is unknown whether anything stays behind. To compare again: hastmonctl check\n";
const BROKEN: &str = "The service DOES NOT WORK: it fails, or does not stay up.\n";

/// Enough to clone a database of some gigabytes. The cluster carries on after the wait has ended.
const DEFAULT_WAIT: Duration = Duration::from_secs(120);

/// The configuration, the key of `apply`, and the content of the token files that hosts lack.
#[derive(Default)]
struct Shared {
    files: Files,
    key: Option<Zeroizing<String>>,
    tokens: BTreeMap<String, Zeroizing<String>>,
    /// The options have added a service to an existing configuration.
    has_addition: bool,
}

/// How far a plan was carried out. The lists include a host on which the step has failed.
#[derive(Default)]
struct Reached {
    prepared: Vec<String>,
    starting: Vec<String>,
    /// The number of daemons that run.
    started: usize,
}

/// Another host, on which hastmonctl can be run as root.
pub(crate) struct Remote(Login<'static>);

impl Remote {
    /// Logs in at `destination`, or else at the first host of the node's `address`.
    pub(crate) fn open(node: &str, destination: Option<String>, address: &Address) -> Result<Self, String> {
        Login::open(node, destination.or_else(|| Some(members::host_of(address))), None).map(Self)
    }

    pub(crate) fn node(&self) -> &str {
        &self.0.node
    }

    pub(crate) fn run(&self, arguments: Vec<String>) -> Result<(), String> {
        self.0.ask(Step::Run(arguments))
    }
}

pub(crate) fn deploy(common: &CommonArgs, mut wanted: SetupArgs) -> Result<u8, ControlError> {
    let source = ConfigSource::new(common)?;
    let package = wanted.deploy.package.as_deref().map(Package::read).transpose().map_err(ControlError::Refused)?;
    let uses_file = common.config.is_some() || wanted.nodes.is_empty() && source.path().symlink_metadata().is_ok();
    let file = if uses_file { Some(own_file(&source)?) } else { None };
    if file.is_none() {
        super::ask_for_hosts(source.node(), &mut wanted)?;
    }
    let existing = source.read().map(|(config, _)| config.resources).unwrap_or_default();
    super::find_data(&mut wanted, &existing)?;
    if file.is_none() {
        // Finds invalid arguments before the first login.
        super::validate(&super::text_of(&wanted, &super::secret()?, ""), &wanted, source.node())?;
        if super::is_unfenced_pair(&wanted) {
            eprint!("{}", super::TWO_HOSTS);
        }
    }
    let members = match &file {
        Some(file) if wanted.nodes.is_empty() && wanted.witnesses.is_empty() => members::of_text(&file.files),
        _ => members::of_arguments(&wanted),
    };
    let examined = log_in(&members, &wanted, package.as_ref()).and_then(|mut logins| {
        let mut shared = configuration(file, &members, &wanted, &mut logins)?;
        let facts = each(&mut logins, |login| {
            eprintln!("{}: checking", login.node);
            login.ask::<Facts>(Step::Examine(shared.files.clone()))
        })?;
        let hosts: Vec<Host> = members.into_iter().zip(facts).map(|(member, facts)| Host { member, facts }).collect();
        plan::check_primaries(&hosts, &wanted.deploy.host_is_off)?;
        shared.tokens = read_tokens(&hosts, &shared.files)?;
        Ok((plan::plan(&hosts)?, hosts, logins, shared))
    });
    let (plan, hosts, mut logins, shared) = match examined {
        Ok(examined) => examined,
        Err(faults) => {
            log_sink::report(&format!("{}\nNothing was changed.", printable::text(faults.join("\n").trim_end())));
            return Ok(sysexits::CONFIG);
        }
    };
    if let Some(code) = ask_consent(&plan, &hosts, &wanted)? {
        return Ok(code);
    }
    let mut reached = Reached::default();
    let outcome = match carry_out(&plan, &hosts, &mut logins, &shared, (&wanted.deploy, &mut reached)) {
        Ok(outcome) => outcome,
        Err(why) => {
            let undone = if plan::needs_undo(&hosts, reached.started) {
                undo(&hosts, &logins, &shared.files, &reached).0
            } else {
                String::new()
            };
            log_sink::report(&format!("{why}\n{undone}Correct this, and run the same command again."));
            return Ok(sysexits::REFUSED);
        }
    };
    print(&format!("\n{}", printable::text(&outcome.text)))?;
    if let Some(login) = logins.iter().find(|login| plan.apply_on.as_ref() == Some(&login.node))
        && shared.has_addition
        && plan.start.is_empty()
        && (outcome.is_broken || outcome.down.contains(&wanted.resource))
    {
        let mut databases = hosts.iter().flat_map(|host| &host.facts.databases);
        log_sink::report(&take_back(login, databases.any(|it| it.resource == wanted.resource)));
        return Ok(sysexits::REFUSED);
    }
    if outcome.is_broken {
        log_sink::report(&give_up(&hosts, &logins, &shared.files, &reached));
        return Ok(sysexits::REFUSED);
    }
    conclude(&outcome)
}

/// Prints the result of a deployment whose service has not failed.
fn conclude(outcome: &Outcome) -> Result<u8, ControlError> {
    for line in &outcome.left_behind {
        print(&format!("warning: {}\n", printable::line(line)))?;
    }
    if outcome.is_ready && !outcome.left_behind.is_empty() {
        return done(if outcome.is_incomplete { INCOMPLETE } else { UNKNOWN });
    }
    if outcome.is_ready {
        print(&format!("\n{}\n", printable::text(&outcome.coverage.join("\n"))))?;
        return done(if outcome.is_manual { READY_BY_COMMAND } else { READY });
    }
    log::error!(
        "hastmon runs on all hosts, but a failover would not work yet. Follow the advice above, or run this command again to wait longer."
    );
    Ok(sysexits::TEMPFAIL)
}

fn own_file(source: &ConfigSource) -> Result<Shared, ControlError> {
    let files = Zeroizing::new(Snapshot::of(&source.files()?).text().to_string());
    let key = Some(ApplyKey::path(source.path())).filter(|path| path.exists());
    let key = key.as_deref().map(secret_file::read_line).transpose().map_err(ControlError::Refused)?;
    Ok(Shared { files, key, ..Shared::default() })
}

/// Reads the token files that other hosts lack from the same paths on this host.
fn read_tokens(hosts: &[Host], files: &str) -> Result<BTreeMap<String, Zeroizing<String>>, Vec<String>> {
    let is_configured = |path: &&String| files.contains(&format!("token_file={}", hastmon_core::config::word(path)));
    let missing = hosts.iter().flat_map(|host| host.facts.missing_tokens.iter().map(move |path| (host.name(), path)));
    let tokens = all(missing.map(|(name, path)| {
        let why = |why| format!("{name}: the token file {path} is missing, and cannot be copied from this host: {why}");
        let path = Some(path).filter(is_configured).ok_or_else(|| why("no route has exactly this path".into()))?;
        Ok((path.clone(), hastmon_host::route::read_credentials(path.as_ref()).map_err(why)?))
    }));
    Ok(tokens?.into_iter().collect())
}

/// The results of all hosts, or all their errors.
fn each<'a, T>(
    logins: &mut [Login<'a>],
    work: impl Fn(&mut Login<'a>) -> Result<T, String>,
) -> Result<Vec<T>, Vec<String>> {
    all(logins.iter_mut().map(|login| work(login).map_err(|why| format!("{}: {why}", login.node))))
}

fn all<T>(results: impl Iterator<Item = Result<T, String>>) -> Result<Vec<T>, Vec<String>> {
    let mut faults = Vec::new();
    let values = results.filter_map(|result| result.map_err(|why| faults.push(why)).ok()).collect();
    if faults.is_empty() { Ok(values) } else { Err(faults) }
}

fn log_in<'a>(
    members: &[Member],
    wanted: &SetupArgs,
    package: Option<&'a Package>,
) -> Result<Vec<Login<'a>>, Vec<String>> {
    let options = &wanted.deploy;
    if members.iter().all(|member| member.is_witness) {
        return Err(vec!["no data node is listed: name all hosts, or none to use the file's node lines".to_string()]);
    }
    if let Some(other) = options.ssh.iter().find(|ssh| members.iter().all(|member| member.host.name != ssh.name)) {
        return Err(vec![format!("--ssh {0}={1}: {0} is not a host of the cluster", other.name, other.address)]);
    }
    let here = host::host_name();
    all(members.iter().map(|member| {
        let name = &member.host.name;
        let named = options.ssh.iter().rfind(|ssh| ssh.name == *name).map(|ssh| ssh.address.clone());
        let is_here = here == *name || here.split('.').next() == Some(name);
        let destination = named.or_else(|| (!is_here).then(|| member.default_destination()));
        let destination = destination.map(|host| match &options.ssh_user {
            Some(user) if !host.contains('@') => format!("{user}@{host}"),
            _ => host,
        });
        Login::open(name, destination, package).map_err(|why| format!("{name}: {why}"))
    }))
}

/// The user's file, or else that of a data node, with the members in it. Only if there is none, a new one.
fn configuration(
    file: Option<Shared>,
    members: &[Member],
    wanted: &SetupArgs,
    logins: &mut [Login<'_>],
) -> Result<Shared, Vec<String>> {
    let data_nodes = logins.get_mut(..members.iter().filter(|member| !member.is_witness).count()).unwrap_or_default();
    let mut stored = each(data_nodes, |login| {
        let stored: Stored = login.ask(Step::Read)?;
        login.package.take_if(|_| stored.is_installed);
        Ok((login.destination.is_some(), stored))
    })?;
    stored.sort_by_key(|(is_remote, stored)| (!stored.runs, stored.files.is_none(), *is_remote));
    let (files, key) = file.map_or((None, None), |file| (Some(file.files), file.key));
    let key = key.or_else(|| stored.iter().find_map(|(_, stored)| stored.key.clone()));
    let Some(files) = files.or_else(|| stored.into_iter().find_map(|(_, stored)| stored.files)) else {
        let secret = || super::secret().map_err(|error| vec![error.to_string()]);
        let key = key.map_or_else(secret, Ok)?;
        return Ok(Shared {
            files: super::text_of(wanted, &secret()?, &key::line_of(&key)),
            key: Some(key),
            ..Shared::default()
        });
    };
    if members::of_text(&files).is_empty() {
        return Err(vec!["the configuration has no node lines. To convert it: hastmonctl dump --short".to_string()]);
    }
    if let Some(line) = super::option_lines(wanted).find(|line| !members::has_line(&files, line)) {
        return Err(vec![format!(
            "the existing configuration lacks `{}`, and only hosts and services are added here. Leave that option out, or \
             edit the file on a data node and run there: hastmonctl apply",
            hastmon_core::config::masked_text(&line)
        )]);
    }
    let old = members::replace(&files, members);
    let files =
        addition::add(&old, &wanted.resource, &[super::parts(wanted), super::probes_and_routes(wanted)].concat());
    // Each host reports an invalid file itself.
    let node = members.first().map_or("", |member| &member.host.name);
    if let (Some(old), Some(new)) = (step::load(node, &old), step::load(node, &files)) {
        addition::check(&old, &new, &wanted.resource).map_err(|why| vec![why])?;
    }
    Ok(Shared { has_addition: files != old, files, key, ..Shared::default() })
}

/// Shows the plan. Returns an exit code unless it is to be carried out.
fn ask_consent(plan: &Plan, hosts: &[Host], wanted: &SetupArgs) -> Result<Option<u8>, ControlError> {
    let (text, options) = (printable::text(&plan.text(hosts)), &wanted.deploy);
    print(&if text.is_empty() { "All hosts are set up.\n".to_string() } else { format!("The plan:\n{text}") })?;
    if options.dry_run {
        return done("This was a dry run: nothing was changed.\n").map(Some);
    }
    if !plan.set_aside.is_empty() && !options.set_aside && (options.yes || !io::stdin().is_terminal()) {
        log::error!("Nothing was changed. If the unused database may be renamed, add --yes --set-aside.");
        return Ok(Some(sysexits::USAGE));
    }
    if plan.replacements.iter().any(|it| it.text.is_some())
        && !options.set_aside
        && (options.yes || !io::stdin().is_terminal())
    {
        log::error!("Nothing was changed. If those files may be set aside, add --yes --set-aside.");
        return Ok(Some(sysexits::USAGE));
    }
    let agrees = text.is_empty() || options.yes || confirm("", "you agree with the plan", "carry out this plan")?;
    Ok((!agrees).then_some(sysexits::USAGE))
}

/// Prepares all hosts before the first one starts, so that most failures interrupt no service.
fn carry_out(
    plan: &Plan,
    hosts: &[Host],
    logins: &mut [Login<'_>],
    Shared { files, key, tokens, .. }: &Shared,
    (options, reached): (&DeployArgs, &mut Reached),
) -> Result<Outcome, String> {
    let mut on = |name: &str, what: &str, work: &dyn Fn(&Host, &mut Login<'_>) -> Result<(), String>| {
        // A closed standard output must not leave the cluster half started.
        let _ = print(&format!("{name}: {what}\n"));
        let mut found = hosts.iter().zip(&mut *logins).filter(|(host, _)| host.name() == name);
        found.try_for_each(|(host, login)| work(host, login)).map_err(|why| format!("{name}: {why}"))
    };
    for host in hosts.iter().filter(|host| !host.facts.missing_tokens.is_empty()) {
        on(host.name(), "copying token files", &|Host { facts, .. }, login| {
            login.package.take_if(|_| facts.is_installed);
            login.install()?;
            let missing = tokens.iter().filter(|(path, _)| facts.missing_tokens.contains(*path));
            login.ask(Step::WriteTokens(missing.map(|(path, text)| (path.clone(), text.clone())).collect()))
        })?;
    }
    for name in &plan.start {
        reached.prepared.push(name.clone());
        on(name, "preparing", &|Host { member, facts }, login| {
            login.package.take_if(|_| facts.is_installed);
            login.install()?;
            login.ask(Step::Prepare {
                files: files.clone(),
                key: key.clone().filter(|_| !member.is_witness),
                disable: facts.enabled.clone(),
                set_aside: plan.set_aside.get(name).cloned().unwrap_or_default(),
            })
        })?;
    }
    for name in hosts.iter().filter(|host| host.facts.daemon.is_some()).map(Host::name) {
        if !plan.yielded_by(name, false).is_empty() {
            on(name, "giving way with its files", &|_, login| {
                login.ask(Step::YieldFiles(plan.yielded_by(name, false)))
            })?;
        }
        if let Some(directories) = plan.set_aside.get(name) {
            let step = || Step::SetAside { files: files.clone(), directories: directories.clone() };
            on(name, "setting its unused database aside", &|_, login| login.ask(step()))?;
        }
    }
    for name in &plan.start {
        reached.starting.push(name.clone());
        on(name, "starting", &|host, login| {
            login.ask(Step::Start { files: files.clone(), stop: host.facts.active.clone() })
        })?;
        reached.started += 1;
        if !plan.yielded_by(name, false).is_empty() {
            on(name, "giving way with its files", &|_, login| {
                login.ask(Step::YieldFiles(plan.yielded_by(name, false)))
            })?;
        }
    }
    if let Some(name) = &plan.apply_on {
        on(name, "applying", &|_, login| {
            login.ask(Step::Apply { files: files.clone(), off: options.host_is_off.clone() })
        })?;
    }
    for name in hosts.iter().map(Host::name).filter(|name| !plan.yielded_by(name, true).is_empty()) {
        on(name, "giving way with its files", &|_, login| login.ask(Step::YieldFiles(plan.yielded_by(name, true))))?;
    }
    let _ = print("Waiting until the standbys are ready.\n");
    let first = logins.first().ok_or("there is no host")?;
    first.ask(Step::Await(options.wait.unwrap_or(DEFAULT_WAIT))).map_err(|why| format!("{}: {why}", first.node))
}

/// Undoes an addition to a running cluster. Returns the lines for the user.
fn take_back(login: &Login<'_>, has_database: bool) -> String {
    match login.ask::<()>(Step::RollBack { has_database }) {
        Ok(()) => format!("{BROKEN}The addition was undone. Correct the cause above, and run setup again."),
        Err(why) => format!("{BROKEN}{why}\nTo undo the addition, run on {}: hastmonctl apply --rollback", login.node),
    }
}

/// Undoes a deployment whose service does not work, if that is safe. Returns the lines for the user.
fn give_up(hosts: &[Host], logins: &[Login<'_>], files: &Files, reached: &Reached) -> String {
    if !plan::can_undo_started(hosts) {
        return format!(
            "{BROKEN}Its data may have changed on any host, so hastmon keeps it and keeps trying. Correct the cause above, \
             and run hastmonctl apply if you change the file. To run it without hastmon again: hastmonctl detach RESOURCE"
        );
    }
    let (mut text, has_withdrawn) = undo(hosts, logins, files, reached);
    for (host, login) in hosts.iter().zip(logins).filter(|_| has_withdrawn) {
        let step = Step::Forget { files: files.clone(), was_new: host.facts.diff.is_none() };
        text.extend(login.ask::<()>(step).err().map(|why| format!("{}: {why}\n", host.name())));
    }
    let undone = if has_withdrawn { "hastmon is stopped and disabled again on all hosts.\n" } else { "" };
    format!("{BROKEN}{undone}{text}Correct the cause above, and run setup again.")
}

/// Stops the daemons of a first deployment that has failed, and gives the units back. Returns the lines for the user,
/// and whether all daemons have stopped.
fn undo(hosts: &[Host], logins: &[Login<'_>], files: &Files, reached: &Reached) -> (String, bool) {
    let among = |names: &[String]| -> Vec<_> {
        hosts.iter().zip(logins).filter(|(host, _)| names.iter().any(|name| name == host.name())).collect()
    };
    let (mut lines, mut left) = (Vec::new(), Vec::new());
    for (host, login) in among(&reached.starting) {
        if let Err(why) = login.ask::<()>(Step::Withdraw(files.clone())) {
            lines.push(format!("{}: hastmon may still run: {why}\n", host.name()));
            left.push(host.name());
        }
    }
    // Those daemons could start a second instance.
    if left.len() * 2 >= hosts.len() {
        return (lines.concat() + "The services were NOT started again.\n", false);
    }
    for (host, login) in among(&reached.prepared) {
        let (name, Facts { enabled, active, running, .. }) = (host.name(), &host.facts);
        if left.contains(&name) || (enabled.is_empty() && active.is_empty() && running.is_empty()) {
            continue;
        }
        let running = running.iter().map(|(_, part)| part.clone()).collect();
        let step = Step::Restore { files: files.clone(), enable: enabled.clone(), start: active.clone(), running };
        let what = if host.facts.stacks.is_empty() { "units" } else { "services" };
        lines.push(match login.ask::<()>(step) {
            Ok(()) => format!("{name}: its {what} run as before, without hastmon.\n"),
            Err(why) => format!("{name}: its {what} may be STOPPED or disabled: {why}\n"),
        });
    }
    (lines.concat(), left.is_empty())
}
