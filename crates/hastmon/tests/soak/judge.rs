//! The second half of a round: mends the faults, and judges what the clients got.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::time::Duration;

use crate::chaos::copies;
use crate::commands::{Order, Scene};
use crate::operator::Operator;
use hastmon_harness::cluster::clients::{Ack, Acks};
use hastmon_harness::cluster::faults::servers;
use hastmon_harness::cluster::machine::{Job, Machine};
use hastmon_harness::cluster::protocols::{Postgresql, Redis};
use hastmon_harness::cluster::report::{Check, Finding, Report, seconds};
use hastmon_harness::cluster::settings::Limits;
use hastmon_harness::cluster::site::{SHARED, Site};
use hastmon_harness::cluster::{alerts, shop, stack, wiki};
use hastmon_harness::time::pause;
use hastmon_harness::waiting::{now, within};

/// Redis, wiki and stack acknowledge a write before a standby has it. Writes may be lost from this long before a fault.
const KEYS_AT_RISK_BEFORE: Duration = Duration::from_secs(3);
/// After a fault, the old primary accepts keys until its lease ends.
const KEYS_AT_RISK_AFTER: Duration = Duration::from_secs(4);
/// A paused service that is going to stop has done so within one lease.
const LEASE: Duration = Duration::from_secs(3);

/// The events of the first half of a round.
pub(crate) struct Case {
    pub(crate) began: Duration,
    pub(crate) order: Order,
    pub(crate) command: Option<Job>,
    /// The periods in which a fault could begin a failover of Redis or of files.
    pub(crate) risks: Vec<Range<Duration>>,
    /// The services are paused, and no fault was a reason for one to stop.
    pub(crate) must_keep_running: bool,
    /// The resource whose primary loses its power right after the OK.
    pub(crate) power_loss: Option<&'static str>,
    /// The cluster must recover although nobody follows its advice.
    pub(crate) is_unattended: bool,
    pub(crate) limits: Limits,
}

impl Case {
    pub(crate) fn new(limits: Limits) -> Self {
        let (order, risks) = (Order::default(), Vec::new());
        Self {
            began: now(),
            order,
            command: None,
            risks,
            must_keep_running: false,
            power_loss: None,
            is_unattended: false,
            limits,
        }
    }
}

pub(crate) fn judge(scene: &mut Scene, case: Case, title: String) -> Report {
    let mut judge = Judge { scene, case, report: Report { title, ..Report::default() } };
    let mut findings = vec![judge.check_cron_during_fault(), judge.check_availability(), judge.check_hold()];
    for resource in judge.scene.cluster.settings.resources {
        match *resource {
            "db" => findings.push(judge.check_rows()),
            "cache" => findings.push(judge.check_keys()),
            "wiki" => {
                judge.check_damage();
                let uploads: Reader = |node, _| Ok(wiki::uploads(node).into_iter().collect());
                findings.push(judge.check_files("wiki", wiki::stored, wiki::uploads_anywhere));
                findings.extend([judge.check_standbys("wiki", uploads), judge.check_cron()]);
                findings.push(judge.check_standby_databases());
            }
            "shop" => findings.extend([judge.check_orders(), judge.check_standbys("shop", shop::stored)]),
            "stack" => {
                let stored: Reader = |node, _| stack::stored(node);
                findings.push(judge.check_files("stack", |node, _| stack::committed(node), stack::files_anywhere));
                findings.extend([
                    judge.check_standbys("stack", stored),
                    judge.check_one_instance("stack"),
                    judge.check_versions(),
                ]);
            }
            "job" => findings.push(judge.check_one_instance("job")),
            SHARED => findings.push(judge.check_one_holder()),
            _ => {}
        }
    }
    let cluster = judge.scene.cluster;
    if cluster.settings.has_alerts && findings.iter().all(Result::is_ok) {
        findings.push(alerts::check_all_clear(&cluster.alerts, alerts::ALL_CLEAR_LIMIT));
        judge.report.notes.push(format!("{} alerts so far", cluster.alerts.messages(alerts::TOPIC).len()));
    }
    judge.report.findings.extend(findings.into_iter().filter_map(Result::err));
    judge.check_sightings();
    let Judge { scene, case, mut report } = judge;
    report.notes.push(format!("took {}", seconds(now() - case.began)));
    scene.cluster.log_usage();
    scene.cluster.site.log(&report.to_string());
    report
}

struct Judge<'a, 'b> {
    scene: &'a mut Scene<'b>,
    case: Case,
    report: Report,
}

impl Judge<'_, '_> {
    fn mend(&mut self) -> Duration {
        self.report.has_torn_log |= self.scene.cluster.mend();
        now()
    }

