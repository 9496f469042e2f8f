//! Plays the situations in `situations/*.txt` on a MariaDB cluster, while clients write. Those of one file share a
//! cluster. After each, all faults are mended. The cluster must then become healthy without help, every node must have
//! every acknowledged row, and the address must never have been on two hosts.
//!
//! `tests/run --long mariadb` plays all. `HASTMON_SITUATIONS` selects files or situations by name, separated by commas.
//!
//! | Line | Meaning |
//! |---|---|
//! | `[NAME]` | Begins a situation. |
//! | `HOSTS# COMMAND` | The shell command must succeed. It can use `situations/functions.sh`, and continue on indented lines. |
//! | `HOSTS? COMMAND` | The command is repeated until it succeeds. |
//! | `ACTION [HOSTS]` | See `Stage::act`. |
//! | `# TEXT` | A comment. |
//!
//! HOSTS are separated by commas. Beside their names, `p` is the primary as of the situation's beginning, `s` the replica
//! in sync, and `r` the third data node, which only `three_nodes.txt` has. Commands get `$p`, `$p_ip` and so on.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use crate::commands::Scene;
use crate::judge::{Case, judge};
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::settings::{Limits, Settings, variable};
use hastmon_harness::cluster::shop::{self, OPTION_FILE};
use hastmon_harness::cluster::site::{WITNESS, address};
use hastmon_harness::cluster::{CONFIG, Cluster};
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{pause, wait_some};
use hastmon_harness::waiting::{now, within};

const DIRECTORY: &str = "tests/soak/situations";
/// The time limit of each step.
const LIMIT: Duration = Limits::PATIENT.recovery;
/// The pause between two attempts, each of which starts programs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The largest packet that passes a typical tunnel.
const TUNNEL_MTU: u16 = 1420;

struct Situation {
    file: String,
    name: String,
    steps: Vec<String>,
}

fn read_situations() -> Vec<Situation> {
    let mut paths: Vec<_> = fs::read_dir(DIRECTORY).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    let mut all: Vec<Situation> = Vec::new();
    for path in paths {
        let file = path.file_stem().unwrap().to_str().unwrap();
        for line in fs::read_to_string(&path).unwrap().lines() {
            if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                all.push(Situation { file: file.to_owned(), name: name.to_owned(), steps: Vec::new() });
            } else if line.starts_with(' ') {
                all.last_mut().unwrap().steps.last_mut().unwrap().extend(["\n", line]);
            } else if !line.is_empty() && !line.starts_with('#') {
                all.last_mut().unwrap().steps.push(line.to_owned());
            }
        }
    }
    all
}

fn selected(mut all: Vec<Situation>) -> Vec<Situation> {
    let Some(names) = variable::<String>("HASTMON_SITUATIONS") else { return all };
    let is_named = |situation: &Situation, name: &str| situation.file == name || situation.name == name;
    for name in names.split(',') {
        assert!(all.iter().any(|situation| is_named(situation, name)), "there is no situation {name}");
    }
    all.retain(|situation| names.split(',').any(|name| is_named(situation, name)));
    all
}

fn play(cluster: &Cluster, situation: &Situation) -> Result<(), String> {
    let (stage, case) = (Stage::new(cluster), Case::new(cluster.settings.limits));
    cluster.site.log(&format!("===== {} {:?}", situation.name, stage.roles));
    for step in situation.steps.iter().map(String::as_str).chain(["mend", "healthy"]) {
        cluster.site.log(step);
        stage.take(step).map_err(|why| format!("{step}\n{why}"))?;
    }
    let report = judge(&mut Scene { cluster, random: Random::new(1) }, case, situation.name.clone());
    if report.is_bad() {
        return Err(report.to_string());
    }
    println!("{report}");
    Ok(())
}

/// A cluster during one situation.
struct Stage<'a> {
    cluster: &'a Cluster,
    /// Each role, and its host.
    roles: Vec<(&'static str, &'static str)>,
    /// The shell's variables and functions.
    prelude: String,
}

