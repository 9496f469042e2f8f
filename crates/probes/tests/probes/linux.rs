//! Processes, and in private namespaces links, ping and units. Units are tested against a stand-in for `systemctl`.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};
use std::time::Duration;

use hastmon_probes::{Outcome, Probe, Target};
use hastmon_testing::apart::is_isolated;
use rustix::process::Signal;
use rustix::time::{ClockId, clock_gettime};

use crate::support::{Helper, Owned, SHORT, failed, passed, probe, run, shell, signal, wait_until};

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

#[test]
fn a_process_counts_until_it_is_stopped_or_a_zombie() {
    let directory = tempfile::tempdir().unwrap();
    for (name, is_script) in [("p", false), ("a-long-program-name", false), ("a-long-script-name", true)] {
        let name = format!("{name}{}", std::process::id());
        let path = directory.path().join(&name);
        if is_script {
            sh(&format!("printf '#!/bin/sh\nread line\n' >{0}; chmod +x {0}", path.display()));
        } else {
            symlink("/bin/sh", &path).unwrap();
        }
        let target = probe(Target::Process(name.clone()));
        failed(run(&target), "no running process");
        let child = Owned(Command::new(&path).stdin(Stdio::piped()).spawn().unwrap());
        wait_until(|| matches!(run(&target), Outcome::Passed(_)));
        failed(run(&probe(Target::Process(format!("{name}x")))), "no running process");
        signal(&child.0, Signal::STOP);
        wait_until(|| matches!(run(&target), Outcome::Failed(text) if text.contains("is stopped")));
        signal(&child.0, Signal::CONT);
        let mut helper = Helper::new();
        helper.start(1, target);
        passed(helper.outcome(), &format!("pid {}", child.0.id()));
        signal(&child.0, Signal::KILL);
        failed(helper.outcome(), "no running process");
    }
}

#[test]
fn a_link_is_reported_when_it_changes_and_only_then() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    let link = probe(Target::Link("eth1".into()));
    failed(run(&link), "eth1 does not exist");
    sh("ip link add eth1 type veth peer name peer");
    let mut helper = Helper::new();
    helper.start(1, link);
    failed(helper.outcome(), "eth1 is down");
    sh("ip link set eth1 up; ip link set peer up");
    passed(helper.outcome(), "eth1 is up");
    sh("ip link set lo up; ip link set eth1 mtu 1400; sleep 0.2; ip link set peer down");
    failed(helper.outcome(), "eth1 has no carrier");
    sh("ip link set peer up");
    passed(helper.outcome(), "eth1 is up");
}

#[test]
fn a_bridge_and_the_links_above_it_need_a_port_that_is_no_guest() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    let link = |name: &str| run(&probe(Target::Link(name.into())));
    let passes = |name: &str| wait_until(|| matches!(link(name), Outcome::Passed(_)));
    let fails =
        |name: &str, why: &str| wait_until(|| matches!(link(name), Outcome::Failed(text) if text.ends_with(why)));
    sh("mount -t sysfs none /sys; ip link add br0 up type bridge; ip link add upper link br0 up type macvlan");
    let add_port = |name: &str, address: &str| {
        sh(&format!(
            "ip link add {name} address {address} master br0 up type veth peer far-{name}; ip link set far-{name} up"
        ));
    };
    add_port("vb-box", "02:00:00:00:00:01");
    add_port("guest", "fe:00:00:00:00:05");
    passes("br0");
    sh("ip link del guest");
    passes("br0");
    add_port("eth1", "02:00:00:00:00:02");
    add_port("eth2", "02:00:00:00:00:03");
    add_port("named", "fe:00:00:00:00:04");
    sh("ip link set far-eth1 down");
    fails("eth1", "eth1 has no carrier");
    passes("upper");
    sh("ip link set eth2 down");
    fails("br0", "eth1 has no carrier, eth2 is down");
    fails("upper", "upper has no uplink: br0 has no uplink: eth1 has no carrier, eth2 is down");
    sh("for name in eth1 eth2 named; do ip link del $name; done");
    fails("br0", "its last port was removed");
}

