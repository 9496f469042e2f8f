//! The kinds of data. Each has a resource of the harness's cluster, a client, and the loss that its manual allows.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::protocols::{Postgresql, Redis, tcp};
use hastmon_harness::cluster::shop::{self, Mariadb};
use hastmon_harness::cluster::site::Site;
use hastmon_harness::cluster::{stack, wiki};
use hastmon_harness::time::WAIT_TIMEOUT;

use crate::scripts::{self, Sabotage};

/// A client gives up a write after this time, and tries another. A commit may be waiting for a lost standby.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) type Read = fn(&Machine) -> io::Result<Vec<String>>;

/// The acknowledged writes that a fault may take. A switchover may take none.
pub(crate) enum Loss {
    None,
    /// Those that had not reached the standby.
    NotCopied {
        /// Reads the numbers that a standby has.
        copied: Read,
        /// If the old primary must keep such writes: finds the numbers that are anywhere on the hosts.
        kept: Option<fn(&Site) -> BTreeSet<u64>>,
    },
}

pub(crate) struct Kind {
    /// The one resource of the cluster.
    pub(crate) resources: &'static [&'static str; 1],
    pub(crate) loss: Loss,
    /// Stores a number through a new connection to a node's own server. The caller is in that node's network.
    pub(crate) write: fn(&Machine, u64) -> io::Result<()>,
    /// The numbers that the primary has.
    pub(crate) read: Read,
    /// For the sabotage: a script for the primary that deletes the number `$0`.
    pub(crate) delete: &'static str,
    /// For the sabotage: a script for each node that makes its server accept writes without the other.
    pub(crate) serve_alone: &'static str,
    /// The sabotages of a database server.
    pub(crate) sabotages: &'static [Sabotage],
}

pub(crate) const POSTGRESQL: Kind = Kind {
    resources: &["db"],
    loss: Loss::None,
    write: |node, number| {
        Postgresql::on(node, WRITE_TIMEOUT)?.query(&format!("INSERT INTO written VALUES ({number})")).map(drop)
    },
    read: |node| Postgresql::on(node, WAIT_TIMEOUT)?.query("SELECT id FROM written"),
    delete: "psql -h /run/postgresql -U postgres -c \"DELETE FROM written WHERE id = $0\"",
    serve_alone: "psql -h /run/postgresql -U postgres -v ON_ERROR_STOP=1 \
        -c 'SELECT CASE WHEN pg_is_in_recovery() THEN pg_promote() END' \
        -c 'SET synchronous_commit = local' -c 'ALTER ROLE postgres SET synchronous_commit = off'",
    sabotages: &scripts::POSTGRESQL,
};

pub(crate) const MARIADB: Kind = Kind {
    resources: &["shop"],
    loss: Loss::None,
    write: |node, number| Mariadb::on(node, WRITE_TIMEOUT)?.insert(number),
    read: |node| shop::stored(node, WAIT_TIMEOUT),
    delete: "mariadb app -e \"DELETE FROM written WHERE id = $0\"",
    serve_alone: "mariadb -e 'SET GLOBAL rpl_semi_sync_master_enabled = 0; STOP ALL SLAVES; SET GLOBAL read_only = 0'",
    sabotages: &scripts::MARIADB,
};

const READ_REDIS: Read = |node| Redis::on(node, WAIT_TIMEOUT)?.call("SMEMBERS written");

pub(crate) const REDIS: Kind = Kind {
    resources: &["cache"],
    loss: Loss::NotCopied { copied: READ_REDIS, kept: None },
    write: |node, number| Redis::on(node, WRITE_TIMEOUT)?.call(&format!("SADD written {number}")).map(drop),
    read: READ_REDIS,
    delete: "redis-cli -s /run/redis/socket SREM written $0",
    serve_alone: "printf 'REPLICAOF NO ONE\\nCONFIG SET min-replicas-to-write 0\\n' | redis-cli -s /run/redis/socket",
    sabotages: &scripts::REDIS,
};

pub(crate) const DIRECTORY: Kind = Kind {
    resources: &["wiki"],
    loss: Loss::NotCopied {
        copied: |standby| wiki::copied(standby).map(Vec::from_iter),
        kept: Some(wiki::uploads_anywhere),
    },
    write: |_, number| send_number(wiki::PORT, number),
    read: |primary| {
        let checks = [wiki::damaged_database, wiki::damaged_upload, wiki::damaged_repository];
        match checks.into_iter().find_map(|check| check(primary)) {
            Some(damage) => Err(io::Error::other(damage)),
            None => wiki::stored(primary, WAIT_TIMEOUT),
        }
    },
    delete: "sqlite3 -cmd '.timeout 30000' /var/lib/wiki/wal.db \"DELETE FROM written WHERE id = $0\"",
    serve_alone: "pgrep -f '^/usr/bin/python3' || setsid -f /usr/bin/python3 /var/lib/wiki.py",
    sabotages: &[],
};

pub(crate) const COMPOSE: Kind = Kind {
    resources: &["stack"],
    loss: Loss::NotCopied { copied: stack::stored, kept: Some(stack::files_anywhere) },
    write: |_, number| send_number(stack::PORT, number),
    read: stack::committed,
    delete: "rm /var/lib/stack/data/$0",
    serve_alone: "/usr/local/sbin/docker compose up --detach",
    sabotages: &[],
};

/// The services of wiki and stack reply in the way of Redis.
fn send_number(port: u16, number: u64) -> io::Result<()> {
    Redis::open(&tcp(Ipv4Addr::LOCALHOST, port), WRITE_TIMEOUT)?.call(&number.to_string()).map(drop)
}
