//! Connects the `redis` line to the rest of hastmon.

use hastmon_part::Part;
use hastmon_part::process::Launcher;
use hastmon_part::store::disk::DiskWatch;
use hastmon_part::store::plugin::{Advice, Contents, Plugin, SHUTDOWN_TIME, Supervision, Survey, await_shutdown};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::Replica;
use rustix::process::Signal;

use super::instance::Instance;
use super::storage::Storage;
use super::{Redis, RedisLine, RedisReplica};

/// A `redis` line.
pub struct RedisPlugin<'a> {
    /// The server's configuration file.
    /// The path in the line.
    pub path: &'a str,
    /// The options of the line.
    pub options: &'a [(String, String)],
}

impl RedisPlugin<'_> {
    fn line(&self) -> Result<RedisLine, String> {
        RedisLine::new(self.path.to_owned(), self.options.to_vec())
    }
}

impl Plugin for RedisPlugin<'_> {
    fn hooks(&self, resource: &str, node: &str, launcher: Launcher) -> Result<Box<dyn Part>, String> {
        Ok(Box::new(Redis::new(self.line()?, resource, node, launcher)))
    }

    fn replica(&self, setup: ReplicaSetup, _: DiskWatch) -> Result<Box<dyn Replica>, String> {
        Ok(Box::new(RedisReplica::new(self.line()?, setup)))
    }

    fn supervision(&self) -> Supervision {
        Supervision { covers_stuck_steps: false, ends_with_host: false }
    }

    /// The plan of the reload warns of the change.
    fn move_fault(&self, _: &str) -> Option<String> {
        None
    }

    fn server_programs(&self) -> &'static [&'static str] {
        &["redis-server", "valkey-server"]
    }

    fn shut_down(&self, resource: &str, node: &str, launcher: Launcher) -> Result<(), String> {
        let instance = Instance::new(self.line()?, resource, node, launcher);
        if instance.server.main()?.is_some() {
            // This server may be the last one, and may keep its data only in memory.
            let saved = instance.connect(SHUTDOWN_TIME).and_then(|mut client| client.call_while_stale(&["SAVE"]));
            saved.map_err(|why| format!("it cannot save its data: {why}"))?;
            instance.server.signal(Signal::TERM);
        }
        await_shutdown(|| instance.server.is_gone())
    }

    fn advice(&self) -> Advice {
        let preparation = "On each data node, stop and disable the server's unit, and set bind and requirepass";
        Advice { is_storage: false, preparation, needs_init: false }
    }

    fn survey(&self, daemon_runs: bool) -> Result<Survey, String> {
        // `check` reports a configuration that cannot be read.
        let Ok((settings, account)) = self.line().and_then(|line| line.load()) else {
            return Ok(Survey { port: None, obstacle: None, contents: None });
        };
        let obstacle = settings.why_unreachable().map(|why| format!("{why} in {}", self.path));
        let storage = Storage::new(&settings, account);
        let database = if daemon_runs { None } else { storage.unshared_keys() };
        let contents = database.map(|_| Contents {
            database,
            use_sign: Some("it has keys".to_owned()),
            is_replaced_if_unused: true,
            place: Some(storage.snapshot.display().to_string()),
            ..Contents::default()
        });
        Ok(Survey { port: Some(settings.port()), obstacle, contents })
    }
}
