//! Keeps the other data nodes supplied with this node's offer, and accepts theirs. Each transfer has its own thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use hastmon_part::store::channel::{Channel, ConnectError};
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use super::store::Store;
use super::transfer::{self, Offer, Progress, SERVICE};

/// An unchanged offer is repeated after this time, because the peer may have lost its files.
const REPEAT_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// When each version was last needed. Whoever writes to the store holds this lock.
pub(super) type Needs = Arc<Mutex<BTreeMap<String, Duration>>>;

/// An offer whose archives are in the store. Its sender waits until this is dropped.
pub struct Received {
    pub(super) peer: String,
    pub(super) offer: Offer,
    /// The versions whose archive is new.
    pub(super) changed: BTreeSet<String>,
    _done: mpsc::Sender<()>,
}

/// Accepts offers for the life of the process.
pub(super) fn listen(
    channel: &Channel,
    store: Store,
    needs: Needs,
    deliver: impl Fn(Received) + Send + 'static,
) -> std::io::Result<()> {
    let streams = channel.listen(SERVICE);
    let serve = move || {
        for stream in streams {
            let mut needs = lock(&needs);
            // The sender reports a failure.
            let _ = transfer::receive(&stream.socket, &store, |offer, changed| {
                needs.extend(offer.archives.keys().map(|version| (version.clone(), now())));
                drop(needs);
                let (_done, wait) = mpsc::channel();
                deliver(Received { peer: stream.peer.clone(), offer, changed, _done });
                let _ = wait.recv();
            });
        }
    };
    thread::Builder::new().spawn(serve).map(drop)
}

#[derive(Clone, Debug)]
enum Outcome {
    Stored,
    /// The peer takes no images: its helper is starting, or its release has none.
    Declined,
    Failed(String),
}

struct Attempt {
    offer: Arc<Offer>,
    progress: Arc<Progress>,
    outcome: Arc<OnceLock<(Outcome, Duration)>>,
    /// The failures reflect the outcome.
    has_ended: bool,
}

/// The latest attempt for each peer.
#[derive(Default)]
pub(super) struct Peers {
    offer: Option<Arc<Offer>>,
    attempts: BTreeMap<String, Attempt>,
    /// The last failure of each peer. It lasts through the next attempt.
    failures: BTreeMap<String, String>,
}

impl Peers {
    pub(super) fn set_offer(&mut self, offer: Option<Offer>) {
        if self.offer.as_deref() != offer.as_ref() {
            self.offer = offer.map(Arc::new);
        }
    }

    /// Begins the attempts that are due.
    pub(super) fn supply(
        &mut self,
        peers: &[String],
        channel: &Channel,
        store: &Store,
        wake: &(impl Fn() + Clone + Send + 'static),
    ) {
        self.attempts.retain(|peer, _| peers.contains(peer) && self.offer.is_some());
        self.failures.retain(|peer, _| self.attempts.contains_key(peer));
        let Some(offer) = &self.offer else { return };
        for peer in peers {
            if let Some(attempt) = self.attempts.get_mut(peer) {
                let Some((outcome, at)) = attempt.outcome.get() else { continue };
                attempt.has_ended = true;
                match outcome {
                    Outcome::Failed(why) => self.failures.insert(peer.clone(), why.clone()),
                    Outcome::Stored | Outcome::Declined => self.failures.remove(peer),
                };
                let pause = if matches!(outcome, Outcome::Stored) { REPEAT_INTERVAL } else { RETRY_INTERVAL };
                if Arc::ptr_eq(&attempt.offer, offer) && now() < *at + pause {
                    continue;
                }
            }
            self.attempts
                .insert(peer.clone(), begin(peer.clone(), channel.clone(), store.clone(), offer, wake.clone()));
        }
    }

    /// Describes a transfer of the present offer that has not ended.
    pub(super) fn unfinished(&self) -> Option<String> {
        let offer = self.offer.as_ref()?;
        let is_open = |attempt: &Attempt| !Arc::ptr_eq(&attempt.offer, offer) || !attempt.has_ended;
        let (peer, Attempt { progress, .. }) = self.attempts.iter().find(|(_, attempt)| is_open(attempt))?;
        Some(match [&progress.0, &progress.1].map(|bytes| bytes.load(Ordering::Relaxed) / 1_000_000) {
            [sent, all] if sent < all => format!("copying images to {peer}: {sent} of {all} MB"),
            _ => format!("{peer} is loading the images"),
        })
    }

    /// Describes a peer that does not get the images.
    pub(super) fn failure(&self) -> Option<String> {
        self.failures.first_key_value().map(|(peer, why)| format!("{peer} does not get the images: {why}"))
    }
}

fn begin(
    peer: String,
    channel: Channel,
    store: Store,
    offer: &Arc<Offer>,
    wake: impl Fn() + Send + 'static,
) -> Attempt {
    let attempt =
        Attempt { offer: Arc::clone(offer), progress: Arc::default(), outcome: Arc::default(), has_ended: false };
    let (offer, progress, result) = (Arc::clone(offer), Arc::clone(&attempt.progress), Arc::clone(&attempt.outcome));
    let work = move || {
        let outcome = match channel.connect(&peer, SERVICE) {
            Ok(stream) => match transfer::send(&stream.socket, &store, &offer, &progress) {
                Ok(()) => Outcome::Stored,
                Err(error) => Outcome::Failed(error.to_string()),
            },
            Err(ConnectError::NotListening) => Outcome::Declined,
            Err(ConnectError::Unreachable(why)) => Outcome::Failed(why),
        };
        let _ = result.set((outcome, now()));
        wake();
    };
    if let Err(error) = thread::Builder::new().spawn(work) {
        let _ = attempt.outcome.set((Outcome::Failed(error.to_string()), now()));
    }
    attempt
}
