//! Loses the command, the daemon or the host after each step of `hastmonctl postgresql`, under writing clients.

use std::time::Duration;

use rustix::process::Signal;

use crate::tasks::{RECORD, apply, back_up, backup, create, prepare_for_upgrade, task};
use hastmon_harness::cluster::machine::{DATABASE_HOME, Job};
use hastmon_harness::cluster::postgresql::TWO_COPIES;
use hastmon_harness::cluster::settings::Limits;
use hastmon_harness::cluster::{CONFIG, Cluster, DATA};
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_for, wait_some};
use hastmon_harness::waiting::now;

/// Makes each durable step last long enough to be seen.
const SLOWED: &str = "strace -D -f -qq -b execve -o /dev/null -e trace=fsync -e inject=fsync:delay_exit=80ms";
/// Longer than a lease, so that a node which was going to take over has done so.
const ABSENCE: Duration = Duration::from_secs(4);
/// Longer than a heartbeat, and than a command needs for its first request.
const REPLY_DELAY: Duration = Duration::from_secs(2);
const DETACH_DATABASE: [&str; 4] = ["postgresql", "--yes", "detach", "db"];

/// The words of a command line of hastmonctl, after those of a `wrapper`.
fn command<'a>(wrapper: &'a str, arguments: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    wrapper.split_whitespace().chain(["hastmonctl", "-c", CONFIG]).chain(arguments).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Command,
    Daemon,
    Host,
}

/// One cluster, on whose node `a` the tasks begin.
struct Trial {
    db: Cluster,
    task: &'static str,
    /// The data directory in use.
    data: String,
    rounds: usize,
}

impl Trial {
    fn start(task: &'static str) -> Option<Self> {
        let db = prepare_for_upgrade(create("", "")?);
        back_up(&db, "backup");
        Some(Self { db, task, data: DATA.into(), rounds: 0 })
    }

    fn read(&self, file: &str) -> String {
        self.db.host("a").read(file)
    }

    fn new_data(&self) -> String {
        format!("{DATABASE_HOME}/new{}", self.rounds)
    }

    fn words(&self) -> Vec<String> {
        let more = match self.task {
            "restore" => vec![format!("cp -a {}/. $PGDATA", backup(&self.db, "backup"))],
            "upgrade" => vec![self.new_data(), "--link".into()],
            _ => Vec::new(),
        };
        [self.task.into(), "db".into()].into_iter().chain(more).collect()
    }

    fn stage(&self) -> String {
        let record: serde_json::Value = serde_json::from_str(&self.read(RECORD)).unwrap_or_default();
        record["stage"].as_str().unwrap_or("none").to_owned()
    }

    /// Everything that a step changes on the disk.
    fn progress(&self) -> String {
        let (data, new) = (&self.data, self.new_data());
        let marks = [
            format!("{data}/PG_VERSION"),
            format!("{data}/global/pg_control"),
            format!("{data}.hastmon/detached"),
            format!("{data}.hastmon/restore/PG_VERSION"),
            format!("{new}/PG_VERSION"),
        ];
        let marks = marks.map(|mark| u8::from(self.db.host("a").path(&mark).exists()));
        let hold: serde_json::Value =
            serde_json::from_str(&self.read(&format!("{data}.hastmon/hold"))).unwrap_or_default();
        format!("{} {marks:?} hold {} new {}", self.stage(), hold["progress"], self.is_upgraded())
    }

    fn is_upgraded(&self) -> bool {
        self.read(CONFIG).contains(&format!("{} ", self.new_data()))
    }

    /// Runs the task until it has taken this many steps, and then causes the loss. Returns the stage, or `None` if the
    /// task has fewer steps.
    fn interrupt(&self, steps: usize, loss: Loss) -> Option<String> {
        let (db, mut seen) = (&self.db, vec![self.progress()]);
        let words = self.words();
        let job = db
            .host("a")
            .begin(&command(SLOWED, ["postgresql", "--yes"].into_iter().chain(words.iter().map(String::as_str))));
        while seen.len() <= steps {
            if let Some(code) = job.wait(Duration::ZERO) {
                assert_eq!(code, 0, "{}", job.output());
                return None;
            }
            seen.extend(Some(self.progress()).filter(|now| seen.last() != Some(now)));
            pause(Duration::from_millis(5));
        }
        job.signal(if loss == Loss::Daemon { Signal::STOP } else { Signal::KILL });
        println!("{}: {loss:?} lost after step {steps}: {}", self.task, self.progress());
        match loss {
            Loss::Command => {}
            Loss::Daemon => {
                let daemon = db.daemon("a").unwrap();
                process::signal(daemon, Signal::KILL);
                wait_for("the daemon has ended", || !process::alive(daemon));
            }
            Loss::Host => db.switch_off("a"),
        }
        let stage = self.stay_away(loss);
        job.signal(Signal::CONT);
        assert!(job.wait(Limits::PATIENT.command).is_some(), "{}", job.output());
        Some(stage)
    }

