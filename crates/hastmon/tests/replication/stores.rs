//! Real programs judge the promise of `directory`: a standby holds what a power loss of the primary at one moment could
//! have left. stores.py has the programs. Their data is in two directories on two disks.
//!
//! `HASTMON_STORES_ROUNDS` sets the number of rounds with power losses, and `HASTMON_TEST_SEED` their choices.

use std::fs;

use serde_json::Value;

use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::machine::{DatabaseDisk, Machine};
use hastmon_harness::cluster::redis::resource::{self, order, other, wait_in_sync};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::time::{timeout, wait_for, wait_some};

use crate::PAIR;

mod databases;
mod slow;

pub(crate) const FIRST: &str = "/var/lib/first";
/// This directory is on the disk for a database, so a sync of the first one does not save it.
const SECOND: &str = "/var/lib/postgresql/second";
const SCRIPT: &str = "/var/lib/stores.py";
/// The lease must outlast the replacement of a daemon on a busy machine.
const LEASE: &str = "lease 6\nkill_timeout 2";

/// A cluster whose service runs some of the programs of stores.py.
pub(crate) struct Stores {
    pub(crate) cluster: Cluster,
    names: &'static [&'static str],
}

/// The state of the stores when a host has opened them. It lists each store by its name.
pub(crate) struct Verdict(Value);

impl Stores {
    /// Creates the data on a. Starts no daemon.
    pub(crate) fn create(names: &'static [&'static str]) -> Option<Self> {
        Self::create_with(names, "/usr/bin/python3", include_str!("stores.py"), "", 0)
    }

    /// The same for another script, which these words run, with `options` for the first directory, and with
    /// further room for its data.
    fn create_with(
        names: &'static [&'static str],
        python: &str,
        script: &str,
        options: &str,
        data_megabytes: u32,
    ) -> Option<Self> {
        let database_disk = Some(DatabaseDisk::Small);
        let cluster = Cluster::create(&Settings { database_disk, data_megabytes, ..resource::hosts(PAIR) })?;
        for node in cluster.site.nodes() {
            node.save(SCRIPT, script);
            node.shell(&format!("mkdir {FIRST} {SECOND}"));
        }
        let command = |verb| format!("{python} {SCRIPT} {verb} {}", names.join(" "));
        let created = cluster.site.machine("a").run(&["sh", "-c", &command("create")], timeout() * 3);
        assert_eq!(created.0, Some(0), "{}", created.1);
        cluster.site.nodes().for_each(Machine::sync);
        let service = command("serve");
        resource::configure(
            &cluster,
            &format!("directory {FIRST} {options}\ndirectory {SECOND}\nprocess {service}\n{LEASE}"),
        );
        Some(Self { cluster, names })
    }

    /// Waits until both copies are in sync. Returns the primary and the standby.
    #[track_caller]
    pub(crate) fn roles(&self) -> (&Machine, &Machine) {
        let (site, primary) = (&self.cluster.site, wait_in_sync(&self.cluster));
        (site.machine(primary), site.machine(other(&self.cluster, primary)))
    }

    /// A file in a host's /var/log, even while the host is off.
    fn log(&self, node: &Machine, name: &str) -> String {
        fs::read_to_string(self.cluster.site.logs().join(node.name).join(name)).unwrap_or_default()
    }

    /// The steps of each store, by the tallies on a host.
    fn tallies(&self, node: &Machine) -> Vec<u64> {
        let size = |directory, name| fs::metadata(node.path(directory).join(format!("{name}.tally"))).ok();
        let tally = |name| size(FIRST, name).or_else(|| size(SECOND, name)).map_or(0, |found| found.len());
        self.names.iter().map(tally).collect()
    }

    /// Waits until the standby has a further step of each store. Returns the steps that it then has at least.
    #[track_caller]
    pub(crate) fn await_steps(&self, primary: &Machine, standby: &Machine) -> Vec<u64> {
        let before = self.tallies(primary);
        wait_for(&format!("{} has more steps than {before:?}", standby.name), || {
            self.assert_no_writer_has_failed();
            self.tallies(standby).iter().zip(&before).all(|(now, before)| now > before)
        });
        before
    }

    #[track_caller]
    pub(crate) fn assert_no_writer_has_failed(&self) {
        for node in self.cluster.site.nodes() {
            assert_eq!(self.log(node, "writer-errors"), "", "on {}", node.name);
        }
    }

    /// Returns the verdict of the service's next start on a host, which `cause` leads to.
    #[track_caller]
    pub(crate) fn verdict_after(&self, node: &Machine, cause: impl FnOnce()) -> Verdict {
        let earlier = self.log(node, "verdicts").len();
        cause();
        wait_some(&format!("the programs on {} have checked their data", node.name), || {
            let log = self.log(node, "verdicts");
            Some(Verdict(serde_json::from_str(log[earlier..].split_once('\n')?.0).unwrap()))
        })
    }

    /// Each program must have found its data sound, with at least these steps.
    #[track_caller]
    fn assert_sound(&self, Verdict(verdict): &Verdict, least: &[u64]) {
        for (name, least) in self.names.iter().zip(least) {
            let Some(steps) = verdict[name]["steps"].as_u64() else { panic!("{name} is damaged: {verdict:#}") };
            assert!(steps >= *least, "{name} lacks some of the {least} steps that had arrived: {verdict:#}");
        }
    }

    /// All data must also be of one moment.
    #[track_caller]
    pub(crate) fn assert_one_moment(&self, verdict: &Verdict, least: &[u64]) {
        self.assert_sound(verdict, least);
        let Verdict(verdict) = verdict;
        for name in self.names {
            let [steps, tally] = ["steps", "tally"].map(|key| verdict[name][key].as_u64().unwrap());
            assert!(steps == tally || steps == tally + 1, "{name} and its tally are of two moments: {verdict:#}");
        }
    }

    /// Moves the service to the standby, which must then have every step.
    #[track_caller]
    pub(crate) fn switch_over(&self) {
        let (primary, standby) = self.roles();
        let taken = self.tallies(primary);
        let verdict = self.verdict_after(standby, || _ = order(&self.cluster, primary.name, &["switchover"]));
        self.assert_one_moment(&verdict, &taken);
    }
}

/// A file of 20 MB in the first directory, which is changed in place.
const LARGE: &str = "/var/lib/first/large";

pub(crate) fn create_large_file(node: &Machine) {
    node.shell(&format!("head -c 20M /dev/urandom >{LARGE}; sync {LARGE}"));
}

/// Changes a part of the large file, and waits until the standby has the same file.
#[track_caller]
pub(crate) fn change_large_file(primary: &Machine, standby: &Machine) {
    primary.shell(&format!("dd if=/dev/urandom of={LARGE} bs=10k seek=1000 count=1 conv=notrunc,fsync"));
    let expected = fs::read(primary.path(LARGE)).unwrap();
    let has_it = || fs::read(standby.path(LARGE)).is_ok_and(|found| found == expected);
    wait_for(&format!("{} has the large file", standby.name), has_it);
}
