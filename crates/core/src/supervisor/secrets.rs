//! Key rotation: tracks which peers have this node's secret while a new secret is rolled out node by node.
//!
//! The previous secret stays valid until every peer has connected with the new one. This state is not saved, so a
//! restarted daemon has only the configured secret. There is no timeout, because it would cut off a forgotten node long
//! after the change.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

use super::{Context, Supervisor};
use crate::config::{Resource, Theirs};
use crate::daemon::ids::ConnId;

/// The peers that have not yet presented this node's secret, and what they presented instead.
#[derive(Debug, Default)]
pub(super) struct Secrets(BTreeMap<String, Other>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Other {
    /// The peer has this node's previous secret.
    Former,
    /// The peer has a secret that this node does not know.
    Unknown,
    /// The peer had a secret unknown to this node. It may be the one that this node has loaded since.
    MayBeSame,
}

impl Secrets {
    /// Updates the state after this node's secret has changed. `is_back` means that it returned to its previous secret.
    fn change<'a>(&mut self, others: impl Iterator<Item = &'a String>, is_back: bool) {
        let before = core::mem::take(&mut self.0);
        self.0.extend(others.filter_map(|node| {
            let now = match before.get(node) {
                Some(Other::Former) if is_back => return None,
                Some(Other::Unknown | Other::MayBeSame) => Other::MayBeSame,
                Some(Other::Former) | None => Other::Former,
            };
            Some((node.clone(), now))
        }));
    }
}

impl Supervisor {
    /// Adds the current secret to the new settings as the former one, as long as a peer may have no other.
    pub(crate) fn keep_former_secret(&mut self, next: &mut Resource) {
        let me = self.peers.me();
        let is_other = |node: &&String| *node != me;
        let (Some(old), Some(new), false) = (&self.settings.key, &mut next.key, self.is_legacy() || self.leaving)
        else {
            self.secrets = Secrets::default();
            return;
        };
        if new.secret == old.secret {
            new.former.clone_from(&old.former);
        } else {
            let is_back = old.former.as_ref() == Some(&new.secret);
            // A new secret that no peer has adopted was a mistake. The peers still have the one before it.
            let all_former =
                next.nodes.iter().filter(is_other).all(|node| self.secrets.0.get(node) == Some(&Other::Former));
            let former = old.former.as_ref().filter(|_| all_former && !is_back);
            new.former = Some(former.unwrap_or(&old.secret).clone());
            self.secrets.change(next.nodes.iter().filter(is_other), is_back);
        }
        self.secrets.0.retain(|node, _| next.nodes.contains(node));
        new.former.take_if(|_| self.secrets.0.is_empty());
    }

    /// Handles a peer that has connected and proved that it has a key.
    pub(crate) fn on_proved(&mut self, cx: &mut Context<'_>, conn: ConnId, theirs: Theirs) {
        let Some(node) = self.peers.node(conn) else { return };
        match theirs {
            Theirs::Same => _ = self.secrets.0.remove(node),
            // A peer that has presented the new secret stays done. An attacker with only the old secret could connect
            // under its name.
            Theirs::Former => _ = self.secrets.0.get_mut(node).map(|other| *other = Other::Former),
            Theirs::Unknown => _ = self.secrets.0.insert(node.to_string(), Other::Unknown),
        }
        let former = self.settings.key.as_mut().and_then(|key| key.former.take_if(|_| self.secrets.0.is_empty()));
        // The role machine reconnects, so the peers learn that this node has the new secret.
        if former.is_some() {
            self.update_tenure(cx);
        }
    }

