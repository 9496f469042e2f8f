//! Database servers judge `databases=allow`. Together with a disk image, they also judge the reading of only the
//! written blocks. databases.py runs each under load, with frequent checkpoints.
//!
//! `HASTMON_TEST_DATABASES` is a directory with the conda environments `mysql` and `mongodb`, which the extended step
//! `databases` installs. `HASTMON_DATABASE_SAMPLES` sets the number of samples, and `HASTMON_TEST_SEED` the faults.
//! `HASTMON_DATABASE_MB` sets the size of the data in the extended tests. Above [`MAX_MEGABYTES_IN_MEMORY`], they need
//! four times that room in the temporary directory, and leave out the sick disks and the query of lost commits.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::cluster::machine::{MAX_MEGABYTES_IN_MEMORY, Machine, shell};
use hastmon_harness::cluster::redis::resource::{NAME, helper, order, start, start_all};
use hastmon_harness::cluster::settings::variable;
use hastmon_harness::cluster::sickness::{SickDisk, Sickness};
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{extend_timeout, pause, timeout, wait_for, wait_some};

use super::slow::{KINDS, is_installing};
use super::{FIRST, SCRIPT, SECOND, Stores, Verdict};

/// A power loss follows this many samples.
const SAMPLES_OF_A_ROUND: usize = 6;
/// A short lag limit makes hastmon suspend a restless server soon, so that this way to a moment is tested too.
const OPTIONS: &str = "databases=allow max_lag=30s";
/// The server takes some dozen steps in this time, and makes a checkpoint.
const SICK_TIME: Duration = Duration::from_secs(4);
/// The default size in the extended tests. Only the written blocks of a file are read from 8 MB on.
const MEGABYTES: u32 = 60;
/// Each wait gets this much more time, in which the data can be copied and checked at 20 MB/s.
const TIME_PER_MEGABYTE: Duration = Duration::from_millis(50);
/// The only store that is no database.
const IMAGE: &str = "qcow2";

struct Server {
    stores: Stores,
    name: &'static str,
    /// The words that run the script.
    script: String,
    /// The size of the large table or the image; 0 if there is none.
    megabytes: u32,
}

