//! The machinery of the parts that run a database server.

pub mod audit;
pub mod hazards;
pub mod idle;
pub mod listening;
pub mod marks;
pub mod role_signal;
pub mod tunnel;
pub mod write_counter;