    /// The cluster must report OK without help, and the OK must be true.
    fn check_availability(&mut self) -> Result<(), Finding> {
        let (cluster, limits, mended) = (self.scene.cluster, self.case.limits, self.mend());
        let mut code = None;
        if let Some(command) = &self.case.command {
            code = cluster.finish(command, limits.command);
            let code = code.ok_or((Check::CommandHangs, "the command does not end".to_owned()))?;
            self.report.notes.push(format!("exit {code}"));
        }
        // Check this before `resume`, which would hide it.
        if self.case.must_keep_running {
            pause((mended + LEASE).saturating_sub(now()));
            self.await_service(limits.service, Check::PausedServiceStops, "paused")?;
        }
        let mut operator = Operator::new(&self.case.order, code, !self.case.is_unattended);
        operator.may_decide = self.case.risks.len() > 1;
        let recovery = operator.recover(self.scene, mended, limits.recovery);
        self.report.notes.extend(operator.notes);
        recovery.map_err(|why| (Check::NoRecovery, why))?;
        self.report.notes.push(format!("OK after {}", seconds(now() - mended)));
        if self.case.power_loss.is_none() {
            self.check_route()?;
            self.await_service(limits.service, Check::NoService, "OK")?;
        }
        self.report.outage = (!self.case.order.stops_service).then(|| cluster.clients.outage(self.case.began));
        self.check_copies()?;
        self.case.power_loss.map_or(Ok(()), |resource| self.check_failover(resource))
    }

    fn check_copies(&mut self) -> Result<(), Finding> {
        let cluster = self.scene.cluster;
        if cluster.settings.is_chaos {
            self.report.notes.push(copies::compare(cluster, self.case.limits)?);
        }
        Ok(())
    }

    /// An OK also promises that the loss of a primary is survived.
    fn check_failover(&mut self, resource: &str) -> Result<(), Finding> {
        let (cluster, limits, off) = (self.scene.cluster, self.case.limits, now());
        let primary = cluster.site.holder(resource);
        let primary = primary.ok_or((Check::NoService, format!("OK, but no host has the address of {resource}")))?;
        let context = format!("OK and then a power loss of {}", primary.name);
        cluster.site.log(&context);
        primary.power_off();
        self.case.risks.push(off..now());
        if cluster.settings.is_pair() {
            cluster.take_over(primary.name, limits.failover).map_err(|why| (Check::NoFailover, why))?;
        }
        self.await_service(limits.failover, Check::NoFailover, &context)?;
        self.report.has_survived_power_loss = true;
        self.report.notes.push(format!("failover {}", seconds(now() - off)));
        let mended = self.mend();
        let recovery = Operator::new(&Order::default(), None, !self.case.is_unattended).recover(
            self.scene,
            mended,
            limits.recovery,
        );
        recovery.map_err(|why| (Check::NoRecovery, format!("{context}: {why}")))?;
        self.await_service(limits.service, Check::NoService, "OK after the power loss")?;
        self.check_copies()
    }

    fn await_service(&self, limit: Duration, check: Check, context: &str) -> Result<(), Finding> {
        let (cluster, since) = (self.scene.cluster, now());
        if within(limit, || cluster.clients.unserved(since).is_empty()) {
            return Ok(());
        }
        let silent = cluster.clients.unserved(since).join(", ");
        Err((check, format!("{context}, but no answer from {silent} for {}: {}", seconds(limit), cluster.summary())))
    }

    fn check_route(&self) -> Result<(), Finding> {
        let cluster = self.scene.cluster;
        let has_arrived = || cluster.site.holder("web").is_none_or(|web| cluster.cloud.holder() == Some(web.name));
        if within(self.case.limits.service, has_arrived) {
            return Ok(());
        }
        Err((Check::NoService, format!("OK, but the route of web points at {:?}", cluster.cloud.holder())))
    }

    fn check_hold(&self) -> Result<(), Finding> {
        let cluster = self.scene.cluster;
        // The last two columns are `paused` and `disabled`.
        let is_open = |row: &String| row.starts_with("app|") && row.ends_with("|0|0");
        let is_released = || cluster.pgbouncer("SHOW DATABASES").is_ok_and(|rows| rows.iter().any(is_open));
        if !cluster.settings.uses_pgbouncer || within(self.case.limits.service, is_released) {
            return Ok(());
        }
        Err((Check::ClientsHeld, "PgBouncer still holds its clients".to_owned()))
    }