impl Server {
    fn create(names: &'static [&'static str]) -> Option<Self> {
        Self::create_sized(names, 0)
    }

    fn create_sized(names: &'static [&'static str], megabytes: u32) -> Option<Self> {
        extend_timeout(TIME_PER_MEGABYTE * megabytes);
        let (name, env) = (names[0], format!("/usr/bin/env MEGABYTES={megabytes}"));
        let python = if matches!(name, "mysql" | "mongodb") {
            let top: PathBuf = variable("HASTMON_TEST_DATABASES").expect("run: tests/run --long databases");
            let (programs, python) = (top.join(name).join("bin"), top.join("mongodb/bin/python3"));
            format!("{env} PATH={}:/usr/sbin:/usr/bin {}", programs.display(), python.display())
        } else {
            let programs = hastmon_harness::cluster::machine::postgresql_bin();
            format!("{env} PATH={}:/usr/sbin:/usr/bin python3", programs.display())
        };
        let stores = Stores::create_with(names, &python, include_str!("databases.py"), OPTIONS, megabytes)?;
        let used = stores.cluster.site.machine("a").shell(&format!("du -sm {FIRST} | cut -f 1"));
        assert!(used.trim().parse::<u32>().unwrap() >= megabytes, "the server has stored its data in only {used} MB");
        start_all(&stores.cluster);
        Some(Self { stores, name, script: format!("{python} {SCRIPT}"), megabytes })
    }

    /// Runs the script on a host, and returns its output.
    #[track_caller]
    fn run(&self, node: &Machine, verb: &str, more: &[&str]) -> String {
        let words: Vec<&str> = self.script.split(' ').chain([verb, self.name]).chain(more.iter().copied()).collect();
        let output = node.output_within(&words, timeout() * 3);
        assert_eq!(output.code, 0, "{output:?}");
        output.stdout
    }

    /// Starts a server on a copy of the standby's next moment, and checks it.
    #[track_caller]
    fn sample(&self, primary: &Machine, standby: &Machine) -> Verdict {
        let (arrived, helper) = (self.stores.await_steps(primary, standby), helper(&self.stores.cluster, standby.name));
        wait_for("the standby is suspended between two installations", || {
            process::freeze(helper);
            let is_between = !is_installing(standby);
            if is_between {
                standby.shell(&format!(
                    "mkdir /var/lib/sample; cd /var/lib/sample
                     cp -a {FIRST}/db sample; cp {SECOND}/{}.tally tally",
                    self.name
                ));
            }
            process::signal(helper, Signal::CONT);
            is_between
        });
        let verdict = Verdict(serde_json::from_str(&self.run(standby, "sample", &[])).unwrap());
        self.stores.assert_one_moment(&verdict, &arrived);
        standby.shell("rm -r /var/lib/sample");
        if self.megabytes > 0 {
            self.await_hints(standby);
        }
        verdict
    }

    /// Waits until the standby's line says that only the written blocks are read. Other news can hide that for a while.
    #[track_caller]
    fn await_hints(&self, standby: &Machine) {
        wait_for("only the written blocks are read", || {
            let status = self.stores.cluster.ctl(standby.name, &["status"]).stdout;
            assert!(!status.contains("is read whole") && !status.contains("once failed to report"), "{status}");
            status.contains("only the written blocks are read")
        });
    }

    /// Stops the service, and compares the files of both hosts byte by byte. MongoDB's spilldb is temporary, and is not
    /// copied.
    #[track_caller]
    fn assert_equal_copies(&self) {
        let (primary, standby) = self.stores.roles();
        self.stores.await_steps(primary, standby);
        self.await_hints(standby);
        order(&self.stores.cluster, primary.name, &["stop"]);
        wait_for("the standby has installed all changes", || !is_installing(standby));
        for directory in [FIRST, SECOND] {
            let [ours, theirs] = [primary, standby].map(|node| node.path(directory));
            shell(&format!("diff -rq --no-dereference -x spilldb {} {} >&2", ours.display(), theirs.display()));
        }
    }

    fn delete_set_aside(node: &Machine) {
        node.shell(&format!("rm -rf /var/lib/hastmon/files-{NAME}/trees/*/set-aside*/*"));
    }

    /// The data directories that a host has set aside.
    fn set_aside(node: &Machine) -> usize {
        let top = format!("/var/lib/hastmon/files-{NAME}/trees");
        node.shell(&format!("ls -d {top}/*/set-aside-databases/*/2* 2>/dev/null || true")).lines().count()
    }

    /// Makes the standby miss some commits, and cuts the primary's power. Returns the primary's number of commits, and the
    /// standby's verdict.
    fn lose_commits(&self, old: &Machine, new: &Machine) -> (u64, Verdict) {
        let stores = &self.stores;
        let helper = helper(&stores.cluster, new.name);
        process::freeze(helper);
        let sent = stores.tallies(old)[0];
        let committed =
            wait_some("the primary has further commits", || Some(stores.tallies(old)[0]).filter(|now| *now > sent + 3));
        let verdict = stores.verdict_after(new, || {
            old.power_off();
            process::signal(helper, Signal::CONT);
        });
        (committed, verdict)
    }

    /// Loses some commits in a failover, and follows the advice to query them on the old primary.
    fn query_lost_commits(&self) {
        let (stores, cluster) = (&self.stores, &self.stores.cluster);
        let (old, new) = stores.roles();
        let arrived = stores.await_steps(old, new);
        // The standby has set aside all that it had of its own once it has installed a moment.
        [old, new].into_iter().for_each(Self::delete_set_aside);
        let view = cluster.ctl(new.name, &["cluster"]).stdout;
        assert!(view.contains(" (files "), "{view}");
        let (committed, verdict) = self.lose_commits(old, new);
        stores.assert_one_moment(&verdict, &arrived);
        start(cluster, old.name);
        let says = |text: &str| cluster.ctl(new.name, &["cluster"]).stdout.contains(text);
        wait_for("the database is reported", || says("a database was set aside"));
        stores.roles();
        let advice = order(cluster, old.name, &["replica", "recover", "--yes"]);
        let found: u64 = self.run(old, "query", &[&advice]).trim().parse().unwrap();
        assert!(
            found >= committed && verdict.0[self.name]["steps"].as_u64().unwrap() < committed,
            "{found}, {committed}"
        );
        wait_for("the warning has ended", || !says("a database was set aside"));
    }

    /// Waits until `cluster` has this text, and requires that `check` fails with it.
    #[track_caller]
    fn await_refusal(&self, primary: &Machine, text: &str) {
        let cluster = &self.stores.cluster;
        wait_for(text, || cluster.ctl(primary.name, &["cluster"]).stdout.contains(text));
        let said = cluster.ctl(primary.name, &["check"]);
        assert!(said.code != 0 && format!("{said:?}").contains(text), "{said:?}");
    }

    /// Fills a disk or makes it lose writes, first on the standby and then on the primary. A power loss of that host
    /// follows, so that only its disk counts.
    fn survive_sick_disks(&self, loses_writes: bool) {
        let (stores, cluster) = (&self.stores, &self.stores.cluster);
        let strike = |node: &Machine| {
            let pool = loses_writes.then(|| node.lose_writes());
            let filler = (!loses_writes).then(|| SickDisk::begin(&node.path("/var/lib"), Sickness::Full));
            pause(SICK_TIME);
            drop((pool, filler));
            node.power_off();
        };
        let (old, new) = stores.roles();
        stores.await_steps(old, new);
        strike(new);
        start(cluster, new.name);
        stores.roles();
        self.sample(old, new);
        let arrived = stores.await_steps(old, new);
        let verdict = stores.verdict_after(new, || strike(old));
        stores.assert_one_moment(&verdict, &arrived);
        // The server on the sick disk may have failed.
        fs::write(cluster.site.logs().join(old.name).join("writer-errors"), "").unwrap();
        start(cluster, old.name);
        stores.roles();
        self.sample(new, old);
    }

    fn judge(&self) {
        let (stores, seed) = (&self.stores, variable("HASTMON_TEST_SEED").unwrap_or(1));
        let (mut random, samples) = (Random::new(seed), variable("HASTMON_DATABASE_SAMPLES").unwrap_or(54_usize));
        let is_in_memory = self.megabytes <= MAX_MEGABYTES_IN_MEMORY;
        // The last kind cuts the power of both hosts in turn. It comes first, so that even the shortest run has both.
        let kinds = KINDS.into_iter().rev().cycle();
        for (round, (kind, fault)) in kinds.take(samples.div_ceil(SAMPLES_OF_A_ROUND)).enumerate() {
            let (primary, standby) = stores.roles();
            stores.await_steps(primary, standby);
            if !is_in_memory {
                Self::delete_set_aside(standby);
            }
            let slow_writes = (round % 4 < 2).then(|| SlowWrites::begin(primary));
            for _ in 0..SAMPLES_OF_A_ROUND.min(samples - round * SAMPLES_OF_A_ROUND) {
                println!("sample on {}: {}", standby.name, self.sample(primary, standby).0);
            }
            let arrived = stores.await_steps(primary, standby);
            stores.await_steps(primary, standby);
            pause(random.ms(0, 2000));
            let verdict = stores.verdict_after(standby, || fault(stores, primary, standby, &mut random));
            println!("seed {seed}, slow writes: {}, {kind}: {}", slow_writes.is_some(), verdict.0);
            stores.assert_one_moment(&verdict, &arrived);
            drop(slow_writes);
            start(&stores.cluster, primary.name);
            assert!(Self::set_aside(standby) <= 4);
        }
        if is_in_memory {
            [false, true].into_iter().for_each(|loses_writes| self.survive_sick_disks(loses_writes));
        }
        if is_in_memory && self.name != IMAGE {
            self.query_lost_commits();
        }
        let (primary, standby) = stores.roles();
        stores.await_steps(primary, standby);
        self.await_hints(standby);
        stores.switch_over();
        stores.assert_no_writer_has_failed();
        self.assert_equal_copies();
    }
}

