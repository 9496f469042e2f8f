//! The summaries of findings. Each names what is wrong and where. Errors, output and remedies belong to the detail.

use alloc::format;
use alloc::string::ToString as _;

use hastmon_replica::cause::CauseName;
use hastmon_replica::finding::Finding;
use hastmon_replica::message::Message;
use hastmon_replica::public;

use crate::config::part_output::quoted_part;
use crate::config::{Part, Program};
use crate::health::{ProbeKind, ProbeReport, ProbeState};
use crate::hooks::failures::public_name;
use crate::readiness::{NoFailover, Readiness};
use crate::replication::DiskFault;
use crate::types::State;

/// A longer configuration line or reason is left to the full text, so that a headline can be read at a glance.
const MAX_QUOTE_LEN: usize = 60;

/// Names a part, or else the whole service.
pub(super) fn name_of(part: Option<&Part>) -> Message {
    let Some(part) = part else { return "the service".into() };
    let (line, keyword) = (part.to_string(), public_name(part));
    if line.len() <= MAX_QUOTE_LEN {
        return Message::new(line, keyword);
    }
    match line.split(' ').find(|word| word.starts_with('/')) {
        Some(path) if !keyword.contains('/') => Message::new(format!("{keyword} {path}"), keyword),
        _ => Message::public(keyword),
    }
}

/// Names the part that `text` quotes.
pub(super) fn part(program: &Program, text: &str) -> Message {
    name_of(quoted_part(program, text))
}

/// A primary that does not run the resource.
pub(super) fn state(node: &str, state: State) -> Message {
    match state {
        State::Starting => public!("the start on {node} has not finished"),
        State::Stopping => public!("the stop on {node} has not finished"),
        State::Failed => public!("stop has failed on {node}, so it may still run there"),
        State::Stopped => public!("{node} has not started it yet"),
        State::Unknown | State::Ready | State::Run => public!("its state on {node} is {state}"),
    }
}

pub(super) fn probe(node: &str, report: &ProbeReport) -> Message {
    public!("{} {} fails on {node}", report.kind, report.name)
}

/// The finding for a standby that would not take over, or only as a last resort. The caller adds the detail.
pub(super) fn obstacle(program: &Program, node: &str, readiness: &Readiness, is_critical: bool) -> Finding {
    let finding = |summary| Finding::new(name_of_obstacle(program, readiness), is_critical, summary);
    if let Some(summary) = no_takeover(program, node, readiness) {
        return finding(summary);
    }
    let why = readiness.takeover.as_ref().map(|why| why.message()).filter(|why| why.len() <= MAX_QUOTE_LEN);
    Finding { gist: why.unwrap_or_default(), ..finding(public!("{node} is not ready to take over")) }
}

fn no_takeover(program: &Program, node: &str, readiness: &Readiness) -> Option<Message> {
    Some(match readiness.takeover.as_ref()?.kind {
        NoFailover::NotReady => public!("the script on {node} says that it is not ready"),
        NoFailover::BrokenScript => public!("the script on {node} does not work"),
        NoFailover::StartsFailed | NoFailover::FailedBefore => {
            part(program, &readiness.takeover.as_ref()?.detail) + public!(" did not start on {node}")
        }
        NoFailover::WorkerSilent => public!("the worker on {node} does not respond"),
        NoFailover::Data => public!("the copy on {node} may not be promoted"),
        NoFailover::AwaitsMoment => public!("the files on {node} are too old for a failover"),
        NoFailover::Restricted => public!("{node} is drained"),
        NoFailover::Vetoed | NoFailover::Other => return other_obstacle(program, node, readiness),
    })
}

fn other_obstacle(program: &Program, node: &str, readiness: &Readiness) -> Option<Message> {
    let is_unmet = |report: &&ProbeReport| report.kind != ProbeKind::Check && report.state == ProbeState::Failing;
    Some(if let Some(unmet) = readiness.probes.iter().find(is_unmet) {
        probe(node, unmet)
    } else if let Some(route) = readiness.routes.iter().find(|route| route.is_denied()) {
        public!("{node} may not move {}", route.name)
    } else if let Some(fault) = &readiness.parts {
        part(program, fault) + public!(" cannot run on {node}")
    } else if readiness.has_given_up {
        public!("the service kept exiting on {node}")
    } else if readiness.needs_primary {
        public!("{node} would lack the votes for a failover")
    } else {
        return None;
    })
}

/// The name for the reason why a standby would not take over.
fn name_of_obstacle(program: &Program, readiness: &Readiness) -> CauseName {
    let faulty_part = readiness.parts.as_ref().and_then(|fault| quoted_part(program, fault));
    match readiness.takeover.as_ref().map(|why| why.kind).unwrap_or_default() {
        NoFailover::Data | NoFailover::AwaitsMoment => CauseName::StandbyNotInSync,
        NoFailover::Restricted => CauseName::Drained,
        NoFailover::WorkerSilent => CauseName::WorkerHangs,
        NoFailover::BrokenScript | NoFailover::StartsFailed | NoFailover::FailedBefore => CauseName::ServiceFails,
        NoFailover::Other if matches!(faulty_part, Some(Part::Compose(_))) => CauseName::StackCannotStart,
        NoFailover::Other if readiness.has_given_up => CauseName::ServiceFails,
        NoFailover::Other | NoFailover::NotReady | NoFailover::Vetoed => CauseName::StandbyNotReady,
    }
}

pub(super) fn disk(node: &str, fault: DiskFault) -> Message {
    let what = match fault {
        DiskFault::Low => "is nearly full",
        DiskFault::Slow => "is slow",
        DiskFault::Full => "is full",
        DiskFault::Unwritable => "cannot be written",
        DiskFault::Hung => "hangs",
    };
    public!("the data disk of {node} {what}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_part_is_named_briefly_and_its_arguments_are_not_public() {
        let long = format!("process /bin/d {}", "x".repeat(MAX_QUOTE_LEN));
        let program = Program::from_lines(&format!("unit web\noptional unit jobs\nprocess /bin/c 1\n{long}")).unwrap();
        for (text, full, public) in [
            ("start: unit web: no", "unit web", "unit web"),
            ("optional unit jobs: no; process /bin/c 1: no", "process /bin/c 1", "process"),
            (&*format!("{long}: no"), "process /bin/d", "process"),
            ("start: timed out", "the service", "the service"),
        ] {
            let name = part(&program, text);
            assert_eq!((name.as_str(), name.public_form()), (full, public));
        }
    }
}
