//! Tests of protocol 0, with daemons that run with `--legacy-peers`. Only these tests, and those of mixed clusters,
//! run without the lease.

mod adoption;
mod failover;
mod hostile;
mod known_faults;
mod processes;
mod protocol;
mod reload;
mod reports;
mod roles;
mod scripts;
mod shutdown;
mod workers;
