//! Prevents everybody but hastmon from starting a unit. A drop-in requires a permission file, which exists only while
//! hastmon lets the unit run. Neither survives a reboot.
//!
//! A service gets a second drop-in, because systemd 254 and later do not check conditions on an automatic restart.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use hastmon_part::names::{file_name, resource_directory};
use hastmon_sys::files::{self, Replace, update_file};

/// The drop-in's name. It sorts last, so that no administrator's drop-in overrides it.
pub(crate) const NAME: &str = "zz-hastmon.conf";
/// The second drop-in of a service.
const SERVICE_NAME: &str = "zz-hastmon-restart.conf";
/// The setting in the first drop-in that names the permission file.
const CONDITION: &str = "ConditionPathExists=";
/// The name prefix of a permission file.
const PERMISSION: &str = "may-run-";

/// The drop-ins and state files of one unit in one resource.
pub(crate) struct UnitGuard {
    /// systemd's runtime unit directory, which is cleared at boot.
    units: PathBuf,
    /// The directory of the resource.
    directory: PathBuf,
    /// Exists while the unit may run.
    permission: PathBuf,
    /// Exists while something of a killed unit, such as a container, may still run outside of it.
    pub(super) cleanup_file: PathBuf,
    /// Lists the units whose stop command has begun and is not known to have succeeded.
    pub(super) stop_commands_file: PathBuf,
    /// Names the daemon that has the unit in its configuration.
    owner: PathBuf,
    resource: String,
}

/// All guarded units of the host, each with the path of its permission file.
pub(crate) fn all(run: &Path) -> Vec<(String, PathBuf)> {
    let guarded = |entry: fs::DirEntry| {
        let unit = entry.file_name().to_str()?.strip_suffix(".d")?.to_owned();
        let text = fs::read_to_string(entry.path().join(NAME)).ok()?;
        Some((unit, text.lines().find_map(|line| line.strip_prefix(CONDITION))?.replace("%%", "%").into()))
    };
    fs::read_dir(run.join("systemd/system")).into_iter().flatten().flatten().filter_map(guarded).collect()
}

/// Exists while systemd has to reload. The process that has changed a drop-in may be killed before it gets that far.
pub(super) fn reload_marker(run: &Path) -> PathBuf {
    run.join("hastmon/reload.pending")
}

pub(super) fn set_reload_pending(run: &Path) -> Result<(), String> {
    write_private(&reload_marker(run), "")
}

/// Writes a file that only root can read, because state files may hold a unit's environment variables.
pub(crate) fn write_private(path: &Path, text: &str) -> Result<(), String> {
    let directory = path.parent().map_or(Ok(()), fs::create_dir_all);
    let file =
        directory.and_then(|()| OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path));
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|error| format!("{} cannot be written: {error}", path.display()))
}

impl UnitGuard {
    /// `run` is /run, which is cleared at boot.
    pub(crate) fn new(run: &Path, resource: &str, unit: &str) -> Self {
        Self::at(run, resource_directory(run, resource), &file_name(unit), resource)
    }

    /// The files that belong to a permission file. The resource's name is unknown, so [`write`](Self::write) must not
    /// be used.
    pub(super) fn of_permission(run: &Path, permission: &Path) -> Option<Self> {
        let key = permission.file_name()?.to_str()?.strip_prefix(PERMISSION)?;
        let directory = permission.parent().filter(|directory| directory.parent() == Some(&run.join("hastmon")))?;
        Some(Self::at(run, directory.to_owned(), key, ""))
    }

    fn at(run: &Path, directory: PathBuf, key: &str, resource: &str) -> Self {
        Self {
            units: run.join("systemd/system"),
            permission: directory.join(format!("{PERMISSION}{key}")),
            cleanup_file: directory.join(format!("to-end-{key}")),
            stop_commands_file: directory.join(format!("stop-commands-{key}")),
            owner: directory.join(format!("owner-{key}")),
            directory,
            resource: resource.to_owned(),
        }
    }

