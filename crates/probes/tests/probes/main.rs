//! Probes against listeners, programs and interfaces that the tests create.
#![cfg(test)]

mod command;
mod helper;
mod http;
#[cfg(target_os = "linux")]
mod linux;
mod support;
#[cfg(feature = "https")]
mod tls;
