//! Merges the histories of all reachable nodes by time.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_cluster::call::{self, json_of, with_json};
use hastmon_core::event::Level;
use hastmon_core::node::Daemon;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::peer::{Peer, ask_all};
use crate::history::HistoryLine;
use crate::history::reader::{EventFilter, HistoryReader};
use crate::net::resolver::Resolver;
use crate::os::{clock, thread};

/// A node sends at most this many bytes of its newest events, which are about 4,000. The daemon holds them in memory.
const MAX_BYTES: usize = 1 << 20;
/// Limits the threads that read the history, because a failed disk blocks each of them.
static READERS: Semaphore = Semaphore::const_new(4);
/// A local history that takes longer to read is left out.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A clock that differs by more than this many milliseconds can reorder the steps of a failover.
const NOTABLE_SKEW_MS: u64 = 500;

/// Selects events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct HistoryQuery {
    pub since_ms: Option<u64>,
    pub resource: Option<String>,
    pub level: Option<Level>,
    pub last: Option<u64>,
    /// Empty for all kinds.
    pub kinds: Vec<String>,
}

impl HistoryQuery {
    fn limit(&self) -> usize {
        self.last.and_then(|last| last.try_into().ok()).unwrap_or(usize::MAX)
    }
}

/// The selected events of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
#[expect(missing_docs, reason = "a comment would only repeat the name")]
pub struct Excerpt {
    /// Each line with its time in milliseconds since 1970.
    pub lines: VecDeque<(u64, String)>,
    pub is_truncated: bool,
    /// The node's clock when it read them.
    unix_ms: u64,
}

/// The events of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MergedHistory {
    /// JSON lines without their line ends, oldest first.
    pub lines: Vec<String>,
    /// The nodes that could not be asked, each with a sentence that says why.
    pub missing: Vec<(String, String)>,
    /// The nodes whose older events were left out.
    pub truncated: Vec<String>,
    /// The nodes whose clock differs from this node's, each by at least this many milliseconds.
    pub skewed: Vec<(String, u64)>,
}

/// Reads this node's events in another thread.
pub async fn excerpt(node: &str, directory: PathBuf, query: HistoryQuery) -> Result<Excerpt, String> {
    let read = async {
        let permit = READERS.acquire().await.map_err(io::Error::other)?;
        let work = move || {
            let _permit = permit;
            read(&directory, &query)
        };
        thread::run("history", work).await?
    };
    let read = tokio::time::timeout(READ_TIMEOUT, read).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    read.map_err(|error| format!("{node} cannot read its history: {error}"))
}

fn read(directory: &Path, query: &HistoryQuery) -> io::Result<Excerpt> {
    let filter = EventFilter { since_ms: query.since_ms, resource: query.resource.clone(), level: query.level };
    let (mut found, mut bytes) = (Excerpt { unix_ms: unix_now_ms(), ..Excerpt::default() }, 0);
    let mut take = |raw: &[u8], line: &HistoryLine<'_>| {
        if query.kinds.is_empty() || query.kinds.iter().any(|kind| *kind == line.kind) {
            let text = String::from_utf8_lossy(raw).trim_end().to_string();
            bytes += text.len();
            found.lines.push_back((line.unix_ms, text));
        }
        while bytes > MAX_BYTES || found.lines.len() > query.limit() {
            found.is_truncated |= found.lines.len() <= query.limit();
            bytes -= found.lines.pop_front().map_or(bytes, |(_, text)| text.len());
        }
        ControlFlow::Continue(())
    };
    let _ = HistoryReader::new(directory, filter, query.last.filter(|_| query.kinds.is_empty()))?.read(&mut take)?;
    Ok(found)
}

fn unix_now_ms() -> u64 {
    clock::unix_time_ms(clock::now())
}

/// Everything needed to collect the histories, detached from the daemon's state.
#[derive(Clone, Debug)]
pub struct HistorySurvey {
    node: String,
    directory: PathBuf,
    peers: Vec<Peer>,
}

impl HistorySurvey {
    /// Copies what the requests need, so that they do not borrow the daemon.
    pub fn new(daemon: &Daemon) -> Self {
        let config = daemon.config();
        Self { node: config.node.clone(), directory: config.statedir.clone().into(), peers: Peer::of_daemon(daemon) }
    }

    /// Asks all nodes. `wait` is the time within which a node must accept the connection.
    pub async fn merged(self, resolver: &Resolver, query: HistoryQuery, wait: Duration) -> MergedHistory {
        let (began_ms, message) = (unix_now_ms(), with_json(call::op(call::HISTORY), &query));
        let (own, replies) = tokio::join!(
            excerpt(&self.node, self.directory, query.clone()),
            ask_all(self.peers, resolver, message, wait)
        );
        let ended_ms = unix_now_ms();
        let others = replies.into_iter().map(|(peer, reply)| {
            (peer.name, reply.and_then(|reply| json_of::<Excerpt>(&reply)).map_err(|error| error.to_string()))
        });
        let (mut merged, mut lines) = (MergedHistory::default(), Vec::new());
        for (node, excerpt) in [(self.node, own)].into_iter().chain(others) {
            match excerpt {
                Ok(Excerpt { lines: more, is_truncated, unix_ms }) => {
                    let skew_ms = began_ms.saturating_sub(unix_ms).max(unix_ms.saturating_sub(ended_ms));
                    merged.skewed.extend((skew_ms > NOTABLE_SKEW_MS).then(|| (node.clone(), skew_ms)));
                    merged.truncated.extend(is_truncated.then_some(node));
                    lines.extend(more);
                }
                Err(why) => merged.missing.push((node, why)),
            }
        }
        lines.sort_by_key(|(unix_ms, _)| *unix_ms);
        let older = lines.len().saturating_sub(query.limit());
        merged.lines = lines.into_iter().skip(older).map(|(_, line)| line).collect();
        merged
    }
}
