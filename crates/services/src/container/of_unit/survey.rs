//! Asks the engine about the containers of a unit. systemd calls a unit active although its containers have exited, and
//! inactive although the engine has started them at boot.

use std::ffi::OsStr;
use std::time::Duration;

use hastmon_part::PartState;

use super::{Engine, Presence, Target, has_container};
use crate::container::{Container, Health, State};
use crate::unit::family::{UnitFamily, UnitProperties};

/// The state of the containers of an active family. It is unclear only if a unit has none left. Lesser faults are left
/// to the engine, because hastmon could only restart the whole unit.
pub(crate) fn state(family: &UnitFamily, path: &OsStr, until: Duration) -> PartState {
    let mut state = PartState::Running;
    for unit in family.all().filter(|unit| unit.is_active() && has_container(unit)) {
        let Some(engine) = engine_of(unit, path, until) else { continue };
        let containers = list(&engine);
        if containers.iter().any(Container::is_alive) {
            if let Some(faulty) = containers.iter().find(|container| is_faulty(container)) {
                state = PartState::Degraded(faulty.describe());
            }
            continue;
        }
        match engine.presence() {
            // A client in the foreground may still be creating its container, and exits with it.
            Presence::Gone if matches!(unit.get("MainPID"), "" | "0") => {
                return PartState::Unclear(format!("{} is active, but none of its containers runs", unit.id()));
            }
            Presence::Unknown(_) => state = PartState::Degraded("its container engine gives no answer".to_owned()),
            Presence::Gone | Presence::Running(_) => {}
        }
    }
    state
}

const fn is_faulty(container: &Container) -> bool {
    match container.state {
        State::Running(Health::Good | Health::Starting) | State::Created => false,
        // Without a restart policy it may be a job that has finished.
        State::Exited(Some(0) | None) => container.restart.is_some(),
        State::Running(Health::Failing) | State::Paused | State::Restarting | State::Exited(_) => true,
    }
}

/// Whether the engine reports a container of the family as running.
pub(crate) fn any_runs(family: &UnitFamily, path: &OsStr, until: Duration) -> bool {
    let mut engines = family.all().filter(|unit| has_container(unit)).filter_map(|unit| engine_of(unit, path, until));
    engines.any(|engine| matches!(engine.presence(), Presence::Running(_)))
}

/// The containers that the engine describes, also those that stay in the control group of their unit.
pub(crate) fn containers(family: &UnitFamily, path: &OsStr, until: Duration) -> Vec<Container> {
    family.all().flat_map(|unit| of_unit(unit, path, until)).collect()
}

pub(super) fn of_unit(unit: &UnitProperties, path: &OsStr, until: Duration) -> Vec<Container> {
    engine_of(unit, path, until).as_ref().map(list).unwrap_or_default()
}

/// Warns of a container that its engine starts at boot.
pub(crate) fn restart_warning(family: &UnitFamily, path: &OsStr, until: Duration) -> Option<String> {
    containers(family, path, until).into_iter().find_map(|Container { name, restart, project, .. }| {
        let policy = restart.filter(|policy| policy != "on-failure")?;
        let other_way = if project.is_empty() { "" } else { ", or replace this line with `compose DIRECTORY`" };
        Some(format!(
            "container {name} has the restart policy {policy}, so after a power loss it runs on two nodes until hastmon \
             stops it: remove the policy{other_way}"
        ))
    })
}

/// `None` if the unit names no container.
fn engine_of<'a>(unit: &UnitProperties, path: &'a OsStr, until: Duration) -> Option<Engine<'a>> {
    Engine::of(unit, path, until).ok().filter(|engine| !engine.targets.is_empty())
}

fn list(engine: &Engine<'_>) -> Vec<Container> {
    engine.targets.iter().filter_map(|target| list_target(engine, target)).flatten().collect()
}

pub(super) fn list_target(engine: &Engine<'_>, target: &Target) -> Option<Vec<Container>> {
    let output = |words: Vec<String>| {
        engine.environment.run(&words, engine.until).ok().filter(|ran| ran.succeeded()).map(|ran| ran.output)
    };
    let names = if target.compose.is_some() {
        // podman-compose always lists stopped containers, and has no option for that.
        let listed = output(target.command(&["ps", "-q", "-a"])).or_else(|| output(target.command(&["ps", "-q"])))?;
        listed.split_whitespace().map(str::to_owned).collect()
    } else {
        target.names.clone()
    };
    if names.is_empty() {
        return None;
    }
    let named = Target { engine: target.engine.clone(), compose: None, names };
    let all = Container::parse_all(&output(named.command(&["inspect", "--type=container"]))?).ok()?;
    Some(all.into_iter().filter(|container| !container.is_one_off).collect())
}
