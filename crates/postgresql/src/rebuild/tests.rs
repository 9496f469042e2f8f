//! Interrupts rebuilds after each step. Small files stand for the data, and scripts for PostgreSQL's tools.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use hastmon_part::store::kept::Worth;
use hastmon_replica::{CopyId, Evidence, Facts, authorize};
use tempfile::TempDir;

use super::*;
use crate::migrate;

const SEGMENT: &str = "pg_wal/000000010000000000000000";
const DATA: [&str; 3] = ["base/1", "pg_tblspc/9/PG_15_1/1", SEGMENT];
const OWN: [&str; 4] = ["postgresql.conf", "conf.d/a.conf", "log/today", "logfile"];
/// Writes a copy whose files contain $1 to the current directory.
const FILL: &str = "fill() {
    mkdir -p base global conf.d log pg_tblspc $root/space/PG_15_1; ln -sfn $root/space pg_tblspc/9
    echo 15 >PG_VERSION; head -c 60 /dev/zero >global/pg_control
    for file in $files conf.d/$1.conf hastmon.copy; do printf $1 >$file; done
}";

struct Model {
    root: TempDir,
    instance: Instance,
}

impl Model {
    fn new() -> Self {
        // In memory, syncing costs nothing.
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let instance = Instance::new(&root.path().join("data"), &[("user".into(), "nobody".into())]).unwrap();
        let model = Self { root, instance };
        model.shell("mkdir data data.hastmon wal; ln -s $root/wal data/pg_wal; cd data; fill old");
        model.tool("postgres", "test -f data/postgresql.conf");
        model.tool("pg_rewind", "cd $2; fill new; rm logfile; test ! -e $root/fails");
        model
            .tool("pg_basebackup", "rmdir space; mkdir $2 $5; cd $2; ln -s $5 pg_wal; fill new; test ! -e $root/fails");
        model
    }

    fn script(&self, body: &str) -> String {
        let files = [&DATA[..], &OWN].concat().join(" ");
        format!("#!/bin/sh\nset -e; root={}; files='{files}'; cd $root\n{FILL}\n{body}\n", self.root.path().display())
    }

    #[track_caller]
    fn shell(&self, body: &str) {
        assert!(Command::new("sh").arg("-c").arg(self.script(body)).status().unwrap().success(), "{body}");
    }

