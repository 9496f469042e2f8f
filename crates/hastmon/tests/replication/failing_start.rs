//! Tests that a standby whose start fails does not cost the last primary its unsent files.

mod slow {
    use hastmon_harness::cluster::redis::resource::{log, power_off, start};
    use hastmon_harness::time::wait_for;

    use crate::PAIR;
    use crate::takeover::{DIRECTORY, FILES, REDIS, page, running, said};

    #[test]
    fn last_primary_continues_with_all_its_files() {
        for lines in [DIRECTORY.to_owned(), format!("{REDIS}\n{DIRECTORY}")] {
            let Some(cluster) = &running(PAIR, &lines) else { return };
            // No check can foresee this failure.
            cluster.site.machine("b").shell("cp /bin/false /var/lib/service");
            cluster.site.hosts.isolate("a");
            cluster.site.machine("a").save(&format!("{FILES}/page"), "never sent");
            power_off(cluster, "a");
            wait_for("b has tried twice", || log(cluster, "b").contains("attempt 2 of"));
            start(cluster, "a");
            wait_for("b gets the last change", || page(cluster, "b") == "never sent");
            assert_eq!(page(cluster, "a"), "never sent");
            let status = said(cluster, "a", &["status"]);
            assert!(!status.contains("set aside"), "{status}");
        }
    }
}
