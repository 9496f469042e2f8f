//! Measures how long a client waits for the other host after a fault that only a health check can detect. The service
//! is nginx, behind a floating address.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use crate::keepalived;
use hastmon_harness::time::{WAIT_TIMEOUT, now_ns, pause, seconds};
use hastmon_harness::web::{FLOATING, Site, UPLINK, get};

const URL: &str = "http://127.0.0.1/health";

/// The interval of the checks, which is hastmon's default.
const INTERVAL: Duration = Duration::from_secs(1);

/// The time for the standby's first checks, and for the kernel's limit on the rate of link events to expire.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The client gives up on a request after this time, and pauses before the next. Their sum is the resolution.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(20);
const CLIENT_PAUSE: Duration = Duration::from_millis(2);

type Fault = fn(&Site, &str);

const HANG: Fault = |site, node| drop(site.hang_nginx(node));
const ERROR: Fault = Site::break_nginx;
const NO_CARRIER: Fault = |site, node| site.set_carrier(node, false);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[Figure { name: "health check: service hangs", unit: "s", goal: None }],
        measure: |_| vec![with_check(HANG)],
        peer: Some((Peer::Keepalived, |_| vec![with_keepalived(HANG)])),
    },
    Measurement {
        figures: &[Figure { name: "health check: service answers 500 on one host", unit: "s", goal: None }],
        measure: |_| vec![with_check(ERROR)],
        peer: Some((Peer::Keepalived, |_| vec![with_keepalived(ERROR)])),
    },
    Measurement {
        figures: &[Figure { name: "health check: required link loses its carrier", unit: "s", goal: Some(0.2) }],
        measure: |_| vec![with_requirement(NO_CARRIER)],
        peer: Some((Peer::Keepalived, |_| vec![with_keepalived(NO_CARRIER)])),
    },
];

fn site() -> Site {
    Site::new().expect("figures need hosts of their own")
}

/// hastmon runs nginx, so it must stop it on one host and start it on the other.
fn with_check(fault: Fault) -> f64 {
    let site = site();
    let (primary, standby) = site.start(&format!("{}\ncheck {URL}", site.nginx_part()));
    time_to_move(&site, primary, standby, fault)
}

/// nginx runs on both hosts, and only the address moves.
fn with_requirement(fault: Fault) -> f64 {
    let site = site();
    ["a", "b"].into_iter().for_each(|node| site.spawn_nginx(node));
    let (primary, standby) = site.start(&format!("require link {UPLINK}"));
    time_to_move(&site, primary, standby, fault)
}

/// nginx runs on both hosts, and only the address moves.
fn with_keepalived(fault: Fault) -> f64 {
    let site = site();
    for (node, other, priority) in [("a", "b", 150), ("b", "a", 100)] {
        site.spawn_nginx(node);
        let config = format!(
            "global_defs {{\n vrrp_version 3\n script_user root\n}}\n\
             vrrp_script web {{\n script \"/usr/bin/curl -q -fs -o /dev/null --noproxy 127.0.0.1 {URL}\"\n\
             interval 1\n timeout 1\n fall 2\n rise 2\n}}\n\
             vrrp_instance web {{\n state BACKUP\n interface eth0\n virtual_router_id 1\n priority {priority}\n advert_int 1\n\
             unicast_src_ip {}\n unicast_peer {{\n {}\n }}\n virtual_ipaddress {{\n {FLOATING}/32\n }}\n\
             track_script {{\n web\n }}\n track_interface {{\n {UPLINK}\n }}\n}}\n",
            site.lab.ip(node),
            site.lab.ip(other),
        );
        fs::write(site.lab.node_dir(node).join("keepalived.conf"), config).unwrap();
        keepalived::spawn(&site.lab, node);
    }
    site.wait_served_by("a");
    time_to_move(&site, "a", "b", fault)
}

/// The time from the fault until the standby has answered the client.
fn time_to_move(site: &Site, primary: &str, standby: &str, fault: Fault) -> f64 {
    pause(SETTLE_TIME);
    await_moment(INTERVAL);
    assert_eq!(site.server().as_deref(), Some(primary));
    let start = now_ns();
    fault(site, primary);
    site.lab.hosts().inside("w", || {
        while get(SocketAddr::from((FLOATING, 80)), "/", CLIENT_TIMEOUT).as_deref() != Some(standby) {
            assert!(seconds(now_ns() - start) < WAIT_TIMEOUT.as_secs_f64(), "{standby} does not serve the client");
            pause(CLIENT_PAUSE);
        }
        seconds(now_ns() - start)
    })
}
