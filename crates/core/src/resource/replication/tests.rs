//! Tests of replication with whole daemons and an ideal store. The simulator has the random faults.

mod departure;
mod max_lag;
mod outage;
mod unwritable;
mod waits;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_replica::finding::{Finding, Source};
use hastmon_replica::{Ancestry, Branch, LeaderReport, Origin, Rebuild, Veto};

use crate::event::Event;
use crate::hooks::Hook;
use crate::lease::record::VoteRecord;
use crate::node::{Action, Input};
use crate::replication::{CopyId, CopyState, DiskFault, Goal, Position, ReplicaCommand, Report};
use crate::report::explain::explain;
use crate::testing::net::{A, B, C, Net};
use crate::testing::{RESOURCE, ms};
use crate::types::Role;
use crate::wire::request::Request;

const DATABASE: &str = "postgresql /data";

#[derive(Clone, Debug, Default)]
struct Store {
    goal: Option<(u64, Goal)>,
    copy: Option<CopyId>,
    /// The last goal other than `Observe` was `Follow`.
    is_attached: bool,
    database: u8,
    offset: u64,
    /// Replication does not reach this store.
    is_cut_off: bool,
    /// The link stays up whatever the primary does, and only the test moves the offset.
    is_slow: bool,
    is_down: bool,
    /// The server is starting, and reports no position.
    is_starting: bool,
    /// The server is in its crash recovery.
    is_recovering: bool,
    audit: hastmon_replica::Audit,
    /// Further fields of the reports.
    more: Report,
    wants_checkpoint: bool,
    has_spare: bool,
}

struct Cluster {
    net: Net,
    file: String,
    stores: [Store; 3],
    /// How much of each node's action log has been read.
    read: [usize; 3],
    acknowledged: u64,
}

impl Cluster {
    /// `third` is the keyword of node c. Only `first` has data.
    fn starting(third: &str, lines: &str, first: usize) -> Self {
        let nodes =
            format!("secret \"a text that is long enough\"\nnode a 10.0.0.1\nnode b 10.0.0.2\n{third} c 10.0.0.3");
        let file = format!("{nodes}\nresource {RESOURCE} {{\n{lines}\n}}");
        let mut stores: [Store; 3] = Default::default();
        stores[first].copy = Some(CopyId(1));
        Self { net: Net::of([file.as_str(); 3]), file, stores, read: [0; 3], acknowledged: 0 }
    }

    fn running(third: &str, lines: &str) -> Self {
        let mut cluster = Self::starting(third, lines, A);
        cluster.run(15_000);
        assert_eq!(cluster.primary(), Some(A), "{:?}", cluster.net.events(A));
        cluster
    }

    fn primary(&self) -> Option<usize> {
        [A, B, C].into_iter().find(|at| self.net.runs(*at, RESOURCE))
    }

    fn members(&self) -> Vec<&str> {
        let set = self.net.resource(C, RESOURCE).inbound().in_sync().published();
        set.iter().flat_map(|set| &set.members).map(|member| member.node.as_str()).collect()
    }

    fn streams(&self, at: usize) -> bool {
        let store = &self.stores[at];
        store.is_attached && !store.is_cut_off && !store.is_down && (self.primary().is_some() || store.is_slow)
    }

    /// Lets time pass while a client writes. Returns whether the last write was acknowledged.
    fn run(&mut self, millis: u64) -> bool {
        (0..millis / 50).fold(false, |_, _| {
            self.net.wait(ms(50));
            let is_acknowledged = self.write().is_some();
            [A, B, C].into_iter().for_each(|at| _ = self.report(at));
            is_acknowledged
        })
    }

    fn write(&mut self) -> Option<()> {
        let primary = self.primary()?;
        self.stores[primary].offset += 1;
        let Store { offset, goal, .. } = self.stores[primary].clone();
        for at in [A, B, C].into_iter().filter(|at| self.streams(*at)).collect::<Vec<_>>() {
            let store = &mut self.stores[at];
            let rebuild =
                if let Some((_, Goal::Follow { rebuild, .. })) = store.goal { rebuild } else { Rebuild::Forbidden };
            if store.copy.is_none_or(|copy| rebuild == Rebuild::Replace(copy)) {
                store.copy = Some(CopyId(offset * 10 + at as u64));
            }
            if !store.is_slow {
                store.offset = offset;
            }
        }
        let Goal::Lead { wait_for, .. } = goal?.1 else { return None };
        let has_it = |copy| self.stores.iter().any(|store| store.copy == Some(copy) && store.offset == offset);
        wait_for?.iter().all(|member| has_it(member.copy)).then(|| self.acknowledged = offset)
    }

