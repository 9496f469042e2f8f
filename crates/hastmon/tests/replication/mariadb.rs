//! Moves without a test commit or a comparison, and power losses with `sync_relay_log=0`. Those drop all that is not synced.

mod slow {
    use hastmon_harness::cluster::machine::Machine;
    use hastmon_harness::cluster::settings::Settings;
    use hastmon_harness::cluster::{Cluster, shop};
    use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};
    use hastmon_harness::waiting::now;

    use crate::PAIR;

    /// The primary and the standby, once all is well and a client has written.
    fn roles(cluster: &Cluster) -> (&Machine, &Machine) {
        cluster.wait_until_healthy();
        let written = cluster.clients.orders.count();
        wait_for("a client writes", || cluster.clients.orders.count() > written + 20);
        let primary = wait_some("the resource runs", || cluster.site.holder("shop"));
        (primary, cluster.site.nodes().find(|node| node.name != primary.name).unwrap())
    }

    fn await_service(cluster: &Cluster, node: &Machine) {
        let since = now();
        wait_for("the client is served", || {
            cluster.site.holders("shop") == [node.name] && cluster.clients.unserved(since).is_empty()
        });
    }

    #[track_caller]
    fn assert_serves_all_rows(cluster: &Cluster, node: &Machine) {
        await_service(cluster, node);
        let until = now();
        assert_eq!(cluster.clients.orders.take_missing(&shop::stored(node, WAIT_TIMEOUT).unwrap(), until).len(), 0);
    }

    /// The output of `explain`, without its line breaks.
    fn explanation(cluster: &Cluster, node: &Machine) -> String {
        cluster.ask(node.name, "explain shop").split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Cuts the power of both data nodes at once, and lets only the standby return.
    fn black_out(cluster: &Cluster, primary: &Machine, standby: &Machine) {
        primary.freeze();
        standby.power_off();
        primary.power_off();
        cluster.power_on(standby);
        wait_for("the standby says why it waits", || {
            let text = explanation(cluster, standby);
            ["may lack the last commits", "hastmonctl takeover shop"].iter().all(|words| text.contains(words))
        });
        assert!(cluster.site.holder("shop").is_none());
    }

    #[test]
    fn primary_that_cannot_commit_refuses_a_switchover_but_can_give_up_its_role() {
        let settings = Settings { line: "stop_timeout 20".to_owned(), ..Settings::new(PAIR, &["shop"]) };
        let Some(cluster) = Cluster::start(&settings) else { return };
        let (primary, standby) = roles(&cluster);
        let _backup = primary.begin(&["mariadb", "-e", "FLUSH TABLES WITH READ LOCK; DO SLEEP(600)"]);
        wait_for("the lock is reported", || cluster.summary().contains("commits wait for a lock"));
        let refused = cluster.ctl(primary.name, &["switchover", "shop"]);
        assert!(refused.code != 0 && format!("{refused:?}").contains("cannot commit"), "{refused:?}");
        assert_eq!(cluster.site.holders("shop"), [primary.name]);
        assert_eq!(cluster.order(primary.name, "role secondary shop"), Some(0));
        assert_serves_all_rows(&cluster, standby);
    }

    #[test]
    fn standby_that_may_have_other_values_waits_for_the_old_primary_or_an_order() {
        let Some(cluster) = Cluster::start(&Settings::new(PAIR, &["shop"])) else { return };
        let change_and_power_off = |table: &str, column: &str| {
            let (primary, standby) = roles(&cluster);
            primary.shell(&format!(
                "mariadb app -e 'CREATE TABLE {table} (PRIMARY KEY (seq)) SELECT seq FROM seq_1_to_9'"
            ));
            wait_for("the standby has compared the table", || {
                let catalog =
                    serde_json::from_str::<serde_json::Value>(&standby.read("/var/lib/mysql/hastmon-tables.json"));
                catalog.is_ok_and(|catalog| catalog["tables"][format!("app/{table}")]["columns"].is_u64())
            });
            primary.shell(&format!("mariadb app -e 'ALTER TABLE {table} ADD {column}, FORCE'"));
            primary.power_off();
            (primary, standby)
        };
        let await_refusal = |standby: &Machine| {
            wait_for("the standby says why it waits", || {
                let text = explanation(&cluster, standby);
                ["may differ from the primary's", "hastmonctl takeover shop"].iter().all(|words| text.contains(words))
            });
            println!("{}\n{}", cluster.ask(standby.name, "explain shop"), cluster.ask("w", "cluster"));
            assert!(cluster.site.holder("shop").is_none());
        };

        let (_, standby) = change_and_power_off("plain", "note int DEFAULT 7");
        assert_serves_all_rows(&cluster, standby);
        cluster.mend();

        let (primary, standby) = change_and_power_off("first", "token uuid DEFAULT uuid()");
        await_refusal(standby);
        cluster.mend();
        assert_serves_all_rows(&cluster, primary);
        let tokens = |node: &Machine| node.output(&["mariadb", "app", "-e", "SELECT * FROM first"]).stdout;
        wait_for("the standby is cloned", || tokens(standby) == tokens(primary));

        let (_, standby) = change_and_power_off("second", "token uuid DEFAULT uuid()");
        await_refusal(standby);
        assert_eq!(cluster.order(standby.name, "takeover --yes shop"), Some(0));
        assert_serves_all_rows(&cluster, standby);
    }

    #[test]
    fn one_power_loss_loses_no_commit_and_two_wait_for_the_old_primary_or_an_order() {
        let settings = Settings { mariadb_options: "sync_relay_log=0".to_owned(), ..Settings::new(PAIR, &["shop"]) };
        let Some(cluster) = Cluster::start(&settings) else { return };

        let (primary, standby) = roles(&cluster);
        standby.power_off();
        assert_serves_all_rows(&cluster, primary);
        cluster.mend();

        let (primary, standby) = roles(&cluster);
        primary.power_off();
        assert_serves_all_rows(&cluster, standby);
        cluster.mend();

        let (primary, standby) = roles(&cluster);
        black_out(&cluster, primary, standby);
        cluster.mend();
        assert_serves_all_rows(&cluster, primary);

        let (primary, standby) = roles(&cluster);
        black_out(&cluster, primary, standby);
        assert_eq!(cluster.order(standby.name, "takeover --yes shop"), Some(0));
        await_service(&cluster, standby);
    }
}
