//! Connects a standby to its primary, decides whether it may follow, and keeps the follower running.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_part::job::Job;
use hastmon_replica::{Act, Approval, CopyId, Evidence, Rebuild, Refusal, Upstream};
use hastmon_sys::program::now;

use super::compare::Comparison;
use super::decide::Likeness;
use super::follow::Follower;
use super::key::Key;
use super::shared::Shared;
use super::store::{Changed, Store};
use super::upstream::{Connection, POLL_INTERVAL};
use super::wire::Peer;
use super::{random, whole};

/// The pause between two attempts to connect. It begins short, because a new primary is usually ready at once.
const RETRY: Backoff = Backoff { first: Duration::from_millis(50), max: Duration::from_secs(1) };

/// A standby's relation to one primary.
pub(super) struct Pull {
    pub(super) primary: Upstream,
    pub(super) peer: Arc<Peer>,
    pub(super) follower: Option<Follower>,
    pub(super) refused: Option<Refusal>,
    pub(super) failure: Option<String>,
    /// The files must be compared with the primary's, because they have no common history.
    pub(super) needs_comparison: bool,
    /// The newly added trees, if only those must be compared because the others have a common history.
    pub(super) added: BTreeSet<Key>,
    connecting: Option<Job<Connection>>,
    pause: Duration,
    retry_at: Duration,
}

impl Pull {
    pub(super) fn new(shared: &Shared, primary: Upstream) -> Self {
        Self {
            peer: Peer::new(&shared.setup.channel, &primary.member.node),
            primary,
            follower: None,
            refused: None,
            failure: None,
            needs_comparison: false,
            added: BTreeSet::new(),
            connecting: None,
            pause: Duration::ZERO,
            retry_at: Duration::ZERO,
        }
    }

    pub(super) fn next_due(&self) -> Duration {
        match &self.follower {
            Some(follower) => follower.next_due(),
            None if self.connecting.is_some() => now() + POLL_INTERVAL,
            None => self.retry_at,
        }
    }

    /// Continues following, or takes the next step of connecting. If a rewind or rebuild has just begun, it returns the
    /// approval for that, which the daemon logs.
    pub(super) fn turn(
        &mut self,
        shared: &Arc<Shared>,
        rebuild: Rebuild,
        evidence: &Evidence,
        comparison: Option<&Comparison>,
    ) -> Option<Approval> {
        if rebuild == Rebuild::Replace(CopyId(shared.store().record.copy)) {
            self.follower = None;
        }
        if let Some(follower) = &mut self.follower {
            match follower.turn(shared) {
                Ok(()) => (self.pause, self.failure) = (Duration::ZERO, None),
                Err(error) => self.retry(Some(error.to_string())),
            }
        } else if let Some(result) = Job::finish(&mut self.connecting, Duration::ZERO) {
            match result.and_then(|connection| self.join(shared, connection, rebuild, evidence, comparison)) {
                Ok(Some(approval)) => return Some(approval).filter(|approval| approval.act != Act::Follow),
                other => self.retry(other.err()),
            }
        } else if self.connecting.is_none() && now() >= self.retry_at {
            self.peer = Peer::new(&shared.setup.channel, &self.primary.member.node);
            let peer = Arc::clone(&self.peer);
            self.connecting = Some(Job::start(move || Connection::open(&peer).map_err(|error| error.to_string())));
        }
        None
    }

    fn retry(&mut self, failure: Option<String>) {
        self.pause = RETRY.after(self.pause);
        (self.follower, self.failure, self.retry_at) = (None, failure, now() + self.pause);
    }

    /// Decides whether this copy may follow the primary. If so, it marks the files that the primary may never have had,
    /// so that they are set aside later, and starts the follower.
    ///
    /// Returns `None` while the copy waits for a comparison, or if following could lose data.
    fn join(
        &mut self,
        shared: &Arc<Shared>,
        connection: Connection,
        rebuild: Rebuild,
        evidence: &Evidence,
        comparison: Option<&Comparison>,
    ) -> Result<Option<Approval>, String> {
        let (theirs, mut store) = (&connection.hello.record, shared.store());
        if CopyId(theirs.copy) != self.primary.member.copy || theirs.position().generation < self.primary.generation {
            return Err("it does not have the copy of the present primary".to_owned());
        }
        // Finishing the redo record would give the copy a moment with which it could take over. The record is therefore
        // given up only when that moment is older than `max_lag`.
        let is_recent = store.redo.as_ref().is_some_and(|(_, began)| now() < *began + shared.roots.max_lag());
        if is_recent && !matches!(rebuild, Rebuild::Replace(_)) {
            return Err("the last changes have not been installed completely".to_owned());
        }
        store.abandon_redo();
        let is_related = store.record.family == theirs.family;
        self.added = store.record.added_of(theirs);
        self.added.retain(|tree| is_related && store.index.count(tree).present > 0);
        self.needs_comparison = if is_related { !self.added.is_empty() } else { store.index.files() > 0 };
        let likeness = match comparison.filter(|it| it.peer.as_ref() == Some(&self.peer.node) && it.trees == self.added)
        {
            _ if !self.needs_comparison => Likeness::Proven,
            Some(it) if it.local_count == store.local_count => it.likeness(theirs.first_checksum),
            None if !matches!(rebuild, Rebuild::Replace(_)) => return Ok(None),
            _ => Likeness::Different,
        };
        let verdict = store.record.decide(theirs, likeness, rebuild, evidence);
        self.refused = verdict.err();
        let Ok(joining) = verdict else { return Ok(None) };
        store.revise(&|entry| joining.classify(*entry) != *entry, &mut |store, key, entry| {
            store.set(key, Some(joining.classify(entry)));
        });
        if store.record.source != theirs.source {
            if !store.record.was_handed_to(theirs, store.stopped_at) {
                whole::distrust_versions(&mut store);
            }
            let Store { record, index, .. } = &mut *store;
            record.give_up(index);
        }
        let tracked = store.record.tracked.clone();
        store.renew(&tracked);
        // The marks must be on disk first. The new record no longer shows that this copy has diverged, so a restart
        // could not make them again.
        store.commit();
        store.former_generation = if is_related { store.generation() } else { 0 };
        store.record.join(theirs, &joining, random());
        (store.is_recording, store.local) = (false, Changed::default());
        store.feeds.clear();
        store.save().map_err(|error| error.to_string())?;
        drop(store);
        self.needs_comparison = false;
        let peer = Arc::clone(&self.peer);
        self.follower = Some(Follower::new(shared, peer, connection, joining.approval));
        Ok(Some(joining.approval))
    }
}
