//! Makes scheduled events run on the primary alone. A replica marks every replicated event as `SLAVESIDE_DISABLED`,
//! whether or not it was enabled. The primary therefore lists the disabled ones in a replicated table.

use super::client::{Error, Session, identifier, quote};

/// Identifies a row of `mysql.event`.
const KEY: &str = "CONVERT(MD5(CONCAT(HEX(db), '.', HEX(name))) USING ascii)";
const NOTED: &str = "SELECT disabled_event FROM hastmon.notes WHERE disabled_event IS NOT NULL";

/// Brings the list up to date, on the primary.
pub(super) fn note_disabled(session: &mut Session) -> Result<(), Error> {
    let disabled = session.column(&format!("SELECT {KEY} FROM mysql.event WHERE status <> 'ENABLED' ORDER BY 1"))?;
    if disabled == session.column(&format!("{NOTED} ORDER BY 1"))? {
        return Ok(());
    }
    let rows: Vec<String> =
        disabled.iter().map(|key| format!("INSERT INTO hastmon.notes VALUES (UUID(), {});", quote(key))).collect();
    session.run(&format!(
        "SET sql_log_bin = 1; BEGIN; DELETE FROM hastmon.notes; {} COMMIT; SET sql_log_bin = 0",
        rows.concat()
    ))
}

/// Gives each event the status that it had on the last primary. An enabled event is altered too, which reschedules it.
/// The event would otherwise repeat a run that was due while this server was a standby.
pub(super) fn take_over(session: &mut Session) -> Result<(), Error> {
    let events = session
        .rows(&format!("SELECT db, name, definer, status, {KEY} AS id FROM mysql.event WHERE status <> 'DISABLED'"))?;
    let noted = if events.is_empty() { Vec::new() } else { session.column(NOTED)? };
    for event in events {
        let is_disabled = event.text("status") != "ENABLED" && noted.iter().any(|key| key == event.text("id"));
        let definer = match event.text("definer").rsplit_once('@') {
            Some((role, "")) => quote(role),
            Some((user, host)) => format!("{}@{}", quote(user), quote(host)),
            None => quote(event.text("definer")),
        };
        let [database, name] = ["db", "name"].map(|column| identifier(event.text(column)));
        let status = if is_disabled { "DISABLE" } else { "ENABLE" };
        // The client does not understand every identifier, so it gets the statement as a string.
        let statement = format!("ALTER DEFINER = {definer} EVENT {database}.{name} {status}");
        // `ALTER EVENT` replaces the event's character sets with those of this session.
        let this = format!("{KEY} = {}", quote(event.text("id")));
        session.run(&format!(
            "SELECT character_set_client, collation_connection, db_collation INTO @client, @connection, @database \
             FROM mysql.event WHERE {this}; EXECUTE IMMEDIATE {}; UPDATE mysql.event \
             SET character_set_client = @client, collation_connection = @connection, db_collation = @database WHERE {this}",
            quote(&statement)
        ))?;
    }
    Ok(())
}
