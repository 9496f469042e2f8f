//! Replicates the trees of one resource.
//!
//! Each node has an *index* of its files, with a *version* for each. The *writer*, which is the node that was primary
//! last, gives a new version to each file that changes. A standby holds one *moment* of the writer's trees: what a power
//! loss at that time could have left. It asks for the next moment, stages the changed blocks outside the trees, and
//! installs all of them through a redo record. Standbys pull, so an old primary cannot send anything.
//!
//! # Terms
//!
//! | Term | Meaning |
//! |---|---|
//! | tree, key | The files of one `directory` line; a file's name in it, which is the same on all nodes |
//! | offset, term | The number of batches of changes that the writers have recorded; the period in which one node was the writer |
//! | record | A copy's own facts, such as its offset and terms. It is saved with the index. |
//! | recording | The running primary gives versions to changes. On any other node, a change is *local*, and is only marked. |
//! | full pass | A scan of all files, which finds the changes that caused no notification |
//! | shape, stamp | A hash of a file's size and time of modification; one that also covers its inode and change time |
//! | feed | The changed names that the primary has not sent to one standby yet |
//! | search, round | The primary's attempt to find a moment; one reading of the changed files within it |
//! | block, run, chunk | The unit that is hashed and compared; consecutive changed blocks; the blocks of one read |
//! | log | A large file that is written in sequence, so that a round need only read its ends |
//! | tracked file, hint | A large file that changes in place; a range of it that the disk has written since it was read |
//! | kept, incident | A file that was moved out of a standby's tree and not removed; the files set aside at one time |
//!
//! # The way of one changed file
//!
//! | Step | Where | After a crash or a power loss of that node |
//! |---|---|---|
//! | 1. The kernel notifies the primary of a write. The index file marks the name as changed. | `notify`, `Store::note_write` | The first scan finds the file by that mark, or by its times. |
//! | 2. The primary examines the file, gives it a new version, raises its own offset, and wakes the standbys. | `Store::examine`, `Store::commit` | The file has a version that no standby has. If a standby is promoted, this node sets the file aside when it returns. |
//! | 3. A standby requests a moment. The primary sends the changed blocks, and repeats that until no file has changed meanwhile. | `follow`, `send` | The standby has installed nothing, and still holds the previous moment. |
//! | 4. The standby writes the blocks to a staging directory, checks the file's digest, and syncs them. | `stage` | The trees are unchanged. The staged files are removed, except large new ones, whose transfer resumes. |
//! | 5. If the old file may exist nowhere else, the standby keeps a link to it or a copy of it. | `aside` | The trees are unchanged. The file may be kept a second time. |
//! | 6. The standby writes the redo record, which lists all steps of the moment, and syncs it. | `change`, `redo` | An incomplete record fails its checksum, and the previous moment stays. A complete one leads to step 7. |
//! | 7. The standby renames the staged file into the tree, or patches the old one in place, and syncs. | `install` | The trees mix two moments, and are not promoted. The next start repeats all steps, without the primary. |
//! | 8. The standby saves the new version and its own new position, and removes the patches. | `change::finish` | Until that is on disk, the next start repeats step 7, which changes nothing more. |
//!
//! A first copy, or a change of too many names, is installed in *pieces* by the same steps. A piece is no moment, so the
//! copy is *partial*, and is not promoted, until a moment has followed.
//!
//! # The files
//!
//! | Subject | Files |
//! |---|---|
//! | Decisions, without I/O | `decide`, `index`, `key`, `send/pace` |
//! | The thread that carries them out | `handle`, `driver`, `join`, `shared` |
//! | Access that cannot leave a tree | `dir`, `roots`, `single`, `content`, `blocks`, `meta` |
//! | Finding and recording changes | `notify`, `scan`, `open_files`, `writers`, `store`, `log`, `sqlite`, `links` |
//! | The writer finds a moment | `serve`, `send`, `pause` |
//! | Reading only the written blocks | `hints`, `held`, `verify` |
//! | The standby receives it | `upstream`, `follow`, `packaged`, `stage`, `staged`, `progress` |
//! | The standby installs it | `change`, `aside`, `redo`, `install`, `side` |
//! | Between nodes | `wire`, `trouble`, `compare`, `recover`, `replace`, `discard`, `deletions` |
//! | Data directories of servers | `databases`, `doublewrite`, `send/relations`, `send/tablespaces`, `whole` |
//! | Stored formats | `migrate` |

mod aside;
mod blocks;
mod change;
mod compare;
mod content;
mod databases;
mod decide;
mod deletions;
mod dir;
mod discard;
mod doublewrite;
mod driver;
mod follow;
#[cfg(test)]
mod golden_tests;
mod handle;
mod held;
mod hints;
mod index;
mod install;
mod join;
mod key;
mod links;
mod log;
mod meta;
mod migrate;
#[cfg(test)]
mod model_tests;
mod notify;
mod open_files;
mod packaged;
mod pause;
mod progress;
mod recover;
mod redo;
mod replace;
mod restore;
mod roots;
mod scan;
mod send;
mod serve;
mod shared;
mod side;
mod single;
mod sqlite;
mod stage;
mod staged;
mod store;
mod trouble;
mod upstream;
mod verify;
mod whole;
mod wire;
mod writers;

use std::time::{Duration, UNIX_EPOCH};

use hastmon_sys::random::identifier as random;
use hastmon_sys::sync::lock;
use rustix::time::{ClockId, clock_gettime};

pub(super) use self::handle::start;

fn time_of_day() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The processor time that this thread has used.
fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
