//! A MariaDB server with semi-synchronous replication. Each server process starts read-only with a new server ID, and is
//! promoted at most once. A demotion ends the process.
//!
//! A *reserve* is a standby that streams while another has the one place in the in-sync set.
//!
//! - `plugin`, `hooks`: the interface to the rest of hastmon; promotion and demotion
//! - `replica`, `observe`, `decide`: one step of the replica
//! - `launch`, `standby`, `relay`, `clone`: the actions that `decide` chooses
//! - `leader`, `link`, `accounts`, `waiting`: which replica acknowledges commits, and commits that have none
//! - `read_only`: accounts that could write on a standby
//! - `proof`, `compare`: whether commits succeed and arrive, and whether changed tables are equal
//! - `gtid`, `record`, `seal`, `log_file`, `log_end`, `client_writes`: the history of a copy
//! - `settings`, `instance`, `client`, `unit`: the server's configuration, process, sessions and systemd unit
//! - `audit`, `risks`, `tables`, `events`, `logs`: server checks, threats to the data, scheduled events and the logs' space

mod accounts;
mod audit;
mod client;
mod client_writes;
mod clone;
mod compare;
mod decide;
mod events;
#[cfg(test)]
mod golden_tests;
mod gtid;
mod hooks;
mod instance;
mod launch;
mod leader;
mod link;
mod log_end;
mod log_file;
mod logs;
#[cfg(test)]
mod model_tests;
mod observe;
mod plugin;
mod proof;
mod read_only;
mod record;
mod relay;
mod replica;
mod risks;
mod seal;
mod settings;
mod standby;
mod tables;
mod unit;
mod waiting;

pub use plugin::MariadbPlugin;
