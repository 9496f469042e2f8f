//! Checks the decisions against two models: all small pairs of logs, and random schedules of a primary with two replicas.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use hastmon_replica::{CopyId, Coverage, Evidence, Goal, Member, Position, Rebuild, Upstream};

use super::decide::{Answer, Facts, Server, Step, decide};
use super::gtid::{Gtid, History};
use super::leader::{self, Leader};
use super::link::{Order, Status, Statuses};
use super::observe::Observation;
use super::record::{Record, Repair, Stage};

/// The servers that write: the one before the adoption, the old primary, the new primary, and the copy as a standby.
const FIRST: u32 = 1;
const OLD: u32 = 2;
const NEW: u32 = 3;
const STANDBY: u32 = 4;

/// The history of a log that lists the writer of each transaction.
fn history(log: &[u32]) -> History {
    let mut history = History::default();
    log.iter().zip(1..).for_each(|(&server, number)| history.add(Gtid { domain: 0, number, server }));
    history
}

/// Takes one of `count` values out of a number that stands for all choices.
fn pick(choices: &mut usize, count: usize) -> usize {
    let value = *choices % count;
    *choices /= count;
    value
}

#[test]
fn no_step_discards_an_acknowledged_commit_or_attaches_a_diverged_copy() {
    let mut taken = BTreeSet::new();
    for mut choices in 0..4 * 4 * 4 * 512 * 3 {
        let [own_count, their_count, acknowledged] = [(); 3].map(|()| pick(&mut choices, 4));
        let [is_member, has_crashed, has_backlog, has_own_write, is_other, has_written, is_applying, is_lossless] =
            [(); 8].map(|()| pick(&mut choices, 2) == 1);
        let own = [vec![FIRST], vec![OLD; own_count], vec![STANDBY; (has_own_write && !has_crashed).into()]].concat();
        let theirs = if is_other {
            vec![9]
        } else {
            [vec![FIRST], vec![OLD; their_count], vec![NEW; has_written.into()]].concat()
        };
        let acknowledged = &own[..=acknowledged.min(own_count)];
        let evidence = Evidence {
            coverage: Some(Coverage {
                since: Position::default(),
                lossless_since: is_lossless.then(Position::default),
            }),
            primary: history(&theirs).ancestry(Some(NEW)),
            acknowledged: Some(history(acknowledged).position()),
            ..Evidence::default()
        };
        let (member, database) = (Member { node: "b".into(), copy: CopyId(2) }, history(&theirs).database());
        let primary = Upstream { member, epoch: 1, hosts: vec!["b".into()], port: Some(1), database, generation: 0 };
        let goal = Goal::Follow { primary, rebuild: if is_member { Rebuild::Forbidden } else { Rebuild::IfNeeded } };
        let promoted = has_crashed.then(|| history(&[FIRST]));
        let record =
            Record { stage: Stage::Logged, server: OLD, standbys: vec![STANDBY], promoted, ..Record::default() };
        let record = Record { has_served_last: pick(&mut choices, 2) == 1 && !has_backlog, ..record };
        let repair = [None, Some(Repair::Clone), Some(Repair::KeepingData)][pick(&mut choices, 3)];
        let repair = repair.filter(|_| !has_crashed && !has_backlog);
        let record = Record { damage: repair.map(|_| "differs".to_owned()), repair, ..record };
        let applied = if has_backlog { &own[..1] } else { &own[..] };
        let seen =
            Observation { applied: history(applied), received: history(&own), is_applying, ..Observation::default() };
        let order = Order { admitted: ["a".to_owned()].into(), ..Order::default() };
        let answer = Answer {
            awaits_comparison: false,
            seen: &seen,
            is_prepared: true,
            is_replayed: true,
            upstream: None,
            order: Some(&order),
            silent_for: Duration::ZERO,
            is_lagging: false,
            damage: None,
        };
        let down = Server::Down { has_crashed, lasted: Duration::MAX, helper_age: Duration::MAX };
        let server = if has_crashed { down } else { Server::Answering(answer) };
        let facts = Facts { resource: "db", node: "a", record: Some(&record), server, has_room: true };
        let may_discard = !is_member && theirs.starts_with(acknowledged) && !own.contains(&STANDBY);
        let step = decide(&goal, &facts, &evidence).step;
        let (name, is_right) = match &step {
            Some(Step::Launch(Some(_))) => ("truncate", may_discard && is_lossless),
            Some(Step::Clone(approval, _)) if repair == Some(Repair::KeepingData) && theirs.starts_with(&own) => {
                ("clone", may_discard && approval.keeps && !approval.ground.is_lossless())
            }
            Some(Step::Clone(..)) => ("clone", may_discard && (repair.is_some() || !theirs.starts_with(&own))),
            Some(Step::Attach(_)) => ("attach", theirs.starts_with(&own) && applied == own && repair.is_none()),
            Some(_) => ("keep", true),
            None => ("wait", applied != own || !(may_discard || (theirs.starts_with(&own) && repair.is_none()))),
        };
        assert!(is_right, "{step:?} for {own:?} with {acknowledged:?} acknowledged, under {theirs:?}");
        taken.insert(name);
        assert_eq!(decide(&Goal::Observe, &facts, &evidence).step, None);
        assert!(!matches!(
            decide(&Goal::Standby, &facts, &evidence).step,
            Some(Step::Launch(Some(_)) | Step::Clone(..))
        ));
    }
    assert_eq!(taken.len(), 5, "{taken:?}");
}