    fn report(&mut self, at: usize) -> Option<()> {
        let log = &self.net.nodes[at].log;
        for action in &log[core::mem::replace(&mut self.read[at], log.len())..] {
            if let Action::SetCopyGoal(order) = action {
                self.stores[at].goal = Some((order.id, order.goal.clone()));
                if order.goal != Goal::Observe {
                    self.stores[at].is_attached = matches!(order.goal, Goal::Follow { .. });
                }
                self.stores[at].wants_checkpoint = order.evidence.wants_checkpoint;
                self.stores[at].has_spare = order.evidence.has_spare;
            }
        }
        let Store { goal, copy, database, offset, is_down, .. } = self.stores[at].clone();
        let (id, goal) = goal?;
        let state = match copy {
            None => CopyState::Empty,
            _ if is_down || goal == Goal::Stop => CopyState::Down,
            _ if self.stores[at].is_recovering => CopyState::Preparing,
            _ if self.primary() == Some(at) => CopyState::Writable,
            _ if self.streams(at) => CopyState::Streaming,
            _ => CopyState::Standby,
        };
        let followers = [A, B, C].into_iter().filter(|at| self.streams(*at)).map(|at| &self.stores[at]);
        let followers = followers.filter_map(|store| Some((store.copy?, store.offset))).collect();
        let leader = Some(LeaderReport { followers, waits_since: Some(offset), floor: Some(self.acknowledged) });
        let (database, position) = (Some(database.to_string()), Some(Position { generation: 0, offset }));
        let position = position.filter(|_| !self.stores[at].is_starting);
        let report = Report { state, copy, database, position, leader, ..self.stores[at].more.clone() };
        let report = Report { audit: self.stores[at].audit.clone().into(), ..report };
        self.net.give(at, Input::CopyReport { resource: RESOURCE.into(), id, report: report.into() });
        Some(())
    }

    fn crash_server(&mut self, at: usize) {
        self.stores[at].is_down = true;
        self.net.nodes[at].host.running.clear();
    }

    fn power_off(&mut self, at: usize) {
        self.crash_server(at);
        self.net.kill(at);
    }

    fn switch_over(&mut self, from: usize, to: &str) {
        self.net.control(from, &Request::Switchover { resource: RESOURCE.into(), to: Some(to.into()) });
    }

    fn command(&mut self, at: usize, command: ReplicaCommand) {
        self.net.control(at, &Request::Replica { resource: RESOURCE.into(), command });
    }

    #[track_caller]
    fn assert_shows(&self, at: usize, text: &str) {
        let explained = explain((self.net.now, 1_000_000), self.net.resource(at, RESOURCE), None, false);
        let replies: Vec<_> =
            self.net.nodes[at].log.iter().filter(|action| matches!(action, Action::Reply { .. })).collect();
        let detail = self.net.detail(at, RESOURCE);
        let findings: Vec<_> = detail.findings.iter().map(hastmon_replica::finding::Finding::text).collect();
        let shown = format!("{detail:?}\n{findings:?}\n{explained:?}\n{replies:?}");
        assert!(shown.contains(text), "{shown}");
    }
}

fn lacks_locale() -> Vec<hastmon_replica::FailedCheck> {
    [hastmon_replica::FailedCheck::new(hastmon_replica::Check::Database, "shop", "no such locale")].into()
}

#[test]
fn failed_checks_of_the_primary_and_a_failing_next_start_are_reported_everywhere_and_move_nothing() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.stores[A].audit.findings = lacks_locale();
    let next_start =
        Finding::new(hastmon_replica::cause::CauseName::NextStartFails, false, "hastmon on c would not start again");
    cluster.net.give(C, crate::node::Input::Checked(Source::NextStart, [next_start.clone()].into()));
    cluster.run(30_000);
    for detail in [A, B, C].map(|at| cluster.net.detail(at, RESOURCE)) {
        let [of_server, of_node] = &detail.findings[..] else { panic!("{:?}", detail.findings) };
        assert!(of_server.is_severe() && of_server.text() == "the server on a cannot open a database: no such locale");
        assert_eq!(*of_node, next_start);
        assert_eq!(detail.runs_on.as_deref(), Some("a"));
    }
}

#[test]
fn standby_that_would_fail_clients_takes_over_only_if_no_other_can() {
    for (faulty, winners) in [(&[B][..], &[C][..]), (&[C], &[B]), (&[B, C], &[B, C])] {
        let mut cluster = Cluster::running("node", DATABASE);
        faulty.iter().for_each(|at| cluster.stores[*at].audit.findings = lacks_locale());
        cluster.run(10_000);
        cluster.power_off(A);
        assert!(cluster.run(6000));
        assert!(winners.iter().any(|at| cluster.net.runs(*at, RESOURCE)), "{faulty:?}");
    }
}

#[test]
fn standby_that_sorts_differently_takes_over_only_by_an_order() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.stores[B].more.veto = Some(Veto::other_sorting());
    cluster.run(5000);
    cluster.power_off(A);
    assert!(!cluster.run(30_000));
    cluster.assert_shows(B, "its indexes would miss rows");
    cluster.net.set_role(B, Role::Primary);
    assert!(cluster.run(15_000));
    assert_eq!(cluster.primary(), Some(B));
}

