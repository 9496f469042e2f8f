//! `witness_instance`: a witness that shares its host with those of other clusters. It has its own paths, and uses
//! none of the programs, devices and ports that the file names for all nodes.

use alloc::format;
use alloc::vec::Vec;

use super::super::diagnostic::Problems;
use super::super::limits::{WITNESS_RUN_DIRECTORY, WITNESS_STATE_DIRECTORY};
use super::super::params::Name;
use super::super::problem::Problem;
use super::super::program::Program;
use super::super::value::Value;
use super::super::{Config, StopFailure};
use super::Layers;
use crate::types::Role;

/// Adapts the configuration if this node is an instance. `layers` then holds only its own section.
pub(super) fn apply(mut config: Config, layers: &Layers<'_>, problems: &mut Problems) -> Config {
    let Some(setting) = layers.find(Name::WitnessInstance) else { return config };
    let Some(Value::Instance(name)) = &setting.value else { return config };
    config.witness_instance = Some(name.clone());
    config.control = layers.path(Name::Control).unwrap_or_else(|| format!("{WITNESS_RUN_DIRECTORY}/{name}/control"));
    config.statedir = layers.path(Name::Statedir).unwrap_or_else(|| format!("{WITNESS_STATE_DIRECTORY}/{name}/state"));
    if let Some(resource) = config.resources.iter().find(|resource| resource.role_on_start != Role::Witness) {
        problems.report(setting.span.clone(), &Problem::InstanceRuns { resource: &resource.name });
    }
    for resource in &mut config.resources {
        resource.exec = Program::Parts(Vec::new());
        resource.notify.clone_from(&config.notify);
        resource.on_stop_failure = StopFailure::Log;
        resource.is_vote_only = true;
    }
    config
}
