//! The tests that play rounds. main.rs lists their settings.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use crate::round::Round;
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::report::{Report, summary};
use hastmon_harness::cluster::settings::{Limits, Settings, variable};
use hastmon_harness::waiting::now;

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

/// Plays as many rounds as the variables say. `start` builds the cluster, at first and after each bad round.
pub(crate) fn play_many(settings: &Settings, start: fn(&Settings) -> Option<Cluster>) {
    if hastmon_harness::hosts::are_skipped() {
        return;
    }
    let rounds: Option<usize> = variable("HASTMON_SOAK_ROUNDS");
    let seconds = variable("HASTMON_SOAK_SECONDS").or(rounds.is_none().then_some(240));
    let end = seconds.map(|seconds| now() + Duration::from_secs(seconds));
    let (mut reports, mut unplayed, mut kept) = (Vec::new(), Vec::new(), None);
    for number in (variable("HASTMON_SOAK_FIRST").unwrap_or(1)..).take(rounds.unwrap_or(usize::MAX)) {
        if end.is_some_and(|end| now() > end) || unplayed.len() == MAX_UNPLAYED {
            break;
        }
        let round = Round::draw(settings, number);
        let played = catch_unwind(AssertUnwindSafe(|| {
            let cluster = kept.take().or_else(|| start(settings)).unwrap();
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

mod slow {
    use hastmon_harness::cluster::machine::{DatabaseDisk, PROGRAMS};
    use hastmon_harness::programs;

    use super::*;

    const PAIR: &[&str] = &["a", "b"];
    const CONTINUES: &str = "primary_needs_peer off";

    /// Plays each of the recovery sequences once. `rule` is the line that decides how two hosts fail over.
    fn recover(settings: Settings, rule: &str, names: &str) {
        let Some(mut cluster) = Cluster::create(&settings) else { return };
        cluster.edit_config(|text| text.replace(CONTINUES, rule));
        // hastmon must keep answering when the disk with its copy of the programs fails.
        let mount = format!("mount --bind -o ro '{}' {PROGRAMS}", programs::directory().display());
        cluster.site.nodes().for_each(|node| _ = node.shell(&mount));
        cluster.launch();
        for name in names.split(',') {
            let only = Settings { recoveries: name.into(), ..settings.clone() };
            assert!(!play(&cluster, &Round::draw(&only, 1)).is_bad());
        }
    }

    #[test]
    fn postgresql_primary_commits_without_a_standby_whose_disk_is_sick() {
        recover(Settings::new(PAIR, &["db"]), CONTINUES, "standby-disk-fails,standby-disk-hangs,standby-disk-full");
    }

    #[test]
    fn postgresql_standby_replaces_a_primary_whose_disk_is_sick() {
        recover(Settings::new(PAIR, &["db"]), CONTINUES, "primary-disk-fails,primary-disk-hangs,primary-disk-full");
    }

    #[test]
    fn fenced_pair_outlasts_a_sick_disk_without_fencing() {
        recover(Settings::new(PAIR, &["db"]), "fence /bin/false", "standby-disk-fails,primary-disk-hangs");
    }

    #[test]
    fn mariadb_primary_commits_without_a_standby_whose_disk_is_sick() {
        recover(Settings::new(PAIR, &["shop"]), CONTINUES, "standby-disk-fails,standby-disk-hangs,standby-disk-full");
    }

    #[test]
    fn mariadb_standby_replaces_a_primary_whose_disk_is_sick() {
        recover(Settings::new(PAIR, &["shop"]), CONTINUES, "primary-disk-fails,primary-disk-hangs,primary-disk-full");
    }

    #[test]
    fn pair_outlasts_a_sick_disk_that_has_only_the_data() {
        let settings = Settings { database_disk: Some(DatabaseDisk::Small), ..Settings::new(PAIR, &["db"]) };
        recover(settings, CONTINUES, "standby-disk-fails,primary-disk-hangs");
    }

    #[test]
    fn first_printed_command_leads_a_pair_back_to_ok() {
        recover(Settings::new(PAIR, &["db"]), CONTINUES, "withdrawn-takeover,both-sides,dying-switchover");
    }

    #[test]
    fn restore_is_not_undone_and_a_restored_standby_erases_nothing() {
        recover(Settings::new(&["a", "b", "w"], &["db"]), CONTINUES, "missed-restore,restored-standby");
    }

    #[test]
    fn mariadb_serves_the_copy_that_has_more() {
        recover(Settings::new(PAIR, &["shop"]), CONTINUES, "withdrawn-takeover,restored-standby,early-standby");
    }

    #[test]
    fn old_primary_of_a_pair_keeps_the_rows_that_a_takeover_lacks() {
        recover(Settings::new(PAIR, &["db"]), CONTINUES, "stale-takeover");
    }

    #[test]
    fn old_primary_with_a_witness_keeps_the_orders_that_a_takeover_lacks() {
        recover(Settings::new(&["a", "b", "w"], &["shop"]), CONTINUES, "stale-takeover");
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an idle machine"]
    fn many_rounds() {
        play_many(&Settings { has_alerts: true, ..Settings::from_environment() }, Cluster::start);
    }
}
