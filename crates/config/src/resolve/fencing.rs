//! Resolves how the nodes of a resource are fenced: by a script, or by an agent for each node.

use alloc::string::String;
use alloc::vec::Vec;

use super::super::cluster;
use super::super::diagnostic::Problems;
use super::super::fence_agent::{FenceAgent, IN_PLACE_OF_SCRIPT};
use super::super::params::Name;
use super::super::problem::Problem;
use super::super::syntax::Section;
use super::{Layers, node_names, parts};

/// The agents that apply. A `fence` script of the resource overrides them.
pub(super) fn agents(layers: &Layers<'_>) -> Vec<FenceAgent> {
    let lines = layers.present().flat_map(|section| &section.fence_agents);
    lines.filter(|_| layers.find(Name::Fence).is_none()).map(|(agent, _)| agent.clone()).collect()
}

/// The value of [`Resource::fence`](super::Resource::fence).
pub(super) fn method(layers: &Layers<'_>) -> Option<String> {
    layers.path(Name::Fence).or_else(|| (!agents(layers).is_empty()).then(|| IN_PLACE_OF_SCRIPT.into()))
}

/// Checks that each node that may run a resource has exactly one agent, if any node has one.
pub(super) fn check(file: &Section, problems: &mut Problems) {
    let Some((_, first)) = file.fence_agents.first().filter(|_| !file.damaged) else { return };
    if let Some(script) = file.setting(Name::Fence) {
        problems.report(script.span.clone(), &Problem::ScriptAndAgents);
    }
    let mut nodes =
        if file.has_lines { cluster::names_of(file) } else { file.resources.iter().flat_map(node_names).collect() };
    nodes.sort_unstable();
    nodes.dedup();
    let mut covered: Vec<String> = Vec::new();
    for (FenceAgent { node, .. }, span) in &file.fence_agents {
        if covered.contains(node) {
            problems.report(span.clone(), &Problem::TwoFenceAgents { node });
        } else if nodes.contains(&node.as_str()) {
            covered.push(node.clone());
        } else {
            problems.report(span.clone(), &Problem::NotInLines { name: node, nodes: nodes.clone() });
        }
    }
    let fenced = file.resources.iter().filter(|resource| resource.setting(Name::Fence).is_none());
    for node in fenced.flat_map(|resource| parts::data_nodes(file, resource)) {
        if !covered.contains(&node) {
            // Without `node` lines, a witness may get its role by hand.
            problems.report(first.clone(), &Problem::NoFenceAgent { node: &node, is_needed: file.has_lines });
            covered.push(node);
        }
    }
}
