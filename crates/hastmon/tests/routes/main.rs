//! Addresses and names that move through a provider. The hosts have no route outside, and no client looks up metadata.
//!
//! `HASTMON_TEST_CLOUD_PYTHON` is a Python with moto and the providers' libraries, for the ignored tests.

#![cfg(test)]
#![cfg(target_os = "linux")]

#[path = "../support"]
#[expect(dead_code, reason = "this test uses a part of the shared support")]
mod support {
    pub(crate) mod cloud;
    pub(crate) mod command;
    pub(crate) mod hosts;
    pub(crate) mod process;
    pub(crate) mod time;
}
#[path = "../postgresql/clients.rs"]
#[expect(dead_code, reason = "this test needs only sessions and the check for lost rows")]
mod clients;
mod cluster;
#[path = "../postgresql/database.rs"]
#[expect(dead_code, reason = "this test needs only one kind of cluster")]
mod database;
mod own_clients;
mod providers;
