//! The steps of `apply` that read or write files. Each runs in its own thread.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hastmon_core::config::{Config, Program, Resource};
use hastmon_core::types::Role;
use hastmon_host::cluster::apply::Report;
use hastmon_host::config_file::install::{self, Installation, PREVIOUS, REPLACED, UNDONE};
use hastmon_host::config_file::snapshot::Snapshot;
use hastmon_host::config_file::{ConfigSource, text_file};
use hastmon_host::script::file::why_it_cannot_start;

use crate::daemon::reload::ReloadError;

/// The locations of this node's files, and the files in effect.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) source: ConfigSource,
    pub(super) statedir: PathBuf,
    pub(super) in_effect: Snapshot,
}

impl Disk {
    /// Loads the files on disk, as a reload would.
    pub(super) fn validate_own(&self) -> Result<(Config, Report), ReloadError> {
        let files = self.source.files()?;
        let (config, _) = self.source.parse(&files)?;
        Ok((config, Report { diff: self.in_effect.diff(&Snapshot::of(&files)), ..Report::default() }))
    }

    /// Loads `new` as if it were installed. `known` are the resources that this node has now.
    pub(super) fn validate(&self, new: &Snapshot, known: &BTreeSet<String>) -> Result<(Config, Report), ReloadError> {
        let installed = Installation::new(self.source.current_path(), new);
        let (installation, files) = installed.map_err(|why| ReloadError::Parts(vec![why]))?;
        let (config, mut warnings) = self.source.parse(&files)?;
        self.source.check_secret(&files, &config).map_err(|why| ReloadError::Parts(vec![why]))?;
        let added = config.resources.iter().filter(|resource| !known.contains(&resource.name));
        let faults: Vec<String> = added.flat_map(script_faults).chain(installation.check_access().err()).collect();
        if !faults.is_empty() {
            return Err(ReloadError::Parts(faults));
        }
        let on_disk = installation.on_disk();
        if self.has_edits(&on_disk, new) {
            let path = self.statedir.join(REPLACED);
            warnings.push(format!("edits that are not in effect will be overwritten, and saved in {}", path.display()));
        }
        warnings.extend(installation.surplus().map(|path| format!("{} will be deleted", path.display())));
        let is_current = on_disk == *new && self.in_effect == *new;
        Ok((config, Report { diff: self.in_effect.diff(new), warnings, is_current, ..Report::default() }))
    }

    fn has_edits(&self, on_disk: &Snapshot, new: &Snapshot) -> bool {
        ![new, &self.in_effect, &Snapshot::default()].contains(&on_disk)
    }

    /// Installs `new`, after saving what it replaces.
    pub(super) fn write(&self, new: &Snapshot) -> Result<(), String> {
        let (installation, files) = Installation::new(self.source.current_path(), new)?;
        self.source.parse(&files).map_err(|error| error.to_string())?;
        let on_disk = installation.on_disk();
        if self.has_edits(&on_disk, new) {
            install::save(&self.statedir.join(REPLACED), &on_disk)?;
        }
        if self.in_effect != *new {
            self.save_previous()?;
        }
        installation.write()
    }

    pub(super) fn save_previous(&self) -> Result<(), String> {
        install::save(&self.statedir.join(PREVIOUS), &self.in_effect)
    }

    /// Installs the files that are in effect.
    pub(super) fn undo(&self) -> Result<(), String> {
        Installation::new(self.source.current_path(), &self.in_effect)?.0.write()
    }

    /// Installs `old` in place of `new`. Keeps a copy of any other edits, and of `new` where the operator wrote it.
    pub(super) fn restore(&self, old: &Snapshot, new: &Snapshot, is_origin: bool) -> Result<(), String> {
        let (installation, _) = Installation::new(self.source.current_path(), old)?;
        let on_disk = installation.on_disk();
        let edits = (on_disk != *old && self.has_edits(&on_disk, new)).then_some((REPLACED, &on_disk));
        for (name, files) in edits.into_iter().chain(is_origin.then_some((UNDONE, new))) {
            let path = self.statedir.join(name);
            let saved =
                install::save(&path, files).map(|()| format!("the replaced files are saved in {}", path.display()));
            log::warn!("{}", saved.unwrap_or_else(|why| why));
        }
        installation.write()
    }

    /// The files to which a rollback leads. If those on disk are not in effect, their `apply` was interrupted or has
    /// not begun, and it is the one to take back.
    pub(super) fn previous(&self) -> Result<Snapshot, String> {
        if !self.source.files().is_ok_and(|files| Snapshot::of(&files) == self.in_effect) {
            return Ok(self.in_effect.clone());
        }
        let path = self.statedir.join(PREVIOUS);
        let text = text_file::read_unchecked(&path);
        let text = text.map_err(|error| format!("There is no previous configuration: {}: {error}", path.display()))?;
        Ok(Snapshot::from_text(&text))
    }
}

/// Why the scripts of a new resource cannot run here. A plain reload accepts that, because nothing is stopped for it.
fn script_faults(resource: &Resource) -> impl Iterator<Item = String> {
    let exec = if let Program::Script(path) = &resource.exec { Some(path) } else { None };
    let is_needed = matches!(resource.role_on_start, Role::Primary | Role::Secondary);
    [("exec", exec), ("fence", resource.fence.as_ref())].into_iter().filter_map(move |(keyword, path)| {
        let path = path.filter(|path| is_needed && Path::new(path).is_absolute())?;
        Some(format!("{}: {keyword} {path}: {}", resource.name, why_it_cannot_start(Path::new(path))?))
    })
}
