//! A deterministic simulator that runs whole clusters on one virtual clock.
//!
//! Each node has a real [`Daemon`](hastmon_core::node::Daemon) and real
//! [`Worker`](hastmon_core::worker::Worker)s. The TCP-like network, the disks, the scripts and the faults are
//! simulated. All randomness comes from one seed, so a run can be replayed.
//!
//! - [`cluster`]: describes a cluster and builds a [`world::World`] from it.
//! - [`world`]: the event loop, and the effect of faults on processes. [`kernel::faults`] lists the faults.
//! - `random_faults`, `state_loss`, `restarts`, `probe_faults`: random fault plans for the lease.
//!   `legacy_fault_plans`: the same for protocol 0, in tests.
//! - [`daemon_process`], `worker_startup`, [`worker_process`]: the processes around the state machines, as in the real
//!   program.
//! - [`kernel`]: the environment of the processes: hosts, disks, scripts and the network.
//! - `lease_runs`: many random runs with the lease. `legacy_runs`: the same with protocol 0, in tests.
//!   `rule_scenarios`: scripted scenarios for single rules. `probe_runs`: the guarantees of health probes.
//! - [`kernel::store`], `replicated_runs`, `in_sync_scenarios`: a replicated database, which must lose no write.
//!   `only_copy_scenarios`: the rules by which its only in-sync copy serves without a quorum.
//!   `operator`, `gate_scenarios`: the actions that could destroy its data.
//! - `recoveries`: an operator's recovery steps, which must lose only the writes that an order has named.
//! - `fair_runs`, `maintenance`, `second_faults`: everyday operations, which must cause no unnecessary interruption.
//! - `operations`: random stops, drains and applies, and their guarantees. [`ctl`] runs the real machines of these commands.
//! - `proxy_runs`: proxies that hold clients, which must be released in time.
//! - `slow_starts`: hosts on which programs begin late. [`extras`] lists the optional additions to a run.
//! - [`kernel::exclusion`]: checks that a resource never runs on two hosts.
//! - `event_queue`, [`rng`], [`trace`]: time, randomness and the trace log.

#[cfg(test)]
mod assumed_vote_tests;
mod cluster;
mod ctl;
mod daemon_process;
mod event_queue;
mod extras;
mod failed_stop_runs;
mod fair_runs;
#[cfg(any(test, feature = "mutations"))]
mod gate_scenarios;
#[cfg(any(test, feature = "mutations"))]
mod in_sync_scenarios;
mod kernel;
mod lease_runs;
#[cfg(test)]
mod legacy_fault_plans;
#[cfg(test)]
mod legacy_runs;
mod maintenance;
#[cfg(any(test, feature = "mutations"))]
mod only_copy_scenarios;
mod operations;
mod operator;
mod probe_faults;
mod probe_runs;
mod process;
mod proxy_runs;
mod random_faults;
mod recoveries;
mod replicated_runs;
mod restarts;
mod rng;
#[cfg(any(test, feature = "mutations"))]
mod rule_scenarios;
mod second_faults;
mod slow_starts;
mod state_loss;
mod trace;
mod worker_process;
mod worker_startup;
mod world;

#[cfg(test)]
mod blackout_tests;
#[cfg(test)]
mod directory_tests;
#[cfg(test)]
mod failed_stop_tests;
#[cfg(test)]
mod failover_tests;
#[cfg(test)]
mod fence_tests;
#[cfg(test)]
mod forced_tests;
#[cfg(test)]
mod lease_tests;
#[cfg(test)]
mod legacy_tests;
#[cfg(test)]
mod maintenance_tests;
#[cfg(test)]
mod node_line_tests;
#[cfg(test)]
mod only_copy_tests;
#[cfg(test)]
mod pair_tests;
#[cfg(test)]
mod probe_tests;
#[cfg(test)]
mod reconnect_tests;
#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod route_tests;
#[cfg(test)]
mod state_loss_tests;

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::num::NonZero;
use std::process::ExitCode;
use std::thread::available_parallelism;

use extras::Extra;
use kernel::faults::FaultMode;
use lease_runs::Options;

const USAGE: &str = "\
usage: hastmon-simulator [--hours N] [--seed S] [--threads N] [--fair | --beyond] [--replicated] [--mixed]
                         [--operations] [--slow-starts] [--unloadable] [--proxy] [--recoveries] [--pair] [--resources N] [--trace]
  --hours N      simulate N cluster hours (default: 10)
  --seed S       use the seeds S, S + 1, ... for the runs (default: random)
  --threads N    execute N runs in parallel (default: one per processor)
  --fair         simulate maintenance and everyday faults, and check the manual's limits on downtime
  --beyond       add faults outside the lease's guarantee; two primaries are counted but are not a failure
  --replicated   simulate one database with writing clients, and check that no acknowledged write is lost;
                 with --fair, check the limits on downtime and on waiting writes instead
  --mixed        use only the seeds that combine fencing with wrong configurations (one in 28)
  --operations   add stop, start, restart, drain, undrain and apply; with --replicated also renames, rollbacks,
                 rebuilds and first starts over existing copies; with --fair only drain and apply
  --slow-starts  add hosts on which programs begin late; an overlap must be within that delay, and be reported
  --unloadable   with --replicated, add copies that cannot be loaded after a power loss
  --proxy        add a proxy that holds the clients during planned moves, and check that it is released in time
  --recoveries   with --replicated, let an operator stop, take over, take that back, and restore or replace hosts;
                 check that only an order loses writes, and that the advice of explain brings the service back
  --pair         without --fair, begin with two hosts that have no fencing and primary_needs_peer off
  --resources N  give each cluster N resources (default: one, but two or three in a tenth of the runs)
  --trace        execute only the run with seed S, and print its events
  --mutation R   disable the rule R and expect two primaries or a lost write, then enable it and expect none;
                 R+S: both together; R,S: one after the other; all: each in turn (needs --features mutations)
