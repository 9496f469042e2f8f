//! Addresses and names that move through a provider. The hosts have no route outside, and no client looks up metadata.
//!
//! `HASTMON_TEST_CLOUD_PYTHON` is a Python with moto and the providers' libraries, for the extended tests.

#![cfg(test)]
#![cfg(target_os = "linux")]

mod cluster;
mod own_clients;
mod providers;
