//! One node's client holds. The tests play its proxy, its disk and the other nodes.

use alloc::vec;

use super::proxy::{HOLD_DELAY, RETRY_INTERVAL, SLOW_RELEASE};
use super::*;
use crate::config::{ClientProxy, NodeName, ProxyControl, load};
use crate::testing::{ms, s};
use crate::time::Duration;

const ID: u64 = 7;
const LINE: &str = "pgbouncer 10.0.0.21 database=app";
const RELEASE: Work = Work::Release { within: CONSOLE_TIMEOUT };
const LIMIT: Duration = Duration::from_secs(30);
const WAIT: Duration = Duration::from_secs(3);

pub(super) fn proxies(line: &str) -> Vec<ClientProxy> {
    let text = format!("node a 10.0.0.1\nnode b 10.0.0.2\nwitness c 10.0.0.3\nresource db {{\nexec /r\n{line}\n}}");
    load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0).proxies
}

struct Bench {
    holds: Holds,
    now: Instant,
    setup: Setup,
    running: Vec<(Record, Work)>,
    /// All other actions.
    log: Vec<HoldAction>,
}

impl Bench {
    fn new(line: &str) -> Self {
        let setup =
            Setup { node: "a".into(), resource: "db".into(), proxies: proxies(line), standbys: vec!["b".into()] };
        Self { holds: Holds::default(), now: Instant::default() + s(1000), setup, running: vec![], log: vec![] }
    }

    /// The clients are held by this node.
    fn holding() -> Self {
        let mut bench = Self::new(LINE);
        bench.order(ClientOrder::Hold { id: ID, goes_ahead: false });
        bench.finish(Work::Inspect, Outcome::Done);
        bench.finish(Work::Save, Outcome::Done);
        assert_eq!(bench.running, [], "the standby must have the record first");
        bench.shared(Ok(()));
        bench.finish(Work::Hold { until: bench.now + HOLD_DELAY + WAIT }, Outcome::Done);
        assert_eq!(bench.held(), Some(Ok(())));
        bench
    }

    /// This node has recorded a client hold of b.
    fn standing_by() -> Self {
        let mut bench = Self::new(LINE);
        bench.notice("b", ID, Stage::Begins);
        assert_eq!(bench.log, [], "the reply waits for the disk");
        bench.finish(Work::Save, Outcome::Done);
        assert_eq!(bench.log, [HoldAction::Reply(ID, Ok(()))]);
        bench
    }

    fn give(&mut self, input: HoldInput) {
        for action in self.holds.step(self.now, input) {
            match action {
                HoldAction::Run(record, work) => self.running.push((record, work)),
                other => self.log.push(other),
            }
        }
    }

    fn order(&mut self, order: ClientOrder) {
        self.give(HoldInput::Order(self.setup.clone(), order));
    }

    fn shared(&mut self, result: Result<(), String>) {
        self.give(HoldInput::Shared { resource: "db".into(), id: ID, result });
    }

    fn notice(&mut self, from: &str, id: u64, stage: Stage) {
        let notice = Notice { resource: "db".into(), proxies: vec![LINE.into()], id, stage };
        self.give(HoldInput::Notice { call: id, from: from.into(), setup: self.setup.clone(), notice });
    }

    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some(due) = self.holds.deadline().filter(|due| *due <= end) {
            self.now = due.max(self.now);
            self.give(HoldInput::Tick);
        }
        self.now = end;
    }

    #[track_caller]
    fn finish(&mut self, expected: Work, outcome: Outcome) {
        assert_eq!(self.running.first().map(|(_, work)| *work), Some(expected));
        let (record, _) = self.running.remove(0);
        self.give(HoldInput::Worked(record.key(), outcome));
    }

    #[track_caller]
    fn finish_release(&mut self) {
        self.finish(RELEASE, Outcome::Done);
        self.finish(Work::Remove, Outcome::Done);
        assert!(self.holds.resources().is_empty() && self.warning().is_none());
    }

    fn reports(&self) -> impl DoubleEndedIterator<Item = ClientReport> {
        self.log
            .iter()
            .filter_map(|of| if let HoldAction::Report(_, report) = of { Some(report.clone()) } else { None })
    }

    fn held(&self) -> Option<Result<(), String>> {
        self.reports().find_map(|of| if let ClientReport::Held(_, result) = of { Some(result) } else { None })
    }

    fn warning(&self) -> Option<String> {
        let list = |report| if let ClientReport::Unreleased(list) = report { Some(list) } else { None };
        self.reports().rev().find_map(list)?.pop().map(|(_, why)| why)
    }

    fn announced(&self) -> Vec<Stage> {
        self.log.iter().filter_map(|of| if let HoldAction::Announce(of) = of { Some(of.stage) } else { None }).collect()
    }
}

