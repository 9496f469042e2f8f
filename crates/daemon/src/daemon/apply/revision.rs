//! Keeps this node's [`Lineage`] on disk, and compares it with those of the other nodes now and then.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{self, json_of, with_json};
use hastmon_cluster::rollout::{Lineage, Lineages};
use hastmon_core::config::Config;
use hastmon_core::node::Daemon;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::peer::{Peer, ask_all};
use hastmon_host::config_file::text_file;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use hastmon_sys::files::{Replace, replace_file};

/// The file in the state directory.
const FILE: &str = "config.lineage";
/// The time between the first two comparisons, which then doubles. The network may not work yet at the start.
const FIRST_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time between two comparisons. A node also misses changes while it is cut off.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// A node that takes longer to accept the connection is left for the next comparison.
const CONNECT_WAIT: Duration = Duration::from_secs(2);

/// The lineage of this node. It has one only with `remote_apply`; otherwise the files of the nodes may differ on purpose.
#[derive(Debug, Default)]
pub(in crate::daemon) struct Revision {
    path: PathBuf,
    lineage: Option<Lineage>,
    /// The lineage on disk. A write in progress holds a clone.
    saved: Rc<RefCell<Option<Lineage>>>,
    /// The advice of the last comparison, if this node is outdated.
    outdated: Rc<RefCell<Option<String>>>,
    next_comparison: Option<Instant>,
    interval: Duration,
}

fn time_of_day() -> u64 {
    clock::unix_time_ms(clock::now())
}

impl Revision {
    /// Reads the file, so call it before the main loop. A damaged file only makes the node's past unknown.
    pub(in crate::daemon) fn open(&mut self, statedir: Option<&Path>, config: &Config) {
        self.path = statedir.unwrap_or(Path::new(&config.statedir)).join(FILE);
        self.path = std::path::absolute(&self.path).unwrap_or_else(|_| self.path.clone());
        self.lineage = text_file::read(&self.path).ok().and_then(|text| serde_json::from_str(&text).ok());
        self.saved.replace(self.lineage.clone());
    }

    /// Records the configuration that has been in effect for `age`.
    pub(super) fn advance(&mut self, config: &Config, age: Duration) {
        let since = time_of_day().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX));
        let known = self.lineage.take();
        self.lineage = config.identity.map(|hash| known.unwrap_or_else(|| Lineage::new(hash, time_of_day())));
        if self.lineage.as_mut().zip(config.identity).is_none_or(|(own, hash)| own.advance(hash, since)) {
            // A comparison in progress keeps the old cell.
            self.outdated = Rc::default();
        }
    }

    /// Records the configuration that an `apply` on this node is about to send.
    pub(super) fn note_sent(&mut self, hash: u64) {
        self.lineage.iter_mut().filter(|own| own.current != hash).for_each(|own| own.sent = Some(hash));
        self.save();
    }

    pub(in crate::daemon) fn lineage(&self) -> Option<Lineage> {
        self.lineage.as_ref().map(|lineage| lineage.at(time_of_day()))
    }

    /// The reply to [`call::LINEAGE`].
    pub(in crate::daemon) fn reply(&self) -> List {
        let list = with_json(List::new(), &self.lineage());
        list.with_some(self.outdated.borrow().as_deref(), |list, advice| list.with_str(call::OUTDATED, advice))
    }

    /// Writes a change. After a failure, the next call tries again.
    pub(super) fn save(&self) {
        if self.lineage.is_none() || self.lineage == *self.saved.borrow() || Rc::strong_count(&self.saved) > 1 {
            return;
        }
        let (path, lineage, saved) = (self.path.clone(), self.lineage.clone(), Rc::clone(&self.saved));
        let text = serde_json::to_string(&lineage).unwrap_or_default();
        spawn_local(async move {
            match thread::run("configuration", move || replace_file(&path, text, Replace::DURABLE)).await {
                Ok(Ok(())) => _ = saved.replace(lineage),
                Ok(Err(error)) | Err(error) => log::debug!("cannot write {FILE}: {error}"),
            }
        });
    }

    /// Asks the other nodes if that is due, and logs when this node turns out to be outdated.
    pub(super) fn compare(&mut self, daemon: &Daemon, resolver: &Resolver) {
        let Some(own) = self.lineage().filter(|_| self.next_comparison <= Some(clock::now())) else { return };
        self.interval = (self.interval * 2).clamp(FIRST_INTERVAL, COMPARE_INTERVAL);
        self.next_comparison = Some(clock::now() + self.interval);
        let (me, peers, resolver) = (daemon.own_name().to_owned(), Peer::of_daemon(daemon), resolver.clone());
        let outdated = Rc::downgrade(&self.outdated);
        spawn_local(async move {
            let replies = ask_all(peers, &resolver, call::op(call::LINEAGE), CONNECT_WAIT).await.into_iter();
            let others = replies.filter_map(|(peer, reply)| Some((peer.name, json_of(&reply.ok()?).ok()?)));
            let all: Vec<(String, Lineage)> = others.chain([(me.clone(), own)]).collect();
            let advice = Lineages(all.iter().map(|(node, of)| (node.as_str(), of)).collect()).outdated(&me);
            if outdated.upgrade().is_some_and(|known| known.replace(advice.clone()).is_none())
                && let Some(advice) = advice
            {
                log::warn!("{advice}");
            }
        });
    }
}
