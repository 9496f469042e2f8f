//! Shows that each check can fail, and that each fault of the hosts has its effect.
//!
//! A sabotage takes the place of a round's first half. It shortens only the limits that it is certain to exceed.

use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::process::Signal;

use crate::chaos;
use crate::commands::Scene;
use crate::judge::{Case, judge};
use crate::leaks::{self, Baseline, TOLERANCE_KB};
use crate::recoveries::stays_up;
use hastmon_harness::cluster::alerts::{ALL_CLEAR_LIMIT, TOPIC, check_all_clear};
use hastmon_harness::cluster::faults::program;
use hastmon_harness::cluster::job::faults::{expect_clean_exit, expect_reload};
use hastmon_harness::cluster::machine::{Machine, START_DELAY, Shortage};
use hastmon_harness::cluster::protocols::{Postgresql, Redis};
use hastmon_harness::cluster::report::{Check, Finding};
use hastmon_harness::cluster::settings::{Limits, Settings};
use hastmon_harness::cluster::site::{CLIENT_HOST, SHARED, Site, address};
use hastmon_harness::cluster::{CONFIG, Cluster, job, stack, wiki};
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for, wait_some};
use hastmon_harness::waiting::now;

const SHORT: Duration = Duration::from_secs(1);

/// Judges the cluster after `damage`, and expects these checks to fail.
#[track_caller]
fn expect(cluster: &Cluster, checks: &[Check], damage: impl FnOnce(&mut Case)) {
    let mut case = Case::new(Limits::PATIENT);
    damage(&mut case);
    let report = judge(&mut Scene { cluster, random: Random::new(0) }, case, format!("sabotage for {checks:?}"));
    println!("{report}");
    assert_failed(checks, &report.findings);
}

#[track_caller]
fn assert_failed(checks: &[Check], findings: &[Finding]) {
    for check in checks {
        assert!(findings.iter().any(|(found, _)| found == check), "{check:?} has not failed: {findings:?}");
    }
}

/// The primary and the standby of a resource.
fn roles<'a>(cluster: &'a Cluster, resource: &str) -> (&'a Machine, &'a Machine) {
    let primary = wait_some("the resource runs", || cluster.site.holder(resource));
    (primary, cluster.site.nodes().find(|node| node.name != primary.name).unwrap())
}

fn sql(node: &Machine, statement: &str) {
    wait_for(statement, || Postgresql::on(node, WAIT_TIMEOUT).and_then(|mut session| session.query(statement)).is_ok());
}

fn redis(node: &Machine, command: &str) {
    wait_for(command, || Redis::on(node, WAIT_TIMEOUT).and_then(|mut redis| redis.call(command)).is_ok());
}

fn succeed(cluster: &Cluster, host: &str, words: &str) {
    wait_for(words, || cluster.order(host, words) == Some(0));
}

fn block_clients(node: &Machine, port: u16) {
    node.shell(&format!("iptables -w -A INPUT -s {} -p tcp --dport {port} -j DROP", address(CLIENT_HOST)));
}

fn remove_data_and_copy_an_address(cluster: &Cluster) {
    expect(cluster, &[Check::RowLost, Check::KeyLost, Check::TwoAddresses], |_| {
        let [row, key] = ["db", "cache"].map(|resource| cluster.clients.of(resource).first().unwrap().number);
        sql(roles(cluster, "db").0, &format!("DELETE FROM written WHERE id = {row}"));
        redis(roles(cluster, "cache").0, &format!("SREM written {key}"));
        let (standby, address) = (roles(cluster, "web").1, address("web"));
        wait_for("the address is seen twice", || {
            standby.shell(&format!("ip address replace {address}/32 dev lo"));
            cluster.watch.has_seen(Check::TwoAddresses)
        });
        standby.shell(&format!("ip address flush dev lo to {address}"));
    });
}

fn run_an_endless_command(cluster: &Cluster) {
    expect(cluster, &[Check::CommandHangs], |case| {
        case.command = Some(cluster.begin("a", "history --follow"));
        case.limits.command = SHORT;
    });
}

