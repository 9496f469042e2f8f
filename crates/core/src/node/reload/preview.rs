//! Predicts the effects of a reload, for `check`, `upgrade`, `reload --dry-run` and `apply`. Changes nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use sha2::{Digest as _, Sha256};

use super::losses::losses;
use crate::config::{Config, Key, Part, Program, Resource};
use crate::lease::unseen::cannot_remove;
use crate::node::Daemon;
use crate::preview::{Effect, Preview, RenameObstacle};
use crate::reload_plan::{Definition, Definitions, plan_reload};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};

impl Daemon {
    /// The interruptions that a reload with these definitions would cause.
    ///
    /// # Errors
    /// Why the definitions would be refused.
    pub fn interruptions(&self, now: Instant, wanted: &Definitions) -> Result<Preview, String> {
        self.why_not_rename(now, wanted).map_or(Ok(()), Err)?;
        let renames = self.renames(wanted).map(|(old, new)| (old.settings().name.clone(), new.clone())).collect();
        let mut preview = Preview { renames, ..Preview::default() };
        for old in self.resources.iter().filter(|old| !old.is_leaving()) {
            let name = &old.settings().name;
            let plan = plan_reload(&old.reload_facts(), wanted.get(name));
            preview.effects.extend(plan.effect.map(|effect| (name.clone(), effect)));
            preview.copies.extend(plan.copy.map(|effect| (name.clone(), effect)));
        }
        Ok(preview)
    }

    /// The effects of reloading with `config`. `salt` is for [`Preview::secrets`].
    ///
    /// # Errors
    /// Why the reload would be refused.
    pub fn preview(&self, now: Instant, config: &Config, salt: u64) -> Result<Preview, String> {
        self.why_not_reload(now, config).map_or(Ok(()), Err)?;
        let mut wanted: BTreeMap<&str, &Resource> = config.resources.iter().map(|new| (&*new.name, new)).collect();
        let mut preview = Preview {
            hazards: self.moved_parts(config).into_iter().map(|(_, why)| why).collect(),
            new_services: self.new_services(config),
            secrets: config.resources.iter().map(|new| (new.name.clone(), secret_hash(new, salt))).collect(),
            changes_addresses: (&config.control, &config.listen) != (&self.config.control, &self.config.listen),
            is_same: config.digest() == self.digest,
            ..self.interruptions(now, &Definition::all(config))?
        };
        for old in self.resources.iter().filter(|old| !old.is_leaving()) {
            preview.nodes.extend(old.settings().nodes.iter().cloned());
            preview.is_primary |= old.role() == Role::Primary;
            match wanted.remove(&*old.settings().name) {
                Some(new) => add_changed(&mut preview, now, old, new),
                None => add_removed(&mut preview, now, old),
            }
        }
        self.add_rename_obstacles(&mut preview);
        for new in wanted.into_values() {
            let starts =
                new.role_on_start == Role::Primary || (new.role_on_start == Role::Secondary && new.auto_takeover);
            preview.is_primary |= new.role_on_start == Role::Primary;
            preview.changes_secret |=
                !self.resources.iter().any(|old| Key::is_same(old.settings().key.as_ref(), new.key.as_ref()));
            preview.effects.insert(new.name.clone(), if starts { Effect::Started } else { Effect::Added });
        }
        Ok(preview)
    }

    /// The units and stacks that no resource has yet.
    fn new_services(&self, config: &Config) -> Vec<(String, String)> {
        let known: BTreeSet<&Part> =
            self.resources.iter().flat_map(|old| parts(old.program())).map(Part::plain).collect();
        let mut found = Vec::new();
        for new in &config.resources {
            for part in parts(&new.exec).iter().map(Part::plain) {
                if matches!(part, Part::Unit(_) | Part::Compose(_)) && !known.contains(part) {
                    found.push((new.name.clone(), part.to_string()));
                }
            }
        }
        found
    }

    /// Adds the state that each rename would lose.
    fn add_rename_obstacles(&self, preview: &mut Preview) {
        for old in self.resources.iter() {
            let name = &old.settings().name;
            let obstacle = match old.settings().replication {
                _ if !preview.renames.contains_key(name) => continue,
                Some(_) => RenameObstacle::Replicated,
                None if old.is_paused() => RenameObstacle::Paused,
                None if old.is_stopped() => RenameObstacle::Stopped,
                None => continue,
            };
            preview.rename_obstacles.insert(name.clone(), obstacle);
        }
    }

