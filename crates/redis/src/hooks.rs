//! The hooks of the `redis` part. They switch a running server between primary and replica, so its memory is kept.

use std::time::Duration;

use hastmon_part::adoption::Adoption;
use hastmon_part::process::Launcher;
use hastmon_part::server::marks;
use hastmon_part::watch::Watch;
use hastmon_part::{Part, PartState};
use hastmon_replica::{Act, Evidence, Facts, authorize};
use hastmon_sys::poll;
use hastmon_sys::program::{now, sleep};
use rustix::process::Signal;

use super::client::{Client, Error, Info};
use super::instance::{
    BLOCKED, BY_HAND, DEMOTING, HUNG, HUNG_AFTER, Instance, Observation, PROMOTED, SUSPENDED, TRIAL,
};
use super::settings::RedisLine;

/// How long `status` and `start` wait for a promoted server. The replica helper decides whether it hangs.
const PRIMARY_TIMEOUT: Duration = Duration::from_millis(500);
/// How long `status` waits for a server that was not promoted. Only a promotion by hand would change the result.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(200);
/// The pause after a promotion. The replica helper or a demotion ends it long before.
const UNTIL_RESUMED: Duration = Duration::from_secs(365 * 24 * 3600);
/// The longest wait for replicas in a `stop`. They acknowledge once a second.
const MAX_DRAIN: Duration = Duration::from_secs(5);
/// The interval for polling the replicas' acknowledgements or the server's exit, during which writes wait.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A Redis or Valkey server as a part. It counts as running while it is writable.
pub struct Redis(Instance);

impl Redis {
    /// Creates the part without touching the server.
    #[must_use]
    pub fn new(line: RedisLine, resource: &str, node: &str, launcher: Launcher) -> Self {
        Self(Instance::new(line, resource, node, launcher))
    }

    /// Demotes the server, or suspends it if that fails. Replicas get `drain` to receive everything.
    fn end_writes(&self, within: Duration, drain: Duration) -> Result<(), String> {
        let end = now() + within;
        if self.0.has(PROMOTED) {
            // A full /run must not prevent the demotion.
            let _ = self.0.write(DEMOTING, "");
        }
        self.0.remove(BLOCKED);
        if self.0.has(SUSPENDED) {
            self.0.server.suspend();
        } else if self.0.server.main()?.is_some() {
            let limit = if self.0.may_be_writable() { drain + HUNG_AFTER } else { STANDBY_TIMEOUT };
            // Waiting again could use up the time limit of every retry on a busy host.
            let limit = if self.0.has(HUNG) { Duration::ZERO } else { limit.min(drain + within / 3) };
            if drain.is_zero() && self.0.has(PROMOTED) {
                let _ = self.0.write(HUNG, "");
            }
            if let Err(error) = self.demote(limit, drain)
                && self.0.may_be_writable()
            {
                if error.is_locked_out() && !drain.is_zero() && self.shut_down(end - within / 4) {
                    eprintln!("the server could not be made read-only and was shut down: {error}");
                } else {
                    // This ends writes as surely as SIGKILL, and keeps the memory.
                    let is_frozen = self.0.server.suspend();
                    self.0.write(SUSPENDED, "")?;
                    if !is_frozen {
                        // Only a precaution against somebody's SIGCONT.
                        let _ = self.0.queue_demotion(limit);
                    }
                    eprintln!("the server cannot be made read-only and is SUSPENDED: {error}");
                }
            }
        }
        [PROMOTED, HUNG, DEMOTING].iter().for_each(|mark| self.0.remove(mark));
        Ok(())
    }

    /// Needs no connection. The server sends its last writes to the replicas and saves. Returns whether it has exited.
    fn shut_down(&self, until: Duration) -> bool {
        let Observation { report, has_spare, .. } = self.0.observation().unwrap_or_default();
        let facts = Facts { origin: report.ancestry.origin, ..Facts::default() };
        let evidence = Evidence { has_spare, ..Evidence::default() };
        let Ok(approval) = authorize(Act::EndServer, &facts, &evidence) else { return false };
        self.0.end(Signal::TERM, approval);
        // The server's children accept no writes, and a search for them may take too long.
        poll::until(until, POLL_INTERVAL, || self.0.server.main() == Ok(None))
    }