fn edit_one_file(cluster: &Cluster) {
    let node = cluster.site.machine("b");
    let before = node.read(CONFIG);
    expect(cluster, &[Check::NoRecovery], |case| {
        node.save(CONFIG, &format!("{before}# only here\n"));
        case.limits.recovery = SHORT;
    });
    node.save(CONFIG, &before);
}

fn stop_a_resource(cluster: &Cluster) {
    expect(cluster, &[Check::NoRecovery, Check::Unreadable], |case| {
        succeed(cluster, "a", "stop cache");
        wait_for("the address is gone", || cluster.site.holder("cache").is_none());
        case.limits = Limits { recovery: SHORT, service: SHORT, ..case.limits };
    });
    succeed(cluster, "a", "start cache");
}

fn hold_the_clients(cluster: &Cluster) {
    expect(cluster, &[Check::ClientsHeld], |case| {
        wait_for("PgBouncer is paused", || cluster.pgbouncer("PAUSE app").is_ok());
        case.limits = Limits { recovery: SHORT, service: SHORT, ..case.limits };
    });
    cluster.pgbouncer("RESUME app").unwrap();
}

fn kill_a_paused_service(cluster: &Cluster) {
    expect(cluster, &[Check::PausedServiceStops], |case| {
        succeed(cluster, "a", "pause web");
        let servers = cluster.site.nodes().flat_map(|node| node.titled(|title| program(title).starts_with("nginx")));
        servers.for_each(|(_, pid)| process::signal(pid, Signal::KILL));
        case.must_keep_running = true;
        case.limits.service = SHORT;
    });
    succeed(cluster, "a", "resume web");
}

/// hastmon cannot see that a firewall keeps the clients from web, so its OK is false.
fn block_web(cluster: &Cluster) {
    expect(cluster, &[Check::NoService], |case| {
        cluster.site.nodes().for_each(|node| block_clients(node, 8080));
        case.limits.service = SHORT;
    });
    cluster.site.hosts.heal();
}

/// The clients reach the primary of db, but would not reach the standby.
fn block_the_standby(cluster: &Cluster) {
    expect(cluster, &[Check::NoFailover], |case| {
        block_clients(roles(cluster, "db").1, 5432);
        case.power_loss = Some("db");
        // A failover takes about half of this time.
        case.limits = Limits { failover: Duration::from_secs(8), service: SHORT, ..case.limits };
    });
    cluster.site.hosts.heal();
    cluster.mend();
}

/// Suspends hastmon on all hosts, so that nothing is demoted, and promotes the standbys by hand.
fn promote_the_standbys(cluster: &Cluster) {
    // Commits must not wait for a standby.
    let default = "set_config('synchronous_commit', 'local', true)";
    sql(roles(cluster, "db").0, &format!("ALTER TABLE written ADD COLUMN mode text DEFAULT {default}"));
    cluster.site.nodes().for_each(|node| sql(node, "SELECT mode FROM written LIMIT 0"));
    expect(cluster, &[Check::TwoPostgresql, Check::TwoRedis], |case| {
        suspend_hastmon(cluster, case);
        for node in cluster.site.nodes() {
            sql(node, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_promote() END");
            redis(node, "REPLICAOF NO ONE");
        }
        wait_for("two servers acknowledge rows", || cluster.clients.rows.two_primaries().is_some());
        wait_for("two servers accept keys", || cluster.watch.has_seen(Check::TwoRedis));
    });
}

/// Switches a off and on again, and prints when the first alert has arrived.
fn assert_two_alerts(cluster: &Cluster) {
    let began = now();
    cluster.site.machine("a").power_off();
    let first = wait_some("an alert arrives", || cluster.alerts.messages(TOPIC).pop());
    println!("after {:.1?}: {first}", now() - began);
    assert!(first.contains("a is unreachable"), "{first}");
    // The check must fail while the host is off. The wait also leaves time for alerts that must not come.
    assert!(check_all_clear(&cluster.alerts, WAIT_TIMEOUT).is_err());
    cluster.mend();
    check_all_clear(&cluster.alerts, ALL_CLEAR_LIMIT).unwrap();
    let all = cluster.alerts.messages(TOPIC);
    assert_eq!(all.len(), 2, "{all:#?}");
}

fn start_with(members: &'static [&'static str], resources: &'static [&'static str]) -> Option<Cluster> {
    let settings = Settings { uses_pgbouncer: false, limits: Limits::PATIENT, ..Settings::from_environment() };
    Cluster::start(&Settings { members, resources, ..settings })
}