    /// While the data is being changed, no server may take writes, and `cluster` must name the way out. Returns
    /// the stage, which a power loss may have set back.
    fn stay_away(&self, loss: Loss) -> String {
        let (db, began) = (&self.db, now());
        if loss == Loss::Host {
            pause(ABSENCE);
            db.switch_on("a");
        }
        let stage = self.stage();
        wait_for("the daemon answers", || db.ctl("a", &["status", "db"]).code == 0);
        pause(ABSENCE);
        if stage == "working" && self.task != "detach" {
            assert!(db.clients.rows.last().unwrap().sent < began, "a server has started behind the task's back");
            let advice = "Next: If it was interrupted, run on a: hastmonctl postgresql continue db";
            wait_for(advice, || db.ctl("b", &["cluster"]).stdout.contains(advice));
        }
        stage
    }

    /// Returns false if the task has fewer steps.
    fn round(&mut self, steps: usize, loss: Loss) -> bool {
        self.rounds += 1;
        let (db, mut kept_from) = (&self.db, self.db.clients.rows.count());
        db.sql("a", "CREATE TABLE newer ()");
        let stage = self.interrupt(steps, loss);
        if self.db.host("a").path(RECORD).exists() && self.rounds.is_multiple_of(2) && self.stage() != "stopping" {
            assert_eq!(task(db, "a", &self.words()).code, 0);
        } else {
            assert_eq!(task(db, "a", &["continue", "db"]).code, 0);
        }
        let ended = db.clients.rows.count();
        if self.task == "detach" {
            assert_eq!(task(db, "a", &["undo", "db"]).code, 0);
        } else if self.is_upgraded() {
            assert_eq!(task(db, "b", &self.words()).code, 0);
            db.settle();
            apply(db);
        }
        let primary = db.settle();
        if db.sql(primary, "SELECT 1 FROM pg_class WHERE relname = 'newer'").is_empty() {
            assert_eq!(self.task, "restore");
            kept_from = ended;
        } else {
            assert!(self.task != "restore" || stage.as_deref().is_some_and(|it| it == "none" || it == "stopping"));
            db.sql(primary, "DROP TABLE newer");
        }
        db.assert_safe(kept_from);
        wait_some("the cluster is OK", || (db.ctl("a", &["cluster"]).code == 0).then_some(()));
        self.tidy(primary);
        stage.is_some()
    }

    fn tidy(&mut self, primary: &str) {
        let unused = if self.is_upgraded() {
            let new = self.new_data();
            std::mem::replace(&mut self.data, new)
        } else {
            self.new_data()
        };
        for node in ["a", "b"] {
            self.db.shell(node, &format!("rm -rf {unused} {unused}.hastmon {}.hastmon/kept", self.data));
        }
        if primary != "a" {
            wait_some("the way back", || (self.db.ctl("a", &["switchover", "db", "a"]).code == 0).then_some(()));
            self.db.settle();
        }
    }
}

fn after_every_step(task: &'static str) {
    let Some(mut trial) = Trial::start(task) else { return };
    for loss in [Loss::Command, Loss::Daemon, Loss::Host] {
        let steps = (1..).take_while(|steps| trial.round(*steps, loss)).count();
        assert!(steps >= 5, "only {steps} steps were seen");
    }
}

/// Cuts `a` off just before a detach, which its daemon still accepts, because the replies to its last heartbeat come
/// late. Once `b` has taken writes, `end` must restore the link and end the command.
fn detach_meets_a_failover(lines: &str, words: &[&str], end: impl FnOnce(&Cluster, Job)) {
    // The failover must come before the command gives up, which it does after 10 s without a quorum.
    let Some(db) = create("timeout 8s\nlease 7s", lines).map(prepare_for_upgrade) else { return };
    let witness = wait_some("the witness runs", || db.daemon("w"));
    process::signal(witness, Signal::STOP);
    pause(REPLY_DELAY);
    db.site.hosts.cut_all([("a", "b"), ("a", "w")]);
    let job = db.host("a").begin(&command("", words.iter().copied()));
    pause(REPLY_DELAY);
    process::signal(witness, Signal::CONT);
    wait_for("a accepts the order", || db.host("a").console().contains("is drained"));
    db.site.hosts.isolate("a");
    db.await_write(|server| server == "b");
    let since = if lines.contains("async") { db.clients.rows.count() } else { 0 };
    db.sql("b", "CREATE TABLE newer AS SELECT 'saved'");
    end(&db, job);
    assert_eq!(db.settle(), "b");
    assert_eq!(db.sql("b", "TABLE newer"), ["saved"]);
    db.assert_safe(since);
    wait_for("the cluster is OK", || db.ctl("a", &["cluster"]).code == 0);
}

