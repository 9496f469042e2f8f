//! The commands of hastmonctl for replicated data: `in-sync` and `replica`, and the warning of `role --force`.

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::CallError;
use hastmon_core::replication::{CopyDetail, Discard, ReplicaCommand};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::{ALL_RESOURCES, Request};
use hastmon_host::os::log::clean;
use hastmon_host::os::{clock, sysexits};
use hastmon_replica::Act;

use crate::cli::{CtlArgs, ReplicaAction, ReplicaArgs};
use crate::client::{ControlError, confirm, control_in_use, print, status};
use crate::forward::{ask, detail_of};
use crate::replies::{no_resource, show_pause_reply};
use crate::waiting::progress::Work;
use crate::waiting::{Look, Wait};

/// A copy reports no progress for a moment between two steps.
const PROGRESS_GAP: Duration = Duration::from_secs(2);
const PROGRESS_POLL: Duration = Duration::from_millis(250);

pub(super) fn in_sync(args: &CtlArgs, resource: &str, nodes: &[String]) -> Result<u8, ControlError> {
    send(&control_in_use(args)?, None, resource, ReplicaCommand::InSync(nodes.to_vec()))
}

pub(super) fn replica(args: &CtlArgs, wanted: &ReplicaArgs) -> Result<u8, ControlError> {
    let ReplicaArgs { action, resource, yes, replace, .. } = wanted;
    let command = match (action, replace) {
        (ReplicaAction::Recover, true) => ReplicaCommand::RecoverReplacing,
        (_, true) => {
            log::error!("--replace is only for: hastmonctl replica recover");
            return Ok(sysexits::USAGE);
        }
        (ReplicaAction::Init, _) => return super::replica_init::run(args, resource, *yes),
        (ReplicaAction::Discard, _) => return discard(&control_in_use(args)?, wanted),
        (ReplicaAction::Restart, _) => ReplicaCommand::Restart,
        (ReplicaAction::Rebuild, _) => ReplicaCommand::Rebuild,
        (ReplicaAction::Confirm, _) => ReplicaCommand::Confirm,
        (ReplicaAction::Recover, _) => ReplicaCommand::Recover,
    };
    let control = control_in_use(args)?;
    let detail = detail_of(&control, resource);
    let remote = match (&wanted.target, &detail) {
        (None, _) => None,
        (Some(node), Some(detail)) => remote_target(wanted, node, detail).map_err(ControlError::Refused)?,
        (Some(_), None) => return Err(why_no_detail(&control, resource)),
    };
    let detail = detail.unwrap_or_else(|| StatusDetail { node: "this node".to_owned(), ..StatusDetail::default() });
    if let Some((warning, deed)) = question(&command, resource, remote.unwrap_or(&detail.node), &detail) {
        if *yes && command == ReplicaCommand::Confirm && loss(resource, &detail).is_some() {
            eprint!("{warning}");
        } else if !yes && !confirm(&warning, "you are sure", &deed)? {
            return Ok(sysexits::USAGE);
        }
    }
    // Scripts run this command without `--yes`, so only a person at a terminal is asked.
    if command == ReplicaCommand::Recover && !yes && io::stdin().is_terminal() && io::stderr().is_terminal() {
        let warning = recovery_warning(&control, resource)?;
        if !warning.is_empty() && !confirm(&warning, "you are sure", "bring the files back")? {
            return Ok(sysexits::USAGE);
        }
    }
    let is_watched = command == ReplicaCommand::Rebuild && io::stderr().is_terminal();
    let code = send(&control, remote, resource, command)?;
    if is_watched && code == sysexits::OK {
        show_progress(&control, resource);
    }
    Ok(code)
}

/// Shows a copy's progress for as long as the daemon reports any. The work goes on without this command.
fn show_progress(control: &Path, resource: &str) {
    let (wait, mut seen_at) = (Wait::new(format!("{resource}: the copy is being prepared")), clock::now());
    while clock::now().since(seen_at) < PROGRESS_GAP {
        if let Some(work) = detail_of(control, resource).and_then(|detail| Work::of(resource, &detail)) {
            wait.show(Look::Work(work));
            seen_at = clock::now();
        }
        crate::sleep(PROGRESS_POLL);
    }
}

