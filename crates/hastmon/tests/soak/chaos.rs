//! The chaos test of MariaDB: rounds of the soak test on three data nodes, while further clients run DDL and many kinds
//! of DML. In addition to the soak test's checks, all copies must be equal after each OK. After a single fault, nobody
//! follows the advice of `cluster`.
//!
//! `tests/run --test soak --run-ignored only --no-capture chaos::extended` runs it. main.rs lists the settings, and
//! explains how to replay a round. `HASTMON_CHAOS_SERIES`, such as 11.8, makes the test fail with any other MariaDB.

pub(crate) mod copies;
mod statements;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use self::statements::{DDL, DML, Script};
use crate::commands::{ALTER_TABLE, Command, MARIADB, SWITCHOVER, command, heavy_work};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::clients::COMMIT_TIMEOUT;
use hastmon_harness::cluster::settings::{Choice, Limits, Settings, variable};
use hastmon_harness::cluster::shop::Mariadb;
use hastmon_harness::cluster::site::{CLIENT_HOST, address};
use hastmon_harness::random::Random;
use hastmon_harness::time::WAIT_TIMEOUT;
use hastmon_harness::waiting::Repeater;

const FAULTS: &str =
    "power,power-both,freeze,cut,silence,kill-server,server-hangs,disk-full,log-closes,kill-daemon,kill-helper";
/// The pauses between two scripts. Two processors must carry the six servers of two runs.
const DDL_INTERVAL: Duration = Duration::from_millis(300);
const DML_INTERVAL: Duration = Duration::from_millis(50);
/// The time within which clients are served and the copies are equal after an OK. The reserve may lag until then.
const AFTER_OK: Duration = Duration::from_secs(20);
/// A node logs this when it begins a clone.
const CLONE_EVENT: &str = "replacing the copy on this node with a clone of the primary";

pub(crate) const COMMANDS: &[Command] = &[
    // The fault meets only the clients' work.
    command("look", 5, 4000, |order, _| order.words = "status".to_owned()),
    SWITCHOVER,
    ALTER_TABLE,
    // A replica computes other values. In two of the variants, the table changes again before it can be compared.
    command("add-uuid", 2, 3000, |order, scene| {
        let create = "CREATE OR REPLACE TABLE tokens (PRIMARY KEY (seq)) SELECT seq FROM seq_1_to_100";
        let add = "ALTER TABLE tokens ADD token char(36) NOT NULL DEFAULT uuid()";
        let next = scene.random.pick(&[
            "",
            "DROP TABLE IF EXISTS old_tokens; RENAME TABLE tokens TO old_tokens",
            "UPDATE tokens SET seq = seq + 100 WHERE seq < 50",
        ]);
        heavy_work(order, scene, "shop", format!("{MARIADB} -e '{create}; {add}; {next}'"));
    }),
    // Accounts are rows of Aria tables, which the server changes before it logs the statement.
    command("change-accounts", 2, 2000, |order, scene| {
        let user = format!("guest{}", scene.random.below(5));
        let change = format!("CREATE OR REPLACE USER {user}; GRANT SELECT ON app.* TO {user}; DO SLEEP(0.02);");
        heavy_work(order, scene, "shop", format!("mariadb --sigint-ignore -e '{}'", change.repeat(20)));
    }),
    // A job with all privileges writes on a standby. An acknowledged row would make the copies differ.
    command("write-on-standby", 2, 3000, |order, scene| {
        let standby = scene.standby("shop");
        let grant = "mariadb -e 'CREATE USER boss; GRANT ALL ON *.* TO boss; DO SLEEP(2)'";
        let write =
            format!("mariadb --skip-ssl -u boss -h {} app -e 'INSERT IGNORE written VALUES (-1)'", address(standby));
        heavy_work(order, scene, "shop", format!("sh -c \"{grant}; {write}; true\""));
    }),
    // An administrator that also logs changes loads rows without the log.
    command("unlogged-restore", 2, 3000, |order, scene| {
        let create = "CREATE TABLE IF NOT EXISTS restored (n serial); INSERT restored VALUES (); DO SLEEP(4)";
        let load = "INSERT restored VALUES (); SET sql_log_bin = 0; INSERT restored SELECT NULL FROM seq_1_to_100";
        heavy_work(order, scene, "shop", format!("mariadb --sigint-ignore app -e '{create}; {load}'"));
    }),
    // The rows are committed in another order than they were inserted, so a replica gives them other numbers.
    command("add-key", 1, 3000, |order, scene| {
        let create = "CREATE OR REPLACE TABLE payments (amount int)";
        let first = "BEGIN; INSERT payments VALUES (10); DO SLEEP(0.6); COMMIT";
        let second = "DO SLEEP(0.3); INSERT payments VALUES (20); ALTER TABLE payments ADD id serial PRIMARY KEY";
        let script = format!("{MARIADB} -e '{create}'; {MARIADB} -e '{first}' & {MARIADB} -e '{second}'; wait");
        heavy_work(order, scene, "shop", format!("sh -c \"{script}\""));
    }),
];

