//! Key rotation: tracks which peers have this node's secret while a new secret is rolled out node by node.
//!
//! The previous secret stays valid until every peer has connected with the new one. This state is not saved, so a
//! restarted daemon has only the configured secret. There is no timeout, because it would cut off a forgotten node long
//! after the change.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use super::{Context, Supervisor};
use crate::config::{Resource, SecretMatch};
use crate::io::ids::ConnId;

/// The peers that have not yet presented this node's secret, and what they presented instead.
#[derive(Debug, Default)]
pub(crate) struct KeyRotation(BTreeMap<String, PeerSecret>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerSecret {
    /// The peer has this node's previous secret.
    Former,
    /// The peer has a secret that this node does not know.
    Unknown,
    /// The peer had a secret unknown to this node. It may be the one that this node has loaded since.
    MayBeSame,
}

impl KeyRotation {
    /// Updates the state after this node's secret has changed. `is_rollback` means that it returned to its previous
    /// secret.
    fn change<'a>(&mut self, others: impl Iterator<Item = &'a String>, is_rollback: bool) {
        let before = core::mem::take(&mut self.0);
        self.0.extend(others.filter_map(|node| {
            let now = match before.get(node) {
                Some(PeerSecret::Former) if is_rollback => return None,
                Some(PeerSecret::Unknown | PeerSecret::MayBeSame) => PeerSecret::MayBeSame,
                Some(PeerSecret::Former) | None => PeerSecret::Former,
            };
            Some((node.clone(), now))
        }));
    }

    /// Whether `node` is known to have a different secret configured than this node.
    pub(crate) fn has_another_secret(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|other| *other != PeerSecret::MayBeSame)
    }
}

impl Supervisor {
    /// Adds the current secret to the new settings as the former one, as long as a peer may have no other.
    pub(crate) fn keep_former_secret(&mut self, next: &mut Resource) {
        let me = self.inbound.me();
        let is_other = |node: &&String| *node != me;
        let (Some(old), Some(new), false) = (&self.settings.key, &mut next.key, self.is_legacy() || self.leaving)
        else {
            self.secrets = KeyRotation::default();
            return;
        };
        if new.secret == old.secret {
            new.former.clone_from(&old.former);
        } else {
            let is_rollback = old.former.as_ref() == Some(&new.secret);
            // A new secret that no peer has adopted was a mistake. The peers still have the one before it.
            let all_former =
                next.nodes.iter().filter(is_other).all(|node| self.secrets.0.get(node) == Some(&PeerSecret::Former));
            let former = old.former.as_ref().filter(|_| all_former && !is_rollback);
            new.former = Some(former.unwrap_or(&old.secret).clone());
            self.secrets.change(next.nodes.iter().filter(is_other), is_rollback);
        }
        self.secrets.0.retain(|node, _| next.nodes.contains(node));
        new.former.take_if(|_| self.secrets.0.is_empty());
    }

