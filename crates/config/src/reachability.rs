//! Infers which address belongs to which node, and finds nodes that would refuse each other's connections. The
//! configuration lists for each node the addresses of the others but not its own, so its own is the one left over. If
//! several are left over, nothing is inferred.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// A node of a resource, with the peer addresses that it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The node name.
    pub name: String,
    /// The addresses in its `remote` and `friends`. Connections from other addresses are refused.
    pub allowed: BTreeSet<String>,
}

/// The address of each node, where it can be inferred from the nodes' address lists.
pub fn infer_addresses(nodes: &[NodeAddresses]) -> Vec<Option<&str>> {
    let all: BTreeSet<&str> = nodes.iter().flat_map(|node| &node.allowed).map(String::as_str).collect();
    let mut found: Vec<Option<&str>> = nodes.iter().map(|_| None).collect();
    // Each round finds at least one address, or is the last.
    for _ in nodes {
        let before = found.clone();
        for (node, own) in nodes.iter().zip(&mut found).filter(|(_, own)| own.is_none()) {
            let mut left =
                all.iter().filter(|address| !node.allowed.contains(**address) && !before.contains(&Some(**address)));
            *own = left.next().copied().filter(|_| left.next().is_none());
        }
        // If two nodes claim the same address, it is assigned to neither.
        let claimed = found.clone();
        for own in &mut found {
            *own = own.filter(|own| claimed.iter().filter(|other| **other == Some(*own)).count() == 1);
        }
        if found == before {
            break;
        }
    }
    found
}

/// One message for each case in which a node's connections would be refused.
pub fn refusal_warnings(nodes: &[NodeAddresses]) -> Vec<String> {
    let addresses = infer_addresses(nodes);
    let all: BTreeSet<&String> = nodes.iter().flat_map(|node| &node.allowed).collect();
    let known = || nodes.iter().zip(&addresses);
    let mut found = Vec::new();
    for node in nodes {
        for (other, address) in known().filter(|(other, _)| other.name != node.name) {
            if let Some(address) = address.filter(|address| !node.allowed.contains(*address)) {
                found.push(format!(
                    "{} refuses connections from {} ({address}), which is neither in its `remote` nor in its `friends`: add it to `friends` in `on {}`.",
                    node.name, other.name, node.name
                ));
            }
        }
    }
    let mut without_address = known().filter(|(_, address)| address.is_none());
    let lacks_one = nodes.len() > 1 && all.len() + 1 == nodes.len();
    if let (true, Some((node, _)), None) = (lacks_one, without_address.next(), without_address.next()) {
        found.push(format!(
            "No other node knows the address of {}, so its connections are refused: add its address to `friends` in the other nodes' sections.",
            node.name
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(list: &[(&str, &str)]) -> Vec<NodeAddresses> {
        let node = |(name, knows): &(&str, &str)| NodeAddresses {
            name: (*name).into(),
            allowed: knows.split_whitespace().map(Into::into).collect(),
        };
        list.iter().map(node).collect()
    }

    #[test]
    fn node_address_is_the_one_it_does_not_list() {
        let usual = nodes(&[("a", "2 3"), ("b", "1 3"), ("w", "1 2")]);
        assert_eq!(infer_addresses(&usual), [Some("1"), Some("2"), Some("3")]);
        assert!(refusal_warnings(&usual).is_empty());
    }

    #[test]
    fn witness_missing_from_one_list_is_reported() {
        let found = refusal_warnings(&nodes(&[("a", "2 3"), ("b", "1"), ("w", "1 2")]));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("b refuses connections from w (3)"), "{found:?}");
    }

    #[test]
    fn node_missing_from_all_lists_is_reported() {
        let found = refusal_warnings(&nodes(&[("a", "2"), ("b", "1"), ("w", "1 2")]));
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].starts_with("No other node knows the address of w"), "{found:?}");
    }

    #[test]
    fn ambiguous_addresses_produce_no_warning() {
        for unclear in [
            // Every node lists all, itself included.
            &[("a", "1 2 3"), ("b", "1 2 3"), ("w", "1 2 3")][..],
            // A host that only queries the status is a friend of one node.
            &[("a", "2 3 9"), ("b", "1 3"), ("w", "1 2")],
            // Two addresses of one node.
            &[("a", "2 3"), ("b", "1 3"), ("w", "11 2")],
            // Addresses that are not yet known.
            &[("a", ""), ("b", "")],
            &[("a", "")],
            &[],
        ] {
            assert_eq!(refusal_warnings(&nodes(unclear)), [""; 0], "{unclear:?}");
        }
    }
}
