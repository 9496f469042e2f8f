//! The worker's side: promotes the standby, and ends all writes.

use std::path::Path;
use std::time::Duration;

use hastmon_part::adoption::Adoption;
use hastmon_part::watch::Watch;
use hastmon_part::{Part, PartState};
use hastmon_sys::poll;
use hastmon_sys::program::now;
use rustix::process::Signal;

use super::client::{Error, Session, TOO_MANY_CONNECTIONS};
use super::gtid::History;
use super::instance::{
    Instance, LONG_TIMEOUT, Mark, OWN_DIRECTORY, POLL_INTERVAL, TIMEOUT, has_closed_log, process_in, remove_files,
};
use super::observe::Observation;
use super::record::{Record, Stage, new_server_id};
use super::settings::Line;
use super::tables::{SEARCH_TIMEOUT, Tables};
use super::{accounts, events, launch, logs, read_only, standby, unit};

/// The time for each statement of a stop. A primary whose replica does not answer is killed after it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for a primary with a replica to end its sessions. A longer rollback is left to the next start.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time to wait for a killed server. One that hangs in a system call for longer runs no further instruction either.
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);

/// A MariaDB server as a part. It counts as running while it is promoted.
pub(super) struct Mariadb(pub(super) Instance);

impl Mariadb {
    /// The replica helper ends readers that use up the connections.
    fn connect_to_standby(&self) -> Result<Session, Error> {
        let until = now() + TIMEOUT;
        let is_final =
            |result: &Result<Session, Error>| !matches!(result, Err(error) if error.code == TOO_MANY_CONNECTIONS);
        poll::repeat(until, POLL_INTERVAL, || self.0.connect(LONG_TIMEOUT), is_final)
    }

    fn promote(&self, is_forced: bool) -> Result<(), String> {
        let (instance, mut session) = (&self.0, self.connect_to_standby()?);
        if Observation::read(&mut session, false)?.is_log_closed {
            return Err("the server has closed its binary log, and must be restarted first".to_owned());
        }
        standby::detach(&mut session)?;
        if !is_forced {
            let (record, seen) = (instance.record()?, Observation::read(&mut session, false)?);
            seen.damage(&record).or(record.damage).map_or(Ok(()), Err)?;
            if seen.is_applying && instance.has(Mark::Replayed) {
                standby::wait_until_applied(instance, &mut session, &seen.received)?;
            } else {
                standby::replay(instance, &mut session)?;
            }
        }
        standby::stop(&mut session, &History::default())?;
        session.run("RESET SLAVE ALL")?;
        let mut history = Observation::read(&mut session, false)?.applied;
        if history == History::default() {
            history = history.with_unlogged_writes(new_server_id()?);
            standby::set_history(&mut session, &history)?;
        }
        // A backup takes this as its position until the server has written a transaction itself.
        session.run("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")?;
        let record = instance.record()?;
        let (id, promoted) = (record.copy().0, Some(history));
        instance.save(&Record {
            id,
            promoted,
            stage: Stage::Logged,
            has_served_last: true,
            node: record.node,
            server: record.server,
            compared_until: record.compared_until,
            journal_compared: record.journal_compared,
            ..Record::default()
        })?;
        if let Err(error) = events::take_over(&mut session) {
            eprintln!("scheduled events may stay disabled; see SHOW EVENTS: {}", error.text);
            session = self.connect_to_standby()?;
        }
        instance.write(Mark::Promoted, "")?;
        let read_only = instance.has(Mark::AwaitsClone);
        session.run(&format!("SET GLOBAL rpl_semi_sync_master_enabled = 1; SET GLOBAL read_only = {read_only}"))?;
        if instance.has(Mark::RunsEvents)
            && let Err(error) = session.run("SET GLOBAL event_scheduler = ON")
        {
            eprintln!("scheduled events do not run: {}", error.text);
        }
        if let Err(error) = read_only::lift(&mut session, instance.line.user()) {
            eprintln!("accounts may lack READ_ONLY ADMIN until FLUSH PRIVILEGES: {}", error.text);
        }
        instance.write(Mark::Writable, "")
    }

