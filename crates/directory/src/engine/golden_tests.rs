//! Pins the files and the messages of the releases. Nodes are upgraded one at a time, and keep their copies.

use std::fs;
use std::io::Write as _;

use hastmon_config::directory::DirectoryOptions;
use hastmon_testing::golden::{assert_kept, assert_rewritten, with_dropped};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::blocks::{Chunk, Hashes};
use super::decide::Record;
use super::dir::Stat;
use super::index::{Entry, Kind, State, Version};
use super::key::Key;
use super::log::{Line, Log};
use super::redo::Redo;
use super::roots::{Access, Root, Roots};
use super::side::{Inventory, Side};
use super::wire::{Frame, Hello, Request};
use crate::Tree;

/// An index with every kind of line. Each character of a name stands for one byte.
const INDEX: &str = r#"
{"Set":["=2fsrv",1,10,[2,3,4],"Directory","Clean",false]}
{"Set":["=2fsrv/ÿ",5,11,[6,7,8],"File","Unsent",true]}
{"Set":["=2fsrv/db",9,12,[2,3,4],"Database","Touched",false]}
{"Set":["=2fsrv/link",13,13,[2,3,4],"Special","Changed",false]}
{"Set":["=2fsrv/lost",14,14,[2,3,4],"File","Missing",false]}
{"Record":{"copy":97,"family":98,"first_checksum":99,"terms":[{"branch":{"generation":2,"begin":300,"id":44},"whole":310}],"offset":500,"whole":490,"adopted":20,"source":96,"is_writer":true,"is_replacing":true,"epoch":7,"identities":{"=2fsrv":{"directory":11,"mount_depth":2}},"partial":["=2fsrv"]}}
{"Unset":"=2fsrv/link"}"#;
/// An installation that a crash has interrupted. The line is skipped, so its file is compared as if it had been changed here.
const ANNOUNCED: &str = r#"
{"Expect":["=2fsrv/new",15]}"#;

fn key(name: &[u8]) -> Key {
    Key::default().join(b"=2fsrv").join(name)
}

#[test]
fn index_keeps_its_meaning() {
    for line in INDEX.lines().skip(1) {
        assert_kept(line, &json!(serde_json::from_str::<Line>(line).unwrap()));
    }
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("index"), [INDEX, ANNOUNCED].concat()).unwrap();
    let mut log = Log::new(directory.path());
    let record = log.record().unwrap().unwrap();
    assert_eq!((record.copy, record.offset, record.whole), (97, 500, 490));
    let index = log.load(&record).unwrap();
    let (version, kind, state) = (Version(5), Kind::File, State::Unsent);
    let entry =
        Entry { version, offset: 11, inode: 6, shape: 7, stamp: 8, kind, state, is_linked: true, is_closed: false };
    assert_eq!(index.get(&key(b"\xff")), Some(entry));
    assert_eq!((index.get(&key(b"link")), index.files()), (None, 2));
}

/// The index stores these hashes. With others, every file would look changed and every directory replaced.
#[test]
fn hashes_of_a_file_never_change() {
    let Stat(mut stat) = Stat::of(tempfile::tempfile().unwrap()).unwrap();
    (stat.stx_ino, stat.stx_size, stat.stx_mode) = (11, 4096, 0o100_644);
    (stat.stx_uid, stat.stx_gid, stat.stx_nlink) = (33, 34, 2);
    for (time, seconds) in [(&mut stat.stx_btime, 900), (&mut stat.stx_mtime, 901), (&mut stat.stx_ctime, 902)] {
        (time.tv_sec, time.tv_nsec) = (seconds, 5);
    }
    let stat = Stat(stat);
    assert_eq!((stat.inode(), stat.shape(), stat.stamp()), (5_230_634_276_581_123_354, 2_231_824_690, 1_689_315_189));
}