/// The reply of this node to a command that only lists files.
fn listing(control: &Path, resource: &str, command: ReplicaCommand) -> Result<String, ControlError> {
    let request = Request::Replica { resource: resource.to_owned(), command };
    let reply = ask(control, None, &request, PauseReply::decode)?;
    reply.entries.into_iter().collect::<Result<_, _>>().map_err(ControlError::Refused)
}

/// Lists the set-aside data, asks, and discards what was listed. This node's helper passes the order to the other data
/// nodes, on streams that a witness cannot open.
fn discard(control: &Path, wanted: &ReplicaArgs) -> Result<u8, ControlError> {
    let ReplicaArgs { resource, target, yes, .. } = wanted;
    let command = |listed| ReplicaCommand::Discard(Discard { node: target.clone(), listed });
    let listed = listing(control, resource, command(String::new()))?;
    if listed.is_empty() {
        print("Nothing is set aside.\n")?;
        return Ok(sysexits::OK);
    }
    print(&listed.lines().map(|line| clean(line) + "\n").collect::<String>())?;
    let warning = "This data may exist nowhere else, and will be DELETED. The files that the service uses stay.\n";
    if !yes && !confirm(warning, "you are sure", "delete it")? {
        return Ok(sysexits::USAGE);
    }
    send(control, None, resource, command(listed))
}

/// The text before the question of `replica recover`. It is empty if no file would come back.
fn recovery_warning(control: &Path, resource: &str) -> Result<String, ControlError> {
    let files = clean(&listing(control, resource, ReplicaCommand::PreviewRecovery)?);
    if files.is_empty() {
        return Ok(files);
    }
    Ok(format!(
        "{files}.\nThe running service sees the files at once. That suits uploads and mail. It can DAMAGE a store whose \
         files belong together, such as a database of many files or a repository.\n"
    ))
}

fn why_no_detail(control: &Path, resource: &str) -> ControlError {
    match status(control, &[ALL_RESOURCES.to_owned()]) {
        Ok(known) => ControlError::Refused(no_resource(resource, known.iter().map(|entry| entry.resource.as_str()))),
        Err(why) => CallError::Unreachable(why).into(),
    }
}

/// The node to pass the command to, unless it is this one. The error comes before any question, if that node would
/// refuse: a witness has the secret, so other nodes accept no order from it that gives up data.
fn remote_target<'a>(wanted: &ReplicaArgs, node: &'a str, detail: &StatusDetail) -> Result<Option<&'a str>, String> {
    if node == detail.node {
        return Ok(None);
    }
    let resource = &wanted.resource;
    let Some(data) = &detail.replication else { return Err(format!("{resource} has no replicated data")) };
    let nodes: Vec<&str> = data.copies.iter().map(|copy| copy.node.as_str()).collect();
    if !nodes.contains(&node) {
        return Err(format!("{node} has no copy of {resource}; these nodes have one: {}", nodes.join(", ")));
    }
    let (action, primary) = match (wanted.action, detail.runs_on.as_deref()) {
        (ReplicaAction::Rebuild | ReplicaAction::Restart, Some(primary)) if primary == node => {
            return Err(format!(
                "Nothing was done: {node} is the primary of {resource}. If you mean its copy, first run: hastmonctl \
                 switchover {resource}"
            ));
        }
        (ReplicaAction::Restart | ReplicaAction::Init | ReplicaAction::Discard, _) => return Ok(Some(node)),
        (ReplicaAction::Rebuild, Some(primary)) if primary == detail.node => return Ok(Some(node)),
        (ReplicaAction::Rebuild, Some(primary)) => ("rebuild", format!(" or on the primary {primary}")),
        (ReplicaAction::Rebuild, None) => ("rebuild", String::new()),
        (ReplicaAction::Confirm, _) => ("confirm", String::new()),
        (ReplicaAction::Recover, _) => (if wanted.replace { "recover --replace" } else { "recover" }, String::new()),
    };
    Err(format!(
        "Nothing was done: {node} does not accept this from {}, because it changes data. Run on {node}{primary}: \
         hastmonctl replica {action} {resource} {node}",
        detail.node
    ))
}

