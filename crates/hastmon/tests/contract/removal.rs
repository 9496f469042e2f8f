//! The steps of the package's removal leave no server on a standby.

use hastmon_harness::time::wait_for;
use hastmon_harness::{process, programs};
use rustix::process::Signal;

use crate::TWO_HOSTS;
use crate::checks::Contract;
use crate::kinds::{self, Kind};

/// `server` is a part of the title of the server's main process.
fn remove(kind: &'static Kind, server: &str) {
    let Some(contract) = Contract::start(kind, TWO_HOSTS, &programs::directory()) else { return };
    let (cluster, (primary, standby)) = (&contract.cluster, contract.roles());
    assert_eq!(cluster.ctl(primary.name, &["stop-standbys"]).code, 1, "its daemon runs");
    let servers = || standby.titled(|title| title.contains(server) && !title.contains(" --help"));
    let daemon = cluster.daemon(standby.name).unwrap();
    standby.disable_restarts();
    process::signal(daemon, Signal::TERM);
    wait_for("the daemon has exited", || !process::alive(daemon));
    assert!(!servers().is_empty());
    let output = cluster.ctl(standby.name, &["stop-standbys"]);
    assert_eq!(output.code, 0, "{output:?}");
    wait_for("the server is gone", || servers().is_empty());
}

mod slow {
    use super::*;

    #[test]
    fn postgresql() {
        remove(&kinds::POSTGRESQL, "bin/postgres");
    }

    #[test]
    fn mariadb() {
        remove(&kinds::MARIADB, "mariadbd");
    }

    #[test]
    fn redis() {
        remove(&kinds::REDIS, "redis-server");
    }
}
