//! The machinery of every part that keeps a copy of the data.

pub mod channel;
pub mod data_disk;
pub mod disk;
pub mod exclude;
pub mod kept;
pub mod lockout;
pub mod plugin;
pub mod replica;
pub mod volume;
