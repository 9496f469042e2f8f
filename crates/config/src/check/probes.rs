//! Checks the `check` and `require` lines of each resource against its other lines.

use super::super::diagnostic::Problems;
use super::super::limits::MAX_PROBES;
use super::super::params::Name;
use super::super::probe::ProbeTarget;
use super::super::problem::Problem;
use super::super::program::Part;
use super::super::syntax::Section;

/// Checks the probes of one resource.
pub(super) fn check(resource: &Section, problems: &mut Problems) {
    let on_nodes = || resource.node_sections.iter().map(|section| section.probes.as_slice());
    for own in on_nodes().chain([[].as_slice()]) {
        if let Some(extra) = resource.probes.iter().chain(own).nth(MAX_PROBES) {
            problems.report(extra.keyword.clone(), &Problem::TooManyProbes);
        }
    }
    for line in resource.probes.iter().chain(on_nodes().flatten()).filter(|line| line.name == Name::Require) {
        if let ProbeTarget::Unit(unit) = &line.probe.target
            && resource
                .parts
                .iter()
                .any(|line| matches!(line.part.plain(), Part::Unit(part) if is_same_unit(part, unit)))
        {
            problems.report(line.keyword.clone(), &Problem::RequiresOwnUnit(unit));
        }
    }
}

fn is_same_unit(one: &str, other: &str) -> bool {
    one.strip_suffix(".service").unwrap_or(one) == other.strip_suffix(".service").unwrap_or(other)
}