fn switch_over(cluster: &mut Cluster, to: Option<&str>) -> Option<usize> {
    cluster.net.control(A, &Request::Switchover { resource: RESOURCE.into(), to: to.map(Into::into) });
    cluster.run(30_000);
    cluster.primary()
}

#[test]
fn veto_is_reported_once_and_yields_only_to_its_order() {
    let planned = Veto { stops: hastmon_replica::veto::Stops::PlannedMoves, ..Veto::other_sorting() };
    for (veto, after_order, after_failure) in
        [(Veto::other_sorting(), B, None), (Veto::wrong_results("why", ""), A, None), (planned, B, Some(B))]
    {
        let vetoed = || {
            let mut cluster = Cluster::running("witness", DATABASE);
            cluster.stores[B].more.veto = Some(veto.clone());
            cluster.run(10_000);
            cluster
        };
        let mut cluster = vetoed();
        for at in [A, B, C] {
            let detail = cluster.net.detail(at, RESOURCE);
            assert_eq!(detail.findings, [veto.finding(RESOURCE, "b", false)]);
            assert!(detail.standbys[0].describe().starts_with("b is not ready: "), "{veto:?}");
        }
        assert_eq!(switch_over(&mut cluster, None), Some(A), "{veto:?}");
        assert_eq!(switch_over(&mut cluster, Some("b")), Some(after_order), "{veto:?}");

        let mut cluster = vetoed();
        cluster.power_off(A);
        cluster.run(30_000);
        assert_eq!(cluster.primary(), after_failure, "{veto:?}");
        let is_reported = cluster.net.detail(B, RESOURCE).findings.contains(&veto.finding(RESOURCE, "b", true));
        assert_eq!(is_reported, after_failure.is_none(), "{veto:?}");
        let question = cluster.net.detail(B, RESOURCE).replication.unwrap().force_warning;
        assert_eq!(question.contains(&format!("itself: {}", veto.describe())), after_failure.is_none(), "{question}");
    }
}

#[test]
fn standby_is_called_not_ready_exactly_if_a_switchover_is_refused() {
    type Fault = fn(&mut [Store; 3]);
    let cases: [Fault; 8] = [
        |all| all[A].audit.settings = [("timezone".into(), 1)].into(),
        |all| all[A].audit.unreached = [("b".into(), "b:1".into())].into(),
        |all| all[B].audit.space = Some("no space".into()),
        |all| all[B].audit.error = Some("no session".into()),
        |all| all[B].audit.findings = lacks_locale(),
        |all| all[B].more.disk = Some(DiskFault::Full),
        |all| (all[B].audit.replay, all[B].more.backlog) = (Some("behind".into()), Some(1 << 30)),
        |all| all[B].is_cut_off = true,
    ];
    for inject in cases {
        let mut cluster = Cluster::running("witness", DATABASE);
        inject(&mut cluster.stores);
        cluster.run(10_000);
        let verdict = cluster.net.detail(A, RESOURCE).standbys[0].describe();
        let expected = match switch_over(&mut cluster, None) {
            Some(B) => "b can take over, with a warning: ",
            _ => "b is not ready: ",
        };
        assert!(verdict.starts_with(expected), "{verdict}");
    }
}

#[test]
fn ports_that_are_closed_on_both_nodes_are_no_fault() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.stores[A].audit.unreached = [("b".into(), "b:1".into())].into();
    cluster.stores[B].audit.unreached = [("a".into(), "a:1".into())].into();
    cluster.run(10_000);
    assert_eq!(cluster.net.detail(C, RESOURCE).findings, []);
}

#[test]
fn all_nodes_give_the_same_verdict_until_its_cause_ends() {
    type Fault = fn(&mut [Store; 3]);
    let cases: [(Fault, &str); 8] = [
        (|all| all[A].audit.settings = [("timezone".into(), 1)].into(), "differs from that on a in timezone: "),
        (|all| all[A].audit.unreached = [("b".into(), "b:1".into())].into(), "a cannot reach the server on b at b:1"),
        (
            |all| (all[B].audit.unreached, all[B].is_cut_off) = ([("a".into(), "a:1".into())].into(), true),
            "b cannot reach the server on a at a:1",
        ),
        (|all| all[B].audit.space = Some("no space".into()), "no space"),
        (|all| all[B].audit.replay = Some("delayed".into()), "delayed"),
        (|all| all[B].audit.error = Some("hunter2".into()), "on its server fails: […]"),
        (|all| all[B].audit.findings = lacks_locale(), "clients of the server on b would fail: […]"),
        (|all| all[B].is_cut_off = true, "its copy does not replicate"),
    ];
    let mut cluster = Cluster::running("witness", DATABASE);
    let details = |cluster: &Cluster| [A, B, C].map(|at| cluster.net.detail(at, RESOURCE));
    for (inject, cause) in cases {
        inject(&mut cluster.stores);
        cluster.run(10_000);
        for detail in details(&cluster) {
            let headline = &detail.findings[0].text();
            assert!(headline.public_form().contains(cause), "{headline}");
            assert!(detail.standbys[0].describe().starts_with(headline.as_str()));
            assert_eq!(detail.standbys, cluster.net.detail(A, RESOURCE).standbys);
        }
        cluster.stores.iter_mut().for_each(|store| (store.audit, store.is_cut_off) = Default::default());
        cluster.run(15_000);
        for detail in details(&cluster) {
            assert_eq!((detail.standbys[0].describe(), detail.findings), ("b is ready".into(), Vec::new()));
        }
    }
    // A warning does not keep the standby from taking over.
    cases[0].0(&mut cluster.stores);
    cluster.run(2000);
    cluster.power_off(A);
    assert!(cluster.run(20_000));
    cluster.assert_shows(C, "a is not ready: it does not answer at ");
    cluster.power_off(C);
    cluster.run(20_000);
    assert!(cluster.net.detail(B, RESOURCE).standbys.iter().all(|verdict| verdict.node != "c"));
}

