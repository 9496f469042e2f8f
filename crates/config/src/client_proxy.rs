//! The `pgbouncer` and `client_hold` lines: the proxies that hold a resource's clients during a planned move.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::address::Address;
use super::format::{format_duration, quote};
use super::params::Name;
use super::problem::Problem;
use super::{value, words};
use crate::time::Duration;

/// The most proxies of one resource. Each takes a thread during a client hold.
pub(super) const MAX_PROXIES: usize = 64;
const PGBOUNCER_PORT: u16 = 6432;
const DEFAULT_USER: &str = "hastmon";
/// Long enough for ordinary transactions. All other clients wait this long behind one that does not end.
const DEFAULT_WAIT: Duration = Duration::from_secs(3);
const MIN_WAIT: Duration = Duration::from_millis(100);
/// The wait must fit into the time limit of a switchover.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Covers a slow stop and start, and is well below PgBouncer's `query_wait_timeout`.
const DEFAULT_LIMIT: Duration = Duration::from_secs(30);
const MAX_LIMIT: Duration = Duration::from_secs(600);

const PGBOUNCER_FORM: &str = "pgbouncer HOST[:PORT]... database=NAME[,NAME...] [user=NAME] [password_file=PATH] \
                              [wait=TIME] [limit=TIME] [optional=on]";
const SCRIPT_FORM: &str = "client_hold PATH [wait=TIME] [limit=TIME] [optional=on]";

/// One proxy that can hold clients. It is displayed as its name, which is the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientProxy {
    /// How the proxy is controlled.
    pub control: ProxyControl,
    /// The time for open transactions to end.
    pub wait: Duration,
    /// The longest time for which clients are held, including `wait`.
    pub limit: Duration,
    /// A planned move goes ahead even if this proxy fails to hold its clients.
    pub is_optional: bool,
}

/// How a proxy is controlled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyControl {
    /// Through PgBouncer's admin console.
    Pgbouncer(Pgbouncer),
    /// By the script with this path.
    Script(String),
}

/// One database of one PgBouncer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pgbouncer {
    /// The address of the admin console.
    pub address: Address,
    /// The name in PgBouncer's `[databases]` section.
    pub database: String,
    /// One of PgBouncer's `admin_users`.
    pub user: String,
    /// The file with that user's password.
    pub password_file: Option<String>,
}

impl ClientProxy {
    /// Parses the words after the keyword into one proxy for each host and database. An error includes the index of the
    /// offending word.
    pub(super) fn parse<'t>(name: Name, words: &'t [Cow<'t, str>]) -> Result<Vec<Self>, (usize, Problem<'t>)> {
        let is_script = name == Name::ClientHold;
        let form = if is_script { SCRIPT_FORM } else { PGBOUNCER_FORM };
        let incomplete = || (words.len(), Problem::IncompletePart { form });
        let count = if is_script { 1 } else { words.iter().take_while(|word| !word.contains('=')).count() };
        let Some((targets @ [first, ..], options)) = words.split_at_checked(count) else { return Err(incomplete()) };
        words::pairs(options, count, Problem::NotAnOption)?;
        let (mut wait, mut limit, mut is_optional) = (DEFAULT_WAIT, DEFAULT_LIMIT, false);
        let (mut databases, mut user, mut password_file) = (None, DEFAULT_USER, None);
        for (at, (name, text)) in (count..).zip(options.iter().filter_map(|word| word.split_once('='))) {
            let here = |problem| (at, problem);
            match (name, is_script) {
                ("wait", _) => wait = value::duration_within("wait", text, MIN_WAIT, MAX_WAIT).map_err(here)?,
                ("limit", _) => limit = value::duration_within("limit", text, MIN_WAIT, MAX_LIMIT).map_err(here)?,
                ("optional", _) => is_optional = value::switch(text).map_err(here)?,
                ("database" | "user", false) if text.split(',').any(str::is_empty) => {
                    return Err(here(Problem::IncompletePart { form }));
                }
                ("database", false) => databases = Some(text),
                ("user", false) => user = text,
                ("password_file", false) if text.starts_with('/') => password_file = Some(text),
                ("password_file", false) => return Err(here(Problem::RelativePasswordFile)),
                _ => return Err(here(Problem::UnknownProxyOption { name, form })),
            }
        }
        if limit <= wait {
            return Err((words.len(), Problem::LimitWithinWait));
        }
        let proxy = |control| Self { control, wait, limit, is_optional };
        if is_script {
            let script = first.starts_with('/').then(|| [proxy(ProxyControl::Script(first.to_string()))].into());
            return script.ok_or((0, Problem::NotAProgram(first)));
        }
        let mut proxies = Vec::new();
        // The caller refuses a resource with more.
        for (at, word) in targets.iter().enumerate().take(MAX_PROXIES + 1) {
            let address = Address::parse_with_port(word, PGBOUNCER_PORT);
            let address = address.map_err(|error| (at, Problem::Address { word, error }))?;
            proxies.extend(databases.ok_or_else(incomplete)?.split(',').take(MAX_PROXIES + 1).map(|database| {
                let (database, user, password_file) = (database.into(), user.into(), password_file.map(String::from));
                proxy(ProxyControl::Pgbouncer(Pgbouncer { address: address.clone(), database, user, password_file }))
            }));
        }
        Ok(proxies)
    }

