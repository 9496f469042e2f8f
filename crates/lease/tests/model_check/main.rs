//! An exhaustive search of small clusters for a state with two primaries: three voters, with faults of messages,
//! clocks, disks and power. The search drives the daemon's real voter and claim.
//!
//! `cargo test` searches small state spaces, and `cargo test --release --test model_check -- --ignored --test-threads
//! 1` larger ones. [`world`] defines what can happen, and [`flaws`] lists the broken rules that the search must detect.

#![cfg(test)]

mod flaws;
mod pair;
mod world;

use std::io::Write as _;

use flaws::Flaw;
use stateright::{Checker as _, HasDiscoveries, Model as _};
use world::{Bounds, FAST, LeaseModel, SLOW};

const ONE_PRIMARY: &str = "never two primaries";
const EPOCHS_GROW: &str = "each lease has an epoch above all before it";
const WINS: &str = "a lease is won";

/// The base scenario: two candidates, the first with a slow clock. This is the case with no margin.
const BASE_BOUNDS: Bounds = Bounds {
    is_held: false,
    candidates: 2,
    rounds: 2,
    repeats: 0,
    restarts: 0,
    disk_faults: 0,
    duplicates: 0,
    reloads: 0,
    lost_records: 0,
    horizon: 300,
    speeds: &[[SLOW, FAST, FAST]],
};

const ALL_SPEEDS: &[[u64; 3]] = &[
    [SLOW, FAST, FAST],
    [FAST, SLOW, SLOW],
    [SLOW, SLOW, FAST],
    [FAST, FAST, SLOW],
    [SLOW, FAST, SLOW],
    [FAST, FAST, FAST],
];

/// Prints a line even if the test passes.
fn print_progress(line: &str) {
    writeln!(std::io::stderr(), "{line}").unwrap();
}

fn search(name: &str, bounds: Bounds) {
    let checker = LeaseModel { bounds, flaw: None }.checker().spawn_bfs().join();
    print_progress(&format!("{name}: {} states, depth {}", checker.unique_state_count(), checker.max_depth()));
    let found = checker.discoveries();
    // A voter that has lost its record does not know which epochs it has seen, so epochs are not checked then.
    for rule in [ONE_PRIMARY, EPOCHS_GROW].into_iter().take(if bounds.lost_records > 0 { 1 } else { 2 }) {
        assert!(!found.contains_key(rule), "{name}: not {rule}: {}", found[rule]);
    }
    assert!(found.contains_key(WINS), "{name}: {WINS}: never");
}

#[test]
fn safe_with_delayed_and_lost_messages() {
    search("late messages", BASE_BOUNDS);
}

#[test]
fn safe_when_candidates_release_and_campaign_again() {
    search("many rounds at once", Bounds { rounds: 3, horizon: 0, ..BASE_BOUNDS });
}

#[test]
fn safe_with_restarts_and_failed_writes() {
    search("restarts", Bounds { restarts: 1, disk_faults: 1, horizon: 0, ..BASE_BOUNDS });
}

#[test]
fn safe_with_lost_records() {
    search("lost records", Bounds { lost_records: 1, horizon: 150, ..BASE_BOUNDS });
}

#[test]
fn safe_with_duplicated_messages() {
    search("copies", Bounds { duplicates: 1, horizon: 150, ..BASE_BOUNDS });
}

#[test]
fn safe_when_terms_change_while_the_lease_is_held() {
    search("reloads", Bounds { reloads: 1, horizon: 150, ..BASE_BOUNDS });
}

#[test]
fn safe_with_three_candidates() {
    search("three candidates", Bounds { candidates: 3, horizon: 150, ..BASE_BOUNDS });
}

/// Searches the model with one broken rule, and returns the first property that is violated.
fn find(flaw: Flaw, bounds: Bounds) -> Option<&'static str> {
    let model = LeaseModel { bounds, flaw: Some(flaw) };
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let found = checker.discoveries();
    let found = [ONE_PRIMARY, EPOCHS_GROW].into_iter().find(|name| found.contains_key(name));
    let broken = found.map_or_else(|| "nothing is found".to_owned(), |rule| format!("not: {rule}"));
    print_progress(&format!("{flaw:?}: {broken} after {} states", checker.unique_state_count()));
    found
}

