//! `hastmonctl takeover`: asks the operator, and performs the steps. `hastmon_cluster::takeover` decides them.

mod holder;

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::takeover::{self, Effect, Plan};
use hastmon_cluster::verdict::Verdict;
use hastmon_cluster::view::NodeView;
use hastmon_core::restriction::Maintenance;
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::last_release::is_too_old;
use hastmon_core::wire::reply::{PauseReply, RoleReply};
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::log::clean;
use hastmon_host::os::{clock, sysexits};

use crate::cli::{CtlArgs, PostgresqlArgs, PostgresqlTask};
use crate::client::ControlError::{self, Refused};
use crate::client::{confirm, control_in_use, print, query, query_within, status};
use crate::forward::detail_of;
use crate::replies::{no_resource, show_role_reply};
use crate::verdict::{self, DAEMON_TIME};

/// The state of a cluster in which the resource runs without a quorum.
const FORCED_ADVICE: &str = "\
There is no quorum, so after a restart of this host or its hastmon the takeover must be repeated.
Bring the missing nodes back, or replace them with hastmonctl setup --deploy.
";

/// One resource, as the question has described it.
struct Subject<'a> {
    name: &'a str,
    detail: StatusDetail,
    plan: Plan,
    /// The result of the probe for its addresses, if the operator must know it.
    remark: Option<String>,
}

pub(crate) fn takeover(args: &CtlArgs, names: &[String], yes: bool) -> Result<u8, ControlError> {
    let control = control_in_use(args)?;
    let began = clock::now();
    for name in names {
        // `examine` reports an unknown resource, and a daemon that does not answer.
        let look = || match detail_of(&control, name) {
            Some(detail) => takeover::readiness(&detail, clock::now().since(began)),
            None => Verdict::Passed,
        };
        verdict::wait(&format!("examining {name}"), Duration::ZERO, look).map_err(Refused)?;
    }
    let mut subjects = examine(args, &control, names)?;
    for Subject { name, detail, plan, remark } in &subjects {
        let lines: String =
            plan.describe(detail).iter().chain(remark).map(|line| format!("  {}\n", clean(line))).collect();
        print(&format!("{name}:\n{lines}"))?;
    }
    subjects.retain(|subject| subject.plan.effect != Effect::Nothing);
    if subjects.is_empty() {
        return Ok(sysexits::OK);
    }
    if !yes {
        if !ask(&subjects)? {
            return Ok(sysexits::USAGE);
        }
        let now = examine(args, &control, names)?;
        let is_unchanged = |old: &Subject<'_>| now.iter().any(|new| new.name == old.name && new.plan == old.plan);
        if !subjects.iter().all(is_unchanged) {
            return Err(Refused(
                "the cluster has changed since the question. Nothing was done: repeat the command".into(),
            ));
        }
    }
    let mut code = sysexits::OK;
    let mut report = |name: &str, result: Result<(), ControlError>| {
        let Err(error) = result else { return true };
        log::error!("{name}: {error}");
        code = sysexits::REFUSED;
        false
    };
    // All resources start at once, because one may need another.
    subjects.retain(|subject| report(subject.name, order(args, &control, subject)));
    for subject in &subjects {
        report(subject.name, await_service(&control, subject));
    }
    print(&remarks(&control, names))?;
    Ok(code)
}

/// Plans the takeover of all these resources, or of none.
fn examine<'a>(args: &CtlArgs, control: &Path, names: &'a [String]) -> Result<Vec<Subject<'a>>, ControlError> {
    let old_nodes = old_nodes(control);
    let all = status(control, &[ALL_RESOURCES.to_string()]).map_err(Refused)?;
    let config = ConfigSource::new(&args.common).ok().and_then(|source| source.load().ok());
    let mut subjects = Vec::new();
    for name in names {
        let entry = all.iter().find(|entry| entry.resource == *name);
        let Some(detail) = entry.and_then(|entry| entry.outcome.as_ref().ok()?.detail.clone()) else {
            return Err(Refused(no_resource(name, all.iter().map(|entry| entry.resource.as_str()))));
        };
        let refuse = |why: String| Refused(format!("Nothing was done. {name}: {}", clean(&why)));
        let plan = takeover::plan(name, &detail).map_err(refuse)?;
        if plan.effect != Effect::Nothing
            && let Some(node) = old_nodes.iter().find(|node| plan.missing.contains(node))
        {
            return Err(refuse(format!(
                "{node} is up and may run the service, but its hastmon is too old to hand it over. Upgrade hastmon on \
                 {node}, or stop it there, and repeat the command"
            )));
        }
        let remark = holder::check(config.as_ref(), name, &detail, &plan).map_err(refuse)?;
        subjects.push(Subject { name, detail, plan, remark });
    }
    Ok(subjects)
}

