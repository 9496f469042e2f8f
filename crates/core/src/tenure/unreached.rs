//! Why a peer is unreachable, and which reasons have been logged. A host that is off may produce two reasons
//! alternately, several times a minute.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};

use super::base::Base;
use crate::event::Event;
use crate::reason::{NoContact, Reason};

/// The number of logged reasons to remember, which is more than the ways a connection can fail. Some reasons contain
/// text from the peer, so after this many the set is cleared and reasons are logged again.
const MAX_TOLD: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Unreached {
    why: Option<Reason<NoContact>>,
    /// The reasons logged since the peer was last connected.
    told: BTreeSet<String>,
}

impl Unreached {
    /// The most recent reason.
    pub(crate) const fn why(&self) -> Option<&Reason<NoContact>> {
        self.why.as_ref()
    }

    /// Records why the peer is unreachable, without logging it.
    pub(crate) fn keep(&mut self, why: Reason<NoContact>) {
        self.why = Some(why);
    }

    /// Records why the peer is unreachable, and logs each reason once.
    pub(crate) fn tell(&mut self, base: &mut Base, remote: String, why: Reason<NoContact>) {
        if self.told.len() == MAX_TOLD {
            self.told.clear();
        }
        if self.told.insert(why.to_string()) {
            base.event(Event::Unreachable { remote, why: why.to_string() });
        }
        self.why = Some(why);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenure::Action;
    use crate::testing::Bench;
    use crate::types::Role;

    #[test]
    fn reasons_that_come_by_turns_are_told_once_and_anew_after_a_connection() {
        let mut bench = Bench::new(Role::Secondary, "");
        let base = &mut bench.worker.tenure.as_mut().unwrap().base;
        let mut told = |unreached: &mut Unreached| {
            for why in ["no answer", "no route", "no answer", "no route"] {
                unreached.tell(base, "b".to_string(), why.into());
                assert_eq!(unreached.why(), Some(&why.into()));
            }
            base.out.drain(..).filter(|action| matches!(action, Action::Event(Event::Unreachable { .. }))).count()
        };
        let mut unreached = Unreached::default();
        assert_eq!((told(&mut unreached), told(&mut unreached)), (2, 0));
        assert_eq!(told(&mut Unreached::default()), 2);
    }
}