    /// The parts that move to another resource while their old one remains. Each resource has its own lease, so such a
    /// part could be started on one node before it is stopped on another. Returns the old resource and the refusal of each.
    pub(super) fn moved_parts(&self, config: &Config) -> Vec<(&Supervisor, String)> {
        let wanted: BTreeMap<&str, &Resource> = config.resources.iter().map(|new| (&*new.name, new)).collect();
        let mut dropped = BTreeMap::new();
        for old in self.resources.iter() {
            let Some(new) = wanted.get(&*old.settings().name) else { continue };
            let gone = parts(old.program()).iter().filter(|part| !parts(&new.exec).contains(part));
            // One script may serve many resources.
            dropped.extend(gone.filter(|part| !matches!(part, Part::Exec(_))).map(|part| (part, old)));
        }
        let all = wanted.values().flat_map(|new| parts(&new.exec).iter().map(move |part| (part, &new.name)));
        let hazard = |(part, to): (&Part, &String)| {
            let owner = *dropped.get(part)?;
            let from = &owner.settings().name;
            let had_it = self.find(to).is_some_and(|(_, old)| parts(old.program()).contains(part));
            (!had_it).then(|| (owner, format!("{part} would move from resource {from} to {to}, and could run twice meanwhile. Remove it on all nodes with one change, and add it with the next")))
        };
        all.filter_map(hazard).collect()
    }
}

fn parts(program: &Program) -> &[Part] {
    if let Program::Parts(parts) = program { parts } else { &[] }
}

/// The node that runs the resource, or may still do so.
fn holder(now: Instant, of: &Supervisor) -> Option<&str> {
    let is_here = (of.role() == Role::Primary && of.state() != Some(State::Stopped)) || of.may_still_run();
    let bound = || Some(of.inbound().bound(now)?.holder);
    is_here.then(|| of.inbound().me()).or_else(|| of.inbound().runs_on_now(now, of.settings())).or_else(bound)
}

/// A cluster that has never run may correct its list of hosts without any statement.
fn unseen_primaries(now: Instant, of: &Supervisor) -> Vec<&str> {
    if of.inbound().in_sync().newest().is_some() { of.unseen_primaries(now) } else { Vec::new() }
}

/// Adds the nodes that are removed, or given to another host, while they may run the resource.
fn add_lost_primaries(preview: &mut Preview, now: Instant, old: &Supervisor, new: &Resource) {
    let (name, unseen) = (&new.name, unseen_primaries(now, old));
    let is_removed = |node: &str| new.nodes.iter().all(|new| new != node);
    if let Some(node) = holder(now, old).filter(|node| is_removed(node) && !unseen.contains(node)) {
        preview.hazards.push(format!("node {node} would be removed, but runs {name}. Next: hastmonctl drain {node}"));
    }
    for node in unseen.into_iter().chain(old.unseen_pinned_holder(now).filter(|node| !is_removed(node))) {
        let mut addresses = old.settings().peer_names.iter().filter(|(_, peer)| peer == node);
        if is_removed(node) {
            preview.hazards.push(cannot_remove(name, node));
        } else if addresses.any(|address| !new.peer_names.contains(address)) {
            preview.replaced_primaries.entry(name.clone()).or_default().push(node.into());
        }
    }
}

fn add_removed(preview: &mut Preview, now: Instant, old: &Supervisor) {
    let name = &old.settings().name;
    let Some(node) = holder(now, old).or_else(|| unseen_primaries(now, old).pop()) else { return };
    preview.removed_from.insert(name.clone(), node.to_string());
    if old.is_paused() {
        preview
            .hazards
            .push(format!("resource {name} would be removed, but is paused. Next: hastmonctl resume {name}"));
    }
}

fn add_changed(preview: &mut Preview, now: Instant, old: &Supervisor, new: &Resource) {
    let (settings, name) = (old.settings(), &new.name);
    let has_same_key = Key::is_same(settings.key.as_ref(), new.key.as_ref());
    preview.changes_secret |= !has_same_key;
    preview.changes_addresses |= settings.addresses().any(|address| new.addresses().all(|new| new != address));
    add_lost_primaries(preview, now, old, new);
    preview.losses.extend(losses(old.inbound().me(), settings, new).into_iter().map(|loss| (name.clone(), loss)));
    let kinds = old.program().replicated_part().zip(new.exec.replicated_part());
    if old.role() == Role::Primary && kinds.is_some_and(|(old, new)| !old.is_same_kind(new)) {
        preview.hazards.push(format!("resource {name} would become another kind of database, which cannot use its data. Remove it with one apply, and add it with the next"));
    }
    let is_known = |part: &Part| old.program().file_parts().any(|it| it.data_location() == part.data_location());
    if kinds.is_some() && preview.effects.get(name) == Some(&Effect::Restarted) && !new.exec.file_parts().all(is_known)
    {
        preview.hazards.push(format!("resource {name} would move before its new directory is copied. Add the `directory` line with one apply, and make the other changes with the next"));
    }
    if !has_same_key || *settings != (Resource { key: settings.key.clone(), ..new.clone() }) {
        preview.effects.entry(name.clone()).or_insert(Effect::Changed);
    }
}

fn secret_hash(resource: &Resource, salt: u64) -> u64 {
    let mut hash = Sha256::new();
    hash.update(resource.key.as_ref().map(|key| key.secret.as_bytes()).unwrap_or_default());
    // Two blocks of salt also overwrite the secret in the hasher's buffer.
    [salt; 16].iter().for_each(|salt| hash.update(salt.to_be_bytes()));
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(hash.finalize());
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}
