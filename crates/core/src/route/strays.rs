//! Decides when a standby resets its stray clients: those that a route has sent to it after it had stopped being
//! primary. Its server accepts them and refuses their writes, and a pool would keep such a connection for ever.
//!
//! A reader that has chosen the standby at the same address looks no different, so the resets are few.

use alloc::string::String;

use super::RouteReport;
use crate::time::{Duration, Instant};

/// The resets, counted from the end of the TTL. The later ones are for clients with a cache of their own, which lasts
/// 15 s in PgBouncer and 30 s in Java. They spare no host, because such a client may have had no connection at the
/// first one.
const RESETS: [Duration; 3] = [Duration::ZERO, Duration::from_secs(16), Duration::from_secs(32)];

/// The stray clients of one route.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Strays {
    #[default]
    None,
    /// The route points at this node.
    Arriving,
    /// The primary reports that caches still lead here. It knows best when the route has moved.
    Cached,
    /// The caches expire at this time, and this many resets have followed.
    Expiring { at: Instant, resets: usize },
}

impl Strays {
    /// Follows the reports of this node and of another node that is primary.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        own: &RouteReport,
        primary: Option<&RouteReport>,
        cache_time: Duration,
    ) {
        // A name has one address for each IP version, and a route of AWS one holder for each table.
        let is_own = |id: &str| own.own_id.iter().flat_map(|own| own.split(',')).any(|own| own == id);
        let leads_here = |holder: &Option<String>| holder.iter().flat_map(|ids| ids.split(',')).any(is_own);
        let best = primary.filter(|primary| primary.holder.is_some()).unwrap_or(own);
        // A standby that reaches neither a primary nor the provider must assume that the route has moved.
        let is_cut_off = primary.is_none() && !own.is_primary && own.fault.is_some();
        *self = match *self {
            _ if leads_here(&best.holder) && !is_cut_off => Self::Arriving,
            _ if own.is_primary => Self::None,
            Self::None | Self::Arriving | Self::Cached if leads_here(&best.cached_holder) => Self::Cached,
            Self::Cached if best.is_primary => Self::Expiring { at: now, resets: 0 },
            Self::Arriving | Self::Cached => Self::Expiring { at: now + cache_time, resets: 0 },
            unchanged => unchanged,
        };
    }

    /// Whether the next step depends on a report of the primary.
    pub(crate) const fn awaits_primary(self) -> bool {
        matches!(self, Self::Arriving | Self::Cached)
    }

    pub(crate) fn deadline(self) -> Option<Instant> {
        let Self::Expiring { at, resets } = self else { return None };
        Some(at + *RESETS.get(resets)?)
    }

    /// Whether a reset is due. It then counts as done.
    pub(crate) fn take_reset(&mut self, now: Instant) -> bool {
        let is_due = self.deadline().is_some_and(|due| now >= due);
        if is_due && let Self::Expiring { at, resets } = *self {
            *self = if resets + 1 < RESETS.len() { Self::Expiring { at, resets: resets + 1 } } else { Self::None };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::super::FaultKind;
    use super::*;

    /// The seconds at which the standby a resets. `primary` gives the holder and the cached holder at each second.
    fn resets(primary: impl Fn(u64) -> (&'static str, &'static str)) -> Vec<u64> {
        let (mut strays, own) = (Strays::None, RouteReport { own_id: Some("a4,a6".into()), ..RouteReport::default() });
        let resets_at = |second: &u64| {
            let (now, (holder, cached)) = (Instant::default() + Duration::from_secs(*second), primary(*second));
            let (holder, cached_holder) = (Some(holder.into()), Some(cached.into()));
            let report = RouteReport { is_primary: true, holder, cached_holder, ..RouteReport::default() };
            strays.observe(now, &own, Some(&report), Duration::from_secs(5));
            strays.take_reset(now)
        };
        (0..200).filter(resets_at).collect()
    }

    #[test]
    fn only_the_previous_holder_resets_and_only_after_the_ttl() {
        assert_eq!(resets(|second| (if second < 10 { "b4,a6" } else { "b4,b6" }, "")), [15, 31, 47]);
        assert_eq!(resets(|second| ("b4", if second < 3 { "a4" } else { "" })), [3, 19, 35], "a has just booted");
        assert!(resets(|second| if second < 10 { ("c4", "") } else { ("b4", "c4") }).is_empty());
        let learns_late = |second| (if second < 10 { "a4" } else { "b4" }, if second < 12 { "a4" } else { "" });
        assert_eq!(resets(learns_late), [12, 28, 44]);
        assert!(resets(|_| ("a4", "")).is_empty());
    }

    #[test]
    fn standby_that_is_cut_off_assumes_that_the_route_has_moved() {
        let mut strays = Strays::None;
        let resets_at = |second: &u64| {
            let now = Instant::default() + Duration::from_secs(*second);
            let fault = (*second >= 20).then(|| (FaultKind::Unreachable, "no".into()));
            let id = Some(String::from("a"));
            let own = RouteReport { own_id: id.clone(), holder: id, fault, ..RouteReport::default() };
            strays.observe(now, &own, None, Duration::from_secs(5));
            strays.take_reset(now)
        };
        assert_eq!((0..200).filter(resets_at).collect::<Vec<_>>(), [25, 41, 57]);
    }
}
