//! A replicated PostgreSQL server. [`PostgresqlReplica`] runs it as a standby and manages replication. [`Postgresql`]
//! promotes and stops it in the worker's hooks. The two run in different processes, and share only files.
//!
//! - `plugin`: the interface to the rest of hastmon
//! - `hooks`, `promotion`, `check`, `permissions`, `unmanaged`: the part, and when it leaves a server alone
//! - `driver`, `decide`, `running`: one step of the replica
//! - `directory`, `origin`, `mounts`, `local_wal`: what the data directory holds, and where it comes from
//! - `client_writes`: the transactions of clients after a fork
//! - `damage`, `repair`: a copy that cannot start
//! - `launch`, `standby`, `follow`, `compare`, `need`, `torn_record`, `rebuild`: making a standby follow the primary
//! - `leader`, `commit_wait`, `stand_in`: synchronous replication on the primary
//! - `replay`, `checkpoint`: what would delay a move of the primary
//! - `closed`, `records`: a standby that accepts no connections
//! - `settings`, `limits`, `listen`, `access`, `tls`, `slots`, `upkeep`, `cluster`: configuration, slots and the replication role
//! - `instance`, `side`, `files`, `processes`, `writer`, `control`, `wal`: the server's files, user and processes
//! - `archive`, `subscriptions`, `local_commits`, `sorting`, `unlogged`, `unlogged_files`: data that replication alone does not protect
//! - `admin`, `hold`, `debian`, `unused`: restore, upgrade and detach; Debian's units and its default database
//! - `audit`: whether the server serves clients or could do so, would start again, and archives its WAL
//! - `migrate`: converts stored formats
//! - `connection`, `password`, `session`: queries
//! - `pgbouncer`: the admin console through which clients are held

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hastmon_part::adoption::Adoption;
use hastmon_part::server::audit::Auditor;
use hastmon_part::server::listening::{Expected, NonlocalBind};
use hastmon_part::server::role_signal::RoleSignal;
use hastmon_part::server::tunnel::{self, Tunnels};
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_part::{Part, PartState};
use hastmon_replica::{CopyState, Diagnosis, Evidence, Goal, Replica, Report};

pub use self::admin::{Prepared, Task};
use self::cluster::Cluster;
use self::driver::Driver;
use self::hold::Hold;
use self::instance::Instance;
pub use self::plugin::PostgresqlPlugin;
use self::side::Entry;
use self::writer::Writer;

mod access;
mod admin;
mod archive;
mod audit;
mod check;
mod checkpoint;
mod client_writes;
mod closed;
mod cluster;
mod commit_wait;
mod compare;
mod connection;
mod control;
mod damage;
mod debian;
mod decide;
mod directory;
mod driver;
mod files;
mod follow;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod golden_tests;
mod hold;
mod hooks;
mod instance;
mod launch;
mod leader;
mod limits;
mod listen;
mod local_commits;
mod local_wal;
mod migrate;
mod mounts;
mod need;
mod origin;
mod password;
mod permissions;
pub mod pgbouncer;
mod plugin;
mod processes;
mod promotion;
mod rebuild;
mod records;
mod repair;
mod replay;
mod running;
mod session;
mod settings;
mod side;
mod slots;
mod sorting;
mod stand_in;
mod standby;
mod subscriptions;
mod tls;
mod torn_record;
mod unlogged;
mod unlogged_files;
mod unmanaged;
mod unused;
mod upkeep;
mod wal;
mod writer;

/// The time for which a rewind or a clone bears a silent network. A short fault must not undo hours of copying.
const REBUILD_PATIENCE: Duration = Duration::from_secs(30);

/// A PostgreSQL server as a part. The part is running while the server is writable.
#[derive(Clone, Debug)]
pub struct Postgresql {
    directory: PathBuf,
    options: Vec<(String, String)>,
}

impl Postgresql {
    /// `directory` is the data directory. hastmon.conf(5) lists the `options`.
    #[must_use]
    pub fn new(directory: &str, options: &[(String, String)]) -> Self {
        Self { directory: directory.into(), options: options.to_vec() }
    }

    /// The changes that hastmon will make on this node, each as a phrase that follows "will".
    #[must_use]
    pub fn planned_changes(&self) -> Vec<String> {
        self.act(|instance| Ok(check::changes(instance))).unwrap_or_default()
    }

