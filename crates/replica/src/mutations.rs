//! Names for the rules of the gate. A build with the feature `mutations` can disable a rule, to show that the simulator
//! detects the resulting loss. The rules of the lease use the same switch.

use core::sync::atomic::{AtomicU64, Ordering};

/// A rule of [`authorize`](crate::authorize). The numbers below these belong to the rules of the lease.
#[derive(Clone, Copy, Debug)]
pub enum GateRule {
    /// Writes that the copy's own record shows as acknowledged are never discarded.
    OwnFloor = 55,
    /// A server with unsaved data is ended only while another copy has that data.
    Spare,
    /// A copy is rebuilt only after it has left the in-sync set.
    LeftSet,
    /// A copy is redundant only if the primary contains it.
    Contained,
    /// Another database is never replaced.
    SameDatabase,
    /// Writes made outside the cluster are never discarded.
    Origin,
    /// Writes that a first start did not see are never discarded.
    Covered,
    /// Only synchronous promotions prove that diverged writes were not acknowledged.
    Lossless,
    /// Writes that may have been acknowledged are discarded only if they can be kept.
    Room,
}

/// Whether the condition of a rule is met, or the rule is disabled.
pub(crate) fn holds(rule: GateRule, condition: bool) -> bool {
    condition || is_disabled(rule as u8)
}

static DISABLED: AtomicU64 = AtomicU64::new(0);

/// Whether the rule with this number is disabled. Always false without the feature.
#[inline]
pub fn is_disabled(rule: u8) -> bool {
    cfg!(feature = "mutations") && DISABLED.load(Ordering::Relaxed) & (1 << rule) != 0
}

/// Disables the rules with these numbers and enables all others, for the whole process.
#[cfg(feature = "mutations")]
pub fn disable(rules: impl Iterator<Item = u8>) {
    DISABLED.store(rules.fold(0, |off, rule| off | 1 << rule), Ordering::Relaxed);
}
