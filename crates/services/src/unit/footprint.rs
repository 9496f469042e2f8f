//! The directories that the units of a family declare, their configuration, their accounts and their processes.

use std::path::{Path, PathBuf};

use hastmon_part::footprint::{Footprint, Input, Need, Sign, Store};
use hastmon_sys::{control_group, files};

use super::drop_in;
use super::family::{UnitFamily, UnitProperties};
use crate::container::{Container, DEFAULT_FILES};

/// The properties that only this file reads.
pub(super) const PROPERTIES: &str = "DynamicUser,CacheDirectory,LogsDirectory,ConfigurationDirectory,RuntimeDirectory,\
                                     ReadOnlyPaths,BindReadOnlyPaths,StateChangeTimestampMonotonic";
/// These directories in /etc describe the host, although units are named after them.
const OF_THE_HOST: [&str; 4] = ["docker", "network", "ssh", "systemd"];
/// The settings for which systemd creates a directory, each with the parent of that directory.
const CREATED: [(&str, &str); 5] = [
    ("StateDirectory", "/var/lib"),
    ("CacheDirectory", "/var/cache"),
    ("LogsDirectory", "/var/log"),
    ("ConfigurationDirectory", "/etc"),
    ("RuntimeDirectory", "/run"),
];

/// The text between `@` and the type in the name of a unit.
fn instance(unit: &UnitProperties) -> Option<&str> {
    Some(unit.id().rsplit_once('.')?.0.split_once('@')?.1)
}

fn matches(pattern: &str) -> impl Iterator<Item = PathBuf> + use<> {
    glob::glob(pattern).into_iter().flatten().flatten()
}

/// The unit's own files, those that it names, and its place in /etc, such as /etc/grafana for grafana-server.
fn settings(unit: &UnitProperties) -> Vec<PathBuf> {
    let id = unit.id();
    let mut paths = vec![format!("/etc/systemd/system/{id}"), format!("/etc/systemd/system/{id}.d")];
    paths.extend(instance(unit).map(|own| format!("/etc/systemd/system/{}.d", id.replace(&format!("@{own}"), "@"))));
    paths.extend(unit.values(&["FragmentPath", "EnvironmentFiles"]).filter(|word| word.starts_with('/')));
    paths.extend(unit.values(&["ConfigurationDirectory"]).map(|name| format!("/etc/{name}")));
    // Other arguments are as often data.
    let arguments = unit.get("ExecStart").split([' ', '=']);
    paths.extend(
        arguments.filter(|word| word.starts_with("/etc/") || word.starts_with("/usr/local/")).map(str::to_owned),
    );
    let name = id.split(['.', '@']).next().unwrap_or_default();
    for name in [name, name.split('-').next().unwrap_or_default()] {
        if !name.is_empty() && !OF_THE_HOST.contains(&name) {
            paths.extend([format!("/etc/{name}"), format!("/etc/{name}.conf")]);
        }
    }
    let directory = Path::new(unit.get("WorkingDirectory").trim_start_matches(['-', '!']));
    let own = DEFAULT_FILES.split(':').chain([".env"]).map(|file| directory.join(file));
    let matched: Vec<PathBuf> = paths.iter().filter(|path| path.contains('*')).flat_map(|it| matches(it)).collect();
    paths.into_iter().map(PathBuf::from).chain(matched).chain(own.filter(|path| path.is_absolute())).collect()
}

/// The host's path in an entry of a list, which may have a prefix, and a target after a colon.
fn path_in(entry: &str) -> &str {
    entry.trim_start_matches(['-', '+', '!']).split(':').next().unwrap_or_default()
}

/// The places that the unit may write to.
fn stores(unit: &UnitProperties) -> Vec<PathBuf> {
    // With a dynamic user, the path in /var/lib is only a link, which systemd creates at the first start.
    let state = Path::new(if unit.get("DynamicUser") == "yes" { "/var/lib/private" } else { "/var/lib" });
    let writable = unit.values(&["ReadWritePaths", "BindPaths"]).map(|entry| PathBuf::from(path_in(&entry)));
    let existing = writable.filter(|path| path.exists());
    unit.values(&["StateDirectory"]).map(|entry| state.join(path_in(&entry))).chain(existing).collect()
}

/// The values of a setting in the text of a unit's files. `systemctl show` cannot print all settings.
fn assigned(unit: &UnitProperties, text: &str, setting: &str) -> Vec<String> {
    let mut values = Vec::new();
    for (_, value) in text.lines().filter_map(|line| line.split_once('=')).filter(|(name, _)| name.trim() == setting) {
        match value.trim() {
            "" => values.clear(),
            value => values.push(value.replace("%i", instance(unit).unwrap_or_default())),
        }
    }
    values.retain(|value| !value.contains('%'));
    values
}

