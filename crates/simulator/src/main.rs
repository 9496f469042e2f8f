//! A deterministic simulator: whole clusters on one virtual clock.
//!
//! Each node has a real [`Daemon`](hastmon_core::daemon::Daemon) and its real [`Guardian`](hastmon_core::guardian::Guardian)s; around them are
//! a network that behaves like TCP, disks, scripts that take their time and fail, and faults. Everything that is left to chance comes from one
//! seed, so that a run can be replayed.
//!
//! - [`cluster`]: a configuration, and from it a [`world::World`];
//! - [`world`]: the loop, and what faults do to processes; [`kernel::faults`]: what can go wrong; [`storm`], with [`forgetful`] and [`restarts`]: random
//!   plans of it for the lease, `plans` for protocol 0, in tests;
//! - [`daemon_process`], [`beginner`], [`worker_process`]: the shells around the state machines, as in the program;
//! - [`kernel`]: what is around the processes: hosts, their disks and scripts, the network;
//! - [`proof`]: many random runs with the lease; `campaign`: the same with protocol 0, in tests; `traps`: stories for single rules;
//! - [`routine`], with [`chores`] and [`mishaps`]: ordinary days, on which nothing is interrupted without need;
//! - [`kernel::exclusion`]: where the resource runs, and whether ever twice;
//! - [`agenda`], [`rng`], [`trace`]: time, chance and memory.

mod agenda;
mod beginner;
#[cfg(test)]
mod campaign;
mod chores;
mod cluster;
mod daemon_process;
mod forgetful;
mod kernel;
mod mishaps;
#[cfg(test)]
mod plans;
mod process;
mod proof;
mod restarts;
mod rng;
mod routine;
mod storm;
mod trace;
#[cfg(any(test, feature = "mutations"))]
mod traps;
mod worker_process;
mod world;

#[cfg(test)]
mod fence_tests;
#[cfg(test)]
mod forced_tests;
#[cfg(test)]
mod forgetful_tests;
#[cfg(test)]
mod lease_tests;
#[cfg(test)]
mod legacy_tests;
#[cfg(test)]
mod lines_tests;
#[cfg(test)]
mod maintenance_tests;
#[cfg(test)]
mod notice_tests;
#[cfg(test)]
mod reunion_tests;
#[cfg(test)]
mod succession_tests;

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::num::NonZero;
use std::process::ExitCode;
use std::thread::available_parallelism;

use kernel::faults::Weather;
use proof::Plan;

const USAGE: &str = "\
usage: hastmon-simulator [--hours N] [--seed S] [--threads N] [--fair | --beyond] [--mixed] [--resources N] [--trace]
  --hours N    simulate N cluster hours (10)
  --seed S     the first run has the seed S, the next one S + 1 (a fresh one)
  --threads N  at the same time (one for each processor)
  --fair       maintenance, and one fault at a time: nothing is interrupted for longer than the manual says
  --beyond     with faults that the lease cannot help: two primaries are counted, and no failure
  --mixed      only the seeds with a fence script and wrong files at once (one in 28)
  --resources N  in each storm (one; in a tenth two or three)
  --trace      only the run with the seed S, with all that happens
  --mutation R with the rule R switched off: two primaries must be found, and none with it; R+S: both off; R,S: first R, then S;
               all: each in turn (needs --features mutations)";

fn main() -> ExitCode {
    match plan(std::env::args().skip(1)) {
        Ok(plan) => proof::run(&plan),
        Err(why) => {
            eprintln!("{why}\n{USAGE}");
            ExitCode::from(64)
        }
    }
}

fn plan(mut args: impl Iterator<Item = String>) -> Result<Plan, String> {
    let mut plan = Plan {
        hours: 10.0,
        seed: RandomState::new().hash_one("seed") >> 32,
        threads: available_parallelism().map_or(1, NonZero::get),
        weather: Weather::Rule,
        only_mixed: false,
        trace: false,
        mutation: None,
        resources: None,
    };
    while let Some(arg) = args.next() {
        let mut number = || -> Result<String, String> { args.next().ok_or(format!("{arg} needs a value")) };
        let wrong = |value: String| format!("{arg} {value}: not a number");
        match arg.as_str() {
            "--hours" => plan.hours = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--seed" => plan.seed = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--threads" => plan.threads = number().and_then(|n| n.parse().map_err(|_| wrong(n)))?,
            "--resources" => plan.resources = Some(number().and_then(|n| n.parse().map_err(|_| wrong(n)))?),
            "--mutation" => plan.mutation = Some(number()?),
            "--fair" => plan.weather = Weather::Fair,
            "--beyond" => plan.weather = Weather::Beyond,
            "--mixed" => plan.only_mixed = true,
            "--trace" => plan.trace = true,
            _ => return Err(format!("{arg}: not known")),
        }
    }
    Ok(plan)
}