#[test]
fn broken_voter_rules_are_detected() {
    let at_once = Bounds { horizon: 0, ..BASE_BOUNDS };
    assert_eq!(find(Flaw::VotesWhileBound, at_once), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::BindsWithoutDrift, BASE_BOUNDS), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::VotesForOldEpochs, BASE_BOUNDS), Some(EPOCHS_GROW));
    assert_eq!(find(Flaw::ForgetsTheVoteAtRestart, Bounds { restarts: 1, ..at_once }), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::VotesWithoutRecord, Bounds { lost_records: 1, ..at_once }), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::VotesUnwritten, Bounds { restarts: 1, disk_faults: 1, ..at_once }), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::ReleasedByAnybody, Bounds { rounds: 4, ..at_once }), Some(ONE_PRIMARY));
}

#[test]
fn broken_holder_rules_are_detected() {
    let at_once = Bounds { horizon: 0, ..BASE_BOUNDS };
    assert_eq!(find(Flaw::OneVoteWins, at_once), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::CountsFromTheReply, BASE_BOUNDS), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::StopsTooSlowly, BASE_BOUNDS), Some(ONE_PRIMARY));
    assert_eq!(find(Flaw::ReleasesBeforeItHasStopped, Bounds { rounds: 3, ..at_once }), Some(ONE_PRIMARY));
}

mod slow {
    use super::*;

    /// These two rules only speed up recovery and are not needed for safety. A late renewal binds the vote to a node that
    /// no longer counts replies, and a successor is just one candidate among others.
    #[test]
    fn breaking_rules_that_serve_only_speed_does_not_cause_two_primaries() {
        let at_once = Bounds { horizon: 0, rounds: 3, ..BASE_BOUNDS };
        assert_eq!(find(Flaw::RenewsAfterRelease, at_once), None);
        assert_eq!(find(Flaw::IgnoresTheSuccessor, at_once), None);
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn safe_when_a_candidate_repeats_its_request() {
        let repeats = Bounds { repeats: 1, ..BASE_BOUNDS };
        search("repeats", repeats);
        search("repeats and restarts", Bounds { candidates: 1, restarts: 1, disk_faults: 1, horizon: 0, ..repeats });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn safe_with_a_lost_record_at_any_moment() {
        search("a lost record at any moment", Bounds { lost_records: 1, is_held: true, horizon: 450, ..BASE_BOUNDS });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn safe_with_all_clock_speeds() {
        search("all speeds", Bounds { speeds: ALL_SPEEDS, horizon: 450, ..BASE_BOUNDS });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn safe_with_a_restart_at_any_moment() {
        search("a restart at any moment", Bounds { restarts: 1, disk_faults: 1, horizon: 450, ..BASE_BOUNDS });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build and gigabytes of memory"]
    fn safe_with_three_rounds_at_any_moment() {
        search("three rounds at any moment", Bounds { rounds: 3, horizon: 450, ..BASE_BOUNDS });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn safe_with_a_reload_at_any_moment() {
        search("a reload at any moment", Bounds { reloads: 1, horizon: 450, ..BASE_BOUNDS });
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn renewal_of_an_unwritten_vote_is_detected() {
        let bounds = Bounds { is_held: true, restarts: 1, disk_faults: 1, ..BASE_BOUNDS };
        assert_eq!(find(Flaw::RenewsWhatIsNotWritten, bounds), Some(ONE_PRIMARY));
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn late_release_that_frees_a_new_lease_is_detected() {
        let bounds = Bounds { rounds: 4, horizon: 0, ..BASE_BOUNDS };
        assert_eq!(find(Flaw::OldReleaseFreesNewLease, bounds), Some(ONE_PRIMARY));
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn new_terms_without_a_new_epoch_are_detected() {
        assert_eq!(find(Flaw::NewTermsAtOnce, Bounds { reloads: 1, ..BASE_BOUNDS }), Some(ONE_PRIMARY));
    }

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn growing_hold_is_detected() {
        let bounds = Bounds { is_held: true, restarts: 1, reloads: 1, horizon: 450, ..BASE_BOUNDS };
        assert_eq!(find(Flaw::HoldGrows, bounds), Some(ONE_PRIMARY));
    }
}