/// The paths that the unit reads, and those without which it cannot start. `text` is that of its files.
fn inputs(unit: &UnitProperties, text: &str) -> Vec<(PathBuf, Need)> {
    let mut all = Vec::<(PathBuf, Need)>::new();
    let read = unit.values(&["WorkingDirectory", "BindReadOnlyPaths", "RootDirectory", "RootImage"]);
    all.extend(read.map(|entry| (path_in(&entry).into(), Need::Content)));
    let commands = ["ExecStart", "Environment"].into_iter().flat_map(|property| unit.get(property).split([' ', '=']));
    all.extend(commands.map(|word| (word.trim_matches('"').into(), Need::Content)));
    let mounted =
        unit.values(&["WorkingDirectory", "ReadWritePaths", "ReadOnlyPaths", "BindPaths", "BindReadOnlyPaths"]);
    let required = mounted.filter(|entry| !entry.starts_with(['-', '!']) && !unit.has_own_root());
    all.extend(required.map(|entry| (path_in(&entry).into(), Need::Presence)));
    let values = |setting| assigned(unit, text, setting);
    for value in [values("LoadCredential"), values("ImportCredential")].concat() {
        match value.split_once(':').map_or(value.as_str(), |(_, source)| source) {
            path if path.starts_with('/') => all.push((path.into(), Need::Content)),
            name => all.extend(matches(&format!("/etc/credstore/{name}")).map(|path| (path, Need::Content))),
        }
    }
    let source = |value: String| Some(PathBuf::from(value.split_once(':')?.1));
    all.extend(values("LoadCredentialEncrypted").into_iter().filter_map(source).map(|path| (path, Need::Encrypted)));
    all.extend(values("StandardInput").pop().and_then(source).map(|path| (path, Need::Content)));
    let outputs = ["StandardOutput", "StandardError"].into_iter().filter_map(|setting| source(values(setting).pop()?));
    all.extend(outputs.filter_map(|file| Some((file.parent()?.to_owned(), Need::Presence))));
    let mut created = Vec::new();
    for (setting, parent) in CREATED {
        created.extend(unit.values(&[setting]).map(|entry| Path::new(parent).join(path_in(&entry))));
    }
    all.retain(|(path, _)| path.is_absolute() && !created.iter().any(|top| path.starts_with(top)));
    all
}

/// The lines for the saved run state that change when a service of the family restarts or reloads.
pub(super) fn last_change(family: &UnitFamily) -> Vec<String> {
    let services = family.all().filter(|unit| unit.id().ends_with(".service") && !unit.is_transient_oneshot());
    let times = services.map(|unit| unit.get("StateChangeTimestampMonotonic")).filter(|time| !time.is_empty());
    times.map(|time| format!("changed {time}")).collect()
}

pub(super) fn of(family: &UnitFamily, containers: &[Container]) -> Footprint {
    let mut all = Footprint::default();
    for unit in family.all() {
        let id = unit.id();
        let texts = unit.values(&["FragmentPath", "DropInPaths"]).filter_map(|it| files::read_text(it.as_ref()).ok());
        let declared = inputs(unit, &texts.collect::<Vec<_>>().join("\n"));
        all.inputs.extend(declared.into_iter().map(|(path, need)| Input { path, unit: id.to_owned(), need }));
        all.stores.extend(stores(unit).into_iter().map(|path| Store::on_host(path, Sign::Declared(id.to_owned()))));
        all.settings.extend(settings(unit));
        all.users.extend(unit.values(&["User"]));
        all.groups.extend(unit.values(&["SupplementaryGroups"]));
        if unit.get("DynamicUser") != "yes" {
            all.groups.extend(unit.values(&["Group"]));
        }
        all.processes.extend(control_group::processes(unit.get("ControlGroup")));
    }
    // Each status check saves the run state in the permission file. That of a timer changes with every job.
    let is_own = |unit: &str| unit == family.unit.id() && !unit.ends_with(".timer");
    let guarded = drop_in::all(Path::new("/run")).into_iter();
    all.markers.extend(guarded.filter(|(unit, _)| is_own(unit)).map(|(_, permission)| permission));
    for own in containers.iter().map(Container::footprint) {
        all.stores.extend(own.stores);
        all.processes.extend(own.processes);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_paths_are_listed_unless_they_are_optional_or_systemd_creates_them() {
        let shown = "Id=app@x.service\nDynamicUser=yes\nStateDirectory=app\nLogsDirectory=app\nWorkingDirectory=!/opt/app\n\
                     ReadWritePaths=/var/log/app -/srv/optional /var/log/own\nBindReadOnlyPaths=/srv/maps:/maps:rbind";
        let text = "LoadCredential=old:/etc/old\nLoadCredential=\nLoadCredential=key:/etc/keys/%i\n\
                    LoadCredentialEncrypted=token:/etc/token\nStandardOutput=append:/var/log/out/file";
        let unit = UnitProperties::parse(shown).remove(0);
        let expected = [
            ("/opt/app", Need::Content),
            ("/srv/maps", Need::Content),
            ("/var/log/own", Need::Presence),
            ("/srv/maps", Need::Presence),
            ("/etc/keys/x", Need::Content),
            ("/etc/token", Need::Encrypted),
            ("/var/log/out", Need::Presence),
        ];
        assert_eq!(inputs(&unit, text), expected.map(|(path, need)| (PathBuf::from(path), need)));
        assert_eq!(stores(&unit)[0], Path::new("/var/lib/private/app"));
        assert!(settings(&unit).contains(&"/etc/systemd/system/app@.service.d".into()));
    }
}
