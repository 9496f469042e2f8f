//! The roles that a daemon saves for the next daemon, in case of a restart (`hastmonctl leave`) or a crash. With
//! `role_on_start` alone, the next daemon would start a resource that an operator has disabled, or take back one that
//! is running well on another node.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};

use crate::lease::record::{checksum, verified_content};
use crate::resource::Supervisor;
use crate::types::Role;

const HEADER: &str = "hastmon roles 1\n";

/// The saved roles, by resource name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedRoles(pub(crate) BTreeMap<String, SavedRole>);

/// A role that differs from the configured `role_on_start`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavedRole {
    role: Role,
    in_file: Role,
}

impl SavedRole {
    /// Returns the saved role, unless the configured role has changed since it was saved.
    pub(crate) fn role_if_unchanged(self, in_file: Role) -> Option<Role> {
        (self.in_file == in_file).then_some(self.role)
    }
}

impl SavedRoles {
    /// Collects the roles to save. The primary role is never saved: a primary with a running resource waits for the
    /// next daemon, and any other primary may have been replaced by another node. If the configured role is `init`, a
    /// primary is saved as secondary.
    pub fn from_resources(resources: &[Supervisor]) -> Self {
        let to_save = |of: &Supervisor| {
            let (role, in_file) = (of.role(), of.settings().role_on_start);
            let role = if (role, in_file) == (Role::Primary, Role::Init) { Role::Secondary } else { role };
            let needs_saving = role != in_file && role != Role::Primary && !of.start_slot.is_pending_primary();
            needs_saving.then(|| (of.settings().name.clone(), SavedRole { role, in_file }))
        };
        Self(resources.iter().filter_map(to_save).collect())
    }

    /// Serializes the state file, or returns `None` if there is nothing to save. Later versions read this file, so its
    /// format must not change.
    pub fn to_text(&self) -> Option<String> {
        let lines = self.0.iter().map(|(name, SavedRole { role, in_file })| format!("{role} {in_file} {name}\n"));
        let text = HEADER.to_string() + &lines.collect::<String>();
        let checksum = checksum(&text);
        (!self.0.is_empty()).then(|| text + &checksum)
    }

    /// Parses the output of [`to_text`](Self::to_text). Returns `None` if the text is truncated or damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let read = |line: &str| {
            let (role, rest) = line.split_once(' ')?;
            let (in_file, name) = rest.split_once(' ')?;
            Some((name.to_string(), SavedRole { role: role.parse().ok()?, in_file: in_file.parse().ok()? }))
        };
        verified_content(text)?.strip_prefix(HEADER)?.lines().map(read).collect::<Option<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::PeerProtocol;
    use crate::resource::recovery::RecoveredState;
    use crate::testing::DaemonBench;
    use crate::testing::lease::lease_config;

    /// Returns the role after restarting a node that has `role`, given `role_on_start` before and after the restart.
    fn after_restart(role: Role, before: Role, after: Role) -> Role {
        let config = |role: Role| lease_config(&["b", "c"], "", &format!("role_on_start {role}"));
        let mut bench = DaemonBench::without_record(config(before));
        bench.set_role(role);
        let saved = SavedRoles::from_resources(bench.daemon.resources()).to_text();
        let roles = saved.map(|text| SavedRoles::from_text(&text).unwrap()).unwrap_or_default();
        let found = RecoveredState { roles, ..RecoveredState::default() };
        DaemonBench::bare(bench.now, config(after), PeerProtocol::Lease, found).0.resources()[0].role()
    }

    #[test]
    fn restart_keeps_the_role_unless_role_on_start_changed() {
        use Role::{Init, Primary, Secondary, Witness};
        assert_eq!(after_restart(Init, Secondary, Secondary), Init);
        assert_eq!(after_restart(Secondary, Init, Init), Secondary);
        assert_eq!(after_restart(Secondary, Primary, Primary), Secondary, "no failback");
        assert_eq!(after_restart(Init, Secondary, Witness), Witness);
        assert_eq!(after_restart(Primary, Secondary, Secondary), Secondary, "nothing waits");
        assert_eq!(after_restart(Primary, Init, Init), Secondary, "it has a part in it still");
    }

    #[test]
    fn state_file_format_is_stable_and_truncation_is_rejected() {
        let roles =
            SavedRoles([("my web".to_string(), SavedRole { role: Role::Init, in_file: Role::Secondary })].into());
        let text = roles.to_text().unwrap();
        assert!(text.starts_with("hastmon roles 1\ninit secondary my web\n"));
        assert_eq!(SavedRoles::from_text(&text), Some(roles));
        assert!((0..text.len()).all(|end| SavedRoles::from_text(&text[..end]).is_none()));
    }
}