    /// The acknowledged writes that the primary of a resource lacks.
    fn missing(&self, resource: &str, acks: &Acks, read: Reader) -> Result<Vec<Ack>, Finding> {
        let (limit, mut missing) = (self.case.limits.service, Err(String::new()));
        within(limit, || {
            let until = now();
            let primary = self.scene.cluster.site.holder(resource).ok_or(io::Error::other("no host has its address"));
            let stored = primary.and_then(|primary| read(primary, limit));
            missing = stored.map(|stored| acks.take_missing(&stored, until)).map_err(|error| error.to_string());
            missing.is_ok()
        });
        missing.map_err(|why| (Check::Unreadable, format!("the data of {resource} cannot be read: {why}")))
    }

    fn check_rows(&mut self) -> Result<(), Finding> {
        let rows = &self.scene.cluster.clients.rows;
        self.report.findings.extend(rows.two_primaries().map(|why| (Check::TwoPostgresql, why)));
        let mut lost =
            self.missing("db", rows, |node, limit| Postgresql::on(node, limit)?.query("SELECT id FROM written"))?;
        if let Some(newest) = rows.last().filter(|_| self.case.order.discards_rows) {
            lost.retain(|row| row.acked < self.case.began || row.timeline() == newest.timeline());
        }
        if lost.is_empty() { Ok(()) } else { Err((Check::RowLost, self.describe_loss("rows", &lost))) }
    }

    fn check_keys(&mut self) -> Result<(), Finding> {
        let keys = self.scene.cluster.clients.of("cache");
        let lost = self.missing("cache", keys, |node, limit| Redis::on(node, limit)?.call("SMEMBERS written"))?;
        self.allow_near_faults(Check::KeyLost, "keys", lost)
    }

    /// Judges the writes that an asynchronous copy has lost.
    fn allow_near_faults(&mut self, check: Check, what: &str, mut lost: Vec<Ack>) -> Result<(), Finding> {
        if !lost.is_empty() {
            self.report.notes.push(self.describe_loss(what, &lost));
        }
        let covers =
            |risk: &Range<Duration>, at| risk.start < at + KEYS_AT_RISK_BEFORE && at < risk.end + KEYS_AT_RISK_AFTER;
        lost.retain(|key| !self.case.risks.iter().any(|risk| covers(risk, key.acked)));
        if lost.is_empty() {
            Ok(())
        } else {
            Err((check, self.describe_loss(&format!("{what} far from a fault"), &lost)))
        }
    }

    fn check_orders(&self) -> Result<(), Finding> {
        let lost = self.missing("shop", &self.scene.cluster.clients.orders, shop::stored)?;
        if lost.is_empty() { Ok(()) } else { Err((Check::RowLost, self.describe_loss("rows of shop", &lost))) }
    }

    /// A failover may lose the last uploads, but the old host must keep them.
    fn check_files(
        &mut self,
        resource: &str,
        read: Reader,
        anywhere: fn(&Site) -> BTreeSet<u64>,
    ) -> Result<(), Finding> {
        let cluster = self.scene.cluster;
        let lost = self.missing(resource, cluster.clients.of(resource), read)?;
        let kept = anywhere(&cluster.site);
        let gone: Vec<Ack> = lost.iter().filter(|ack| !kept.contains(&ack.number)).copied().collect();
        if !gone.is_empty() {
            self.report
                .findings
                .push((Check::FileNotKept, self.describe_loss(&format!("files of {resource} on all hosts"), &gone)));
        }
        self.allow_near_faults(Check::FileLost, &format!("writes of {resource}"), lost)
    }

    fn check_damage(&mut self) {
        let (site, findings) = (&self.scene.cluster.site, &mut self.report.findings);
        findings.extend(site.holder("wiki").and_then(wiki::damaged_database).map(|why| (Check::SqliteDamaged, why)));
        findings
            .extend(site.holder("wiki").and_then(wiki::damaged_repository).map(|why| (Check::RepositoryDamaged, why)));
        for node in site.nodes() {
            findings.extend(wiki::damaged_upload(node).map(|why| (Check::UploadDamaged, why)));
            if let Some(error) = node.read(wiki::ERRORS).lines().next() {
                findings.push((Check::WriterDisturbed, format!("SQLite on {} returned: {error}", node.name)));
                node.save(wiki::ERRORS, "");
            }
        }
    }

    /// Each standby must receive all that the primary has now, including what a power loss has taken from it.
    fn check_standbys(&self, resource: &str, read: Reader) -> Result<(), Finding> {
        let (site, limit) = (&self.scene.cluster.site, self.case.limits.service);
        // The check of the primary's data reports it if that cannot be read.
        let Some(Ok(expected)) = site.holder(resource).map(|primary| read(primary, limit)) else { return Ok(()) };
        for node in site.nodes() {
            let lacking = || {
                let stored = BTreeSet::from_iter(read(node, limit).unwrap_or_default());
                expected.iter().filter(|number| !stored.contains(*number)).count()
            };
            if !within(limit, || lacking() == 0) {
                return Err((
                    Check::StandbyLacksData,
                    format!("{} lacks {} writes of {resource}", node.name, lacking()),
                ));
            }
        }
        Ok(())
    }

