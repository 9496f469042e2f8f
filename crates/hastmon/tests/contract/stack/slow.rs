//! Upgrades, slow starts and faulty files of a Compose stack, with the mock engine of the harness.

use std::time::Duration;

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::settings::{Limits, Settings};
use hastmon_harness::cluster::site::address;
use hastmon_harness::cluster::stack::{DATA, FILE, IMAGE, MIGRATION, STARTED_IMAGE};
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::time::{assert_stays, wait_some_within};

use crate::WITH_WITNESS;

fn create() -> Option<Cluster> {
    Cluster::create(&Settings::new(WITH_WITNESS, &["stack"]))
}

#[track_caller]
fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    wait_some_within(Limits::PATIENT.recovery, what, || condition().then_some(()));
}

/// Returns the primary and the standby.
fn launch(cluster: &mut Cluster) -> (&'static str, &'static str) {
    cluster.launch();
    if cluster.site.holders("stack") == ["a"] { ("a", "b") } else { ("b", "a") }
}

fn runs(node: &Machine) -> bool {
    node.shell("/usr/local/sbin/docker is-running || :").contains("yes")
}

#[test]
fn check_refuses_a_stack_that_differs_from_its_file_or_is_open_to_all() {
    let Some(cluster) = create() else { return };
    let a = cluster.site.machine("a");
    a.shell("/usr/local/sbin/docker compose up --detach");
    let errors = || {
        let said = cluster.ask("a", "check");
        said.lines().filter(|line| line.starts_with("error") && line.contains("compose")).collect::<String>()
    };
    for (fault, repair, named) in [
        (
            &*format!("sed -i 's|[.]/data|~/data|' {FILE}"),
            &*format!("sed -i 's|~|.|' {FILE}"),
            "would mount /root/data",
        ),
        (&format!("echo 2 >{IMAGE}"), &format!("rm {IMAGE}"), "runs another image"),
        ("touch /var/lib/engine/stray", "rm /var/lib/engine/stray", "files (with stack_files)"),
        ("chmod o+w /var/lib/stack", "chmod o-w /var/lib/stack", "chmod o-w /var/lib/stack"),
        (
            &format!("sed -i 's|8082:|203.0.113.7:&|' {FILE}"),
            &format!("sed -i 's|203.0.113.7:||' {FILE}"),
            "203.0.113.7",
        ),
    ] {
        a.shell(fault);
        assert!(errors().contains(named), "{fault}: {}", errors());
        a.shell(repair);
    }
    assert_eq!(errors(), "");
}

#[test]
fn old_version_gets_no_migrated_data_also_after_a_boot() {
    let Some(mut cluster) = create() else { return };
    let (old, new) = launch(&mut cluster);
    let [primary, standby] = [old, new].map(|name| cluster.site.machine(name));
    standby.save(IMAGE, "2");
    standby.save(MIGRATION, "echo 2 >schema; sleep 0.5; exit 1");
    eventually("the versions differ", || cluster.ask(old, "cluster").contains("image"));
    let _switchover = cluster.begin(old, &format!("switchover stack {new}"));
    eventually("the migrated data arrives", || primary.read(&format!("{DATA}/schema")) == "2\n");
    eventually("the old primary runs the new version", || runs(primary));
    assert_eq!(primary.read(STARTED_IMAGE), "2\n");

    // Only its own disk has the record and the image when the old primary returns.
    primary.save(IMAGE, "1");
    primary.shell("rm -r /var/lib/engine");
    primary.sync();
    WITH_WITNESS.iter().for_each(|name| cluster.site.machine(name).power_off());
    [primary, cluster.site.machine("w")].into_iter().for_each(|host| cluster.power_on(host));
    eventually("it runs again", || runs(primary));
    assert_eq!(primary.read(STARTED_IMAGE), "2\n");
}

#[test]
fn standby_gets_each_upgrade_and_keeps_it_through_a_prune() {
    let Some(mut cluster) = create() else { return };
    let (old, new) = launch(&mut cluster);
    let [primary, standby] = [old, new].map(|name| cluster.site.machine(name));
    primary.save(IMAGE, "2");
    primary.shell("/usr/local/sbin/docker compose up --detach");
    eventually("the name follows", || standby.read(IMAGE) == "2\n");

    primary.save(IMAGE, "3");
    primary.save(MIGRATION, "sleep 600");
    let _restart = cluster.begin(old, "restart stack");
    eventually("the new version starts", || primary.read(STARTED_IMAGE) == "3\n");
    assert_eq!(standby.shell("grep -lx 3 /var/lib/hastmon/containers-stack/blobs/* | wc -l").trim(), "1");
    eventually("the standby is ready", || cluster.ask(old, "status stack").contains(" is ready"));
    standby.shell("/usr/local/sbin/docker system prune -af");
    primary.power_off();
    eventually("the standby takes over", || runs(standby));
    assert_eq!(standby.read(STARTED_IMAGE), "3\n");
}

#[test]
fn container_that_a_backup_has_stopped_stays_stopped_in_spite_of_a_check() {
    let Some(mut cluster) = create() else { return };
    cluster.edit_config(|text| text.replace("compose /", "check tcp://127.0.0.1:8082\ncompose /"));
    let (primary, _) = launch(&mut cluster);
    let node = cluster.site.machine(primary);
    node.shell("/usr/local/sbin/docker compose stop");
    eventually("it is reported", || cluster.ask("w", "cluster").contains("was stopped by hand"));
    assert_stays(Duration::from_secs(15), "it is stopped", || !cluster.site.nodes().any(runs));
    assert!(cluster.ask("w", "cluster").starts_with("WARNING"), "{}", cluster.ask("w", "cluster"));
    node.shell("/usr/local/sbin/docker compose up --detach");
    cluster.wait_until_healthy();
    assert_eq!(cluster.site.holders("stack"), [primary]);
}

