//! Tests of floating addresses that are moved between hosts on a real kernel.
#![cfg(target_os = "linux")]

use std::fs;
use std::net::UdpSocket;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use hastmon_part::address::network_problem;
use hastmon_part::watch::{SETTLING_CHECK_INTERVAL, WATCHED_CHECK_INTERVAL};
use hastmon_part::{Part, PartState};
use lan::{FAMILIES, Lan, MAX_WAIT, STOP_TIMEOUT, address, now, unclear};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

#[cfg(test)]
mod lan;

#[test]
fn clients_reach_the_new_host_at_once() {
    let Some(lan) = Lan::new(&["old", "new", "client"]) else { return };
    for (ip, prefix, _) in FAMILIES {
        let (part, ip) = (address(&format!("{ip}/{prefix}")), ip.parse().unwrap());
        for (from, to) in [("old", "new"), ("new", "old")] {
            lan.inside(from, || part.check().and_then(|()| part.start())).unwrap();
            assert!(lan.ping("client", from, ip).is_some());
            lan.inside(from, || part.stop(STOP_TIMEOUT)).unwrap();
            assert_eq!(lan.inside(from, || part.status()), PartState::Stopped);
            let begin = now();
            lan.inside(to, || part.start()).unwrap();
            let started = now() - begin;
            let answered = lan.ping("client", to, ip).expect("the client still asks the old host");
            let begin = now();
            assert_eq!(lan.inside(to, || part.status()), PartState::Running);
            let checked = now() - begin;
            println!(
                "{ip}: start took {started:?}, the first answer came {answered:?} later, a check took {checked:?}"
            );
        }
        lan.inside("old", || part.stop(STOP_TIMEOUT)).unwrap();
    }
}

#[test]
fn client_that_missed_the_announcement_gets_it_at_the_next_check() {
    let Some(lan) = Lan::new(&["old", "new", "client"]) else { return };
    for (ip, prefix, _) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        lan.inside("new", || part.start()).unwrap();
        let old = lan.mac("old");
        lan.ip("client", &format!("neighbour replace {ip} lladdr {old} dev eth0 nud reachable"));
        assert_eq!(lan.inside("new", || part.status()), PartState::Running);
        assert!(lan.ping("client", "new", ip.parse().unwrap()).is_some());
    }
}

#[test]
fn starting_again_adds_nothing_and_announces_again() {
    let Some(lan) = Lan::new(&["new", "old", "client"]) else { return };
    for (ip, prefix, _) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        lan.inside("new", || part.start()).unwrap();
        let before = lan.ip("new", "address show dev eth0");
        let old = lan.mac("old");
        lan.ip("client", &format!("neighbour replace {ip} lladdr {old} dev eth0 nud reachable"));
        lan.inside("new", || part.start()).unwrap();
        assert_eq!(lan.ip("new", "address show dev eth0"), before);
        assert!(lan.ping("client", "new", ip.parse().unwrap()).is_some());
    }
}

#[test]
fn watch_fires_for_this_address_but_not_for_others() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    for (ip, prefix, start) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        lan.inside("a", || {
            part.start().unwrap();
            let watch = part.watch(true);
            assert_eq!(watch.check_interval, SETTLING_CHECK_INTERVAL, "it has to be announced for a while");
            let (changes, _, is_unchanged) = watch.triggers.into_iter().next().unwrap().into_parts();
            assert!(is_unchanged(&changes) && !is_ready(&changes));
            lan.ip("a", &format!("address add {start}200/{prefix} dev eth0"));
            assert!(is_ready(&changes) && is_unchanged(&changes) && !is_ready(&changes));
            let assigned = lan
                .addresses("a", "eth0")
                .into_iter()
                .find(|assigned| assigned.starts_with(&format!("{ip}/")))
                .unwrap();
            lan.ip("a", &format!("address del {assigned} dev eth0"));
            assert!(is_ready(&changes) && !is_unchanged(&changes));
            // On a node where the address is stopped, the watch fires when somebody adds it.
            let watch = part.watch(false);
            assert_eq!(watch.check_interval, WATCHED_CHECK_INTERVAL);
            let (changes, _, is_unchanged) = watch.triggers.into_iter().next().unwrap().into_parts();
            assert!(is_unchanged(&changes));
            lan.ip("a", &format!("address add {assigned} dev eth0"));
            assert!(is_ready(&changes) && !is_unchanged(&changes));
            part.stop(STOP_TIMEOUT).unwrap();
        });
    }
}

