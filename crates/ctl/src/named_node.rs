//! Keeps a command with `--node` from acting on another node. The option selects a node's lines of the configuration,
//! and nodes usually have the same path for their control socket.

use std::path::{Path, PathBuf};

use hastmon_core::config::DEFAULT_CONTROL;
use hastmon_host::cli::CommonArgs;
use hastmon_host::config_file::ConfigSource;

use crate::cli::{CtlArgs, CtlCommand};
use crate::client::{ControlError, about, find_running_daemon};

/// Refuses a command that would use the daemon, the data or the history of another node than the named one.
pub(crate) fn check(args: &CtlArgs) -> Result<(), ControlError> {
    let Some(named) = args.common.node.as_deref().filter(|_| uses_this_host(&args.command)) else { return Ok(()) };
    let control = control_socket(args);
    let of_daemon = about(&control).map(|about| about.identity.0);
    match of_daemon.or_else(|| node_by_host_name(args, &control)) {
        Some(actual) if !is_same(named, &actual) => Err(ControlError::Refused(format!(
            "Nothing was done: this is {actual}, not {named}, and --node does not send a command to another host. \
             Run the command on {named}"
        ))),
        _ => Ok(()),
    }
}

/// The other commands work on a file, which may be meant for any node.
const fn uses_this_host(command: &CtlCommand) -> bool {
    match command {
        CtlCommand::History(history) => history.statedir.is_none() || history.cluster,
        CtlCommand::Check { .. }
        | CtlCommand::Dump { .. }
        | CtlCommand::Setup(_)
        | CtlCommand::DeployStep
        | CtlCommand::Import(_)
        | CtlCommand::Man { .. }
        | CtlCommand::Completion { .. }
        | CtlCommand::CompleteNames { .. } => false,
        _ => true,
    }
}

/// The socket that the command will use. Errors of the configuration are left to the command.
fn control_socket(args: &CtlArgs) -> PathBuf {
    if let Some(path) = &args.control {
        return path.clone();
    }
    match ConfigSource::new(&args.common).and_then(|source| source.read()) {
        Ok((config, _)) => config.control.into(),
        Err(_) => find_running_daemon(args).unwrap_or_else(|| DEFAULT_CONTROL.into()),
    }
}

/// The node that this host is without `--node`, if that node uses the socket `control`.
fn node_by_host_name(args: &CtlArgs, control: &Path) -> Option<String> {
    let (config, _) = ConfigSource::new(&CommonArgs { node: None, ..args.common.clone() }).ok()?.read().ok()?;
    let is_listed = config.resources.iter().any(|it| it.nodes.iter().any(|node| node == config.own_name()));
    (is_listed && Path::new(&config.control) == control).then(|| config.own_name().to_owned())
}

/// One of the names may lack the domain.
fn is_same(one: &str, other: &str) -> bool {
    one == other || one.split('.').next() == Some(other) || other.split('.').next() == Some(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_may_be_left_out_but_not_differ() {
        assert!(is_same("a", "a") && is_same("a", "a.example.org") && is_same("a.example.org", "a"));
        assert!(!is_same("a", "ab") && !is_same("db.east", "db.west"));
    }
}
