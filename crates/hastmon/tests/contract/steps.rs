//! The sequence of the contract.

use std::time::Duration;

use hastmon_harness::cluster::faults::{self, Target};
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::settings::Limits;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};
use hastmon_harness::waiting::now;

use crate::checks::Contract;

/// A step gets the primary and the standby. It leaves no fault behind.
type Step = fn(&Contract, &Machine, &Machine);

const STEPS: [(&str, Step); 5] = [
    ("write", |contract, primary, _| _ = contract.await_write_on(primary)),
    ("switch over", switch_over),
    ("kill the server", kill_the_server),
    ("cut the primary off, and reconnect it", cut_off),
    ("cut its power, and let it return", cut_the_power),
];

pub(crate) fn play(contract: &Contract) {
    for (name, step) in STEPS {
        take(contract, name, step);
    }
}

/// Takes one step, and checks all promises after it.
pub(crate) fn take(contract: &Contract, name: &str, step: impl FnOnce(&Contract, &Machine, &Machine)) {
    let (began, (primary, standby)) = (now(), contract.roles());
    contract.cluster.site.log(&format!("===== {name}"));
    contract.begin_step();
    step(contract, primary, standby);
    contract.check_ok(WAIT_TIMEOUT).expect(name);
    let lost = contract.check_writes(contract.roles().0).expect(name);
    contract.check_kept(&lost).expect(name);
    contract.check_one_writer().expect(name);
    println!("{name}: {:.1?}; {} writes lost so far, as allowed", now() - began, lost.len());
}

fn strike(contract: &Contract, fault: &str, primary: &Machine, standby: &Machine) {
    let (cluster, resource) = (&contract.cluster, contract.resource());
    let target = Target { cluster, host: primary, other: standby.name, resource, command: None, lot: 0 };
    let hit = (faults::named(fault).strike)(&target).expect("the fault has a victim");
    cluster.site.log(&format!("FAULT {fault} {hit}"));
}

fn switch_over(contract: &Contract, primary: &Machine, standby: &Machine) {
    let output = contract.cluster.ctl(primary.name, &["switchover", contract.resource(), standby.name]);
    assert_eq!(output.code, 0, "{output:?}");
    contract.await_write_on(standby);
    // Later the operator would recover files that were set aside, and hide their loss.
    contract.check_writes(standby).expect("right after the switchover");
}

/// hastmon may restart the server or move the service. Only a move may lose writes.
fn kill_the_server(contract: &Contract, primary: &Machine, standby: &Machine) {
    contract.at_risk(|| {
        strike(contract, "kill-server", primary, standby);
        let killed = now();
        let first = || contract.writers.all().into_iter().find(|write| write.sent > killed);
        let write = wait_some("a node accepts writes again", first);
        if write.node == primary.name { Duration::ZERO } else { write.sent }
    });
}

fn cut_off(contract: &Contract, primary: &Machine, standby: &Machine) {
    // Neither of two hosts can tell a cut from a power loss, so the primary goes on alone.
    let serving = if contract.cluster.settings.is_pair() { primary } else { standby };
    contract.at_risk(|| {
        strike(contract, "silence", primary, standby);
        contract.await_write_on(serving)
    });
    wait_for("the standby reports the loss", || contract.says_ok(standby) == Some(false));
    if contract.cluster.settings.is_pair() {
        await_advice(contract, standby);
        contract.await_write_on(primary);
    }
    contract.check_writes(serving).expect("while the old primary is cut off");
    contract.cluster.mend();
}

/// The standby of a pair has given up on its peer once it names the command that takes over.
fn await_advice(contract: &Contract, standby: &Machine) {
    let command = format!("hastmonctl takeover {}", contract.resource());
    wait_for("the standby asks the operator", || contract.cluster.ask(standby.name, "cluster").contains(&command));
}

pub(crate) fn cut_the_power(contract: &Contract, primary: &Machine, standby: &Machine) {
    let cluster = &contract.cluster;
    contract.at_risk(|| {
        strike(contract, "power", primary, standby);
        if cluster.settings.is_pair() {
            cluster.take_over(primary.name, Limits::PATIENT.failover).unwrap();
        }
        contract.await_write_on(standby)
    });
    let since = now();
    wait_for("the client follows the service", || cluster.clients.unserved(since).is_empty());
    assert_eq!(contract.says_ok(standby), Some(false), "the verdict of `cluster` without a standby");
    contract.check_writes(standby).expect("while the old primary is off");
    cluster.mend();
}
