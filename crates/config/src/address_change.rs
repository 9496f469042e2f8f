//! Finds the parts that can be added to a running resource, or removed from it, while the others keep running.

use alloc::borrow::Cow;
use alloc::string::ToString as _;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::program::{Part, Program};

/// The parts to remove from a running resource, and those to add after that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressChange {
    /// The parts that only the old definition has.
    pub removed: Vec<Part>,
    /// The parts that only the new definition has.
    pub added: Vec<Part>,
}

impl AddressChange {
    /// The change from `old` to `new`; `None` if the order of the parts calls for a restart. Any part may depend on an
    /// earlier one, so most kinds can come and go only at the end.
    pub fn between(old: &Program, new: &Program) -> Option<Self> {
        let (old, new) = (parts(old), parts(new));
        let (mut removed, old_order) = split_unordered(&old, &new);
        let (mut added, new_order) = split_unordered(&new, &old);
        if old_order.iter().zip(&new_order).any(|(old, new)| old.plain() != new.plain()) {
            return None;
        }
        removed.extend(old_order.iter().skip(new_order.len()).cloned());
        added.extend(new_order.iter().skip(old_order.len()).cloned());
        // A script expects the hooks of a role change, and a database must be promoted before its clients start.
        let needs_restart = |part: &Part| matches!(part, Part::Exec(_)) || part.is_database();
        let is_possible = !removed.iter().chain(&added).any(needs_restart);
        // All directories start and stop as one.
        removed.retain(|part| !part.has_files() || !new.iter().any(Part::has_files));
        // The parts start and stop in the order of their lines.
        removed.sort_by_key(|part| old.iter().position(|line| line == part));
        added.sort_by_key(|part| new.iter().position(|line| line == part));
        is_possible.then_some(Self { removed, added })
    }

    /// Whether `new` differs only in addresses from a definition that is known from the text in `status`.
    pub fn is_enough(shown: &str, new: &Program) -> bool {
        fn others(text: &str) -> impl Iterator<Item = &str> {
            let parts = text.split("; ").filter(|part| !part.starts_with("address "));
            parts.map(|part| part.strip_prefix("exec ").unwrap_or(part))
        }
        others(shown).eq(others(&new.to_string()))
    }

    /// The parts whose `stop` removes everything, however far the change has got. Stopping an address removes it with
    /// any prefix and from any interface, unless it is link-local.
    pub fn covering(&self, old: &Program) -> Program {
        let old = parts(old);
        let added = self
            .added
            .iter()
            .filter(|new| !new.is_address() || old.iter().all(|part| part.scoped_address() != new.scoped_address()));
        Program::Parts(old.iter().chain(added).cloned().collect())
    }
}

/// Splits `own` into the parts that `other` lacks and that no later part needs at its start, and the parts whose order
/// matters.
fn split_unordered(own: &[Part], other: &[Part]) -> (Vec<Part>, Vec<Part>) {
    let is_shared = |part: &Part| other.iter().any(|other| other.plain() == part.plain());
    let fits_anywhere = |part: &Part| match part.plain() {
        Part::Unit(name) => part.is_optional() || name.ends_with(".timer"),
        _ => part.is_address() || part.has_files(),
    };
    let relevant = own.iter().filter(|part| !(part.is_address() && is_shared(part)));
    relevant.cloned().partition(|part| fits_anywhere(part) && !is_shared(part))
}

fn parts(program: &Program) -> Cow<'_, [Part]> {
    match program {
        Program::Script(path) => Cow::Owned([Part::Exec(path.clone())].into()),
        Program::Parts(parts) => Cow::Borrowed(parts),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(lines: &str) -> Program {
        Program::from_lines(&lines.replace("; ", "\n")).unwrap()
    }

    #[test]
    fn only_addresses_may_differ() {
        for (old, new, is_enough) in [
            ("exec /a", "address 10.0.0.1/24; exec /a", true),
            ("address 10.0.0.1/24; unit a", "unit a; address 10.0.0.2/24", true),
            ("address 10.0.0.1/24; unit a", "address 10.0.0.2/24; unit b", false),
            ("unit a; unit b", "unit b; unit a", false),
            ("exec /a", "exec /b", false),
        ] {
            let (old, new) = (program(old), program(new));
            assert_eq!(AddressChange::between(&old, &new).is_some(), is_enough, "{old} to {new}");
            assert_eq!(AddressChange::is_enough(&old.to_string(), &new), is_enough, "{old} to {new}");
        }
    }

    #[test]
    fn parts_come_and_go_where_their_order_allows() {
        for (old, new, added) in [
            ("unit a", "unit a; unit b", Some("unit b")),
            ("unit a", "unit b.timer; optional unit c; unit a", Some("unit b.timer; optional unit c")),
            ("unit a; unit b", "unit a optional; unit b", Some("")),
            ("process /a", "process /a; process /a", Some("process /a")),
            ("unit a", "unit b; unit a", None),
            ("process /a", "optional process /b; process /a", None),
            ("unit a", "unit a; redis /r", None),
        ] {
            let (old, new, added) = (program(old), program(new), added.map(program));
            assert_eq!(AddressChange::between(&old, &new).map(|change| Program::Parts(change.added)), added, "{new}");
            assert_eq!(AddressChange::between(&new, &old).map(|change| Program::Parts(change.removed)), added, "{new}");
        }
    }

    #[test]
    fn link_local_address_on_another_interface_is_another_address() {
        let [old, new] = ["address fe80::1/64 eth0", "address fe80::1/64 eth1"];
        let both = program(&alloc::format!("{old}; {new}"));
        assert_eq!(AddressChange::between(&program(old), &program(new)).unwrap().covering(&program(old)), both);
        assert_eq!(
            program(&alloc::format!("address fe80::1/64 x; address fe80::1/64 y; on a {{; {old}; {new}; }}")),
            both
        );
        for twice in [[old, old], ["address fd00::1/64 eth0", "address fd00::1/64 eth1"]] {
            assert_eq!(Program::from_lines(&twice.join("\n")), None);
        }
    }

    #[test]
    fn a_stop_during_the_change_covers_each_old_and_new_address_once() {
        let old = program("address 10.0.0.1/24; address 10.0.0.2/24; unit a");
        let change = AddressChange::between(&old, &program("address 10.0.0.2/25; address 10.0.0.3/24; unit a"));
        let all = program("address 10.0.0.1/24; address 10.0.0.2/24; unit a; address 10.0.0.3/24");
        assert_eq!(change.unwrap().covering(&old), all);
    }
}
