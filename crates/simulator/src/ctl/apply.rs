//! `hastmonctl apply`: validates, plans, and sends the requests of the real [`Apply`] and [`Trial`], as
//! `crates/ctl/src/apply/commit.rs` does. The command changes no node list and removes no resource.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use hastmon_cluster::procedure::Failure;
use hastmon_cluster::rollout::sequence::{Answer, Apply, Ask, Trial};
use hastmon_cluster::rollout::{GRACE, LOCK_TIME, Order, Report, Step, plan};
use hastmon_core::wire::reply::{ReloadReply, SwitchoverReply};
use hastmon_core::wire::request::Request;

use super::{decode, run_procedure};
use crate::kernel::ids::HostId;
use crate::kernel::variant::Variant;
use crate::world::World;
use crate::world::calls::{Call, Message, ORDER_TIMEOUT, Outcome, Reply};
use crate::world::tasks::{Owner, Task};

/// The time limits of a step that uses files, and of one that only concerns the lock.
const TIMEOUT: Duration = Duration::from_secs(30);
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a lock or a trial is renewed within its time.
const RENEWALS: u32 = 6;

/// The host of each node.
type Hosts = BTreeMap<String, HostId>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Trial,
    AtOnce,
}

pub(crate) async fn apply(task: &Task, files: Variant, method: Method) -> Result<(), Failure> {
    let origin = task.host;
    task.log("ctl", format!("apply {files:?}, {method:?}")).await;
    let (me, hosts, id) = task
        .with(move |world| {
            let nodes = world.kernel.host(origin).config.resources[0].nodes.iter();
            let hosts: Hosts = nodes.map(|node| (node.clone(), world.host_named(node))).collect();
            (world.kernel.host(origin).name.clone(), hosts, world.kernel.new_id())
        })
        .await;
    let reports = validate(task, &hosts, files).await?;
    let absent: Vec<&str> = hosts.keys().map(String::as_str).filter(|node| !reports.contains_key(node)).collect();
    let previews = reports.iter().map(|(node, report)| (*node, &report.preview)).collect();
    let plan = plan(&me, &previews, &absent).map_err(|faults| Failure::Refused(faults.join("\n")))?;
    let mut apply = Apply::new(&me, &plan, &reports, false);
    if method == Method::Trial {
        let trial = Trial::new(id, files as u64, &me, &plan, &reports, Duration::ZERO, &[]);
        let order: Vec<String> = plan.order.iter().map(ToString::to_string).collect();
        trial.forecast(&task.ask_nodes(&order, &Order::Look).await).map_err(Failure::Refused)?;
        apply = apply.with_trial(trial);
    }
    let reached: Vec<HostId> = plan.order.iter().map(|node| hosts[*node]).collect();
    let others = reached.clone();
    let _lock = task.with(move |world| lock_and_renew(world, origin, &others)).await?;
    let send_round = async |round: Vec<(String, Ask)>| {
        let calls = round.iter().map(|(node, ask)| call_for(hosts[node], ask, files)).collect();
        round.iter().zip(task.call_all(calls).await).map(|((_, ask), outcome)| answer(ask, outcome)).collect()
    };
    run_procedure(task, apply, send_round).await?;
    task.with(move |world| {
        world.count("completed applies");
        world.check_applied(origin, &reached, files);
    })
    .await;
    Ok(())
}

/// The reports of the nodes that can be reached.
async fn validate<'a>(task: &Task, hosts: &'a Hosts, files: Variant) -> Result<BTreeMap<&'a str, Report>, Failure> {
    let calls = hosts.values().map(|host| call_for(*host, &Ask::Step(Step::Validate { salt: 0 }), files)).collect();
    let mut reports = BTreeMap::new();
    for ((node, host), outcome) in hosts.iter().zip(task.call_all(calls).await) {
        match outcome {
            Ok(Reply::Report(report)) => _ = reports.insert(node.as_str(), *report),
            Ok(other) => unreachable!("{other:?} is no report"),
            Err(Failure::Unsent(_)) if *host != task.host => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(reports)
}

/// Excludes other runs on this host, and renews the locks and the trial, until the returned value is dropped.
fn lock_and_renew(world: &mut World, origin: HostId, hosts: &[HostId]) -> Result<Rc<()>, Failure> {
    if world.trials.commands.get(&origin).is_some_and(|other| other.strong_count() > 0) {
        return Err(Failure::Refused("another apply is running on this node".to_string()));
    }
    let lock = Rc::new(());
    world.trials.commands.insert(origin, Rc::downgrade(&lock));
    let renewals = [(LOCK_TIME, Message::Step(Step::Renew, Variant::default())), (GRACE, Message::Order(Order::Renew))];
    for &host in hosts {
        for (time, message) in renewals.clone() {
            let command = Rc::downgrade(&lock);
            let owner = Owner::Command(world.now(), None);
            world.spawn_task(origin, owner, async move |task| renew(&task, &command, host, message, time).await);
        }
    }
    Ok(lock)
}

async fn renew(task: &Task, command: &Weak<()>, host: HostId, message: Message, time: Duration) {
    loop {
        task.sleep(time / RENEWALS).await;
        if command.strong_count() == 0 {
            return;
        }
        let _ = task.call(host, message.clone(), ORDER_TIMEOUT.max(time / RENEWALS)).await;
    }
}

fn call_for(to: HostId, ask: &Ask, files: Variant) -> Call {
    let (message, timeout) = match ask.clone() {
        Ask::Step(step @ (Step::Renew | Step::Unlock)) => (Message::Step(step, files), LOCK_TIMEOUT),
        Ask::Step(step) => (Message::Step(step, files), TIMEOUT),
        Ask::Begin(terms) => (Message::Begin(terms, files), TIMEOUT),
        Ask::Order(order) => (Message::Order(order), ORDER_TIMEOUT * 2),
        Ask::Reload => (Message::Core(Request::Reload), TIMEOUT),
        Ask::Switchover(resource, to) => (Message::Core(Request::Switchover { resource, to: Some(to) }), ORDER_TIMEOUT),
        Ask::Stop(_) | Ask::RestartCopy(_) => unreachable!("no resource is removed, and no restart is forced"),
    };
    Call { to, message, timeout }
}

fn answer(ask: &Ask, outcome: Outcome) -> Result<Answer, Failure> {
    match (ask, outcome) {
        (Ask::Reload, outcome) => match decode(outcome, ReloadReply::decode)? {
            ReloadReply::Done(changes) => Ok(Answer::Reloaded(changes)),
            ReloadReply::Refused(why) | ReloadReply::Faulty(why) => Err(Failure::Refused(why)),
        },
        (Ask::Switchover(..), outcome) => match decode(outcome, SwitchoverReply::decode)? {
            SwitchoverReply { outcome: Ok(()), .. } => Ok(Answer::Done),
            SwitchoverReply { outcome: Err(why), steps } if steps.is_empty() => Ok(Answer::NotYet(why)),
            SwitchoverReply { outcome: Err(why), .. } => Err(Failure::Refused(why)),
        },
        (_, Ok(Reply::Begun(terms))) => Ok(Answer::Begun(terms)),
        (_, Ok(Reply::Standing(standing))) => Ok(Answer::Standing(standing)),
        (_, outcome) => outcome.map(|_| Answer::Done),
    }
}