/// Whether the descriptor is readable right now.
fn is_ready(descriptor: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(descriptor, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
}

#[test]
fn removing_one_address_keeps_all_others() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    let before = lan.addresses("a", "eth0");
    for (ip, prefix, start) in FAMILIES {
        let (one, other) = (address(&format!("{ip}/{prefix}")), address(&format!("{start}200/{prefix}")));
        lan.inside("a", || one.start().and_then(|()| other.start())).unwrap();
        lan.inside("a", || one.stop(STOP_TIMEOUT)).unwrap();
        assert_eq!(lan.inside("a", || (one.status(), other.status())), (PartState::Stopped, PartState::Running));
        lan.inside("a", || other.stop(STOP_TIMEOUT)).unwrap();
        // Stopping an address that is already gone succeeds.
        lan.inside("a", || other.stop(STOP_TIMEOUT)).unwrap();
        assert_eq!(lan.addresses("a", "eth0"), before);
    }
}

#[test]
fn stop_removes_the_address_with_any_prefix_from_any_interface() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    lan.ip("a", "link add other0 type veth peer name other1");
    let before = lan.addresses("a", "eth0");
    for (ip, prefix, _) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        // Skip duplicate address detection, so that the address is usable at once.
        let now = if prefix == 64 { " nodad" } else { "" };
        lan.ip("a", &format!("address add {ip}/{prefix} dev eth0{now}"));
        assert_eq!(lan.inside("a", || part.status()), PartState::Running);
        let single = if prefix == 24 { 32 } else { 128 };
        lan.ip("a", &format!("address add {ip}/{single} dev other0"));
        assert!(unclear(lan.inside("a", || part.status())).contains("is on other0, but belongs on eth0"));
        lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
        assert_eq!(lan.inside("a", || part.status()), PartState::Stopped);
        assert_eq!(lan.addresses("a", "eth0"), before);
    }
}

#[test]
fn secondary_addresses_survive_removal_of_the_floating_one() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    let part = address("198.51.100.100/24 eth0");
    let setting = "/proc/sys/net/ipv4/conf/eth0/promote_secondaries";
    let written = lan.inside("a", || {
        let all = fs::write("/proc/sys/net/ipv4/conf/all/promote_secondaries", "0");
        all.and_then(|()| fs::write(setting, "0"))
    });
    written.unwrap();
    lan.inside("a", || part.start()).unwrap();
    lan.ip("a", "address add 198.51.100.7/24 dev eth0");
    lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
    let left = lan.addresses("a", "eth0");
    assert!(
        left.contains(&"198.51.100.7/24".to_owned()) && !left.contains(&"198.51.100.100/24".to_owned()),
        "{left:?}"
    );
    assert_eq!(lan.inside("a", || fs::read_to_string(setting).unwrap()), "0\n");
}

#[test]
fn duplicate_on_another_host_is_reported() {
    let Some(lan) = Lan::new(&["a", "b"]) else { return };
    // A host answers for its addresses on all its interfaces, which must not count as another host.
    lan.ip("a", &format!("link add eth1 type veth peer name second netns {}", lan.name("bridge")));
    lan.ip("bridge", "link set second master br0 up");
    lan.ip("a", "link set eth1 up");
    for (ip, prefix, _) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        lan.inside("a", || part.start()).unwrap();
        assert_eq!(lan.inside("a", || part.status()), PartState::Running);
        lan.inside("b", || part.start()).unwrap();
        // A busy host's reply may come too late for one check, so check repeatedly.
        let (begin, mut state) = (now(), PartState::Running);
        while state == PartState::Running && now() - begin < MAX_WAIT {
            state = lan.inside("a", || part.status());
        }
        let PartState::Degraded(why) = state else { panic!("{state:?}") };
        assert!(why.contains("is on another host, too") && why.contains(&lan.mac("b")), "{why}");
        lan.inside("b", || part.stop(STOP_TIMEOUT)).unwrap();
        assert_eq!(lan.inside("a", || part.status()), PartState::Running);
    }
}