    /// Whether `node` is known to have a different secret configured than this node.
    pub(crate) fn has_another_secret(&self, node: &str) -> bool {
        self.secrets.0.get(node).is_some_and(|other| *other != Other::MayBeSame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::{self, Input};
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
        ["b", "c"].into_iter().for_each(|node| calls(&mut bench, node, Theirs::Same));
        bench
    }

    fn calls(bench: &mut DaemonBench, node: &str, theirs: Theirs) {
        let conn = bench.hello(node, DaemonBench::hello_of(node, Role::Secondary, 100));
        bench.give(Input::Proved(conn, theirs));
        bench.beat(conn, 1, State::Stopped, None);
    }

    /// The secrets that a connecting peer may use.
    fn good(bench: &mut DaemonBench) -> Vec<String> {
        bench.take();
        let conn = bench.hello("b", DaemonBench::hello_of("b", Role::Secondary, 100));
        let answered = bench.take();
        bench.give(Input::Gone { conn, why: None });
        let key = answered.into_iter().find_map(|action| match action {
            daemon::Action::Welcome { key, .. } => key,
            _ => None,
        });
        key.unwrap().secrets().map(|secret| String::from_utf8(secret.as_bytes().to_vec()).unwrap()).collect()
    }

    fn named(bench: &DaemonBench) -> Vec<&str> {
        let supervisor = &bench.daemon.resources()[0];
        ["b", "c"].into_iter().filter(|node| supervisor.has_another_secret(node)).collect()
    }

    #[test]
    fn the_secret_before_is_good_until_all_others_have_shown_the_new_one() {
        let mut bench = bench();
        assert_eq!((good(&mut bench), named(&bench)), (["first".to_string()].into(), Vec::new()));
        reload(&mut bench, "second");
        let both = Vec::from(["second", "first"].map(String::from));
        assert_eq!((good(&mut bench), named(&bench)), (both.clone(), ["b", "c"].into()));
        calls(&mut bench, "b", Theirs::Same);
        calls(&mut bench, "c", Theirs::Former);
        reload(&mut bench, "second");
        assert_eq!((good(&mut bench), named(&bench)), (both, ["c"].into()), "a reload of the same file ends nothing");
        bench.take();
        calls(&mut bench, "c", Theirs::Same);
        let is_without = |action: &daemon::Action| match action {
            daemon::Action::OpenLink(_, call) => call.key.as_ref().is_some_and(|key| key.former.is_none()),
            _ => false,
        };
        assert!(bench.actions.iter().any(is_without), "its worker forgets it, too, and calls the others again");
        assert_eq!((good(&mut bench), named(&bench)), (["second".to_string()].into(), Vec::new()));
    }

    #[test]
    fn a_new_secret_that_was_mistyped_leaves_the_one_that_the_others_have() {
        let mut bench = bench();
        reload(&mut bench, "wrong");
        reload(&mut bench, "second");
        assert_eq!(good(&mut bench), ["second", "first"].map(String::from));
    }

    #[test]
    fn nobody_keeps_an_old_secret_good_in_the_name_of_a_node_that_has_the_new_one() {
        let mut bench = bench();
        reload(&mut bench, "second");
        calls(&mut bench, "b", Theirs::Same);
        calls(&mut bench, "b", Theirs::Former);
        calls(&mut bench, "c", Theirs::Same);
        assert_eq!(good(&mut bench), ["second"]);
    }

    #[test]
    fn a_secret_that_was_wrong_is_forgotten_when_the_right_one_is_back() {
        let mut bench = bench();
        reload(&mut bench, "wrong");
        reload(&mut bench, "first");
        assert_eq!((good(&mut bench), named(&bench)), (["first".to_string()].into(), Vec::new()));
    }

    #[test]
    fn who_had_the_new_one_first_is_named_before_this_node_has_it_and_not_after() {
        let mut bench = bench();
        calls(&mut bench, "b", Theirs::Unknown);
        assert_eq!((good(&mut bench), named(&bench)), (["first".to_string()].into(), ["b"].into()));
        reload(&mut bench, "second");
        assert_eq!((good(&mut bench).len(), named(&bench)), (2, ["c"].into()));
        calls(&mut bench, "c", Theirs::Same);
        assert_eq!(good(&mut bench).len(), 2, "b has not shown that it is the same");
        calls(&mut bench, "b", Theirs::Same);
        assert_eq!(good(&mut bench).len(), 1);
    }
}
