//! Pins the stored formats. Nodes are upgraded while their servers keep running.

use std::fs;

use hastmon_replica::{CopyId, Member, Upstream};
use tempfile::TempDir;

use super::archive::inherited;
use super::cluster::conninfo;
use super::directory::Directory;
use super::hold::Hold;
use super::instance::Instance;
use super::need::Method;
use super::origin::LastRole;
use super::rebuild::Mark;
use super::settings::{self, Replication, Source};
use super::side::{Entry, Found};
use super::{control, files, limits, sorting};

const NAMES: &str = "cluster.conf detach.conf detached kept limits links mounted pg_hba.rejected pgpass postgresql.conf \
    private.pid private_hba.conf promoted promoting rebuild.done rebuild.lock rebuild.log rebuild.log.1 rebuilding \
    rebuilt replication.conf restore restore.command restore.input restore.sh restore.suspended saved server.input \
    server.log server.log.1 slots slots.conf slots.problem unarchived unarchived.lock unarchived.partial upgrade.user \
    hold setting.test start.test upgrade.target room.conf listen.conf commit.conf unarchived.from sorting";
const REBUILD: &str =
    "rewind 7724892681913864333 b208638ee852060d b\nsaving unacknowledged 2 8388856 10043490 1798591735\n";
const MAIN: &str = "\
# Written by hastmon at each start. Make changes in the file that is included by its full path.
wal_keep_size = {kept}MB
include_if_exists 'room.conf'
include '{data}/postgresql.conf'
include_if_exists 'cluster.conf'
include_if_exists 'slots.conf'
include_if_exists 'listen.conf'
include_if_exists 'commit.conf'
include 'replication.conf'
";
const REPLICATION: &str = "\
synchronous_standby_names = 'hastmon_blocks_commits'
primary_conninfo = 'host=''10.81.0.1'' port=5432 passfile=''{data}.hastmon/pgpass'' user=hastmon_replication \
dbname=postgres connect_timeout=3 tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1'
primary_slot_name = 'hastmon_b_86f90bdb59966e58'
wal_retrieve_retry_interval = '100ms'
wal_receiver_status_interval = '1s'
";

/// A node whose control file has the database 0.
fn node() -> (TempDir, Instance) {
    let root = tempfile::tempdir().unwrap();
    for directory in ["data/global", "data/pg_wal", "data.hastmon"] {
        fs::create_dir_all(root.path().join(directory)).unwrap();
    }
    fs::write(root.path().join("data/global/pg_control"), [0; 60]).unwrap();
    let instance = Instance::new(&root.path().join("data"), &[("user".into(), "nobody".into())]).unwrap();
    (root, instance)
}

#[test]
fn entries_keep_their_released_names() {
    for name in NAMES.split(' ') {
        assert_eq!(Entry::ALL.iter().filter(|entry| entry.name() == name).count(), 1, "{name}");
    }
}

#[test]
fn released_marks_are_read_and_unreadable_is_not_absent() {
    let (_root, instance) = node();
    let states = || {
        let marks = instance.marks();
        let times = [marks.managed, marks.promoted, marks.mounted].map(|found| (found.is_absent(), found.is_present()));
        let texts = [marks.rebuilding, marks.rebuilt].map(|found| (found.is_absent(), found.is_present()));
        [&times[..], &texts].concat()
    };
    assert_eq!(states(), [(true, false); 5]);
    let names = ["server.input", "promoted", "mounted", "rebuilding", "rebuilt"];
    for name in names {
        fs::write(instance.side.join(name), if name.starts_with("rebuil") { REBUILD } else { "" }).unwrap();
    }
    assert_eq!(states(), [(false, true); 5]);
    let mark = Mark::unproven(&instance.marks()).unwrap();
    assert_eq!(
        (mark.method, mark.source, mark.fork.offset),
        (Method::Rewind, CopyId(0xb208_638e_e852_060d), 8_388_856)
    );
    for name in names {
        fs::remove_file(instance.side.join(name)).unwrap();
        std::os::unix::fs::symlink(name, instance.side.join(name)).unwrap();
    }
    assert_eq!(states(), [(false, false); 5]);
    assert!(matches!(instance.marks().rebuilding, Found::Unreadable(why) if why.contains("data.hastmon/rebuilding")));
    assert!(matches!(Directory::read(&instance, "a", false, false).1, Ok(Directory::Damaged(_))));
}

#[test]
fn mark_of_a_task_keeps_its_fields() {
    let old = serde_json::json!({ "may_stop": true, "progress": "restoring", "pid": 4711 });
    let new = serde_json::json!(serde_json::from_value::<Hold>(old.clone()).unwrap());
    for (key, value) in old.as_object().unwrap() {
        assert_eq!(new[key], *value, "{key}");
    }
}

#[test]
fn copy_keeps_its_id_and_role() {
    let (_root, instance) = node();
    let id = format!("86f90bdb59966e58 a {}\n", control::file_identity(&instance).unwrap());
    fs::write(instance.data.join("hastmon.copy"), id).unwrap();
    for (word, role) in [
        ("primary", LastRole::Primary),
        ("standby", LastRole::Standby),
        ("outside-primary", LastRole::OutsidePrimary),
        ("outside-standby", LastRole::OutsideStandby),
        ("file-copy", LastRole::FileCopy),
    ] {
        let copy = CopyId(0x86f9_0bdb_5996_6e58);
        role.record(&instance, copy).unwrap();
        assert_eq!(files::text(&instance.data.join("standby.signal")), format!("hastmon 86f90bdb59966e58 {word}\n"));
        let data = Directory::read(&instance, "a", false, false).1.unwrap().data().unwrap();
        assert_eq!((data.copy, data.role), (Some(copy), role));
    }
}

#[test]
fn settings_are_written_as_released() {
    let (_root, instance) = node();
    let (member, hosts) = (Member { node: "a".into(), copy: CopyId(1) }, vec!["10.81.0.1".into()]);
    let primary = Upstream { member, epoch: 1, hosts, port: Some(5432), database: None, generation: 1 };
    let source = Source { conninfo: conninfo(&instance, &primary), slot: "hastmon_b_86f90bdb59966e58".into() };
    Replication::standby(source.clone(), false).write(&instance).unwrap();
    settings::write_main(&instance).unwrap();
    settings::write_password(&instance, "secret").unwrap();
    let kept = (super::slots::room::for_standby(&instance).unwrap() >> 20).min(128);
    for (name, text) in
        [("postgresql.conf", MAIN), ("replication.conf", REPLICATION), ("pgpass", "*:*:*:hastmon_replication:secret\n")]
    {
        let text = text.replace("{kept}", &kept.to_string());
        assert_eq!(files::text(&instance.side.join(name)), text.replace("{data}", instance.data.to_str().unwrap()));
    }
    assert_eq!(Source::read(&instance), Ok(source));
    assert!(limits::arguments(&vec![("max_connections", 100)]).eq(["--max_connections=100"]));
}

#[test]
fn marks_of_9f09a7a0_keep_their_meaning() {
    let (_root, instance) = node();
    fs::write(instance.side.join("unarchived.from"), "16777216\n").unwrap();
    assert_eq!(inherited::recorded(&instance), Some(16_777_216));

    fs::write(instance.side.join("sorting"), "differs\n").unwrap();
    assert!(sorting::differs(&instance, false, None));
    assert!(!sorting::differs(&instance, true, None));
    assert_eq!(files::text(&instance.side.join("sorting")), "promoted\n");
}
