//! A primary's side of the test commits: makes those that `proof` orders, and collects the replica's confirmations.

use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::Member;
use hastmon_sys::program::now;

use crate::client::Session;
use crate::compare::changed;
use crate::compare::round::Rounds;
use crate::instance::{Instance, Mark};
use crate::link::{Downlinks, Statuses};
use crate::logs;
use crate::observe::Observation;
use crate::proof::commit::commit;
use crate::proof::{Facts, Outcome, Proof, Proofs};
use crate::record::Record;

pub(super) struct Prover {
    instance: Instance,
    /// The resource has no other data node.
    is_single: bool,
    pub(super) proofs: Proofs,
    session: Option<Session>,
    rounds: Rounds,
    job: Option<Job<(Option<Session>, Outcome)>>,
    /// While a commit is overdue: the newest file of the binary log, and its size.
    log: Option<(String, u64)>,
}

impl Prover {
    pub(super) fn new(instance: Instance, is_single: bool) -> Self {
        Self {
            instance,
            is_single,
            proofs: Proofs::default(),
            session: None,
            rounds: Rounds::default(),
            job: None,
            log: None,
        }
    }

    /// Takes the result of a commit that has ended.
    pub(super) fn collect(&mut self) {
        let Some(result) = Job::finish(&mut self.job, Duration::ZERO) else { return };
        let (session, outcome) = result.unwrap_or((None, Outcome::NoSession));
        if matches!(outcome, Outcome::Unlogged) {
            // The next commit finds the same.
            let _ = self.instance.write(Mark::LogClosed, "");
        }
        self.session = session;
        self.proofs.finish(outcome);
    }

    /// Begins a commit if one is due. `chosen` is the node that acknowledges commits.
    pub(super) fn step(
        &mut self,
        (seen, has_waiters): (&Observation, bool),
        (links, chosen): (&Downlinks, Option<&String>),
        is_moving: bool,
    ) {
        let log =
            if self.proofs.is_overdue(now()) { self.instance.line.act(logs::newest).ok().flatten() } else { None };
        let has_grown = std::mem::replace(&mut self.log, log) != self.log;
        let facts = Facts { now: now(), is_moving, is_excused: has_waiters || has_grown };
        let Some(attempt) = self.proofs.step(facts) else { return };
        let has_receiver = !seen.waits || seen.counter("clients") > 0;
        let (is_single, next_contact) = (self.is_single, links.next_contact(chosen.filter(|_| seen.waits).cloned()));
        let (instance, session, rounds) = (self.instance.clone(), self.session.take(), self.rounds.clone());
        let may_log = move || has_receiver && (is_single || next_contact());
        self.job = Some(Job::start(move || Ok(commit((&instance, &rounds), session, attempt, may_log))));
    }

    /// Takes the confirmation of the in-sync replica. It has compared the tables that had changed here by that commit, so
    /// this copy need not compare them again as a replica.
    pub(super) fn confirm(&mut self, statuses: &Statuses, members: &[Member], record: Option<&Record>) {
        let [member] = members else { return };
        let Some((_, status)) = statuses.get(&member.node) else { return };
        if status.streams.is_none_or(|(copy, _)| copy != member.copy) {
            return;
        }
        let has_arrived = |proof: &Proof| proof.time == status.confirmed;
        let (Some(proof), Some(record)) = (self.proofs.confirm(has_arrived), record) else { return };
        let has_changes = match record.compared_until {
            Some(since) => {
                self.instance.line.act(|data| changed::databases(data, since)).is_ok_and(|all| !all.is_empty())
            }
            None => true,
        };
        let compared = self.rounds.last_named().min(proof.time);
        if has_changes || compared > record.journal_compared {
            // A failure only causes a further comparison.
            let _ = changed::update_record(&self.instance, record.id, |record| {
                record.journal_compared = record.journal_compared.max(compared);
                if has_changes {
                    record.compared_until = Some(proof.time);
                }
            });
        }
    }
}
