//! Switches a unit's start at boot off when hastmon takes the unit over, and on when it gives the unit back.

use super::super::family::UnitProperties;
use super::Systemd;
use crate::Part as _;

pub(super) fn is_enabled(unit: &UnitProperties) -> bool {
    unit.get("UnitFileState") == "enabled" || unit.starts_at_boot()
}

impl Systemd {
    pub(super) fn enable(&self) -> Result<(), String> {
        let unit = self.query()?.unit;
        match unit.get("UnitFileState") {
            // Such a unit has no [Install] section.
            "static" => self.change_links("add-wants", &["multi-user.target", unit.id()]),
            _ => self.change_links("enable", &[unit.id()]),
        }
    }

    /// Leaves the unit enabled if a boot would start it anyway.
    pub(super) fn disable(&self) -> Result<(), String> {
        let unit = self.query()?.unit;
        if !is_enabled(&unit) {
            return Ok(());
        }
        let file = std::fs::canonicalize(unit.get("FragmentPath")).unwrap_or_default();
        self.change_links("disable", &[unit.id()])?;
        // `disable` also removes the link to a unit file outside systemd's directories.
        if self.query()?.unit.get("LoadState") == "not-found" {
            self.change_links("link", &[&*file.to_string_lossy()])?;
        }
        self.check().inspect_err(|_| _ = self.enable())
    }

    fn change_links(&self, verb: &str, names: &[&str]) -> Result<(), String> {
        let output = self.systemctl(&[verb, "--quiet"], names, None)?;
        if output.status.success() {
            return Ok(());
        }
        Err(format!("\"systemctl {verb} {}\" failed: {}", names.join(" "), output.first_line()))
    }
}
