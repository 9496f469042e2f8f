//! The commands for a proxy that holds clients: PgBouncer, or a `client_hold` script. Each has a time limit.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hastmon_core::config::{Host, Pgbouncer};
use hastmon_core::hooks::Exit;
use hastmon_postgresql::pgbouncer::{Console, Login};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::config_file::secret_file;
use crate::helper::parts::{NODE, TIMEOUT};
use crate::net::resolver::Resolver;
use crate::os::realtime::{self, Starter};
use crate::os::thread;
use crate::script::{locale, one_shot, why_not_started};

/// Why a PgBouncer of several processes is not held.
pub const SEVERAL_PROCESSES: &str = "several PgBouncer processes answer at this address, as with so_reuseport, \
    and PAUSE would reach only one: add an address for each process to its listen_addr, and name those instead";

/// Runs `work` in a new session of the admin console, which must end `within` the limit.
pub async fn in_console<T: Send + 'static>(
    pooler: &Pgbouncer,
    resolver: &Resolver,
    within: Duration,
    work: impl FnOnce(&mut Console<'_>, &str) -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let Pgbouncer { address, database, user, password_file } = pooler.clone();
    let ips = match &address.host {
        Host::Ip(ip) => vec![*ip],
        Host::Name(name) => {
            let found = timeout(within, resolver.lookup(name)).await.ok().and_then(Result::ok);
            found.ok_or_else(|| format!("cannot resolve {name}"))?
        }
    };
    let session = move || {
        realtime::leave();
        let addresses: Vec<_> = ips.iter().map(|ip| SocketAddr::new(*ip, address.port)).collect();
        let password = password_file.map(|path| secret_file::read_line(Path::new(&path))).transpose()?;
        let console = Console::open(
            &addresses,
            Login { user: &user, password: password.as_ref().map(|text| text.as_str()), within },
        );
        let mut console = console.map_err(|error| format!("cannot log in: {error}"))?;
        work(&mut console, &database).map_err(|error| error.to_string())
    };
    thread::run("pgbouncer", session).await.map_err(|error| format!("cannot start a thread: {error}"))?
}

/// Runs a script with an event, and kills it after `limit`.
pub async fn run_script(
    starter: &Starter,
    path: &str,
    [event, resource, node]: [&str; 3],
    limit: Duration,
) -> Result<(), String> {
    let mut command = Command::new(path);
    command
        .args([event, resource])
        .envs([("HASTMON_RESOURCE", resource), (NODE, node), (TIMEOUT, &limit.as_secs_f64().to_string())])
        .envs(locale(false))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0);
    let child = starter.start(command).await.map_err(|error| why_not_started(path, &error))?;
    match one_shot::wait(child, sleep(limit)).await {
        (Ok(Exit::Code(0)), _) => Ok(()),
        (Ok(_), mut output) => Err(output.pop().unwrap_or_else(|| format!("{event} failed without a message"))),
        (Err(()), _) => Err(format!("{event} took longer than {limit:?} and was killed")),
    }
}
