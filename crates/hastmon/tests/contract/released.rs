//! Upgrades a cluster of a release node by node, and checks the contract after each node and after a power loss.
//! PostgreSQL with a witness and Redis have such tests, with more checks, in their own test programs.

use hastmon_harness::cluster::install_programs;
use hastmon_harness::cluster::site::WITNESS;
use hastmon_harness::released::{latest, program_of};
use hastmon_harness::time::wait_for;
use hastmon_harness::{process, programs};

use crate::checks::Contract;
use crate::kinds::{self, Kind};
use crate::{TWO_HOSTS, WITH_WITNESS, steps};

/// `server` is a part of the title of the service's main process.
fn upgrade(kind: &'static Kind, members: &'static [&'static str], server: &str) {
    let Some(release) = latest() else { return };
    let old = program_of(release, "hastmon");
    let Some(contract) = Contract::start(kind, members, old.parent().unwrap()) else { return };
    let (cluster, (primary, standby)) = (&contract.cluster, contract.roles());
    // The check of MariaDB's next start runs the same program with --help.
    let servers = || {
        let mut all = primary.titled(|title| title.contains(server) && !title.contains(" --help"));
        // A new session has the title of its server for a moment. One that has ended since is left out too.
        let children: Vec<i32> = all.iter().flat_map(|(_, pid)| process::children(*pid)).collect();
        all.retain(|(_, pid)| !children.contains(pid) && process::alive(*pid));
        all
    };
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

mod slow {
    use super::*;

    #[test]
    fn mariadb() {
        upgrade(&kinds::MARIADB, WITH_WITNESS, "mariadbd");
    }

    #[test]
    fn directory_with_sqlite() {
        upgrade(&kinds::DIRECTORY, WITH_WITNESS, "/var/lib/wiki.py");
    }

    #[test]
    fn compose() {
        upgrade(&kinds::COMPOSE, WITH_WITNESS, "/var/lib/stack.py");
    }

    #[test]
    fn postgresql_on_two_hosts() {
        upgrade(&kinds::POSTGRESQL, TWO_HOSTS, "bin/postgres");
    }
}
