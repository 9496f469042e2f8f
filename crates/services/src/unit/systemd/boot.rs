//! Switches a unit's start at boot off when hastmon takes the unit over, and on when it gives the unit back.

use hastmon_part::Part as _;

use super::super::family::UnitProperties;
use super::Systemd;

/// Whether a boot starts the unit, and `systemctl disable` can end that.
pub(super) fn can_disable(unit: &UnitProperties) -> bool {
    (unit.get("UnitFileState") == "enabled" || unit.starts_at_boot()) && source_of_generated(unit).is_none()
}

/// The file from which a generator makes the unit at each boot. `systemctl` cannot enable or disable such a unit, except
/// for that of an init script.
fn source_of_generated(unit: &UnitProperties) -> Option<&str> {
    let source = unit.get("SourcePath");
    (unit.get("UnitFileState") == "generated" && !source.contains("/init.d/")).then_some(source)
}

/// The steps after which no boot starts a generated unit.
pub(super) fn how_to_disable_generated(unit: &UnitProperties) -> Option<String> {
    let edit = match source_of_generated(unit)? {
        "" => format!("change the settings from which a generator writes {}", unit.get("FragmentPath")),
        table if table.ends_with("tab") => format!("add the option noauto to its line in {table}"),
        file => format!("remove the section [Install] from {file}"),
    };
    Some(format!("{edit}, and run systemctl daemon-reload"))
}

/// The steps after which each boot starts a generated unit.
pub(super) fn how_to_enable_generated(unit: &UnitProperties) -> Option<String> {
    let edit = match source_of_generated(unit)? {
        "" => format!("change the settings from which a generator writes {}", unit.get("FragmentPath")),
        table if table.ends_with("tab") => format!("remove the option noauto from its line in {table}"),
        file => format!("add WantedBy=default.target to a section [Install] in {file}"),
    };
    Some(format!("nothing starts it at the next boot: {edit}"))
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
        if !can_disable(&unit) {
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