/// Makes the direct writes of a host's server wait in a queue, while hastmon reads at full speed.
struct SlowWrites(PathBuf);

impl SlowWrites {
    const PER_SECOND: u32 = 150;

    fn begin(node: &Machine) -> Self {
        let device = node.shell("mountpoint -d /var/lib");
        let (device, limit, name) = (device.trim(), Self::PER_SECOND, format!("hastmon-slow-{}", std::process::id()));
        let (group, file, text) = if fs::exists("/sys/fs/cgroup/blkio").unwrap() {
            (format!("/sys/fs/cgroup/blkio/{name}"), "blkio.throttle.write_iops_device", format!("{device} {limit}"))
        } else {
            fs::write("/sys/fs/cgroup/cgroup.subtree_control", "+io").unwrap();
            (format!("/sys/fs/cgroup/{name}"), "io.max", format!("{device} wiops={limit}"))
        };
        let slow = Self(group.into());
        fs::create_dir(&slow.0).unwrap();
        fs::write(slow.0.join(file), text).unwrap();
        let servers = node
            .titled(|title| ["mysqld ", "mongod ", "postgres", "qemu-io "].iter().any(|name| title.starts_with(name)));
        assert!(!servers.is_empty(), "{} has no server", node.name);
        // A backend can end meanwhile.
        servers.iter().for_each(|(_, pid)| _ = fs::write(slow.0.join("cgroup.procs"), pid.to_string()));
        slow
    }
}

