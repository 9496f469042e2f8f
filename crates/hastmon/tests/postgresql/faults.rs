//! The faults. Each begins with all copies in sync, waits for the expected reaction, and repairs what it has broken.

use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::database::{Database, address};
use hastmon_harness::process;
use hastmon_harness::time::{assert_stays, now_ns, pause, wait_for};

/// The setting of one fault.
pub(crate) struct Scene<'a> {
    pub(crate) db: &'a Database,
    pub(crate) primary: &'static str,
    pub(crate) standby: &'static str,
    /// A random time for faults with two steps. It falls before or after the removal of a lost standby.
    pub(crate) delay: Duration,
}

pub(crate) type Fault = (&'static str, fn(&Scene<'_>));

pub(crate) const ALL: [Fault; 14] = [
    ("postmaster_killed", postmaster_killed),
    ("power_loss", power_loss),
    ("isolation", isolation),
    ("standby_cut_then_power_loss", standby_cut_then_power_loss),
    ("standby_lost", standby_lost),
    ("standby_restored", standby_restored),
    ("witness_reinstalled", witness_reinstalled),
    ("disk_full", disk_full),
    ("all_off_and_on", all_off_and_on),
    ("switchover", switchover),
    ("switchover_to_lagging", switchover_to_lagging),
    ("daemons_killed", daemons_killed),
    ("daemons_upgraded", daemons_upgraded),
    ("server_hangs", server_hangs),
];

/// Long enough for a takeover that must not happen.
const TAKEOVER_TIME: Duration = Duration::from_secs(6);
const POSTMASTER: &str = "disk/data/postmaster.pid";

impl Scene<'_> {
    #[track_caller]
    fn await_failover(&self) {
        self.db.await_write(|server| server != self.primary);
    }

    /// While the primary is off, the standby must not write, unless a third copy has brought it up to date.
    #[track_caller]
    fn assert_standby_waits(&self) {
        let (began, has_third) = (now_ns(), self.db.data_nodes().count() > 2);
        let has_written = || self.db.clients.latest().is_some_and(|ack| ack.sent_ns > began);
        assert_stays(TAKEOVER_TIME, "the outdated copy is not promoted", || has_third || !has_written());
    }

    /// Stops replication to the standby, while the daemons still hear each other.
    pub(crate) fn block_replication(&self) {
        let rule = format!("-w -I INPUT -s {} -p tcp --sport 5432 -j DROP", address(self.primary));
        assert_eq!(run(self.db.hosts.command(self.standby, "iptables").args(rule.split(' '))).code, 0);
    }
}

/// Undoes any fault that was left unfinished.
pub(crate) fn repair_all(db: &Database) {
    db.hosts.heal();
    for node in &db.nodes {
        db.shell(node, "rm -rf disk/filler disk/snapshot");
        process::signal_all(|| db.hosts.pids(node), Signal::CONT);
        if db.hosts.pids(node).is_empty() {
            db.start_daemon(node);
        }
    }
}

fn postmaster_killed(&Scene { db, primary, .. }: &Scene<'_>) {
    let postmaster = db.pid(primary, POSTMASTER);
    let all = process::tree(postmaster);
    process::signal(postmaster, Signal::KILL);
    wait_for("all backends are gone", || !all.iter().any(|pid| process::alive(*pid)));
}

pub(crate) fn power_loss(scene: &Scene<'_>) {
    scene.db.power_off(scene.primary);
    scene.await_failover();
    scene.db.power_on(scene.primary);
}

fn isolation(scene: &Scene<'_>) {
    let backends = process::tree(scene.db.pid(scene.primary, POSTMASTER));
    scene.db.hosts.isolate(scene.primary);
    scene.await_failover();
    wait_for("the isolated server is gone", || !backends.iter().any(|pid| process::alive(*pid)));
    pause(scene.delay);
    scene.db.hosts.heal();
}

/// Whether the standby may take over depends on the delay.
fn standby_cut_then_power_loss(&Scene { db, primary, standby, delay }: &Scene<'_>) {
    db.hosts.cut(primary, standby);
    pause(delay);
    db.power_off(primary);
    db.hosts.heal();
    pause(TAKEOVER_TIME);
    db.power_on(primary);
}

fn standby_lost(&Scene { db, standby, .. }: &Scene<'_>) {
    db.power_off(standby);
    db.await_write(|_| true);
    db.power_on(standby);
}

