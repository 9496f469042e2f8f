//! Upgrades a cluster of a release node by node, and checks the contract after each node and after a power loss.
//! PostgreSQL with a witness and Redis have such tests, with more checks, in their own test programs.

use hastmon_harness::cluster::install_programs;
use hastmon_harness::cluster::site::WITNESS;
use hastmon_harness::released::{program_of, test_releases};
use hastmon_harness::time::wait_for;
use hastmon_harness::{process, programs};

use crate::checks::Contract;
use crate::kinds::{self, Kind};
use crate::{TWO_HOSTS, WITH_WITNESS, steps};

test_releases!(mariadb: release_0014a6ba, release_63f291f3);
fn mariadb(release: &str) {
    upgrade(release, &kinds::MARIADB, WITH_WITNESS, "mariadbd");
}

test_releases!(directory_with_sqlite: release_0014a6ba, release_63f291f3);
fn directory_with_sqlite(release: &str) {
    upgrade(release, &kinds::DIRECTORY, WITH_WITNESS, "/var/lib/wiki.py");
}

test_releases!(compose: release_0014a6ba, release_63f291f3);
fn compose(release: &str) {
    upgrade(release, &kinds::COMPOSE, WITH_WITNESS, "/var/lib/stack.py");
}

test_releases!(postgresql_on_two_hosts: release_0014a6ba, release_63f291f3);
fn postgresql_on_two_hosts(release: &str) {
    upgrade(release, &kinds::POSTGRESQL, TWO_HOSTS, "bin/postgres");
}

/// `server` is a part of the title of the service's main process.
fn upgrade(release: &str, kind: &'static Kind, members: &'static [&'static str], server: &str) {
    let old = program_of(release, "hastmon");
    let Some(contract) = Contract::start(kind, members, old.parent().unwrap()) else { return };
    let (cluster, (primary, standby)) = (&contract.cluster, contract.roles());
    // The check of MariaDB's next start runs the same program with --help.
    let servers = || primary.titled(|title| title.contains(server) && !title.contains(" --help"));
    let before = servers();
    assert!(!before.is_empty());
    let witness = cluster.site.members().filter(|member| member.name == WITNESS);
    for member in witness.chain([standby, primary]) {
        steps::take(&contract, &format!("upgrade {}", member.name), |_, _, _| {
            let daemon = cluster.daemon(member.name).unwrap();
            install_programs(member, &programs::directory());
            assert_eq!(cluster.ctl(member.name, &["leave"]).code, 0);
            wait_for("init has started the new daemon", || {
                !process::alive(daemon) && cluster.ctl(member.name, &["status"]).code == 0
            });
        });
    }
    assert_eq!(servers(), before, "the service was interrupted");
    steps::take(&contract, "cut the power", steps::cut_the_power);
}
