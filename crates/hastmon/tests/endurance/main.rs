//! Injects random faults into a live cluster of three nodes. It runs for one minute by default, or for any duration:
//!
//! `cargo test -p hastmon --test endurance -- [--minutes M] [--seed S]`
//!
//! Faults follow each other while known and unknown addresses send garbage to every daemon. After each fault the
//! cluster must recover: exactly one node runs the resource, and all nodes know it. The event log is checked for
//! overlaps throughout. At the end, every daemon must have the descriptors, memory and processes that it started with,
//! and must leave nothing behind when it shuts down. The test prints the seed, each fault, the counts and the
//! measurements. A seed reproduces the faults, but not their timing.
//!
//! # Excluded faults
//!
//! The daemons use the lease (protocol 1), so no fault here may cause an overlap. These faults are excluded:
//!
//! - Killing both the daemon and the worker of the primary, but not the resource: no process is left to stop it. The
//!   test does kill each alone, both together with the resource (power loss), and both on the secondary and on the
//!   witness.
//! - Freezing a whole host for longer than its lease: when it wakes, the resource runs until `stop` has finished. See
//!   `system/lease/faults.rs`.
//! - Cutting links, which needs separate hosts. See `system/lease/cuts.rs`.
//! - A `stop` that fails on every attempt: the resource may then still run, which is reported but not prevented. A
//!   `stop` that hangs or fails once is included.
//! - Overlapping faults, such as killing the peer of a frozen daemon. Each fault is over before the next begins.
//! - Killing a worker while its `start` hangs: the `start` survives and may finish after the resource was started
//!   elsewhere. Killing `start` hooks, and killing workers at any other moment, is included.
//!
//! Host-level faults (no memory, no descriptors, a full disk, a clock that is set) have their own tests.

#[cfg(test)]
mod cluster;
#[cfg(test)]
mod faults;
#[cfg(test)]
mod garbage;
#[cfg(test)]
mod measure;

fn main() {
    #[cfg(test)]
    run::main();
}

#[cfg(test)]
mod run {
    use std::time::Duration;

    use crate::cluster::Cluster;
    use crate::faults::FAULTS;
    use crate::garbage::GarbageSender;
    use hastmon_harness::random::Random;
    use hastmon_harness::time::{now_ns, seconds};

    /// The default duration, used in CI.
    const DEFAULT_DURATION: Duration = Duration::from_secs(60);

    struct Arguments {
        span: Duration,
        seed: u64,
    }

    /// Parses the command line. Returns `None` if the test runner only lists the tests or selects a different one.
    fn arguments() -> Option<Arguments> {
        let args: Vec<String> = std::env::args().skip(1).collect();
        if args.iter().any(|arg| arg == "--list") {
            if !args.iter().any(|arg| arg == "--ignored") {
                println!("endurance: test");
            }
            return None;
        }
        let is_filter = |arg: &&String| !arg.starts_with('-');
        if args.first().filter(is_filter).is_some_and(|filter| !"endurance".contains(filter.as_str())) {
            return None;
        }
        let value = |name: &str| -> Option<f64> {
            let at = args.iter().position(|arg| arg == name)?;
            Some(args.get(at + 1)?.parse().unwrap_or_else(|_| panic!("{name} needs a number")))
        };
        let span = value("--minutes").map_or(DEFAULT_DURATION, |minutes| Duration::from_secs_f64(minutes * 60.0));
        let seed = args.iter().position(|arg| arg == "--seed").and_then(|at| args.get(at + 1));
        let seed = seed.cloned().or_else(|| std::env::var("HASTMON_TEST_SEED").ok());
        let seed = seed.map_or_else(|| now_ns() % 1_000_000, |seed| seed.parse().expect("--seed needs a whole number"));
        Some(Arguments { span, seed })
    }

    pub(crate) fn main() {
        let Some(Arguments { span, seed }) = arguments() else { return };
        println!("endurance: {span:?}, seed {seed}");
        let mut cluster = Cluster::start(Random::new(seed));
        let garbage = GarbageSender::start(cluster.lab(), Random::new(seed ^ 1));
        let start = now_ns();
        // Run each kind of fault once in random order, then choose at random.
        let mut due = cluster.random.shuffled(FAULTS.len());
        while u128::from(now_ns() - start) < span.as_nanos() {
            let next = due.pop().unwrap_or_else(|| cluster.random.below(FAULTS.len()));
            let (name, fault) = FAULTS[next];
            cluster.count_fault(name);
            fault(&mut cluster);
            cluster.settle();
        }
        let sent = garbage.stop();
        let took = seconds(now_ns() - start);
        cluster.check_no_leaks();
        cluster.check_clean_shutdown();
        println!("\n{took:.0} s, seed {seed}: {} faults, {sent} connections with garbage", cluster.total());
        for (name, count) in cluster.counts() {
            println!("{count:>6}  {name}");
        }
        println!("never two at once, nothing left");
    }
}