    pub(super) fn has_same_files(&self, other: &Self) -> bool {
        self.permission == other.permission
    }

    /// Whether both are for the same configured unit, in whichever resource.
    pub(super) fn has_same_unit(&self, other: &Self) -> bool {
        self.permission.file_name() == other.permission.file_name()
    }

    /// Whether this is the configured unit.
    pub(super) fn is_for(&self, unit: &str) -> bool {
        self.permission.ends_with(format!("{PERMISSION}{}", file_name(unit)))
    }

    pub(super) fn is_of_resource(&self, run: &Path, resource: &str) -> bool {
        self.directory == resource_directory(run, resource)
    }

    /// The drop-in of a unit.
    pub(crate) fn path(&self, unit: &str) -> PathBuf {
        self.units.join(format!("{unit}.d")).join(NAME)
    }

    /// Writes the drop-in of a unit. Returns whether it changed.
    pub(crate) fn write(&self, unit: &str) -> Result<bool, String> {
        replace(&self.path(unit), &self.text(), unit)
    }

    /// Writes the second drop-in, if the unit is a service, and returns whether it changed. `has_own_root`: hastmon's
    /// commands could not run in it.
    pub(super) fn write_service_drop_in(&self, unit: &str, has_own_root: bool) -> Result<bool, String> {
        if !unit.ends_with(".service") {
            return Ok(false);
        }
        let text = if has_own_root {
            "# Empty: the service has a root directory of its own.\n".into()
        } else {
            self.service_text(unit)
        };
        replace(&self.path(unit).with_file_name(SERVICE_NAME), &text, unit)
    }

    pub(super) fn lacks_service_drop_in(&self, unit: &str) -> bool {
        unit.ends_with(".service") && !self.path(unit).with_file_name(SERVICE_NAME).exists()
    }

    /// Removes the drop-ins of a unit. The first one goes last: it is the one that [`all`] finds.
    pub(crate) fn remove(&self, unit: &str) -> Result<(), String> {
        for path in [self.failure_path(unit), self.path(unit).with_file_name(SERVICE_NAME), self.path(unit)] {
            files::remove(&path).map_err(|error| format!("{} cannot be removed: {error}", path.display()))?;
        }
        // Somebody else may have drop-ins there.
        let _ = fs::remove_dir(self.units.join(format!("{unit}.d")));
        Ok(())
    }

    pub(super) fn owner(&self) -> Option<String> {
        fs::read_to_string(&self.owner).ok()
    }

    pub(super) fn set_owner(&self, owner: &str) -> Result<(), String> {
        if self.owner().as_deref() == Some(owner) { Ok(()) } else { write_private(&self.owner, owner) }
    }

    pub(super) fn remove_owner(&self) {
        // A file that stays does no harm without a drop-in.
        let _ = fs::remove_file(&self.owner);
    }

    /// The invocation ID and result of the last run of a service that has failed. systemd forgets both at a restart.
    pub(super) fn last_failure(&self, unit: &str) -> Option<String> {
        Some(fs::read_to_string(self.failure_path(unit)).ok()?.lines().next()?.to_owned())
    }

    fn failure_path(&self, unit: &str) -> PathBuf {
        self.directory.join(format!("failed-{}", file_name(unit)))
    }

    /// Allows the unit to start, including automatic restarts by systemd. `lines`: the initial run state.
    pub(super) fn permit(&self, lines: &[String]) -> Result<(), String> {
        write_private(&self.permission, &lines.join("\n")).map_err(|why| format!("cannot start the unit because {why}"))
    }

    /// Whether hastmon lets the unit run, and has not stopped it since.
    pub(super) fn permits(&self) -> bool {
        self.permission.exists()
    }

