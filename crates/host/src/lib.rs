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
use hastmon_directory::DirectoryPlugin;
use hastmon_parts::plugin::Plugin;

/// The implementation of a built-in replicated part; `None` for any other part.
pub fn plugin_of(part: &Part) -> Option<Box<dyn Plugin + '_>> {
    match part {
        Part::Replicated { kind: ReplicatedKind::Directory, path, options } => {
            Some(Box::new(DirectoryPlugin { path, options }))
        }
        _ => hastmon_parts::store_plugin(part),
    }
}
