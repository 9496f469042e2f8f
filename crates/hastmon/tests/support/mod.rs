//! Shared support for tests with real daemons: a lab of nodes with a resource that logs every hook run.
//!
//! - `plan`: the description of a lab
//! - `command`, `status`: running commands, and parsing the output of `hastmonctl status`
//! - `lab`: directories, configuration and daemons, and queries about them
//! - `hosts`: nodes as separate hosts (network namespaces), whose links can be cut
//! - `events`: the resource's event log, and the check that it never ran on two nodes at once
//! - `peer`: an independent implementation of protocol 0 that acts as a legacy node
//! - `terminal`, `picture`: a pseudo-terminal that a test can read and type on, and its rendering as SVG
//! - `web`: nginx on separate hosts, with a floating address and a client
//! - `webhook`: a receiver of alerts
//! - `replicated`, `redis`: a replicated resource with a writing client; real Redis servers for it
//! - `released`: the programs of earlier releases, and the orders that an upgrade must keep
//! - `tls_recipe`: the commands of docs/encryption.md
//! - `process`, `time`: `/proc`, the clock and waiting
//!
//! These modules use none of the daemon's code, so that a bug there is not repeated here.

pub(crate) mod command;
pub(crate) mod events;
pub(crate) mod hosts;
pub(crate) mod lab;
pub(crate) mod peer;
pub(crate) mod picture;
pub(crate) mod plan;
pub(crate) mod process;
pub(crate) mod recorded;
pub(crate) mod redis;
pub(crate) mod released;
pub(crate) mod replicated;
pub(crate) mod status;
pub(crate) mod terminal;
pub(crate) mod time;
pub(crate) mod tls_recipe;
pub(crate) mod web;
pub(crate) mod webhook;
