//! The clients of any service: the reset of their connections after a failover, and a client hold by a script.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};

use crate::one_resource::{self, DATA_NODES, other};

fn shell(lab: &Lab, node: &str, script: &str) -> String {
    let output = run(lab.hosts().command(node, "sh").args(["-ec", script]));
    assert_eq!(output.code, 0, "{script}: {output:?}");
    output.stdout
}

fn holder(lab: &Lab, address: &str) -> &'static str {
    let has_it = |node: &&str| !shell(lab, node, &format!("ip addr show to {address}")).is_empty();
    wait_some("a node has the address", || DATA_NODES.into_iter().find(has_it))
}

#[test]
fn silent_connections_are_reset_after_a_power_loss() {
    let Some(lab) = &one_resource::create() else { return };
    let hosts = lab.hosts();
    for (node, number) in lab.nodes().zip(1..) {
        let script = format!(
            "ip addr add 192.0.2.{number}/24 dev eth0; ip addr add 2001:db8::{number}/64 dev eth0 nodad
             iptables -w -t nat -A PREROUTING -p tcp --dport 82 -j DNAT --to 192.0.2.{number}:80"
        );
        shell(lab, node, &script);
    }
    one_resource::configure(lab, "address 192.0.2.10/24\naddress 2001:db8::10/64");
    lab.nodes().for_each(|node| lab.spawn_with(node, &["-d"]));
    let primary = holder(lab, "2001:db8::10");
    let _listeners = hosts.inside(primary, || ["0.0.0.0:80", "[::]:81"].map(|at| TcpListener::bind(at).unwrap()));
    // IPv4, IPv4 on an IPv6 socket, a forwarded port, and IPv6.
    let servers = ["192.0.2.10:80", "192.0.2.10:81", "192.0.2.10:82", "[2001:db8::10]:81"];
    // The answers to a client behind NAT must pass its gateway's check of the sequence numbers.
    shell(lab, "w", "iptables -w -t nat -A OUTPUT -p tcp --dport 83 -j DNAT --to :80");
    let servers = [&servers[..], &["192.0.2.10:83"; 12]].concat();
    let connect = || servers.iter().map(|server| TcpStream::connect(server).unwrap()).collect::<Vec<_>>();
    let clients = hosts.inside("w", connect);
    wait_for("the standby knows the connections", || {
        let log = lab.log_text(other(primary));
        log.contains("15 connections of 192.0.2.10") && log.contains("1 connections of 2001:db8::10")
    });
    hosts.unplug(primary);
    lab.power_off(primary);
    for (server, mut client) in servers.into_iter().zip(clients) {
        client.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset, "{server}");
    }
}

#[test]
fn script_holds_clients_and_a_standby_releases_them_at_the_limit() {
    let Some(lab) = &one_resource::create() else { return };
    let [script, calls, hangs] = ["proxy", "proxy.calls", "proxy.hangs"].map(|name| lab.dir().join(name));
    fs::write(&script, "#!/bin/sh\necho $1 $HASTMON_NODE >>$0.calls\n[ $1 != hold -o ! -e $0.hangs ] || sleep 60\n")
        .unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    one_resource::configure(
        lab,
        &format!("address 192.0.2.10/24 eth0\nclient_hold {} wait=6s limit=7s", script.display()),
    );
    lab.start_all();
    let await_call = |event: &str, node: &str| {
        wait_some(event, || fs::read_to_string(&calls).ok()?.find(&format!("{event} {node}\n")))
    };
    let first = holder(lab, "192.0.2.10");
    let second = other(first);
    wait_for("the switchover succeeds", || lab.ctl(first, &["switchover", "res"]).code == 0);
    assert!([await_call("hold", first), await_call("reconnect", second), await_call("release", second)].is_sorted());
    await_call("release", first);

    fs::write(&hangs, "").unwrap();
    let mut back = Command::new(hastmonctl());
    back.arg("-c").arg(lab.config()).args(["-n", second, "switchover", "res"]);
    std::thread::scope(|scope| {
        scope.spawn(|| run(&mut back));
        await_call("hold", second);
        fs::remove_file(&calls).unwrap();
        // Without a quorum, no node starts the resource.
        [second, "w"].into_iter().for_each(|node| lab.power_off(node));
    });
    await_call("release", first);
}
