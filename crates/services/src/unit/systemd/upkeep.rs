//! Removes the drop-ins of units that have left the configuration. It finds them on disk, so it does not matter when or
//! how a unit has left.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use hastmon_part::PartState;

use super::super::drop_in::{self, UnitGuard};
use super::super::family::UnitFamily;
use super::super::{Claims, Upkeep, migrate};
use super::Systemd;

impl Systemd {
    /// `self` only provides the host's directories and programs.
    pub(in super::super) fn upkeep(&self, claims: &Claims) -> Vec<Upkeep> {
        let mut outcomes = Vec::new();
        let part = |(resource, name): &(String, String)| {
            let (name, resource) = (name.clone(), resource.clone());
            Self { path: self.path.clone(), run: self.run.clone(), ..Self::new(name, resource, Vec::new()) }
                .guard()
                .ok()
        };
        let configured: Vec<UnitGuard> = claims.units.iter().filter_map(part).collect();
        outcomes.extend(configured.iter().filter_map(|guard| guard.set_owner(&claims.owner).err()).map(Upkeep::Failed));
        let mut found = BTreeMap::<PathBuf, Vec<String>>::new();
        for (unit, permission) in drop_in::all(&self.run) {
            found.entry(permission).or_default().push(unit);
        }
        for (permission, mut units) in found {
            let Some(guard) = UnitGuard::of_permission(&self.run, &permission) else { continue };
            let result = if configured.iter().any(|other| other.has_same_files(&guard)) {
                migrate::add_service_drop_ins((&self.run, &guard), units, |units| self.show(units, None))
                    .map(|()| Vec::new())
            } else {
                // A unit that has moved to another resource gets that resource's drop-in from its worker.
                units.retain(|unit| !configured.iter().any(|other| other.has_same_unit(&guard) || other.is_for(unit)));
                let is_ours = guard.owner().map_or(claims.takes_unowned, |owner| owner == claims.owner);
                if is_ours && !units.is_empty() { self.give_back(&guard, units, claims) } else { Ok(Vec::new()) }
            };
            outcomes.extend(result.unwrap_or_else(|why| vec![Upkeep::Failed(why)]));
        }
        outcomes.extend(self.reload_if_pending().err().map(Upkeep::Failed));
        outcomes
    }

    fn give_back(&self, guard: &UnitGuard, units: Vec<String>, claims: &Claims) -> Result<Vec<Upkeep>, String> {
        let keep = |why: &str| Ok(units.iter().map(|unit| Upkeep::Kept(unit.clone(), why.to_owned())).collect());
        if !claims.peers_heard {
            return Ok(vec![Upkeep::TooEarly]);
        }
        if claims.disputed.iter().any(|resource| guard.is_of_resource(&self.run, resource)) {
            return keep("another node may still have it in its configuration, or its resource is paused");
        }
        let mut shown = self.show(&units, None)?.into_iter();
        let family = UnitFamily { unit: shown.next().unwrap_or_default(), members: shown.collect() };
        if family.all().any(|unit| unit.state() != PartState::Stopped) {
            return keep("it has not stopped");
        }
        if let Err(why) = self.verify_containers_gone(guard, &family) {
            return keep(&format!("its container may still run: {why}"));
        }
        drop_in::set_reload_pending(&self.run)?;
        units.iter().try_for_each(|unit| guard.remove(unit))?;
        guard.forbid()?;
        guard.remove_owner();
        Ok(units.into_iter().map(Upkeep::Released).collect())
    }

    /// A reload of systemd leaves running units alone.
    fn reload_if_pending(&self) -> Result<(), String> {
        let marker = drop_in::reload_marker(&self.run);
        if !marker.exists() {
            return Ok(());
        }
        let output = self.systemctl(&["daemon-reload"], &[], None)?;
        if !output.status.success() {
            return Err(format!("systemctl daemon-reload failed: {}", output.first_line()));
        }
        fs::remove_file(&marker).map_err(|error| format!("cannot remove {}: {error}", marker.display()))
    }
}
