//! Dependencies through which a unit runs where hastmon has not started it: a boot starts the unit through other
//! units, or the unit starts other units that keep running after it has stopped.

use std::collections::{BTreeMap, BTreeSet};

use super::drop_in;
use super::family::{UnitFamily, UnitProperties};

/// Dependencies are followed this far. Each step takes one call of `systemctl`.
const MAX_DEPTH: usize = 8;
/// The properties that list the units that a unit starts.
const STARTS: [&str; 4] = ["Wants", "Requires", "BindsTo", "Upholds"];
/// The properties that list the units that start a unit.
const STARTED_BY: [&str; 5] = ["WantedBy", "RequiredBy", "BoundBy", "UpheldBy", "TriggeredBy"];
/// Beginnings of the names of units that belong to the host, and are meant to run on every node.
const OF_THE_HOST: [&str; 10] =
    ["systemd-", "dbus", "network", "sysinit.", "basic.", "-.mount", "tmp.mount", "docker.", "containerd.", "podman."];
/// Kinds of units that can do harm on a second node, or start such units.
const KINDS: [&str; 6] = [".service", ".socket", ".timer", ".path", ".mount", ".target"];

/// Asks systemd about units.
pub(super) type Show<'a> = &'a dyn Fn(&[String]) -> Result<Vec<UnitProperties>, String>;

/// A chain of dependencies by which each boot starts a unit.
#[derive(Clone, Debug)]
pub(super) struct BootChain {
    /// The unit at the end of the chain.
    pub(super) started: String,
    /// The unit that a boot target starts.
    pub(super) starter: String,
    /// A unit in the chain that `systemctl disable` can take out of it.
    pub(super) enabled: Option<String>,
}

/// The shortest chain by which a boot starts one of these units through other units.
pub(super) fn boot_chain(units: &[&UnitProperties], show: Show<'_>) -> Result<Option<BootChain>, String> {
    let mut seen: BTreeSet<String> = units.iter().map(|unit| unit.id().to_owned()).collect();
    let begin = |unit: &&UnitProperties| {
        ((*unit).clone(), BootChain { started: unit.id().to_owned(), starter: String::new(), enabled: None })
    };
    let mut level: Vec<(UnitProperties, BootChain)> = units.iter().map(begin).collect();
    for _ in 0..MAX_DEPTH {
        let starters =
            level.iter().flat_map(|(unit, chain)| unit.values(&STARTED_BY).map(|name| (name, chain.clone())));
        let next: BTreeMap<String, BootChain> = starters.filter(|(name, _)| seen.insert(name.clone())).collect();
        if next.is_empty() {
            break;
        }
        let shown = show(&next.keys().cloned().collect::<Vec<_>>())?;
        level = shown.into_iter().zip(next.into_values()).collect();
        for (unit, chain) in &mut level {
            unit.id().clone_into(&mut chain.starter);
            if unit.get("UnitFileState") == "enabled" {
                chain.enabled.get_or_insert_with(|| unit.id().to_owned());
            }
            if unit.starts_at_boot() {
                return Ok(Some(chain.clone()));
            }
        }
    }
    Ok(None)
}

/// The units that a family starts and nothing stops. `siblings`: the other units of the resource.
pub(super) fn left_running(family: &UnitFamily, siblings: &[String], show: Show<'_>) -> Result<Vec<String>, String> {
    let stopped: BTreeSet<String> = family.all().map(|unit| unit.id().to_owned()).chain(siblings.to_vec()).collect();
    let (mut seen, mut left) = (stopped.clone(), Vec::new());
    let mut level: Vec<UnitProperties> = family.all().cloned().collect();
    for _ in 0..MAX_DEPTH {
        let started = level.iter().flat_map(|unit| unit.values(&STARTS));
        let names: Vec<String> = started.filter(|name| may_matter(name) && seen.insert(name.clone())).collect();
        if names.is_empty() {
            break;
        }
        level.clear();
        for unit in show(&names)? {
            let is_guarded = unit.values(&["DropInPaths"]).any(|path| path.ends_with(drop_in::NAME))
                || unit.values(&["Id", "Names", "PartOf"]).any(|name| stopped.contains(&name));
            // A unit that each boot starts runs on all nodes by the administrator's choice.
            if is_guarded || unit.starts_at_boot() || boot_chain(&[&unit], show)?.is_some() {
                continue;
            }
            let follows = unit.values(&["BindsTo"]).any(|name| stopped.contains(&name));
            if keeps_running(&unit) && !follows {
                left.push(unit.id().to_owned());
            }
            level.push(unit);
        }
    }
    Ok(left)
}

