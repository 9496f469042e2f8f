//! Decides what a new configuration does to one resource on this node. The daemon executes this plan, and `check`,
//! `upgrade`, `reload` and `apply` print it.

use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::config::{AddressChange, Config, Part, Program, Resource};
use crate::preview::{CopyEffect, Effect};
use crate::types::Role;

/// The settings of a resource whose change can interrupt it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    pub(crate) exec: Program,
    pub(crate) role_on_start: Role,
}

/// The definitions of a configuration, by the name of their resource.
pub type Definitions = BTreeMap<String, Definition>;

impl Definition {
    pub(crate) fn of(resource: &Resource) -> Self {
        Self { exec: resource.exec.clone(), role_on_start: resource.role_on_start }
    }

    /// The definition of each resource.
    pub fn all(config: &Config) -> Definitions {
        config.resources.iter().map(|resource| (resource.name.clone(), Self::of(resource))).collect()
    }
}

/// The resource on this node before the reload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts<'a> {
    /// The script or parts in use. They differ from the configured ones during a pause, or after a failed stop.
    pub(crate) program: &'a Program,
    /// The worker's parts, if it runs the resource and can change some of them meanwhile.
    pub(crate) readdressable: Option<&'a Program>,
    pub(crate) role: Role,
    pub(crate) role_on_start: Role,
    /// The resource runs here, or is starting.
    pub(crate) is_up: bool,
    /// A stop has failed here, or has not finished.
    pub(crate) may_still_run: bool,
    pub(crate) is_paused: bool,
    pub(crate) is_legacy: bool,
    /// An earlier reload has made this node a witness or a data node, and the role has not changed yet.
    pub(crate) witness_change_pending: bool,
}

/// How the worker gets the new script or parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgramChange {
    /// The old ones stay in use until the pause ends.
    AfterPause,
    /// Some parts are added and removed, and the others keep running.
    Readdress,
    /// The worker stops the resource with the old ones, and is replaced.
    Restart,
}

/// The effects of a reload on one resource, apart from settings that apply without an interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReloadPlan {
    pub(crate) program: Option<ProgramChange>,
    /// The node becomes a witness, or ceases to be one, as soon as it can.
    pub(crate) changes_witness: bool,
    /// The node remains primary although it is now configured as a witness.
    pub(crate) must_move: bool,
    pub(crate) effect: Option<Effect>,
    pub(crate) copy: Option<CopyEffect>,
}

/// Plans a reload. `new` is `None` if the resource is removed.
pub(crate) fn plan_reload(old: &Facts<'_>, new: Option<&Definition>) -> ReloadPlan {
    let copy = old.program.database().filter(|_| has_copy(old.role, old.role_on_start));
    let Some(new) = new else {
        let effect = if old.is_up || old.may_still_run { Effect::Stopped } else { Effect::Removed };
        return ReloadPlan { effect: Some(effect), copy: copy_effect(copy, None), ..ReloadPlan::default() };
    };
    let program = (old.role != Role::Init && *old.program != new.exec).then(|| program_change(old, &new.exec));
    let is_witness = new.role_on_start == Role::Witness;
    let changes_witness =
        old.witness_change_pending ^ (is_witness != (old.role_on_start == Role::Witness) && !old.is_legacy);
    let must_move = changes_witness && is_witness && old.role == Role::Primary;
    let effect = match program.filter(|_| old.is_up) {
        Some(ProgramChange::Restart) => Some(Effect::Restarted),
        Some(ProgramChange::Readdress) => Some(Effect::Readdressed),
        Some(ProgramChange::AfterPause) => Some(Effect::AfterPause),
        None => must_move.then_some(Effect::MustMove),
    };
    let retires = changes_witness && is_witness && old.role == Role::Secondary && !old.is_paused;
    let next = new.exec.database().filter(|_| !retires && has_copy(old.role, new.role_on_start));
    let next = if program == Some(ProgramChange::AfterPause) { next.and(copy) } else { next };
    ReloadPlan { program, changes_witness, must_move, effect, copy: copy_effect(copy, next) }
}

/// How the worker changes to `new`.
pub(crate) fn program_change(old: &Facts<'_>, new: &Program) -> ProgramChange {
    if old.is_paused {
        ProgramChange::AfterPause
    } else if old.readdressable.is_some_and(|runs| AddressChange::between(runs, new).is_some()) {
        ProgramChange::Readdress
    } else {
        ProgramChange::Restart
    }
}

