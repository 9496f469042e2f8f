//! Stops the standby servers of this host when the package is removed. They outlive the daemon, and no unit knows them.

use std::process::Command;

use hastmon_core::config::{Part, Resource};
use hastmon_host::config_file::ConfigSource;
use hastmon_host::helper::parts::{NODE, launcher, named};
use hastmon_host::os::sysexits;
use hastmon_host::plugin_of;
use hastmon_part::detached::DetachMark;
use hastmon_part::store::plugin::SHUTDOWN_TIME;
use hastmon_sys::program;

use crate::cli::CtlArgs;
use crate::client::{ControlError, about, control_in_use};

pub(crate) fn stop(args: &CtlArgs) -> Result<u8, ControlError> {
    let config = ConfigSource::new(&args.common)?.read()?.0;
    if about(&control_in_use(args)?).is_some() {
        return Err(ControlError::Refused("hastmon still runs here: stop it first".into()));
    }
    let mut code = sysexits::OK;
    for resource in config.resources.iter().filter(|it| it.data_nodes().any(|node| node == it.own_name(&config.node))) {
        if let Err(why) = stop_standby(resource, resource.own_name(&config.node)) {
            log::error!("{}: its server STILL RUNS here: {why}", resource.name);
            code = sysexits::REFUSED;
        }
    }
    Ok(code)
}

fn stop_standby(resource: &Resource, node: &str) -> Result<(), String> {
    let name = &resource.name;
    let Some(part) = resource.exec.replicated_part() else { return Ok(()) };
    // The operator has chosen to keep a detached service, or the primary of a paused one.
    let hooks = named(std::slice::from_ref(part), node, std::slice::from_ref(name))?;
    if DetachMark::new(name, node).is_set() || hooks.iter().any(|it| it.part.status().is_up()) {
        return Ok(());
    }
    if let Part::ReplicatedExec(path) = part {
        let variables = [("HASTMON_EVENT", "stop"), ("HASTMON_RESOURCE", name), (NODE, node)];
        let ran = program::run(Command::new(path).args(["stop", name]).envs(variables), Some(SHUTDOWN_TIME));
        let ran = ran.map_err(|error| format!("{path}: {error}"))?;
        return if ran.succeeded() { Ok(()) } else { Err(ran.reason()) };
    }
    plugin_of(part).map_or(Ok(()), |plugin| plugin.shut_down(name, node, launcher))
}
