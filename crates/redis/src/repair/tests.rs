use std::fs;
use std::time::Duration;

use hastmon_replica::{Act, Evidence, Facts, authorize};
use hastmon_sys::program::sleep;
use tempfile::TempDir;

use super::*;
use crate::keep::tests::keeper;
use crate::logs::tests::log;

const MANIFEST: &str = "file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n\
                        file appendonly.aof.2.incr.aof seq 2 type i\n";

struct Files(TempDir, Keeper, Repair);

impl Files {
    fn new(logs: [&[u8]; 2], manifest: &str) -> Self {
        let (directory, keeper) = keeper();
        let files = Self(directory, keeper, Repair::default());
        fs::create_dir(files.0.path().join("appendonlydir")).unwrap();
        let names = ["1.incr.aof", "2.incr.aof", "1.base.rdb", "manifest"];
        for (name, content) in names.iter().zip([logs[0], logs[1], b"REDIS", manifest.as_bytes()]) {
            fs::write(files.path(name), content).unwrap();
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(format!("appendonlydir/appendonly.aof.{name}"))
    }

    fn wait(&mut self) -> Damage {
        while self.2.damage() == Damage::InWork {
            sleep(Duration::from_millis(1));
        }
        self.2.damage()
    }

    fn examine(&mut self) -> Damage {
        self.2.examine(&self.1.storage).unwrap();
        self.wait()
    }

    /// Returns the logs after the repair.
    fn repair(&mut self, act: Act) -> [Vec<u8>; 2] {
        let facts = Facts { is_empty: true, has_room: true, ..Facts::default() };
        let approval = authorize(act, &facts, &Evidence { confirmed: Some(act), ..Evidence::default() }).unwrap();
        self.2.repair(approval, &mut self.1).unwrap();
        self.wait();
        ["1.incr.aof", "2.incr.aof"].map(|name| fs::read(self.path(name)).unwrap())
    }

    fn kept(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(format!("dump.rdb.kept/1/data/appendonly.aof.{name}"))).unwrap()
    }
}

#[test]
fn damage_before_a_later_log_with_commands_is_lossy() {
    let (whole, torn) = (log(&["SET a 1"]), [log(&["SET a 1"]), vec![0; 9]].concat());
    for (later, damage, act) in
        [(vec![0; 5], Damage::Harmless, Act::TrimLog), (whole.clone(), Damage::Lossy, Act::DropDamaged)]
    {
        let mut files = Files::new([&torn, &later], MANIFEST);
        assert_eq!(files.examine(), damage);
        assert_eq!(files.repair(act), [whole.clone(), Vec::new()]);
        if damage == Damage::Lossy {
            assert_eq!([files.kept("1.incr.aof"), files.kept("2.incr.aof")], [torn.clone(), later]);
        }
    }
    assert_eq!(Files::new([&whole, &whole], MANIFEST).examine(), Damage::Unknown);
}

#[test]
fn log_that_has_changed_since_the_examination_is_not_cut() {
    let whole = log(&["SET a 1", "SET b 2"]);
    let mut files = Files::new([b"", &whole[..30]], MANIFEST);
    assert_eq!(files.examine(), Damage::Harmless);
    fs::write(files.path("2.incr.aof"), &whole).unwrap();
    assert_eq!(files.repair(Act::TrimLog)[1], whole);
}

#[test]
fn torn_manifest_is_written_again() {
    let mut files = Files::new([b"", b""], &MANIFEST[..60]);
    assert_eq!(files.examine(), Damage::Harmless);
    files.repair(Act::TrimLog);
    assert_eq!(fs::read_to_string(files.path("manifest")).unwrap(), MANIFEST);
    assert_eq!(files.kept("manifest"), MANIFEST.as_bytes()[..60]);
}
