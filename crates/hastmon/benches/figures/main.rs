//! Benchmarks of hastmon's speed and cost, printed as a table for the current build or for several builds side by side.
//! It never fails because of a timing. `bench/run` builds and runs it, and `bench/run --help` lists the options.
//!
//! The clusters are the tests' labs in network namespaces, so root is needed. Each measurement runs in its own process,
//! so that a failure leaves only a gap in the table. `HASTMON_TEST_PROGRAMS` selects the programs, and
//! `HASTMON_TEST_STATE_IN=DIR` the disk for the votes.

fn main() {
    // `cargo test --all-targets` runs benchmarks as well, to see that they can be built.
    #[cfg(test)]
    if std::env::args().any(|word| word == "--bench") {
        run::main();
    }
}

#[cfg(test)]
mod booted;
#[cfg(test)]
mod client_view;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod costs;
#[cfg(test)]
mod directory;
#[cfg(test)]
mod failover;
#[cfg(test)]
mod figure;
#[cfg(test)]
mod health;
#[cfg(test)]
mod idle;
#[cfg(test)]
mod idle_host;
#[cfg(test)]
mod keepalived;
#[cfg(test)]
mod mariadb;
#[cfg(test)]
mod network;
#[cfg(test)]
mod overload;
#[cfg(test)]
mod pair;
#[cfg(test)]
mod postgresql;
#[cfg(test)]
mod programs;
#[cfg(test)]
mod redis;
#[cfg(test)]
mod run;
#[cfg(test)]
mod start;
#[cfg(test)]
mod table;
