//! The casting vote: the right of one of two nodes to assume the other's vote although that node may be alive. At most
//! one node has it. `docs/internals/lease.md` states the rules K1 to K5.

use super::record::VoteRecord;

/// Whether this node has the casting vote, in memory and on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct CastingVote {
    tenure: Tenure,
    disk: OnDisk,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Tenure {
    #[default]
    None,
    /// The peer may be alive, so an operator may switch this host off and take over there.
    UntilReboot,
    /// The peer is known to be off.
    Durable,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum OnDisk {
    #[default]
    No,
    Yes,
    /// A write that changes it is in progress, or has failed.
    Unknown,
}

impl CastingVote {
    /// Whether this node has the casting vote.
    pub fn is_held(self) -> bool {
        self.tenure != Tenure::None
    }

    /// Whether the casting vote is meant to outlast a reboot.
    pub fn is_durable(self) -> bool {
        self.tenure == Tenure::Durable
    }

    /// Continues from the record that was found at startup.
    pub const fn recover(&mut self, record: &VoteRecord) {
        if record.has_casting_vote {
            *self = Self { tenure: Tenure::Durable, disk: OnDisk::Yes };
        }
    }

    /// Takes the casting vote, because the peer has pinned its vote to this holder (K1).
    pub fn take(&mut self) {
        self.tenure = self.tenure.max(Tenure::UntilReboot);
    }

    /// Takes the casting vote, because the peer has shut down or an operator has stated that it is off (K3).
    pub const fn take_durably(&mut self) {
        self.tenure = Tenure::Durable;
    }

    /// Handles contact with the peer, which is thus no longer off (K3).
    pub fn on_contact(&mut self) {
        self.tenure = self.tenure.min(Tenure::UntilReboot);
    }

    /// Gives the casting vote up. That is always safe.
    pub const fn give_up(&mut self) {
        self.tenure = Tenure::None;
    }

    /// Whether this node may announce its shutdown, which lets the peer take the casting vote (K4).
    pub fn may_announce_shutdown(self) -> bool {
        !self.is_durable() && self.disk == OnDisk::No
    }

    /// Whether the record on disk may be outdated.
    pub fn needs_write(self) -> bool {
        self.disk != if self.is_durable() { OnDisk::Yes } else { OnDisk::No }
    }

    /// Completes a record that is about to be written. A vote for the peer ends the casting vote in the same write (K2).
    pub fn begin_write(&mut self, me: &str, record: VoteRecord) -> VoteRecord {
        if record.holder != me && !record.hold.is_zero() {
            self.give_up();
        }
        if self.needs_write() {
            self.disk = OnDisk::Unknown;
        }
        VoteRecord { has_casting_vote: self.is_durable(), ..record }
    }

    /// Confirms that `record` is on disk, and that no later write has begun.
    pub const fn on_written(&mut self, record: &VoteRecord) {
        self.disk = if record.has_casting_vote { OnDisk::Yes } else { OnDisk::No };
    }
}
