//! Redis with TLS.

mod slow {
    use hastmon_harness::cluster::redis::{PASSWORD, SERVER_UID};

    use super::super::*;

    #[test]
    fn own_tls_keeps_the_keys_and_survives_a_failover() {
        let Some(cluster) = &redis::create(PAIR, "", LEASE) else { return };
        cluster.edit_config(|config| format!("remote_apply on\n{config}"));
        start_all(cluster);
        call(cluster, wait_in_sync(cluster), "SET note kept");
        let first = cluster.site.machine("a");
        first.shell(&format!("cd {DATA}; {}", hastmon_testing::certificate::issue("tls", 90)));
        for node in cluster.site.nodes() {
            for file in ["crt", "key"].map(|kind| format!("{DATA}/tls.{kind}")) {
                node.save(&file, &first.read(&file));
                node.shell(&format!("chown {SERVER_UID} {file}"));
            }
        }
        let files = "tls-port 6380\ntls-cert-file tls.crt\ntls-key-file tls.key\ntls-ca-cert-file tls.crt";
        for lines in [files, "tls-replication yes", "port 0"] {
            ["a", "b"].iter().for_each(|node| _ = edit_config(cluster, node, |config| format!("{config}{lines}\n")));
            order(cluster, "a", &["apply", "--yes", "--restart"]);
        }
        let old = wait_in_sync(cluster);
        sync_and_power_off(cluster, old);
        assert_eq!(wait_in_sync(cluster), other(cluster, old));
        start(cluster, old);
        wait_in_sync(cluster);
        // The server has no persistence and no plain port, so the key can only have arrived with TLS.
        let client = "redis-cli --tls -p 6380 --cacert tls.crt --cert tls.crt --key tls.key --no-auth-warning";
        assert_eq!(cluster.site.machine(old).shell(&format!("cd {DATA}; {client} -a {PASSWORD} GET note")), "kept\n");
        assert_eq!(call(cluster, old, "PING"), "");
    }

    #[test]
    fn replica_warns_of_its_certificate_until_a_new_one_is_loaded() {
        let settings = "tls-port 6380\ntls-cert-file db.crt\ntls-key-file db.key\ntls-ca-cert-file db.crt";
        let Some(cluster) = &redis::create(PAIR, settings, LEASE) else { return };
        let issue = |node: &str, days: u32| {
            let script = hastmon_testing::certificate::issue("db", days);
            cluster.site.machine(node).shell(&format!("cd {DATA}; {script}; chown {SERVER_UID} db.*"));
        };
        issue("a", 2);
        issue("b", 2);
        start_all(cluster);
        let replica = other(cluster, wait_in_sync(cluster));
        let warns = || copy(cluster, "w", replica)["warnings"].to_string().contains("certificate expires on");
        wait_for("the replica warns", warns);
        issue(replica, 90);
        call(cluster, replica, "CONFIG SET tls-cert-file \"db.crt\"");
        wait_for("the warning ends", || !warns());
    }
}
