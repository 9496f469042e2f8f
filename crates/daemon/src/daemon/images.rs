//! The daemon's side of the helpers that keep container images: passes them the state of their resource and the requests
//! of operators, and turns their reports into inputs.

mod process;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{failure, json_of, with_json};
use hastmon_core::config::Program;
use hastmon_core::node::{Daemon, Input};
use hastmon_core::resource::Supervisor;
use hastmon_core::time::Instant;
use hastmon_core::types::Role;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::images::{ImageCall, ImageReply};
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::os::clock;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::printable;
use hastmon_host::store::file_name::file_name;
use hastmon_replica::finding::Source;
use hastmon_services::images::{Answer, Goal, Report, Request};
use tokio::sync::watch;

use super::Shell;

/// A request outlasts its command by a stop, a start and this time, if that command is killed.
const REQUEST_MARGIN: Duration = Duration::from_secs(60);

/// News about the containers of a resource.
#[derive(Debug)]
pub(super) enum ImageEvent {
    /// The result of a check of the parts: whether they run containers, or why they cannot work.
    Checked(Result<bool, String>),
    Reported(Box<Report>),
}

struct Helper {
    goal: watch::Sender<Goal>,
    report: Report,
    /// The fault that the last check of the parts has found.
    check_fault: Option<String>,
    request: Option<(Request, Instant)>,
}

impl Helper {
    fn verdict(&self, resource: String) -> Input {
        Input::PartsChecked {
            resource,
            result: self.check_fault.clone().or_else(|| self.report.fault.clone()).map_or(Ok(()), Err),
        }
    }
}

/// By resource.
#[derive(Default)]
pub(super) struct ImageHelpers(BTreeMap<String, Helper>);

fn goal_of(daemon: &Daemon, of: &Supervisor, request: Option<Request>) -> Goal {
    let (settings, facts) = (of.settings(), of.image_facts());
    Goal {
        resource: settings.name.clone(),
        node: settings.own_name(&daemon.config().node).to_owned(),
        parts: if let Program::Parts(parts) = &settings.exec { parts.clone() } else { Vec::new() },
        directory: Path::new(&daemon.config().statedir).join(format!("containers-{}", file_name(&settings.name))),
        peers: facts.peers,
        last_node: facts.last.node().to_owned(),
        generation: facts.last.generation(),
        recorded: facts.last.versions().map(|(service, version)| (service.to_owned(), version.to_owned())).collect(),
        is_primary: of.role() == Role::Primary,
        is_up: facts.is_up,
        is_paused: facts.is_left_alone,
        is_removed: false,
        request,
    }
}

impl Shell {
    /// Passes on what has changed in the core's last step.
    pub(super) fn update_image_goals(&mut self, daemon: &Daemon, is_stopping: bool) {
        self.images.0.retain(|resource, helper| {
            helper.request.take_if(|(_, until)| clock::now() >= *until);
            let request = helper.request.as_ref().map(|(request, _)| request.clone());
            match daemon.resource(resource).filter(|of| of.role() != Role::Witness) {
                Some(of) => {
                    let goal = goal_of(daemon, of, request);
                    if *helper.goal.borrow() != goal {
                        helper.goal.send_replace(goal);
                    }
                    true
                }
                // During a shutdown, the core forgets the resources that have ended.
                None => {
                    helper.goal.send_modify(|goal| goal.is_removed = !is_stopping);
                    false
                }
            }
        });
    }

    pub(super) fn on_image_event(&mut self, daemon: &Daemon, resource: String, event: ImageEvent) -> Option<Input> {
        let of = daemon.resource(&resource)?;
        let result = match event {
            ImageEvent::Checked(result) => result,
            ImageEvent::Reported(report) => return self.on_image_report(resource, *report),
        };
        if (result == Ok(true) || of.settings().exec.has_stack()) && !self.images.0.contains_key(&resource) {
            let (goal, goals) = watch::channel(goal_of(daemon, of, None));
            spawn_local(process::run(goals, self.to_loop.clone(), self.starter.clone()));
            self.images
                .0
                .insert(resource.clone(), Helper { goal, report: Report::default(), check_fault: None, request: None });
        }
        let Some(helper) = self.images.0.get_mut(&resource) else {
            if result.is_ok() {
                self.queue_input(Input::ImagesChecked {
                    resource: resource.clone(),
                    images: Vec::new(),
                    awaits_rehearsal: false,
                });
            }
            return Some(Input::PartsChecked { resource, result: result.map(drop) });
        };
        helper.check_fault = result.err();
        Some(helper.verdict(resource))
    }

    fn on_image_report(&mut self, resource: String, report: Report) -> Option<Input> {
        let helper = self.images.0.get_mut(&resource)?;
        let old = std::mem::replace(&mut helper.report, report.clone());
        let verdict = helper.verdict(resource.clone());
        if report.fault != old.fault {
            self.queue_input(verdict);
        }
        if report.findings != old.findings {
            let mut findings = report.findings.clone();
            findings.iter_mut().for_each(|finding| finding.clean(&printable::line));
            self.queue_input(Input::Checked(Source::Images(resource.clone()), findings));
        }
        Some(Input::ImagesChecked { resource, images: report.images?, awaits_rehearsal: report.awaits_rehearsal })
    }

    pub(super) fn on_image_call(&mut self, daemon: &Daemon, Call { caller, message, reply }: Call) {
        let is_allowed = |name: &&str| !matches!(&caller, Caller::Remote(from) if from.resource != *name);
        let of = message.str("resource0").filter(is_allowed).and_then(|name| daemon.resource(name));
        let _ = reply.send(match (of, json_of(&message)) {
            (Some(of), Ok(call)) => with_json(List::new(), &self.answer_image_call(of, call)),
            (None, _) => failure("there is no such resource"),
            (_, Err(error)) => error.encode(),
        });
        self.update_image_goals(daemon, false);
    }

    fn answer_image_call(&mut self, of: &Supervisor, ImageCall { id, kind, part }: ImageCall) -> ImageReply {
        let (settings, last_node) = (of.settings(), of.image_facts().last.node().to_owned());
        let Some(helper) = self.images.0.get_mut(&settings.name) else { return ImageReply { last_node, answer: None } };
        if let Some(kind) = kind {
            // The restart itself reports a wrong name.
            let parts = part.map_or(0..usize::MAX, |part| settings.exec.parts_to_restart(&part).unwrap_or_default());
            let until = clock::now() + settings.stop_timeout + settings.start_timeout + REQUEST_MARGIN;
            helper.request = Some((Request { id, kind, parts }, until));
        } else {
            helper.request.take_if(|(request, _)| request.id == id);
        }
        let answer = helper.report.answer.clone().filter(|(answered, _)| *answered == id);
        ImageReply { last_node, answer: Some(answer.map_or(Answer::Waiting, |(_, answer)| answer)) }
    }
}
