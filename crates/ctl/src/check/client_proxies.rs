//! Checks the proxies that this node may have to control. Holds no client.

use std::path::Path;

use hastmon_core::client_hold::CONSOLE_TIMEOUT;
use hastmon_core::config::{Config, Host, Pgbouncer, ProxyControl};
use hastmon_core::types::Role;
use hastmon_host::client_proxy::{SEVERAL_PROCESSES, in_console};
use hastmon_host::config_file::secret_file;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::script::file::why_it_cannot_start;
use tokio::task::LocalSet;

use super::Remarks;

/// Checks the scripts and password files. With `run`, it also logs in to each PgBouncer.
pub(super) fn check(config: &Config, run: bool, found: &mut Remarks) {
    let resources = config.resources.iter().filter(|resource| resource.role_on_start != Role::Witness);
    for proxy in resources.flat_map(|resource| &resource.proxies) {
        let outcome = match &proxy.control {
            ProxyControl::Script(path) => why_it_cannot_start(Path::new(path)).map_or(Ok(None), Err),
            ProxyControl::Pgbouncer(pooler) => check_pooler(pooler, proxy.is_optional, run),
        };
        match outcome {
            Ok(warning) => warning.iter().for_each(|warning| found.warning(format!("{proxy}: {warning}"))),
            Err(why) => found.error(format!("{proxy}: {why}")),
        }
    }
}

/// Returns a warning, if there is one.
fn check_pooler(pooler: &Pgbouncer, is_optional: bool, run: bool) -> Result<Option<&'static str>, String> {
    pooler.password_file.as_ref().map(|path| secret_file::read_line(Path::new(path))).transpose()?;
    let is_local = match &pooler.address.host {
        Host::Ip(ip) => ip.is_loopback(),
        Host::Name(name) => name == "localhost",
    };
    let local = is_local.then_some("other nodes cannot release the clients at this address: name each host instead");
    Ok(if run { log_in(pooler, is_optional)?.or(local) } else { local })
}

fn log_in(pooler: &Pgbouncer, is_optional: bool) -> Result<Option<&'static str>, String> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| error.to_string())?;
    let resolver = Resolver::new();
    let facts = in_console(pooler, &resolver, CONSOLE_TIMEOUT, |console, database| {
        console.require_admin()?;
        Ok((console.setting("pool_mode")?, console.is_paused(database)?, console.is_only_process()?))
    });
    let (mode, is_paused, is_only_process) = LocalSet::new().block_on(&runtime, facts)?;
    if !is_only_process {
        return if is_optional { Ok(Some(SEVERAL_PROCESSES)) } else { Err(SEVERAL_PROCESSES.to_owned()) };
    }
    Ok(match is_paused {
        None => Some("PgBouncer has no such database"),
        Some(true) => Some("the database is paused: RESUME in the admin console releases its clients"),
        Some(false) => {
            (mode == "session").then_some("pool_mode is session, and an open session prevents a client hold")
        }
    })
}