    fn demote(&self, within: Duration, drain: Duration) -> Result<(), Error> {
        let mut client = self.0.connect(within)?;
        let info = if self.0.has(PROMOTED) { info_after_script(&mut client) } else { client.info() };
        if info?.is_writable() && !self.0.has(PROMOTED) {
            let _ = self.0.write(BY_HAND, "");
            // Somebody promoted the server by hand. The mark gets it suspended if it does not obey.
            let _ = self.0.write(PROMOTED, "");
            client.detach()?;
        }
        if !self.0.has(PROMOTED) {
            return Ok(());
        }
        if !drain.is_zero() {
            wait_for_replicas(&mut client, now() + drain, within)?;
        }
        client.detach()?;
        // Clients must look for the new primary. This also drops the request of an interrupted promotion, and the
        // second detach undoes one that ran just before.
        client.call(&["CLIENT", "KILL", "TYPE", "normal"])?;
        client.call(&["CLIENT", "KILL", "TYPE", "pubsub"])?;
        client.detach()?;
        client.resume_writes()
    }
}

/// Aborts a slow script, or waits for it. The server aborts only one that has not written anything.
fn info_after_script(client: &mut Client) -> Result<Info, Error> {
    loop {
        match client.info() {
            Err(error) if error.is_busy() => {
                ["SCRIPT", "FUNCTION"].iter().try_for_each(|kind| client.call_if_allowed(&[kind, "KILL"]))?;
                sleep(POLL_INTERVAL);
            }
            answer => return answer,
        }
    }
}

/// Pauses writes, and waits until the connected replicas have all of them.
fn wait_for_replicas(client: &mut Client, until: Duration, pause: Duration) -> Result<(), Error> {
    // A ping would put this server ahead of its replicas again.
    client.set_ping_period("1000000")?;
    let have_all = || {
        // Pause each time: the replica helper may just have ended the pause of the promotion.
        client.pause_writes(pause)?;
        let info = client.info()?;
        Ok(info.replica_offsets().all(|offset| offset >= info.offset()))
    };
    poll::try_until(until, POLL_INTERVAL, have_all).map(drop)
}

impl Adoption for Redis {
    /// A unit that runs the server is left to the operator, because its stop may lose the data.
    fn adopt(&self) -> Result<(), String> {
        self.0
            .line
            .stopped_units()?
            .iter()
            .try_for_each(|unit| super::unit::keep_off_within(unit, &self.0.resource, None))
    }

    /// The server keeps running, because a restart may lose its data.
    fn give_back(&self) -> Result<Vec<String>, String> {
        let Some(unit) = self.0.line.stopped_units()?.into_iter().next() else {
            return Ok(vec!["the server keeps running, but no unit starts it at the next boot".to_owned()]);
        };
        super::unit::allow(&unit)?;
        Ok(vec![format!("the server keeps running outside {unit}, which starts it from the next boot on")])
    }
}

