//! The I/O that the daemon and hastmonctl share: the operating system, connections, configuration and state files,
//! scripts, and requests to other nodes.

pub mod alert;
pub mod cli;
pub mod client_proxy;
pub mod cluster;
pub mod config_file;
pub mod helper;
pub mod history;
pub mod left_behind;
pub mod net;
pub mod os;
pub mod route;
pub mod script;
pub mod store;
