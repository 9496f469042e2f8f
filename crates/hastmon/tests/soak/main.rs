//! Operator commands that meet faults, on real daemons. Needs root and loop devices.
//!
//! One cluster runs PostgreSQL behind PgBouncer, Redis and nginx, while clients write. A mock provider has a route to
//! nginx. A run can select other resources: `wiki` has files and SQLite, `shop` has MariaDB, and `vip` is an address that
//! two hosts share. Each round begins one of the
//! `commands`, and strikes with one or two `faults`, during the command or just after it. Then the faults are mended.
//! Unless commands or faults are named, one round in ten plays one of the `recoveries` instead.
//! The round is bad if it ends in one of these ways:
//!
//! | Kind | Meaning |
//! |---|---|
//! | lost | An acknowledged row is missing, or a Redis key or file that was not written within seconds of a fault. A file is damaged, or was not kept. |
//! | two | A superseded PostgreSQL acknowledges, two Redis accept writes, an address is on two hosts, or `is-primary` is wrong. |
//! | human | The command hangs, a service stops or fails without a reason, clients stay held, there is no OK with equal files, or the last alert is no all-clear. |
//! | false-ok | `cluster` says OK, but a service does not work, a standby lacks data, or a power loss that follows at once is not survived. |
//!
//! `tests/run --test soak --run-ignored only --no-capture many_rounds` prints one line per round, and a summary. After
//! a bad round, the logs are kept and the cluster is built again. A round's `stall` is the longest time for which the
//! test itself did not run; if it is a second or more, suspect the machine. Several runs can work side by side.
//!
//! The seed and the round's number fix the command and the faults, but not their exact timing. To replay round 7/31,
//! add `HASTMON_TEST_SEED=7 HASTMON_SOAK_FIRST=31 HASTMON_SOAK_ROUNDS=1` to the other settings of that run.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `HASTMON_TEST_SEED`, `HASTMON_SOAK_FIRST` | the seed (1), and the number of the first round (1) |
//! | `HASTMON_SOAK_ROUNDS`, `HASTMON_SOAK_SECONDS` | no round begins after this many, or after this time (240 s without either) |
//! | `HASTMON_SOAK_COMMANDS`, `HASTMON_SOAK_FAULTS` | the names to choose from, separated by commas (all) |
//! | `HASTMON_SOAK_RECOVERIES` | `all`, or names separated by commas: the rounds play only these sequences, in turn |
//! | `HASTMON_SOAK_TWO_FAULTS` | the percentage of rounds with two faults (25) |
//! | `HASTMON_SOAK_POWER_LOSS` | the percentage of OKs that a power loss follows (20) |
//! | `HASTMON_SOAK_LIMIT` | the seconds within which the cluster must be OK again (60) |
//! | `HASTMON_SOAK_RESOURCES` | some of db, cache, web, wiki, shop and vip, separated by commas (the first three) |
//! | `HASTMON_SOAK_PAIR` | 1 for two hosts without a witness, which vip needs. After an OK and a power loss, the operator orders the takeover. |
//! | `HASTMON_TEST_COPIES` | 3 for three data nodes, instead of two and a witness |
//! | `HASTMON_SOAK_PGBOUNCER` | 0 for clients without PgBouncer and its client hold |
//! | `HASTMON_SOAK_CGROUPS` | 0 for hosts on which hastmon finds no control groups, as in a container |
//! | `HASTMON_SOAK_DROP_POSTGRES` | 1 to give the clients another database, so that `drop-database` drops postgres |
//! | `HASTMON_SOAK_LINE` | one more line for the resources db and shop |
//! | `HASTMON_SOAK_USR` | with shop: the hosts' /usr, for another MariaDB, such as that of `tests/booted/image` |
//! | `HASTMON_TEST_PG_BIN`, `HASTMON_TEST_PROGRAMS` | the directories of PostgreSQL's and hastmon's programs |
//! | `HASTMON_TEST_KEEP` | keeps the logs of good rounds too |

#![cfg(test)]
#![cfg(target_os = "linux")]

mod commands;
mod heavy_work;
mod judge;
mod memory;
mod operator;
mod recoveries;
mod round;
mod sabotage;
mod situations;
mod sweep;
mod transfers;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::report::{Report, summary};
use hastmon_harness::cluster::settings::{Limits, Settings, variable};
use hastmon_harness::waiting::now;
use round::Round;

/// A long run goes on after a round that could not be played, but ends after this many.
const MAX_UNPLAYED: usize = 3;

fn play(cluster: &Cluster, round: &Round) -> Report {
    let report = round.play(cluster);
    println!("{report}");
    if report.is_bad() {
        cluster.keep_evidence();
    }
    report
}

#[test]
fn a_few_rounds() {
    let settings = Settings { two_faults_percent: 0, limits: Limits::PATIENT, ..Settings::from_environment() };
    let Some(cluster) = Cluster::start(&settings) else { return };
    let rounds = [("switchover", "power", 0), ("restart", "slow-starts-cut", 0), ("apply", "kill-daemon", 100)];
    for ((command, fault, power_loss_percent), number) in rounds.into_iter().zip(1..) {
        let only = Settings { commands: command.into(), faults: fault.into(), power_loss_percent, ..settings.clone() };
        assert!(!play(&cluster, &Round::draw(&only, number)).is_bad());
    }
}

#[test]
#[ignore = "belongs to the long tier"]
fn many_rounds() {
    if hastmon_harness::hosts::are_skipped() {
        return;
    }
    let settings = Settings { has_alerts: true, ..Settings::from_environment() };
    let rounds: Option<usize> = variable("HASTMON_SOAK_ROUNDS");
    let seconds = variable("HASTMON_SOAK_SECONDS").or(rounds.is_none().then_some(240));
    let end = seconds.map(|seconds| now() + Duration::from_secs(seconds));
    let (mut reports, mut unplayed, mut kept) = (Vec::new(), Vec::new(), None);
    for number in (variable("HASTMON_SOAK_FIRST").unwrap_or(1)..).take(rounds.unwrap_or(usize::MAX)) {
        if end.is_some_and(|end| now() > end) || unplayed.len() == MAX_UNPLAYED {
            break;
        }
        let round = Round::draw(&settings, number);
        let played = catch_unwind(AssertUnwindSafe(|| {
            let cluster = kept.take().or_else(|| Cluster::start(&settings)).unwrap();
            let report = play(&cluster, &round);
            kept = (!report.is_bad()).then_some(cluster);
            reports.push(report);
        }));
        if played.is_err() {
            println!("{}/{number} BAD: the round could not be played", settings.seed);
            unplayed.push(number);
        }
    }
    drop(kept);
    println!("seed {}: {}", settings.seed, summary(&reports));
    assert!(unplayed.is_empty(), "rounds {unplayed:?} could not be played");
    assert!(!reports.iter().any(Report::is_bad), "some rounds were bad");
}
