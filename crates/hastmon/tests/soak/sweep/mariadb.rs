//! The cases of MariaDB: the other value for each switch, and a missing path for each setting that names a file or a
//! directory. The operator edits the option file on all nodes.

use super::{CLIENT_TIMEOUT, Case, End, Server};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::faults::program;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::shop::{self, Mariadb as Session, OPTION_FILE};
use hastmon_harness::cluster::site::{CLIENT_HOST, address};
use hastmon_harness::waiting::{now, within};

const CASES: &str = "SELECT concat(lower(variable_name), ' ',
        CASE global_value WHEN 'ON' THEN 'OFF' WHEN 'OFF' THEN 'ON' ELSE '/missing/mistake' END)
    FROM information_schema.system_variables
    WHERE command_line_argument IS NOT NULL AND variable_name NOT LIKE 'wsrep%'
        AND (variable_type = 'BOOLEAN' AND global_value IS NOT NULL
            OR variable_type = 'VARCHAR' AND variable_name RLIKE '(dir|file|path|_ca|_cert|_key)$')
    ORDER BY 1";

pub(super) struct Mariadb;

fn line(case: &Case) -> String {
    format!("{} = {}\n", case.name, case.value)
}

/// Runs a statement in a new session.
fn query(cluster: &Cluster, sql: &str) -> Result<Vec<String>, String> {
    let session = cluster.site.hosts.inside(CLIENT_HOST, || Session::at(address("shop"), CLIENT_TIMEOUT));
    session.and_then(|mut session| session.query(sql)).map_err(|error| format!("a new client fails: {error}"))
}

impl Server for Mariadb {
    const RESOURCE: &str = "shop";

    fn prepare(_: &Machine) {}

    fn cases(cluster: &Cluster) -> Vec<Case> {
        let rows = query(cluster, CASES).unwrap();
        let pairs = rows.iter().map(|row| row.split_once(' ').unwrap());
        pairs.map(|(name, value)| Case { name: name.to_owned(), value: value.to_owned() }).collect()
    }

    fn change(cluster: &Cluster, case: &Case) -> Result<(), End> {
        cluster.site.nodes().for_each(|node| node.save(OPTION_FILE, &(node.read(OPTION_FILE) + &line(case))));
        Ok(())
    }

    /// The setting stays in effect until the next case restarts the servers.
    fn revert(cluster: &Cluster, case: &Case) -> bool {
        for node in cluster.site.nodes() {
            node.save(OPTION_FILE, node.read(OPTION_FILE).strip_suffix(&line(case)).unwrap());
        }
        true
    }

    fn try_service(cluster: &Cluster, standbys: usize) -> Result<(), String> {
        let id = now().as_micros().to_string();
        query(cluster, &format!("INSERT INTO written VALUES ({id})"))?;
        let has_row = |node: &&Machine| shop::stored(node, CLIENT_TIMEOUT).is_ok_and(|rows| rows.contains(&id));
        let has_arrived = within(CLIENT_TIMEOUT / 5, || cluster.site.nodes().filter(has_row).count() > standbys);
        if has_arrived { Ok(()) } else { Err("a replica does not receive a write".to_owned()) }
    }

    fn check_data(cluster: &Cluster) -> Result<(), String> {
        let until = now();
        match cluster.clients.orders.take_missing(&query(cluster, "SELECT id FROM written")?, until).len() {
            0 => Ok(()),
            lost => Err(format!("{lost} acknowledged rows are lost")),
        }
    }

    fn process(node: &Machine) -> Option<i32> {
        Session::on(node, CLIENT_TIMEOUT).ok()?;
        node.titled(|title| program(title) == "mariadbd").into_iter().map(|(_, pid)| pid).min()
    }
}

mod extended {
    use crate::sweep::sweep;

    #[test]
    #[ignore = "takes a minute or two for each setting"]
    fn wrong_mariadb_settings() {
        sweep::<super::Mariadb>();
    }
}