/// Suspends hastmon on all hosts, so that it repairs nothing.
fn suspend_hastmon(cluster: &Cluster, case: &mut Case) {
    cluster.suspend_hastmon();
    // The judge must not wait for the suspended daemons.
    case.command = Some(cluster.site.machine("a").begin(&["sleep", "600"]));
    case.limits = Limits { command: Duration::ZERO, service: SHORT, ..case.limits };
}

#[test]
fn power_loss_drops_only_unsynced_data() {
    let Some(site) = Site::create(&["a"]) else { return };
    let host = site.machine("a");
    host.boot("sleep 600", false);
    host.save("/var/lib/synced", "text");
    // Any process on this machine may sync all file systems in between, so a second file may be needed.
    let mut attempts = 0..;
    wait_for("an unsynced file and an unsynced write in place are lost", || {
        let file = format!("/var/lib/unsynced-{}", attempts.next().unwrap());
        host.save("/var/lib/patched", "old");
        host.shell("printf new | dd of=/var/lib/patched conv=notrunc");
        std::fs::write(host.path(&file), "text").unwrap();
        host.power_off();
        host.boot("sleep 600", false);
        host.read(&file) != "text" && host.read("/var/lib/patched") == "old"
    });
    assert_eq!(host.read("/var/lib/synced"), "text");
}

#[test]
fn shortages_starve_a_host() {
    let Some(site) = Site::create(&["a"]) else { return };
    let host = site.machine("a");
    host.boot("sh /var/lib/service", false);
    host.save("/var/lib/service", "echo started >/run/started; exec sleep 600");
    host.starve(Shortage::ProgramStarts);
    let began = now();
    host.start_service();
    wait_for("the service has started", || !host.read("/run/started").is_empty());
    assert!(now() - began >= START_DELAY);
    host.mend();

    if host.starve(Shortage::Processor) {
        let _busy = host.begin(&["sh", "-c", "while :; do :; done"]);
        wait_for("the host waits for processor time", || host.groups.times_throttled() > 0);
    }
    host.mend();

    let write = host.begin(&["dd", "if=/dev/zero", "of=/var/lib/large", "bs=1M", "count=32", "conv=fsync"]);
    assert_eq!(write.wait(WAIT_TIMEOUT), Some(0));
    if host.starve(Shortage::Memory) {
        wait_for("the file no longer fits into memory", || {
            host.begin(&["dd", "if=/var/lib/large", "of=/dev/null", "bs=64k"]).wait(WAIT_TIMEOUT);
            pause(SHORT / 10);
            host.groups.pages_read_again() > 0
        });
    }
}

mod slow {
    use super::*;

    #[test]
    fn each_check_fails_after_its_sabotage() {
        let settings = Settings { uses_pgbouncer: true, limits: Limits::PATIENT, ..Settings::from_environment() };
        let Some(cluster) = Cluster::start(&Settings { members: &["a", "b", "w"], ..settings }) else { return };
        let sabotages = [
            remove_data_and_copy_an_address,
            run_an_endless_command,
            edit_one_file,
            hold_the_clients,
            block_web,
            stop_a_resource,
            kill_a_paused_service,
            block_the_standby,
            promote_the_standbys,
        ];
        for sabotage in sabotages {
            cluster.wait_until_healthy();
            sabotage(&cluster);
        }
    }

    #[test]
    fn power_loss_and_return_cause_two_alerts() {
        let Some(cluster) = Cluster::start(&Settings { has_alerts: true, ..Settings::from_environment() }) else {
            return;
        };
        assert_two_alerts(&cluster);
    }