impl Part for Redis {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        let line = &self.0.line;
        line.load()?;
        line.program()?;
        line.stopped_units().map(drop)
    }

    /// A running replica can be promoted whatever has happened to its files, and the replica helper reports on it.
    fn check_can_start(&self) -> Result<(), String> {
        Ok(())
    }

    fn warning(&self) -> Option<String> {
        let config = &self.0.line.config;
        Some(format!("{} in {config}", self.0.line.load().ok()?.0.why_unreachable()?))
    }

    fn start(&self) -> Result<(), String> {
        let main = self.0.server.main()?.filter(|_| !self.0.has(TRIAL));
        main.ok_or("the server is not running, so there is nothing to promote")?;
        let _lock = marks::lock(&self.0.directory)?;
        self.0.remove(HUNG);
        if self.0.has(SUSPENDED) || self.0.has(DEMOTING) {
            // With the second mark, the replica helper undoes the first steps of the interrupted demotion.
            [PROMOTED, BLOCKED].iter().try_for_each(|mark| self.0.write(mark, ""))?;
            [SUSPENDED, DEMOTING].iter().for_each(|mark| self.0.remove(mark));
        }
        let was_promoted = self.0.has(PROMOTED);
        if was_promoted {
            self.0.server.resume();
        }
        let client = self.0.connect(if was_promoted { PRIMARY_TIMEOUT } else { HUNG_AFTER });
        let (is_writable, mut client) = match client.and_then(|mut client| Ok((client.info()?.is_writable(), client))) {
            Err(_) if was_promoted => return Ok(()),
            answer => answer?,
        };
        client.deadline = now() + HUNG_AFTER;
        self.0.write(PROMOTED, "")?;
        client.set_ping_period("1")?;
        if !is_writable {
            self.0.write(BLOCKED, "")?;
            client.pause_writes(UNTIL_RESUMED)?;
            client.call(&["REPLICAOF", "NO", "ONE"])?;
        }
        Ok(())
    }

    /// On other systems, acting as the server's user would also affect the threads that stop other parts.
    fn is_server(&self) -> bool {
        cfg!(target_os = "linux")
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        self.end_writes(within, MAX_DRAIN.min(within / 2))
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        self.end_writes(within, Duration::ZERO)
    }

    /// Only `kill` can demote the server, because its socket may be on a disk. A suspended server keeps its memory too.
    fn cut_off(&self, is_late: bool) {
        if is_late && self.0.has(PROMOTED) {
            self.0.server.suspend();
            // Without the mark, `kill` finds that the server does not answer, and suspends it again.
            let _ = self.0.write(SUSPENDED, "");
        }
    }

    fn status(&self) -> PartState {
        match self.0.server.main() {
            Ok(Some(_)) if !self.0.has(SUSPENDED) => {}
            Ok(_) => return PartState::Stopped,
            Err(why) => return PartState::Unclear(why),
        }
        if self.0.has(DEMOTING) && self.0.has(PROMOTED) {
            return PartState::Unclear("a stop of the server was interrupted, and writes may be waiting".to_owned());
        }
        let may_be_writable = self.0.may_be_writable();
        let Observation { stall, may_be_busy, .. } = self.0.observation().unwrap_or_default();
        // The replica helper warns of a busy server. A degraded part would be critical.
        let stalled = |why: String| if may_be_busy { PartState::Running } else { PartState::Degraded(why) };
        match stall {
            Some(_) if !may_be_writable => return PartState::Stopped,
            Some(why) if self.0.has(PROMOTED) => return stalled(why),
            _ => {}
        }
        let limit = if may_be_writable { PRIMARY_TIMEOUT } else { STANDBY_TIMEOUT };
        match self.0.connect(limit).and_then(|mut client| client.info()) {
            Ok(info) if info.is_writable() => PartState::Running,
            _ if !may_be_writable => PartState::Stopped,
            Ok(_) => PartState::Unclear("the server was promoted, but is a replica".to_owned()),
            // A failover would only move the clients to another server with the same limit.
            Err(error) if error.is_full() => PartState::Degraded(format!("{error}; raise maxclients")),
            Err(error) if error.is_stall() && self.0.has(PROMOTED) => stalled(error.into()),
            Err(error) if self.0.has(PROMOTED) => PartState::Degraded(error.into()),
            Err(error) => PartState::Unclear(error.into()),
        }
    }

    fn exit_reason(&self) -> Option<String> {
        let has_died = self.0.has(PROMOTED) && self.0.server.main() == Ok(None);
        has_died.then(|| format!("the server has exited; last message: {}", self.0.last_messages()))
    }

    fn watch(&self, runs: bool) -> Watch {
        #[cfg(target_os = "linux")]
        let mut watch = self.0.role_signal().watch(runs);
        #[cfg(not(target_os = "linux"))]
        let mut watch = Watch::default();
        watch.triggers.extend(self.0.server.exit_trigger().filter(|_| runs));
        watch
    }
}
