//! Gives the servers one wrong setting at a time, and checks that `cluster` does not say OK about a broken service. The
//! servers themselves supply the lists of settings. If a setting is accepted and not reported, both servers are
//! restarted, the primary loses its power, and it rejoins. New clients try the service after each step.
//!
//! | Outcome | Meaning |
//! |---|---|
//! | refused | `apply` has changed nothing. |
//! | undone | `apply` has taken the change back, and the cluster is healthy. |
//! | reported | `cluster` has stopped saying OK while the service still worked. |
//! | harmless | The service has survived all steps with all its data. |
//! | BAD | Anything else. The logs are kept, and the cluster is built again. |
//!
//! `tests/run --long sweep` runs all cases, and prints one line for each. Several runs can work side by side.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `HASTMON_SWEEP_NAMES` | the settings to try, separated by commas (all) |
//! | `HASTMON_SWEEP_PART` | `2/3` for the second of every three cases (`1/1`) |

mod mariadb;
mod postgresql;
mod redis;

use std::collections::BTreeMap;
use std::time::Duration;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::report::seconds;
use hastmon_harness::cluster::settings::{Limits, Settings, variable};
use hastmon_harness::time::pause;
use hastmon_harness::waiting::{now, within};

/// The cluster has this long to report a setting, before the servers are restarted with it.
const NOTICE_TIME: Duration = Duration::from_secs(15);
/// The time after which a service or a copy that has not come back is taken to be broken.
const RECOVERY_TIME: Duration = Duration::from_secs(90);
/// A warning that lasts this long is a report, and not a trace of the last step.
const LASTING: Duration = Duration::from_secs(15);
/// The pause between two looks, each of which starts programs.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of each request of a new client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Refused,
    Undone,
    Reported,
    Harmless,
    Bad,
}

/// The end of a case, and its reason.
type End = (Outcome, String);

struct Case {
    name: String,
    value: String,
}

/// The steps that differ between the servers.
trait Server {
    const RESOURCE: &str;
    /// Adds to a node's files before its first start.
    fn prepare(node: &Machine);
    fn cases(cluster: &Cluster) -> Vec<Case>;
    /// Introduces the setting as an operator would. Fails if that ends the case.
    fn change(cluster: &Cluster, case: &Case) -> Result<(), End>;
    /// Removes the setting, and returns whether that has worked.
    fn revert(cluster: &Cluster, case: &Case) -> bool;
    /// Writes as a new client of the floating address, and checks that each other node receives the changes.
    fn try_service(cluster: &Cluster, standbys: usize) -> Result<(), String>;
    /// Fails if data is missing that no failover may lose.
    fn check_data(cluster: &Cluster) -> Result<(), String>;
    fn process(node: &Machine) -> Option<i32>;
}

fn sweep<S: Server>() {
    let resources = const { &[S::RESOURCE] };
    let settings =
        Settings { resources, uses_pgbouncer: false, limits: Limits::PATIENT, ..Settings::from_environment() };
    let start = || Cluster::start_prepared(&settings, S::prepare);
    let Some(first) = start() else { return };
    let (cases, mut kept, mut counts) = (selected(S::cases(&first)), Some(first), BTreeMap::<_, usize>::new());
    for case in &cases {
        let (cluster, began) = (kept.take().or_else(start).unwrap(), now());
        let title = format!("{} {} '{}'", S::RESOURCE, case.name, case.value);
        cluster.site.log(&format!("===== {title}"));
        let (outcome, why) = play::<S>(&cluster, case).err().unwrap_or((Outcome::Harmless, String::new()));
        let word = if outcome == Outcome::Bad { "BAD".to_owned() } else { format!("{outcome:?}").to_lowercase() };
        println!("{word:8} {title} ({}) {why}", seconds(now() - began));
        *counts.entry(outcome).or_default() += 1;
        if outcome == Outcome::Bad {
            cluster.keep_evidence();
        } else if S::revert(&cluster, case) && is_ok_within(&cluster, RECOVERY_TIME) {
            kept = Some(cluster);
        } else {
            println!("    The cluster is built again, because it is not healthy: {}", cluster.summary());
        }
    }
    drop(kept);
    println!("{}: {} cases: {counts:?}", S::RESOURCE, cases.len());
    assert!(!counts.contains_key(&Outcome::Bad), "some cases were bad");
}

fn selected(mut cases: Vec<Case>) -> Vec<Case> {
    if let Some(names) = variable::<String>("HASTMON_SWEEP_NAMES") {
        cases.retain(|case| names.split(',').any(|name| name == case.name));
    }
    let part = variable("HASTMON_SWEEP_PART").unwrap_or_else(|| "1/1".to_owned());
    let numbers: Vec<usize> = part.split('/').map(|number| number.parse().expect("a part like 2/3")).collect();
    let cases: Vec<Case> = cases.into_iter().skip(numbers[0] - 1).step_by(numbers[1]).collect();
    assert!(!cases.is_empty(), "no case is selected");
    cases
}

