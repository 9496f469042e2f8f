//! The steps of a client hold across all proxies of a resource: test the logins, record the hold here and on the
//! standbys, and only then hold the clients. Any node with the record can therefore end the hold.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use super::io::{HoldAction, Key, Notice, Record, Setup, Stage};
use super::proxy::{Answer, Asker, Effects, Holder, Request, Step};
use crate::io::clients::ClientReport;

/// One attempt to hold the clients of a resource. After a refusal, the supervisor orders the release.
#[derive(Debug)]
pub(super) struct Attempt {
    resource: String,
    id: u64,
    /// Every proxy is treated as optional.
    goes_ahead: bool,
    standbys: Vec<String>,
    /// The proxies that still take part.
    records: Vec<Record>,
    step: Step,
    /// The number of proxies and standbys that have not answered this step.
    awaited: usize,
    /// One standby with the record is enough to end the hold if this host is lost.
    is_shared: bool,
    share_error: Option<String>,
    refusal: Option<String>,
}

impl Attempt {
    pub(super) fn begin(fx: &mut Effects, setup: &Setup, id: u64, goes_ahead: bool) -> Self {
        let mut attempt = Self {
            resource: setup.resource.clone(),
            id,
            goes_ahead,
            standbys: setup.standbys.clone(),
            records: setup.records().collect(),
            step: Step::Inspect,
            awaited: 0,
            is_shared: false,
            share_error: None,
            refusal: None,
        };
        attempt.request(fx, Step::Inspect);
        attempt
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn on_answer(&mut self, fx: &mut Effects, key: &Key, answer: Answer) {
        self.awaited = self.awaited.saturating_sub(1);
        match answer {
            Answer::Done => {}
            // A failing disk must not prevent the move away from it.
            Answer::Unsaved(_) if !self.standbys.is_empty() => {}
            Answer::LeftAlone => self.records.retain(|record| record.key() != *key),
            Answer::Unsaved(why) | Answer::Failed(why) => self.fail(fx, key, why),
        }
    }

    pub(super) fn on_shared(&mut self, result: Result<(), String>) {
        self.awaited = self.awaited.saturating_sub(1);
        match result {
            Ok(()) => self.is_shared = true,
            Err(why) => self.share_error = Some(why),
        }
    }

    /// Begins the next step once all have answered. Returns false when the attempt has ended with its report.
    pub(super) fn advance(&mut self, fx: &mut Effects) -> bool {
        if self.awaited > 0 && self.refusal.is_none() {
            return true;
        }
        if let (Some(why), false) = (self.share_error.take(), self.is_shared) {
            for record in self.records.clone() {
                self.fail(fx, &record.key(), format!("no standby has recorded the client hold: {why}"));
            }
        }
        if self.refusal.is_some() || self.records.is_empty() || matches!(self.step, Step::Hold { .. }) {
            let result = self.refusal.take().map_or(Ok(()), Err);
            fx.actions.push(HoldAction::Report(self.resource.clone(), ClientReport::Held(self.id, result)));
            return false;
        }
        if matches!(self.step, Step::Inspect) {
            self.request(fx, Step::Record { holder: Holder::ThisNode, since: fx.now });
            self.share(fx);
        } else {
            self.request(fx, Step::Hold { is_shared: self.is_shared });
        }
        true
    }

    fn request(&mut self, fx: &mut Effects, step: Step) {
        let request = Request { asker: Asker::Attempt, id: self.id, step: step.clone() };
        fx.requests.extend(self.records.iter().map(|record| (record.clone(), request.clone())));
        (self.step, self.awaited) = (step, self.records.len());
    }

    fn share(&mut self, fx: &mut Effects) {
        let proxies = self.records.iter().map(|record| record.proxy.to_string()).collect();
        let notice = Notice { resource: self.resource.clone(), proxies, id: self.id, stage: Stage::Begins };
        fx.actions.extend(self.standbys.iter().map(|node| HoldAction::Share(node.clone(), notice.clone())));
        self.awaited += self.standbys.len();
    }

    /// Leaves a proxy out of the next steps, and refuses the stop unless that proxy is optional.
    fn fail(&mut self, fx: &mut Effects, key: &Key, why: String) {
        let is_required = self.records.iter().any(|record| record.key() == *key && !record.proxy.is_optional);
        if is_required && !self.goes_ahead {
            self.refusal.get_or_insert_with(|| format!("{}: {why}", key.proxy));
        }
        self.records.retain(|record| record.key() != *key);
        fx.log_failure(key, "hold its clients", why);
    }
}
