//! Runs health probes and reports the outcome of each attempt. The caller counts failures and reacts to them.
//!
//! - `serve`: the helper process and its schedule
//! - `runner`: one probe's state between attempts; `deadline`: timeouts that allow for our own delays
//! - `http`, `tls`, `tcp`, `ping`, `command`: the portable probes
//! - `linux`: links, processes and units, watched by events; `polled`: the same for other systems
//! - `context`: bounded threads for blocking calls, and name lookups

mod command;
mod context;
mod deadline;
mod http;
#[cfg(target_os = "linux")]
mod linux;
mod outcome;
mod ping;
// Also compiled for the tests on Linux, which check its types and parsers.
#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(target_os = "linux", allow(dead_code))]
mod polled;
mod probe;
mod response;
mod runner;
mod serve;
mod tcp;
#[cfg(feature = "https")]
mod tls;
mod validate;

pub use outcome::Outcome;
pub use probe::{Http, Probe, Target};
pub use runner::run_once;
pub use serve::{Report, Request, serve};
pub use validate::validate;
