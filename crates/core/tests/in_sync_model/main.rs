//! An exhaustive search of small clusters for the promotion of a copy that lacks an acknowledged write. [`world`] defines
//! what can happen, and [`pair`] searches two hosts.
//! `docs/internals/in-sync.md` has the rules, and the command for the larger searches.

#![cfg(test)]

mod pair;
mod world;

use stateright::{Checker as _, HasDiscoveries, Model as _};
use world::{Budget, FAILS_OVER, Flaw, NOTHING_LOST, Scenario};

const FEW: Budget = Budget { elections: 1, proposals: 2, lost_records: 0, lost_data: 0, daemon_restarts: 0, fences: 0 };

/// Two data nodes and a witness. Elections are interrupted, and winners fail to promote.
const WITNESS: Scenario = Scenario {
    voters: &[&[0, 1, 2]],
    data_nodes: 2,
    is_new: false,
    budget: Budget { elections: 2, ..FEW },
    flaw: None,
};
const THREE_COPIES: Scenario = Scenario { data_nodes: 3, budget: FEW, ..WITNESS };
const LOST_DISKS: Scenario =
    Scenario { budget: Budget { lost_records: 1, lost_data: 1, daemon_restarts: 1, ..FEW }, ..WITNESS };
const FIRST_START: Scenario =
    Scenario { is_new: true, budget: Budget { lost_records: 1, ..WITNESS.budget }, ..WITNESS };
const TWO_HOSTS: Scenario = Scenario { voters: &[&[0, 1]], budget: Budget { fences: 2, ..WITNESS.budget }, ..WITNESS };
/// The witness is replaced in two steps.
const NEW_WITNESS: Scenario =
    Scenario { voters: &[&[0, 1, 2], &[0, 1, 2, 3], &[0, 1, 3]], budget: Budget { proposals: 1, ..FEW }, ..WITNESS };
const ALL: [Scenario; 6] = [WITNESS, THREE_COPIES, LOST_DISKS, FIRST_START, TWO_HOSTS, NEW_WITNESS];

fn search(scenario: Scenario) {
    let checker = scenario.checker().spawn_bfs().join();
    println!("{} states: {scenario:?}", checker.unique_state_count());
    checker.assert_no_discovery(NOTHING_LOST);
    checker.assert_any_discovery(FAILS_OVER);
}

fn assert_loses_writes(flaws: &[(Flaw, Scenario)]) {
    for (flaw, scenario) in flaws {
        let checker = Scenario { flaw: Some(*flaw), ..*scenario }.checker().finish_when(HasDiscoveries::AnyFailures);
        let path = checker.spawn_bfs().join().discovery(NOTHING_LOST);
        println!("{flaw:?}: {:?}", path.unwrap_or_else(|| panic!("{flaw:?} loses no write")).into_actions());
    }
}

#[test]
fn no_promoted_copy_lacks_an_acknowledged_write() {
    ALL.into_iter().for_each(search);
}

#[test]
fn each_broken_rule_loses_a_write() {
    assert_loses_writes(&[
        (Flaw::VotersDoNotJudge, WITNESS),
        (Flaw::WritesBeforeCommit, WITNESS),
        (Flaw::AddsWithoutCatchingUp, WITNESS),
        (Flaw::LearnsLostSetFromAnyone, LOST_DISKS),
        (Flaw::KeepsCopyId, LOST_DISKS),
        (Flaw::StepsWithoutTheSet, NEW_WITNESS),
        (Flaw::TrustsAnyContactWithPeer, TWO_HOSTS),
    ]);
}

#[test]
fn the_documented_limits_are_real() {
    assert_loses_writes(&[(Flaw::RestoresRecentBackup, LOST_DISKS), (Flaw::RestoresVoteRecord, LOST_DISKS)]);
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an optimised build"]
    fn no_write_is_lost_with_one_more_election_and_change() {
        for scenario in ALL {
            let Budget { elections, proposals, .. } = scenario.budget;
            search(Scenario {
                budget: Budget { elections: elections + 1, proposals: proposals + 1, ..scenario.budget },
                ..scenario
            });
        }
    }
}