#[test]
fn gateway_that_answers_for_the_address_hides_no_duplicate() {
    let Some(lan) = Lan::new(&["a", "b", "gateway"]) else { return };
    for (ip, prefix, start) in FAMILIES {
        let part = address(&format!("{ip}/{prefix}"));
        lan.inside("gateway", || part.start()).unwrap();
        lan.ip("a", &format!("route add default via {start}3 dev eth0"));
        lan.inside("a", || part.start()).unwrap();
        // A busy host's reply may come too late for one check.
        let finds = |is_wanted: &dyn Fn(PartState) -> bool| {
            let begin = now();
            while !is_wanted(lan.inside("a", || part.status())) {
                assert!(now() - begin < MAX_WAIT, "{ip}");
            }
        };
        finds(&|state| state == PartState::Running);
        lan.inside("b", || part.start()).unwrap();
        finds(&|state| matches!(state, PartState::Degraded(why) if why.contains(&lan.mac("b"))));
    }
}

#[test]
fn address_marked_duplicate_by_the_kernel_is_added_again() {
    let Some(lan) = Lan::new(&["a", "b", "client"]) else { return };
    let part = address("2001:db8::100/64");
    lan.inside("a", || part.start()).unwrap();
    lan.inside("b", || fs::write("/proc/sys/net/ipv6/conf/eth0/accept_dad", "1").unwrap());
    lan.ip("b", "address add 2001:db8::100/64 dev eth0");
    let begin = now();
    while !lan.ip("b", "address show dev eth0").contains("dadfailed") {
        let why = unclear(lan.inside("b", || part.status()));
        assert!(why.contains("is not usable"), "{why}");
        assert!(now() - begin < MAX_WAIT);
    }
    assert!(unclear(lan.inside("b", || part.status())).contains("another host had the address when it was added"));
    lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
    lan.inside("b", || part.start()).unwrap();
    assert_eq!(lan.inside("b", || part.status()), PartState::Running);
    assert!(lan.ping("client", "b", "2001:db8::100".parse().unwrap()).is_some());
}

#[test]
fn address_neither_runs_nor_starts_without_a_carrier() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    let part = address("192.0.2.100/24");
    lan.inside("a", || part.start()).unwrap();
    lan.ip("bridge", "link set to-a down");
    assert!(unclear(lan.inside("a", || part.status())).contains("eth0 has no link"));
    lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
    assert!(lan.inside("a", || part.start()).unwrap_err().contains("eth0 has no link"));
    assert!(lan.inside("a", || part.check()).unwrap_err().contains("eth0 has no link"));
    assert_eq!(lan.inside("a", || part.status()), PartState::Stopped);
    lan.ip("a", "link set eth0 down");
    assert!(lan.inside("a", || part.start()).unwrap_err().contains("eth0 is down: run ip link set eth0 up"));
}

#[test]
fn foreign_subnet_needs_a_named_interface_and_works_there() {
    let Some(lan) = Lan::new(&["a", "client"]) else { return };
    for (line, own, client) in [
        ("198.51.100.100/24", "eth0 192.0.2.0/24", "198.51.100.7/24"),
        ("2001:db8:1::100/64", "eth0 2001:db8::/64", "2001:db8:1::7/64"),
    ] {
        let error = lan.inside("a", || address(line).check()).unwrap_err();
        assert!(error.contains(own) && error.contains(&format!("address {line} eth0")), "{error}");
        assert_eq!(lan.inside("a", || address(line).start()).unwrap_err(), error);
        let part = address(&format!("{line} eth0"));
        lan.ip("client", &format!("address add {client} dev eth0"));
        lan.inside("a", || part.check().and_then(|()| part.start())).unwrap();
        assert!(lan.ping("client", "a", line.split('/').next().unwrap().parse().unwrap()).is_some());
        // The running floating address is not mistaken for the host's own.
        lan.inside("a", || part.check()).unwrap();
        // A second floating address does not depend on the first.
        let second = address(&format!("{} eth0", line.replace("100/", "101/")));
        lan.inside("a", || second.start().and_then(|()| part.stop(STOP_TIMEOUT))).unwrap();
        assert_eq!(lan.inside("a", || (second.status(), part.status())), (PartState::Running, PartState::Stopped));
        assert!(
            lan.ping("client", "a", line.replace("100/", "101 ").split(' ').next().unwrap().parse().unwrap()).is_some()
        );
    }
}

