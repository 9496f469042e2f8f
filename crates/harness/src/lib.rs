//! The harness of the tests and benchmarks that run real daemons. It imports no crate of the product, so that a bug
//! there is not repeated here.
//!
//! There are two rigs:
//!
//! - `lab`, for scripts: light nodes, with a resource that logs every hook. `plan` describes one, `events` checks that
//!   the resource never ran twice, and `web` adds nginx and a floating address.
//! - `cluster`, for data: hosts that boot and lose unsynced data, with real servers, their clients, and the list of
//!   faults.
//!
//! | The rigs share | For |
//! |---|---|
//! | `hosts`, `process`, `slow_starts` | network namespaces whose links can be cut, and their processes |
//! | `time`, `waiting`, `random` | waits that fail the test, waits that return a result, and seeded choices |
//! | `programs`, `released` | the programs under test, and those of the latest release |
//! | `command`, `status`, `terminal`, `picture` | running commands, and reading what they print |
//! | `peer`, `recorded` | an independent implementation of protocol 0, and the traffic of legacy nodes |
//! | `cloud`, `webhook` | mocks of providers, and a receiver of alerts |
//! | `guide` | the examples of a guide |

#![cfg(target_os = "linux")]
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "only tests run this"
)]
#![expect(missing_docs, reason = "only tests use this, and a comment must not just repeat a name")]

pub mod cloud;
pub mod cluster;
pub mod command;
pub mod events;
pub mod guide;
pub mod hosts;
pub mod lab;
pub mod peer;
pub mod picture;
pub mod plan;
pub mod process;
pub mod programs;
pub mod random;
pub mod recorded;
pub mod released;
pub mod slow_starts;
pub mod status;
pub mod terminal;
pub mod time;
pub mod waiting;
pub mod web;
pub mod webhook;
