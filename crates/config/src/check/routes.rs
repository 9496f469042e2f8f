//! Checks the `route` lines across all resources.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString as _;

use super::super::diagnostic::Problems;
use super::super::params::Scope;
use super::super::problem::Problem;
use super::super::route::MAX_ROUTES;
use super::super::syntax::Section;

/// Each address or name belongs to one line, and each ID to one node.
pub(super) fn check(file: &Section, problems: &mut Problems) {
    let mut owners = BTreeMap::new();
    for resource in file.sections(Scope::Resource) {
        let is_node = |name: &&str| {
            file.node_lines.iter().any(|line| line.name == *name)
                || resource.node_sections.iter().any(|own| own.name == *name)
        };
        for (route, span) in &resource.routes {
            let ids: BTreeSet<_> = route.nodes().map(|node| route.id_of(node)).collect();
            if let Some(other) = owners.insert(route.to_string(), &resource.name) {
                problems.report(span.clone(), &Problem::PartTwice { part: "this route", other });
            } else if owners.len() == MAX_ROUTES + 1 {
                problems.report(span.clone(), &Problem::TooManyRoutes(MAX_ROUTES));
            } else if let Some(name) = route.nodes().find(|name| !is_node(name)).filter(|_| !file.damaged) {
                problems.report(span.clone(), &Problem::NeitherOptionNorNode(name));
            } else if ids.len() < route.nodes().count() {
                problems.report(span.clone(), &Problem::SameRouteId);
            }
        }
    }
}
