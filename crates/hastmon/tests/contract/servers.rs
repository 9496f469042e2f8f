//! Sabotages a database server in ways that end none of its processes and connections.

use std::time::Duration;

use hastmon_harness::cluster::{ASK_INTERVAL, describe};
use hastmon_harness::time::{WAIT_TIMEOUT, pause};
use hastmon_harness::waiting::{now, within};

use crate::checks::Contract;
use crate::sabotage::run;
use crate::scripts::Sabotage;
use crate::steps;

pub(crate) fn play(contract: &Contract) {
    for sabotage in contract.kind.sabotages {
        take(contract, sabotage);
    }
}

/// Requires that hastmon reports or repairs the fault, and that both copies have all promised writes afterwards.
pub(crate) fn take(contract: &Contract, sabotage: &Sabotage) {
    let (name, before) = (sabotage.name, contract.roles().0.name);
    steps::take(contract, name, |contract, primary, standby| {
        let victim = if sabotage.hits_standby { standby } else { primary };
        run(victim, sabotage.begin, "sh");
        let since = now();
        let mut seen = Vec::new();
        let is_noticed = within(WAIT_TIMEOUT, || {
            pause(ASK_INTERVAL);
            let view = contract.cluster.view(primary.name);
            seen.push(describe(&view));
            let is_reported = view["level"].as_str().is_some_and(|level| level != "ok");
            (is_reported && describe(&view).contains(sabotage.report)) || is_repaired(contract, since)
        });
        seen.dedup();
        assert!(is_noticed, "{name}, but `cluster` has said: {seen:#?}");
        println!("{name}: noticed after {:.1?}: {}", now() - since, contract.cluster.summary());
        run(victim, sabotage.undo, "sh");
    });
    contract.await_copy(contract.kind.read);
    assert!(sabotage.may_move || contract.roles().0.name == before, "{name}, and the service has moved");
}

/// Whether both copies have the first write that was acknowledged of those sent after `since`.
fn is_repaired(contract: &Contract, since: Duration) -> bool {
    let Some(write) = contract.writers.all().into_iter().find(|write| write.sent > since) else { return false };
    let number = write.number.to_string();
    contract.cluster.site.nodes().all(|node| (contract.kind.read)(node).is_ok_and(|stored| stored.contains(&number)))
}

mod slow {
    use super::*;
    use crate::{WITH_WITNESS, kinds, scripts};

    #[test]
    fn postgresql_standby_that_replays_nothing_is_not_ok() {
        let programs = hastmon_harness::programs::directory();
        let Some(contract) = Contract::start(&kinds::POSTGRESQL, WITH_WITNESS, &programs) else { return };
        take(&contract, &scripts::FROZEN_REPLAY);
    }

    #[test]
    fn postgresql_moves_if_a_frozen_process_keeps_its_lock_on_the_wal() {
        let programs = hastmon_harness::programs::directory();
        let Some(contract) = Contract::start(&kinds::POSTGRESQL, WITH_WITNESS, &programs) else { return };
        steps::take(&contract, "freeze a backend for good", |contract, primary, standby| {
            run(primary, scripts::LOCKED_WAL.begin, "sh");
            contract.await_write_on(standby);
        });
    }
}