    /// Saves the run state in the permission file, so that it is available without systemd. Returns whether the file
    /// now has it.
    pub(super) fn save_run_state(&self, lines: &[String]) -> bool {
        let text = lines.join("\n");
        // Without a saved state, systemd is queried instead. A revoked permission must stay revoked.
        match fs::read_to_string(&self.permission) {
            Ok(saved) if saved == text => true,
            // The file is never created here: the permission may have been withdrawn since it was read.
            Ok(_) => {
                let file = OpenOptions::new().write(true).truncate(true).open(&self.permission);
                file.and_then(|mut file| file.write_all(text.as_bytes())).is_ok()
            }
            Err(_) => false,
        }
    }

    /// All lines of the saved run state.
    pub(super) fn run_state(&self) -> Vec<String> {
        self.saved_lines(|_| true)
    }

    /// The saved control groups, if any.
    pub(crate) fn groups(&self) -> Vec<String> {
        self.saved_lines(|line| line.starts_with('/'))
    }

    /// The saved PIDs of the main processes.
    pub(crate) fn main_processes(&self) -> Vec<String> {
        self.saved_lines(|line| line.starts_with(|first: char| first.is_ascii_digit()))
    }

    fn saved_lines(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let text = fs::read_to_string(&self.permission).unwrap_or_default();
        text.lines().filter(|line| is_wanted(line)).map(Into::into).collect()
    }

    /// Records what still has to be stopped; this outlives the permission. A write error is ignored, because revoking
    /// the permission then fails too and is reported.
    pub(super) fn set_pending_cleanup(&self, lines: &[String]) {
        if !lines.is_empty() {
            let _ = write_private(&self.cleanup_file, &lines.join("\n"));
        }
    }

    /// The recorded things that still have to be stopped.
    pub(super) fn pending_cleanup(&self) -> Vec<String> {
        fs::read_to_string(&self.cleanup_file).unwrap_or_default().lines().map(Into::into).collect()
    }

    /// Clears the pending cleanup, once everything has stopped.
    pub(super) fn clear_pending_cleanup(&self) -> Result<(), String> {
        files::remove(&self.cleanup_file)
            .map_err(|error| format!("{} cannot be removed: {error}", self.cleanup_file.display()))
    }

    /// Revokes the permission, so that nothing can start the unit.
    pub(super) fn forbid(&self) -> Result<(), String> {
        files::remove(&self.permission).map_err(|error| {
            format!("{} cannot be removed, so others may start the unit: {error}", self.permission.display())
        })
    }

    fn text(&self) -> String {
        let resource = self.resource.replace(char::is_control, "?");
        let permission = escaped(&self.permission);
        format!(
            "# hastmon alone starts and stops this unit, for its resource {resource}: \"hastmonctl status\" tells where it runs.\n\
             # It writes this file, which is gone after a boot. When hastmon no longer has the unit: remove the file, and \"systemctl daemon-reload\".\n\
             [Unit]\n\
             # At a shutdown systemd waits until hastmon has stopped the unit.\n\
             Before=hastmon.service\n\
             # There while hastmon lets the unit run on this host.\n\
             {CONDITION}{permission}\n\
             # How often it is started is for hastmon to decide.\n\
             StartLimitIntervalSec=0\n"
        )
    }

    /// The condition holds only while the first drop-in names the same permission file. So removing or replacing that
    /// drop-in, as an administrator may do, is enough to lift it.
    fn service_text(&self, unit: &str) -> String {
        let [permission, units, failure] =
            [&self.permission, &self.units, &self.failure_path(unit)].map(|path| escaped(path));
        format!(
            r#"# Written by hastmon. It does not restrict this service once {NAME} is removed.
[Service]
# systemd does not check ConditionPathExists= before an automatic restart.
ExecCondition=+/bin/sh -c 'test -e "$$0" || ! command -p grep -qsxF "{CONDITION}$$0" "$$1"' {permission} {units}/%n.d/{NAME}
# Lets hastmon tell a crash from a clean exit after systemd has restarted the service.
ExecStopPost=-+/bin/sh -c 'test "$$SERVICE_RESULT" = success || echo "$$INVOCATION_ID $$SERVICE_RESULT" >"$$0"' {failure}
"#
        )
    }
}

