//! The client hold with the real PgBouncer, which has its default timeouts and authentication (MD5).

use std::thread;

use rustix::process::Signal;

use hastmon_harness::cluster::machine::shell;
use hastmon_harness::cluster::postgresql::applications::{PASSWORD, THROUGH_PGBOUNCER, create_with_pgbouncer};
use hastmon_harness::cluster::postgresql::{self, TWO_COPIES};
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

fn start(options: &str) -> Option<Cluster> {
    let db = create_with_pgbouncer(
        &postgresql::settings(&TWO_COPIES),
        "remote_apply on",
        options,
        &["auth_type", "server_", "tcp_"],
    )?;
    Some(db.start_and_settle())
}

#[track_caller]
fn succeeds(db: &Cluster, arguments: &[&str]) {
    let output = db.ctl(db.settle(), arguments);
    assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
}

fn is_paused(db: &Cluster) -> bool {
    // The last two columns are `paused` and `disabled`.
    db.admin("SHOW DATABASES").stdout.lines().find(|row| row.starts_with("app|")).unwrap().ends_with("|1|0")
}

#[track_caller]
fn await_pooled_write(db: &Cluster) {
    wait_for("PgBouncer is not paused", || !is_paused(db));
    wait_for("a client writes", || db.psql(THROUGH_PGBOUNCER, "SELECT txid_current()").code == 0);
}

/// Runs `work` while a query occupies a server connection.
fn during_long_query(db: &Cluster, primary: &str, work: impl FnOnce()) {
    let client = db.start_client("report", &["psql", THROUGH_PGBOUNCER, "-c", "SELECT pg_sleep(600)"]);
    wait_for("the query runs", || {
        let sleepers =
            db.session(primary).unwrap().query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
        !sleepers.unwrap().is_empty() && db.admin("SHOW SERVERS").stdout.contains("|active|")
    });
    work();
    if process::alive(client) {
        process::signal(client, Signal::KILL);
    }
}

mod slow {
    use super::*;

    #[test]
    fn drain_apply_and_shutdown_fail_no_transaction() {
        let Some(db) = start("") else { return };
        db.under_pgbench(|| {
            let first = db.settle();
            succeeds(&db, &["drain", first]);
            succeeds(&db, &["undrain", first]);
            db.shell(first, &format!("sed -i 's, bin=/, bin=/./,' {CONFIG}"));
            let output = db.ctl(first, &["apply", "--yes"]);
            assert_eq!(output.code, 0, "{output:?}");
            assert_eq!(db.settle(), first, "the change was rolled out with a switchover");
            db.stop_daemon(first);
            db.await_write(|server| server != first);
        });
    }

    #[test]
    fn move_is_refused_if_clients_cannot_be_held() {
        let Some(db) = start("") else { return };
        let primary = db.settle();
        let is_refused = |arguments: &[&str], why: &str| {
            let output = db.ctl(primary, arguments);
            println!("{}{}", output.stdout, output.stderr);
            assert!(output.code != 0 && (output.stdout + &output.stderr).contains(why));
            await_pooled_write(&db);
        };
        db.under_pgbench(|| {
            during_long_query(&db, primary, || {
                is_refused(&["switchover", "db"], "long transaction");
                is_refused(&["restart", "db"], "long transaction");
            });
            db.set_pgbouncer_password("wrong");
            is_refused(&["switchover", "db"], "authentication failed");
            is_refused(&["check", "--run"], "authentication failed");
            db.set_pgbouncer_password(PASSWORD);
            db.site.hosts.cut_one_way(primary, "x");
            is_refused(&["switchover", "db"], &format!("pgbouncer {} database=app: cannot log in", address("x")));
            db.site.hosts.heal();
        });
        assert_eq!(db.settle(), primary);

        assert_eq!(db.admin("PAUSE app").code, 0);
        succeeds(&db, &["switchover", "db"]);
        db.settle();
        assert!(is_paused(&db), "an operator's pause is left alone");
    }

    #[test]
    fn no_fault_leaves_clients_held() {
        // Neither the limit nor PgBouncer's own retry comes within the time of a wait.
        let Some(db) = start("wait=8s limit=10m") else { return };
        assert_eq!(db.admin("SET server_login_retry = 600").code, 0);
        let interrupt = |fault: &dyn Fn(&str)| {
            let primary = db.settle();
            during_long_query(&db, primary, || {
                thread::scope(|scope| {
                    scope.spawn(|| db.ctl(primary, &["switchover", "db"]));
                    wait_for("PgBouncer is paused", || is_paused(&db));
                    fault(primary);
                    wait_for("PgBouncer is resumed", || !is_paused(&db));
                });
            });
            await_pooled_write(&db);
            primary
        };
        interrupt(&|primary| process::signal(db.daemon(primary).unwrap(), Signal::KILL));

        let primary = interrupt(&|primary| db.site.hosts.cut_one_way(primary, "x"));
        let warns = || db.ctl(primary, &["status", "--probe", "db"]).stdout.contains("may still hold its clients");
        wait_for("status warns", warns);
        db.site.hosts.heal();
        wait_for("the warning ends", || !warns());

        db.switch_on(interrupt(&|primary| db.switch_off(primary)));
        interrupt(&|primary| {
            db.settings.members.iter().for_each(|node| db.switch_off(node));
            db.settings.members.iter().filter(|node| **node != primary).for_each(|node| db.switch_on(node));
        });
    }

