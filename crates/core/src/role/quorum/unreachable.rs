//! Why a peer is unreachable, and which reasons have been logged. A host that is off may produce two reasons
//! alternately, several times a minute.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};

use crate::event::Event;
use crate::reason::{NoContact, Reason};
use crate::role::shared::RoleShared;

/// The number of logged reasons to remember, which is more than the ways a connection can fail. Some reasons contain
/// text from the peer, so after this many the set is cleared and reasons are logged again.
const MAX_LOGGED: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Unreachable {
    why: Option<Reason<NoContact>>,
    /// The reasons logged since the peer was last connected.
    logged: BTreeSet<String>,
}

impl Unreachable {
    /// The most recent reason.
    pub(crate) const fn why(&self) -> Option<&Reason<NoContact>> {
        self.why.as_ref()
    }

    /// Records why the peer is unreachable, without logging it.
    pub(crate) fn record(&mut self, why: Reason<NoContact>) {
        self.why = Some(why);
    }

    /// Records why the peer is unreachable, and logs each reason once.
    pub(crate) fn record_and_log(&mut self, base: &mut RoleShared, remote: String, why: Reason<NoContact>) {
        if self.logged.len() == MAX_LOGGED {
            self.logged.clear();
        }
        if self.logged.insert(why.to_string()) {
            let is_expected = why.kind == NoContact::NotListening;
            base.event(Event::Unreachable { remote, why: why.to_string(), is_expected });
        }
        self.why = Some(why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::role::Action;
    use crate::testing::Bench;
    use crate::types::Role;

    #[test]
    fn alternating_reasons_are_logged_once_and_again_after_a_connection() {
        let mut bench = Bench::new(Role::Secondary, "");
        let base = &mut bench.worker.machine.as_mut().unwrap().base;
        let mut count_logged = |unreachable: &mut Unreachable| {
            for why in ["no answer", "no route", "no answer", "no route"] {
                unreachable.record_and_log(base, "b".to_string(), why.into());
                assert_eq!(unreachable.why(), Some(&why.into()));
            }
            base.out.drain(..).filter(|action| matches!(action, Action::Event(Event::Unreachable { .. }))).count()
        };
        let mut unreachable = Unreachable::default();
        assert_eq!((count_logged(&mut unreachable), count_logged(&mut unreachable)), (2, 0));
        assert_eq!(count_logged(&mut Unreachable::default()), 2);
    }
}
