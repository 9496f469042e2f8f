//! Runs the Redis recipe of docs/encryption.md. Only its paths, the user, the resource's name and scp are replaced.

use std::fs;
use std::process::Command;

use hastmon_harness::command::run;
use hastmon_harness::redis::{self, PASSWORD, SERVER_UID};
use hastmon_harness::tls_recipe;

#[test]
fn tls_recipe_keeps_the_keys_and_survives_a_failover() {
    let Some(cluster) = &redis::cluster(&["a", "b", "w"], "", "lease 5\nkill_timeout 2") else { return };
    let lab = &cluster.lab;
    lab.write_config(&format!("remote_apply on\n{}", fs::read_to_string(lab.config()).unwrap()));
    lab.start_all();
    redis::call(cluster, cluster.wait_in_sync(), "SET note kept");
    let directory = |node: &str| lab.node_dir(node).display().to_string();
    for (node, command) in tls_recipe::steps("Redis") {
        let command = command
            .replace("--restart cache", &format!("--restart {}", cluster.name()))
            .replace("chown redis", &format!("chown {SERVER_UID}"))
            .replace("scp ", "cp ")
            .replace("192.0.2.2:/etc/redis", &directory("b"))
            .replace("/etc/redis", &directory(node));
        let output = match command.strip_prefix("hastmonctl ") {
            Some(arguments) => lab.ctl(node, &arguments.split(' ').collect::<Vec<_>>()),
            None => run(Command::new("sh").args(["-ec", &command])),
        };
        assert_eq!(output.code, 0, "{command}: {output:?}");
    }
    let old = cluster.wait_in_sync();
    lab.power_off(old);
    assert_eq!(cluster.wait_in_sync(), cluster.other(old));
    lab.hosts().heal();
    lab.start(old);
    cluster.wait_in_sync();
    // The server has no persistence and no plain port, so the key can only have arrived with TLS.
    let get = format!("redis-cli --tls -p 6380 --cacert tls.crt --cert tls.crt --key tls.key -a {PASSWORD} GET note");
    let output = run(lab.hosts().command(old, "sh").args(["-c", &get]).current_dir(lab.node_dir(old)));
    assert_eq!(output.stdout, "kept\n", "{output:?}");
    assert_eq!(redis::call(cluster, old, "PING"), "");
}