    /// Checks the `pg_setting` and `pg_hba` options against this node's server.
    ///
    /// # Errors
    /// If one is invalid, or would have no effect.
    pub fn check_settings(&self) -> Result<(), String> {
        self.act(check::cluster_settings)
    }

    fn instance(&self) -> Result<Instance, String> {
        Instance::new(&self.directory, &self.options)
    }

    /// Runs `work` as the server's user.
    fn act<T: Send>(&self, work: impl FnOnce(&Instance) -> Result<T, String> + Send) -> Result<T, String> {
        let instance = self.instance()?;
        instance.account.act(|| work(&instance))
    }

    /// Whether this node has neither data nor a user to run a server, or the server is detached or in the hands of a task.
    fn is_absent(&self) -> bool {
        let Ok(instance) = self.instance() else { return files::is_empty(&self.directory) };
        let is_in_task = || instance.account.act(|| Ok(Hold::is_exclusive(&instance.marks()))) == Ok(true);
        instance.path(Entry::Detached).exists() || (instance.path(Entry::Hold).exists() && is_in_task())
    }
}

impl Adoption for Postgresql {
    /// hastmon does not start a detached server, so the resource would go down with all its other parts.
    fn check_adoptable(&self) -> Result<(), String> {
        if self.is_detached() {
            return Err(format!(
                "the database is detached. If its resource has left the cluster, first run there: hastmonctl detach \
                 --undo {}",
                self.directory.display()
            ));
        }
        self.check()
    }

    fn listening_unit(&self) -> Option<String> {
        Some(format!("postgresql@{}.service", self.instance().ok()?.debian_name()?))
    }
}

impl Part for Postgresql {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        self.act(check::all)
    }

    /// The replica reports all other faults.
    fn check_can_start(&self) -> Result<(), String> {
        self.act(check::programs)
    }

    fn warning(&self) -> Option<String> {
        self.act(|instance| Ok(check::warnings(instance).join("; "))).ok().filter(|text| !text.is_empty())
    }

    fn take_control(&self) -> Result<(), String> {
        if self.is_absent() {
            return Ok(());
        }
        self.act(|instance| if unmanaged::is_pending(instance) { Ok(()) } else { check::end_automatic_start(instance) })
    }

    fn start(&self) -> Result<(), String> {
        let note = || {
            self.act(|instance| Ok(Writer::find(instance))).map(|found| found.inspect(|it| it.note(&self.directory)))
        };
        note()?;
        // The promotion restarts a server whose limits were raised.
        let restart = |of: &Instance| Ok(if limits::raised(of).is_empty() { Vec::new() } else { listen::written(of) });
        let _permit = NonlocalBind::allow(&self.act(restart)?);
        self.act(hooks::promote).and_then(|()| note()).map(drop)
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let has_ended = Writer::is_noted_and(&self.directory, Writer::has_ended);
        if has_ended || self.is_absent() { Ok(()) } else { self.act(|instance| hooks::stop(instance, within)) }
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        let has_ended = Writer::is_noted_and(&self.directory, |writer| writer.kill(within));
        if has_ended || self.is_absent() { Ok(()) } else { self.act(|instance| hooks::kill(instance, within)) }
    }

    /// On other systems, acting as the server's user would affect the whole worker.
    #[cfg(target_os = "linux")]
    fn cut_off(&self, _is_late: bool) {
        Writer::is_noted_and(&self.directory, Writer::cut_off);
    }

    #[cfg(target_os = "linux")]
    fn watch(&self, runs: bool) -> hastmon_part::watch::Watch {
        RoleSignal::new(&self.directory).watch(runs)
    }

    fn status(&self) -> PartState {
        if Writer::is_noted_and(&self.directory, Writer::is_stuck) || self.is_absent() {
            return PartState::Stopped;
        }
        let found = self.act(|instance| Ok((Writer::find(instance), hooks::status(instance))));
        let (server, state) = found.unwrap_or_else(|why| (None, Err(why)));
        match server {
            Some(_) if state == Ok(PartState::Stopped) => Writer::forget(&self.directory),
            Some(writer) => writer.note(&self.directory),
            None => {}
        }
        state.unwrap_or_else(PartState::Unclear)
    }
}

/// This node's copy of a PostgreSQL database.
pub struct PostgresqlReplica {
    server: Postgresql,
    cluster: Cluster,
    /// `None` until the server's user and directory exist.
    driver: Option<Driver>,
    evidence: Evidence,
    auditor: Auditor<unlogged_files::UnloggedFiles>,
    /// The hosts of all data nodes.
    hosts: Vec<String>,
    role: RoleSignal,
    tunnels: Tunnels,
    /// The last report had no fault, and awaited no server check.
    is_settled: bool,
    disk: DiskWatch,
}

