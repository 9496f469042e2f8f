//! Replicates the trees of one resource.
//!
//! Each node has an *index* of its files, with a *version* for each. The *writer*, which is the node that was primary
//! last, gives a new version to each file that changes. A standby asks for the changed names, and fetches every file
//! whose version it lacks. It writes the file outside the tree, syncs it, and renames it into place. Its position
//! advances only past changes that are on its disk. Standbys pull, so an old primary cannot send anything.
//!
//! | Subject | Files |
//! |---|---|
//! | Decisions, without I/O | `decide`, `backlog`, `index`, `key` |
//! | The thread that carries them out | `handle`, `driver`, `join` |
//! | Access that cannot leave a tree | `dir`, `roots`, `content`, `meta` |
//! | Finding and recording changes | `notify`, `scan`, `store`, `log` |
//! | The writer's side | `serve`, `source`, `sqlite`, `pause` |
//! | The standby's side | `follow`, `fetch`, `install`, `side` |
//! | Between nodes | `wire`, `rsync`, `compare`, `recover` |

mod backlog;
mod compare;
mod content;
mod decide;
mod dir;
mod driver;
mod fetch;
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
#[cfg(test)]
mod model_tests;
mod notify;
mod pause;
mod recover;
mod roots;
mod rsync;
mod scan;
mod serve;
mod side;
mod source;
mod sqlite;
mod store;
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
