//! hastmon's accounts in the server. They are not replicated. Each node replicates with an account of its own, so that a
//! primary can lock out a replica that must not acknowledge commits.

use std::collections::BTreeSet;

use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Finding, Topic};
use hastmon_sys::poll;
use hastmon_sys::program::now;
use sha2::{Digest as _, Sha256};

use super::client::{Error, Session, quote};
use super::instance::{POLL_INTERVAL, TIMEOUT};

/// The account of the server checks. It has no more rights than an application.
pub(super) const CHECK_USER: &str = "hastmon";
const NODE_PREFIX: &str = "hastmon_node_";
/// The table for the write check, and for the list of disabled events.
pub(super) const CREATE_NOTES: &str = "CREATE DATABASE IF NOT EXISTS hastmon; CREATE TABLE IF NOT EXISTS hastmon.notes \
    (id CHAR(36) PRIMARY KEY, disabled_event CHAR(32)) ENGINE=InnoDB CHARSET=ascii";
/// Selects the rows of `mysql.global_priv` whose system user may log in without a password.
const USES_SOCKET: &str = "Priv LIKE '%\"unix_socket\"%'";
/// The longest password that `CHANGE MASTER` takes is 96 bytes.
const PASSWORD_DIGITS: usize = 64;

pub(super) fn user_of(node: &str) -> String {
    format!("{NODE_PREFIX}{:016x}", Sha256::digest(node).first_chunk().copied().map_or(0, u64::from_be_bytes))
}

/// The ending satisfies plugins that demand several kinds of characters.
pub(super) fn password(setup: &ReplicaSetup) -> String {
    format!("{:.PASSWORD_DIGITS$}-Hm+Db", setup.password.as_deref().unwrap_or_default())
}

/// The statement that gives the server's system user the account that MariaDB's packages create for it. A dump from
/// another server can lack that account. One with this name and without `unix_socket` is somebody else's, and stays as it is.
pub(super) fn restore_own(user: &str) -> String {
    let user = quote(user);
    let block = format!(
        "BEGIN NOT ATOMIC CREATE USER IF NOT EXISTS {user}@localhost IDENTIFIED VIA unix_socket; \
         IF EXISTS (SELECT 1 FROM mysql.global_priv WHERE User = {user} AND Host = 'localhost' AND {USES_SOCKET}) \
         THEN GRANT ALL ON *.* TO {user}@localhost WITH GRANT OPTION; END IF; END"
    );
    format!("EXECUTE IMMEDIATE {}", quote(&block))
}

/// Describes an account that [`restore_own`] would leave unusable. The server reads a restored one only at its next start.
pub(super) fn foreign_own(session: &mut Session, user: &str) -> Result<Option<Finding>, Error> {
    let found = session.rows(&format!(
        "SELECT 1 FROM mysql.global_priv WHERE User = {} AND Host = 'localhost' AND NOT {USES_SOCKET}",
        quote(user)
    ))?;
    if found.is_empty() {
        return Ok(None);
    }
    let grant =
        format!("FLUSH PRIVILEGES; GRANT ALL ON *.* TO {user}@localhost IDENTIFIED VIA unix_socket WITH GRANT OPTION");
    let warning = Finding::of_copy(Topic::Setting, "hastmon has lost its login")
        .because("hastmon could not log in after a restart");
    Ok(Some(warning.advise("Run on the primary:".to_owned(), Some(grant))))
}

pub(super) fn create_check_user(session: &mut Session, setup: &ReplicaSetup) -> Result<(), Error> {
    // An anonymous account for localhost would hide the first one.
    ["'%'", "localhost"].iter().try_for_each(|host| {
        session.run(&format!(
            "CREATE OR REPLACE USER {CHECK_USER}@{host} IDENTIFIED BY {} PASSWORD EXPIRE NEVER; \
             GRANT INSERT ON hastmon.* TO {CHECK_USER}@{host}",
            quote(&password(setup))
        ))
    })
}

/// Lets exactly these nodes replicate. Returns when no other node is connected. The accounts are local, because the
/// nodes arrive through a tunnel.
pub(super) fn admit(session: &mut Session, nodes: &BTreeSet<String>, password: &str) -> Result<(), Error> {
    let users: Vec<String> = nodes.iter().map(|node| user_of(node)).collect();
    let is_unwanted = |user: &str| user.starts_with(NODE_PREFIX) && !users.iter().any(|wanted| wanted == user);
    let accounts: Vec<String> = users.iter().map(|user| format!("'{user}'@'localhost'")).collect();
    for row in session.rows("SELECT User, Host FROM mysql.global_priv")? {
        let account = format!("{}@{}", quote(row.text("User")), quote(row.text("Host")));
        if row.text("User").starts_with(NODE_PREFIX) && !accounts.contains(&account) {
            session.run(&format!("DROP USER IF EXISTS {account}"))?;
        }
    }
    for user in &accounts {
        // A replica that stops sends KILL for its former session ID. With more rights, that could hit a client.
        let password = quote(password);
        session.run(&format!(
            "GRANT REPLICATION SLAVE ON *.* TO {user} IDENTIFIED BY {password}; ALTER USER {user} PASSWORD EXPIRE NEVER"
        ))?;
    }
    let mut left = String::new();
    let have_ended = || -> Result<bool, Error> {
        let rows = session.rows("SHOW PROCESSLIST")?;
        let Some(row) = rows.iter().find(|row| is_unwanted(row.text("User"))) else { return Ok(true) };
        left = row.text("Id").to_owned();
        session.kill(row.number("Id"))?;
        Ok(false)
    };
    if poll::try_until(now() + TIMEOUT, POLL_INTERVAL, have_ended)? {
        return Ok(());
    }
    Err(format!("session {left} of a former replica does not end").into())
}

pub(super) fn remove_all(session: &mut Session) -> Result<(), Error> {
    admit(session, &BTreeSet::new(), "")?;
    session.run(&format!("DROP USER IF EXISTS {CHECK_USER}, {CHECK_USER}@localhost; DROP DATABASE IF EXISTS hastmon"))
}
