//! hastmon's own directory beside the data, `DIR.hastmon`: the names of its entries, and the marks that steer decisions.
//! The names are a stored format, so none may change.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::SystemTime;

/// Added to the name of the data directory, this names the directory of hastmon's own files.
pub(super) const SUFFIX: &str = ".hastmon";

macro_rules! entries {
    ($($(#[$doc:meta])* $entry:ident = $name:literal,)*) => {
        /// A file or subdirectory.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Entry {
            $($(#[$doc])* $entry,)*
        }

        impl Entry {
            #[cfg(all(test, target_os = "linux"))]
            pub(super) const ALL: &[Self] = &[$(Self::$entry),*];

            pub(super) const fn name(self) -> &'static str {
                match self {
                    $(Self::$entry => $name,)*
                }
            }
        }
    };
}

entries! {
    /// The standard input of a server that hastmon has started. It identifies the server's processes.
    ServerInput = "server.input",
    /// Exists from just before a promotion until the next start of the server.
    Promoted = "promoted",
    /// Locked while a promotion keeps the server from accepting connections.
    Promoting = "promoting",
    /// While this file exists, hastmon neither starts nor stops the server.
    Detached = "detached",
    /// While this file exists, a task of `hastmonctl postgresql` keeps the server from being started.
    Hold = "hold",
    /// Exists if the data was last seen on a file system of its own.
    Mounted = "mounted",
    /// The record of a rewind or clone that has not finished. The data is unusable meanwhile.
    Rebuilding = "rebuilding",
    /// The record of a finished rebuild after which the server has not streamed yet.
    Rebuilt = "rebuilt",
    /// The standard input of the rebuild's processes, locked as long as one of them or the job runs.
    RebuildLock = "rebuild.lock",
    /// Exists once `pg_rewind` or `pg_basebackup` has succeeded.
    RebuildDone = "rebuild.done",
    /// The output of the last rebuild.
    RebuildLog = "rebuild.log",
    /// The output of the rebuild before the last one.
    EarlierRebuildLog = "rebuild.log.1",
    /// Holds the node's own files during a rewind.
    Saved = "saved",
    /// Has a link to each location that an unfinished clone may have filled.
    Links = "links",
    /// The data that rewinds and clones have set aside.
    Kept = "kept",
    /// The file that the server starts with. It includes the administrator's file and the next ones.
    MainConfig = "postgresql.conf",
    /// The `pg_setting` lines.
    ClusterConfig = "cluster.conf",
    /// The settings that users' replication slots need.
    SlotsConfig = "slots.conf",
    /// The default of `max_slot_wal_keep_size`, which follows the free space.
    RoomConfig = "room.conf",
    /// The administrator's `listen_addresses` with the cluster's addresses, if it lacks one.
    ListenConfig = "listen.conf",
    /// Overrides a `synchronous_commit` that waits only for the local disk.
    CommitConfig = "commit.conf",
    /// The settings that change at run time.
    ReplicationConfig = "replication.conf",
    /// The password with which the server and the tools log in to the primary.
    Password = "pgpass",
    /// The last value of each limit that came from this node's configuration.
    Limits = "limits",
    /// The checksum of the access rules that the server has rejected, and its error.
    RejectedRules = "pg_hba.rejected",
    /// One line of postgresql.auto.conf, while the server's program checks it.
    SettingTest = "setting.test",
    /// The data directory of a second server, while it tests whether the next start would work.
    StartTest = "start.test",
    /// The server's log, unless it uses Debian's file.
    ServerLog = "server.log",
    /// The server's log before its last rotation.
    EarlierServerLog = "server.log.1",
    /// Lists the slots that come from a primary. The others were created on this standby, and are left alone.
    Slots = "slots",
    /// Why a slot would not survive a failover.
    SlotsProblem = "slots.problem",
    /// The WAL that a former primary has not archived yet.
    Unarchived = "unarchived",
    /// On a standby: the offset from which the primary's archive lacks the WAL.
    UnarchivedFrom = "unarchived.from",
    /// Says that the server sorts text differently from the one that has sorted its indexes.
    Sorting = "sorting",
    /// Locked while WAL is copied to `unarchived`.
    UnarchivedLock = "unarchived.lock",
    /// The file that is being copied to `unarchived`.
    UnarchivedPartial = "unarchived.partial",
    /// The server's `restore_command`. It finds the next two files by their names.
    RestoreWrapper = "restore.sh",
    /// The administrator's `restore_command` as a script, if there is one.
    RestoreCommand = "restore.command",
    /// The time at which the use of the archive was suspended.
    RestoreSuspended = "restore.suspended",
    /// The backup that `hastmonctl postgresql restore` recovers beside the running server.
    Restored = "restore",
    /// The standard input of the programs that a restore or an upgrade runs, by which the next attempt finds them.
    RestoreInput = "restore.input",
    /// The access rules of a server that runs beside the real one.
    PrivateRules = "private_hba.conf",
    /// The PID file of a server that runs beside the real one.
    PrivatePid = "private.pid",
    /// Names the first superuser for `pg_upgrade`, which only a running server can tell.
    UpgradeUser = "upgrade.user",
    /// Names the directory that an unfinished upgrade has created, and may remove again.
    UpgradeTarget = "upgrade.target",
    /// The settings that a detached server keeps.
    DetachConfig = "detach.conf",
}

/// The result of looking for one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Found<T> {
    Absent,
    Present(T),
    /// The entry may or may not exist. The text has its path and the error.
    Unreadable(String),
}

impl<T> Found<T> {
    fn read(side: &Path, entry: Entry, read: impl FnOnce(&Path) -> io::Result<T>) -> Self {
        let path = side.join(entry.name());
        match read(&path) {
            Ok(value) => Self::Present(value),
            Err(error) if error.kind() == ErrorKind::NotFound => Self::Absent,
            Err(error) => Self::Unreadable(format!("cannot read {}: {error}", path.display())),
        }
    }

    /// Whether the entry is known not to exist.
    pub(super) const fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }

    /// Whether the entry is known to exist.
    pub(super) const fn is_present(&self) -> bool {
        matches!(self, Self::Present(_))
    }

    /// The value; `None` if the entry is absent. Fails if it is unreadable.
    pub(super) fn get(&self) -> Result<Option<&T>, String> {
        match self {
            Self::Absent => Ok(None),
            Self::Present(value) => Ok(Some(value)),
            Self::Unreadable(why) => Err(why.clone()),
        }
    }
}

