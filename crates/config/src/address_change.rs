//! Compares two definitions of a resource that differ only in their `address` parts. Such a change needs no restart.

use alloc::borrow::Cow;
use alloc::string::ToString as _;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::program::{Part, Program};

/// The addresses to remove from a running resource, and those to add after that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressChange {
    /// The `address` parts that only the old definition has.
    pub removed: Vec<Part>,
    /// The `address` parts that only the new definition has.
    pub added: Vec<Part>,
}

impl AddressChange {
    /// The change from `old` to `new`; `None` if they differ in more than their addresses.
    pub fn between(old: &Program, new: &Program) -> Option<Self> {
        let (old, new) = (parts(old), parts(new));
        let is_other = |part: &&Part| !part.is_address();
        let only_in = |one: &[Part], other: &[Part]| one.iter().filter(|part| !other.contains(part)).cloned().collect();
        let is_same = old.iter().filter(is_other).eq(new.iter().filter(is_other));
        is_same.then(|| Self { removed: only_in(&old, &new), added: only_in(&new, &old) })
    }

    /// Like [`between`](Self::between), for a definition that is known only from the text in `status`.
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
        let added =
            self.added.iter().filter(|new| old.iter().all(|part| part.scoped_address() != new.scoped_address()));
        Program::Parts(old.iter().chain(added).cloned().collect())
    }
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
