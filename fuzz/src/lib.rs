//! The fuzz targets, one function each. A target turns bytes into input that hastmon reads from outside and checks
//! invariants.
//!
//! A panic is a finding. This file is shared by the libFuzzer binaries and by an ordinary test
//! (`crates/core/tests/corpus.rs`) that runs every file of `corpus`. It reads no files and generates no input itself.

mod config;
mod daemon;
mod input;
#[path = "../../crates/core/src/testing/worker.rs"]
mod joined;
mod lease;
#[path = "../../crates/core/src/testing/role_commands.rs"]
#[expect(dead_code, reason = "the tests of the core make more of these calls")]
mod role_commands;
mod wire;
mod worker;
mod workers;

use hastmon_core as machines;

pub use config::config;
pub use daemon::daemon;
pub use wire::{frame, nv, peer, reply, request, session};
pub use worker::worker;

/// A fuzz target: runs one input.
pub type Target = fn(&[u8]);

/// All targets with their names, which are also their directory names in `corpus`.
pub const TARGETS: [(&str, Target); 9] = [
    ("config", config),
    ("nv", nv),
    ("frame", frame),
    ("request", request),
    ("session", session),
    ("reply", reply),
    ("peer", peer),
    ("daemon", daemon),
    ("worker", worker),
];

/// The local node name in the targets `daemon` and `worker`.
const NODE: &str = "a";

/// Loads a fixed configuration text that is known to be valid.
fn load_valid(text: &str) -> hastmon_core::config::Config {
    let node = hastmon_core::config::NodeName::new(NODE).expect("a valid name");
    let outcome = hastmon_core::config::load(text, &node);
    outcome.config.unwrap_or_else(|| panic!("{:?}", outcome.diagnostics))
}
