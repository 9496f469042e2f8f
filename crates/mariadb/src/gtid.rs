//! The history of a copy, from its global transaction IDs (GTIDs). `gtid_binlog_state` has the last transaction of each
//! server ID. hastmon never uses an ID twice, so each entry is one branch, and the history travels with the data.

use std::fmt;

use hastmon_replica::{Ancestry, Branch, MAX_BRANCHES, Origin, Position};
use serde::{Deserialize, Serialize};

/// The domain of all transactions, unless a privileged session chooses another.
const DOMAIN: u32 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Gtid {
    pub(super) domain: u32,
    pub(super) number: u64,
    pub(super) server: u32,
}

/// The last transaction of each server in each domain, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History(Vec<Gtid>);

impl History {
    /// Adds one entry for all writes from outside hastmon. No log has it, so a replica gets past it only with a clone.
    pub(super) fn with_unlogged_writes(mut self, server: u32) -> Self {
        self.add(Gtid { domain: DOMAIN, number: self.end().saturating_add(1), server });
        self
    }

    /// Parses a list like `0-7-15,0-9-20`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let parse = |word: &str| {
            let [domain, server, number] = word.split('-').collect::<Vec<_>>()[..] else { return None };
            Some(Gtid { domain: domain.parse().ok()?, number: number.parse().ok()?, server: server.parse().ok()? })
        };
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let mut all: Vec<Gtid> =
            words.map(parse).collect::<Option<_>>().ok_or_else(|| format!("invalid GTIDs: {text}"))?;
        all.sort_unstable();
        Ok(Self(all))
    }

    fn main(&self) -> impl DoubleEndedIterator<Item = &Gtid> {
        self.0.iter().filter(|gtid| gtid.domain == DOMAIN)
    }

    /// The number of the last transaction.
    pub(super) fn end(&self) -> u64 {
        self.main().next_back().map_or(0, |gtid| gtid.number)
    }

    pub(super) fn position(&self) -> Position {
        Position { generation: 0, offset: self.end() }
    }

    pub(super) fn database(&self) -> Option<String> {
        self.main().next().map(|first| first.server.to_string())
    }

    pub(super) fn has_writer(&self, server: u32) -> bool {
        self.0.iter().any(|gtid| gtid.server == server)
    }

    pub(super) fn has_other_domain(&self) -> bool {
        self.0.iter().any(|gtid| gtid.domain != DOMAIN)
    }

    pub(super) fn has(&self, wanted: Gtid) -> bool {
        self.0
            .iter()
            .any(|own| (own.domain, own.server) == (wanted.domain, wanted.server) && own.number >= wanted.number)
    }

    /// Also true for a transaction that changed nothing, which a replica executes but does not log.
    pub(super) fn has_passed(&self, gtid: Gtid) -> bool {
        self.has(gtid) || self.has_later(gtid)
    }

    fn has_later(&self, gtid: Gtid) -> bool {
        self.0.iter().any(|own| own.domain == gtid.domain && own.number > gtid.number)
    }

    /// The last transaction of each domain.
    pub(super) fn ends(&self) -> impl Iterator<Item = Gtid> {
        self.0.iter().copied().filter(|gtid| !self.has_later(*gtid))
    }

    pub(super) fn has_all(&self, other: &Self) -> bool {
        other.0.iter().all(|gtid| self.has(*gtid))
    }

    pub(super) fn add(&mut self, new: Gtid) {
        if !self.has(new) {
            self.0.retain(|old| (old.domain, old.server) != (new.domain, new.server));
            self.0.push(new);
            self.0.sort_unstable();
        }
    }

    pub(super) fn joined(mut self, other: &Self) -> Self {
        other.0.iter().for_each(|gtid| self.add(*gtid));
        self
    }

    /// The history as it was at an earlier position.
    pub(super) fn until(mut self, position: &Self) -> Self {
        self.0.retain(|own| position.0.iter().any(|end| end.domain == own.domain && own.number <= end.number));
        self.joined(position)
    }

    /// The branches. That of a `primary` exists before its first write, so that the previous branch has an end.
    pub(super) fn ancestry(&self, primary: Option<u32>) -> Ancestry {
        let branch = |begin, server: u32| Branch { generation: 0, begin, id: Some(server.into()) };
        let (mut branches, mut begin) = (Vec::new(), 0);
        for gtid in self.main() {
            branches.push(branch(begin, gtid.server));
            begin = gtid.number;
        }
        if primary != self.main().next_back().map(|last| last.server) {
            branches.extend(primary.map(|server| branch(begin, server)));
        }
        branches.drain(..branches.len().saturating_sub(MAX_BRANCHES));
        Ancestry { branches, origin: Origin::Cluster, ..Ancestry::default() }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|Gtid { domain, number, server }| format!("{domain}-{server}-{number}"));
        f.write_str(&words.collect::<Vec<_>>().join(","))
    }
}

/// The server ID of the primary with this ancestry.
pub(super) fn server_of(primary: &Ancestry) -> Option<u64> {
    primary.branches.last()?.id
}