#[test]
fn first_start_uses_the_node_with_data_and_records_the_set() {
    let mut cluster = Cluster::starting("witness", DATABASE, B);
    assert!(cluster.run(15_000), "{:?}", cluster.net.events(B));
    assert_eq!((cluster.primary(), cluster.members()), (Some(B), ["a", "b"].into()));
    assert_eq!([A, B, C].map(|at| cluster.net.detail(at, RESOURCE).findings), [[], [], []]);
    let mut records = cluster.net.nodes[C].log.iter().rev();
    let record =
        records.find_map(|action| if let Action::RecordVote { record, .. } = action { Some(record) } else { None });
    let record = record.unwrap();
    assert!(record.in_sync.is_some());
    assert_eq!(VoteRecord::from_text(&record.to_text()).unwrap().in_sync, record.in_sync);
}

#[test]
fn first_start_keeps_the_primary_of_existing_servers_unless_it_cannot_be_promoted() {
    for (line, expected) in [("", B), ("replica_only b", A)] {
        let mut cluster = Cluster::starting("witness", &format!("{DATABASE}\n{line}"), A);
        cluster.stores[B].copy = Some(CopyId(2));
        for (at, origin) in [(A, Origin::OutsideStandby), (B, Origin::OutsidePrimary)] {
            let branches = [Branch { generation: 0, begin: 0, id: None }].into();
            cluster.stores[at].offset = 50;
            cluster.stores[at].more.ancestry = Ancestry { branches, origin, ..Ancestry::default() };
        }
        // The primary's daemon is started last, long after the standby has begun to wait.
        cluster.stores[B].is_starting = true;
        cluster.run(20_000);
        cluster.stores[B].is_starting = false;
        cluster.run(10_000);
        assert_eq!(cluster.primary(), Some(expected), "{:?}", cluster.net.events(A));
    }
}

#[test]
fn first_start_refuses_different_databases_and_waits_for_all_nodes() {
    let mut cluster = Cluster::starting("witness", DATABASE, A);
    (cluster.stores[B].copy, cluster.stores[B].database) = (Some(CopyId(2)), 7);
    cluster.run(10_000);
    cluster.assert_shows(A, "a and b hold different databases (0 and 7)");
    cluster.power_off(B);
    cluster.run(10_000);
    cluster.assert_shows(A, "waiting for b");
    assert_eq!(cluster.primary(), None);
}

#[test]
fn rebuild_on_the_unwanted_node_decides_a_first_start() {
    for (unwanted, wanted) in [(A, B), (B, A)] {
        let mut cluster = Cluster::starting("witness", DATABASE, A);
        (cluster.stores[B].copy, cluster.stores[B].database) = (Some(CopyId(2)), 7);
        (cluster.stores[unwanted].offset, cluster.stores[wanted].offset) = (900, 5);
        assert!(!cluster.run(10_000));
        cluster.assert_shows(unwanted, "hastmonctl replica rebuild");
        cluster.command(unwanted, ReplicaCommand::Rebuild);
        assert!(cluster.run(8000));
        assert_eq!((cluster.primary(), cluster.members()), (Some(wanted), ["a", "b"].into()));
    }
}

#[test]
fn restarted_primary_waits_for_its_own_copy_for_a_limited_time() {
    for (down_ms, primary) in [(8000, A), (14_000, B)] {
        let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nstart_timeout 10"));
        let epoch = cluster.net.resource(A, RESOURCE).epoch();
        let operation = crate::wire::operation::Operation::Restart;
        cluster.net.control(A, &Request::Operate { resources: [RESOURCE.into()].into(), operation, by: "root".into() });
        (cluster.stores[A].is_down, cluster.stores[A].is_starting) = (true, true);
        cluster.report(A);
        cluster.run(down_ms);
        assert_eq!(cluster.net.resource(A, RESOURCE).epoch() == epoch, primary == A, "no election is needed");
        (cluster.stores[A].is_down, cluster.stores[A].is_starting) = (false, false);
        assert!(cluster.run(3000));
        assert_eq!(cluster.primary(), Some(primary));
    }
}

