//! A Redis or Valkey server with asynchronous replication. The server always starts as a replica of nothing. In that
//! state it refuses writes, and no other server can synchronize from it.
//!
//! - `plugin`: the interface to the rest of hastmon
//! - `settings`: the user's configuration, and the lines that hastmon adds
//! - `client`: the server's protocol; `session` keeps one connection
//! - `activity`: whether a silent server is busy or frozen
//! - `instance`: the running server, and the files through which hastmon's processes share it
//! - `access`: how replicas reach the server, and their password
//! - `tls`: whether replication uses TLS, and the primary's port for that
//! - `unit`: keeps the distribution's unit from starting the server
//! - `hooks`: promotes and demotes
//! - `replica`: observes the server, and takes the steps that `decide` chooses
//! - `history`: finds out where the server's data comes from; `lineage` is the result, and `mark` ties it to files
//! - `changes`: which parts of the replication stream have changes of clients
//! - `storage`: the server's data files; `snapshot` reads the header of one
//! - `keep`: saves the data, and sets it aside
//! - `repair`: repairs append-only files that the server rejects; `logs` reads their format
//! - `migrate`: converts stored formats
//! - `eviction`: whether a replica would evict keys that its primary keeps
//! - `audit`: whether the server is ready for the primary's clients

mod access;
mod activity;
mod audit;
mod changes;
mod client;
mod decide;
mod eviction;
mod history;
mod hooks;
mod instance;
mod keep;
mod lineage;
mod logs;
mod mark;
mod migrate;
#[cfg(test)]
mod model_tests;
mod plugin;
mod repair;
mod replica;
mod session;
mod settings;
mod snapshot;
mod storage;
mod tls;
mod unit;

pub use hooks::Redis;
pub use plugin::RedisPlugin;
pub use replica::RedisReplica;
pub use settings::RedisLine;
