//! The resource stack: a Compose stack on a mock engine.

use crate::cluster::machine::Machine;

pub const LINES: &str = "compose /var/lib/stack";
pub const PORT: u16 = 8082;

pub fn mount(_member: &Machine) {}

pub fn install(_node: &Machine) {}