/// The entries that steer decisions.
#[derive(Clone, Debug)]
pub(super) struct Marks {
    /// [`Entry::ServerInput`], which is absent until hastmon has managed a server in this directory.
    pub(super) managed: Found<SystemTime>,
    pub(super) promoted: Found<SystemTime>,
    pub(super) mounted: Found<SystemTime>,
    pub(super) rebuilding: Found<String>,
    pub(super) rebuilt: Found<String>,
    /// Empty if the mark exists, but its content cannot be read.
    pub(super) hold: Found<String>,
    pub(super) detached: Found<SystemTime>,
}

impl Marks {
    /// Call it as the server's user.
    pub(super) fn read(side: &Path) -> Self {
        let time = |entry| Found::read(side, entry, |path| fs::metadata(path)?.modified());
        let text = |entry| Found::read(side, entry, hastmon_sys::files::read_text);
        Self {
            managed: time(Entry::ServerInput),
            promoted: time(Entry::Promoted),
            mounted: time(Entry::Mounted),
            // A rebuild ends by renaming the first record to the second, so this order misses neither.
            rebuilding: text(Entry::Rebuilding),
            rebuilt: text(Entry::Rebuilt),
            // A detach creates its mark before it ends the hold, so this order misses neither.
            hold: Found::read(side, Entry::Hold, |path| {
                fs::metadata(path).map(|_| hastmon_sys::files::read_text(path).unwrap_or_default())
            }),
            detached: time(Entry::Detached),
        }
    }
}