fn may_matter(name: &str) -> bool {
    KINDS.iter().any(|kind| name.ends_with(kind)) && !OF_THE_HOST.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether something of a unit remains once it is started.
fn keeps_running(unit: &UnitProperties) -> bool {
    let is_setup = unit.is_transient_oneshot() || (unit.get("Type") == "oneshot" && unit.get("ExecStop").is_empty());
    // systemd only observes a mount that has no unit file, and cannot start it.
    let is_observed = unit.id().ends_with(".mount") && unit.get("FragmentPath").is_empty();
    unit.get("LoadState") == "loaded"
        && unit.get("StopWhenUnneeded") != "yes"
        && !(is_setup || is_observed || unit.id().ends_with(".target"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Units, each as its name and its properties, separated by "|". The first one is hastmon's.
    fn with<T>(units: &[&str], ask: impl Fn(&UnitFamily, Show<'_>) -> Result<T, String>) -> T {
        let parse = |unit: &&str| {
            UnitProperties::parse(&format!("LoadState=loaded\nId={}\n", unit.replace('|', "\n"))).remove(0)
        };
        let all: Vec<UnitProperties> = units.iter().map(parse).collect();
        let find =
            |name: &String| all.iter().find(|unit| unit.id() == name).cloned().ok_or(format!("asked for {name}"));
        ask(&UnitFamily { unit: all[0].clone(), members: Vec::new() }, &|names| names.iter().map(find).collect())
            .unwrap()
    }

    #[test]
    fn a_boot_is_found_behind_each_kind_of_dependency() {
        let chain = |units: &[&str]| with(units, |family, show| boot_chain(&[&family.unit], show));
        for property in STARTED_BY {
            let found = chain(&[
                &format!("web.service|{property}=a.service"),
                "a.service|TriggeredBy=a.timer",
                "a.timer|UnitFileState=enabled|WantedBy=timers.target",
            ]);
            let found = found.unwrap();
            assert_eq!((found.starter.as_str(), found.enabled.as_deref()), ("a.timer", Some("a.timer")));
        }
        assert!(chain(&["web.service|WantedBy=own.target", "own.target|Names=own.target default.target"]).is_some());
        assert!(
            chain(&["web.service|WantedBy=a.service", "a.service|UnitFileState=enabled|WantedBy=web.service"])
                .is_none()
        );
    }

    #[test]
    fn a_dependency_that_nothing_stops_is_found() {
        let left = |units: &[&str]| with(units, |family, show| left_running(family, &["own.service".into()], show));
        for property in STARTS {
            assert_eq!(left(&[&format!("web.service|{property}=db.service"), "db.service"]), ["db.service"]);
        }
        let indirect = ["web.service|Wants=pg.service", "pg.service|Type=oneshot|Wants=pg@1.service", "pg@1.service"];
        assert_eq!(left(&indirect), ["pg@1.service"]);
        let web = "web.service|Requires=db.service own.service system.slice sysinit.target docker.service";
        for harmless in [
            "WantedBy=multi-user.target",
            "StopWhenUnneeded=yes",
            "BindsTo=web.service",
            "PartOf=own.service",
            "Type=oneshot|RemainAfterExit=no",
            "DropInPaths=/run/systemd/system/db.service.d/zz-hastmon.conf",
        ] {
            assert_eq!(left(&[web, &format!("db.service|{harmless}")]), [""; 0], "{harmless}");
        }
    }
}
