//! PostgreSQL with real daemons, servers and clients, beyond the contract. Needs root and loop devices.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `HASTMON_TEST_BUSY_MINUTES`, `HASTMON_TEST_RATE` | how long `busy_disk` runs (30), and its transactions per second (no limit) |
//! | `HASTMON_TEST_SEED` | the seed of all random choices |
//! | `HASTMON_TEST_PG_BIN`, `HASTMON_TEST_PROGRAMS` | the directories of PostgreSQL's and hastmon's programs |
//! | `HASTMON_TEST_KEEP` | keeps the logs of a test that passes |

#![cfg(test)]
#![cfg(target_os = "linux")]

mod client_hold;
mod cost;
mod defaults;
mod directory;
mod disks;
mod documented_clients;
mod from_patroni;
mod haproxy;
mod hazards;
mod interruptions;
mod kept_copies;
mod lost_rows;
mod mistakes;
mod outages;
mod pair;
mod production;
mod readiness;
mod recovery;
mod released;
mod servers;
mod tasks;
mod tls;
