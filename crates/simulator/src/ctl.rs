//! A simulated hastmonctl for the commands that take several requests. The decisions are those of the real
//! [`Procedure`]s; this module and its submodules only send their requests.

pub(crate) mod apply;
pub(crate) mod drain;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::procedure::{Failure, Next, Procedure, Replies};
use hastmon_core::wire::nv::List;

use crate::kernel::ids::HostId;
use crate::world::World;
use crate::world::calls::{Outcome, Reply};
use crate::world::tasks::{Owner, Task};

/// Every command ends within this time once the cluster is well. `apply` waits up to 300 s for work, and as long for its
/// undo.
const END_LIMIT: Duration = Duration::from_secs(900);

async fn run_procedure<P: Procedure>(
    task: &Task,
    mut procedure: P,
    mut send: impl AsyncFnMut(Vec<P::Ask>) -> Replies<P::Answer>,
) -> Result<(), Failure> {
    let mut replies = Vec::new();
    loop {
        let mut shown = String::new();
        let next = procedure.step(task.clock().await, replies, &mut shown);
        task.log("ctl", shown).await;
        replies = match next {
            Next::End(outcome) => {
                task.log("ctl", format!("ends: {outcome:?}")).await;
                return outcome;
            }
            Next::Round(wait, asks) => {
                task.sleep(wait).await;
                send(asks).await
            }
        };
    }
}

/// Decodes the reply to a request that the core answers.
fn decode<T, E: ToString>(outcome: Outcome, decode: fn(&List) -> Result<T, E>) -> Result<T, Failure> {
    let Reply::Core(reply) = outcome? else { unreachable!("the core has answered") };
    decode(&reply).map_err(|error| Failure::Lost(error.to_string()))
}

/// Runs a command on `host`, and waits for it.
pub(crate) fn run(
    world: &mut World,
    host: HostId,
    command: impl AsyncFnOnce(&Task) -> Result<(), Failure> + 'static,
) -> Result<(), Failure> {
    let result = Rc::new(RefCell::new(Err(Failure::Lost("the command has not ended".to_string()))));
    let slot = Rc::clone(&result);
    world.spawn_task(host, Owner::Command(world.now(), None), async move |task| {
        let outcome = command(&task).await;
        *slot.borrow_mut() = outcome;
    });
    world.try_until(END_LIMIT, |_| Rc::strong_count(&result) == 1);
    result.borrow().clone()
}

/// Checks that every command and every trial ends by itself after the faults have ended.
pub(crate) fn await_end(world: &mut World, voters: &[HostId]) {
    let unfinished = |world: &World| match (world.running_commands().next(), world.open_trials(voters).next()) {
        (Some(host), _) => Some(format!("a command on {host:?} does not end")),
        (None, Some(host)) => Some(format!("the trial on {host:?} does not end")),
        (None, None) => None,
    };
    world.try_until(END_LIMIT, |world| unfinished(world).is_none());
    if let Some(what) = unfinished(world) {
        world.kernel.exclusion.add_violation(world.now(), what);
    }
}