pub(crate) fn settings() -> Settings {
    let given = Settings::from_environment();
    Settings {
        members: &["a", "b", "c"],
        resources: &["shop"],
        uses_pgbouncer: false,
        is_chaos: true,
        // `setup` writes this line too.
        line: format!("{}\nonly_copy_needs_quorum off", given.line),
        faults: variable("HASTMON_SOAK_FAULTS").unwrap_or_else(|| FAULTS.to_owned()),
        limits: Limits { service: AFTER_OK, ..Limits::PATIENT },
        ..given
    }
}

/// Starts a cluster, and creates the tables. The clients ignore errors later, so each statement must succeed once here.
fn start(settings: &Settings) -> Option<Cluster> {
    let cluster = Cluster::start(settings)?;
    let mut session = cluster.site.hosts.inside(CLIENT_HOST, || Mariadb::at(address("shop"), WAIT_TIMEOUT)).unwrap();
    let version = session.query("SELECT @@version").unwrap().remove(0);
    println!("MariaDB {version} {}", settings.mariadb_options);
    if let Some(series) = variable::<String>("HASTMON_CHAOS_SERIES") {
        assert!(version.starts_with(&format!("{series}.")), "the server is not MariaDB {series}");
    }
    for statement in statements::each_once() {
        session.query(&statement).expect(&statement);
    }
    cluster.wait_until_healthy();
    Some(cluster)
}

/// The clients that change tables and rows during one round.
pub(crate) struct Work<'a> {
    cluster: &'a Cluster,
    /// For DDL and for DML: the thread, and the number of statements that have succeeded.
    clients: [(Repeater, Arc<AtomicUsize>); 2],
    rows_before: usize,
    clones_before: usize,
}

impl<'a> Work<'a> {
    pub(crate) fn start(cluster: &'a Cluster, random: &Random) -> Self {
        let clients = [(DDL, DDL_INTERVAL), (DML, DML_INTERVAL)]
            .map(|(scripts, interval)| start_client(cluster, scripts, interval, random.clone()));
        Self { cluster, clients, rows_before: cluster.clients.orders.count(), clones_before: clones(cluster) }
    }

    /// Ends the clients, and counts the work of the round.
    pub(crate) fn finish(self) -> [(&'static str, usize); 4] {
        let [ddl, dml] = self.clients.map(|(_thread, count)| count.load(Ordering::Relaxed));
        let rows = self.cluster.clients.orders.count().saturating_sub(self.rows_before);
        [("rows", rows), ("DDL", ddl), ("DML", dml), ("clones", clones(self.cluster) - self.clones_before)]
    }
}

fn clones(cluster: &Cluster) -> usize {
    cluster.site.nodes().map(|node| node.console().matches(CLONE_EVENT).count()).sum()
}

fn start_client(
    cluster: &Cluster,
    scripts: &'static [Script],
    interval: Duration,
    mut random: Random,
) -> (Repeater, Arc<AtomicUsize>) {
    let choice = Choice::new(scripts, "", |(weight, text)| (text, *weight));
    let (brake, count, mut kept) = (cluster.clients.brake.clone(), Arc::new(AtomicUsize::new(0)), None);
    let succeeded = Arc::clone(&count);
    let step = move || {
        if brake.is_on() {
            return;
        }
        let Ok(mut session) = kept.take().map_or_else(|| Mariadb::at(address("shop"), COMMIT_TIMEOUT), Ok) else {
            return;
        };
        for statement in statements::draw(choice.pick(&mut random), &mut random) {
            match session.query(&statement) {
                Ok(_) => _ = succeeded.fetch_add(1, Ordering::Relaxed),
                // The server has refused the statement, for example because a column exists already.
                Err(error) if error.kind() == io::ErrorKind::Other => {}
                Err(_) => return,
            }
        }
        kept = Some(session);
    };
    // A new thread inherits the network namespace.
    (cluster.site.hosts.inside(CLIENT_HOST, || Repeater::start(interval, step)), count)
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes minutes, and needs an idle machine"]
    fn copies_of_mariadb_stay_equal() {
        crate::rounds::play_many(&settings(), start);
    }
}
