//! Runs a test database under Patroni in synchronous mode, with its shortest or its default timing. Each of the three
//! hosts is a member of etcd.

use serde_json::json;

use crate::cluster::machine::{DATABASE_HOME, postgresql_bin};
use crate::cluster::site::address;
use crate::cluster::{Cluster, DATA};
use crate::command::{Output, run};
use crate::time::wait_for;

/// If this variable is set, Patroni and its servers keep their default timing.
pub const DEFAULTS_VAR: &str = "HASTMON_PATRONI_DEFAULTS";

/// /var/log is on the disk of the temporary directory, so the syncs of etcd take real time.
const DIRECTORY: &str = "/var/log";

pub fn is_tuned() -> bool {
    std::env::var_os(DEFAULTS_VAR).is_none()
}

pub fn start(mut db: Cluster) -> Cluster {
    let nodes = db.settings.members;
    db.shell(nodes[0], "echo 'host replication postgres samenet trust' >>data/pg_hba.conf; sync -f .");
    nodes.iter().for_each(|node| spawn_etcd(&db, node));
    db.start_clients();
    // The node with the data must be first, or the other would create a new database.
    for node in db.data_nodes() {
        configure(&db, node);
        spawn_patroni(&db, node);
        db.await_write(|_| true);
    }
    wait_for("the standby is synchronous", || shell(&db, nodes[0], "patronictl list").stdout.contains("Sync Standby"));
    db
}

/// Starts etcd and Patroni on a host that has booted again.
pub fn start_on(db: &Cluster, node: &str) {
    spawn_etcd(db, node);
    spawn_patroni(db, node);
}

pub fn switch_from(db: &Cluster, primary: &str) {
    let standby = db.standby_of(primary);
    shell(db, primary, &format!("patronictl switchover --force --candidate {standby}"));
    db.await_write(|server| server == standby);
}

/// Runs a script on a host. It also finds the programs in this process's `PATH`, where Patroni and etcd are.
pub fn shell(db: &Cluster, node: &str, script: &str) -> Output {
    let script = format!("cd {DIRECTORY}; export PATH=$0:$PATH PATRONICTL_CONFIG_FILE=patroni.yml\n{script}");
    db.host(node).output(&["sh", "-ec", &script, &std::env::var("PATH").unwrap()])
}

fn cluster_settings() -> serde_json::Value {
    let mut settings = json!({
        "synchronous_mode": true,
        "postgresql": { "use_pg_rewind": true, "parameters": { "wal_keep_size": "16MB" } },
    });
    if is_tuned() {
        for (name, seconds) in [("ttl", 20), ("loop_wait", 1), ("retry_timeout", 3)] {
            settings[name] = json!(seconds);
        }
        // A failover is faster than a restart of the crashed server.
        settings["primary_start_timeout"] = json!(0);
        // Otherwise commits wait for a lost standby until its key in etcd expires.
        settings["postgresql"]["parameters"]["wal_sender_timeout"] = json!("3s");
    }
    settings
}

fn configure(db: &Cluster, node: &str) {
    let (ip, user) = (address(node), json!({ "username": "postgres" }));
    let config = json!({
        "scope": "db",
        "name": node,
        "restapi": { "listen": format!("{ip}:8008"), "connect_address": format!("{ip}:8008") },
        "etcd3": { "hosts": [format!("{ip}:2379")], "use_proxies": true },
        "watchdog": { "mode": "off" },
        "bootstrap": { "dcs": cluster_settings() },
        "postgresql": {
            "listen": format!("{ip}:5432"),
            "connect_address": format!("{ip}:5432"),
            "data_dir": DATA,
            "bin_dir": postgresql_bin(),
            "pgpass": format!("{DATABASE_HOME}/pgpass"),
            "authentication": { "superuser": user, "replication": user },
            "basebackup": { "checkpoint": "fast" },
        },
    });
    db.host(node).save(&format!("{DIRECTORY}/patroni.yml"), &format!("{config:#}"));
}

fn spawn_patroni(db: &Cluster, node: &str) {
    // Patroni exits if etcd has not agreed on its version yet.
    wait_for("etcd is ready", || {
        let answer = run(db.site.hosts.command(node, "curl").args([
            "-sfm1",
            "--noproxy",
            "*",
            &format!("{}:2379/version", address(node)),
        ]));
        answer.code == 0 && !answer.stdout.contains("not_decided")
    });
    spawn(db, node, "runuser -u postgres -- patroni patroni.yml");
}

fn spawn_etcd(db: &Cluster, node: &str) {
    let url = |node: &str, port: u16| format!("http://{}:{port}", address(node));
    let members: Vec<String> = db.settings.members.iter().map(|node| format!("{node}={}", url(node, 2380))).collect();
    let (clients, peers, members) = (url(node, 2379), url(node, 2380), members.join(","));
    let arguments = format!(
        "--name {node} --data-dir etcd --initial-cluster {members} --listen-client-urls {clients} \
         --advertise-client-urls {clients} --listen-peer-urls {peers} --initial-advertise-peer-urls {peers}"
    );
    spawn(db, node, &format!("etcd {arguments}"));
}

fn spawn(db: &Cluster, node: &str, command: &str) {
    let output = shell(db, node, &format!("setsid -f {command} >>patroni.log 2>&1"));
    assert_eq!(output.code, 0, "{output:?}");
}