    fn tool(&self, name: &str, body: &str) {
        // A file that this process has open for writing could be inherited, and then could not be run.
        let path = self.root.path().join(name);
        fs::write(path.with_extension("text"), self.script(body)).unwrap();
        self.shell(&format!("cp {name}.text {name}"));
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn job(&self, method: Method, has_room: bool) -> (Job, Order) {
        let instance = self.instance.clone();
        let is_empty = Contents::read(&instance).unwrap().is_empty();
        let facts = Facts { is_empty, has_room, has_left_set: true, is_ordered: true, ..Facts::default() };
        let order = Order {
            approval: authorize(method.act(), &facts, &Evidence::default()).unwrap(),
            bytes: 0,
            command: None,
            bin: self.root.path().into(),
            conninfo: String::new(),
            slot: String::new(),
            major: 15,
            tablespaces: vec![self.root.path().join("space")],
        };
        let control_file = control::file_identity(&instance).unwrap_or_default();
        let mark = Mark { method, control_file, ..Mark::parse("clone 0 1 a saving ordered 1 0").unwrap() };
        let [lock, log] =
            [Entry::RebuildLock, Entry::RebuildLog].map(|entry| files::open(&instance.path(entry)).unwrap());
        (Job { instance, mark, lock, log, cancel: Arc::default() }, order)
    }

    /// Takes at most `count` steps. Returns whether that was all of them.
    fn interrupt(&self, method: Method, has_room: bool, count: usize) -> bool {
        let ((mut job, order), changes) = (self.job(method, has_room), steps::changes(method));
        let result = changes.iter().take(count).try_for_each(|step| job.change(*step, &order));
        assert_eq!(result.is_err(), count >= changes.len() && self.root.path().join("fails").exists(), "{result:?}");
        let cleanup = job::pending_cleanup(&self.instance, &job.mark);
        cleanup.iter().take(count.saturating_sub(changes.len())).for_each(|step| job.clean(*step).unwrap());
        count >= changes.len() + cleanup.len()
    }

    /// Continues as a new helper would, and checks the new copy. Returns the method of a new attempt.
    fn complete(&self, has_room: bool) -> Option<Method> {
        self.shell("rm -f fails");
        self.job(Method::Clone, has_room).0.run(None);
        let method = self.mark().map(|mark| mark.next_method(CopyId(1)));
        if let Some((job, order)) = method.map(|method| self.job(method, has_room)) {
            Contents::read(&self.instance).unwrap().check_clone(&self.instance, &order.tablespaces, 15).unwrap();
            job.run(Some(&order));
        }
        assert_eq!(self.mark(), None, "{}", files::text(&self.instance.path(Entry::RebuildLog)));
        assert!(has(&self.instance.data, &DATA, "new") && has(&self.instance.data, &OWN, "old"));
        self.shell(
            "cd data; test -L pg_wal -a -f standby.signal -a ! -e conf.d/new.conf; ! ls . pg_wal/ | grep hastmon",
        );
        method
    }

    fn mark(&self) -> Option<Mark> {
        Mark::unfinished(&self.instance, &self.instance.marks()).unwrap()
    }

    fn keeps(&self, names: &[&str]) -> bool {
        self.instance.kept().unfinished().iter().any(|entry| has(entry, names, "old"))
    }
}

fn has(directory: &Path, names: &[&str], content: &str) -> bool {
    names.iter().all(|name| files::text(&directory.join(name)) == content)
}

#[test]
fn crash_after_any_step_loses_neither_old_data_nor_own_files() {
    for method in [Method::Rewind, Method::Clone] {
        for (has_room, tool) in [(true, "works"), (true, "fails"), (false, "works")] {
            for count in 1..20 {
                println!("{method:?}, room: {has_room}, the tool {tool}, {count} steps");
                let model = Model::new();
                model.shell(&format!("touch {tool}"));
                let is_last = model.interrupt(method, has_room, count);
                let repeated = model.complete(has_room);
                assert_eq!(repeated.is_none(), tool == "works" && count >= steps::changes(method).len());
                let kept: &[&str] = if method == Method::Clone { &DATA } else { &[&SEGMENT["pg_wal/".len()..]] };
                assert_eq!(model.keeps(kept), has_room);
                if is_last {
                    break;
                }
            }
        }
    }
}

#[test]
fn data_is_kept_on_another_file_system_and_after_a_rewind_that_fails_early() {
    let (model, other) = (Model::new(), tempfile::tempdir().unwrap());
    model.shell(&format!("rmdir data.hastmon; ln -s {} data.hastmon", other.path().display()));
    model.tool("pg_rewind", "false");
    let (job, order) = model.job(Method::Rewind, true);
    job.run(Some(&order));
    assert_eq!(model.complete(true), Some(Method::Clone));
    assert!(model.keeps(&DATA));
}

#[test]
fn approval_does_not_pass_to_data_that_appears_later() {
    let model = Model::new();
    model.interrupt(Method::Clone, true, 1);
    assert!(model.mark().unwrap().covers_data(&model.instance).unwrap());
    model.shell("mv data before; cp -a before data");
    assert!(!model.mark().unwrap().covers_data(&model.instance).unwrap());
    model.interrupt(Method::Clone, true, 3);
    model.shell("cd data; fill restored");
    assert_eq!(model.mark(), None);
}

#[test]
fn files_of_the_first_beta_stay_valid_after_a_crash_at_any_step_of_their_migration() {
    // Later releases have cleaned up after such a clone, and left the rest as it was.
    let cleaned_up = "cp saved/* ../data; rm -r saved; echo damaged unknown 18446744073709551615 0 >>rebuilding";
    for (count, since) in (0..=migrate::STEPS.len()).flat_map(|count| [(count, ""), (count, cleaned_up)]) {
        let model = Model::new();
        model.shell("stat -c '00000000000000ab db-1 %i %W' data/global/pg_control >data/hastmon.copy");
        assert_eq!(control::copy_id(&model.instance, "db-1", false), Ok(Some(CopyId(0xab))));
        model.shell(&format!(
            "cd data.hastmon; echo clone 0 0000000000000001 a >rebuilding; mkdir saved links old-0; touch rebuild.done
            ln -s $root/wal links/wal; ln -s $root/space links/tablespace-x; cp ../data/postgresql.conf saved
            cd ../data; mv base global pg_* ../data.hastmon/old-0; printf new >postgresql.conf
            cd ../data.hastmon; {since}"
        ));
        migrate::STEPS.iter().take(count).for_each(|step| step(&model.instance, "db-1").unwrap());
        if count + 1 == migrate::STEPS.len() {
            // The last step has created its entry, and has not moved the data yet.
            model.instance.kept().create(Worth::MaybeUnique, "old data", 0).unwrap();
        }
        migrate::run(&model.instance, "db-1").unwrap();
        assert!(model.keeps(&["base/1"]));
        assert_eq!(model.complete(true), Some(Method::Clone));
        assert!(model.keeps(&["base/1"]));
    }
}
