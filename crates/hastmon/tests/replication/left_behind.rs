//! Tests of the comparison that the primary runs by itself. tests/booted/advice has those that need systemd.

mod slow {
    use std::time::Duration;

    use hastmon_harness::cluster::redis::resource::{self, other, start_all, wait_in_sync};
    use hastmon_harness::cluster::{ASK_INTERVAL, Cluster};
    use hastmon_harness::time::{pause, wait_some_within};

    use crate::{LEASE, PAIR};

    const SERVICE: &str = "exec 3>>/var/lib/srv/queue@$(hostname); exec sleep 1000";
    const LINES: &str = "directory /var/lib/srv\nprocess /bin/sh /var/lib/service /var/lib/key";
    /// Several times what two comparisons take.
    const LIMIT: Duration = Duration::from_secs(150);

    #[track_caller]
    fn wait_shown(cluster: &Cluster, text: &str) -> String {
        wait_some_within(LIMIT, &format!("cluster shows {text}"), || {
            pause(ASK_INTERVAL);
            Some(cluster.ctl("w", &["cluster"]).stdout).filter(|shown| shown.contains(text))
        })
    }

    #[test]
    fn cluster_names_what_the_service_uses_until_it_is_marked_as_local() {
        let Some(cluster) = &Cluster::create(&resource::hosts(PAIR)) else { return };
        for node in cluster.site.nodes() {
            node.save("/var/lib/service", SERVICE);
            node.shell("cd /var/lib; mkdir srv package; hostname >package/state; echo key >key; chmod 600 key");
        }
        resource::configure(cluster, &format!("{LINES}\n{LEASE}"));
        start_all(cluster);
        let primary = wait_in_sync(cluster);
        let standby = other(cluster, primary);
        cluster.site.machine(standby).shell("chmod 644 /var/lib/key");

        let shown = wait_shown(cluster, &format!("root:root 600 on {primary}, but root:root 644 on {standby}"));
        assert!(shown.starts_with("WARNING") && shown.contains("[left-behind]"), "{shown}");
        assert!(shown.contains(&format!("/var/lib/srv/queue@{primary} is named after this host")), "{shown}");
        assert!(!shown.contains("package") && cluster.ctl("w", &["check"]).stdout.contains("/var/lib/package"));

        let local = format!("local_path /var/lib/key /var/lib/srv/queue@{primary}");
        resource::configure(cluster, &format!("{LINES}\n{local}\n{LEASE}"));
        PAIR.iter().for_each(|node| assert_eq!(cluster.ctl(node, &["reload"]).code, 0));
        wait_shown(cluster, "OK: ");
    }

    #[test]
    fn check_names_data_under_the_resource_that_uses_it_even_if_another_moves_it() {
        let Some(cluster) = &Cluster::create(&resource::hosts(PAIR)) else { return };
        for node in cluster.site.nodes() {
            node.shell("cd /var/lib; mkdir alpha chat old; hostname | tee chat/contacts >old/state");
            node.save("/var/lib/service", "exec sleep 1000");
        }
        let configure = |more: &str| {
            cluster.configure(&format!(
                "resource alpha {{\ndirectory /var/lib/alpha\n{more}\nprocess /bin/sleep 1001\n{LEASE}\n}}\n\
                 resource omega {{\nprocess /bin/sh /var/lib/service /var/lib/chat\n{LEASE}\n}}\n"
            ));
        };
        let wait_said = |text: &str| {
            wait_some_within(LIMIT, &format!("check says {text}"), || {
                pause(ASK_INTERVAL);
                Some(cluster.ctl("w", &["check"]).stdout).filter(|said| said.contains(text))
            })
        };
        configure("");
        start_all(cluster);
        let said = wait_said("omega: /var/lib/chat would stay behind in a move (");
        assert!(!said.contains("alpha: /var/lib/") && said.matches("/var/lib/old").count() == 1, "{said}");
        assert!(said.contains("no resource is known to use them: /var/lib/old."), "{said}");

        cluster.site.machine("b").shell("rm /var/lib/chat/contacts");
        configure("directory /var/lib/chat");
        PAIR.iter().for_each(|node| assert_eq!(cluster.ctl(node, &["reload"]).code, 0));
        let warning = "/var/lib/chat would stay behind in a move, because it moves with alpha";
        let said = wait_said(warning);
        assert!(said.lines().any(|line| line.starts_with("warning: omega: ") && line.contains(warning)), "{said}");
    }
}