/// Succeeds if the setting is harmless.
fn play<S: Server>(cluster: &Cluster, case: &Case) -> Result<(), End> {
    let (standbys, is_ok) = (cluster.site.nodes().count() - 1, || is_ok_within(cluster, Duration::ZERO));
    let changed = S::change(cluster, case);
    let since = now();
    if let Err((outcome, why)) = changed {
        if outcome != Outcome::Bad {
            await_service::<S>(cluster, standbys, &format!("{outcome:?}"))?;
            check_data::<S>(cluster)?;
        }
        let is_healthy = outcome == Outcome::Bad || is_ok_within(cluster, RECOVERY_TIME);
        return Err(if is_healthy { (outcome, why) } else { bad(cluster, &format!("{outcome:?}, but not healthy")) });
    }
    await_service::<S>(cluster, standbys, "accepted")?;
    if within((since + NOTICE_TIME).saturating_sub(now()), || {
        pause(POLL_INTERVAL * 2);
        !is_ok()
    }) {
        await_ok(cluster, &format!("after {}", seconds(now() - since)))?;
    }

    // The nodes differ in between, which is no report of the setting.
    let first = primary::<S>(cluster)?;
    for node in cluster.site.nodes().filter(|node| node.name != first.name) {
        restart::<S>(cluster, node, standbys)?;
    }
    if !within(RECOVERY_TIME, || {
        pause(POLL_INTERVAL);
        cluster.order(first.name, &format!("switchover {}", S::RESOURCE));
        cluster.site.holder(S::RESOURCE).is_some_and(|node| node.name != first.name)
    }) {
        return Err(bad(cluster, "OK, but no switchover after a restart"));
    }
    await_service::<S>(cluster, standbys, "OK and then a switchover")?;
    restart::<S>(cluster, first, standbys)?;
    check_data::<S>(cluster)?;
    await_ok(cluster, "after the restarts")?;

    cluster.site.log("power loss of the primary");
    primary::<S>(cluster)?.power_off();
    await_service::<S>(cluster, standbys - 1, "OK and then a power loss")?;
    cluster.mend();
    await_service::<S>(cluster, standbys, "OK and then a rejoin")?;
    check_data::<S>(cluster)?;
    await_ok(cluster, "after the rejoin")
}

fn bad(cluster: &Cluster, why: &str) -> End {
    (Outcome::Bad, format!("{why}; cluster says: {}", cluster.summary()))
}

fn primary<S: Server>(cluster: &Cluster) -> Result<&Machine, End> {
    cluster.site.holder(S::RESOURCE).ok_or_else(|| bad(cluster, "no host has the address"))
}

fn restart<S: Server>(cluster: &Cluster, node: &Machine, standbys: usize) -> Result<(), End> {
    let old = S::process(node);
    let is_ordered = || cluster.order(node.name, &format!("replica restart {}", S::RESOURCE)) == Some(0);
    if !within(RECOVERY_TIME, is_ordered)
        || !within(RECOVERY_TIME, || S::process(node).is_some_and(|new| Some(new) != old))
    {
        return Err(bad(cluster, &format!("OK, but the server on {} does not start again", node.name)));
    }
    await_service::<S>(cluster, standbys, &format!("OK and then a restart on {}", node.name))
}

fn await_service<S: Server>(cluster: &Cluster, standbys: usize, context: &str) -> Result<(), End> {
    let mut result = Ok(());
    within(RECOVERY_TIME, || {
        pause(POLL_INTERVAL);
        result = S::try_service(cluster, standbys);
        result.is_ok()
    });
    result.map_err(|why| bad(cluster, &format!("{context}, but {why}")))
}

fn check_data<S: Server>(cluster: &Cluster) -> Result<(), End> {
    S::check_data(cluster).map_err(|why| bad(cluster, &why))
}

/// Ends the case if the cluster keeps reporting a problem.
fn await_ok(cluster: &Cluster, context: &str) -> Result<(), End> {
    if is_ok_within(cluster, LASTING) {
        return Ok(());
    }
    Err((Outcome::Reported, format!("{context}: {}", cluster.summary())))
}

fn is_ok_within(cluster: &Cluster, limit: Duration) -> bool {
    within(limit, || {
        let is_ok = cluster.view("a")["level"] == "ok";
        if !is_ok {
            pause(POLL_INTERVAL);
        }
        is_ok
    })
}