    /// Handles a peer that has connected and proved that it has a key.
    pub(crate) fn on_key_proved(&mut self, cx: &mut Context<'_>, conn: ConnId, theirs: SecretMatch) {
        let Some(node) = self.inbound.node(conn) else { return };
        match theirs {
            SecretMatch::Same => _ = self.secrets.0.remove(node),
            // A peer that has presented the new secret stays done. An attacker with only the old secret could connect
            // under its name.
            SecretMatch::Former => _ = self.secrets.0.get_mut(node).map(|other| *other = PeerSecret::Former),
            SecretMatch::Unknown => _ = self.secrets.0.insert(node.to_string(), PeerSecret::Unknown),
        }
        let former = self.settings.key.as_mut().and_then(|key| key.former.take_if(|_| self.secrets.0.is_empty()));
        // The role machine reconnects, so the peers learn that this node has the new secret.
        if former.is_some() {
            self.reconfigure_role(cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{self, Input};
    use crate::testing::DaemonBench;
    use crate::testing::lease::lease_config;
    use crate::types::{Role, State};
    use alloc::format;
    use alloc::vec::Vec;

    fn key(secret: &str) -> String {
        format!("secret \"{secret}\"")
    }

    fn reload(bench: &mut DaemonBench, secret: &str) {
        bench.reload(lease_config(&["b", "c"], "", &key(secret)));
    }

    /// Node a with the first secret, after b and c have connected with it.
    fn bench() -> DaemonBench {
        let mut bench = DaemonBench::with_lease("", &key("first"));
        bench.set_role(Role::Secondary);
        ["b", "c"].into_iter().for_each(|node| connect(&mut bench, node, SecretMatch::Same));
        bench
    }

    fn connect(bench: &mut DaemonBench, node: &str, theirs: SecretMatch) {
        let conn = bench.hello(node, DaemonBench::hello_of(node, Role::Secondary, 100));
        bench.give(Input::KeyProved(conn, theirs));
        bench.beat(conn, 1, State::Stopped, None);
    }

    /// The secrets that a connecting peer may use.
    fn accepted(bench: &mut DaemonBench) -> Vec<String> {
        bench.take();
        let conn = bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 100));
        let answered = bench.take();
        bench.give(Input::PeerClosed { conn, why: None });
        let key = answered.into_iter().find_map(|action| match action {
            node::Action::Welcome { key, .. } => key,
            _ => None,
        });
        key.unwrap().secrets().map(|secret| String::from_utf8(secret.as_bytes().to_vec()).unwrap()).collect()
    }

    fn mismatched(bench: &DaemonBench) -> Vec<&str> {
        let supervisor = &bench.daemon.resources()[0];
        ["b", "c"].into_iter().filter(|node| supervisor.secrets.has_another_secret(node)).collect()
    }

    #[test]
    fn previous_secret_is_valid_until_all_peers_present_the_new_one() {
        let mut bench = bench();
        assert_eq!((accepted(&mut bench), mismatched(&bench)), (["first".to_string()].into(), Vec::new()));
        reload(&mut bench, "second");
        let both = Vec::from(["second", "first"].map(String::from));
        assert_eq!((accepted(&mut bench), mismatched(&bench)), (both.clone(), ["b", "c"].into()));
        connect(&mut bench, "b", SecretMatch::Same);
        connect(&mut bench, "c", SecretMatch::Former);
        reload(&mut bench, "second");
        assert_eq!(
            (accepted(&mut bench), mismatched(&bench)),
            (both, ["c"].into()),
            "a reload of the same file ends nothing"
        );
        bench.take();
        connect(&mut bench, "c", SecretMatch::Same);
        let is_without = |action: &node::Action| match action {
            node::Action::OpenLink(_, call) => call.key.as_ref().is_some_and(|key| key.former.is_none()),
            _ => false,
        };
        assert!(bench.actions.iter().any(is_without), "its worker forgets it, too, and calls the others again");
        assert_eq!((accepted(&mut bench), mismatched(&bench)), (["second".to_string()].into(), Vec::new()));
    }

    #[test]
    fn mistyped_new_secret_keeps_the_peers_secret_valid() {
        let mut bench = bench();
        reload(&mut bench, "wrong");
        reload(&mut bench, "second");
        assert_eq!(accepted(&mut bench), ["second", "first"].map(String::from));
    }

    #[test]
    fn old_secret_cannot_be_kept_valid_in_the_name_of_an_updated_peer() {
        let mut bench = bench();
        reload(&mut bench, "second");
        connect(&mut bench, "b", SecretMatch::Same);
        connect(&mut bench, "b", SecretMatch::Former);
        connect(&mut bench, "c", SecretMatch::Same);
        assert_eq!(accepted(&mut bench), ["second"]);
    }

    #[test]
    fn wrong_secret_is_dropped_when_the_right_one_is_restored() {
        let mut bench = bench();
        reload(&mut bench, "wrong");
        reload(&mut bench, "first");
        assert_eq!((accepted(&mut bench), mismatched(&bench)), (["first".to_string()].into(), Vec::new()));
    }

    #[test]
    fn peer_with_new_secret_is_reported_only_until_this_node_loads_it() {
        let mut bench = bench();
        connect(&mut bench, "b", SecretMatch::Unknown);
        assert_eq!((accepted(&mut bench), mismatched(&bench)), (["first".to_string()].into(), ["b"].into()));
        reload(&mut bench, "second");
        assert_eq!((accepted(&mut bench).len(), mismatched(&bench)), (2, ["c"].into()));
        connect(&mut bench, "c", SecretMatch::Same);
        assert_eq!(accepted(&mut bench).len(), 2, "b has not shown that it is the same");
        connect(&mut bench, "b", SecretMatch::Same);
        assert_eq!(accepted(&mut bench).len(), 1);
    }
}