/// Whether a node in this role keeps a copy of a replicated resource.
pub(crate) fn has_copy(role: Role, role_on_start: Role) -> bool {
    Role::Witness != if role == Role::Init { role_on_start } else { role }
}

fn copy_effect(old: Option<&Part>, new: Option<&Part>) -> Option<CopyEffect> {
    let (old, Some(new)) = (old?, new) else { return Some(CopyEffect::Stopped) };
    let has_other_data = !old.is_same_kind(new) || old.data_location() != new.data_location();
    let restart = if old.properties().survives_restart { CopyEffect::Restarted } else { CopyEffect::Emptied };
    (old != new).then_some(if has_other_data { CopyEffect::Moved } else { restart })
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::node::Action;
    use crate::testing::net::{B, Net};
    use crate::testing::{RESOURCE, s};

    fn plan(role: Role, old: &str, new: &str, change: fn(&mut Facts<'_>)) -> ReloadPlan {
        let [program, exec] = [old, new].map(|lines| Program::from_lines(lines).unwrap());
        let mut facts = Facts {
            program: &program,
            readdressable: (role == Role::Primary).then_some(&program),
            role,
            role_on_start: Role::Secondary,
            is_up: role == Role::Primary,
            may_still_run: false,
            is_paused: false,
            is_legacy: false,
            witness_change_pending: false,
        };
        change(&mut facts);
        plan_reload(&facts, (!new.is_empty()).then_some(&Definition { exec, role_on_start: Role::Secondary }))
    }

    #[test]
    fn effect_on_the_primary_depends_on_the_parts_and_the_state() {
        use Effect::{AfterPause, Readdressed, Restarted, Stopped};
        let old = "process env.PASSWORD=old /p";
        for (new, running, starting, paused) in [
            (old, None, None, None),
            ("process env.PASSWORD=new /p", Some(Restarted), Some(Restarted), Some(AfterPause)),
            (&format!("address 10.0.0.9/24\n{old}"), Some(Readdressed), Some(Restarted), Some(AfterPause)),
            ("", Some(Stopped), Some(Stopped), Some(Stopped)),
        ] {
            let effect = |change| plan(Role::Primary, old, new, change).effect;
            assert_eq!(effect(|_| ()), running, "{new}");
            assert_eq!(effect(|facts| facts.readdressable = None), starting, "{new}");
            assert_eq!(effect(|facts| facts.is_paused = true), paused, "{new}");
            assert_eq!(effect(|facts| facts.is_up = false), new.is_empty().then_some(Effect::Removed), "{new}");
        }
    }

    const COPIES: [(&str, &str, Option<CopyEffect>); 7] = [
        ("postgresql /a", "postgresql /a\nunit x", None),
        ("postgresql /a", "postgresql /a/ sslmode=disable", Some(CopyEffect::Restarted)),
        ("postgresql /a", "postgresql /b", Some(CopyEffect::Moved)),
        ("postgresql /a", "redis /a", Some(CopyEffect::Moved)),
        ("redis /a", "redis /b", Some(CopyEffect::Emptied)),
        ("redis /a", "unit x", Some(CopyEffect::Stopped)),
        ("unit x", "redis /a", None),
    ];

    #[test]
    fn changed_database_line_affects_every_copy() {
        for (old, new, expected) in COPIES {
            for role in Role::ALL {
                assert_eq!(plan(role, old, new, |_| ()).copy, expected.filter(|_| role != Role::Witness), "{new}");
            }
            let paused = plan(Role::Secondary, old, new, |facts| facts.is_paused = true).copy;
            assert_eq!(paused, expected.filter(|effect| !effect.restarts()), "{new}");
        }
    }

    #[test]
    fn daemon_ends_exactly_the_copies_that_the_plan_names() {
        let file = |(b, lines)| {
            let nodes = format!("node a 10.0.0.1\n{b} b 10.0.0.2\nnode c 10.0.0.3");
            format!("secret \"a text that is long enough\"\n{nodes}\nresource {RESOURCE} {{\n{lines}\n}}")
        };
        let cases = COPIES.map(|(old, new, _)| (old, ("node", new)));
        for (old, new) in cases.into_iter().chain([("redis /a", ("witness", "redis /a"))]) {
            let mut net = Net::of([file(("node", old)).as_str(); 3]);
            net.wait(s(1));
            net.reload(B, &file(new));
            net.wait(s(1));
            let is_ended = net.nodes[B].log.iter().any(|action| matches!(action, Action::EndCopy(_)));
            assert_eq!(format!("{:?}", net.events(B)).contains("its database server"), is_ended, "{new:?}");
        }
    }
}