    /// Each standby must also receive the rows of the SQLite databases. The next round must not inherit a lag.
    fn check_standby_databases(&self) -> Result<(), Finding> {
        let (site, limits) = (&self.scene.cluster.site, self.case.limits);
        // `check_files` reports it if the primary cannot be read.
        let Some(primary) = site.holder("wiki") else { return Ok(()) };
        let Ok(expected) = wiki::stored(primary, limits.service).map(BTreeSet::from_iter) else { return Ok(()) };
        for node in site.nodes().filter(|node| node.name != primary.name) {
            let has_all = || wiki::copied(node).is_ok_and(|copied| copied.is_superset(&expected));
            if !within(limits.recovery, has_all) {
                return Err((Check::SqliteNotCopied, format!("the SQLite databases on {} lack rows", node.name)));
            }
        }
        Ok(())
    }

    fn check_cron_during_fault(&self) -> Result<(), Finding> {
        let cluster = self.scene.cluster;
        // The resource may move while the hosts are asked once.
        if cluster.settings.has("wiki") && (0..2).all(|_| wiki::cron_hosts(&cluster.site).len() > 1) {
            return Err((Check::WrongCronHost, "`is-primary` succeeds on two hosts".to_owned()));
        }
        Ok(())
    }

    fn check_cron(&self) -> Result<(), Finding> {
        let site = &self.scene.cluster.site;
        if within(self.case.limits.service, || wiki::cron_hosts(site) == site.holders("wiki")) {
            return Ok(());
        }
        let (hosts, holders) = (wiki::cron_hosts(site), site.holders("wiki"));
        Err((Check::WrongCronHost, format!("`is-primary` succeeds on {hosts:?}, but wiki is on {holders:?}")))
    }

    /// Exactly one process must serve the resource, on the host that has its address.
    fn check_one_instance(&self, resource: &str) -> Result<(), Finding> {
        let site = &self.scene.cluster.site;
        let hosts = || -> Vec<_> {
            site.members().flat_map(|host| std::iter::repeat_n(host.name, servers(host, resource).len())).collect()
        };
        if within(self.case.limits.service, || matches!(hosts()[..], [host] if site.holders(resource) == [host])) {
            return Ok(());
        }
        let (hosts, holders) = (hosts(), site.holders(resource));
        Err((Check::NotOneInstance, format!("{resource} runs on {hosts:?}, and its address is on {holders:?}")))
    }

    fn check_versions(&self) -> Result<(), Finding> {
        match self.scene.cluster.site.nodes().find(|node| node.is_on() && node.path(stack::DAMAGED).exists()) {
            Some(node) => {
                Err((Check::OldVersion, format!("{} has started an old version on migrated data", node.name)))
            }
            None => Ok(()),
        }
    }

    fn check_one_holder(&self) -> Result<(), Finding> {
        if within(self.case.limits.service, || self.scene.cluster.site.holders(SHARED).len() < 2) {
            return Ok(());
        }
        Err((Check::TwoAddresses, "the shared address stays on both hosts after the faults".to_owned()))
    }

    fn describe_loss(&self, what: &str, lost: &[Ack]) -> String {
        format!("{} {what} lost {}", lost.len(), self.period(lost[0].acked, lost[lost.len() - 1].acked))
    }

    /// Two times, counted from the first fault.
    fn period(&self, first: Duration, last: Duration) -> String {
        let fault = self.case.risks.first().map_or(self.case.began, |risk| risk.start).as_secs_f64();
        format!("from {:+.2} to {:+.2} s", first.as_secs_f64() - fault, last.as_secs_f64() - fault)
    }

    fn check_sightings(&mut self) {
        let mut seen = self.scene.cluster.watch.take();
        self.report.stall = seen.stall;
        if seen.sightings.iter().any(|sighting| sighting.is_excused) {
            self.report.notes.push("on two hosts after a thaw".to_owned());
        }
        seen.sightings.retain(|sighting| !sighting.is_excused);
        seen.sightings.sort_by(|one, other| one.what.cmp(&other.what));
        for same in seen.sightings.chunk_by(|one, other| one.what == other.what) {
            let period = self.period(same[0].at, same[same.len() - 1].at);
            self.report.findings.push((same[0].check, format!("{} {period}", same[0].what)));
        }
    }
}

/// Reads all stored numbers from a node, within a time limit.
type Reader = fn(&Machine, Duration) -> io::Result<Vec<String>>;
