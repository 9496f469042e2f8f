//! Benchmarks on the soak test's hosts, which have their own /etc/mysql, /run and /var/lib. Their /srv is on the disk
//! of the temporary directory, so syncs take real time.

use std::time::Duration;

use hastmon_harness::cluster::machine::{Machine, PROGRAMS};
use hastmon_harness::cluster::site::{Site, WITNESS, address};
use hastmon_harness::programs::{hastmon, hastmonctl};
use hastmon_harness::time::{WAIT_TIMEOUT, pause};
use hastmon_harness::waiting::now;

pub(crate) const CONFIG: &str = "/srv/hastmon.conf";
/// The time limit for copying a million files.
pub(crate) const COPY_TIMEOUT: Duration = Duration::from_secs(1800);
/// The resolution of the measured times.
const RESOLUTION: Duration = Duration::from_millis(2);

/// A size or time that an environment variable can change.
pub(crate) fn setting(variable: &str, default: u32) -> u32 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// How long a load or an idle host is observed.
pub(crate) fn observe_time() -> Duration {
    Duration::from_secs(setting("HASTMON_BENCH_SECONDS", 30).into())
}

pub(crate) fn boot(names: &[&'static str]) -> Site {
    let site = Site::create(names).expect("figures need hosts of their own");
    for host in site.members() {
        host.boot("sh /srv/service", false);
        host.shell("mkdir /var/log/srv; mount --bind /var/log/srv /srv");
        host.disable_restarts();
    }
    site
}

/// Starts the host's service, whose output goes to its console.log.
pub(crate) fn serve(host: &Machine, command: &str) {
    host.save("/srv/service", &format!("exec {command}\n"));
    host.start_service();
}

pub(crate) fn start_hastmon(site: &Site, lines: &str) {
    let mut text = "secret \"a secret only for these figures\"\nstatedir /srv/state\n".to_owned();
    for name in site.members().map(|host| host.name) {
        text += &format!("{} {name} {}\n", if name == WITNESS { "witness" } else { "node" }, address(name));
    }
    for host in site.members() {
        host.save(CONFIG, &format!("{text}{lines}\n"));
        let programs = format!("'{}' '{}'", hastmon().display(), hastmonctl().display());
        host.shell(&format!("chmod 600 {CONFIG}; mkdir {PROGRAMS}; ln -s {programs} {PROGRAMS}"));
    }
    site.members().for_each(|host| serve(host, &format!("hastmon -F -c {CONFIG}")));
}

/// A resource with these lines and its floating address.
pub(crate) fn resource(name: &str, lines: &str) -> String {
    format!("resource {name} {{\n{lines}\naddress {}/24\n}}\n", address(name))
}

/// Runs a script that may take long.
pub(crate) fn work(host: &Machine, script: &str) {
    let (code, output) = host.run(&["sh", "-ec", script], COPY_TIMEOUT);
    assert_eq!(code, Some(0), "{script}: {output}");
}

pub(crate) fn switch_over(site: &Site, resource: &str) {
    work(site.holder(resource).unwrap(), &format!("hastmonctl -c {CONFIG} switchover {resource}"));
}

pub(crate) fn await_ok(site: &Site, limit: Duration) {
    let began = now();
    loop {
        let (_, text) = site.machine("a").run(&["hastmonctl", "-c", CONFIG, "cluster"], WAIT_TIMEOUT);
        if text.starts_with("OK") {
            return;
        }
        assert!(now() < began + limit, "{text}");
        pause(Duration::from_millis(200));
    }
}

/// The node that does not have the address of a resource.
pub(crate) fn standby<'a>(site: &'a Site, resource: &str) -> &'a Machine {
    site.machine(if site.holders(resource) == ["a"] { "b" } else { "a" })
}

/// The seconds until a cheap condition holds.
#[track_caller]
pub(crate) fn time_until(mut condition: impl FnMut() -> bool) -> f64 {
    let began = now();
    while !condition() {
        assert!(now() < began + WAIT_TIMEOUT * 3, "the condition does not come to hold");
        pause(RESOLUTION);
    }
    (now() - began).as_secs_f64()
}

/// The seconds for which no host has the address of a resource, when `cause` moves it to the standby.
pub(crate) fn time_without_address(site: &Site, resource: &str, cause: impl FnOnce() + Send) -> f64 {
    let (before, target) = (site.holders(resource), standby(site, resource).name);
    std::thread::scope(|scope| {
        scope.spawn(cause);
        time_until(|| site.holders(resource) != before);
        time_until(|| site.holders(resource).contains(&target))
    })
}
