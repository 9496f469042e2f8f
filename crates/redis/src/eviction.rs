//! Finds out whether a replica would evict keys that its primary keeps. It ignores its limit until it is promoted.

use hastmon_replica::Veto;

use super::client::Info;

/// A server that uses this many tenths of its limit reaches it with its clients' buffers and first writes.
const NEARLY_FULL_TENTHS: u64 = 9;

/// The server's [`Report::eviction_limits`](hastmon_replica::Report::eviction_limits).
pub(super) fn limits(info: &Info) -> (u64, u64) {
    let limit = match info.number("maxmemory") {
        0 => u64::MAX,
        limit => limit,
    };
    match info.text("maxmemory_policy").split('-').next() {
        Some("allkeys") => (limit, limit),
        Some("volatile") => (limit, u64::MAX),
        _ => (u64::MAX, u64::MAX),
    }
}

/// The veto against a server that is nearly full, and evicts earlier than a primary with these limits.
pub(super) fn veto(info: &Info, primary: (u64, u64)) -> Option<Veto> {
    let (own, used) =
        (limits(info), info.number("used_memory").saturating_sub(info.number("mem_not_counted_for_evict")));
    let evicts_earlier = |own: u64, theirs: u64| own < theirs && used >= own / 10 * NEARLY_FULL_TENTHS;
    (evicts_earlier(own.0, primary.0) || evicts_earlier(own.1, primary.1)).then(|| {
        let repair = "Give it the primary's maxmemory and maxmemory-policy, with CONFIG SET and in its file. That also works while the primary is lost";
        Veto::wrong_results("it would evict keys that the primary keeps", repair)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_replica_that_evicts_earlier_than_its_primary_is_doubted() {
        let server =
            |(limit, policy)| Info::new(format!("used_memory:950\nmaxmemory:{limit}\nmaxmemory_policy:{policy}\n"));
        for (primary, own, is_doubted) in [
            ((1000, "allkeys-lru"), (1000, "allkeys-lfu"), false),
            ((1000, "allkeys-lru"), (1020, "allkeys-lru"), false),
            ((1000, "allkeys-lru"), (1000, "volatile-lru"), false),
            ((0, "noeviction"), (2000, "allkeys-lru"), false),
            ((0, "noeviction"), (500, "noeviction"), false),
            ((0, "allkeys-lru"), (500, "allkeys-lru"), true),
            ((2000, "volatile-ttl"), (1000, "volatile-ttl"), true),
            ((1000, "volatile-lru"), (1000, "allkeys-lru"), true),
            ((1000, "noeviction"), (1000, "volatile-lru"), true),
        ] {
            assert_eq!(veto(&server(own), limits(&server(primary))).is_some(), is_doubted, "{primary:?} {own:?}");
        }
    }
}
