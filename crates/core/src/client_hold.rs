//! Decides how a node records, shares, retries and ends client holds. `resource/clients.rs` decides when a resource
//! needs one. [`Holds`] is a machine of its own beside the [`Daemon`](crate::node::Daemon), because a client hold
//! outlives its line in the configuration, its resource, and the daemon that began it.

mod attempt;
mod io;
mod proxy;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use self::attempt::Attempt;
pub use self::io::{CONSOLE_TIMEOUT, HoldAction, HoldInput, Key, Notice, Outcome, Record, Setup, Stage, Work};
use self::proxy::{Answer, Asker, Effects, Holder, Proxy, Request, Step};
use crate::io::clients::{ClientOrder, ClientReport};
use crate::time::Instant;

/// The client holds of one daemon.
#[derive(Debug, Default)]
pub struct Holds {
    /// The proxies that have work to do, or may hold clients.
    proxies: BTreeMap<Key, Proxy>,
    /// This node's attempts to hold clients, by resource.
    attempts: BTreeMap<String, Attempt>,
    /// The notices of other nodes that are answered once their records are written, by call.
    calls: BTreeMap<u64, OpenCall>,
    is_exiting: bool,
}

#[derive(Debug)]
struct OpenCall {
    awaited: usize,
    result: Result<(), String>,
}

impl Holds {
    /// Handles one input.
    pub fn step(&mut self, now: Instant, input: HoldInput) -> Vec<HoldAction> {
        let mut effects = Effects::new(now);
        let fx = &mut effects;
        match input {
            HoldInput::Order(..) if self.is_exiting => {}
            HoldInput::Order(setup, order) => self.on_order(fx, &setup, &order),
            HoldInput::Notice { call, .. } if self.is_exiting => {
                fx.actions.push(HoldAction::Reply(call, Err("hastmon is shutting down there".to_string())));
            }
            HoldInput::Notice { call, from, setup, notice } => self.on_notice(fx, call, &from, &setup, &notice),
            HoldInput::Configure(setup) => {
                self.configure(&setup);
                // A reload may have replaced the supervisor that had the last report.
                fx.changed.insert(setup.resource);
            }
            HoldInput::Recovered(record, age) => self.proxy(record).recover(now, age),
            HoldInput::Shared { resource, id, result } => {
                if let Some(attempt) = self.attempts.get_mut(&resource).filter(|attempt| attempt.id() == id) {
                    attempt.on_shared(result);
                }
            }
            HoldInput::Worked(key, outcome) => {
                if let Some(proxy) = self.proxies.get_mut(&key) {
                    proxy.on_outcome(fx, outcome);
                }
            }
            HoldInput::Tick => {}
            HoldInput::Exit => {
                self.is_exiting = true;
                self.attempts.clear();
                self.proxies.values_mut().for_each(|proxy| proxy.exit(fx));
            }
        }
        self.settle(fx);
        effects.actions
    }

    /// When the next [`HoldInput::Tick`] is due.
    pub fn deadline(&self) -> Option<Instant> {
        self.proxies.values().filter_map(Proxy::deadline).min()
    }

    /// The resources that need [`HoldInput::Configure`] after a reload.
    pub fn resources(&self) -> Vec<String> {
        let mut names: Vec<_> = self.proxies.keys().map(|key| key.resource.clone()).collect();
        names.dedup();
        names
    }

    /// Whether the daemon may end after [`HoldInput::Exit`].
    pub fn may_exit(&self) -> bool {
        self.proxies.values().all(Proxy::may_exit)
    }

    fn proxy(&mut self, record: Record) -> &mut Proxy {
        self.proxies.entry(record.key()).or_insert_with(|| Proxy::new(record))
    }

    fn proxies_of<'a>(&'a mut self, resource: &'a str) -> impl Iterator<Item = &'a mut Proxy> {
        self.proxies.iter_mut().filter(move |(key, _)| key.resource == resource).map(|(_, proxy)| proxy)
    }

