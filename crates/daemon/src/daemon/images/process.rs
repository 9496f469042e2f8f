//! Runs the helper that keeps the images of one resource, and replaces one that has exited.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_host::os::process;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::script::group_of;
use hastmon_services::images::{Goal, Report};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, ChildStdin};
use tokio::sync::{mpsc, watch};

use super::ImageEvent;
use crate::daemon::replicas::{log_messages, send};
use crate::daemon::{LoopEvent, streams};
use crate::helper::images;

/// The pause before the next helper, so that one that cannot run does not keep the host busy.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// A start kills a helper that is rehearsing, so only so many exits in a row without a report are a fault.
const MAX_SILENT_EXITS: u32 = 3;

/// Runs until the sender of the goals is dropped.
pub(super) async fn run(mut goals: watch::Receiver<Goal>, to_loop: mpsc::Sender<LoopEvent>, starter: Rc<Starter>) {
    let (resource, mut exits) = (goals.borrow().resource.clone(), 0_u32);
    loop {
        let error = match start(&resource, &to_loop, &starter).await {
            Ok((mut child, mut input)) => {
                let error = converse(&mut child, &mut input, &mut goals, &to_loop, &mut exits).await.err();
                group_of(&child).into_iter().for_each(|group| _ = process::signal_group(group, Signal::KILL));
                spawn_local(async move { child.wait().await });
                error
            }
            Err(error) => Some(error),
        };
        let (Some(error), Ok(_)) = (error, goals.has_changed()) else { return };
        exits = exits.saturating_add(1);
        if exits == MAX_SILENT_EXITS {
            let fault = Some(format!("the process that keeps the container images has failed: {error}"));
            let event = ImageEvent::Reported(Box::new(Report { fault, ..Report::default() }));
            let _ = to_loop.send(LoopEvent::Images(resource.clone(), event)).await;
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}

async fn start(
    resource: &str,
    to_loop: &mpsc::Sender<LoopEvent>,
    starter: &Starter,
) -> io::Result<(Child, ChildStdin)> {
    let mut command = images::command(resource)?;
    let input = streams::attach(&mut command, resource, "images", to_loop).await?;
    let mut child = starter.start(command.into()).await?;
    if let Some(messages) = child.stderr.take() {
        spawn_local(log_messages(resource.to_owned(), messages));
    }
    Ok((child, input))
}

async fn converse(
    child: &mut Child,
    input: &mut ChildStdin,
    goals: &mut watch::Receiver<Goal>,
    to_loop: &mpsc::Sender<LoopEvent>,
    exits: &mut u32,
) -> io::Result<()> {
    let mut reports = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
    let mut goal = goals.borrow_and_update().clone();
    send(input, &goal).await?;
    loop {
        tokio::select! {
            biased;
            // The helper exits by itself once it has removed the images.
            changed = goals.changed(), if !goal.is_removed => {
                goal = goals.borrow_and_update().clone();
                if changed.is_err() {
                    return Ok(());
                }
                send(input, &goal).await?;
            }
            line = reports.next_line() => {
                let report = serde_json::from_str(&line?.ok_or_else(|| io::Error::other("it has exited"))?)?;
                *exits = 0;
                let _ = to_loop.send(LoopEvent::Images(goal.resource.clone(), ImageEvent::Reported(report))).await;
            }
        }
    }
}
