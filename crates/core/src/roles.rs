//! The roles that a daemon leaves to the next one at a restart (`hastmonctl leave`), or when it dies. By `role_on_start` alone that one would start what an operator has
//! switched off, or take back what runs well elsewhere.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};

use crate::lease::record::{checksum, content};
use crate::supervisor::Supervisor;
use crate::types::Role;

const TITLE: &str = "hastmon roles 1\n";

/// By resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles(pub(crate) BTreeMap<String, Kept>);

/// A role that is not that of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    role: Role,
    in_file: Role,
}

impl Kept {
    /// The role, unless the administrator has written another one into the file since.
    pub(crate) fn beside(self, in_file: Role) -> Option<Role> {
        (self.in_file == in_file).then_some(self.role)
    }
}

impl Roles {
    /// Not those of primaries: one that runs something waits for the next daemon, and another node may have taken over from one that does not.
    /// Where the file gives it no role it stands by then.
    pub fn of(resources: &[Supervisor]) -> Self {
        let kept = |of: &Supervisor| {
            let (role, in_file) = (of.role(), of.settings().role_on_start);
            let role = if (role, in_file) == (Role::Primary, Role::Init) { Role::Secondary } else { role };
            let is_kept = role != in_file && role != Role::Primary && !of.is_to_be_primary();
            is_kept.then(|| (of.settings().name.clone(), Kept { role, in_file }))
        };
        Self(resources.iter().filter_map(kept).collect())
    }

    /// The note. Later versions read it, so its form stays. `None`: there is nothing to note.
    pub fn to_text(&self) -> Option<String> {
        let lines = self.0.iter().map(|(name, Kept { role, in_file })| format!("{role} {in_file} {name}\n"));
        let text = TITLE.to_string() + &lines.collect::<String>();
        let checksum = checksum(&text);
        (!self.0.is_empty()).then(|| text + &checksum)
    }

    /// Reads [`to_text`](Self::to_text), to the last byte; `None`: it is damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let read = |line: &str| {
            let (role, rest) = line.split_once(' ')?;
            let (in_file, name) = rest.split_once(' ')?;
            Some((name.to_string(), Kept { role: role.parse().ok()?, in_file: in_file.parse().ok()? }))
        };
        content(text)?.strip_prefix(TITLE)?.lines().map(read).collect::<Option<_>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::PeerProtocol;
    use crate::succession::Found;
    use crate::testing::DaemonBench;
    use crate::testing::lease::lease_config;

    /// The role after a restart of a node that has `role`, with `role_on_start` before and after.
    fn after_restart(role: Role, before: Role, after: Role) -> Role {
        let config = |role: Role| lease_config(&["b", "c"], "", &format!("role_on_start {role}"));
        let mut bench = DaemonBench::without_record(config(before));
        bench.set_role(role);
        let note = Roles::of(bench.daemon.resources()).to_text();
        let roles = note.map(|text| Roles::from_text(&text).unwrap()).unwrap_or_default();
        let found = Found { roles, ..Found::default() };
        DaemonBench::bare(bench.now, config(after), PeerProtocol::Lease, found).0.resources()[0].role()
    }

    #[test]
    fn a_restart_keeps_the_role_unless_the_file_has_a_new_one() {
        use Role::{Init, Primary, Secondary, Watchdog};
        assert_eq!(after_restart(Init, Secondary, Secondary), Init);
        assert_eq!(after_restart(Secondary, Init, Init), Secondary);
        assert_eq!(after_restart(Secondary, Primary, Primary), Secondary, "no failback");
        assert_eq!(after_restart(Init, Secondary, Watchdog), Watchdog);
        assert_eq!(after_restart(Primary, Secondary, Secondary), Secondary, "nothing waits");
        assert_eq!(after_restart(Primary, Init, Init), Secondary, "it has a part in it still");
    }

    #[test]
    fn the_form_of_the_note_stays_and_it_counts_only_as_a_whole() {
        let roles = Roles([("my web".to_string(), Kept { role: Role::Init, in_file: Role::Secondary })].into());
        let text = roles.to_text().unwrap();
        assert!(text.starts_with("hastmon roles 1\ninit secondary my web\n"));
        assert_eq!(Roles::from_text(&text), Some(roles));
        assert!((0..text.len()).all(|end| Roles::from_text(&text[..end]).is_none()));
    }
}