fn failed() -> Outcome {
    Outcome::Failed("no".into())
}

#[test]
fn record_and_notice_keep_their_released_formats() {
    let text = r#"{"node":"a","resource":"db","proxy":{"control":{"script":"/p"},"wait":{"secs":3,"nanos":0},"limit":{"secs":30,"nanos":0},"is_optional":false}}"#;
    let record: Record = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), text);
    assert_eq!(record.file_name(), "client-hold-a648680d0993211d.json");
    let text = r#"{"resource":"db","proxies":["client_hold /p"],"id":7,"stage":"release_failed"}"#;
    assert_eq!(serde_json::to_string(&serde_json::from_str::<Notice>(text).unwrap()).unwrap(), text);
}

#[test]
fn holder_and_standby_release_at_the_limit() {
    for mut bench in [Bench::holding(), Bench::standing_by()] {
        bench.wait(LIMIT - ms(1));
        assert_eq!(bench.running, []);
        bench.wait(ms(1));
        bench.finish_release();
        assert_eq!(bench.announced(), [Stage::Released]);
    }
}

#[test]
fn proxy_that_cannot_be_held_is_not_touched_and_refuses_unless_optional() {
    for (options, goes_ahead, is_refused) in [("", false, true), ("optional=on", false, false), ("", true, false)] {
        let mut bench = Bench::new(&format!("{LINE} {options}"));
        bench.order(ClientOrder::Hold { id: ID, goes_ahead });
        bench.finish(Work::Inspect, failed());
        assert_eq!(bench.held(), Some(if is_refused { Err(format!("{LINE}: no")) } else { Ok(()) }));
        assert!(bench.running.is_empty() && bench.holds.resources().is_empty());
    }
}

#[test]
fn pause_of_an_operator_is_left_alone() {
    let mut bench = Bench::new(LINE);
    bench.order(ClientOrder::Hold { id: ID, goes_ahead: false });
    bench.finish(Work::Inspect, Outcome::IsPaused);
    bench.order(ClientOrder::Release(ID));
    assert_eq!((bench.held(), bench.running.len()), (Some(Ok(())), 0));
}

#[test]
fn clients_are_held_only_with_a_record_that_survives_this_daemon() {
    for (standby, saved, is_held) in [
        (None, failed(), false),
        (None, Outcome::Done, true),
        (Some(true), failed(), true),
        (Some(false), Outcome::Done, false),
    ] {
        let mut bench = Bench::new(LINE);
        bench.setup.standbys.retain(|_| standby.is_some());
        bench.order(ClientOrder::Hold { id: ID, goes_ahead: false });
        bench.finish(Work::Inspect, Outcome::Done);
        bench.finish(Work::Save, saved);
        standby.into_iter().for_each(|has_it| bench.shared(if has_it { Ok(()) } else { Err("no".into()) }));
        assert_eq!(matches!(bench.running[..], [(_, Work::Hold { .. })]), is_held);
        assert_eq!(bench.held().is_some_and(|result| result.is_err()), !is_held);
    }
}

#[test]
fn release_follows_a_hold_that_is_still_running_and_then_fails() {
    let mut bench = Bench::new(LINE);
    bench.order(ClientOrder::Hold { id: ID, goes_ahead: false });
    bench.finish(Work::Inspect, Outcome::Done);
    bench.finish(Work::Save, Outcome::Done);
    bench.shared(Ok(()));
    bench.order(ClientOrder::Release(ID));
    assert_eq!(bench.running.len(), 1);
    bench.finish(bench.running[0].1, failed());
    bench.finish_release();
}

#[test]
fn unconfirmed_release_is_reported_and_retried() {
    let mut bench = Bench::holding();
    bench.order(ClientOrder::Release(ID));
    assert_eq!(bench.warning(), None);
    for outcome in [failed(), Outcome::IsPaused, failed()] {
        bench.finish(RELEASE, outcome);
        assert!(bench.warning().is_some() && bench.running.is_empty());
        bench.wait(RETRY_INTERVAL);
    }
    bench.finish_release();
    assert_eq!(bench.announced(), [Stage::ReleaseFailed, Stage::Released]);
}

