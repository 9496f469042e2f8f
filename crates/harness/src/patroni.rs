//! Runs a test database under Patroni in synchronous mode, with its shortest or its default timing. Each of the three
//! hosts is a member of etcd.

use std::fs::{self, File};
use std::process::Stdio;

use serde_json::json;

use crate::command::run;
use crate::database::{Database, address, bin};
use crate::time::wait_for;

/// If this variable is set, Patroni and its servers keep their default timing.
pub const DEFAULTS_VAR: &str = "HASTMON_PATRONI_DEFAULTS";

pub fn is_tuned() -> bool {
    std::env::var_os(DEFAULTS_VAR).is_none()
}

pub fn start(db: Database) -> Database {
    let nodes = &db.nodes;
    db.shell(nodes[0], "echo 'host replication postgres samenet trust' >>disk/data/pg_hba.conf");
    nodes.iter().for_each(|node| spawn_etcd(&db, node));
    db.start_clients();
    // The node with the data must be first, or the other would create a new database.
    for node in db.data_nodes() {
        configure(&db, node);
        spawn_patroni(&db, node);
        db.await_write(|_| true);
    }
    wait_for("the standby is synchronous", || patronictl(&db, nodes[0], &["list"]).contains("Sync Standby"));
    db
}

pub fn boot(db: &Database, node: &str) {
    spawn_etcd(db, node);
    spawn_patroni(db, node);
}

pub fn switch_from(db: &Database, primary: &str) {
    let standby = db.data_nodes().find(|node| *node != primary).unwrap();
    patronictl(db, primary, &["switchover", "--force", "--candidate", standby]);
    db.await_write(|server| server == standby);
}

fn patronictl(db: &Database, node: &str, arguments: &[&str]) -> String {
    run(db.hosts.command(node, "patronictl").arg("-c").arg(db.path(node, "patroni.yml")).args(arguments)).stdout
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

fn configure(db: &Database, node: &str) {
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
            "data_dir": db.path(node, "disk/data"),
            "bin_dir": bin(),
            "pgpass": db.path(node, "disk/pgpass"),
            "authentication": { "superuser": user, "replication": user },
            "basebackup": { "checkpoint": "fast" },
        },
    });
    fs::write(db.path(node, "patroni.yml"), format!("{config:#}")).unwrap();
}

fn spawn_patroni(db: &Database, node: &str) {
    // Patroni exits if etcd has not agreed on its version yet.
    wait_for("etcd is ready", || {
        let answer = run(db.hosts.command(node, "curl").args([
            "-sfm1",
            "--noproxy",
            "*",
            &format!("{}:2379/version", address(node)),
        ]));
        answer.code == 0 && !answer.stdout.contains("not_decided")
    });
    spawn(db, node, "runuser", "-u postgres -- patroni patroni.yml");
}

fn spawn_etcd(db: &Database, node: &str) {
    let url = |node: &str, port: u16| format!("http://{}:{port}", address(node));
    let members: Vec<String> = db.nodes.iter().map(|node| format!("{node}={}", url(node, 2380))).collect();
    let (clients, peers, members) = (url(node, 2379), url(node, 2380), members.join(","));
    let arguments = format!(
        "--name {node} --data-dir etcd --initial-cluster {members} --listen-client-urls {clients} \
         --advertise-client-urls {clients} --listen-peer-urls {peers} --initial-advertise-peer-urls {peers}"
    );
    spawn(db, node, "etcd", &arguments);
}

fn spawn(db: &Database, node: &str, program: &str, arguments: &str) {
    let log = File::options().append(true).create(true).open(db.path(node, "log")).unwrap();
    let mut command = db.hosts.command(node, program);
    command.args(arguments.split(' ')).current_dir(db.path(node, ""));
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
    std::thread::spawn(move || child.wait());
}