    /// Shuts the server down, and returns once it has closed its binary log. It then still writes its caches to disk.
    fn shut_down(&self, within: Duration) -> Result<(), String> {
        let (instance, mut until) = (&self.0, now() + within);
        let mut session = instance.connect(DRAIN_TIMEOUT.min(within / 4))?;
        if Observation::read(&mut session, true)?.waits {
            // A shutdown releases the commits that wait for the replica, so they must finish first.
            session.run("BACKUP STAGE START; BACKUP STAGE BLOCK_COMMIT")?;
            until = until.min(now() + HANDOVER_TIMEOUT);
        }
        instance.write(Mark::Ending, "")?;
        // The shutdown ends this session too.
        let _ = session.run("SHUTDOWN WAIT FOR ALL SLAVES");
        let has_ended = || Ok::<_, String>(instance.server().main()?.is_none() || has_closed_log(&instance.line.data));
        if !poll::try_until(until, POLL_INTERVAL, has_ended)? {
            return Err("its shutdown takes too long".to_owned());
        }
        instance.remove(Mark::Promoted)
    }
}

fn describe_risks(line: &Line, mut session: Session) -> Result<Option<String>, Error> {
    let cache = logs::cache_fault(line, &session.row("SELECT @@version AS version, @@tmpdir AS tmpdir")?);
    session.timeout = SEARCH_TIMEOUT;
    let tables = Tables::read(&mut session)?;
    let [loss, engines, delay] = [tables.loss(), tables.other_engines(), tables.delay(&mut session)?]
        .map(|warning| Some(warning?.explanation().to_string()));
    let found = [loss, engines, delay, tables.doubt(), cache];
    Ok(found.into_iter().flatten().reduce(|one, other| format!("{one}. Also, {other}")))
}

/// Moves hastmon's directory out of the data directory, where a plain server would list it as a database.
fn move_kept_data(data: &Path) -> Option<String> {
    let (inside, beside) = (data.join(OWN_DIRECTORY), hastmon_sys::files::sibling(data, "", OWN_DIRECTORY));
    let place = if std::fs::rename(&inside, &beside).is_ok() { beside } else { inside };
    place
        .exists()
        .then(|| format!("old data that hastmon has set aside is in {}: remove it unless you need it", place.display()))
}

impl Adoption for Mariadb {
    fn give_back(&self) -> Result<Vec<String>, String> {
        let (instance, line) = (&self.0, &self.0.line);
        let settings = line.load()?;
        let (_lock, has_unit) = (instance.lock()?, unit::serves(line, &settings));
        let mut keeps_logs = settings.get("log_bin").is_some();
        if instance.server().main()?.is_some() && !instance.has(Mark::Ending) {
            let mut session = instance.connect(TIMEOUT)?;
            keeps_logs = logs::is_wanted(line, &mut session)?;
            read_only::lift(&mut session, line.user())?;
            session.run("SET GLOBAL rpl_semi_sync_master_enabled = 0")?;
            accounts::remove_all(&mut session)?;
            if has_unit {
                let stage = Stage::GivenBack(Observation::read(&mut session, true)?.applied);
                instance.save(&Record { stage, promoted: None, ..instance.record()? })?;
            }
        }
        let mut notes = Vec::new();
        if has_unit {
            // The mark only spares a repeated call the login.
            let _ = instance.write(Mark::Ending, "");
            instance.server().signal(Signal::TERM);
            poll::try_until(poll::NEVER, POLL_INTERVAL, || instance.server().is_gone())?;
            // Crash recovery would need the binary log.
            if line.act(|data| Ok(has_closed_log(data)))? {
                if keeps_logs {
                    line.act(logs::set_aside)?;
                }
                line.act(|data| remove_files(data, "hastmon-"))?;
            }
            line.act(|data| remove_files(data, launch::INIT_FILE))?;
            instance.remove_marks()?;
            notes.extend(move_kept_data(&line.data));
            unit::give_back()?;
            notes.push("MariaDB was restarted, and now runs under mariadb.service".to_owned());
        } else {
            notes.push(
                "MariaDB keeps running, but nothing starts it at boot: shut it down, and start it as a service"
                    .to_owned(),
            );
        }
        if !settings.listens_everywhere() {
            notes.push(
                "without hastmon, MariaDB listens only on its bind-address: change that for other clients".to_owned(),
            );
        }
        Ok(notes)
    }
}