#[test]
fn hosts_own_address_is_refused() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    for line in ["192.0.2.1/24", "192.0.2.1/24 eth0", "2001:db8::1/64", "2001:db8::1/64 eth0"] {
        let error = lan.inside("a", || address(line).check()).unwrap_err();
        assert!(error.contains("is this host's own"), "{error}");
    }
    lan.ip("a", "address add 192.0.2.9/24 dev eth0 valid_lft 600 preferred_lft 600");
    let error = lan.inside("a", || address("192.0.2.9/24").check()).unwrap_err();
    assert!(error.contains("from DHCP or a router"), "{error}");
}

#[test]
fn hosts_own_address_is_never_removed() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    lan.ip("a", "link add other0 type veth peer name other1");
    lan.ip("a", "address add 198.51.100.9/24 dev other0 valid_lft 600 preferred_lft 600");
    let before = ["eth0", "other0"].map(|name| lan.addresses("a", name));
    for line in ["192.0.2.1/24", "192.0.2.1/24 eth0", "2001:db8::1/64", "2001:db8::1/64 eth0", "198.51.100.9/24 eth0"] {
        let part = address(line);
        lan.inside("a", || part.stop(STOP_TIMEOUT).and_then(|()| part.kill(STOP_TIMEOUT))).unwrap();
        assert!(lan.inside("a", || part.start()).unwrap_err().contains("is this host's own"), "{line}");
        assert_eq!(["eth0", "other0"].map(|name| lan.addresses("a", name)), before, "{line}");
        // The part counts as stopped, and explains why the address is present anyway.
        assert_eq!(lan.inside("a", || part.status()), PartState::Stopped, "{line}");
        assert!(lan.inside("a", || part.exit_reason()).unwrap().contains("is this host's own"), "{line}");
        lan.inside("a", || {
            let (changes, _, is_unchanged) = part.watch(false).triggers.into_iter().next().unwrap().into_parts();
            assert!(is_unchanged(&changes), "{line}");
        });
    }
}

#[test]
fn loopback_gets_a_single_address_not_a_subnet() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    for (ip, prefix, _) in FAMILIES {
        let part = address(&format!("{ip}/{prefix} lo"));
        lan.inside("a", || part.check().and_then(|()| part.start())).unwrap();
        assert_eq!(lan.inside("a", || part.status()), PartState::Running);
        let single = format!("{ip}/{}", if prefix == 24 { 32 } else { 128 });
        assert!(lan.addresses("a", "lo").contains(&single));
        lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
        assert_eq!(lan.inside("a", || part.status()), PartState::Stopped);
    }
}

/// Checks, starts and stops an address on host `a`, and compares each state with what `ip` shows on `interface`.
#[track_caller]
fn assert_works(lan: &Lan, line: &str, interface: &str) {
    let part = address(line);
    let ip = format!("{}/", line.split_once('/').map_or(line, |(ip, _)| ip));
    let is_listed = || lan.addresses("a", interface).iter().any(|assigned| assigned.starts_with(&ip));
    assert_eq!(lan.inside("a", || part.check().and_then(|()| part.start())), Ok(()), "{line}");
    assert_eq!((lan.inside("a", || part.status()), is_listed()), (PartState::Running, true), "{line}");
    assert_eq!(lan.inside("a", || part.stop(STOP_TIMEOUT)), Ok(()), "{line}");
    assert_eq!((lan.inside("a", || part.status()), is_listed()), (PartState::Stopped, false), "{line}");
}

#[test]
fn an_interface_without_a_hardware_address_takes_an_address() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    lan.ip("a", "tuntap add vpn0 mode tun");
    lan.ip("a", "link set vpn0 up");
    lan.ip("a", "address add 198.51.100.1/24 dev vpn0");
    // A tun device has a carrier while a program is attached to it (TUNSETIFF).
    let attach = "import fcntl, os, struct, sys; \
        fcntl.ioctl(os.open('/dev/net/tun', os.O_RDWR), 0x400454ca, struct.pack('16sH22x', b'vpn0', 0x1001)); sys.stdin.read()";
    let mut vpn =
        lan.inside("a", || Command::new("python3").args(["-c", attach]).stdin(Stdio::piped()).spawn()).unwrap();
    let begin = now();
    while lan.inside("a", || address("198.51.100.100/24 vpn0").check()).is_err() && now() - begin < MAX_WAIT {
        poll(&mut [], Some(&Timespec { tv_sec: 0, tv_nsec: 20_000_000 })).unwrap();
    }
    for line in ["198.51.100.100/24 vpn0", "198.51.100.100/24", "203.0.113.9/32 vpn0", "2001:db8:1::9/64 vpn0"] {
        assert_works(&lan, line, "vpn0");
    }
    // The tunnel does not hide that the host is unplugged.
    lan.ip("bridge", "link set to-a down");
    assert!(lan.inside("a", || network_problem([192, 0, 2, 1].into())).unwrap().contains("eth0 has no link"));
    drop(vpn.stdin.take());
    assert!(vpn.wait().unwrap().success());
}

