//! Makes a unit start the recorded versions of its container images.

use std::path::PathBuf;

use hastmon_part::service_manager::now;

use super::{ENGINE_TIMEOUT, Systemd, has_drop_in};
use crate::container::of_unit::images;
use crate::images::{Containers, Plan, Survey};
use crate::unit::family::{UnitFamily, UnitProperties};

/// The properties with the units that a start pulls in.
const REQUIREMENTS: [&str; 3] = ["Requires", "BindsTo", "Wants"];

impl Containers for Systemd {
    fn has_any(&self) -> bool {
        self.checked.get().is_some_and(|family| images::has_any(family, &self.path, now() + ENGINE_TIMEOUT))
    }

    fn survey(&self) -> Result<Survey, String> {
        images::survey(&self.query()?, &self.path, now() + ENGINE_TIMEOUT * 4)
    }

    /// systemd creates this link at each start.
    fn signs(&self) -> Vec<PathBuf> {
        Vec::from_iter(super::full_name(&self.name).map(|id| self.run.join(format!("systemd/units/invocation:{id}"))))
    }
}

/// Whether Podman has generated the unit to download or build an image.
fn provides_image(unit: &UnitProperties) -> bool {
    [".image", ".build"].iter().any(|kind| unit.get("SourcePath").ends_with(kind))
}

impl Systemd {
    /// Refuses a new unit whose version hastmon could not keep.
    pub(super) fn check_images(&self, family: &UnitFamily) -> Result<(), String> {
        let is_new = !has_drop_in(&family.unit, &self.guard()?);
        if is_new { images::download(family, &self.path, now() + ENGINE_TIMEOUT).map_or(Ok(()), Err) } else { Ok(()) }
    }

    /// Prepares the images, and returns the command that starts the family with them. A unit that would fetch another
    /// image is left out, and the other requirements are started here.
    pub(super) fn start_command(&self, family: &UnitFamily) -> Result<&'static [&'static str], String> {
        let plan = Plan::read(&self.resource)?;
        if plan.is_empty() || !images::assign_names(family, &plan, &self.path, now() + ENGINE_TIMEOUT)? {
            return Ok(&["start"]);
        }
        let mut names: Vec<String> = family.all().flat_map(|unit| unit.values(&REQUIREMENTS)).collect();
        names.retain(|name| family.all().all(|unit| unit.id() != name));
        let mut required = if names.is_empty() { Vec::new() } else { self.show(&names, None)? };
        required.retain(|unit| !unit.is_active());
        if !required.iter().any(provides_image) {
            return Ok(&["start"]);
        }
        for other in required.iter().filter(|unit| !provides_image(unit)).map(UnitProperties::id) {
            let output = self.systemctl(&["start"], &[other], None)?;
            if !output.status.success()
                && family.all().any(|unit| unit.values(&["Requires", "BindsTo"]).any(|name| name == other))
            {
                return Err(format!("it requires {other}: {}", output.first_line()));
            }
        }
        Ok(&["start", "--job-mode=ignore-requirements"])
    }
}