/// The standby returns with a snapshot of its data and its votes, in which it is still in sync.
fn standby_restored(scene: &Scene<'_>) {
    let Scene { db, primary, standby, .. } = *scene;
    process::signal_all(|| db.hosts.pids(standby), Signal::STOP);
    db.shell(standby, "mkdir disk/snapshot; cp -a disk/data state disk/snapshot");
    process::signal_all(|| db.hosts.pids(standby), Signal::CONT);
    db.await_write(|_| true);
    // The voters learn the acknowledged position with the next heartbeats.
    pause(Duration::from_secs(3));
    db.settle();
    db.power_off(primary);
    db.power_off(standby);
    // A snapshot of the disk keeps the identity of the control file, and thus the copy's ID.
    db.shell(
        standby,
        "cd disk; file=data/global/pg_control; cat snapshot/$file >$file; mv $file snapshot/$file
         rm -r data ../state; mv snapshot/data .; mv snapshot/state ..; rmdir snapshot",
    );
    db.power_on(standby);
    scene.assert_standby_waits();
    db.power_on(primary);
}

/// The only voter that knows of the standby's removal forgets it. With three data nodes, that is the third one.
fn witness_reinstalled(scene: &Scene<'_>) {
    let Scene { db, primary, standby, .. } = *scene;
    let third = db.nodes.iter().find(|node| ![primary, standby].contains(node)).unwrap();
    db.power_off(standby);
    db.await_write(|_| true);
    db.power_off(primary);
    db.power_off(third);
    db.shell(third, "rm -r state");
    db.power_on(third);
    db.power_on(standby);
    scene.assert_standby_waits();
    db.power_on(primary);
}

fn disk_full(&Scene { db, primary, .. }: &Scene<'_>) {
    let postmaster = db.pid(primary, POSTMASTER);
    wait_for("the server runs out of space for its WAL", || {
        db.shell(primary, "cat /dev/zero >>disk/filler || :");
        let sql = "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 4000000))";
        let _ = db.session(primary).and_then(|mut session| session.query(sql));
        !process::alive(postmaster)
    });
    db.await_write(|_| true);
    db.shell(primary, "rm disk/filler");
}

fn all_off_and_on(&Scene { db, standby, delay, .. }: &Scene<'_>) {
    db.nodes.iter().for_each(|node| db.power_off(node));
    for node in db.nodes.iter().cycle().skip_while(|node| **node != standby).take(db.nodes.len()) {
        db.power_on(node);
        pause(delay / 2);
    }
}

fn switchover(&Scene { db, primary, standby, .. }: &Scene<'_>) {
    let output = db.ctl(primary, &["switchover", "db", standby]);
    assert_eq!(output.code, 0, "{output:?}");
    db.await_write(|server| server == standby);
}

/// The switchover may be refused or may wait, but must lose nothing.
fn switchover_to_lagging(scene: &Scene<'_>) {
    scene.block_replication();
    pause(scene.delay);
    scene.db.ctl(scene.primary, &["switchover", "db", scene.standby]);
    scene.db.await_write(|_| true);
    scene.db.hosts.heal();
}

fn daemons_killed(scene: &Scene<'_>) {
    restart_daemons(scene.db, |_, daemon| process::signal(daemon, Signal::KILL));
}

fn daemons_upgraded(&Scene { db, .. }: &Scene<'_>) {
    let servers = || db.data_nodes().map(|node| db.pid(node, POSTMASTER)).collect::<Vec<_>>();
    let before = servers();
    db.install();
    restart_daemons(db, |node, _| assert_eq!(db.ctl(node, &["leave"]).code, 0));
    assert_eq!(servers(), before, "a server was restarted");
}

fn restart_daemons(db: &Database, end: impl Fn(&str, i32)) {
    for node in &db.nodes {
        let daemon = db.pid(node, "run/pid");
        end(node, daemon);
        wait_for("the daemon is gone", || !process::alive(daemon));
        db.start_daemon(node);
        db.settle();
    }
}

fn server_hangs(&Scene { db, primary, .. }: &Scene<'_>) {
    let postmaster = db.pid(primary, POSTMASTER);
    process::signal_all(|| process::tree(postmaster), Signal::STOP);
    wait_for("the server is killed", || !process::alive(postmaster));
}