/// The warning and the deed to confirm, if the command gives up data on `node`.
fn question(command: &ReplicaCommand, resource: &str, node: &str, detail: &StatusDetail) -> Option<(String, String)> {
    Some(match command {
        ReplicaCommand::RecoverReplacing => (
            format!(
                "The files of {resource} that {node} has set aside REPLACE those of the last primary, which are \
                 set aside in turn. The service then no longer sees the later changes in them. If other files have \
                 changed too, the command refuses, because a mix of two moments could damage the data.\n"
            ),
            format!("replace the last primary's files with those of {node}"),
        ),
        ReplicaCommand::Rebuild if is_about_directories(detail) && detail.runs_on.as_deref() == Some(node) => (
            format!(
                "{node} runs {resource}. After the next switchover, its directories go BACK to the files of that standby. \
                 Files that differ on {node} are set aside.\n"
            ),
            format!("give up the files on {node}"),
        ),
        ReplicaCommand::Rebuild if is_about_directories(detail) => (
            format!(
                "The data of {resource} on {node} is replaced with that of the primary. If {node} has run it last, \
                 it goes BACK to a standby's files. Files that differ here are set aside. If only the directories need \
                 a decision, only they are replaced.\n"
            ),
            format!("give up the data on {node}"),
        ),
        ReplicaCommand::Rebuild => (
            format!(
                "The data of {resource} on {node} is replaced with that of the primary. That node cannot take over \
                 meanwhile. The old data is set aside only if there is room, and never with DRBD. If only its \
                 directories need a decision, only they are replaced.\n"
            ),
            format!("replace the data on {node}"),
        ),
        ReplicaCommand::Confirm => {
            (loss(resource, detail).unwrap_or_else(|| no_loss(resource, detail)), format!("accept the loss on {node}"))
        }
        _ => return None,
    })
}

/// The copies that wait for a decision. Those of the database come first.
fn waiting(detail: &StatusDetail) -> impl Iterator<Item = &CopyDetail> {
    let copies = detail.replication.iter().flat_map(|data| data.copies.iter().chain(&data.files));
    copies.filter(|copy| copy.needs_operator)
}

/// Whether directories wait for a decision, and no database does.
fn is_about_directories(detail: &StatusDetail) -> bool {
    waiting(detail).next().is_some() && waiting(detail).all(|copy| copy.has_files)
}

/// The problem of this node's copy, and what a confirmation loses. Like the daemon, it puts the database first.
fn loss(resource: &str, detail: &StatusDetail) -> Option<String> {
    let node = &detail.node;
    let is_confirmable = |copy: &&CopyDetail| copy.node == *node && (copy.has_files || detail.pending_loss.is_some());
    let copy = waiting(detail).find(is_confirmable)?;
    let effect = match detail.pending_loss {
        _ if copy.has_files => format!(
            "The directories of {resource} on {node} count as they are now. Files that they lack are REMOVED on the \
             other nodes, which keep them only for the time of the option `keep`."
        ),
        Some(Act::EndServer) => "The server is ended. The data that only its memory holds will be LOST.".to_owned(),
        Some(Act::DropDamaged) => {
            "The server starts with the data before the damage, or else EMPTY. The rest will be LOST.".to_owned()
        }
        _ => "The data that is not replicated, such as all rows of unlogged tables, will be LOST.".to_owned(),
    };
    let problem = copy.detail.as_ref().map_or("the copy needs a decision", |detail| &detail.text);
    Some(format!("{resource} on {node}: {}\n{effect}\n", clean(problem)))
}

/// The warning if this node knows of no loss that it could confirm.
fn no_loss(resource: &str, detail: &StatusDetail) -> String {
    let mut text = format!("No loss of data of {resource} is known to wait for a confirmation on {}.\n", detail.node);
    for copy in waiting(detail) {
        let problem = clean(&copy.detail.clone().unwrap_or_else(|| "no reason is known".into()).to_string());
        text += &format!("The copy on {} needs a decision: {problem}\n", copy.node);
    }
    text
}