#[test]
fn stop_sends_no_sigterm_to_a_starting_server_and_ends_one_that_hangs() {
    for state in [Server::Starting, Server::Ending] {
        let steps = [Duration::ZERO, Duration::MAX].map(|lasted| {
            let facts = Facts { resource: "db", node: "a", record: None, server: state(lasted), has_room: true };
            decide(&Goal::Stop, &facts, &Evidence::default()).step
        });
        assert_eq!(steps, [None, Some(Step::Kill)]);
    }
}

#[test]
fn own_write_is_damage_only_once_the_copy_replicates() {
    let seen = Observation { applied: history(&[FIRST, STANDBY]), ..Observation::default() };
    let restarted = Record { server: STANDBY, standbys: vec![STANDBY], has_served_last: true, ..Record::default() };
    let half_promoted = Record { standbys: Vec::new(), promoted: Some(history(&[FIRST])), ..restarted.clone() };
    assert_eq!(seen.damage(&restarted), None);
    let attached = restarted.attached();
    assert!(seen.damage(&attached).is_some());
    assert_eq!(half_promoted.attached(), attached);
}

/// A replica whose messages are delayed in both directions.
#[derive(Default)]
struct Standby {
    acknowledges: bool,
    orders: VecDeque<Order>,
    statuses: VecDeque<Status>,
}

/// Runs one schedule. Returns how often a wait was proven, or `None` if another copy could then acknowledge a commit.
fn run_schedule(mut seed: u64, enforces_accounts: bool) -> Option<u32> {
    let copies = [("b", 1), ("c", 2)].map(|(node, copy)| Member { node: node.into(), copy: CopyId(copy) });
    let nodes = || copies.iter().map(|member| member.node.clone()).collect();
    let (mut leader, mut standbys, mut statuses) =
        (Leader::new(nodes(), 0, Duration::ZERO), <[Standby; 2]>::default(), Statuses::new());
    let (mut accounts, mut admission, mut is_known) = (BTreeSet::new(), None, false);
    let (mut wait_for, mut is_proven, mut proofs) = (&copies[..0], false, 0);
    for tick in 1..600 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (mut choices, now) = (usize::try_from(seed >> 40).unwrap(), Duration::from_millis(tick * 100));
        let at = pick(&mut choices, 2);
        let (standby, Member { node, copy }) = (&mut standbys[at], &copies[at]);
        match pick(&mut choices, 40) {
            0 => {
                (leader, statuses, admission, is_known) =
                    (Leader::new(nodes(), tick << 32, now), Statuses::new(), None, false)
            }
            1..4 => {
                (wait_for, is_proven) = ([&copies[..0], &copies[at..=at], &copies[..]][pick(&mut choices, 3)], false)
            }
            4..10 => standby.orders.push_back(leader.order.clone()),
            10..18 => {
                let Some(order) = standby.orders.pop_front() else { continue };
                standby.acknowledges = order.chosen.as_ref() == Some(node);
                let passive_under = (!standby.acknowledges).then_some(order.id);
                standby.statuses.push_back(Status { streams: Some((*copy, 1)), passive_under, ..Status::default() });
            }
            18..26 => statuses.extend(standby.statuses.pop_front().map(|status| (node.clone(), (now, status)))),
            26..30 => admission.take().into_iter().for_each(|wanted| (accounts, is_known) = (wanted, true)),
            _ => {
                let (admitted, waits, stalled_for) =
                    (is_known.then_some(&accounts), !wait_for.is_empty(), Duration::ZERO);
                let facts = leader::Facts {
                    now,
                    wait_for,
                    statuses: &statuses,
                    admitted,
                    end: 1,
                    synced: 1,
                    waits,
                    acknowledgers: 1,
                    stalled_for,
                };
                let report = leader.step(&facts);
                assert!(report.followers.len() <= 1);
                is_proven |= report.waits_since.is_some();
                proofs += u32::from(waits && report.waits_since.is_some());
                if admission.is_none() && admitted != Some(&leader.wanted()) {
                    (admission, is_known) = (Some(leader.wanted()), false);
                }
            }
        }
        for (standby, own) in standbys.iter().zip(&copies) {
            let releases_commits = standby.acknowledges && (accounts.contains(&own.node) || !enforces_accounts);
            if is_proven && releases_commits && wait_for.iter().any(|member| member != own) {
                return None;
            }
        }
    }
    Some(proofs)
}

#[test]
fn only_the_awaited_copy_can_acknowledge_once_the_wait_is_proven() {
    let proofs: u32 = (0..300).map(|seed| run_schedule(seed, true).unwrap_or_else(|| panic!("seed {seed}"))).sum();
    assert!(proofs > 3000, "{proofs}");
    assert!((0..300).any(|seed| run_schedule(seed, false).is_none()), "the model finds no fault without the accounts");
}
