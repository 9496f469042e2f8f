//! Converts what 53ab386, the first build of 1.0.0-beta.1, has left under /run. Those files last until the next boot.

use std::path::Path;

use super::drop_in::{self, UnitGuard};
use super::family::UnitProperties;
use crate::container::of_unit::{self, Containers};

/// A record of containers had only lines with this prefix, each with an `ExecStop=` command. Later releases wrote them
/// beside today's lines.
const COMMAND: &str = "end ";
/// The ID of a unit of which only those commands are known.
const UNKNOWN_UNIT: &str = "-";

/// Adds the second drop-in to the services that have only the first. systemd's reload is noted beforehand, so that it
/// follows even after a crash.
pub(super) fn add_service_drop_ins(
    (run, guard): (&Path, &UnitGuard),
    mut units: Vec<String>,
    show: impl FnOnce(&[String]) -> Result<Vec<UnitProperties>, String>,
) -> Result<(), String> {
    units.retain(|unit| guard.lacks_service_drop_in(unit));
    if units.is_empty() {
        return Ok(());
    }
    let shown = show(&units)?;
    drop_in::set_reload_pending(run)?;
    shown.iter().try_for_each(|unit| guard.write_service_drop_in(unit.id(), unit.has_own_root()).map(drop))
}

/// Converts the lines of a record as they are read. This writes nothing: the next change of the record stores the result.
pub(super) fn record(mut lines: Vec<String>) -> Vec<String> {
    let commands: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix(COMMAND)).collect();
    if commands.is_empty() || !Containers::parse(&lines).is_empty() {
        return lines;
    }
    let mut unit = UnitProperties::default();
    unit.set("Id", UNKNOWN_UNIT);
    unit.set_commands("ExecStop", commands.into_iter());
    lines.extend(Containers(vec![unit]).lines());
    // That release did not ask the engine, so it may have started containers.
    lines.push(of_unit::ENGINE_WORKS.to_owned());
    lines
}

/// Replaces bare commands with the `present` containers of the family, which include the user, the directory and the
/// variables that the commands need. If there are none, the commands stay.
pub(super) fn complete(mut recorded: Containers, present: impl FnOnce() -> Containers) -> Containers {
    if recorded.0.iter().all(|unit| unit.id() != UNKNOWN_UNIT) {
        return recorded;
    }
    recorded = recorded.and(present());
    if recorded.0.len() > 1 {
        recorded.0.retain(|unit| unit.id() != UNKNOWN_UNIT);
    }
    recorded
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hastmon_part::service_manager::now;

    use super::super::mock_programs::engine;
    use super::*;
    use crate::container::of_unit::Ending;

    const STOP: &str = "{ path=x ; argv[]=docker stop web ; ignore_errors=no ; pid=0 }";

    fn old() -> Vec<String> {
        vec!["/system.slice/web.service".into(), "end docker stop web".into()]
    }

    fn present() -> Vec<String> {
        vec!["container Id=web.service".into(), format!("container ExecStop={STOP}"), "container User=web".into()]
    }

    /// A stop stores the record before and after it has asked systemd, and may crash at either point.
    #[test]
    fn record_of_53ab386_ends_its_container_after_a_crash_at_any_step() {
        assert!(Containers::engine_may_have_worked(&record(old())));
        let stored = Containers::parse(&record(old())).lines();
        for lines in [old(), stored] {
            let read = || Containers::parse(&record(lines.clone()));
            let completed = complete(read(), || Containers::parse(&present())).lines();
            assert_eq!(completed, present());
            assert_eq!(record(completed), present());
            let engine = engine();
            engine.put("web.runs", "");
            let until = now() + Duration::from_secs(60);
            assert_eq!(complete(read(), Containers::default).end(&engine.path(), Ending::Killed, until), Ok(()));
            assert!(!engine.directory().join("web.runs").exists());
        }
    }

    #[test]
    fn record_of_3728bba6_needs_no_query() {
        let lines = record([present(), vec!["end docker stop web".into()]].concat());
        assert!(!Containers::engine_may_have_worked(&lines));
        assert_eq!(complete(Containers::parse(&lines), || panic!("systemd was asked")).lines(), present());
    }
}
