//! One contract for every kind of data, with real daemons, servers and clients. Needs root and loop devices.
//!
//! Each kind passes the same sequence: write, switch over, kill the server, cut the primary off and reconnect it, cut
//! its power and let it return. After each step:
//!
//! - The primary has every write that was promised.
//! - One node at most has accepted writes at a time.
//! - `cluster` says OK only if a client works.
//!
//! Next, a database server is sabotaged while it keeps running: its writes no longer reach the standby, and then it cannot
//! commit. `cluster` must stop saying OK, unless hastmon repairs the fault.
//!
//! At last, each of the three checks must fail under a sabotage. To add a kind, add it to kinds.rs and give it a test here.
//! `tests/run --test contract --no-capture` prints each step with its time and its lost writes.

#![cfg(test)]
#![cfg(target_os = "linux")]

mod checks;
mod idle {
    mod slow;
}
mod kinds;
mod released;
mod removal;
mod sabotage;
mod scripts;
mod servers;
mod stack {
    mod slow;
}
mod steps;
mod writers;

use checks::Contract;
use kinds::Kind;

const WITH_WITNESS: &[&str] = &["a", "b", "w"];
const TWO_HOSTS: &[&str] = &["a", "b"];

fn fulfil(kind: &'static Kind, members: &'static [&'static str]) {
    let Some(contract) = Contract::start(kind, members, &hastmon_harness::programs::directory()) else { return };
    steps::play(&contract);
    // The servers are examined in the same way without a witness.
    if members == WITH_WITNESS {
        servers::play(&contract);
    }
    sabotage::play(&contract);
}

#[test]
fn postgresql() {
    fulfil(&kinds::POSTGRESQL, WITH_WITNESS);
}

#[test]
fn postgresql_on_two_hosts() {
    fulfil(&kinds::POSTGRESQL, TWO_HOSTS);
}

#[test]
fn mariadb() {
    fulfil(&kinds::MARIADB, WITH_WITNESS);
}

#[test]
fn redis() {
    fulfil(&kinds::REDIS, WITH_WITNESS);
}

#[test]
fn directory_with_sqlite_and_git() {
    fulfil(&kinds::DIRECTORY, WITH_WITNESS);
}

#[test]
fn compose_with_postgresql() {
    fulfil(&kinds::COMPOSE, WITH_WITNESS);
}
