//! Replicates the trees of one resource.
//!
//! Each node has an *index* of its files, with a *version* for each. The *writer*, which is the node that was primary
//! last, gives a new version to each file that changes. A standby holds one *moment* of the writer's trees: what a power
//! loss at that time could have left. It asks for the next moment, stages the changed blocks outside the trees, and
//! installs all of them through a redo record. Standbys pull, so an old primary cannot send anything.
//!
//! | Subject | Files |
//! |---|---|
//! | Decisions, without I/O | `decide`, `index`, `key`, `send/pace` |
//! | The thread that carries them out | `handle`, `driver`, `join`, `shared` |
//! | Access that cannot leave a tree | `dir`, `roots`, `content`, `blocks`, `meta` |
//! | Finding and recording changes | `notify`, `scan`, `store`, `log`, `sqlite` |
//! | The writer finds a moment | `serve`, `send`, `pause` |
//! | The standby receives it | `upstream`, `follow`, `packaged`, `stage`, `staged` |
//! | The standby installs it | `change`, `aside`, `redo`, `install`, `side` |
//! | Between nodes | `wire`, `trouble`, `compare`, `recover` |
//! | With a node that runs 0014a6ba | `per_file` |

mod aside;
mod blocks;
mod change;
mod compare;
mod content;
mod decide;
mod dir;
mod driver;
mod follow;
#[cfg(test)]
mod golden_tests;
mod handle;
mod index;
mod install;
mod join;
mod key;
mod log;
mod meta;
mod notify;
mod packaged;
mod pause;
mod per_file;
mod recover;
mod redo;
mod roots;
mod scan;
mod send;
mod serve;
mod shared;
mod side;
mod sqlite;
mod stage;
mod staged;
mod store;
mod trouble;
mod upstream;
mod wire;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

pub(super) use self::handle::start;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn time_of_day() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// An identifier. It is no secret, so the clock will do if the kernel has no random numbers.
fn random() -> u64 {
    getrandom::u64().unwrap_or_else(|_| index::mix(&[time_of_day().as_secs(), time_of_day().subsec_nanos().into()]))
}
