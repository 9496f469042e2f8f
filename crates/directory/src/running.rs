//! Finds the database servers that run on this host, and those whose log goes to an archive or to outside replicas.
//!
//! A failover takes a server back by some seconds, and it then writes other commits at the same positions of its log. A
//! power loss never takes back what has left the host, so neither an archive nor a replica is prepared for that.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hastmon_sys::{files, proc};

use super::servers::Server;

/// The starts of the names of the servers' processes.
const PROGRAMS: [&str; 4] = ["postgres", "postmaster", "mysqld", "mariadbd"];
/// PostgreSQL's files with settings. A later one overrides an earlier one.
const SETTINGS: [&str; 3] = ["postgresql.conf", "postgresql.auto.conf", "postmaster.opts"];

/// The processes of the server of one data directory, each with its title.
pub(super) struct Running(Vec<(i32, String)>);

impl Running {
    /// The servers work in their data directory, which they may know by another path.
    pub(super) fn find(data: &Path) -> Self {
        let identify = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        let mut all = Vec::new();
        for process in proc::all().into_iter().flatten().flatten().map(|process| process.as_raw_nonzero().get()) {
            let name = proc::text(process, "comm");
            if PROGRAMS.iter().any(|start| name.starts_with(start))
                && identify(&proc::path(process, "cwd")).is_some_and(|own| Some(own) == identify(data))
            {
                all.push((process, proc::text(process, "cmdline").replace('\0', " ")));
            }
        }
        Self(all)
    }

    /// PostgreSQL's processes of one kind, each with the activity in its title.
    fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = (i32, &str)> {
        self.0.iter().filter_map(move |(process, title)| Some((*process, title.split_once(kind)?.1.trim())))
    }

    /// The process that makes PostgreSQL's checkpoints.
    pub(super) fn checkpointer(&self) -> Option<i32> {
        self.of_kind(": checkpointer").map(|(process, _)| process).next()
    }

    /// The refusal with its remedies, if a failover would break the archive or the replicas of the server in `data`.
    pub(super) fn refusal(&self, data: &Path, server: Server) -> Option<String> {
        let (what, remedy) = match server {
            Server::Postgresql if self.archives(data) => ("archives its WAL", "turn archive_mode off"),
            Server::Postgresql if self.streams(data) => ("has a replica or a replication slot", "remove those"),
            Server::Mysql if self.0.iter().any(|(process, _)| reads_binary_log(*process)) => {
                ("sends its binary log to a replica", "remove the replica")
            }
            _ => return None,
        };
        Some(format!(
            "{server} in {} {what}. A failover would break that, because the server goes back by some seconds. \
             Replicate it with {} instead, or {remedy}",
            data.display(),
            server.lines()
        ))
    }

    /// The processes show settings from any place. The files show them before the server has started.
    fn archives(&self, data: &Path) -> bool {
        // A client's title has its user's name in the same place.
        let is_archiver = |activity: &str| {
            activity.is_empty() || ["last was ", "archiving ", "failed on "].iter().any(|it| activity.starts_with(it))
        };
        let texts = SETTINGS.map(|name| files::read_text(&data.join(name)).unwrap_or_default()).join("\n");
        texts.replace("\" \"", "\n").lines().rev().find_map(archive_mode) == Some(true)
            || self.of_kind(": archiver").any(|(_, activity)| is_archiver(activity))
    }

    /// `pg_basebackup` streams the WAL too, but only while it runs.
    fn streams(&self, data: &Path) -> bool {
        let sends = |what: &str| self.of_kind(": walsender").any(|(_, activity)| activity.contains(what));
        let mut slots = fs::read_dir(data.join("pg_replslot")).into_iter().flatten().flatten();
        slots.any(|slot| !slot.file_name().as_encoded_bytes().starts_with(b"pg_basebackup_"))
            || (sends(" streaming ") && !sends(" sending backup"))
    }
}

/// The value that a line of PostgreSQL's settings, or an argument, gives `archive_mode`, if it is about that.
fn archive_mode(line: &str) -> Option<bool> {
    let line = line.split('#').next()?.to_ascii_lowercase().replace([' ', '\t', '"', '\'', '='], "");
    let value = line.replace('-', "_").trim_start_matches('_').strip_prefix("archive_mode")?.to_owned();
    Some(!matches!(value.as_str(), "off" | "false" | "no" | "0"))
}

/// Whether MariaDB or MySQL has a binary log open for reading, as it has for each connected replica.
fn reads_binary_log(process: i32) -> bool {
    let is_log = |path: PathBuf| {
        let number = path.extension().unwrap_or_default().as_encoded_bytes();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        number.len() == 6 && number.iter().all(u8::is_ascii_digit) && !name.contains("relay")
    };
    // The permissions of such a link show how its file was opened.
    let is_read = |link: &Path| link.symlink_metadata().is_ok_and(|link| link.permissions().readonly());
    proc::descriptors(process).any(|(_, link)| is_read(&link) && fs::read_link(link).is_ok_and(is_log))
}