/// Escapes a path for a unit file, where a percent sign begins a specifier.
fn escaped(path: &Path) -> String {
    path.display().to_string().replace('%', "%%")
}

/// Writes a drop-in atomically. Returns whether it changed.
fn replace(path: &Path, text: &str, unit: &str) -> Result<bool, String> {
    // The daemon and a worker may write the same drop-in at once.
    let how = Replace { mode: 0o644, concurrent: true, ..Replace::UNSYNCED };
    update_file(path, text, how)
        .map_err(|error| format!("{} cannot be written, so others may start {unit}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_is_written_once_and_rewritten_if_damaged() {
        let run = tempfile::tempdir().unwrap();
        let guard = UnitGuard::new(run.path(), "web", "nginx.service");
        assert_eq!(guard.write("nginx.service"), Ok(true));
        assert_eq!(guard.write("nginx.service"), Ok(false));
        let path = run.path().join("systemd/system/nginx.service.d/zz-hastmon.conf");
        let text = fs::read_to_string(&path).unwrap();
        let condition =
            format!("\nConditionPathExists={}/hastmon/resource-web/may-run-nginx.service\n", run.path().display());
        assert!(text.contains(&condition), "{text}");
        fs::write(&path, "[Unit]\n").unwrap();
        assert_eq!(guard.write("nginx.service"), Ok(true));
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
        guard.remove("nginx.service").unwrap();
        guard.remove("nginx.service").unwrap();
        assert!(!path.parent().unwrap().exists());
    }

    #[test]
    fn restart_is_refused_only_while_the_required_permission_is_missing() {
        let run = tempfile::tempdir().unwrap();
        let guard = UnitGuard::new(run.path(), "web", "nginx.service");
        let text = guard.service_text("nginx.service").replace("$$", "$").replace("%n", "nginx.service");
        let condition = text.lines().find_map(|line| line.strip_prefix("ExecCondition=+")).unwrap();
        let may_restart = || std::process::Command::new("sh").args(["-c", condition]).status().unwrap().success();
        assert!(may_restart(), "the first drop-in was removed");
        guard.write("nginx.service").unwrap();
        assert!(!may_restart());
        guard.permit(&[]).unwrap();
        assert!(may_restart());
        guard.forbid().unwrap();
        UnitGuard::new(run.path(), "web2", "nginx.service").write("nginx.service").unwrap();
        assert!(may_restart(), "the unit has moved to another resource");
    }

    #[test]
    fn resource_name_cannot_inject_a_line_into_the_drop_in() {
        let guard = UnitGuard::new(Path::new("/run"), "web\nExecStart=/bin/false", "nginx.service");
        assert!(guard.text().lines().all(|line| !line.starts_with("ExecStart")), "{}", guard.text());
    }

    #[test]
    fn permit_and_forbid_are_idempotent() {
        let run = tempfile::tempdir().unwrap();
        let guard = UnitGuard::new(run.path(), "web", "nginx.service");
        guard.forbid().unwrap();
        for _ in 0..2 {
            guard.permit(&[]).unwrap();
            assert!(guard.permission.exists());
        }
        for _ in 0..2 {
            guard.forbid().unwrap();
            assert!(!guard.permission.exists());
        }
    }

    #[test]
    fn unwritable_file_is_named_in_the_error() {
        let run = tempfile::tempdir().unwrap();
        fs::write(run.path().join("systemd"), "").unwrap();
        let error = UnitGuard::new(run.path(), "web", "nginx.service").write("nginx.service").unwrap_err();
        assert!(
            error.contains("nginx.service.d/zz-hastmon.conf cannot be written, so others may start nginx.service"),
            "{error}"
        );
    }
}
