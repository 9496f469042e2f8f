//! System tests with real daemons, sockets and a real resource. They form one program so that they run in parallel,
//! because most of them spend their time waiting. `cargo test -p hastmon --test system hooks::` runs one module.

#[cfg(test)]
mod adoption;
#[cfg(test)]
mod agents;
#[cfg(test)]
mod alerts;
#[cfg(test)]
mod check;
#[cfg(test)]
mod clients;
#[cfg(test)]
mod command_line;
#[cfg(test)]
mod container;
#[cfg(test)]
mod docs;
#[cfg(test)]
mod drill;
#[cfg(test)]
mod examples;
#[cfg(test)]
mod existing;
mod failover;
#[cfg(test)]
mod former_hosts;
#[cfg(test)]
mod hardware_watchdog;
#[cfg(test)]
mod harness;
#[cfg(test)]
mod health;
#[cfg(test)]
mod history;
#[cfg(test)]
mod hooks;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod hosts;
#[cfg(test)]
mod http;
#[cfg(test)]
mod known_faults;
#[cfg(test)]
mod lease;
#[cfg(test)]
mod legacy;
#[cfg(test)]
mod machine;
#[cfg(test)]
mod metrics;
#[cfg(test)]
mod names;
#[cfg(test)]
mod networks;
#[cfg(test)]
mod node_lines;
#[cfg(test)]
mod notify;
#[cfg(test)]
mod one_resource;
#[cfg(test)]
mod operator;
#[cfg(test)]
mod parts;
#[cfg(test)]
mod processes;
#[cfg(test)]
mod programs;
#[cfg(test)]
mod realtime;
#[cfg(test)]
mod released;
#[cfg(test)]
mod reload;
#[cfg(test)]
mod replicating_scripts;
#[cfg(test)]
mod report;
#[cfg(test)]
mod restart;
#[cfg(test)]
mod roles;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod service;
#[cfg(test)]
mod shutdown;
#[cfg(test)]
mod start_queue;
#[cfg(test)]
mod watch;
#[cfg(test)]
mod workers;