#[test]
fn a_bridge_for_guests_needs_no_carrier_before_the_container_starts() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    sh(r"mount -t sysfs none /sys; mount -t ramfs none /var/lib; mkdir -p /var/lib/lxc/box
        printf 'lxc.net.0.type = veth\nlxc.net.0.link = nat0\n' >/var/lib/lxc/box/config
        ip link add nat0 up type bridge; ip link add vb-other master nat0 type veth peer far");
    let nat = probe(Target::Link("nat0".into()));
    wait_until(|| matches!(run(&nat), Outcome::Failed(_)));
    passed(run(&Probe { units: vec!["lxc@box".into()], ..nat }), "is up");
}

#[test]
fn a_card_of_a_container_may_be_down_or_gone_but_needs_a_carrier() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    sh(r"mount -t sysfs none /sys; mount -t ramfs none /var/lib; mkdir -p /var/lib/lxc/box
        printf 'lxc.net.0.type = phys\nlxc.net.0.link = eth1\n' >/var/lib/lxc/box/config");
    let link = |name: &str| run(&Probe { units: vec!["lxc@box".into()], ..probe(Target::Link(name.into())) });
    let both_pass = || ["eth1", "lxc@box"].into_iter().for_each(|name| passed(link(name), "is up"));
    both_pass();
    failed(link("eth2"), "eth2 does not exist");
    sh("ip link add eth1 type veth peer name peer");
    both_pass();
    sh("ip link set eth1 up");
    ["eth1", "lxc@box"].into_iter().for_each(|name| failed(link(name), "eth1 has no carrier"));
}

#[test]
fn ping_passes_when_any_host_answers() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    sh("ip link set lo up; ip link add eth1 type veth peer name eth2; ip link set eth1 up; ip link set eth2 up
        ip address add 192.0.2.1/24 dev eth1; ip neighbour add 192.0.2.2 lladdr 02:00:00:00:00:02 dev eth1");
    let ping = |hosts: &str| probe(Target::Ping(hosts.split(' ').map(String::from).collect()));
    // The first range allows no datagram sockets, which leaves raw ones.
    for groups in ["1 0", "0 0"] {
        fs::write("/proc/sys/net/ipv4/ping_group_range", groups).unwrap();
        passed(run(&ping("::1")), "::1 answered");
        passed(run(&ping("localhost")), "localhost answered");
        passed(run(&ping("192.0.2.2 198.51.100.1 127.0.0.1")), "127.0.0.1 answered");
        failed(run(&Probe { timeout: SHORT, ..ping("192.0.2.2") }), "no answer within 300ms");
        failed(run(&ping("198.51.100.1")), "198.51.100.1: network is unreachable");
    }
    // A raw socket on loopback receives its own request.
    sh("echo 1 0 >/proc/sys/net/ipv4/ping_group_range; echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all");
    failed(run(&Probe { timeout: SHORT, ..ping("127.0.0.1") }), "no answer");
}

/// Sets what the stand-in for `systemctl` prints.
fn set_unit(properties: &str, job: &str) {
    fs::write("/run/jobs", format!("6 other.service stop running\n7 web.service {job} running\n")).unwrap();
    fs::write("/run/new", format!("Id=web.service {properties}").replace(' ', "\n")).unwrap();
    fs::rename("/run/new", "/run/show").unwrap();
}

