//! Keeps a distribution's systemd unit from starting a server that a replicating part runs itself. The drop-in survives
//! a reboot, because the unit would start the server writable before hastmon runs.

use std::fs;
use std::path::Path;
use std::time::Duration;

use hastmon_part::service_manager::{has_systemd, now, run_systemctl, search_path};
use hastmon_sys::files::{Replace, replace_file};

const DROP_IN: &str = "zz-hastmon-replica.conf";
/// The time limit of a call of systemctl. A reload takes about a second on a busy host.
const TIMEOUT: Duration = Duration::from_secs(4);

fn systemctl(args: &[&str], within: Option<Duration>) -> Result<String, String> {
    let output = run_systemctl(&search_path(), args, within.map(|time| now() + time))?;
    if output.status.success() { Ok(output.text) } else { Err(format!("systemctl: {}", output.first_line())) }
}

/// Prevents future starts of `unit`, given by its full name. Does nothing on a host without systemd.
///
/// # Errors
/// If the drop-in cannot be written or loaded.
pub(crate) fn keep_off(unit: &str, resource: &str) -> Result<(), String> {
    keep_off_within(unit, resource, Some(TIMEOUT))
}

/// Like [`keep_off`], with the caller's time limit for the reload of systemd.
pub(crate) fn keep_off_within(unit: &str, resource: &str, within: Option<Duration>) -> Result<(), String> {
    let directory = Path::new("/etc/systemd/system").join(format!("{unit}.d"));
    let path = directory.join(DROP_IN);
    let text = format!(
        "# hastmon runs this server for the resource {resource}. The unit would start a second writable copy.\n\
         # To use the unit again, remove the resource and this file, then run: systemctl daemon-reload\n\
         [Unit]\nConditionPathExists=!{}\n",
        path.display().to_string().replace('%', "%%")
    );
    if !has_systemd() || fs::read_to_string(&path).is_ok_and(|found| found == text) {
        return Ok(());
    }
    fs::create_dir_all(&directory)
        .and_then(|()| replace_file(&path, text, Replace { mode: 0o644, concurrent: true, ..Replace::DURABLE }))
        .map_err(|error| format!("cannot keep {unit} from starting: {}: {error}", path.display()))?;
    systemctl(&["daemon-reload"], within).map(drop)
}

/// Undoes [`keep_off`], and makes the unit start at boot.
pub(crate) fn allow(unit: &str) -> Result<(), String> {
    let path = Path::new("/etc/systemd/system").join(format!("{unit}.d")).join(DROP_IN);
    hastmon_sys::files::remove(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
    let output = run_systemctl(&search_path(), &["enable", "--quiet", "--", unit], None)?;
    if output.status.success() { Ok(()) } else { Err(format!("cannot enable {unit}: {}", output.first_line())) }
}

/// The units among `candidates` whose start command names the file `argument`, each with whether it is running.
pub(crate) fn units_with_argument(candidates: &[String], argument: &str) -> Result<Vec<(String, bool)>, String> {
    if !has_systemd() {
        return Ok(Vec::new());
    }
    let mut args = vec!["show", "--property=Id,ExecStart,MainPID", "--"];
    args.extend(candidates.iter().map(String::as_str));
    let matching = |unit: &str| {
        let property = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name));
        property("ExecStart=")?.split(' ').find(|word| is_same_file(word, argument))?;
        Some((property("Id=")?.to_owned(), property("MainPID=")? != "0"))
    };
    Ok(systemctl(&args, Some(TIMEOUT))?.split("\n\n").filter_map(matching).collect())
}

fn is_same_file(word: &str, path: &str) -> bool {
    let real = |path: &str| std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
    word.starts_with('/') && real(word) == real(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_recognized_under_another_spelling() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| format!("{}/{name}", directory.path().display());
        std::fs::write(path("file"), "").unwrap();
        std::os::unix::fs::symlink("file", path("link")).unwrap();
        assert_eq!(
            ["/file", "link", "other"].map(|name| is_same_file(&path("file"), &path(name))),
            [true, true, false]
        );
    }
}