impl PostgresqlReplica {
    /// Does nothing until the first step.
    #[must_use]
    pub fn new(server: Postgresql, setup: ReplicaSetup) -> Self {
        let hosts = setup.peers.iter().flat_map(|(_, hosts)| hosts).chain(&setup.own_hosts).cloned().collect();
        let auditor = Auditor::new(&setup);
        let own = server.clone();
        let caller = move || {
            let instance = own.instance()?;
            let is_rebuild = instance.path(Entry::Rebuilding).exists();
            Ok((instance.account.uid, if is_rebuild { REBUILD_PATIENCE } else { tunnel::PATIENCE }))
        };
        let mut tunnels = Tunnels::new(&setup, Arc::new(caller));
        tunnels.has_own_tls = tls::is_required_by(&server.options);
        let cluster = Cluster {
            expected: Expected::of(&setup),
            resource: setup.resource,
            node: setup.node,
            peers: setup.peers,
            addresses: setup.addresses,
            is_synchronous: setup.synchronous,
            password: setup.password.unwrap_or_default(),
        };
        Self {
            role: RoleSignal::new(&server.directory),
            tunnels,
            is_settled: false,
            server,
            cluster,
            driver: None,
            evidence: Evidence::default(),
            auditor,
            hosts,
            disk: DiskWatch::default(),
        }
    }

    /// Uses a watch that the caller can also ask while a step is stuck.
    #[must_use]
    pub fn with_disk_watch(self, disk: DiskWatch) -> Self {
        Self { disk, ..self }
    }

    fn try_step(&mut self, goal: &Goal) -> Result<Report, Diagnosis> {
        if self.cluster.password.is_empty() {
            return Err("the replication password is derived from the cluster's secret: set `secret`".into());
        }
        let mut driver = match self.driver.take() {
            Some(driver) => driver,
            None => Driver::new(self.server.instance()?, self.cluster.clone(), self.disk.clone()),
        };
        let mut report = driver.step(&self.tunnels.route(goal)?, &self.evidence)?;
        self.tunnels.explain(goal, &mut report);
        if let Some((socket, account)) = driver.take_exit() {
            self.tunnels.set_exit(socket, account, None);
        }
        self.driver = Some(driver);
        Ok(report)
    }
}

impl Replica for PostgresqlReplica {
    fn step(&mut self, goal: &Goal) -> Report {
        let report = self.try_step(goal).unwrap_or_else(|why| driver::report(CopyState::Failed, why));
        let is_prepared = self.driver.as_ref().is_none_or(Driver::is_prepared);
        let report = self.auditor.complete((report, is_prepared), &self.evidence, |memory| {
            let (server, cluster, hosts) = (self.server.clone(), self.cluster.clone(), self.hosts.clone());
            move || server.act(|instance| audit::sample(instance, &cluster, &hosts, memory))
        });
        let report = self.disk.complete(report);
        // `status` also reads the control file of a primary, and writes its note again if that is lost.
        let is_confirmed = report.state != CopyState::Writable
            || (self.driver.as_ref().is_some_and(Driver::is_in_production) && Writer::has_note(&self.server.directory));
        self.role.update(&report, is_confirmed);
        self.is_settled = report.detail.is_none() && report.disk.is_none() && !report.audit.is_pending;
        report
    }

    fn is_idle(&mut self) -> bool {
        self.is_settled && self.disk.is_sound() && self.driver.as_ref().is_some_and(Driver::is_idle)
    }

    fn set_evidence(&mut self, evidence: &Evidence) {
        self.evidence.clone_from(evidence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detached_server_is_not_adopted() {
        let lab = tempfile::tempdir().unwrap();
        let user = [("user".to_owned(), "nobody".to_owned())];
        let server = Postgresql::new(lab.path().join("main").to_str().unwrap(), &user);
        let instance = server.instance().unwrap();
        let is_refused = || server.check_adoptable().is_err_and(|why| why.contains("detach --undo"));
        assert!(!is_refused());
        std::fs::create_dir(&instance.side).unwrap();
        std::fs::write(instance.path(Entry::Detached), "").unwrap();
        assert!(is_refused());
    }
}