#[test]
fn restarted_store_in_memory_needs_no_standby_if_it_has_kept_its_data() {
    for (lost, primary) in [(0, Some(A)), (10, None)] {
        let mut cluster = Cluster::running("witness", "redis /redis.conf");
        let ancestry = &mut cluster.stores[A].more.ancestry;
        ancestry.branches.push(hastmon_replica::Branch { generation: 0, begin: 0, id: None });
        ancestry.origin = hastmon_replica::Origin::Cluster;
        cluster.power_off(B);
        cluster.run(8000);
        cluster.net.reload(A, &cluster.file.replace("/redis.conf", "/other.conf"));
        (cluster.stores[A].is_down, cluster.stores[A].is_starting) = (true, true);
        cluster.run(1000);
        let store = &mut cluster.stores[A];
        (store.is_down, store.is_starting, store.copy) = (false, false, Some(CopyId(2)));
        store.offset -= lost;
        assert_eq!((cluster.run(5000), cluster.primary()), (primary.is_some(), primary), "{:?}", cluster.net.events(A));
    }
}

#[test]
fn only_member_in_memory_restarts_only_from_its_own_recent_files() {
    for (predecessors, lost, restarts) in
        [(&[1][..], 0, true), (&[1, 5], 200, true), (&[1], 200, false), (&[5], 0, false)]
    {
        let mut cluster = Cluster::running("witness", "redis /redis.conf");
        cluster.power_off(B);
        cluster.stores[A].offset += 300 << 20;
        cluster.run(8000);
        assert_eq!(cluster.members(), ["a"]);
        cluster.crash_server(A);
        cluster.run(1000);
        let store = &mut cluster.stores[A];
        (store.is_down, store.copy, store.more.ancestry.origin) = (false, Some(CopyId(2)), Origin::Cluster);
        store.more.predecessors = predecessors.iter().copied().map(CopyId).collect();
        store.offset -= lost << 20;
        assert_eq!(cluster.run(10_000), restarts, "{predecessors:?} {lost}");
    }
}

#[test]
fn only_member_with_an_old_snapshot_waits_for_the_replica_that_has_more() {
    for has_intact_log in [false, true] {
        let mut cluster = Cluster::running("witness", "redis /redis.conf");
        cluster.stores[B].copy = None;
        cluster.stores[B].is_cut_off = true;
        cluster.run(3000);
        cluster.power_off(B);
        cluster.run(8000);
        assert_eq!(cluster.members(), ["a"]);
        cluster.crash_server(A);
        cluster.run(1000);
        let store = &mut cluster.stores[A];
        (store.is_down, store.copy, store.offset) = (false, Some(CopyId(2)), 1);
        (store.more.ancestry.origin, store.more.ancestry.was_interrupted) = (Origin::Cluster, has_intact_log);
        store.more.predecessors = [CopyId(1)].into();
        assert_eq!(cluster.run(10_000), has_intact_log);
    }
}

#[test]
fn node_may_be_switched_off_only_if_votes_and_writes_continue() {
    for (mode, is_witness_off, why) in
        [("sync", false, ""), ("sync", true, "no vote from c"), ("strict", false, "writes would wait")]
    {
        let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication {mode}"));
        if is_witness_off {
            cluster.power_off(C);
            cluster.run(8000);
        }
        let needed =
            |node| crate::report::switch_off::why_needed(cluster.net.now, cluster.net.resource(A, RESOURCE), node);
        assert_eq!(needed("b").map(|found| found.contains(why)), (!why.is_empty()).then_some(true), "{why}");
        assert!(needed("a").is_some() && needed("c").is_none());
    }
}

#[test]
fn rebuild_that_never_begins_fails() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.stores[B].is_cut_off = true;
    cluster.command(B, ReplicaCommand::Rebuild);
    cluster.run(62_000);
    cluster.assert_shows(B, "not finished after");
}

#[test]
fn replica_takes_over_at_once_when_the_server_dies() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.crash_server(A);
    assert!(cluster.run(600), "{:?}", [A, B].map(|at| cluster.net.events(at)));
    assert_eq!((cluster.primary(), cluster.members()), (Some(B), ["b"].into()));
}

