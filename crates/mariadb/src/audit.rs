//! Examines a running server: whether it serves clients, would start again, and has settings like the other nodes.

mod logins;

use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hastmon_part::server::audit::{Inputs, Memory, Sample, TRY_TIMEOUT, lack_of_space, not_listening, unheard_address};
use hastmon_part::server::hazards::{Certificate, TlsServer};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Check, CopyState, FailedCheck, Finding, Remedy, Report, Topic};
use hastmon_sys::program::now;
use hastmon_sys::sync::lock;

use self::logins::{Clients, Logins, application_client};
use super::client::{DENIED, Error, LOCK_TIMEOUT, NO_SUCH_TABLE, Row, Session};
use super::instance::{Instance, Mark, names};
use super::proof::RECREATE_AFTER;
use super::seal::Stamp;
use super::settings::Line;
use super::{accounts, events, launch, logs, read_only, risks};

/// The settings that clients notice, or that replication needs to be equal.
const COMPARED: &str = "character_set_server collation_server default_storage_engine have_ssl init_connect \
    innodb_strict_mode lower_case_table_names max_allowed_packet max_connections require_secure_transport \
    skip_name_resolve sql_mode time_zone system_time_zone tx_isolation wait_timeout";
/// The usual places of option files.
const OPTION_FILES: [&str; 5] =
    ["/etc/my.cnf", "/etc/my.cnf.d", "/etc/mysql", "/etc/mysql/conf.d", "/etc/mysql/mariadb.conf.d"];
/// The free space that a server needs for its logs and for a rebuilt table.
const SPARE_BYTES: u64 = 1 << 30;
/// The time between two logins to the other nodes while they succeed.
const PEER_INTERVAL: Duration = Duration::from_secs(60);
/// The time between two searches for the largest table, which read every directory.
const CACHE_INTERVAL: Duration = Duration::from_secs(60);
/// A backup or a restore locks or replaces tables for a while. Faults that last longer are reported.
const LOCK_LIMIT: Duration = Duration::from_secs(10);
/// The request for TLS in MariaDB's protocol follows the server's greeting, so the certificate is read from its file.
const NO_HANDSHAKE_PORT: u16 = 0;

/// The results and the memory of the examinations that the shared [`Sample`] has no place for.
#[derive(Clone, Default)]
pub(super) struct Extras {
    /// The server may have been given back, so hastmon must not create its table and accounts again.
    only_observes: bool,
    risks: BTreeMap<&'static str, Option<Finding>>,
    /// The warning of a server that listens on more addresses than its settings allow.
    wide_listening: Option<Finding>,
    upkeep_failed_since: Option<Duration>,
    unreached: Vec<(String, String)>,
    peers_due: Duration,
    /// The error of the write check, and since when it has occurred.
    write_error: Option<(u16, Duration)>,
    /// The server has refused hastmon's own account.
    pub(super) is_locked_out: bool,
    /// A role could write on this standby.
    pub(super) has_writing_role: bool,
    cache_space: Option<String>,
    cache_due: Duration,
    clients: Arc<Mutex<Clients>>,
}

impl Extras {
    pub(super) fn set_goal(&mut self, goal: &hastmon_replica::Goal) {
        self.only_observes = *goal == hastmon_replica::Goal::Observe;
    }

    /// Call this when the server process has changed.
    pub(super) fn end_clients(&self) {
        *lock(&self.clients) = Clients::default();
    }

    pub(super) fn complete(&self, report: &mut Report, ports: &[(String, u16)]) {
        let unreached = self.unreached.iter().filter(|(node, _)| ports.iter().any(|(running, _)| running == node));
        report.audit.unreached = unreached.cloned().collect();
        // A standby shows the same data as its primary.
        report.warn(self.wide_listening.clone());
        if report.state == CopyState::Writable {
            report.warn(self.risks.iter().filter_map(|(subject, risk)| Some(risk.clone()?.about(*subject))));
        }
    }
}