impl Part for Mariadb {
    fn adoption(&self) -> Option<&dyn Adoption> {
        Some(self)
    }

    fn check(&self) -> Result<(), String> {
        launch::check(&self.0.line).map(drop)
    }

    /// The replica reports all other faults.
    fn check_can_start(&self) -> Result<(), String> {
        self.0.line.program("mariadb").map(drop)
    }

    fn warning(&self) -> Option<String> {
        let line = &self.0.line;
        line.act(|data| Ok(process_in(data))).ok()??;
        let session = line.log_in(line.load().ok()?.socket(), TIMEOUT);
        session
            .and_then(|session| describe_risks(line, session))
            .unwrap_or_else(|error| Some(format!("cannot examine its tables and accounts: {}", error.text)))
    }

    fn start(&self) -> Result<(), String> {
        // Only a forced promotion chooses a copy with a fault. One that is recorded from now on must prevent the promotion.
        let is_forced = self.0.record().is_ok_and(|record| record.fault().is_some());
        let _lock = self.0.lock()?;
        if self.0.server().main()?.is_none() || self.0.has(Mark::Ending) || !self.0.has(Mark::Prepared) {
            return Err("the server is not running, so there is nothing to promote".to_owned());
        }
        if self.0.has(Mark::Writable) {
            return Ok(());
        }
        match self.promote(is_forced) {
            // A backup may hold a global lock.
            Err(why) if !self.0.has(Mark::Promoted) => {
                eprintln!("the promotion has failed, and is repeated without the sessions of clients: {why}");
                standby::end_readers(&self.0, &mut self.connect_to_standby()?)?;
                self.promote(is_forced)
            }
            result => result,
        }
    }

    fn is_server(&self) -> bool {
        true
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        if self.0.may_be_writable()
            && let Err(why) = self.shut_down(within * 3 / 4)
            && self.0.may_be_writable()
        {
            eprintln!("MariaDB is KILLED, which loses no commit, because it cannot be stopped cleanly: {why}");
        }
        self.kill(within / 4)
    }

    fn kill(&self, within: Duration) -> Result<(), String> {
        if !self.0.has(Mark::Promoted) {
            return Ok(());
        }
        if let Some(main) = self.0.server().main()? {
            match rustix::process::kill_process(main, Signal::KILL) {
                Ok(()) | Err(rustix::io::Errno::SRCH) => {}
                Err(error) => return Err(format!("cannot kill the server: {error}")),
            }
            // A full /run must not make the stop fail.
            let _ = self.0.write(Mark::Ending, "");
            let until = now() + EXIT_TIMEOUT.min(within / 2);
            poll::try_until(until, POLL_INTERVAL, || self.0.server().main().map(|found| found != Some(main)))?;
        }
        self.0.remove(Mark::Promoted)
    }

    fn cut_off(&self, _is_late: bool) {
        if self.0.has(Mark::Promoted) {
            self.0.server().signal(Signal::KILL);
        }
    }

    /// The state, from files under /run alone. The replica detects a server that hangs.
    fn status(&self) -> PartState {
        match self.0.server().main() {
            _ if !self.0.has(Mark::Promoted) => PartState::Stopped,
            Ok(None) => PartState::Stopped,
            Ok(Some(_)) if self.0.has(Mark::Writable) && !self.0.has(Mark::Ending) => PartState::Running,
            Ok(Some(_)) => PartState::Unclear("a promotion or a stop of the server has not finished".to_owned()),
            Err(why) => PartState::Unclear(why),
        }
    }

    fn exit_reason(&self) -> Option<String> {
        let has_died = self.0.has(Mark::Promoted) && self.0.server().main() == Ok(None);
        has_died.then(|| format!("the server has exited; last message: {}", self.0.last_errors()))
    }

    fn watch(&self, runs: bool) -> Watch {
        #[cfg(target_os = "linux")]
        let mut watch = hastmon_part::server::role_signal::RoleSignal::new(&self.0.directory).watch(runs);
        #[cfg(not(target_os = "linux"))]
        let mut watch = Watch::default();
        watch.triggers.extend(self.0.server().exit_trigger().filter(|_| runs));
        watch
    }
}
