//! A Redis or Valkey server with asynchronous replication. The server always starts as a replica of nothing. In that
//! state it refuses writes, and no other server can synchronize from it.
//!
//! - `settings`: the user's configuration, and the lines that hastmon adds
//! - `client`: the server's protocol
//! - `instance`: the running server, and the files through which hastmon's processes share it
//! - `hooks`: promotes and demotes
//! - `replica`: launches the server, follows the primary and reports
//! - `history`: turns replication IDs into comparable positions

mod client;
mod history;
mod hooks;
mod instance;
mod replica;
mod settings;

pub use hooks::Redis;
pub use replica::RedisReplica;
pub use settings::RedisLine;