#[test]
fn address_left_on_a_tunnel_does_not_count_as_stopped() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    lan.ip("a", "tuntap add vpn0 mode tun");
    lan.ip("a", "address add 192.0.2.100/32 dev vpn0");
    let part = address("192.0.2.100/24");
    assert!(unclear(lan.inside("a", || part.status())).contains("is on vpn0"));
    lan.inside("a", || part.stop(STOP_TIMEOUT)).unwrap();
    assert_eq!((lan.inside("a", || part.status()), lan.addresses("a", "vpn0")), (PartState::Stopped, Vec::new()));
}

#[test]
fn unusual_addresses_that_the_kernel_accepts_work() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    lan.ip("a", "link property add dev eth0 altname uplink");
    lan.ip("a", "address add 169.254.0.1/16 dev eth0");
    for line in [
        "192.0.2.100/32",
        "192.0.2.100/28",
        "2001:db8::100/128",
        "192.0.2.100/24 uplink",
        "192.0.2.0/24",
        "192.0.2.255/24",
        "198.51.100.0/31 eth0",
        "198.51.100.255/32 eth0",
        "169.254.0.100/16",
        "fe80::100/64 eth0",
        "2001:db8:1::/127 eth0",
    ] {
        assert_works(&lan, line, "eth0");
    }
    let warning = |line: &str| lan.inside("a", || address(line).warning());
    assert!(warning("192.0.2.255/24").unwrap().contains("is the broadcast address of its subnet"));
    assert!(warning("192.0.2.0/24").unwrap().contains("is the network address of its subnet"));
    assert_eq!(["192.0.2.255/24 lo", "192.0.2.0/31 eth0", "192.0.2.100/24"].map(warning), [None, None, None]);
}

#[test]
fn invalid_address_is_refused_with_a_reason() {
    for (line, expected) in [
        ("192.0.2.10/33", "must be 1 to 32, as in 192.0.2.10/24"),
        ("192.0.2.10/0", "must be 1 to 32"),
        ("2001:db8::10/129", "must be 1 to 128, as in 2001:db8::10/64"),
        ("0.0.0.0/8", "no host can have"),
        ("224.0.0.1/24", "no host can have"),
        ("ff02::1/64", "no host can have"),
        ("fe80::10/64", "name the interface: address fe80::10/64 eth0"),
        ("192.0.2.10/24 nosuch0", "there is no interface nosuch0; this host has: lo"),
    ] {
        let error = address(line).check().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn outgoing_traffic_uses_the_hosts_own_address() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    for (ip, prefix, start) in FAMILIES {
        lan.inside("a", || address(&format!("{ip}/{prefix}")).start()).unwrap();
        let from = lan.inside("a", || {
            let socket = UdpSocket::bind(if prefix == 24 { "0.0.0.0:0" } else { "[::]:0" }).unwrap();
            // This destination is closer to the floating address than to the host's own.
            socket.connect((format!("{start}101"), 9)).unwrap();
            socket.local_addr().unwrap().ip()
        });
        assert_eq!(from.to_string(), format!("{start}1"));
    }
}

#[test]
fn missing_capability_is_named() {
    let Some(lan) = Lan::new(&["a"]) else { return };
    for missing in [CapabilitySet::NET_ADMIN, CapabilitySet::NET_RAW] {
        let part = address("192.0.2.100/24");
        let errors = lan.inside("a", || {
            // Drop the capability for this thread only.
            let mut left = capabilities(None).unwrap();
            left.effective.remove(missing);
            set_capabilities(None, left).unwrap();
            [part.check(), part.start()]
        });
        for error in errors {
            let error = error.unwrap_err();
            assert!(error.contains("needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW"), "{error}");
        }
    }
}
