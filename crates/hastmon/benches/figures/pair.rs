//! Measures an address that two hosts share, with and without a witness, under hastmon and under keepalived. Both send
//! one heartbeat per second.

use std::time::Duration;

use rustix::process::Signal;

use crate::booted::{await_ok, boot, resource, serve, standby, start_hastmon, time_until, time_without_address};
use crate::cluster::await_moment;
use crate::figure::{Figure, Measurement, Peer};
use hastmon_harness::cluster::site::{SHARED, Site, WITNESS, address};
use hastmon_harness::process;
use hastmon_harness::time::{WAIT_TIMEOUT, pause};

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        figures: &[
            Figure { name: "two hosts: address taken from a silent host", unit: "s", goal: None },
            Figure { name: "two hosts: one holder after a partition", unit: "s", goal: None },
            Figure { name: "two hosts: no address after the daemon is killed", unit: "s", goal: Some(1.0) },
        ],
        measure: |_| with_hastmon(&["a", "b"], "allow_address_on_both on"),
        peer: Some((Peer::Keepalived, |_| with_keepalived())),
    },
    Measurement {
        figures: &[
            Figure { name: "an address: taken from a silent host", unit: "s", goal: None },
            Figure { name: "an address: downtime after the daemon is killed", unit: "s", goal: None },
        ],
        measure: |_| without_reunion(with_hastmon(&["a", "b", WITNESS], "")),
        peer: Some((Peer::Keepalived, |_| without_reunion(with_keepalived()))),
    },
];

/// With a witness, only one host has the address during a partition.
fn without_reunion(mut figures: Vec<f64>) -> Vec<f64> {
    figures.remove(1);
    figures
}

fn with_hastmon(hosts: &[&'static str], lines: &str) -> Vec<f64> {
    let site = boot(hosts);
    start_hastmon(&site, &format!("heartbeat_interval 1\n{}", resource(SHARED, lines)));
    await_ok(&site, WAIT_TIMEOUT);
    measure(&site, "/run/hastmon.pid")
}

fn with_keepalived() -> Vec<f64> {
    let site = boot(&["a", "b"]);
    for (host, priority) in site.nodes().zip([150, 100]) {
        let instance = format!("interface eth0\nvirtual_router_id 1\npriority {priority}\nadvert_int 1");
        let addresses = format!("virtual_ipaddress {{\n{}/24\n}}", address(SHARED));
        let text = format!("global_defs {{\nvrrp_version 3\n}}\nvrrp_instance vip {{\n{instance}\n{addresses}\n}}\n");
        host.save("/srv/keepalived.conf", &text);
        serve(host, "keepalived --vrrp --dont-fork --log-console --use-file /srv/keepalived.conf --pid /run/vip.pid");
    }
    time_until(|| site.holders(SHARED) == ["a"]);
    measure(&site, "/run/vip.pid")
}

fn measure(site: &Site, pidfile: &str) -> Vec<f64> {
    let settle = |intervals: u32| {
        pause(INTERVAL * intervals);
        await_moment(INTERVAL);
    };
    settle(1);
    let (first, other) = (site.holder(SHARED).unwrap(), standby(site, SHARED).name);
    first.silence();
    let failover = time_until(|| site.holders(SHARED).contains(&other));
    settle(2);
    first.mend();
    let reunion = time_until(|| site.holders(SHARED).len() == 1);
    settle(3);
    let daemon = site.holder(SHARED).unwrap().process_in(pidfile).unwrap();
    vec![failover, reunion, time_without_address(site, SHARED, || process::signal(daemon, Signal::KILL))]
}