impl Drop for SlowWrites {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn setup_states_the_losses_and_writes_the_option_only_with_consent() {
    let top = tempfile::tempdir().unwrap();
    let tree = top.path().join("app");
    fs::create_dir_all(tree.join("db")).unwrap();
    fs::write(tree.join("db/WiredTiger.wt"), "").unwrap();
    for consent in [None, Some("--yes")] {
        let file = top.path().join(consent.unwrap_or("none")).join("hastmon.conf");
        let mut setup = std::process::Command::new(hastmon_harness::programs::hastmonctl());
        setup
            .args(["--node", "a", "-c"])
            .arg(&file)
            .args(["setup", "--process", "/bin/sleep 9", "--directory"])
            .arg(&tree);
        let ran =
            setup.args(consent).args(["a=127.0.0.1", "b=127.0.0.2", "--witness", "w=127.0.0.3"]).output().unwrap();
        let (said, text) = (String::from_utf8_lossy(&ran.stderr), fs::read_to_string(&file).unwrap());
        assert!(
            said.contains("is a data directory of MongoDB") && said.contains("loses the commits of the last"),
            "{ran:?}"
        );
        assert_eq!(text.contains("databases=allow"), consent.is_some(), "{text}");
        assert_eq!(String::from_utf8_lossy(&ran.stdout).contains("add databases=allow"), consent.is_none(), "{ran:?}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn postgresql_survives_full_disks_and_write_errors_on_either_host() {
        let Some(server) = Server::create(&["postgresql"]) else { return };
        [false, true].into_iter().for_each(|loses_writes| server.survive_sick_disks(loses_writes));
    }

    #[test]
    fn postgresql_with_an_archive_or_a_replica_is_refused_and_keeps_running() {
        let Some(server) = Server::create(&["postgresql"]) else { return };
        let (stores, cluster) = (&server.stores, &server.stores.cluster);
        let (primary, standby) = stores.roles();
        stores.await_steps(primary, standby);
        let bin = hastmon_harness::cluster::machine::postgresql_bin();
        let client = |program: &str| format!("{}/{program} -h /run/db -U postgres", bin.display());
        let receiver = format!("mkdir /run/wal; exec {} -n -D /run/wal", client("pg_receivewal"));
        let receiver = primary.begin(&["sh", "-c", &receiver]);
        server.await_refusal(primary, "has a replica or a replication slot");
        receiver.signal(Signal::INT);
        wait_for("the warning has ended", || !cluster.ctl(primary.name, &["cluster"]).stdout.contains("has a replica"));
        primary.shell(&format!("{} -c 'ALTER SYSTEM SET archive_mode = on'", client("psql")));
        stores.switch_over();
        server.await_refusal(standby, "archives its WAL");
        stores.await_steps(standby, primary);
    }

    #[test]
    fn mariadb_with_a_replica_is_refused_but_not_for_its_binary_log_alone() {
        let Some(server) = Server::create(&["mariadb"]) else { return };
        let (stores, cluster) = (&server.stores, &server.stores.cluster);
        let (primary, standby) = stores.roles();
        stores.await_steps(primary, standby);
        let said = cluster.ctl(primary.name, &["check"]);
        assert!(!format!("{said:?}").contains("binary log"), "{said:?}");
        let reader = "exec mariadb-binlog --no-defaults -uroot -S /run/db/socket -R --stop-never log.000001 >/dev/null";
        let _reader = primary.begin(&["sh", "-c", reader]);
        server.await_refusal(primary, "sends its binary log to a replica");
        stores.await_steps(primary, standby);
    }

    #[test]
    fn old_primary_keeps_a_database_that_can_be_queried_and_put_back() {
        let Some(server) = Server::create(&["postgresql"]) else { return };
        let (stores, cluster) = (&server.stores, &server.stores.cluster);
        server.query_lost_commits();
        let (old, new) = stores.roles();
        stores.await_steps(old, new);
        server.lose_commits(old, new);
        start(cluster, old.name);
        wait_for("the database is set aside", || Server::set_aside(old) == 1);
        stores.switch_over();
        stores.roles();
        // These are the steps of "Going back to the old database" in the manual.
        order(cluster, old.name, &["stop"]);
        let later = stores.tallies(old)[0];
        old.shell(&format!(
            "find {FIRST}/db -mindepth 1 -delete; cp -aT /var/lib/hastmon/files-{NAME}/trees/*/set-aside-databases/*/2* {FIRST}/db"
        ));
        let Verdict(verdict) = stores.verdict_after(old, || _ = order(cluster, old.name, &["start"]));
        assert!(verdict["postgresql"]["steps"].as_u64().unwrap() < later, "{verdict}");
        wait_for("the standby keeps the newer database", || Server::set_aside(new) == 1);
        stores.roles();
        server.sample(old, new);
    }
}

mod extended {
    use super::{IMAGE, MEGABYTES, Server, variable};

    fn judge(names: &'static [&'static str]) {
        Server::create_sized(names, variable("HASTMON_DATABASE_MB").unwrap_or(MEGABYTES))
            .iter()
            .for_each(Server::judge);
    }

    #[test]
    #[ignore = "takes minutes"]
    fn postgresql_accepts_every_copy() {
        judge(&["postgresql"]);
    }

    #[test]
    #[ignore = "takes minutes"]
    fn mariadb_accepts_every_copy() {
        judge(&["mariadb"]);
    }

    #[test]
    #[ignore = "takes minutes, and needs conda-forge"]
    fn mysql_accepts_every_copy() {
        judge(&["mysql"]);
    }

    #[test]
    #[ignore = "takes minutes, and needs conda-forge"]
    fn mongodb_accepts_every_copy() {
        judge(&["mongodb"]);
    }

    #[test]
    #[ignore = "takes minutes, and needs qemu-utils"]
    fn qemu_accepts_every_copy() {
        judge(&[IMAGE]);
    }
}
