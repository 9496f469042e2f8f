//! Builds the one-line summary of this node that the service manager shows. It only reports what the state machines
//! know.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::resource::Supervisor;
use crate::types::{Role, State};

/// Maximum number of resource names listed per group, so that the summary fits on a terminal line. The rest are
/// counted.
const MAX_NAMES: usize = 3;

/// Returns the summary line for all resources of a node.
pub fn headline(resources: &[Supervisor]) -> String {
    // A resource in a crash loop runs only intermittently, so show it as starting.
    let state = |of: &Supervisor| match of.role_machine() {
        Some(machine) if machine.crash_loop_exits().is_some() && !machine.has_recovered() => State::Starting,
        _ => of.state().unwrap_or(State::Unknown),
    };
    let line =
        format_groups(resources.iter().map(|of| (of.settings().name.as_str(), of.role(), state(of), of.is_paused())));
    let not_running =
        format_names(resources.iter().filter(|of| of.down_alert.is_logged()).map(|of| of.settings().name.as_str()));
    match not_running {
        _ if line.is_empty() => "no resource is configured for this node".to_string(),
        Some(names) => format!("NOBODY RUNS {names}; {line}"),
        None => line,
    }
}

fn format_groups<'a>(resources: impl Iterator<Item = (&'a str, Role, State, bool)> + Clone) -> String {
    let of = |is: fn(Role, State) -> bool| {
        format_names(resources.clone().filter(move |(_, role, state, _)| is(*role, *state)).map(resource_name))
    };
    let parts = [
        (
            "PAUSED, nothing fails over",
            format_names(resources.clone().filter(|(.., is_paused)| *is_paused).map(resource_name)),
        ),
        ("runs", of(|role, state| (role, state) == (Role::Primary, State::Run))),
        ("primary, does not run", of(|role, state| role == Role::Primary && state != State::Run)),
        ("stands by", of(|role, _| role == Role::Secondary)),
        ("watches", of(|role, _| role == Role::Witness)),
        ("off", of(|role, _| role == Role::Init)),
    ];
    let groups = parts.iter().filter_map(|(what, names)| names.as_ref().map(|names| format!("{what}: {names}")));
    groups.collect::<Vec<_>>().join("; ")
}

fn resource_name((name, ..): (&str, Role, State, bool)) -> &str {
    name
}

fn format_names<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names: Vec<&str> = names.collect();
    match names.as_slice() {
        [] => None,
        [first @ .., _] if first.len() < MAX_NAMES => Some(names.join(", ")),
        all => {
            let more = all.len() - MAX_NAMES;
            Some(format!("{} and {more} more", all.iter().take(MAX_NAMES).copied().collect::<Vec<_>>().join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_lists_each_group_with_paused_resources_first() {
        let resources = [
            ("web", Role::Primary, State::Run, true),
            ("db", Role::Primary, State::Starting, false),
            ("mail", Role::Secondary, State::Stopped, false),
            ("x", Role::Witness, State::Run, false),
            ("y", Role::Init, State::Unknown, false),
        ];
        assert_eq!(
            format_groups(resources.into_iter()),
            "PAUSED, nothing fails over: web; runs: web; primary, does not run: db; stands by: mail; watches: x; off: y"
        );
        assert_eq!(format_groups([].into_iter()), "");
    }

    #[test]
    fn summary_names_at_most_three_resources_per_group() {
        let resources = |count: usize| {
            ["a", "b", "c", "d", "e"].map(|name| (name, Role::Primary, State::Run, false)).into_iter().take(count)
        };
        assert_eq!(format_groups(resources(3)), "runs: a, b, c");
        assert_eq!(format_groups(resources(5)), "runs: a, b, c and 2 more");
    }
}
