//! The resource job: a script.

use crate::cluster::machine::Machine;

pub const LINES: &str = "exec /var/lib/job.sh";

pub fn install(_member: &Machine) {}