#[test]
fn unverified_member_takes_over_only_if_it_contains_the_other_copy() {
    for (of_a, primary) in [(None, None), (Some([7, 5]), None), (Some([5, 0]), Some(B))] {
        let mut cluster = Cluster::running("witness", "drbd /dev/data");
        (cluster.stores[B].more.ancestry.generations, cluster.stores[B].more.is_unverified) = ([5, 0].into(), true);
        match of_a {
            Some(ids) => cluster.stores[A].more.ancestry.generations = ids.into(),
            None => cluster.net.kill(A),
        }
        cluster.run(50);
        cluster.crash_server(A);
        cluster.run(20_000);
        assert_eq!(cluster.primary(), primary, "{of_a:?}");
        if of_a.is_none() {
            cluster.assert_shows(B, "must first be compared with that on a");
        }
    }
}

#[test]
fn primary_without_a_log_learns_which_copy_is_streaming() {
    let mut cluster = Cluster::running("witness", "drbd /dev/data");
    for generations in [Vec::new(), [5].into()] {
        let expected: Vec<CopyId> = generations.first().and(cluster.stores[B].copy).into_iter().collect();
        cluster.stores[A].more.ancestry.generations = generations;
        cluster.run(2000);
        let mut actions = cluster.net.nodes[A].log.iter().rev();
        let order = actions.find_map(|action| if let Action::SetCopyGoal(order) = action { Some(order) } else { None });
        assert_eq!(order.unwrap().evidence.streaming, expected);
    }
}

#[test]
fn initialization_ends_with_the_result_of_the_helper() {
    use hastmon_replica::{Act, Ground, Initialization};
    for (approved, reply) in
        [(Some((Act::Initialize, Ground::Ordered)), "on b is initialized"), (None, "has no device")]
    {
        let mut cluster = Cluster::starting("witness", "drbd /dev/data", C);
        cluster.run(3000);
        cluster.command(B, ReplicaCommand::Init(Initialization::Replica));
        cluster.stores[B].more.approved = approved;
        cluster.run(10_000);
        cluster.assert_shows(B, reply);
        let orders = cluster.net.nodes[B].log.iter().filter_map(|action| match action {
            Action::SetCopyGoal(order) => Some(order.evidence.initialization.is_some()),
            _ => None,
        });
        assert!(orders.collect::<Vec<_>>().ends_with(&[true, false]), "the order must end with its command");
    }
}

#[test]
fn only_copy_is_restarted_in_place() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.power_off(B);
    assert!(cluster.run(3000));
    cluster.crash_server(A);
    cluster.run(5000);
    cluster.stores[A].is_down = false;
    assert!(cluster.run(2000), "{:?}", cluster.net.events(A));
}

#[test]
fn replica_that_missed_writes_takes_over_only_by_force() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.stores[B].is_cut_off = true;
    assert!(cluster.run(8000));
    cluster.assert_shows(C, "a has the only in-sync copy");
    assert!(
        cluster.net.events(A).iter().any(|event| matches!(event, Event::OnlyCopy { .. }) && event.triggers_notify())
    );
    cluster.power_off(A);
    cluster.net.set_role(B, Role::Primary);
    cluster.run(20_000);
    assert_eq!(cluster.primary(), None);
    cluster.assert_shows(B, "b is missing writes since");
    cluster.net.control(B, &Request::SetRole { role: Role::Primary, resources: [RESOURCE.into()].into(), force: true });
    assert!(cluster.run(5000), "{:?}", cluster.net.events(B));
    assert_eq!(cluster.members(), ["b"]);
    assert!(!cluster.net.resource(B, RESOURCE).runs_by_force());
}

#[test]
fn restored_backup_is_not_promoted() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.power_off(A);
    cluster.stores[B].offset = 1;
    cluster.run(15_000);
    assert_eq!(cluster.primary(), None);
    cluster.assert_shows(B, "like a restored backup");
}

#[test]
fn strict_mode_blocks_writes_and_keeps_the_last_replica_eligible() {
    let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication strict"));
    cluster.stores[B].is_cut_off = true;
    assert!(!cluster.run(10_000));
    cluster.assert_shows(A, "writes wait");
    cluster.power_off(A);
    assert!(!cluster.run(10_000));
    assert_eq!(cluster.primary(), Some(B));
}

#[test]
fn strict_mode_refuses_to_rebuild_the_replica_that_writes_depend_on() {
    let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication strict"));
    let copy = cluster.stores[B].copy;
    cluster.command(B, ReplicaCommand::Rebuild);
    assert!(cluster.run(5000));
    assert_eq!(cluster.stores[B].copy, copy);
    cluster.assert_shows(B, "all writes would wait");
}

#[test]
fn most_advanced_replica_wins_despite_its_priority() {
    let mut cluster = Cluster::running("node", &format!("{DATABASE}\nreplication async"));
    cluster.stores[B].is_cut_off = true;
    cluster.run(200);
    cluster.crash_server(A);
    assert!(cluster.run(2000), "{:?}", cluster.net.events(C));
    assert_eq!(cluster.primary(), Some(C));
}