#[test]
fn crash_after_a_pull_starts_the_same_version() {
    let Some(mut cluster) = create() else { return };
    let (primary, _) = launch(&mut cluster);
    let node = cluster.site.machine(primary);
    node.save(IMAGE, "2");
    node.shell("/usr/local/sbin/docker crash");
    eventually("it runs again", || runs(node));
    assert_eq!(node.read(STARTED_IMAGE), "1\n");
    cluster.wait_until_healthy();
    assert_eq!(cluster.order(primary, "restart stack"), Some(0));
    assert_eq!(node.read(STARTED_IMAGE), "2\n");
}

#[test]
fn unreadable_plan_starts_nothing_and_is_written_again() {
    const PLAN: &str = "/run/hastmon/resource-stack/images.json";
    const REQUEST: &str = concat!(
        r#"HASTMON_PARTS={"parts":[{"Compose":"#,
        r#"{"directory":"/var/lib/stack","engine":"Docker","optional":[],"keeps_unhealthy":false}}]}"#
    );
    let Some(mut cluster) = create() else { return };
    // No daemon runs yet, so nothing repairs the file before the hooks read it.
    let a = cluster.site.machine("a");
    a.shell("mkdir -p /run/hastmon/resource-stack");
    a.save(PLAN, "{");
    let hook = |event: &str| {
        let call = format!("exec -a 'hastmon parts' hastmon {event} stack");
        a.output(&["env", REQUEST, "HASTMON_NODE=a", "HASTMON_TIMEOUT=60", "bash", "-c", call.as_str()])
    };
    let start = hook("start");
    assert!(start.code == 1 && start.stdout.contains(PLAN) && !runs(a), "{start:?}");
    assert_eq!(["status", "stop", "kill"].map(|event| hook(event).code), [1, 0, 0]);

    // The helper repairs the file at its start, and also when its plan has not changed.
    launch(&mut cluster);
    for node in cluster.site.nodes() {
        node.save(PLAN, "{");
    }
    eventually("the plans are whole", || cluster.site.nodes().all(|node| node.read(PLAN).contains("stack/web")));
    cluster.wait_until_healthy();
}

#[test]
fn blackout_after_a_pull_starts_the_same_version() {
    let Some(mut cluster) = create() else { return };
    let (primary, _) = launch(&mut cluster);
    let node = cluster.site.machine(primary);
    for host in cluster.site.nodes() {
        host.save(IMAGE, "2");
        host.sync();
    }
    WITH_WITNESS.iter().for_each(|name| cluster.site.machine(name).power_off());
    WITH_WITNESS.iter().for_each(|name| cluster.power_on(cluster.site.machine(name)));
    eventually("it runs again", || runs(node));
    assert_eq!(node.read(STARTED_IMAGE), "1\n");
    eventually("the start has ended", || cluster.ask(primary, "status stack").contains("\n  state: run\n"));
    assert_eq!(cluster.site.holders("stack"), [primary]);
    assert_eq!(cluster.order(primary, "restart stack"), Some(0));
    assert_eq!(node.read(STARTED_IMAGE), "2\n");
}

#[test]
fn migration_outlasts_the_start_and_the_check() {
    let Some(mut cluster) = create() else { return };
    cluster.edit_config(|text| text.replace("compose /", "start_timeout 8\ncheck tcp://127.0.0.1:8082\ncompose /"));
    let (_, standby) = launch(&mut cluster);
    let node = cluster.site.machine(standby);
    node.save(MIGRATION, "echo begun >>steps; sleep 30; echo done >>steps");
    let _switchover = cluster.begin(standby, &format!("switchover stack {standby}"));
    eventually("it is reported", || cluster.ask("w", "explain stack").contains("the stack is still starting"));
    let steps = || node.read(&format!("{DATA}/steps"));
    eventually("the migration ends", || steps().lines().count() > 1);
    assert_eq!(steps(), "begun\ndone\n");
    cluster.wait_until_healthy();
    assert!(runs(node));
}

#[test]
fn port_on_the_floating_address_moves_and_a_broken_env_file_is_not_quoted() {
    let Some(mut cluster) = create() else { return };
    cluster.site.machine("a").shell(&format!("sed -i 's|8082:|{}:&|' {FILE}", address("stack")));
    let (old, new) = launch(&mut cluster);
    assert_eq!(cluster.order(old, &format!("switchover stack {new}")), Some(0));
    cluster.wait_until_healthy();

    let primary = cluster.site.machine(new);
    primary.shell("chmod o+w /var/lib/stack");
    let said = primary.output(&["hastmonctl", "-c", CONFIG, "check"]).stdout;
    assert!(said.lines().any(|line| line.starts_with("warning") && line.contains("chmod o-w")), "{said}");

    primary.save("/var/lib/stack/.env", "DB_PW=\"hunter2\n");
    let status = || cluster.ask("w", "cluster") + &cluster.ask("w", "status stack");
    eventually("the witness shows the fault", || status().contains("cannot read the stack's files"));
    assert!(!status().contains("hunter2"), "{}", status());
}