--operations, --slow-starts, --unloadable, --proxy and --recoveries set high bits of the seeds, so a seed alone replays them.";

fn main() -> ExitCode {
    match parse_args(std::env::args().skip(1)) {
        Ok(options) => lease_runs::run(&options),
        Err(why) => {
            eprintln!("{why}\n{USAGE}");
            ExitCode::from(64)
        }
    }
}

fn parse_args(mut args: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options {
        hours: 10.0,
        seed: RandomState::new().hash_one("seed") >> 32,
        threads: available_parallelism().map_or(1, NonZero::get),
        mode: FaultMode::Covered,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    let (mut seed_bits, mut is_replicated) = (0, false);
    while let Some(arg) = args.next() {
        let mut number = || -> Result<String, String> { args.next().ok_or(format!("{arg} needs a value")) };
        let wrong = |value: String| format!("{arg} {value}: not a number");
        match arg.as_str() {
            "--hours" => options.hours = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--seed" => options.seed = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--threads" => options.threads = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--resources" => options.resources = Some(number().and_then(|n| n.parse().map_err(|_| wrong(n)))?),
            "--mutation" => options.mutation = Some(number()?),
            "--fair" => options.mode = FaultMode::Fair,
            "--beyond" => options.mode = FaultMode::Beyond,
            "--replicated" => is_replicated = true,
            "--operations" => seed_bits |= Extra::Operations.bit(),
            "--slow-starts" => seed_bits |= Extra::SlowStarts.bit(),
            "--unloadable" => seed_bits |= Extra::Unloadable.bit(),
            "--proxy" => seed_bits |= Extra::Proxy.bit(),
            "--recoveries" => seed_bits |= Extra::Recoveries.bit(),
            "--pair" => seed_bits |= Extra::Pair.bit(),
            "--mixed" => options.only_mixed = true,
            "--trace" => options.trace = true,
            _ => return Err(format!("{arg}: unknown option")),
        }
    }
    match options.mode {
        _ if !is_replicated => {}
        FaultMode::Fair => seed_bits |= Extra::FairDatabase.bit(),
        FaultMode::Beyond => return Err("--beyond cannot be combined with --replicated".to_string()),
        FaultMode::Covered | FaultMode::Replicated => options.mode = FaultMode::Replicated,
    }
    if Extra::Unloadable.is_in(seed_bits) && options.mode != FaultMode::Replicated {
        return Err("--unloadable needs --replicated, without --fair".to_string());
    }
    if (Extra::SlowStarts.is_in(seed_bits) || Extra::Proxy.is_in(seed_bits)) && options.mode == FaultMode::Fair {
        return Err("--slow-starts and --proxy cannot be combined with --fair".to_string());
    }
    if Extra::Recoveries.is_in(seed_bits)
        && (options.mode != FaultMode::Replicated || seed_bits & !Extra::Pair.bit() != Extra::Recoveries.bit())
    {
        return Err("--recoveries needs --replicated, and no other addition than --pair".to_string());
    }
    if is_replicated && options.resources.is_some() {
        return Err("--replicated simulates one resource; omit --resources".to_string());
    }
    options.seed |= seed_bits;
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(arguments: &str) -> bool {
        let arguments = ["--seed", "0"].into_iter().chain(arguments.split(' ')).map(String::from);
        lease_runs::run(&parse_args(arguments).unwrap()) == ExitCode::SUCCESS
    }

    #[test]
    fn databases_keep_their_writes_among_faults_and_commands() {
        assert!(passes("--hours 3 --replicated --operations"));
    }

    #[test]
    #[cfg(feature = "mutations")]
    fn disabled_rules_are_detected() {
        // A rule is disabled for the whole process, so no other test may run in it.
        const IS_ALONE: &str = "HASTMON_TEST_IS_ALONE";
        if std::env::var_os(IS_ALONE).is_none() {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            child.args(["--exact", "tests::disabled_rules_are_detected"]).env(IS_ALONE, "1");
            let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
            assert!(output.contains("ok. 1 passed"), "{output}");
            return;
        }
        assert!(passes("--mutation FinishKill,Retired,Ancestry,Spare,LeftSet,Contained,SameDatabase,Origin,Covered"));
        assert!(passes("--mutation Lossless,Room,UnpinnedHold,LostPin,OwnFloor,Provisional,Takeover"));
        assert!(passes("--mutation Superseded,Dismissed,DepartingVote,LastWrites"));
        assert!(passes("--mutation MakeWay,KillAtEnd,NewTerms,KeepVotes,PendingVoters,VotersRecorded,EpochsOfSteps"));
        assert!(passes("--mutation OnlyMembers,CopyIds,Floor,LostSet,FirstCommit,CommitRemoval,CatchUp,HeardPeer"));
    }
}
