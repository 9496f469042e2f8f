//! Resolves host names without blocking the loop, and caches the results. A hanging name service blocks one lookup per
//! name, not one per request, and delays nothing for a name that was resolved before.

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::time::Instant;
use hastmon_core::transport::dns_cache::DnsCache;
use tokio::sync::{Semaphore, watch};

use crate::os::task::spawn_local;
use crate::os::{clock, thread};

/// How long a result stays fresh. It is short, so that a moved name takes effect soon.
const FRESH_FOR: Duration = Duration::from_secs(15);
/// The interval at which the daemon checks for names that are due. A name without an address is looked up every time.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of simultaneous lookups, each in its own thread. Names in different zones hang independently.
const MAX_AT_ONCE: usize = 4;

/// The addresses of a name, or an error text that includes the name.
pub(crate) type LookupResult = Result<Vec<IpAddr>, String>;

/// A caching resolver, shared by all tasks of a process.
#[derive(Clone, Debug)]
pub struct Resolver {
    names: Rc<RefCell<HashMap<String, Entry>>>,
    slots: Rc<Semaphore>,
}

#[derive(Debug, Default)]
struct Entry {
    /// The lookup in progress.
    pending: Option<watch::Receiver<Option<LookupResult>>>,
    /// The last successful result. It is used while the name service is down or slow.
    cached: Option<CachedAddresses>,
    /// A caller is waiting in [`Resolver::refresh`].
    is_refreshing: bool,
}

#[derive(Debug)]
struct CachedAddresses {
    addresses: Vec<IpAddr>,
    fresh_until: Instant,
    /// [`Resolver::refresh`] has returned this result. Not yet so after a lookup for a connection.
    is_reported: bool,
}

impl Entry {
    fn is_fresh(&self) -> bool {
        self.cached.as_ref().is_some_and(|cached| clock::now() < cached.fresh_until)
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new()
    }
}

impl Resolver {
    /// A resolver without saved addresses.
    pub fn new() -> Self {
        Self { names: Rc::default(), slots: Rc::new(Semaphore::new(MAX_AT_ONCE)) }
    }

    /// Creates a resolver with saved addresses. They are used until the name service, which is asked on first use,
    /// returns others.
    pub fn with_saved(names: &DnsCache) -> Self {
        let entry = |addresses: &[IpAddr]| {
            let cached =
                CachedAddresses { addresses: addresses.to_vec(), fresh_until: clock::now(), is_reported: true };
            Entry { cached: Some(cached), ..Entry::default() }
        };
        let known = names.iter().map(|(name, addresses)| (name.to_string(), entry(addresses)));
        Self { names: Rc::new(RefCell::new(known.collect())), ..Self::new() }
    }

    /// Whether `name` has ever been resolved, so that no lookup needs to be waited for.
    pub fn knows(&self, name: &str) -> bool {
        self.names.borrow().get(name).is_some_and(|entry| entry.cached.is_some())
    }

    /// The addresses of `name`, for connecting. A cached result is returned at once, and refreshed in the background if
    /// it is stale.
    ///
    /// # Errors
    /// Fails if the name has no address and never had one.
    pub(crate) async fn lookup(&self, name: &str) -> LookupResult {
        let (known, is_fresh) = {
            let names = self.names.borrow();
            let entry = names.get(name);
            let known = entry.and_then(|entry| entry.cached.as_ref()).map(|cached| cached.addresses.clone());
            (known, entry.is_some_and(Entry::is_fresh))
        };
        if is_fresh && let Some(addresses) = known {
            return Ok(addresses);
        }
        let pending = self.start(name);
        match known {
            Some(addresses) => Ok(addresses),
            None => Self::wait(name, pending).await,
        }
    }

    /// Looks `name` up if that is due. Returns `None` if it is not due or already being refreshed. Also returns, once,
    /// a result that was found for a connection meanwhile.
    pub async fn refresh(&self, name: &str) -> Option<LookupResult> {
        if let Some(entry) = self.names.borrow_mut().get_mut(name) {
            if entry.is_refreshing {
                return None;
            }
            if entry.is_fresh() {
                let unreported = entry.cached.as_mut().filter(|cached| !cached.is_reported)?;
                unreported.is_reported = true;
                return Some(Ok(unreported.addresses.clone()));
            }
        }
        let pending = self.start(name);
        self.update(name, |entry| entry.is_refreshing = true);
        let answer = Self::wait(name, pending).await;
        self.update(name, |entry| {
            entry.is_refreshing = false;
            entry.cached.iter_mut().for_each(|cached| cached.is_reported |= answer.is_ok());
        });
        Some(answer)
    }