#[test]
fn release_that_hangs_is_reported_before_it_fails() {
    let mut bench = Bench::holding();
    bench.order(ClientOrder::Release(ID));
    bench.wait(SLOW_RELEASE);
    assert!(bench.warning().is_some());
    bench.finish_release();
}

#[test]
fn release_that_runs_out_of_time_gets_more() {
    let mut bench = Bench::holding();
    bench.order(ClientOrder::Release(ID));
    for factor in [1, 2, 4, 8, 16, 16] {
        let within = CONSOLE_TIMEOUT * factor;
        bench.wait(within);
        bench.finish(Work::Release { within }, failed());
        bench.wait(RETRY_INTERVAL);
    }
}

#[test]
fn holder_does_not_rely_on_the_release_of_another_node() {
    let mut bench = Bench::holding();
    bench.notice("b", ID, Stage::Released);
    bench.finish_release();
}

#[test]
fn standby_relies_on_the_holder_but_not_on_an_early_release_of_a_third_node() {
    let mut bench = Bench::standing_by();
    bench.notice("b", ID, Stage::Released);
    bench.finish(Work::Remove, Outcome::Done);

    let mut bench = Bench::standing_by();
    bench.notice("c", ID, Stage::Released);
    assert_eq!(bench.running, []);
    bench.wait(HOLD_DELAY + WAIT);
    bench.finish_release();
}

#[test]
fn new_primary_repeats_a_release_that_the_hold_may_have_followed() {
    let mut bench = Bench::standing_by();
    bench.order(ClientOrder::Serve);
    bench.finish(Work::Reconnect { is_held: true }, failed());
    bench.finish(RELEASE, Outcome::Done);
    assert_eq!((bench.running.len(), bench.warning()), (0, None));
    bench.wait(HOLD_DELAY + WAIT);
    bench.finish_release();
}

#[test]
fn exit_releases_the_clients_unless_that_is_left_to_a_standby() {
    let mut bench = Bench::holding();
    bench.give(HoldInput::Exit);
    assert!(bench.holds.may_exit() && bench.running.is_empty());

    let mut bench = Bench::standing_by();
    bench.give(HoldInput::Exit);
    assert!(!bench.holds.may_exit());
    bench.finish(RELEASE, Outcome::Done);
    assert!(bench.holds.may_exit() && bench.running.is_empty(), "the record stays, because the hold may still come");
}

#[test]
fn record_of_an_earlier_daemon_is_released() {
    let mut bench = Bench::new(LINE);
    let record = bench.setup.records().next().unwrap();
    bench.give(HoldInput::Recovered(record, LIMIT));
    bench.finish_release();
}

#[test]
fn hold_of_a_new_primary_does_not_cancel_the_release_of_this_node() {
    let mut bench = Bench::holding();
    bench.notice("b", ID + 1, Stage::Begins);
    bench.finish(RELEASE, failed());
    bench.finish(Work::Save, Outcome::Done);
    bench.notice("b", ID + 1, Stage::Released);
    assert!(bench.warning().is_some());
    bench.wait(HOLD_DELAY + WAIT);
    bench.finish_release();
}

#[test]
fn failing_release_uses_a_corrected_line() {
    let mut bench = Bench::holding();
    bench.order(ClientOrder::Release(ID));
    bench.finish(RELEASE, failed());
    bench.setup.proxies = proxies(&format!("{LINE} user=other"));
    bench.give(HoldInput::Configure(bench.setup.clone()));
    bench.wait(RETRY_INTERVAL);
    assert!(matches!(&bench.running[0].0.proxy.control, ProxyControl::Pgbouncer(of) if of.user == "other"));
}

#[test]
fn proxy_without_a_line_is_retried_until_an_operator_removes_its_record() {
    let mut bench = Bench::holding();
    let file = bench.setup.records().next().unwrap().file_name();
    bench.setup.proxies.clear();
    bench.order(ClientOrder::Serve);
    for found in [Outcome::Done, failed(), Outcome::IsMissing] {
        bench.wait(RETRY_INTERVAL);
        bench.finish(RELEASE, failed());
        assert!(bench.warning().unwrap().contains(&file));
        bench.finish(Work::FindRecord, found);
    }
    bench.finish(Work::Remove, Outcome::Done);
    assert_eq!((bench.warning(), bench.announced()), (None, vec![Stage::ReleaseFailed]));
}
