//! Sends one command to a proxy, or writes or removes its record.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use hastmon_core::client_hold::{CONSOLE_TIMEOUT, Outcome, Record, Work};
use hastmon_core::config::{Pgbouncer, ProxyControl};
use hastmon_core::time::Instant;
use hastmon_host::client_proxy::{SEVERAL_PROCESSES, in_console, run_script};
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::clock;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use tokio::time::sleep;

use super::record;

pub(super) struct Tools {
    pub(super) starter: Rc<Starter>,
    pub(super) resolver: Resolver,
    pub(super) statedir: PathBuf,
}

impl Tools {
    pub(super) async fn run(&self, of: &Record, work: Work) -> Outcome {
        self.try_run(of, work).await.unwrap_or_else(Outcome::Failed)
    }

    async fn try_run(&self, of: &Record, work: Work) -> Result<Outcome, String> {
        let (resolver, wait) = (&self.resolver, of.proxy.wait);
        let on_disk = |error| format!("cannot write to {}: {error}", self.statedir.display());
        let script = |path, event, limit| run_script(&self.starter, path, [event, &of.resource, &of.node], limit);
        match (work, &of.proxy.control) {
            (Work::Save, _) => record::save(&self.statedir, of).await.map_err(on_disk)?,
            (Work::Remove, _) => record::remove(&self.statedir, of).await.map_err(on_disk)?,
            (Work::FindRecord, _) => {
                if !record::exists(&self.statedir, of).await.map_err(|error| error.to_string())? {
                    return Ok(Outcome::IsMissing);
                }
            }
            (Work::Inspect, ProxyControl::Script(_)) => {}
            (Work::Hold { until }, ProxyControl::Script(path)) => script(path, "hold", time_left(wait, until)?).await?,
            (Work::Reconnect { .. }, ProxyControl::Script(path)) => {
                script(path, "reconnect", of.command_timeout()).await?;
            }
            (Work::Release { within }, ProxyControl::Script(path)) => script(path, "release", within).await?,
            (Work::Inspect, ProxyControl::Pgbouncer(pooler)) => return self.inspect(pooler).await,
            (Work::Hold { until }, ProxyControl::Pgbouncer(pooler)) => {
                let pause = in_console(pooler, resolver, CONSOLE_TIMEOUT, move |console, of| {
                    console.pause(of, time_left(wait, until).map_err(std::io::Error::other)?)
                });
                pause.await?;
            }
            (Work::Reconnect { is_held }, ProxyControl::Pgbouncer(pooler)) => self.reconnect(pooler, is_held).await?,
            (Work::Release { within }, ProxyControl::Pgbouncer(pooler)) => {
                in_console(pooler, resolver, within, |console, of| console.release(of)).await?;
            }
        }
        Ok(Outcome::Done)
    }

    async fn inspect(&self, pooler: &Pgbouncer) -> Result<Outcome, String> {
        let facts = in_console(pooler, &self.resolver, CONSOLE_TIMEOUT, |console, of| {
            Ok((console.is_paused(of)?, console.is_only_process()?))
        });
        match facts.await? {
            (_, false) => Err(SEVERAL_PROCESSES.to_owned()),
            (None, true) => Err(format!("no such database: {}", pooler.database)),
            (Some(true), true) => Ok(Outcome::IsPaused),
            (Some(false), true) => Ok(Outcome::Done),
        }
    }

    async fn reconnect(&self, pooler: &Pgbouncer, is_held: bool) -> Result<(), String> {
        let delay = in_console(pooler, &self.resolver, CONSOLE_TIMEOUT, move |console, of| {
            console.reconnect(of)?;
            // The setting could not be restored in one of several processes. A proxy that is held has only one.
            let is_alone = is_held || !console.shares_port()? || console.is_only_process()?;
            let delay = if is_alone { console.shorten_retry()? } else { None };
            // This saves the clients the time of another login. The release that follows reports any error.
            let _ = is_held.then(|| console.resume(of));
            Ok(delay)
        });
        if let Some(delay) = delay.await? {
            spawn_local(restore_retry(pooler.clone(), self.resolver.clone(), delay));
        }
        Ok(())
    }
}

/// The time for open transactions to end, if the hold begins now.
fn time_left(wait: Duration, until: Instant) -> Result<Duration, String> {
    let left = until.since(clock::now());
    if left.is_zero() { Err("the client hold has already ended".to_owned()) } else { Ok(left.min(wait)) }
}

/// Restores `server_login_retry` when the last failed login no longer counts.
async fn restore_retry(pooler: Pgbouncer, resolver: Resolver, delay: Duration) {
    sleep(delay).await;
    let restore = in_console(&pooler, &resolver, CONSOLE_TIMEOUT, move |console, _| console.restore_retry(delay));
    if let Err(why) = restore.await {
        log::warn!("pgbouncer {}: cannot set server_login_retry back to {delay:?}: {why}", pooler.address);
    }
}
