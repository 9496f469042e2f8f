//! Finds out when a server that hastmon has never managed may be stopped. Until then it is not part of the resource,
//! because stopping it could begin an outage that only an operator can end.

use std::time::Duration;

use hastmon_part::job::Job;
use hastmon_replica::Goal;
use hastmon_sys::program::now;

use super::connection::Connection;
use super::decide::Clearance;
use super::instance::{Instance, output};
use super::password::split_conninfo;
use super::processes::{self, Phase, Postmaster};
use super::session::HANG_TIMEOUT;
use super::side::Entry;
use super::{check, files, origin, unlogged};

/// The time between two examinations. Each runs several programs and lists all data files.
const INTERVAL: Duration = Duration::from_secs(3);

/// Whether the hooks must leave the running server alone. This is never the case once hastmon has run a server here.
pub(super) fn is_pending(instance: &Instance) -> bool {
    // The options still identify hastmon's own server if somebody has deleted the directory of hastmon's files.
    let has_own_options = || origin::has_own_config(instance, &files::text(&instance.data.join("postmaster.opts")));
    instance.is_new() && Postmaster::find(instance).is_some_and(|found| found.is_foreign) && !has_own_options()
}

enum Finding {
    Ready {
        loses_rows: bool,
    },
    /// A standby receives from a writable server through this process. That primary may wait for it, and may not keep
    /// WAL for it.
    Streams(i32),
}

/// The examinations of such a server.
#[derive(Default)]
pub(super) struct Unmanaged {
    running: Examination<Finding>,
    stopped: Examination<()>,
}

/// A check that is repeated in the background, and its latest result.
struct Examination<T> {
    task: Option<Job<T>>,
    found: Option<Result<T, String>>,
    due: Duration,
}

impl<T> Default for Examination<T> {
    fn default() -> Self {
        Self { task: None, found: None, due: Duration::ZERO }
    }
}

impl<T: Send + 'static> Examination<T> {
    fn collect(&mut self) {
        if let Some(found) = self.task.as_ref().and_then(|task| task.result(Duration::ZERO)) {
            *self = Self { task: None, found: Some(found), due: now() + INTERVAL };
        }
    }

    fn is_due(&self) -> bool {
        self.task.is_none() && now() >= self.due
    }

    fn forget(&mut self) {
        (self.task, self.found) = (None, None);
    }
}

/// Makes the running server part of the resource.
pub(super) fn carry_out(instance: &Instance) -> Result<(), String> {
    files::create(&instance.path(Entry::ServerInput))?;
    check::end_automatic_start(instance)
}

impl Unmanaged {
    /// Whether a running server may be stopped, and started again as a standby.
    pub(super) fn of_running(&mut self, instance: &Instance, postmaster: &Postmaster, goal: &Goal) -> Clearance {
        // If the server stops now, the administrator may be restarting it.
        self.stopped = Examination { due: now() + INTERVAL, ..Examination::default() };
        if postmaster.phase != Phase::Ready {
            self.running.forget();
            return Clearance::Pending("waiting for the server to accept connections, or to stop");
        }
        self.running.collect();
        if let Some(Ok(Finding::Streams(receiver))) = self.running.found {
            // Writes have probably stopped when the receiver ends, so there is no second examination.
            return if processes::among(instance, &[receiver]).is_empty() {
                Clearance::Given { loses_rows: false }
            } else {
                Clearance::Pending("the standby is left running until its own primary stops")
            };
        }
        // Beside a primary of the cluster, the result would not matter.
        if self.running.is_due() && *goal == Goal::Standby {
            let (instance, postmaster) = (instance.clone(), postmaster.clone());
            self.running.task = Some(Job::start(move || examine(&instance, &postmaster)));
        }
        match &self.running.found {
            Some(Ok(Finding::Ready { loses_rows })) => Clearance::Given { loses_rows: *loses_rows },
            Some(Err(why)) => Clearance::Blocked(format!("the server is left running outside hastmon: {why}")),
            _ => Clearance::Pending("examining the running server"),
        }
    }

    /// Whether a stopped server can start as a standby. A failed attempt would also prevent a start by hand.
    pub(super) fn may_start(&mut self, instance: &Instance) -> Result<bool, String> {
        self.running.forget();
        self.stopped.collect();
        if self.stopped.is_due() {
            let instance = instance.clone();
            self.stopped.task = Some(Job::start(move || check::replicable(&instance)));
        }
        self.stopped.found.clone().transpose().map(|found| found.is_some())
    }
}

fn examine(instance: &Instance, postmaster: &Postmaster) -> Result<Finding, String> {
    check::all(instance)?;
    if processes::may_write(instance) {
        return Ok(Finding::Ready { loses_rows: unlogged::may_have_rows(instance) });
    }
    let mut connection = Connection::open(instance, postmaster)?.with_timeout(HANG_TIMEOUT);
    let [receiver, conninfo] =
        connection.row("SELECT pid, current_setting('primary_conninfo') FROM pg_stat_get_wal_receiver()")?;
    let receiver = receiver.parse().ok().filter(|_| is_writable(instance, &conninfo) == Some(true));
    Ok(receiver.map_or(Finding::Ready { loses_rows: false }, Finding::Streams))
}

/// The source may already be a standby of hastmon, whose first start waits for this copy.
fn is_writable(instance: &Instance, conninfo: &str) -> Option<bool> {
    let ((conninfo, password), mut psql) = (split_conninfo(conninfo)?, instance.tool("psql").ok()?);
    psql.envs(password.map(|password| ("PGPASSWORD", password)));
    psql.args(["-XAtwc", "SHOW in_hot_standby", "-d", &(conninfo + " replication=true application_name=hastmon")]);
    Some(output(&mut psql).ok()? == "off")
}