    #[test]
    fn twenty_resources_also_cause_two_alerts() {
        let Some(cluster) = Cluster::start(&Settings { has_alerts: true, ..Settings::from_environment() }) else {
            return;
        };
        let node = cluster.site.machine("a");
        let mut config = node.read(CONFIG);
        for number in cluster.settings.resources.len()..20 {
            config += &format!("resource job{number} {{\n    process /bin/sleep infinity\n}}\n");
        }
        node.save(CONFIG, &config);
        assert_eq!(cluster.order("a", "apply --yes"), Some(0));
        cluster.wait_until_healthy();
        assert_two_alerts(&cluster);
    }

    #[test]
    fn each_check_of_wiki_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b", "w"], &["wiki"]) else { return };
        let stayed = stays_up(&cluster, "wiki", || succeed(&cluster, "a", "restart wiki"));
        assert!(matches!(stayed, Err((Check::NeedlessStop, _))));
        cluster.wait_until_healthy();
        let checks = [
            Check::FileLost,
            Check::FileNotKept,
            Check::UploadDamaged,
            Check::SqliteDamaged,
            Check::RepositoryDamaged,
            Check::WriterDisturbed,
            Check::StandbyLacksData,
            Check::SqliteNotCopied,
            Check::WrongCronHost,
        ];
        expect(&cluster, &checks, |case| {
            let ((primary, standby), first) =
                (roles(&cluster, "wiki"), cluster.clients.of("wiki").first().unwrap().number);
            suspend_hastmon(&cluster, case);
            case.limits = Limits { service: SHORT * 5, recovery: SHORT, ..case.limits };
            for node in cluster.site.nodes() {
                node.shell(&format!("find /var/lib -name upload-{first} -delete; echo true >{}", wiki::CRON_GUARD));
            }
            primary.save(&wiki::upload(u32::MAX), "half");
            primary.save(&format!("{}/refs/heads/without-commit", wiki::REPOSITORY), &"1".repeat(40));
            // An installation may have been suspended, so the standby's database cannot be opened.
            standby.shell(&format!("cd {}; rm delete.db*; sqlite3 delete.db 'CREATE TABLE written (id)'", wiki::TREE));
            // The pages of a table without an entry in the schema are damage that leaves the rows readable.
            let sql =
                "CREATE TABLE leak (x); CREATE TRIGGER fail BEFORE INSERT ON written BEGIN SELECT raise(FAIL, 'no'); END;
                PRAGMA writable_schema = ON; DELETE FROM sqlite_master WHERE name = 'leak'";
            let options = "-cmd '.timeout 30000' -cmd '.dbconfig defensive off'";
            primary.shell(&format!("sqlite3 {options} {}/wal.db \"{sql}\"", wiki::TREE));
            wait_for("the service gets an error", || !primary.read(wiki::ERRORS).is_empty());
        });
    }

    #[test]
    fn each_check_of_shop_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b", "w"], &["shop"]) else { return };
        expect(&cluster, &[Check::RowLost, Check::StandbyLacksData], |case| {
            let (primary, first) = (roles(&cluster, "shop").0, cluster.clients.orders.first().unwrap().number);
            suspend_hastmon(&cluster, case);
            // A logged commit would wait, because replication passes through hastmon.
            let sql = format!("DELETE FROM written WHERE id = {first}; INSERT INTO written VALUES (1000000000)");
            primary.shell(&format!("mariadb app -e 'SET sql_log_bin = 0; {sql}'"));
        });
    }

    #[test]
    fn comparison_of_copies_fails_after_its_sabotage() {
        let Some(cluster) = Cluster::start(&chaos::settings()) else { return };
        let primary = roles(&cluster, "shop").0.name;
        let replicas = cluster.site.nodes().filter(|node| node.name != primary);
        let sabotages = [
            ("INSERT INTO written VALUES (-1)", "the checksum of written differs"),
            ("CREATE INDEX stray ON written (id)", "the definition of written differs"),
        ];
        for (replica, (damage, difference)) in replicas.zip(sabotages) {
            replica.shell(&format!("mariadb app -e 'SET sql_log_bin = 0; {damage}'"));
            // hastmon may find the change itself, so the false OK has to be simulated.
            let limits = Limits { service: SHORT, ..Limits::PATIENT };
            let found = chaos::copies::compare_under(&cluster, limits, || serde_json::json!({"level": "ok"}));
            assert!(matches!(&found, Err((Check::CopiesDiffer, why)) if why.contains(difference)), "{found:?}");
            assert_eq!(cluster.order(replica.name, "replica rebuild --yes shop"), Some(0));
            chaos::copies::compare(&cluster, Limits::PATIENT).unwrap();
        }
    }

    #[test]
    fn check_of_the_shared_address_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b"], &[SHARED]) else { return };
        expect(&cluster, &[Check::TwoAddresses], |case| {
            suspend_hastmon(&cluster, case);
            roles(&cluster, SHARED).1.shell(&format!("ip address add {}/32 dev lo", address(SHARED)));
        });
    }

    #[test]
    fn each_check_of_stack_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b", "w"], &["stack"]) else { return };
        let checks = [
            Check::FileLost,
            Check::FileNotKept,
            Check::StandbyLacksData,
            Check::TwoContainers,
            Check::NotOneInstance,
            Check::OldVersion,
        ];
        expect(&cluster, &checks, |case| {
            let ((primary, standby), first) =
                (roles(&cluster, "stack"), cluster.clients.of("stack").first().unwrap().number);
            wait_for("the standby has a file", || stack::stored(standby).is_ok_and(|numbers| !numbers.is_empty()));
            suspend_hastmon(&cluster, case);
            cluster
                .site
                .nodes()
                .for_each(|node| _ = node.shell(&format!("find /var/lib -path '*/data/{first}' -delete")));
            primary.save(&format!("{}/1000000000", stack::DATA), "1000000000\n");
            standby.shell("echo 2 >/var/lib/stack/schema; /usr/local/sbin/docker compose up --detach");
            wait_for("the container is seen twice", || cluster.watch.has_seen(Check::TwoContainers));
        });
    }

    #[test]
    fn each_check_of_job_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b", "w"], &["job"]) else { return };
        expect(&cluster, &[Check::WrongReload, Check::UncleanExit], |_| {
            let witness = cluster.site.machine("w");
            expect_reload(&cluster, witness, false);
            expect_clean_exit(&cluster, witness, &[Signal::KILL]);
        });
        expect(&cluster, &[Check::TwoJobs, Check::NotOneInstance], |case| {
            suspend_hastmon(&cluster, case);
            // No hook runs on the witness, so none can interfere with this one.
            cluster.site.machine("w").shell(&format!("{} start job", job::SCRIPT));
            wait_for("the service is seen twice", || cluster.watch.has_seen(Check::TwoJobs));
        });
    }

    #[test]
    fn each_check_for_leaks_fails_after_its_sabotage() {
        let Some(cluster) = start_with(&["a", "b", "w"], &["job"]) else { return };
        let (baseline, host) = (Baseline::measure(&cluster), cluster.site.machine("b"));
        // Each process whose title begins like this counts as one of hastmon's.
        let program = format!("import time; kept = b'x' * {TOLERANCE_KB} * 2048; time.sleep(600)");
        let _stray = host.begin(&["bash", "-c", "exec -a hastmon-stray /usr/bin/python3 -c \"$0\"", &program]);
        host.save("/run/hastmon.pid.stray", "");
        let checks = [Check::ProcessLeak, Check::DescriptorLeak, Check::MemoryLeak, Check::FileLeak];
        wait_for("each leak is found", || {
            // The daemon closes a silent connection after a while.
            let _connection = UnixStream::connect(host.path("/run/hastmonctl")).unwrap();
            let found = baseline.leaks(&cluster, Duration::ZERO);
            checks.iter().all(|check| found.iter().any(|(failed, _)| failed == check))
        });
        assert_failed(&[Check::ProcessLeak, Check::FileLeak], &leaks::shut_down(&cluster, SHORT));
    }
}
