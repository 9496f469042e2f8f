//! Plays faults one after the other on a cluster that runs only the script job, while its daemons receive garbage. Each
//! fault is judged like a round. At the end, every host must have the descriptors, memory, processes and files that it
//! started with, and a shutdown must leave nothing behind. One daemon is never ended, so that its leaks accumulate.

use std::time::Duration;

use crate::commands::{COMMANDS, Order, Scene};
use crate::garbage;
use crate::judge::{Case, judge};
use crate::leaks::{self, Baseline};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::faults::{self, FAULTS, Harm, Target};
use hastmon_harness::cluster::settings::{Settings, variable};
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{WAIT_TIMEOUT, pause, wait_for};

/// The commands, and the faults that job shares with the other resources.
const SHARED_STEPS: [&str; 6] = ["role-primary", "role-away", "power", "kill-daemon", "kill-worker", "kill-server"];
const ENDS_DAEMON: [&str; 6] =
    ["power", "kill-daemon", "lose-daemon", "lose-daemon-and-worker", "terminate", "terminate-twice"];

fn all_steps() -> Vec<&'static str> {
    FAULTS.iter().filter(|fault| fault.harm == Harm::Job).map(|fault| fault.name).chain(SHARED_STEPS).collect()
}

/// Plays the commands and faults with these names.
fn endure(steps: impl IntoIterator<Item = &'static str>) {
    let Some(cluster) = Cluster::start(&Settings::new(&["a", "b", "w"], &["job"])) else { return };
    let seed = variable("HASTMON_TEST_SEED").unwrap_or(1);
    let mut scene = Scene { cluster: &cluster, random: Random::new(seed) };
    let (baseline, spared) = (Baseline::measure(&cluster), scene.member());
    let daemon = cluster.daemon(spared);
    println!("seed {seed}: the daemon of {spared} is never ended");

    let garbage = garbage::start(&cluster.site, Random::new(seed ^ 1));
    for name in steps {
        cluster.site.log(&format!("===== {name}"));
        let mut case = Case::new(cluster.settings.limits);
        let what = begin(&mut scene, &mut case, name, spared);
        let report = judge(&mut scene, case, format!("{name} {what}"));
        println!("{report}");
        if report.is_bad() {
            cluster.keep_evidence();
            panic!("{report}");
        }
        for host in cluster.site.members() {
            wait_for("all children are reaped", || host.processes().into_iter().all(process::alive));
        }
    }
    drop(garbage);

    assert_eq!(cluster.daemon(spared), daemon, "the daemon of {spared}");
    leaks::restore_roles(&cluster);
    assert_eq!(baseline.leaks(&cluster, WAIT_TIMEOUT), []);
    assert_eq!(leaks::shut_down(&cluster, WAIT_TIMEOUT), []);
}

/// Begins a command, or strikes with a fault. Returns a description.
fn begin(scene: &mut Scene, case: &mut Case, name: &str, spared: &str) -> String {
    let (cluster, primary) = (scene.cluster, scene.primary("job"));
    if let Some(command) = COMMANDS.iter().find(|command| command.name == name) {
        case.order = Order { resource: "job", ..Order::default() };
        (command.prepare)(&mut case.order, scene);
        case.command = Some(cluster.begin(case.order.host, &case.order.words));
        pause(scene.random.ms(0, 7000));
        return format!("({}# {})", case.order.host, case.order.words);
    }
    let mut hosts = cluster.settings.members.to_vec();
    hosts.retain(|host| *host != spared || !ENDS_DAEMON.contains(&name));
    let hits_primary = name == "kill-server" || hosts.contains(&primary) && scene.random.below(2) == 0;
    let host = if hits_primary { primary } else { scene.random.pick(&hosts) };
    let other = hosts.into_iter().find(|other| *other != host).unwrap();
    let (fault, host, lot) = (faults::named(name), cluster.site.machine(host), scene.random.below(1 << 16));
    let hit = (fault.strike)(&Target { cluster, host, other, resource: "job", command: None, lot });
    pause(Duration::from_millis(scene.random.pick(fault.lengths_ms)));
    hit.expect("the fault has a victim")
}

mod slow {
    use super::*;

    #[test]
    fn each_fault_leaves_nothing_behind() {
        endure(all_steps());
    }

    #[test]
    fn some_faults_leave_nothing_behind() {
        endure([
            "kill-worker",
            "freeze-daemon",
            "start-hangs",
            "lose-daemon",
            "stop-fails",
            "reloads",
            "terminate-twice",
        ]);
    }
}

mod extended {
    use super::*;
    use hastmon_harness::waiting::now;

    #[test]
    #[ignore = "takes 15 minutes, or HASTMON_SOAK_SECONDS"]
    fn many_faults_leave_nothing_behind() {
        let end = now() + Duration::from_secs(variable("HASTMON_SOAK_SECONDS").unwrap_or(900));
        let (all, mut random) = (all_steps(), Random::new(variable("HASTMON_TEST_SEED").unwrap_or(1)));
        endure(std::iter::from_fn(|| (now() < end).then(|| random.pick(&all))));
    }
}
