//! A MariaDB server with semi-synchronous replication. Each server process starts read-only with a new server ID, and is
//! promoted at most once. A demotion ends the process.
//!
//! - `plugin`, `hooks`: the interface to the rest of hastmon; promotion and demotion
//! - `replica`, `observe`, `decide`: one step of the replica
//! - `launch`, `standby`, `relay`, `clone`: the actions that `decide` chooses
//! - `leader`, `link`, `accounts`: which replica acknowledges commits
//! - `gtid`, `record`, `seal`: the history of a copy
//! - `settings`, `instance`, `client`, `unit`: the server's configuration, process, sessions and systemd unit
//! - `audit`, `risks`, `tables`, `events`, `logs`: server checks, threats to the data, scheduled events and binary logs

mod accounts;
mod audit;
mod client;
mod clone;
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
mod logs;
#[cfg(test)]
mod model_tests;
mod observe;
mod plugin;
mod record;
mod relay;
mod replica;
mod risks;
mod seal;
mod settings;
mod standby;
mod tables;
mod unit;

pub(crate) use plugin::MariadbPlugin;
