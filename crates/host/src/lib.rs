//! The I/O that the daemon and hastmonctl share: the operating system, connections, configuration and state files,
//! scripts, and requests to other nodes.

pub mod alert;
pub mod cli;
pub mod client_proxy;
pub mod cluster;
pub mod config_file;
pub mod helper;
pub mod history;
pub mod net;
pub mod os;
pub mod route;
pub mod script;
pub mod store;

use hastmon_core::config::{Part, ReplicatedKind};
use hastmon_part::store::plugin::Plugin;

/// The engine of a built-in replicated part; `None` for any other part. This is the only list of the engines.
pub fn plugin_of(part: &Part) -> Option<Box<dyn Plugin + '_>> {
    let Part::Replicated { kind, path, options } = part else { return None };
    Some(match kind {
        ReplicatedKind::Directory => Box::new(hastmon_directory::DirectoryPlugin { path, options }),
        ReplicatedKind::Drbd => Box::new(hastmon_drbd::DrbdPlugin { path, options }),
        ReplicatedKind::Mariadb => Box::new(hastmon_mariadb::MariadbPlugin { path, options }),
        ReplicatedKind::Postgresql => Box::new(hastmon_postgresql::PostgresqlPlugin { path, options }),
        ReplicatedKind::Redis => Box::new(hastmon_redis::RedisPlugin { path, options }),
    })
}