/// The nodes that answer, but whose release is refused. They count as missing, although they can run a resource.
fn old_nodes(control: &Path) -> Vec<String> {
    // The request for the status reports a daemon that does not answer.
    let nodes = crate::cluster::fetch(control).map(|view| view.nodes).unwrap_or_default();
    let is_old = |node: &NodeView| node.witness != Some(true) && node.version.as_deref().is_some_and(is_too_old);
    nodes.into_iter().filter(is_old).map(|node| node.name).collect()
}

fn ask(subjects: &[Subject<'_>]) -> Result<bool, ControlError> {
    let mut missing: Vec<&str> = subjects.iter().flat_map(|of| &of.plan.missing).map(String::as_str).collect();
    missing.sort_unstable();
    missing.dedup();
    if missing.is_empty() {
        return Ok(confirm("", "you accept that", "take over on this node")?);
    }
    let (nodes, are) = (missing.join(" and "), if missing.len() == 1 { "is" } else { "are" });
    let warning = format!(
        "\n{nodes} {are} unreachable. A host that is only cut off may still serve: the service would then run\n\
         twice, and data may be lost. Switch it off, and later let it boot only where it reaches this host.\n"
    );
    let statement = format!("{nodes} {are} off");
    Ok(confirm(&warning, &statement, &format!("state that {statement}, and take over"))?)
}

fn order(args: &CtlArgs, control: &Path, Subject { name, plan, .. }: &Subject<'_>) -> Result<(), ControlError> {
    if plan.is_paused {
        let resume = Request::Resume { resources: vec![(*name).to_owned()] };
        let reply = query_within(control, &resume, PauseReply::decode, None)?;
        reply.entries.into_iter().try_for_each(|entry| entry.map(drop).map_err(Refused))?;
    }
    match plan.own_task {
        None => {
            if show_role_reply(&query(control, &Request::force_primary(name), RoleReply::decode)?) != sysexits::OK {
                return Err(Refused(format!("hastmon has refused the takeover. Next: hastmonctl explain {name}")));
            }
            Ok(())
        }
        Some(Maintenance::Detach) => crate::detach::undo(args, name, &plan.missing).map(drop),
        Some(Maintenance::Restore | Maintenance::Upgrade) => {
            let task = PostgresqlArgs::confirmed(PostgresqlTask::Continue, name, plan.missing.clone());
            crate::postgresql::postgresql(args, &task).map(drop)
        }
    }
}

fn await_service(control: &Path, Subject { name, detail: before, .. }: &Subject<'_>) -> Result<(), ControlError> {
    let me = &before.node;
    let started = verdict::wait(name, Duration::ZERO, || match detail_of(control, name) {
        Some(detail) => takeover::verdict(&detail),
        None => Verdict::Pending(DAEMON_TIME, "the daemon does not answer".into()),
    });
    if let Err(why) = started {
        let is_still_forced = detail_of(control, name).is_some_and(|detail| detail.is_forced);
        let state = if is_still_forced {
            format!("{me} keeps trying, until you run here: hastmonctl role secondary {name}. ")
        } else {
            String::new()
        };
        return Err(Refused(format!("it does NOT RUN on {me}: {why}. {state}Next: hastmonctl explain {name}")));
    }
    let checks = hastmon_cluster::verdict::Before::of(before);
    verdict::of_primary(control, name, &checks).map_err(|why| Refused(format!("it runs on {me}, but {why}")))?;
    print(&format!("{name}: runs on {me}\n"))
}

/// The work that is left: other resources that are down, and a missing quorum.
fn remarks(control: &Path, names: &[String]) -> String {
    let (mut down, mut is_forced) = (Vec::new(), false);
    for entry in status(control, &[ALL_RESOURCES.to_string()]).unwrap_or_default() {
        let Some(detail) = entry.outcome.ok().and_then(|status| status.detail) else { continue };
        if names.contains(&entry.resource) {
            is_forced |= detail.is_forced && !detail.continues_alone && detail.reachable < Some(detail.needed);
        } else if detail.runs_on.is_none() && detail.restrictions.stop().is_none() {
            down.push(entry.resource);
        }
    }
    let mut text = if is_forced { FORCED_ADVICE.to_owned() } else { String::new() };
    if !down.is_empty() {
        text += &format!("These resources do not run either: {}. Next: hastmonctl cluster\n", down.join(" "));
    }
    text
}
