//! Finds services that both a hastmon script and systemd start. systemd starts them at boot, so they would run on every
//! node. Matches names in the script against the `.wants` and `.requires` directories of systemd.unit(5). Only reads
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The systemd unit search path, relative to the root.
const UNIT_DIRS: [&str; 7] = [
    "etc/systemd/system",
    "run/systemd/system",
    "run/systemd/generator",
    "run/systemd/generator.late",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];
/// Directories of scripts that systemd runs itself.
const INIT_SCRIPTS: [&str; 2] = ["/etc/init.d/", "/etc/rc.d/"];
/// Commands that name a service.
const COMMANDS: [&str; 4] = ["systemctl", "service", "rc-service", "invoke-rc.d"];
/// Variable names that scripts commonly use for the program they run.
const PROGRAM_VARIABLES: [&str; 6] = ["program", "prog", "daemon", "binary", "command", "server"];

/// The enabled units that the script also seems to start, each with the unit that pulls it in. `root` is `/`, except in
/// tests.
pub(super) fn started_twice(root: &Path, exec: &str, script: &str) -> Vec<(String, String)> {
    let mut named: BTreeSet<String> = names(script).into_iter().collect();
    named.extend(INIT_SCRIPTS.iter().filter_map(|directory| exec.strip_prefix(directory)).map(str::to_string));
    let units: BTreeSet<String> = named.into_iter().flat_map(|name| with_aliases(root, &name)).collect();
    units.into_iter().filter_map(|unit| Some((unit.clone(), wanted_by(root, &unit)?))).collect()
}

/// The unit's file name and, if it is an alias, that of its target.
fn with_aliases(root: &Path, name: &str) -> Vec<String> {
    let unit = if name.ends_with(".service") { name.to_string() } else { format!("{name}.service") };
    let links = UNIT_DIRS.iter().filter_map(|directory| fs::read_link(root.join(directory).join(&unit)).ok());
    let targets = links.filter_map(|target| Some(target.file_name()?.to_str()?.to_string()));
    targets.filter(|target| target.ends_with(".service")).chain([unit.clone()]).collect()
}

/// The unit that pulls this one in, for example `multi-user.target`.
fn wanted_by(root: &Path, unit: &str) -> Option<String> {
    UNIT_DIRS.iter().filter_map(|directory| fs::read_dir(root.join(directory)).ok()).flatten().flatten().find_map(
        |entry| {
            let name = entry.file_name().into_string().ok()?;
            let by = name.strip_suffix(".wants").or_else(|| name.strip_suffix(".requires"))?;
            // Any link counts, even a dangling one.
            fs::symlink_metadata(entry.path().join(unit)).is_ok().then(|| by.to_string())
        },
    )
}

/// The services that a script passes to service commands, and the program that it runs.
fn names(script: &str) -> BTreeSet<String> {
    let lines = || script.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    let assigned: BTreeMap<&str, &str> = lines().filter_map(assignment).collect();
    let mut names = BTreeSet::new();
    for line in lines() {
        let mut words =
            line.split(|c: char| c.is_ascii_whitespace() || ";&|()`'\"".contains(c)).filter(|word| !word.is_empty());
        if words.any(|word| COMMANDS.contains(&word.rsplit('/').next().unwrap_or_default())) {
            let values = words.take_while(|word| !word.starts_with('#')).map(|word| value(word, &assigned));
            names.extend(values.filter(|word| is_name(word)).map(str::to_string));
        }
    }
    let programs = PROGRAM_VARIABLES.iter().filter_map(|name| assigned.get(name)).filter(|path| path.starts_with('/'));
    names.extend(programs.filter_map(|path| path.rsplit('/').next()).filter(|name| is_name(name)).map(str::to_string));
    names
}

/// Parses `name=value` or `name="value"`, ignoring anything after a blank.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, rest) = line.split_once('=')?;
    let value =
        rest.trim_start_matches(['"', '\'']).split(|c: char| c.is_ascii_whitespace() || "\"';".contains(c)).next()?;
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then_some((name, value))
}

/// Expands a word if it is a variable that the script has set.
fn value<'a>(word: &'a str, assigned: &BTreeMap<&str, &'a str>) -> &'a str {
    let variable = word.strip_prefix('$').map(|name| name.trim_start_matches('{').trim_end_matches('}'));
    variable.and_then(|name| assigned.get(name)).copied().unwrap_or(word)
}

/// Whether a word could be a unit name. Verbs such as `start` pass too, but match no unit.
fn is_name(word: &str) -> bool {
    !word.is_empty() && !word.starts_with('-') && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@:".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// A host on which systemd starts `web.service` and `mariadb.service`, which is also called `mysql.service`.
    fn host() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let system = root.path().join("etc/systemd/system");
        fs::create_dir_all(system.join("multi-user.target.wants")).unwrap();
        for unit in ["web.service", "mariadb.service"] {
            symlink(format!("/lib/systemd/system/{unit}"), system.join("multi-user.target.wants").join(unit)).unwrap();
        }
        symlink("/lib/systemd/system/mariadb.service", system.join("mysql.service")).unwrap();
        root
    }

    #[test]
    fn enabled_service_is_found_however_the_script_names_it() {
        let root = host();
        let found = |exec: &str, script: &str| {
            let units: Vec<_> = started_twice(root.path(), exec, script).into_iter().map(|(unit, _)| unit).collect();
            units.join(" ")
        };
        for (script, expected) in [
            ("systemctl start web", "web.service"),
            ("case $1 in start) exec /bin/systemctl start web.service ;; esac", "web.service"),
            ("unit=web.service # the unit\n systemctl \"$1\" \"$unit\"", "web.service"),
            ("u='web'\nservice ${u} start", "web.service"),
            ("program=/usr/local/bin/web  # whole path", "web.service"),
            ("systemctl start mysql", "mariadb.service"),
            ("systemctl start other", ""),
            ("# systemctl start web", ""),
            ("ssh web true; systemctl start other # and not web", ""),
            ("exit 0", ""),
        ] {
            assert_eq!(found("/usr/local/libexec/x.sh", script), expected, "{script}");
        }
        assert_eq!(found("/etc/init.d/web", "exit 0"), "web.service");
        assert_eq!(started_twice(root.path(), "/x", "systemctl start web")[0].1, "multi-user.target");
    }
}