    /// The configuration line, with all options.
    pub(super) fn line(&self) -> String {
        let mut line = self.to_string();
        if let ProxyControl::Pgbouncer(Pgbouncer { user, password_file, .. }) = &self.control {
            line += &format!(" user={}", quote(user));
            line.extend(password_file.iter().map(|path| format!(" password_file={}", quote(path))));
        }
        let optional = if self.is_optional { "on" } else { "off" };
        format!("{line} wait={} limit={} optional={optional}", format_duration(self.wait), format_duration(self.limit))
    }
}

impl fmt::Display for ClientProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.control {
            ProxyControl::Pgbouncer(of) => {
                write!(f, "pgbouncer {} database={}", quote(&of.address.text), quote(&of.database))
            }
            ProxyControl::Script(path) => write!(f, "client_hold {}", quote(path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, NodeName, load};
    use super::*;

    fn parse(text: &str) -> Option<Config> {
        load(text, &NodeName::new("a").unwrap()).config
    }

    fn with(lines: &str) -> Option<Config> {
        parse(&format!("node a 10.0.0.1\nnode b 10.0.0.2\nwitness c 10.0.0.3\nresource db {{\nexec /r\n{lines}\n}}"))
    }

    #[test]
    fn line_yields_a_proxy_for_each_host_and_database_and_survives_a_dump() {
        let lines =
            "pgbouncer app1 [2001:db8::1]:7000 database=x,y password_file=/p\nclient_hold /s wait=1s optional=on";
        let config = with(lines).unwrap();
        let proxies = &config.resources[0].proxies;
        assert_eq!(proxies.len(), 5);
        assert!(
            matches!(&proxies[1].control, ProxyControl::Pgbouncer(of) if of.address.port == 6432 && of.database == "y")
        );
        assert_eq!(proxies[4].line(), "client_hold /s wait=1s limit=30s optional=on");
        assert_eq!(parse(&config.dump()).unwrap().resources[0].proxies, *proxies);
    }

    #[test]
    fn faulty_lines_are_refused() {
        let many: String = (0..=MAX_PROXIES).map(|number| format!("client_hold /s{number}\n")).collect();
        for line in [
            "pgbouncer",
            "pgbouncer app1",
            "pgbouncer database=x",
            "pgbouncer app1:0 database=x",
            "pgbouncer app1 app1 database=x",
            "pgbouncer app1 database=x,",
            "pgbouncer app1 database=x app2",
            "pgbouncer app1 database=x password=y",
            "pgbouncer app1 database=x password_file=y",
            "client_hold",
            "client_hold script",
            "client_hold /s database=x",
            "client_hold /s limit=2s",
            "client_hold /s wait=1h",
            &many,
        ] {
            assert!(with(line).is_none(), "{line}");
        }
    }
}
