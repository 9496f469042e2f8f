//! The rules that apply to a resource with two nodes and no fencing.

use serde::{Deserialize, Serialize};

use super::Resource;
use super::program::{Part, Program};

/// The settings for two nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairSettings {
    /// `primary_needs_peer`. `None` in a file of hastmon 0.3 that does not set it.
    pub primary_needs_peer: Option<bool>,
    /// `allow_address_on_both`.
    pub allows_address_on_both: bool,
}

impl PairSettings {
    /// Whether neither setting is used.
    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// The behaviour of one of two nodes that has lost contact with the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairMode {
    /// The primary continues. The standby takes over only on an operator's order.
    PrimaryContinues,
    /// The primary continues and the standby takes over, so a partition puts the addresses on both.
    AddressOnBoth,
}

impl Program {
    pub(super) fn has_only_addresses(&self) -> bool {
        matches!(self, Self::Parts(parts) if !parts.is_empty() && parts.iter().all(Part::is_address))
    }
}

impl Resource {
    /// The mode in effect. `None` if only a quorum or fencing lets a node run the resource.
    pub fn pair_mode(&self) -> Option<PairMode> {
        self.pair_mode_with(self.nodes.len())
    }

    /// The mode with this number of voters, which differs from the configured one during a membership change.
    pub fn pair_mode_with(&self, voters: usize) -> Option<PairMode> {
        if voters != 2 || self.fence.is_some() {
            return None;
        }
        let has_only_addresses = self.exec.has_only_addresses() && self.routes.is_empty();
        if self.pair.allows_address_on_both && has_only_addresses {
            return Some(PairMode::AddressOnBoth);
        }
        // Operators of hastmon 0.3 with anything but addresses may rely on a cut-off primary stopping.
        let needs_peer = self.pair.primary_needs_peer.unwrap_or(!has_only_addresses);
        (!needs_peer).then_some(PairMode::PrimaryContinues)
    }

    /// Whether `allow_address_on_both` is in effect.
    pub fn may_be_on_both(&self) -> bool {
        self.pair_mode() == Some(PairMode::AddressOnBoth)
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::{NodeName, load};

    const ADDRESS: &str = "address 192.0.2.10/24";
    const ON_BOTH: &str = "address 192.0.2.10/24\nallow_address_on_both on";

    fn resource(top: &str, lines: &str) -> Option<Resource> {
        let nodes = "secret \"Zk3mXq8Tn2vYw5Rb7Jc1Lf9H\"\nnode a 192.0.2.1\nnode b 192.0.2.2";
        let text = format!("{nodes}\n{top}\nresource r {{\n{lines}\n}}\n");
        load(&text, &NodeName::new("a").unwrap()).config?.resources.pop()
    }

    #[test]
    fn mode_needs_two_nodes_without_fencing_and_is_the_default() {
        for (top, lines, mode) in [
            ("", ADDRESS, Some(PairMode::PrimaryContinues)),
            ("primary_needs_peer on", ADDRESS, None),
            ("", "exec /r", Some(PairMode::PrimaryContinues)),
            ("primary_needs_peer on", "exec /r", None),
            ("primary_needs_peer off", "postgresql /db", Some(PairMode::PrimaryContinues)),
            ("", ON_BOTH, Some(PairMode::AddressOnBoth)),
            ("witness w 192.0.2.3", ON_BOTH, None),
            ("fence /f", ON_BOTH, None),
        ] {
            assert_eq!(resource(top, lines).unwrap().pair_mode(), mode, "{top}; {lines}");
        }
    }

    #[test]
    fn only_addresses_and_conditions_may_be_on_both() {
        assert!(resource("", &format!("{ON_BOTH}\nrequire unit haproxy\ncheck http://127.0.0.1/")).is_some());
        for line in ["unit nginx", "exec /r", "postgresql /db", "filesystem /dev/sdb /srv", "process /bin/server"] {
            assert!(resource("", &format!("{ADDRESS}\n{line}")).is_some(), "{line}");
            assert!(resource("", &format!("{ON_BOTH}\n{line}")).is_none(), "{line}");
        }
        assert!(resource("exec /r", "allow_address_on_both on").is_none());
    }

    #[test]
    fn nodes_compare_their_modes() {
        let [here, there] = [ADDRESS, ON_BOTH].map(|lines| resource("", lines).unwrap().shared);
        assert!(here.differences(&there).eq([("allow_address_on_both", "off", "on")]));
    }

    #[test]
    fn file_without_node_lines_keeps_its_defaults_also_in_its_short_form() {
        let old = "secret x\nresource r {\npostgresql /db\non a { remote 192.0.2.2 }\non b { remote 192.0.2.1 }\n}";
        let short = crate::short(&crate::ConfigFiles::new("", alloc::string::String::from(old).into())).unwrap();
        assert!(short.has_lines);
        for text in [old, short.with_secrets.as_str()] {
            let found = load(text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0);
            assert_eq!((found.pair_mode(), found.pins_only_copy()), (None, false), "{text}");
        }
        assert!(resource("", "postgresql /db").unwrap().pins_only_copy());
    }

    #[test]
    fn default_outlasts_the_addition_of_a_witness() {
        let next = resource("witness w 192.0.2.3", "exec /r").unwrap();
        assert_eq!((next.pair_mode(), next.pair_mode_with(2)), (None, Some(PairMode::PrimaryContinues)));
    }
}
