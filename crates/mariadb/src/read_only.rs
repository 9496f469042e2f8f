//! Keeps accounts with `READ_ONLY ADMIN`, which `ALL ON *.*` includes, from writing on a standby.
//!
//! They lose that privilege only in the server's memory. The tables keep it, so dumps, clones and comparisons do not
//! differ. A replicated `GRANT` or `FLUSH PRIVILEGES` brings it back, and it is then suspended again. The local
//! administrators keep it, because they repair and upgrade a standby.

use super::client::{Error, Session, identifier, quote};
use super::risks::users_with;

/// Selects the rows of `mysql.global_priv` with the privilege. `SUPER` includes it for an account from before 10.11.
const MAY_WRITE: &str = "CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) \
    & (1 << 33 | (IFNULL(JSON_VALUE(Priv, '$.version_id'), 0) < 101100) << 15)";
/// Undoes what `REVOKE` has written. The row holds its own former value, so this also works after a crash.
const RESTORE: &str = "UPDATE mysql.global_priv SET Priv = UNHEX(JSON_VALUE(Priv, '$.hastmon_before')) \
    WHERE JSON_EXISTS(Priv, '$.hastmon_before')";

/// Selects the local administrators. `own` is the user of hastmon's account.
fn is_spared(own: &str) -> String {
    format!("(Host = 'localhost' AND User IN ('root', 'debian-sys-maint', {}))", quote(own))
}

/// The statement that suspends the privilege. It skips an account that the server has not loaded.
pub(super) fn suspension(own: &str) -> String {
    let is_spared = is_spared(own);
    let block = format!(
        "BEGIN NOT ATOMIC {RESTORE}; FOR it IN (SELECT User, Host FROM mysql.global_priv WHERE {MAY_WRITE} AND NOT {is_spared}) \
         DO BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION DO 1; \
         UPDATE mysql.global_priv SET Priv = JSON_SET(Priv, '$.hastmon_before', HEX(Priv)) WHERE User = it.User AND Host = it.Host; \
         EXECUTE IMMEDIATE CONCAT('REVOKE READ_ONLY ADMIN ON *.* FROM ', QUOTE(it.User), IF(it.Host = '', '', CONCAT('@', QUOTE(it.Host)))); \
         END; {RESTORE}; END FOR; END"
    );
    format!("EXECUTE IMMEDIATE {}", quote(&block))
}

/// Suspends the privilege, and ends the sessions that may have got it at their login.
pub(super) fn enforce(session: &mut Session, own: &str) -> Result<(), Error> {
    let is_spared = is_spared(own);
    session.run(&suspension(own))?;
    let users = users_with(&format!("{MAY_WRITE} AND NOT {is_spared}"));
    let open = format!("SELECT id FROM information_schema.processlist WHERE NOT {is_spared} AND user IN ({users})");
    for row in session.rows(&open)? {
        session.kill(row.number("id"))?;
    }
    if has_writing_user(session)? {
        return Err("an account with READ_ONLY ADMIN can write on this replica: revoke that on the primary"
            .to_owned()
            .into());
    }
    Ok(())
}

/// Gives the privilege back.
pub(super) fn lift(session: &mut Session, own: &str) -> Result<(), Error> {
    let is_spared = is_spared(own);
    let accounts = format!("{RESTORE}; SELECT 1 FROM mysql.global_priv WHERE {MAY_WRITE} AND NOT {is_spared}");
    if session.rows(&accounts)?.is_empty() { Ok(()) } else { session.run("FLUSH LOCAL PRIVILEGES") }
}

/// Whether a user has the privilege now. This waits for no lock.
pub(super) fn has_writing_user(session: &mut Session) -> Result<bool, Error> {
    let users = session.rows(
        "SELECT 1 FROM information_schema.user_privileges WHERE privilege_type = 'READ_ONLY ADMIN' \
         AND REPLACE(grantee, '''', '') NOT IN (CURRENT_USER(), 'root@localhost', 'debian-sys-maint@localhost')",
    )?;
    Ok(!users.is_empty())
}

/// The same for roles. No view lists their privileges.
pub(super) fn has_writing_role(session: &mut Session) -> Result<bool, Error> {
    for role in session.column(&format!("SELECT User FROM mysql.global_priv WHERE Host = '' AND {MAY_WRITE}"))? {
        let grants = session.column(&format!("SHOW GRANTS FOR {}", identifier(&role)))?.concat();
        if grants.contains("ALL PRIVILEGES ON *.*") || grants.contains("READ_ONLY ADMIN") {
            return Ok(true);
        }
    }
    Ok(false)
}