    fn configure(&mut self, setup: &Setup) {
        self.proxies_of(&setup.resource).for_each(|proxy| proxy.configure(setup));
    }

    fn on_order(&mut self, fx: &mut Effects, setup: &Setup, order: &ClientOrder) {
        self.configure(setup);
        match *order {
            ClientOrder::Hold { id, goes_ahead } => {
                self.attempts.insert(setup.resource.clone(), Attempt::begin(fx, setup, id, goes_ahead));
            }
            ClientOrder::Release(id) => {
                self.attempts.retain(|resource, attempt| *resource != setup.resource || attempt.id() != id);
                self.proxies_of(&setup.resource).for_each(|proxy| proxy.release(fx, id));
            }
            ClientOrder::ResetStrays(_) | ClientOrder::Connect(_) | ClientOrder::ReadCaches => {}
            ClientOrder::Serve => {
                setup.records().for_each(|record| _ = self.proxy(record));
                self.proxies_of(&setup.resource).for_each(|proxy| proxy.serve(fx.now));
            }
        }
    }

    fn on_notice(&mut self, fx: &mut Effects, call: u64, from: &str, setup: &Setup, notice: &Notice) {
        self.configure(setup);
        let is_named = |record: &Record| notice.proxies.contains(&record.proxy.to_string());
        if notice.stage == Stage::Begins {
            let records: Vec<_> = setup.records().filter(is_named).collect();
            let mut result = Ok(());
            if records.len() < notice.proxies.len() {
                result = Err(format!("the configuration on {} has other proxies", setup.node));
            }
            self.calls.insert(call, OpenCall { awaited: records.len(), result });
            let step = Step::Record { holder: Holder::Peer(from.to_string()), since: fx.now };
            let request = Request { asker: Asker::Call(call), id: notice.id, step };
            fx.requests.extend(records.into_iter().map(|record| (record, request.clone())));
            return;
        }
        for proxy in self.proxies_of(&setup.resource).filter(|proxy| is_named(proxy.record())) {
            if notice.stage == Stage::Released {
                proxy.on_released_by(fx, from, notice.id);
            } else {
                proxy.release(fx, notice.id);
            }
        }
        fx.actions.push(HoldAction::Reply(call, Ok(())));
    }

    /// Passes requests to the proxies and their answers back, until everything waits for an input. This ends, because
    /// an attempt has three steps.
    fn settle(&mut self, fx: &mut Effects) {
        loop {
            for (record, request) in core::mem::take(&mut fx.requests) {
                self.proxy(record).request(fx, request);
            }
            self.proxies.values_mut().for_each(|proxy| proxy.advance(fx));
            for (key, request, answer) in core::mem::take(&mut fx.answers) {
                self.pass_on(fx, &key, &request, answer);
            }
            self.attempts.retain(|_, attempt| attempt.advance(fx));
            if fx.requests.is_empty() {
                break;
            }
        }
        self.calls.retain(|call, open| {
            if open.awaited == 0 {
                fx.actions.push(HoldAction::Reply(*call, open.result.clone()));
            }
            open.awaited > 0
        });
        for resource in core::mem::take(&mut fx.changed) {
            let unreleased = self.proxies_of(&resource).filter_map(|proxy| proxy.unreleased()).collect();
            fx.actions.push(HoldAction::Report(resource, ClientReport::Unreleased(unreleased)));
        }
        self.proxies.retain(|_, proxy| !proxy.is_idle());
    }

    fn pass_on(&mut self, fx: &mut Effects, key: &Key, request: &Request, answer: Answer) {
        match request.asker {
            Asker::Attempt => {
                if let Some(attempt) = self.attempts.get_mut(&key.resource).filter(|of| of.id() == request.id) {
                    attempt.on_answer(fx, key, answer);
                }
            }
            Asker::Call(call) => {
                let Some(open) = self.calls.get_mut(&call) else { return };
                open.awaited = open.awaited.saturating_sub(1);
                // An unsaved record is still in memory, and ends the client hold.
                if let Answer::Failed(why) = answer {
                    open.result = Err(why);
                }
            }
        }
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