fn risk(summary: &'static str, why: Option<String>) -> Option<Finding> {
    Some(Finding::of_copy(Topic::Setting, summary).because(why?))
}

pub(super) fn sample(
    instance: &Instance,
    (setup, ports): (&ReplicaSetup, &[(String, u16)]),
    shared: &Mutex<Extras>,
    mut memory: Memory,
) -> Result<Sample, String> {
    let (line, is_primary, mut extras) = (&instance.line, instance.has(Mark::Writable), lock(shared).clone());
    let mut logins = Logins::new(std::mem::take(&mut *lock(&extras.clients)));
    let mut session = match logins.own(instance) {
        Err(error) if error.is_answer() => {
            lock(shared).is_locked_out = DENIED.contains(&error.code);
            return Ok(Sample {
                findings: vec![FailedCheck::new(Check::Login, "", error)],
                memory,
                ..Sample::default()
            });
        }
        session => session?,
    };
    let wanted = format!("{COMPARED} port bind_address version event_scheduler ssl_cert tmpdir").replace(' ', "', '");
    let values = session.variables(&format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ('{wanted}')"))?;
    note_wide_listening((line, setup), values.text("bind_address"), is_primary, &mut extras);
    // A known lack is tested in each round, so that its warning ends with its remedy.
    if now() >= extras.cache_due || extras.cache_space.is_some() {
        (extras.cache_space, extras.cache_due) = (logs::cache_fault(line, &values), now() + CACHE_INTERVAL);
    }
    let space = lack_of_space("its data", &line.data, SPARE_BYTES).or_else(|| extras.cache_space.clone());
    let mut sample = Sample { space, ..compared(instance, &mut session, &values)? };
    let outdated = launch::upgrade::describe_need(instance, values.text("version"));
    if is_primary {
        extras.risks.insert("upgrade", risk("the system tables need an upgrade", outdated));
    } else {
        sample.findings.extend(outdated.map(|text| FailedCheck::new(Check::Database, "mysql", text)));
    }
    let port = values.text("port").parse().unwrap_or_default();
    sample
        .findings
        .extend(not_listening(&setup.addresses, port).map(|address| unheard_address(address, &setup.resource)));
    if is_primary && !extras.only_observes {
        test_writes((instance, setup), (&mut session, port), &mut logins, &mut extras, &mut sample)?;
    }
    let fault = keep_up(line, &mut session, is_primary, &mut extras).err();
    // A backup or a restore may hold locks or replace tables for a while.
    let since = extras.upkeep_failed_since.unwrap_or_else(now);
    extras.upkeep_failed_since = fault.is_some().then_some(since);
    let lasting = fault.filter(|_| now() >= since + LOCK_LIMIT);
    extras.risks.insert(
        "upkeep",
        risk(
            "the server cannot be examined",
            lasting.map(|error| format!("cannot examine its accounts, events and logs: {}", error.text)),
        ),
    );
    let clients = logins.finish(session);
    *lock(&extras.clients) = clients;
    if memory.next_start.is_due() {
        sample.findings.extend(memory.next_start.test(option_files(line), || {
            match line.load().and_then(|settings| settings.check(&line.data).map(|()| settings)) {
                Ok(settings) => launch::test_options(line, &settings),
                Err(why) => Ok(Some(why)),
            }
        }));
    }
    if let Some(process) = instance.server().main()? {
        memory.hazards.replaced.test(&process.as_raw_pid().to_string(), &setup.resource, &setup.node, is_primary);
    }
    memory.hazards.certificate = certificate(instance, setup, values.text("ssl_cert"))?;
    if !ports.is_empty() && (now() >= extras.peers_due || !extras.unreached.is_empty()) {
        extras.unreached = ports
            .iter()
            .filter_map(|(node, port)| Some((node.clone(), why_unreached(line, setup, node, *port)?)))
            .collect();
        extras.peers_due = now() + PEER_INTERVAL;
    }
    *lock(shared) = Extras { is_locked_out: false, ..extras };
    Ok(Sample { memory, ..sample })
}

/// A server keeps the addresses of its launch, and outlives both an edit of its settings and an upgrade of hastmon.
fn note_wide_listening(
    (line, setup): (&Line, &ReplicaSetup),
    bind_address: &str,
    is_primary: bool,
    extras: &mut Extras,
) {
    if bind_address != "*" {
        extras.wide_listening = None;
    } else if now() >= extras.cache_due {
        let is_wider = line.load().is_ok_and(|settings| !settings.listens_everywhere());
        let ReplicaSetup { resource, node, .. } = setup;
        let command = if is_primary {
            format!("hastmonctl restart {resource}")
        } else {
            format!("hastmonctl replica restart {resource}")
        };
        let warning = Finding::of_copy(Topic::Setting, "the server is open to all networks")
            .about("bind_address")
            .because("it listens on all addresses, against its bind-address");
        extras.wide_listening = is_wider.then(|| warning.with([Remedy::run(node, command)]));
    }
}

fn compared(instance: &Instance, session: &mut Session, values: &Row) -> Result<Sample, Error> {
    let mut settings: BTreeMap<_, _> =
        COMPARED.split(' ').map(|name| (name.to_owned(), Some(values.text(name).to_owned()))).collect();
    let runs_events =
        if instance.has(Mark::Writable) { values.is_on("event_scheduler") } else { instance.has(Mark::RunsEvents) };
    settings.insert("event_scheduler".to_owned(), Some(runs_events.to_string()));
    let plugins = session
        .column("SELECT plugin_name FROM information_schema.plugins WHERE plugin_library IS NOT NULL ORDER BY 1")?;
    settings.insert("plugins".to_owned(), Some(plugins.join(" ")));
    settings
        .insert("version".to_owned(), Some(values.text("version").split('.').take(2).collect::<Vec<_>>().join(".")));
    Ok(Sample { scheme: "mariadb 1".to_owned(), settings, ..Sample::default() })
}

fn certificate(instance: &Instance, setup: &ReplicaSetup, path: &str) -> Result<Certificate, String> {
    if ["", "NULL"].contains(&path) {
        return Ok(Certificate::default());
    }
    let mut certificate = instance.line.act(|data| {
        let (file, reload) = (&data.join(path), "mariadb -e 'FLUSH LOCAL SSL'");
        let server = TlsServer { listen: "127.0.0.1", port: NO_HANDSHAKE_PORT, request: &[], file, reload };
        Ok(Certificate::read(&server, String::new()))
    })?;
    // The server may not have loaded a renewed file. Only an encrypted session shows its certificate.
    let place = ["--ssl".to_owned(), format!("--socket={}", instance.read(Mark::Socket))];
    if let Ok(mut session) = log_in(&instance.line, setup, &place)
        && let Ok(status) = session.row("SHOW STATUS LIKE 'Ssl_server_not_after'")
        && let Ok(until) = jiff::civil::DateTime::strptime("%b %d %H:%M:%S %Y GMT", status.text("Value"))
    {
        certificate.set_expiry(until);
    }
    Ok(certificate)
}

fn option_files(line: &Line) -> Inputs {
    let listed = OPTION_FILES.map(PathBuf::from).to_vec();
    let mut paths = Vec::from_iter(line.config().map(PathBuf::from));
    for directory in &listed {
        paths.extend(names(directory).unwrap_or_default().iter().map(|name| directory.join(name)));
    }
    Inputs { paths, listed }
}

fn keep_up(line: &Line, session: &mut Session, is_primary: bool, extras: &mut Extras) -> Result<(), Error> {
    logs::purge(line, session)?;
    if let Some(stamp) = Stamp::read(session)? {
        line.act(|data| stamp.advance(data))?;
    }
    if !is_primary {
        extras.has_writing_role = read_only::has_writing_role(session)?;
        return Ok(());
    }
    extras.risks.insert("login", accounts::foreign_own(session, line.user())?);
    extras.risks.insert("sources", risks::outside_sources(session)?);
    // Without a replica, each round would leave another waiting commit behind.
    let status = session.variables("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master%'")?;
    if status.is_on("Rpl_semi_sync_master_status") && status.number("Rpl_semi_sync_master_clients") == 0 {
        return Ok(());
    }
    events::note_disabled(session)
}

/// Logs in like an application. `place` has the options that name the server.
fn log_in(line: &Line, setup: &ReplicaSetup, place: &[String]) -> Result<Session, Error> {
    Session::open(application_client(line, setup, place)?, TRY_TIMEOUT)
}

fn over_tcp(host: &str, port: u16) -> Vec<String> {
    vec!["--protocol=tcp".to_owned(), format!("--host={host}"), format!("--port={port}")]
}

/// With `ip_nonlocal_bind`, only the connection shows that an address is missing. No packet is sent.
fn is_local(address: IpAddr, port: u16) -> bool {
    UdpSocket::bind((address, 0)).and_then(|socket| socket.connect((address, port))).is_ok()
}

/// Writes a row through each address with the rights of an application, and takes it back.
fn test_writes(
    (instance, setup): (&Instance, &ReplicaSetup),
    (own, port): (&mut Session, u16),
    logins: &mut Logins,
    extras: &mut Extras,
    sample: &mut Sample,
) -> Result<(), Error> {
    let present = setup.addresses.iter().filter(|address| is_local(**address, port));
    let mut places: Vec<_> =
        present.map(|address| (address.to_string(), over_tcp(&address.to_string(), port))).collect();
    sample.is_pending = places.len() < setup.addresses.len();
    if places.is_empty() {
        places.push((String::new(), vec![format!("--socket={}", instance.read(Mark::Socket))]));
    }
    let before = extras.write_error.take();
    for (address, place) in places {
        let session = logins.application(&instance.line, setup, &place);
        let is_unreached = session.is_err() && !address.is_empty();
        let write = "BEGIN; INSERT INTO hastmon.notes (id) VALUES (UUID()); ROLLBACK";
        let error = match session.and_then(|mut session| session.run(write).map(|()| session)) {
            Ok(session) => {
                logins.keep(place, session);
                continue;
            }
            Err(error) => error,
        };
        let since = before.filter(|(code, _)| *code == error.code).map_or_else(now, |(_, since)| since);
        extras.write_error = Some((error.code, since));
        if DENIED.contains(&error.code) {
            // A restored dump has replaced the accounts, or the secret has changed.
            accounts::create_check_user(own, setup)?;
        }
        match error.code {
            NO_SUCH_TABLE if now() >= since + RECREATE_AFTER => {
                own.run(&format!("SET sql_log_bin = 1; {}; SET sql_log_bin = 0", accounts::CREATE_NOTES))?
            }
            // The test commits report a lock.
            NO_SUCH_TABLE | LOCK_TIMEOUT => {}
            _ if is_unreached => sample.findings.push(FailedCheck::new(Check::Address, address, error)),
            _ => sample.findings.push(FailedCheck::new(Check::Write, "", error)),
        }
    }
    Ok(())
}

/// The first host of another node, if no server answers at any of them.
fn why_unreached(line: &Line, setup: &ReplicaSetup, node: &str, port: u16) -> Option<String> {
    let (_, hosts) = setup.peers.iter().find(|(name, _)| name == node)?;
    let is_silent = |host: &String| log_in(line, setup, &over_tcp(host, port)).is_err_and(|error| !error.is_answer());
    hosts.first().filter(|_| hosts.iter().all(is_silent)).map(|host| format!("{host}:{port} (no answer)"))
}