fn send(control: &Path, node: Option<&str>, resource: &str, command: ReplicaCommand) -> Result<u8, ControlError> {
    let request = Request::Replica { resource: resource.to_owned(), command };
    // No timeout here: the daemon limits its own wait.
    show_pause_reply(&ask(control, node, &request, PauseReply::decode)?)
}

/// A line for each replicated resource, with the writes that a forced promotion on this node would lose. Empty if the
/// daemon does not answer, in which case the promotion fails too.
pub(super) fn force_warnings(args: &CtlArgs, names: &[String]) -> String {
    let entries = control_in_use(args).ok().and_then(|control| status(&control, names).ok()).unwrap_or_default();
    let lines = entries.into_iter().filter_map(|entry| {
        let warning = entry.outcome.ok()?.detail?.replication?.force_warning;
        Some(clean(&format!("{}: {warning}", entry.resource)) + "\n")
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use hastmon_core::replication::ReplicationDetail;
    use hastmon_replica::Refusal;

    use super::*;

    /// The view of `node` of the data nodes a and b.
    fn seen_from(node: &str, runs_on: Option<&str>) -> StatusDetail {
        let copies = ["a", "b"].map(|node| CopyDetail { node: node.into(), ..CopyDetail::default() }).to_vec();
        let replication = Some(ReplicationDetail { files: copies.clone(), copies, ..ReplicationDetail::default() });
        StatusDetail { node: node.into(), runs_on: runs_on.map(Into::into), replication, ..StatusDetail::default() }
    }

    #[test]
    fn command_goes_only_to_a_node_that_accepts_it() {
        use ReplicaAction::{Confirm, Rebuild, Restart};
        let target = |action, from, node| {
            let wanted = ReplicaArgs { yes: true, replace: false, action, resource: "db".into(), target: None };
            remote_target(&wanted, node, &seen_from(from, Some("a")))
        };
        assert_eq!(target(Confirm, "b", "b"), Ok(None));
        assert_eq!([target(Restart, "w", "b"), target(Rebuild, "a", "b")], [Ok(Some("b")), Ok(Some("b"))]);
        for (action, from, node, end) in [
            (Rebuild, "w", "b", "Run on b or on the primary a: hastmonctl replica rebuild db b"),
            (Confirm, "a", "b", "Run on b: hastmonctl replica confirm db b"),
            (Rebuild, "b", "a", "first run: hastmonctl switchover db"),
            (Restart, "a", "w", "these nodes have one: a, b"),
        ] {
            let why = target(action, from, node).unwrap_err();
            assert!(why.ends_with(end), "{why}");
        }
    }

    #[test]
    fn rebuild_on_the_primary_does_not_promise_the_files_of_the_primary() {
        let mut detail = seen_from("a", Some("a"));
        let own = &mut detail.replication.as_mut().unwrap().files[0];
        (own.needs_operator, own.has_files) = (true, true);
        let (text, _) = question(&ReplicaCommand::Rebuild, "db", "a", &detail).unwrap();
        assert!(text.contains("go BACK") && !text.contains("of the primary"), "{text}");
    }

    #[test]
    fn confirmation_names_the_problem_and_the_loss_of_this_node() {
        for (act, effect) in
            [(Act::EndServer, "its memory"), (Act::DropDamaged, "EMPTY"), (Act::DropUnreplicated, "unlogged tables")]
        {
            let mut detail = StatusDetail { pending_loss: Some(act), ..seen_from("b", None) };
            let data = detail.replication.as_mut().unwrap();
            data.copies[1].needs_operator = true;
            data.copies[1].detail = Some(Refusal::OnlyCopy(act).explain("db", "b").after("the cause"));
            (data.files[1].needs_operator, data.files[1].has_files) = (true, true);
            let text = loss("db", &detail).unwrap();
            assert!(text.starts_with("db on b: the cause; ") && text.contains(effect), "{text}");
            assert!(!text.contains("hastmonctl"), "{text}");

            detail.pending_loss = None;
            assert!(loss("db", &detail).unwrap().contains("REMOVED on the other nodes"));
            detail.node = "a".into();
            assert_eq!(loss("db", &detail), None);
            assert!(no_loss("db", &detail).contains("The copy on b needs a decision: the cause"));
        }
    }
}