#[test]
fn a_unit_is_watched_without_processes_and_may_restart() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    sh(r#"mount -t tmpfs tmpfs /run; mkdir /run/bin
        printf '#!/bin/sh\necho >>/run/calls\ncase $3 in show) cat /run/show;; *) cat /run/jobs;; esac' >/run/bin/systemctl
        chmod +x /run/bin/systemctl"#);
    let unit = probe(Target::Unit("web".into()));
    let mut helper = Helper::with(|command| _ = command.env("PATH", "/run/bin:/usr/bin:/bin"));
    let mut first = |probe: Probe| {
        helper.start(1, probe);
        helper.outcome()
    };
    failed(first(unit.clone()), "systemd does not run this host");
    sh("mkdir -p /run/systemd/system /run/systemd/units");
    set_unit("LoadState=not-found ActiveState=inactive", "");
    failed(first(unit.clone()), "there is no unit web.service");
    set_unit("ActiveState=deactivating Job=7", "stop");
    failed(first(unit.clone()), "is deactivating");
    set_unit("ActiveState=activating Job=7", "start");
    failed(first(unit.clone()), "is activating");
    set_unit("ActiveState=activating SubState=auto-restart Job=7", "restart");
    failed(first(unit.clone()), "auto-restart");
    set_unit("ActiveState=reloading Job=7", "reload");
    passed(first(unit.clone()), "is reloading");

    let main = Owned(Command::new("sleep").arg("200").spawn().unwrap());
    set_unit(&format!("ActiveState=active NRestarts=0 MainPID={}", main.0.id()), "");
    passed(first(unit.clone()), "web.service is active");
    set_unit("ActiveState=deactivating NRestarts=0 Job=7", "restart");
    drop(main);
    passed(helper.outcome(), "is restarting");
    for (run, properties, text) in [
        (1, "ActiveState=activating NRestarts=0 Job=7", "Passed(\"web.service is restarting"),
        (2, "ActiveState=activating NRestarts=1 Job=7", "Failed(\"web.service is activating"),
        (3, "ActiveState=active MainPID=0", "Passed(\"web.service is active"),
    ] {
        set_unit(properties, "start");
        sh(&format!("ln -sfn {run} /run/systemd/units/invocation:web.service"));
        let outcome = format!("{:?}", helper.outcome());
        assert!(outcome.starts_with(text), "{outcome}");
    }

    fs::write("/run/calls", "").unwrap();
    helper.start(1, Probe { interval: Duration::from_millis(20), ..unit });
    (0..10).for_each(|_| passed(helper.outcome(), "is active"));
    assert_eq!(fs::read_to_string("/run/calls").unwrap(), "\n");
    set_unit("ActiveState=failed Result=exit-code", "");
    fs::remove_file("/run/systemd/units/invocation:web.service").unwrap();
    wait_until(|| helper.outcome() == Outcome::Failed("web.service has failed (exit-code)".into()));
}

#[test]
fn a_failure_is_put_down_to_a_requested_restart_but_not_to_a_stop_or_a_crash() {
    if !is_isolated(&["--net", "--mount"]) {
        return;
    }
    sh(r#"mount -t tmpfs tmpfs /run; mkdir /run/bin
        printf '#!/bin/sh\ncase "$3 $6" in "show all") cat /run/all;; show*) cat /run/show;; *) cat /run/jobs;; esac' >/run/bin/systemctl
        chmod +x /run/bin/systemctl
        printf 'Id=all.target\nConsistsOf=web.service\n' >/run/all"#);
    let mut helper = Helper::with(|command| _ = command.env("PATH", "/run/bin:/usr/bin:/bin"));
    let check = |unit: &str| Probe { units: vec![unit.into()], ..shell("rm /run/works") };
    let now = || Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap().as_micros();
    let active = |restarts| format!("ActiveState=active NRestarts={restarts} ActiveEnterTimestampMonotonic={}", now());
    for (properties, job, is_restart) in [
        ("ActiveState=deactivating NRestarts=2 Job=7", "restart", true),
        ("ActiveState=inactive NRestarts=2 Job=7", "start", true),
        ("ActiveState=activating NRestarts=0 Job=7", "start", true),
        (&active(0), "", true),
        ("ActiveState=deactivating NRestarts=0 Job=7", "stop", false),
        ("ActiveState=failed NRestarts=0", "", false),
        ("ActiveState=activating SubState=auto-restart NRestarts=0 Job=7", "restart", false),
        ("ActiveState=activating NRestarts=1 Job=7", "start", false),
        (&active(1), "", false),
    ] {
        set_unit(properties, job);
        for unit in ["web", "all"] {
            helper.start(1, check(unit));
            let report = helper.report();
            assert_eq!(report.restarted_ago.is_some(), is_restart, "{unit}: {properties} {job}: {report:?}");
        }
    }

    // A service that has passed since its start has no excuse.
    set_unit(&active(0), "");
    fs::write("/run/works", "").unwrap();
    helper.start(1, Probe { interval: SHORT, ..check("web") });
    passed(helper.outcome(), "exit code 0");
    let report = helper.report();
    assert_eq!(report.restarted_ago, None);
    failed(report.outcome, "exit code 1");
}
