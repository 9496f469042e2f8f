//! The interface of a copy for the helper's loop. Each step passes the goal to the driver's thread and returns its last
//! report, and never waits for a disk or a peer.

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{CopyState, Evidence, Finding, Goal, Replica, Report, Topic};
use hastmon_sys::program::now;
use rustix::event::{EventfdFlags, eventfd};

use super::decide::Record;
use super::driver::{Desk, Driver, Mailbox, Order, summarize};
use super::hints::Hints;
use super::log::Log;
use super::roots::Roots;
use super::shared::Shared;
use super::store::Store;
use super::wire::SERVICE;
use super::{lock, random, serve};
use crate::{Tree, mark};

/// How long a step waits for the answer to a new goal.
const ANSWER_WAIT: Duration = Duration::from_millis(500);
/// A driver that has not reported for this long is stuck. Syncing a busy disk takes less.
const STUCK_TIME: Duration = Duration::from_secs(60);

struct Handle {
    trees: Vec<Tree>,
    shared: Arc<Shared>,
    mailbox: Arc<Mailbox>,
    driver: Option<JoinHandle<()>>,
    evidence: Evidence,
    last: Report,
}

pub(crate) fn start(setup: ReplicaSetup, trees: &[Tree]) -> io::Result<Box<dyn Replica>> {
    Ok(Box::new(open(setup, trees)?))
}

/// Reads the copy's record, and starts the threads that drive the copy and answer other nodes.
fn open(setup: ReplicaSetup, trees: &[Tree]) -> io::Result<Handle> {
    let log = Log::new(&setup.state_dir);
    let mut record = log.record()?.unwrap_or_else(|| Record { copy: random(), ..Record::default() });
    let roots = Roots::new(trees, &record, &setup.state_dir);
    record.partial.retain(|tree| roots.of(tree).is_ok() || !record.identities.contains_key(tree));
    record.identities.retain(|tree, _| roots.of(tree).is_ok());
    record.added.retain(|tree| roots.of(tree).is_ok());
    let (mark, streams) = (mark(&setup.resource, &setup.node), setup.channel.listen(SERVICE));
    let store = Mutex::new(Store::new(roots.clone(), record.clone(), log));
    let ((scanner, staging, progress, held), hints) = (Default::default(), Hints::new(&setup.state_dir));
    let shared = Arc::new(Shared { setup, roots, mark, store, scanner, staging, progress, hints, held });
    let desk =
        Mutex::new(Desk { report: summarize(&record, shared.is_serving()), reported_at: now(), ..Desk::default() });
    let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
    let mailbox = Arc::new(Mailbox { desk, reported: Condvar::new(), wake });
    let (for_streams, driver, for_driver) =
        (Arc::downgrade(&shared), Driver::new(Arc::clone(&shared)), Arc::clone(&mailbox));
    thread::Builder::new().spawn(move || serve::accept(&streams, &for_streams))?;
    let driver = Some(thread::Builder::new().spawn(move || driver.run(&for_driver))?);
    Ok(Handle {
        trees: trees.to_vec(),
        shared,
        mailbox,
        driver,
        evidence: Evidence::default(),
        last: Report::default(),
    })
}

impl Handle {
    /// Whether the driver has ended by itself, because a line has changed between a directory and a single file.
    fn needs_restart(&self) -> bool {
        lock(&self.mailbox.desk).has_outdated_roots
    }

    fn wake(&self) {
        let _ = rustix::io::write(&self.mailbox.wake, &1_u64.to_ne_bytes());
    }
}

impl Replica for Handle {
    fn step(&mut self, goal: &Goal) -> Report {
        // After an error, the next step tries again, and the copy is reported as stuck in the end.
        if self.needs_restart()
            && let Ok(mut new) = open(self.shared.setup.clone(), &self.trees)
        {
            new.set_evidence(&self.evidence);
            *self = new;
        }
        if *goal == Goal::Stop && self.evidence.is_removed {
            // A detached service keeps running, so no `stop` removes the mark which says that it runs here. The mark is
            // removed now, or it would make this node the writer if the line is added again.
            let _ = hastmon_part::Part::stop(&self.shared.mark, Duration::ZERO);
        }
        let order = Order { goal: goal.clone(), evidence: self.evidence.clone(), is_serving: self.shared.is_serving() };
        let is_alike = |other: &Option<Order>| {
            other.as_ref().is_some_and(|it| it.goal == *goal && it.is_serving == order.is_serving)
        };
        let mut desk = lock(&self.mailbox.desk);
        match (&desk.pulls_from, goal) {
            (Some(peer), Goal::Follow { primary, .. }) if primary.member.node == peer.node => {}
            (None, _) | (_, Goal::Observe) => {}
            // The goal is no longer to follow this peer. Closing the streams frees the driver, which may be waiting for
            // a primary that is gone.
            (Some(peer), _) => peer.close(),
        }
        let earlier = desk.order.replace(order.clone());
        if earlier != desk.order {
            self.wake();
        }
        if !is_alike(&earlier) {
            let waited = self.mailbox.reported.wait_timeout_while(desk, ANSWER_WAIT, |desk| !is_alike(&desk.answered));
            desk = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        self.last = desk.report.clone();
        desk.report.approved = None;
        let mut report = self.last.clone();
        if desk.pulls_from.is_some() && matches!(goal, Goal::Lead { .. }) {
            report.state = CopyState::Preparing;
        } else if report.state == CopyState::Writable && !order.is_serving {
            report.state = CopyState::Standby;
        }
        let is_stuck = now() > desk.reported_at + STUCK_TIME;
        if is_stuck {
            report.warn([Finding::of_copy(Topic::Files, "the copying of files hangs")
                .because("copying hangs")
                .advise("Check the disks, and see dmesg", None)]);
        }
        report
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }

    fn is_idle(&mut self) -> bool {
        let desk = lock(&self.mailbox.desk);
        let is_serving = |order: &Order| match order.goal {
            Goal::Lead { .. } => self.shared.is_serving(),
            _ => false,
        };
        !desk.has_outdated_roots
            && desk.report == self.last
            && desk.answered.as_ref().is_some_and(|order| order.is_serving == is_serving(order))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut desk = lock(&self.mailbox.desk);
        desk.is_closed = true;
        desk.pulls_from.iter().for_each(|peer| peer.close());
        drop(desk);
        self.wake();
        let _ = self.driver.take().map(JoinHandle::join);
    }
}
