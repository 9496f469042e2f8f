//! Checks that the formats of the releases are still read and still written. The samples are in
//! `crates/hastmon/tests/golden`.
//!
//! Many formats are derived from Rust names, so a rename can break them without any compiler error. Additions pass
//! these tests. The files of the parts are pinned by the tests of the modules that write them.

mod files;
mod json;
mod wire;
