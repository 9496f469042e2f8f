//! Answers the call with which `check`, `drill` and `setup` search this host for files that a move would leave behind.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::config::{Program, Resource};
use hastmon_core::node::Daemon;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::call::{Call, failure, with_json};
use hastmon_host::left_behind::{OP, Survey};
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::prepare;

/// Leaves time for the slowest answers of a container engine.
const TIME_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn on_call(daemon: &Daemon, starter: Rc<Starter>, Call { message, reply, .. }: Call) {
    let Some(of) = message.str("resource0").and_then(|name| daemon.resource(name)) else {
        return drop(reply.send(failure("there is no such resource")));
    };
    let (resource, node) = (Box::new(of.settings().clone()), daemon.config().node.clone());
    spawn_local(async move {
        let _ = reply.send(match survey(&starter, &resource, &node).await {
            Ok(survey) => with_json(List::new(), &survey),
            Err(error) => failure(&error.to_string()),
        });
    });
}

async fn survey(starter: &Starter, resource: &Resource, node: &str) -> io::Result<Survey> {
    let Resource { exec: exec @ Program::Parts(_), name, .. } = resource else { return Ok(Survey::default()) };
    let reason = "hastmon looks for files that a move would leave behind";
    let mut command =
        prepare((exec, name, false), resource.own_name(node), resource.role_on_start, (OP, TIME_LIMIT), reason)?;
    command.arg(OP).arg(name).args(&resource.local_paths);
    let output = super::part_checks::run(starter, command, TIME_LIMIT).await?.ok_or(io::ErrorKind::TimedOut)?;
    Ok(serde_json::from_slice(&output.stdout)?)
}
