//! Compares the definitions and the checksums of the application's tables on all nodes.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::report::{Check, Finding, seconds};
use hastmon_harness::cluster::settings::Limits;
use hastmon_harness::cluster::shop::Mariadb;
use hastmon_harness::cluster::{ASK_INTERVAL, Cluster, describe};
use hastmon_harness::time::{WAIT_TIMEOUT, pause};
use hastmon_harness::waiting::now;
use serde_json::Value;

/// A read that takes longer is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The value of each definition and each checksum.
type Contents = BTreeMap<String, String>;

/// Stops the clients until `cluster` says OK and all copies are equal. Returns a note for the round.
///
/// A replica may lag under an OK, or may not have compared the latest change yet. So an OK is false only if it lasts.
pub(crate) fn compare(cluster: &Cluster, limits: Limits) -> Result<String, Finding> {
    compare_under(cluster, limits, || cluster.view("a"))
}

/// Like [`compare`], with `view` in the place of `hastmonctl cluster`.
pub(crate) fn compare_under(cluster: &Cluster, limits: Limits, view: impl Fn() -> Value) -> Result<String, Finding> {
    cluster.clients.brake.during(|| {
        let (began, mut ok_since) = (now(), now());
        loop {
            let (asked, view) = (now(), view());
            if view["level"] == "ok" {
                match count_equal(cluster) {
                    Ok(count) => return Ok(format!("{count} checksums equal after {}", seconds(now() - began))),
                    Err(why) if asked > ok_since + limits.service => {
                        keep_dumps(cluster);
                        return Err((Check::CopiesDiffer, format!("OK for {}, but {why}", seconds(limits.service))));
                    }
                    Err(why) => cluster.site.log(&format!("OK, but {why}")),
                }
            } else if asked > began + limits.recovery {
                return Err((Check::NoRecovery, format!("OK, but then without clients: {}", describe(&view))));
            } else {
                ok_since = now();
            }
            pause(ASK_INTERVAL);
        }
    })
}

/// Returns the number of tables, or describes a difference.
fn count_equal(cluster: &Cluster) -> Result<usize, String> {
    let mut copies = Vec::new();
    for node in cluster.site.nodes() {
        copies.push((node.name, read(node).map_err(|error| format!("{} cannot be read: {error}", node.name))?));
    }
    let first = &copies[0].1;
    for subject in copies.iter().flat_map(|(_, contents)| contents.keys()) {
        if copies.iter().any(|(_, contents)| contents.get(subject) != first.get(subject)) {
            let values: Vec<_> = copies.iter().map(|(node, contents)| (node, contents.get(subject))).collect();
            return Err(format!("the {subject} differs: {values:?}"));
        }
    }
    Ok(first.keys().filter(|subject| subject.starts_with("checksum")).count())
}

fn read(node: &Machine) -> io::Result<Contents> {
    let (mut session, mut contents) = (Mariadb::on(node, READ_TIMEOUT)?, Contents::new());
    for table in session.rows("SHOW FULL TABLES")? {
        let name = &table[0];
        let definition = &session.rows(&format!("SHOW CREATE TABLE `{name}`"))?[0][1];
        // A failed insert advances the counter only on the primary.
        let words: Vec<_> = definition.split_whitespace().filter(|word| !word.starts_with("AUTO_INCREMENT=")).collect();
        contents.insert(format!("definition of {name}"), words.join(" "));
        if table[1] != "VIEW" {
            let checksum = session.rows(&format!("CHECKSUM TABLE `{name}` EXTENDED"))?.remove(0).remove(1);
            if checksum == "NULL" {
                return Err(io::Error::other(format!("{name} has no checksum")));
            }
            contents.insert(format!("checksum of {name}"), checksum);
        }
    }
    for trigger in session.rows("SHOW TRIGGERS")? {
        // These columns are the event, the table, the statement and the timing.
        contents.insert(format!("trigger {}", trigger[0]), trigger[1..5].join(" "));
    }
    for routine in session.rows(
        "SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = DATABASE()",
    )? {
        contents.insert(format!("routine {}", routine[0]), routine[1].clone());
    }
    let query = "SELECT User, Db FROM mysql.global_priv LEFT JOIN mysql.db USING (User, Host) WHERE User LIKE 'guest%' ORDER BY 1";
    match node.run(&["mariadb", "-NBe", query], READ_TIMEOUT) {
        (Some(0), accounts) => contents.insert("list of accounts".to_owned(), accounts),
        (_, error) => return Err(io::Error::other(error)),
    };
    Ok(contents)
}

/// Adds the rows of each copy to its logs.
fn keep_dumps(cluster: &Cluster) {
    for node in cluster.site.nodes() {
        node.run(&["sh", "-c", "mariadb-dump --force --skip-extended-insert app >/var/log/app.sql"], WAIT_TIMEOUT);
    }
}