/// The two ends of a moment compare these hashes. With others, no file would ever match.
#[test]
fn hashes_of_blocks_never_change() {
    let (mut file, mut chunk) = (tempfile::tempfile().unwrap(), Chunk::default());
    file.write_all(&b"some text ".repeat(500)).unwrap();
    chunk.read(&file, 0..5000, false).unwrap();
    let mut hashes = Hashes::new(17, Hashes::block_for(5000)).unwrap();
    hashes.resize(5000).unwrap();
    hashes.update(&chunk).unwrap();
    let mut sent = Vec::new();
    hashes.send(&mut sent).unwrap();
    assert_eq!(hashes.digest(), 237_523_922_974_633_457_316_326_811_155_951_545_473);
    assert_eq!(xxh3_64(&sent), 16_121_258_334_505_047_818);
}

#[test]
fn kept_files_are_found() {
    let directory = tempfile::tempdir().unwrap();
    let (path, state_dir) = (directory.path().join("files"), directory.path().join("state"));
    let shelves = ["deleted", "set-aside", "replaced"].map(|name| state_dir.join("trees/srv-my=2dfiles").join(name));
    for batch in shelves.iter().map(|shelf| shelf.join("20270102T120000Z")) {
        fs::create_dir_all(&batch).unwrap();
        fs::write(batch.join("file"), "text").unwrap();
    }
    fs::create_dir(&path).unwrap();
    let tree = Tree { name: "/srv/my-files".to_owned(), path, options: DirectoryOptions::default() };
    let roots = Roots([Root::new(&tree, &[], &state_dir)].into());
    let root = &roots.0[0];
    let mut access = Access::new(roots.clone(), [(root.key.clone(), root.identify().unwrap())].into());
    let side = Side::open(&mut access, &root.key, &state_dir, false).unwrap();
    let mut inventory = Inventory::default();
    inventory.add(&Inventory::default(), root, &side, false).unwrap();
    let found: Vec<String> = inventory.kept.into_iter().map(|kept| kept.path).collect();
    assert_eq!(found, shelves.map(|shelf| shelf.display().to_string()));
}

fn rewrite<T: Serialize + DeserializeOwned>(old: &Value) -> Result<Value, String> {
    serde_json::from_str::<T>(&old.to_string()).map(|new| json!(new)).map_err(|error| error.to_string())
}

/// Reads a redo record from its file, and checks the form in which it is written again.
fn rewrite_redo(old: &Value) -> Result<Value, String> {
    let (directory, json) = (tempfile::tempdir().unwrap(), old.to_string());
    let (path, checksum) = (directory.path().join("redo"), |json: &str| format!("{:016x}", xxh3_64(json.as_bytes())));
    fs::write(&path, format!("{}\n{json}\nthe rest of a longer record", checksum(&json))).unwrap();
    let record =
        Record { copy: 97, installed: 6, ..serde_json::from_value(old["reached"]["primary"].clone()).unwrap() };
    let redo = Redo::read(directory.path(), &record).map_err(|error| error.to_string())?.ok_or("not due")?;
    fs::remove_file(&path).unwrap();
    redo.write(directory.path()).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    let (sum, json) = text.strip_suffix('\n').unwrap().split_once('\n').unwrap();
    assert_eq!(sum, checksum(json));
    Ok(serde_json::from_str(json).unwrap())
}

#[test]
fn released_messages_are_read_and_written() {
    assert_eq!(super::wire::SERVICE, "directory");
    assert_rewritten("directory.txt", |name, old| {
        let new = match name {
            "request" => rewrite::<Request>(old)?,
            "hello" => rewrite::<Hello>(old)?,
            "frame" => rewrite::<Frame>(old)?,
            "index_line" => rewrite::<Line>(old)?,
            "redo" => rewrite_redo(old)?,
            _ => return Err("unknown kind of sample".to_owned()),
        };
        // The migration of the index makes `has_moment` needless.
        Ok(with_dropped(new, old, &["has_moment"]))
    });
}