    fn update(&self, name: &str, what: impl FnOnce(&mut Entry)) {
        self.names.borrow_mut().get_mut(name).map(what);
    }

    /// Marks all cached results as stale, for example at a reload.
    pub fn expire(&self) {
        for entry in self.names.borrow_mut().values_mut() {
            if let Some(cached) = &mut entry.cached {
                cached.fresh_until = clock::now();
            }
        }
    }

    async fn wait(name: &str, mut pending: watch::Receiver<Option<LookupResult>>) -> LookupResult {
        let found = pending.wait_for(Option::is_some).await.ok().and_then(|answer| answer.clone());
        found.unwrap_or_else(|| Err(format!("the lookup of {name} was interrupted")))
    }

    /// The lookup in progress, or a new one. It continues even if no caller waits any more.
    fn start(&self, name: &str) -> watch::Receiver<Option<LookupResult>> {
        let mut names = self.names.borrow_mut();
        let entry = names.entry(name.to_string()).or_default();
        if let Some(pending) = &entry.pending {
            return pending.clone();
        }
        let (sender, pending) = watch::channel(None);
        entry.pending = Some(pending.clone());
        let (this, name) = (self.clone(), name.to_string());
        spawn_local(async move {
            // The semaphore is never closed.
            let permit = this.slots.acquire().await;
            let answer = look_up(&name).await;
            drop(permit);
            this.update(&name, |entry| {
                entry.pending = None;
                if let Ok(addresses) = &answer {
                    let fresh_until = clock::now() + FRESH_FOR;
                    entry.cached =
                        Some(CachedAddresses { addresses: addresses.clone(), fresh_until, is_reported: false });
                }
            });
            // All callers may have stopped waiting.
            let _ = sender.send(Some(answer));
        });
        pending
    }
}

async fn look_up(name: &str) -> LookupResult {
    let wanted = name.to_string();
    // Flatten the two errors: one from the thread, and one from the lookup.
    match thread::run("look-up", move || (wanted.as_str(), 0).to_socket_addrs()).await.and_then(|found| found) {
        Err(error) => Err(format!("cannot find the address of {name}: {error}")),
        Ok(found) => {
            let addresses: Vec<IpAddr> = found.map(|address| address.ip().to_canonical()).collect();
            if addresses.is_empty() { Err(format!("{name} has no address")) } else { Ok(addresses) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const OLD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    fn run<T>(work: impl Future<Output = T>) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, work)
    }

    /// A resolver with a saved address for `name`.
    fn knows(name: &str) -> Resolver {
        let mut names = DnsCache::default();
        names.insert(name.to_string(), vec![OLD]);
        Resolver::with_saved(&names)
    }

    #[test]
    fn cached_name_is_returned_at_once_and_refreshed_in_the_background() {
        run(async {
            let resolver = knows("localhost");
            let lookup = resolver.lookup("localhost");
            assert_eq!(lookup.await, Ok(vec![OLD]));
            let pending = resolver.names.borrow()["localhost"].pending.clone();
            let found = Resolver::wait("localhost", pending.expect("it is looked up")).await.unwrap();
            assert_ne!(found, [OLD]);
            assert_eq!(resolver.lookup("localhost").await, Ok(found));
        });
    }

    #[test]
    fn failed_refresh_is_reported_while_connections_use_the_cached_address() {
        run(async {
            let name = "nodename.invalid";
            let resolver = knows(name);
            let lost = resolver.refresh(name).await.expect("it is due").unwrap_err();
            assert!(lost.contains(name), "{lost}");
            assert_eq!(resolver.lookup(name).await, Ok(vec![OLD]));
        });
    }

    #[test]
    fn fresh_name_is_not_looked_up_but_an_unresolved_one_always_is() {
        run(async {
            let fresh = knows("nodename.invalid");
            fresh.update("nodename.invalid", |entry| {
                entry.cached.as_mut().unwrap().fresh_until = clock::now() + FRESH_FOR
            });
            assert_eq!(fresh.refresh("nodename.invalid").await, None);
            let resolver = Resolver::new();
            for _ in 0..2 {
                assert!(resolver.refresh("nodename.invalid").await.is_some_and(|found| found.is_err()));
            }
        });
    }

    #[test]
    fn lookup_for_a_connection_is_reported_to_the_daemon_once() {
        run(async {
            let resolver = Resolver::new();
            let found = resolver.lookup("localhost").await;
            assert!(found.is_ok());
            assert_eq!(resolver.refresh("localhost").await, Some(found));
            assert_eq!(resolver.refresh("localhost").await, None);
        });
    }
}
