//! Loses the command, the daemon or the host after each step of `hastmonctl postgresql`, under writing clients.

use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::tasks::{back_up, ctl_on_host, prepare_for_upgrade, sql, task, task_command};
use crate::{TWO_COPIES, assert_safe};
use hastmon_harness::database::Database;
use hastmon_harness::process;
use hastmon_harness::time::{now_ns, pause, wait_for, wait_some};

/// Makes each durable step last long enough to be seen.
const SLOWED: &str = "strace -D -f -qq -b execve -o /dev/null -e trace=fsync -e inject=fsync:delay_exit=80ms";
/// Longer than a lease, so that a node which was going to take over has done so.
const ABSENCE: Duration = Duration::from_secs(4);
const DETACH_DATABASE: [&str; 4] = ["postgresql", "--yes", "detach", "db"];
const RECORD: &str = "state/task-db.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Command,
    Daemon,
    Host,
}

/// One cluster, on whose node `a` the tasks begin.
struct Trial {
    db: Database,
    task: &'static str,
    /// The data directory in use.
    data: String,
    rounds: usize,
}

impl Trial {
    fn start(task: &'static str) -> Option<Self> {
        let db = prepare_for_upgrade(Database::create(&TWO_COPIES, "", "")?);
        back_up(&db, "backup");
        Some(Self { db, task, data: "disk/data".into(), rounds: 0 })
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.db.path("a", file)).unwrap_or_default()
    }

    fn new_data(&self) -> String {
        format!("disk/new{}", self.rounds)
    }

    fn words(&self, node: &str) -> Vec<String> {
        let more = match self.task {
            "restore" => vec![format!("cp -a {}/. $PGDATA", self.db.path("", "backups/backup").display())],
            "upgrade" => vec![self.db.path(node, &self.new_data()).display().to_string(), "--link".into()],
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
        let marks = marks.map(|mark| u8::from(self.db.path("a", &mark).exists()));
        let hold: serde_json::Value =
            serde_json::from_str(&self.read(&format!("{data}.hastmon/hold"))).unwrap_or_default();
        format!("{} {marks:?} hold {} new {}", self.stage(), hold["progress"], self.is_upgraded())
    }

    fn is_upgraded(&self) -> bool {
        self.read("../hastmon.conf").contains(&format!("/a/{} ", self.new_data()))
    }

    /// Runs the task until it has taken this many steps, and then causes the loss. Returns the stage, or `None` if the
    /// task has fewer steps.
    fn interrupt(&self, steps: usize, loss: Loss) -> Option<String> {
        let (db, mut seen) = (&self.db, vec![self.progress()]);
        let log = File::options().append(true).create(true).open(db.path("a", "tasks.log")).unwrap();
        let mut command = task_command(db, "a", SLOWED);
        let mut child = command.args(self.words("a")).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let pid = i32::try_from(child.id()).unwrap();
        while seen.len() <= steps {
            if let Some(status) = child.try_wait().unwrap() {
                assert!(status.success(), "{}", self.read("tasks.log"));
                return None;
            }
            seen.extend(Some(self.progress()).filter(|now| seen.last() != Some(now)));
            pause(Duration::from_millis(5));
        }
        process::signal(pid, if loss == Loss::Daemon { Signal::STOP } else { Signal::KILL });
        let stage = self.stage();
        println!("{}: {loss:?} lost after step {steps}: {}", self.task, self.progress());
        match loss {
            Loss::Command => {}
            Loss::Daemon => {
                let daemon = db.pid("a", "run/pid");
                process::signal(daemon, Signal::KILL);
                wait_for("the daemon has ended", || !process::alive(daemon));
                db.start_daemon("a");
            }
            Loss::Host => db.power_off("a"),
        }
        self.stay_away(&stage, loss);
        process::signal(pid, Signal::CONT);
        child.wait().unwrap();
        Some(stage)
    }

    /// While the data is being changed, no server may take writes, and `cluster` must name the way out.
    fn stay_away(&self, stage: &str, loss: Loss) {
        let (db, began) = (&self.db, now_ns());
        if loss == Loss::Host {
            pause(ABSENCE);
            db.shell("a", "install -d -o postgres run/pg");
            db.power_on("a");
        }
        wait_for("the daemon answers", || db.ctl("a", &["status", "db"]).code == 0);
        pause(ABSENCE);
        if stage == "working" && self.task != "detach" {
            assert!(db.clients.latest().unwrap().sent_ns < began, "a server has started behind the task's back");
            let advice = "Next: hastmonctl postgresql continue db";
            wait_for(advice, || db.ctl("b", &["cluster"]).stdout.contains(advice));
        }
    }

    /// Returns false if the task has fewer steps.
    fn round(&mut self, steps: usize, loss: Loss) -> bool {
        self.rounds += 1;
        let (db, mut kept_from) = (&self.db, self.db.clients.count());
        sql(db, "a", "CREATE TABLE newer ()");
        let stage = self.interrupt(steps, loss);
        if self.db.path("a", RECORD).exists() && self.rounds.is_multiple_of(2) && self.stage() != "stopping" {
            assert_eq!(task(db, "a", &self.words("a")).code, 0);
        } else {
            assert_eq!(task(db, "a", &["continue", "db"]).code, 0);
        }
        let ended = db.clients.count();
        if self.task == "detach" {
            assert_eq!(task(db, "a", &["undo", "db"]).code, 0);
        } else if self.is_upgraded() {
            assert_eq!(task(db, "b", &self.words("b")).code, 0);
            TWO_COPIES.iter().for_each(|node| assert_eq!(db.ctl(node, &["reload"]).code, 0));
        }
        let primary = db.settle();
        if sql(db, primary, "SELECT 1 FROM pg_class WHERE relname = 'newer'").is_empty() {
            assert_eq!(self.task, "restore");
            kept_from = ended;
        } else {
            assert!(self.task != "restore" || stage.as_deref().is_some_and(|it| it == "none" || it == "stopping"));
            sql(db, primary, "DROP TABLE newer");
        }
        assert_safe(db, kept_from);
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

#[test]
fn upgrade_outlasts_the_loss_of_its_host() {
    let Some(mut trial) = Trial::start("upgrade") else { return };
    assert!(trial.round(6, Loss::Host));
}

/// Cuts `a` off just before a detach, which its daemon still accepts. Once `b` has taken writes, `end` must restore the
/// link and end the command.
fn detach_meets_a_failover(lines: &str, words: &[&str], end: impl FnOnce(&Database, Child)) {
    let Some(db) = Database::create(&TWO_COPIES, "lease 10s", lines).map(prepare_for_upgrade) else { return };
    db.hosts.isolate("a");
    let command = ctl_on_host(&db, "a", "").args(words).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    db.await_write(|server| server == "b");
    let since = if lines.contains("async") { db.clients.count() } else { 0 };
    sql(&db, "b", "CREATE TABLE newer AS SELECT 'saved'");
    end(&db, command);
    assert_eq!(db.settle(), "b");
    assert_eq!(sql(&db, "b", "TABLE newer"), ["saved"]);
    assert_safe(&db, since);
    wait_for("the cluster is OK", || db.ctl("a", &["cluster"]).code == 0);
}

fn fails_with(refusal: &str) -> impl FnOnce(&Database, Child) {
    move |db, command| {
        db.hosts.heal();
        let output = command.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(refusal), "{error}");
    }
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
    detach_meets_a_failover("", &DETACH_DATABASE, |db, mut command| {
        command.kill().and_then(|()| command.wait()).unwrap();
        db.hosts.heal();
        let advice = "Do not use the old data on a, but run there: hastmonctl detach --undo db";
        let explain = |node| db.ctl(node, &["explain", "db"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        for node in TWO_COPIES {
            wait_for(advice, || explain(node).contains(advice));
        }
        assert!(task(db, "b", &["continue", "db"]).stdout.ends_with("see: hastmonctl explain db\n"));
        wait_for("the outage is critical", || db.ctl("w", &["cluster"]).stdout.starts_with("CRITICAL"));
        let log = || fs::read_to_string(db.path("a", "log")).unwrap();
        wait_for("a has a quorum", || log().split_once("is drained").unwrap().1.contains("connected to"));
        let undone = ctl_on_host(db, "a", "").args(["detach", "--undo", "db"]).output().unwrap();
        assert!(undone.status.success(), "{undone:?}");
    });
}

#[test]
fn partly_detached_resource_is_not_undrained() {
    // The directory is synced just after the mark is set, and before the cluster records the detach.
    let killed = "strace -qq -o /dev/null -P /run/hastmon-detached -e trace=fsync -e inject=fsync:signal=KILL";
    let Some(db) = Database::create(&TWO_COPIES, "", "").map(prepare_for_upgrade) else { return };
    let run = |node, wrapper, line: &str| ctl_on_host(&db, node, wrapper).args(line.split(' ')).output().unwrap();
    let succeeds = |node, line| {
        let output = run(node, "", line);
        assert!(output.status.success(), "{line}: {output:?}");
    };
    for was_drained in [false, true] {
        if was_drained {
            succeeds("a", "drain b");
        }
        assert!(!run("a", killed, "detach --yes db").status.success());
        succeeds("a", "drain b");
        wait_for("w knows the drain", || db.ctl("w", &["explain", "db"]).stdout.contains("b stays drained"));
        for (node, advice) in [("w", "Run on a: hastmonctl undrain b"), ("a", "hastmonctl detach --undo db")] {
            let output = run(node, "", "undrain b");
            assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(advice), "{output:?}");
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
    assert_safe(&db, 0);
}

#[test]
#[ignore = "belongs to the long tier"]
fn restore_outlasts_each_loss_after_each_step() {
    after_every_step("restore");
}

#[test]
#[ignore = "belongs to the long tier"]
fn upgrade_outlasts_each_loss_after_each_step() {
    after_every_step("upgrade");
}

#[test]
#[ignore = "belongs to the long tier"]
fn detach_outlasts_each_loss_after_each_step() {
    after_every_step("detach");
}
