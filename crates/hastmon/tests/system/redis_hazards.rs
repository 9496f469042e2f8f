//! The warning about the certificate of a Redis server.

use std::process::Command;

use hastmon_harness::command::run;
use hastmon_harness::redis::{self, call};
use hastmon_harness::time::wait_for;

#[test]
#[ignore = "long tier: needs a server that was built with TLS"]
fn replica_warns_of_its_certificate_until_a_new_one_is_loaded() {
    let settings = "tls-port 6380\ntls-cert-file db.crt\ntls-key-file db.key\ntls-ca-cert-file db.crt";
    let Some(cluster) = &redis::cluster(&["a", "b", "w"], settings, "lease 5\nkill_timeout 2") else { return };
    let issue = |node: &str, days: u32| {
        let request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db";
        let script = format!("{request} -keyout db.key -out db.crt -days {days}; chown {} db.*", redis::SERVER_UID);
        let output =
            run(Command::new("sh").args(["-ec", &script]).current_dir(cluster.lab.node_dir(node).join("data")));
        assert_eq!(output.code, 0, "{output:?}");
    };
    issue("a", 2);
    issue("b", 2);
    cluster.lab.start_all();
    let replica = cluster.other(cluster.wait_in_sync());
    let warns = || cluster.copy("w", replica)["warnings"].to_string().contains("certificate expires on");
    wait_for("the replica warns", warns);
    issue(replica, 90);
    call(cluster, replica, "CONFIG SET tls-cert-file \"db.crt\"");
    wait_for("the warning ends", || !warns());
}
