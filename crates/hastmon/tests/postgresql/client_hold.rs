//! The client hold with the real PgBouncer, which has its default timeouts and authentication (MD5).

use std::thread;

use rustix::process::Signal;

use hastmon_harness::applications::THROUGH_PGBOUNCER;
use hastmon_harness::database::{Database, address};
use hastmon_harness::process;
use hastmon_harness::time::wait_for;

fn start(options: &str) -> Option<Database> {
    let db = Database::with_pgbouncer("remote_apply on", options, &["auth_type", "server_", "tcp_"])?;
    db.nodes.iter().for_each(|node| db.shell(node, "cp -p ../hastmon.conf ."));
    Some(db.boot())
}

#[track_caller]
fn succeeds(db: &Database, arguments: &[&str]) {
    let output = db.ctl(db.settle(), arguments);
    assert_eq!(output.code, 0, "{arguments:?}: {output:?}");
}

fn is_paused(db: &Database) -> bool {
    // The last two columns are `paused` and `disabled`.
    db.admin("SHOW DATABASES").stdout.lines().find(|row| row.starts_with("app|")).unwrap().ends_with("|1|0")
}

#[track_caller]
fn await_pooled_write(db: &Database) {
    wait_for("PgBouncer is not paused", || !is_paused(db));
    wait_for("a client writes", || db.psql(THROUGH_PGBOUNCER, "SELECT txid_current()").code == 0);
}

/// Runs `work` while a query occupies a server connection.
fn during_long_query(db: &Database, primary: &str, work: impl FnOnce()) {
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

#[test]
fn switchover_and_restart_fail_no_transaction() {
    let Some(db) = start("wait=20s limit=2m") else { return };
    db.under_pgbench(|| ["switchover", "restart"].into_iter().for_each(|command| succeeds(&db, &[command, "db"])));
}

#[test]
#[ignore = "takes three minutes"]
fn fifty_switchovers_fail_no_transaction() {
    let Some(db) = start("") else { return };
    let durations = db.under_pgbench(|| (0..50).for_each(|_| succeeds(&db, &["switchover", "db"])));
    println!("{} transactions, no error; the longest took {:.2} s", durations.len(), durations[0]);
}

#[test]
#[ignore = "belongs to the long tier"]
fn drain_apply_and_shutdown_fail_no_transaction() {
    let Some(db) = start("") else { return };
    db.under_pgbench(|| {
        let first = db.settle();
        succeeds(&db, &["drain", first]);
        succeeds(&db, &["undrain", first]);
        db.shell(first, "sed -i 's, bin=/, bin=/./,' hastmon.conf");
        let output = db.hosts.inside(first, || db.ctl(first, &["apply", "--yes"]));
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(db.settle(), first, "the change was rolled out with a switchover");
        process::signal(db.pid(first, "run/pid"), Signal::TERM);
        db.await_write(|server| server != first);
    });
}

#[test]
#[ignore = "belongs to the long tier"]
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
        db.shell("", "sed -i s/^/wrong/ password");
        is_refused(&["switchover", "db"], "authentication failed");
        db.hosts.inside(primary, || is_refused(&["check", "--run"], "authentication failed"));
        db.shell("", "sed -i s/wrong// password");
        db.hosts.cut_one_way(primary, "x");
        is_refused(&["switchover", "db"], &format!("pgbouncer {} database=app: cannot log in", address("x")));
        db.hosts.heal();
    });
    assert_eq!(db.settle(), primary);

    assert_eq!(db.admin("PAUSE app").code, 0);
    succeeds(&db, &["switchover", "db"]);
    db.settle();
    assert!(is_paused(&db), "an operator's pause is left alone");
}

#[test]
#[ignore = "belongs to the long tier"]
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
    interrupt(&|primary| {
        process::signal(db.pid(primary, "run/pid"), Signal::KILL);
        db.start_daemon(primary);
    });

    let primary = interrupt(&|primary| db.hosts.cut_one_way(primary, "x"));
    let warns = || db.ctl(primary, &["status", "--probe", "db"]).stdout.contains("may still hold its clients");
    wait_for("status warns", warns);
    db.hosts.heal();
    wait_for("the warning ends", || !warns());

    db.power_on(interrupt(&|primary| db.power_off(primary)));
    interrupt(&|primary| {
        db.nodes.iter().for_each(|node| db.power_off(node));
        db.nodes.iter().filter(|node| **node != primary).for_each(|node| db.power_on(node));
    });
}

#[test]
#[ignore = "belongs to the long tier"]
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
    let Some(db) = Database::with_pgbouncer("", "wait=20s limit=10m", &["auth_type"]) else { return };
    let script = "sed 's/^app =/* =/; $a listen_port = 6433\\nso_reuseport = 1' pgbouncer.ini >shared.ini
                  sed -i 's/ database=app/:6433&/' hastmon.conf";
    db.shell("", script);
    db.nodes.iter().for_each(|node| db.shell(node, "cp -p ../hastmon.conf ."));
    let start_process = |name| {
        db.start_client(name, &["pgbouncer", "-u", "postgres", "shared.ini"]);
        wait_for("PgBouncer listens", || db.client_log(name).contains("process up"));
    };
    start_process("first");
    let shared_port = THROUGH_PGBOUNCER.replace("6432", "6433");
    db.nodes.iter().for_each(|node| db.start_daemon(node));
    db.start_clients();
    succeeds(&db, &["switchover", "db"]);
    assert_eq!(db.psql(&shared_port, "SELECT txid_current()").code, 0);

    start_process("second");
    let primary = db.settle();
    for arguments in [&["switchover", "db"], &["check", "--run"]] {
        let output = db.hosts.inside(primary, || db.ctl(primary, arguments));
        assert!(output.code != 0 && format!("{output:?}").contains("several PgBouncer processes"), "{output:?}");
    }
    let pauses = |name| db.client_log(name).matches("PAUSE 'app'").count();
    assert_eq!((pauses("first"), pauses("second"), db.settle()), (1, 0, primary));
}

#[test]
#[ignore = "belongs to the long tier"]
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
        db.shell(node, "sed -i '/^ *pgbouncer /d' hastmon.conf");
        assert_eq!(db.ctl(node, &["reload"]).code, 0);
        wait_for("status names the record", || says(node, "remove client-hold-"));
        db.shell(node, "rm state/client-hold-*.json");
        wait_for("the warning ends", || !says(node, "may still hold its clients"));
    }
}
