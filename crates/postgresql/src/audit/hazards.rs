//! Tests a server for an expiring certificate, replaced code, and unlogged rows.

use bytes::BytesMut;
use hastmon_part::server::hazards::{Certificate, TlsServer};
use hastmon_replica::{Finding, Topic};
use postgres_protocol::message::frontend;

use super::Memory;
use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::instance::Instance;
use crate::processes::Postmaster;
use crate::{files, unlogged};

/// The server loads its certificate at every reload.
const STATE: &str =
    "SELECT pg_is_in_recovery(), current_setting('ssl'), current_setting('ssl_cert_file'), pg_conf_load_time()";
/// The line of postmaster.pid, counted from 0, with the first address on which the server listens.
const LISTEN_LINE: usize = 5;
/// The most databases that a warning names, so that its remedy is not cut off.
const MAX_NAMED: usize = 2;

pub(super) fn test(
    (instance, postmaster): (&Instance, &Postmaster),
    cluster: &Cluster,
    connection: &mut Connection,
    Memory { hazards, own: unlogged_files, .. }: &mut Memory,
) -> Result<(), String> {
    let [is_standby, ssl, file, loaded_at] = connection.routine_row(STATE)?;
    let is_primary = is_standby == "f";
    if ssl != "on" {
        hazards.certificate = Certificate::default();
    } else if hazards.certificate.is_outdated(&loaded_at) {
        let (pid_file, mut request) = (files::text(&instance.data.join("postmaster.pid")), BytesMut::new());
        frontend::ssl_request(&mut request);
        let server = TlsServer {
            listen: pid_file.lines().nth(LISTEN_LINE).unwrap_or_default(),
            port: postmaster.port.unwrap_or_default(),
            request: &request,
            file: &instance.data.join(file),
            reload: "SELECT pg_reload_conf()",
        };
        hazards.certificate = Certificate::read(&server, loaded_at);
    }
    hazards.replaced.test(&postmaster.pid.to_string(), &cluster.resource, &cluster.node, is_primary);
    hazards.of_primary = None;
    if is_primary {
        let rows = match unlogged::databases_with_rows(instance, unlogged_files) {
            Ok(oids) => describe_unlogged(connection, &oids)?,
            Err(why) => Some(format!("unlogged tables may have rows, which every move or restart drops: {why}")),
        };
        let warning = Finding::of_copy(Topic::Unlogged, "a move would empty the unlogged tables");
        let warning = warning.advise("To keep such rows, first run ALTER TABLE ... SET LOGGED", None);
        hazards.of_primary = rows.map(|text| warning.because(text));
    }
    Ok(())
}

fn describe_unlogged(connection: &mut Connection, oids: &[String]) -> Result<Option<String>, String> {
    if oids.is_empty() {
        return Ok(None);
    }
    let sql = format!("SELECT datname FROM pg_database WHERE oid IN ({}) ORDER BY 1", oids.join(","));
    let mut names = connection.query(&sql)?.concat();
    let count = names.len();
    names.truncate(MAX_NAMED);
    let names = names.join(", ");
    let place = match count {
        0 => return Ok(None),
        1 => format!("database {names}"),
        _ if count <= MAX_NAMED => format!("databases {names}"),
        _ => format!("databases {names} and {} more", count - MAX_NAMED),
    };
    Ok(Some(format!("unlogged tables in {place} have rows, which every switchover, restart or failover drops")))
}