#[test]
fn switchover_works_both_ways_and_stops_nothing_for_a_detached_replica() {
    let mut cluster = Cluster::running("witness", DATABASE);
    cluster.switch_over(A, "b");
    assert!(cluster.run(600), "{:?}", cluster.net.events(B));
    cluster.switch_over(B, "a");
    assert!(cluster.run(4000));
    assert_eq!(cluster.primary(), Some(A), "{:?}", cluster.net.events(B));
    cluster.stores[B].is_cut_off = true;
    cluster.run(100);
    cluster.switch_over(A, "b");
    assert!(cluster.run(40_000));
    assert_eq!((cluster.primary(), cluster.net.calls(A, Hook::Stop)), (Some(A), 1));
}

#[test]
fn primary_that_cannot_write_gives_way_only_to_a_better_disk() {
    for (own, other) in [
        (DiskFault::Full, DiskFault::Low),
        (DiskFault::Hung, DiskFault::Slow),
        (DiskFault::Unwritable, DiskFault::Unwritable),
    ] {
        let mut cluster = Cluster::running("witness", DATABASE);
        cluster.stores[B].more.disk = Some(other);
        cluster.run(1500);
        cluster.stores[A].more.disk = Some(own);
        cluster.run(4000);
        assert_eq!(cluster.net.calls(A, Hook::Stop), 0);
        [A, B, C].into_iter().for_each(|at| cluster.assert_shows(at, "the primary a cannot write"));
        cluster.stores[B].more.disk = None;
        assert!(cluster.run(3000));
        assert_eq!((cluster.primary(), cluster.net.calls(A, Hook::Start)), (Some(B), 1), "{own}");
    }
}

#[test]
fn primary_with_a_slow_disk_stays_and_removes_only_a_standby_that_is_gone() {
    let mut cluster = Cluster::running("witness", DATABASE);
    (cluster.stores[A].more.disk, cluster.stores[B].is_cut_off) = (Some(DiskFault::Slow), true);
    cluster.run(20_000);
    assert_eq!((cluster.primary(), cluster.members()), (Some(A), ["a", "b"].into()));
    cluster.power_off(B);
    assert!(cluster.run(4000));
}

#[test]
fn switchover_stops_nothing_before_replay_and_checkpoint() {
    let mut cluster = Cluster::running("witness", DATABASE);
    (cluster.stores[A].more.needs_checkpoint, cluster.stores[B].more.backlog) = (true, Some(50 << 20));
    cluster.run(100);
    cluster.switch_over(A, "b");
    assert!(cluster.run(125_000));
    cluster.assert_shows(A, "b still has 50 MB");
    cluster.switch_over(B, "b");
    assert!(cluster.run(5000) && !cluster.stores[A].wants_checkpoint);
    cluster.stores[B].more.backlog = None;
    assert!(cluster.run(5000) && cluster.stores[A].wants_checkpoint);
    assert_eq!(cluster.net.calls(A, Hook::Stop), 0);
    cluster.stores[A].more.needs_checkpoint = false;
    assert!(cluster.run(1000));
    assert_eq!(cluster.primary(), Some(B));
}

#[test]
fn switchover_stops_nothing_until_replication_is_proven() {
    let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nstop_timeout 20"));
    cluster.stores[A].more.unproven = Some("no test commit has arrived".into());
    cluster.run(100);
    cluster.switch_over(A, "b");
    assert!(cluster.run(15_000));
    cluster.assert_shows(A, "no test commit has arrived: nothing was stopped");
    cluster.switch_over(A, "b");
    assert!(cluster.run(5000) && cluster.stores[A].wants_checkpoint);
    assert_eq!(cluster.net.calls(A, Hook::Stop), 0);
    assert_eq!(cluster.net.command_waits_for(A).unwrap(), "nothing is stopped yet: no test commit has arrived");
    cluster.stores[A].more.unproven = None;
    assert!(cluster.run(1000));
    assert_eq!(cluster.primary(), Some(B));
}

#[test]
fn no_failback_goes_to_a_server_that_sorts_differently() {
    for (icu_of_a, primary) in [(1, B), (2, A)] {
        let mut cluster = Cluster::starting("witness", &format!("{DATABASE}\nnodes a b\nfailback on"), B);
        cluster.stores[A].audit.settings.insert("icu_collations".into(), icu_of_a);
        cluster.stores[B].audit.settings.insert("icu_collations".into(), 2);
        assert!(cluster.run(60_000));
        assert_eq!((cluster.primary(), cluster.members().len()), (Some(primary), 2));
    }
}

#[test]
fn primary_with_unlogged_writes_is_the_only_member_and_stays_despite_a_full_disk() {
    for mode in ["sync", "strict"] {
        let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication {mode}"));
        let more = &mut cluster.stores[A].more;
        (more.has_unlogged_writes, more.disk) = (true, Some(hastmon_replica::DiskFault::Full));
        cluster.run(10_000);
        assert_eq!((cluster.primary(), cluster.members()), (Some(A), ["a"].into()), "{mode}");
        cluster.stores[A].more = Report::default();
        assert!(cluster.run(10_000));
        assert_eq!(cluster.members(), ["a", "b"], "{mode}");
    }
}