impl<'a> Stage<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let (primary, replica) = wait_some("a replica is in sync", || {
            let primary = cluster.site.holder("shop")?.name;
            let status = cluster.ask(primary, "status");
            let mut names = cluster.site.nodes().map(|node| node.name);
            Some((primary, names.find(|name| status.contains(&format!("{name}: streaming, in sync")))?))
        });
        let mut roles = vec![("p", primary), ("s", replica)];
        let reserve = cluster.site.nodes().find(|node| ![primary, replica].contains(&node.name));
        roles.extend(reserve.map(|node| ("r", node.name)));
        let image = variable::<String>("HASTMON_HOSTS_BASE").unwrap_or_default();
        let mut prelude = format!("config={CONFIG} options={OPTION_FILE} shop={} image='{image}'\n", address("shop"));
        for (role, host) in &roles {
            prelude += &format!("{role}={host} {role}_ip={}\n", address(host));
        }
        prelude += &fs::read_to_string(format!("{DIRECTORY}/functions.sh")).unwrap();
        Self { cluster, roles, prelude }
    }

    fn hosts(&self, list: &str) -> Vec<&Machine> {
        let host = |name: &str| {
            let role = self.roles.iter().find(|(role, _)| *role == name);
            self.cluster.site.machine(role.map_or(name, |found| found.1))
        };
        list.split_terminator(',').map(host).collect()
    }

    fn take(&self, step: &str) -> Result<(), String> {
        let (first, rest) = step.split_once(' ').unwrap_or((step, ""));
        if let Some(list) = first.strip_suffix('#') {
            self.hosts(list).into_iter().try_for_each(|host| self.run(host, rest))
        } else if let Some(list) = first.strip_suffix('?') {
            self.hosts(list).into_iter().try_for_each(|host| repeat(|| self.run(host, rest)))
        } else {
            self.act(first, &self.hosts(rest))
        }
    }

    fn run(&self, host: &Machine, command: &str) -> Result<(), String> {
        let (code, output) = host.run(&["sh", "-euc", &format!("{}\n{command}", self.prelude)], LIMIT);
        let text = format!("exit {code:?} on {}: {output}", host.name);
        self.cluster.site.log(&text);
        if code == Some(0) { Ok(()) } else { Err(text) }
    }

    fn act(&self, action: &str, hosts: &[&Machine]) -> Result<(), String> {
        let (cluster, since) = (self.cluster, now());
        let is_served = || cluster.clients.unserved(since).is_empty();
        let is_ok = || cluster.site.nodes().all(|node| cluster.view(node.name)["level"] == "ok");
        match (action, hosts) {
            ("served", []) => return wait_until(is_served),
            ("healthy", []) => return wait_until(|| is_served() && is_ok()),
            ("mend", []) => _ = cluster.mend(),
            ("small-mtu", []) => cluster.site.drop_larger_than(TUNNEL_MTU),
            ("cut", [one, other]) => cluster.site.cut(one.name, other.name),
            // The operator has accepted a loss, so the situation itself checks the rows up to here.
            ("excuse-rows", []) => cluster.clients.orders.give_up(|_| true),
            ("excuse-address", []) => cluster.watch.excuse_address("shop"),
            ("power-off", [_, ..]) => {
                hosts.iter().for_each(|host| host.freeze());
                hosts.iter().for_each(|host| host.power_off());
            }
            (_, []) => return Err("there is no such action".to_owned()),
            _ => return hosts.iter().try_for_each(|host| self.act_on(action, host)),
        }
        Ok(())
    }

    fn act_on(&self, action: &str, host: &Machine) -> Result<(), String> {
        match action {
            "power-on" => self.cluster.power_on(host),
            // These are the two halves of `power-on`.
            "boot" => hastmon_harness::cluster::boot(host, &self.cluster.settings),
            "start-hastmon" => host.start_service(),
            "install-mariadb" => shop::install(host),
            "install-empty-mariadb" => shop::install_empty(host),
            "silence" => host.silence(),
            "save-image" => host.save_image(),
            "restore-image" => host.restore_image(),
            "shut-down" => {
                let daemon = self.cluster.daemon(host.name).ok_or("no daemon runs")?;
                host.disable_restarts();
                process::signal(daemon, Signal::TERM);
                wait_until(|| !process::alive(daemon))?;
                host.shut_down();
            }
            _ => return Err("there is no such action".to_owned()),
        }
        Ok(())
    }
}

/// Returns the last error if no attempt succeeds in time.
fn repeat(attempt: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let mut result = Ok(());
    within(LIMIT, || {
        result = attempt();
        if result.is_err() {
            pause(POLL_INTERVAL);
        }
        result.is_ok()
    });
    result
}

fn wait_until(condition: impl Fn() -> bool) -> Result<(), String> {
    repeat(|| if condition() { Ok(()) } else { Err(format!("not reached within {LIMIT:?}")) })
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes many minutes, and needs the image of a host"]
    fn mariadb_survives_each_situation() {
        let (situations, mut failed) = (selected(read_situations()), Vec::new());
        for group in situations.chunk_by(|one, other| one.file == other.file) {
            let mut settings =
                Settings { uses_pgbouncer: false, limits: Limits::PATIENT, ..Settings::from_environment() };
            settings.resources = &["shop"];
            settings.members = if group[0].file == "three_nodes" { &["a", "b", "c"] } else { &["a", "b", WITNESS] };
            // `setup` writes this line too.
            settings.line += "\nonly_copy_needs_quorum off";
            let mut kept = None;
            for situation in group {
                let Some(cluster) = kept.take().or_else(|| Cluster::start(&settings)) else { return };
                if let Err(why) = play(&cluster, situation) {
                    println!("{} BAD: {why}\n    cluster says: {}", situation.name, cluster.summary());
                    cluster.keep_evidence();
                    failed.push(&situation.name);
                } else {
                    kept = Some(cluster);
                }
            }
        }
        assert!(failed.is_empty(), "these situations were bad: {failed:?}");
    }
}
