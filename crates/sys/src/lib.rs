//! The jobs on the operating system that parts, probes and both programs share, each implemented once. Callers bring
//! their own time limits and search orders. This crate knows nothing of hastmon's configuration or cluster.

pub mod account;
pub mod confinement;
#[cfg(target_os = "linux")]
pub mod control_group;
pub mod files;
pub mod host;
pub mod mounts;
#[cfg(target_os = "linux")]
pub mod packages;
pub mod place;
pub mod poll;
pub mod proc;
pub mod proc_stat;
pub mod program;
pub mod random;
pub mod sync;
pub mod systemctl;
