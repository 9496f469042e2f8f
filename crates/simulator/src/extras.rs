//! The optional additions to a run. Each is a bit of the seed, so the seed alone replays a run, and a run without the
//! bit is not affected by the addition.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extra {
    /// The operator's commands, including `drain` and `apply`.
    Operations = 48,
    /// Hosts on which programs begin late.
    SlowStarts,
    /// Copies that cannot be loaded after a power loss.
    Unloadable,
    /// The resource of a fair run is a replicated database.
    FairDatabase,
    /// A proxy holds the clients during planned moves.
    Proxy,
    /// An operator forces, restores, reinstalls and replaces hosts. This replaces the usual faults.
    Recoveries,
    /// Two hosts without fencing, with `primary_needs_peer off`.
    Pair,
}

impl Extra {
    pub(crate) const fn bit(self) -> u64 {
        1 << self as u64
    }

    pub(crate) const fn is_in(self, seed: u64) -> bool {
        seed & self.bit() != 0
    }
}