#[test]
fn switchover_waits_for_a_slow_command_and_returns_if_the_stop_has_met_one() {
    for third in ["witness", "node"] {
        let mut cluster = Cluster::running(third, &format!("{DATABASE}\nreplication async\nstop_timeout 6"));
        cluster.stores[A].more.is_busy = true;
        cluster.run(100);
        cluster.switch_over(A, "b");
        assert!(cluster.run(10_000));
        cluster.assert_shows(A, "busy with a slow command");
        assert_eq!(cluster.net.calls(A, Hook::Stop), 0);
        cluster.stores[A].more.is_busy = false;
        cluster.run(100);
        cluster.net.nodes[A].host.slow = Some((Hook::Stop, ms(2000)));
        cluster.switch_over(A, "b");
        cluster.run(1000);
        cluster.stores[A].more.is_busy = true;
        // The standbys have received more than the primary could report.
        for store in &mut cluster.stores[B..] {
            (store.is_slow, store.offset) = (true, store.offset + 100);
        }
        assert!(cluster.run(10_000));
        assert!(!cluster.net.events(A).iter().any(|event| matches!(event, Event::WritesLost { .. })));
        assert_eq!((cluster.net.calls(A, Hook::Start), cluster.net.calls(B, Hook::Start)), (2, 0));
    }
}

#[test]
fn asynchronous_switchover_returns_if_the_target_lacks_the_last_writes() {
    let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication async"));
    cluster.stores[A].offset += 5;
    cluster.stores[B].is_cut_off = true;
    cluster.switch_over(A, "b");
    assert!(cluster.run(8000), "{:?}", [A, B].map(|at| cluster.net.events(at)));
    assert_eq!((cluster.net.calls(A, Hook::Start), cluster.net.calls(B, Hook::Start)), (2, 0));
}

#[test]
fn asynchronous_target_that_lacks_writes_waits_for_a_slow_reconnection() {
    let mut cluster = Cluster::running("witness", &format!("{DATABASE}\nreplication async"));
    cluster.net.nodes[A].host.slow = Some((Hook::Stop, ms(2000)));
    cluster.stores[A].offset += 5;
    cluster.stores[B].is_cut_off = true;
    cluster.switch_over(A, "b");
    cluster.run(1900);
    cluster.net.until(ms(3000), |net| net.resource(B, RESOURCE).role() == Role::Primary);
    cluster.net.cut_off(A);
    cluster.run(3000);
    assert_eq!(cluster.net.calls(B, Hook::Start), 0, "{:?}", cluster.net.events(B));
}

#[test]
fn restart_of_any_daemon_keeps_the_primary_and_the_set() {
    let mut cluster = Cluster::running("witness", DATABASE);
    for at in [A, B, C] {
        cluster.net.kill(at);
        cluster.net.start(at, &cluster.file);
        assert!(cluster.run(5000));
        assert_eq!((cluster.net.calls(A, Hook::Stop), cluster.members()), (0, ["a", "b"].into()));
    }
}

#[test]
fn replica_leaves_the_set_before_it_is_rebuilt() {
    let mut cluster = Cluster::running("witness", DATABASE);
    let old = cluster.stores[B].copy;
    cluster.command(B, ReplicaCommand::Rebuild);
    cluster.run(50);
    assert_eq!((cluster.members(), cluster.stores[B].copy), (["a"].into(), old));
    cluster.run(3000);
    assert_eq!(cluster.members(), ["a", "b"]);
    assert_ne!(cluster.stores[B].copy, old);
}

#[test]
fn script_changes_the_set_and_gets_its_reply_after_the_commit() {
    let mut cluster = Cluster::running("witness", "exec /r\nreplication sync");
    assert_eq!(cluster.members(), ["a"]);
    cluster.command(A, ReplicaCommand::InSync(["b".into()].into()));
    assert_eq!(cluster.net.count(A, |action| matches!(action, Action::Reply { .. })), 0);
    cluster.run(100);
    cluster.assert_shows(A, "in sync: a b");
    cluster.command(A, ReplicaCommand::InSync(["c".into()].into()));
    cluster.assert_shows(A, "c is not a data node");
}

mod slow {
    use super::*;

    #[test]
    fn first_clone_is_reported_only_if_it_takes_long() {
        let mut cluster = Cluster::starting("witness", DATABASE, A);
        cluster.stores[B].is_cut_off = true;
        let has_warned =
            |cluster: &Cluster| cluster.net.events(A).iter().any(|it| matches!(it, Event::OnlyCopy { .. }));
        assert!(cluster.run(60_000) && !has_warned(&cluster));
        assert_eq!(cluster.members(), ["a"]);
        assert!(cluster.run(15 * 60_000) && has_warned(&cluster));
    }
}
