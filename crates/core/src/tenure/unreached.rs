//! Why another node is not reached, and what of that was told. A host that is off may give two reasons by turns, several times a minute.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString as _};

use super::base::Base;
use crate::event::Event;
use crate::reason::{NoContact, Reason};

/// More reasons than a connection can fail for. Some have words of the other side: after that many they are told anew.
const MAX_TOLD: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Unreached {
    why: Option<Reason<NoContact>>,
    /// What the administrator knows since the node was last connected.
    told: BTreeSet<String>,
}

impl Unreached {
    /// The reason that was found last.
    pub(crate) const fn why(&self) -> Option<&Reason<NoContact>> {
        self.why.as_ref()
    }

    /// It is not reached, which is worth no word.
    pub(crate) fn keep(&mut self, why: Reason<NoContact>) {
        self.why = Some(why);
    }

    /// It is not reached: tells each reason once.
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
