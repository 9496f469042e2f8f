//! The resource wiki: a `directory` with uploads, SQLite databases and a git repository, the services wiki.py and
//! wiki-git.sh, an optional worker, and a cron job that `is-primary` guards.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, io};

use crate::cluster::machine::Machine;
use crate::cluster::site::Site;
use crate::cluster::sqlite;
use crate::time::WAIT_TIMEOUT;

pub const LINES: &str = "directory /var/lib/wiki
process /bin/sh /var/lib/wiki-git.sh serve
process /usr/bin/python3 /var/lib/wiki.py
optional process /bin/sh /var/lib/wiki-worker";
pub const PORT: u16 = 8081;
pub const TREE: &str = "/var/lib/wiki";
pub const REPOSITORY: &str = "/var/lib/wiki/pages.git";
const GIT_SCRIPT: &str = "/var/lib/wiki-git.sh";
const DATABASES: [&str; 2] = ["/var/lib/wiki/wal.db", "/var/lib/wiki/delete.db"];
const SELECT_NUMBERS: &str = "SELECT id FROM written";
/// The errors that SQLite has returned to the service.
pub const ERRORS: &str = "/var/log/wiki-errors";
/// The worker cannot start while this file exists.
pub const WORKER_FAILS: &str = "/run/worker-fails";
pub const WORKER_TITLE: &str = "sleep 1000000";
pub const CRON_GUARD: &str = "/var/lib/cron-guard";

/// Only the first node begins with files.
pub fn install(node: &Machine) {
    node.save("/var/lib/wiki.py", include_str!("wiki.py"));
    node.save(GIT_SCRIPT, include_str!("wiki-git.sh"));
    node.save("/var/lib/wiki-worker", &format!("[ ! -e {WORKER_FAILS} ] && exec {WORKER_TITLE}\n"));
    node.save(CRON_GUARD, "exec setpriv --reuid 65534 --regid 65534 --clear-groups hastmonctl is-primary --control /var/run/hastmonctl wiki\n");
    node.shell(&format!("install -d -o 65534 -g 65534 {TREE}"));
    if node.name == "a" {
        node.shell(&format!(
            "cd {TREE}; install -d -o 65534 -g 65534 uploads; echo wiki >name; sh {GIT_SCRIPT} create"
        ));
    }
}

pub fn upload(number: impl std::fmt::Display) -> String {
    format!("{TREE}/uploads/upload-{number}")
}

/// The numbers of a node's uploads.
pub fn uploads(node: &Machine) -> BTreeSet<String> {
    let files = fs::read_dir(node.path(TREE).join("uploads")).into_iter().flatten().flatten();
    files.filter_map(|file| Some(file.file_name().to_str()?.strip_prefix("upload-")?.to_owned())).collect()
}

/// Describes an upload that exists with the wrong content.
pub fn damaged_upload(node: &Machine) -> Option<String> {
    let is_damaged = |number: &String| {
        fs::read(node.path(&upload(number))).is_ok_and(|bytes| bytes != format!("{number}\n").repeat(2000).as_bytes())
    };
    uploads(node).into_iter().find(is_damaged).map(|number| format!("upload {number} on {} is damaged", node.name))
}

fn query(primary: &Machine, database: &str, sql: &str, limit: Duration) -> io::Result<String> {
    match primary.run(&["sqlite3", "-readonly", "-cmd", ".timeout 5000", database, sql], limit) {
        (Some(0), output) => Ok(output),
        (_, output) => Err(io::Error::other(format!("{database}: {output}"))),
    }
}

pub fn damaged_database(primary: &Machine) -> Option<String> {
    DATABASES.into_iter().find_map(|database| {
        match query(primary, database, "PRAGMA integrity_check(3)", WAIT_TIMEOUT) {
            Ok(output) if output == "ok\n" => None,
            result => Some(format!("{database} on {}: {result:?}", primary.name)),
        }
    })
}

/// The repository must pass `git fsck`, give a clone, and accept a push.
pub fn damaged_repository(primary: &Machine) -> Option<String> {
    match primary.run(&["sh", GIT_SCRIPT, "check"], WAIT_TIMEOUT) {
        (Some(0), _) => None,
        (Some(_), output) => Some(format!("git on {}: {output}", primary.name)),
        (None, output) => Some(format!("git on {} accepts no push: {output}", primary.name)),
    }
}

/// The numbers that the primary has as an upload and in both databases.
pub fn stored(primary: &Machine, limit: Duration) -> io::Result<Vec<String>> {
    numbers(primary, |database| query(primary, database, SELECT_NUMBERS, limit)).map(Vec::from_iter)
}

/// The same for a standby. During an installation, this can fail or miss numbers.
pub fn copied(standby: &Machine) -> io::Result<BTreeSet<String>> {
    numbers(standby, |database| sqlite::query_copy(standby, database, SELECT_NUMBERS))
}

fn numbers(node: &Machine, select: impl Fn(&str) -> io::Result<String>) -> io::Result<BTreeSet<String>> {
    let mut numbers = uploads(node);
    for database in DATABASES {
        let rows = select(database)?;
        let rows: BTreeSet<&str> = rows.lines().collect();
        numbers.retain(|number| rows.contains(number.as_str()));
    }
    Ok(numbers)
}

/// The numbers of the uploads that are anywhere on a node's disk, including those that were set aside. A backup in
/// /var/lib/snapshot does not count.
pub fn uploads_anywhere(site: &Site) -> BTreeSet<u64> {
    let words = ["find", "/var/lib", "-path", "/var/lib/snapshot", "-prune", "-o", "-name", "upload-*", "-print"];
    let find = |node: &Machine| node.run(&words, WAIT_TIMEOUT).1;
    let paths: String = site.nodes().filter(|node| node.is_on()).map(find).collect();
    paths.lines().filter_map(|path| path.rsplit_once("/upload-")?.1.parse().ok()).collect()
}

/// The running hosts on which an ordinary user's cron job would run now.
pub fn cron_hosts(site: &Site) -> Vec<&'static str> {
    let runs = |node: &&Machine| node.is_running() && node.run(&["sh", CRON_GUARD], WAIT_TIMEOUT).0 == Some(0);
    site.nodes().filter(runs).map(|node| node.name).collect()
}