fn fails_with(refusal: &str) -> impl FnOnce(&Cluster, Job) {
    move |db, job| {
        db.site.hosts.heal();
        let code = job.wait(Limits::PATIENT.command).expect("the command ends");
        assert!(code != 0 && job.output().contains(refusal), "{}", job.output());
    }
}

mod slow {
    use super::*;

    #[test]
    fn upgrade_outlasts_the_loss_of_its_host() {
        let Some(mut trial) = Trial::start("upgrade") else { return };
        assert!(trial.round(6, Loss::Host));
    }

    #[test]
    fn detach_of_a_database_yields_to_a_failover() {
        for lines in ["", "replication async"] {
            detach_meets_a_failover(lines, &DETACH_DATABASE, fails_with("newer data. The detach was undone"));
        }
    }

    #[test]
    fn detach_of_a_resource_yields_to_a_failover() {
        detach_meets_a_failover("", &["detach", "--yes", "db"], fails_with("db was not detached."));
    }

    #[test]
    fn killed_detach_yields_to_a_failover_by_the_printed_advice() {
        detach_meets_a_failover("", &DETACH_DATABASE, |db, job| {
            job.signal(Signal::KILL);
            assert!(job.wait(Limits::PATIENT.command).is_some());
            db.site.hosts.heal();
            let advice = "Do not use the old data. Instead, run on a: hastmonctl detach --undo db";
            let explain =
                |node| db.ctl(node, &["explain", "db"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            for node in TWO_COPIES {
                wait_for(advice, || explain(node).contains(advice));
            }
            assert!(task(db, "b", &["continue", "db"]).stdout.ends_with("see: hastmonctl explain db\n"));
            wait_for("the outage is critical", || db.ctl("w", &["cluster"]).stdout.starts_with("CRITICAL"));
            let log = || db.host("a").console();
            wait_for("a has a quorum", || log().split_once("is drained").unwrap().1.contains("connected to"));
            let undone = db.ctl("a", &["detach", "--undo", "db"]);
            assert_eq!(undone.code, 0, "{undone:?}");
        });
    }

    #[test]
    fn partly_detached_resource_is_not_undrained() {
        // The directory is synced just after the mark is set, and before the cluster records the detach.
        let killed = "strace -qq -o /dev/null -P /run/hastmon-detached -e trace=fsync -e inject=fsync:signal=KILL";
        let Some(db) = create("", "").map(prepare_for_upgrade) else { return };
        let run = |node, wrapper, line: &str| db.host(node).output(&command(wrapper, line.split(' ')));
        let succeeds = |node, line| {
            let output = run(node, "", line);
            assert_eq!(output.code, 0, "{line}: {output:?}");
        };
        for was_drained in [false, true] {
            if was_drained {
                succeeds("a", "drain b");
            }
            assert_ne!(run("a", killed, "detach --yes db").code, 0);
            succeeds("a", "drain b");
            wait_for("w knows the drain", || db.ctl("w", &["explain", "db"]).stdout.contains("b stays drained"));
            for (node, advice) in [("w", "Run on a: hastmonctl undrain b"), ("a", "hastmonctl detach --undo db")] {
                let output = run(node, "", "undrain b");
                assert!(output.code != 0 && output.stderr.contains(advice), "{output:?}");
                assert!(db.ctl(node, &["status", "db"]).stdout.contains("drained: b"));
            }
            succeeds("a", "detach --undo db");
            if was_drained {
                wait_for("the drain is an ordinary one", || {
                    db.ctl("w", &["explain", "db"]).stdout.contains("b is drained")
                });
                succeeds("w", "undrain b");
            }
            wait_for("the cluster is OK", || db.ctl("a", &["cluster"]).code == 0);
        }
        assert_eq!(db.settle(), "a");
        db.assert_safe(0);
    }
}

mod extended {
    use super::*;

    #[test]
    #[ignore = "takes many minutes"]
    fn restore_outlasts_each_loss_after_each_step() {
        after_every_step("restore");
    }

    #[test]
    #[ignore = "takes many minutes"]
    fn upgrade_outlasts_each_loss_after_each_step() {
        after_every_step("upgrade");
    }

    #[test]
    #[ignore = "takes many minutes"]
    fn detach_outlasts_each_loss_after_each_step() {
        after_every_step("detach");
    }
}