    #[test]
    fn pgbouncer_reconnects_at_once_after_failed_logins() {
        let Some(db) = start("") else { return };
        let retry = || db.admin("SHOW CONFIG").stdout.contains("server_login_retry|15|");
        wait_for("the setting is restored after the first start", retry);
        assert_eq!(db.admin("SET server_login_retry = 600").code, 0);
        succeeds(&db, &["stop", "db"]);
        db.start_client("early", &["psql", THROUGH_PGBOUNCER, "-c", "SELECT 1"]);
        wait_for("a login has failed", || db.client_log("pgbouncer").contains("closing because: connect "));
        assert_eq!(db.ctl("a", &["start", "db"]).code, 0);
        await_pooled_write(&db);
    }

    #[test]
    fn idle_database_of_a_wildcard_is_released_and_several_processes_are_refused() {
        let Some(mut db) =
            create_with_pgbouncer(&postgresql::settings(&TWO_COPIES), "", "wait=20s limit=10m", &["auth_type"])
        else {
            return;
        };
        let edit = "sed 's/^app =/* =/; $a listen_port = 6433\\nso_reuseport = 1' pgbouncer.ini >shared.ini";
        shell(&format!("cd '{}'; {edit}", db.client_file("").display()));
        db.edit_config(|text| text.replace(" database=app", ":6433 database=app"));
        let start_process = |db: &Cluster, name| {
            db.start_client(name, &["pgbouncer", "-u", "postgres", "shared.ini"]);
            wait_for("PgBouncer listens", || db.client_log(name).contains("process up"));
        };
        start_process(&db, "first");
        let shared_port = THROUGH_PGBOUNCER.replace("6432", "6433");
        db.start_daemons();
        db.start_clients();
        succeeds(&db, &["switchover", "db"]);
        assert_eq!(db.psql(&shared_port, "SELECT txid_current()").code, 0);

        start_process(&db, "second");
        let primary = db.settle();
        for arguments in [&["switchover", "db"], &["check", "--run"]] {
            let output = db.ctl(primary, arguments);
            assert!(output.code != 0 && format!("{output:?}").contains("several PgBouncer processes"), "{output:?}");
        }
        let pauses = |name| db.client_log(name).matches("PAUSE 'app'").count();
        assert_eq!((pauses("first"), pauses("second"), db.settle()), (1, 0, primary));
    }

    #[test]
    fn pgbouncer_that_is_gone_for_good_can_be_given_up() {
        let Some(db) = start("wait=8s limit=10m") else { return };
        let primary = db.settle();
        during_long_query(&db, primary, || {
            thread::scope(|scope| {
                scope.spawn(|| db.ctl(primary, &["switchover", "db"]));
                wait_for("PgBouncer is paused", || is_paused(&db));
                db.admin("SHUTDOWN");
            });
        });
        let says = |node: &str, text| db.ctl(node, &["status", "--probe", "db"]).stdout.contains(text);
        for node in db.data_nodes() {
            wait_for("status warns", || says(node, "may still hold its clients"));
            db.shell(node, &format!("sed -i '/^ *pgbouncer /d' {CONFIG}"));
            assert_eq!(db.ctl(node, &["reload"]).code, 0);
            wait_for("status names the record", || says(node, "remove client-hold-"));
            db.shell(node, "rm /var/lib/hastmon/client-hold-*.json");
            wait_for("the warning ends", || !says(node, "may still hold its clients"));
        }
    }

    #[test]
    fn switchover_and_restart_fail_no_transaction() {
        let Some(db) = start("wait=20s limit=2m") else { return };
        db.under_pgbench(|| ["switchover", "restart"].into_iter().for_each(|command| succeeds(&db, &[command, "db"])));
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes three minutes"]
    fn fifty_switchovers_fail_no_transaction() {
        let Some(db) = start("") else { return };
        let durations = db.under_pgbench(|| (0..50).for_each(|_| succeeds(&db, &["switchover", "db"])));
        println!("{} transactions, no error; the longest took {:.2} s", durations.len(), durations[0]);
    }
}
