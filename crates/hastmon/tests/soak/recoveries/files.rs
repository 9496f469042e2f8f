//! The sequences for the directory of wiki.

use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::report::{Check, Finding};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::site::WITNESS;
use hastmon_harness::cluster::{CONFIG, Cluster, wiki};
use hastmon_harness::time::pause;

use super::{BEYOND_LEASE, await_ok, await_write_on, gather, lose, require, succeed, unwrapped};
use crate::commands::Scene;
use crate::judge::Case;

/// Counts the tenths of a second in a mapped file, and never closes or syncs that.
const MAPPED_WRITER: &str = r#"import itertools, mmap, sys, time
with open(sys.argv[1], "w+b") as file:
    file.truncate(8)
    view = mmap.mmap(file.fileno(), 0)
for count in itertools.count():
    view[:] = b"%08d" % count
    time.sleep(0.1)"#;
/// The writer counts this far. The first scan of all files can take twice as long.
const MAPPED_COUNT: u64 = 150;
/// A failover may lose this many of its last writes.
const MAPPED_AT_RISK: u64 = 50;
/// `write FILE` continues to put each step's number into a page that follows from it, and then into the first page.
/// `check FILE` prints the number of steps, and fails unless all pages are those of one moment.
const LARGE_FILE: &str = r#"import itertools, os, random, sys, time
PAGES, PAGE = 4096, 4096
file = os.open(sys.argv[2], os.O_RDWR)
read = lambda page: int.from_bytes(os.pread(file, 8, page * PAGE), "big")
page_of = lambda step: random.Random(step).randrange(1, PAGES)
if sys.argv[1] == "write":
    for step in itertools.count(read(0) + 1):
        for page in page_of(step), 0:
            os.pwrite(file, step.to_bytes(8, "big"), page * PAGE)
        time.sleep(0.01)
steps = read(0)
expected = {page_of(step): step for step in range(1, steps + 1)}
wrong = [page for page in range(1, PAGES) if read(page) not in (expected.get(page, 0), steps + 1)]
sys.exit(f"pages {wrong} are wrong after {steps} steps" if wrong else print(steps))"#;
const SINGLE_FILE: &str = "/var/lib/wiki.conf";

/// The sequences need a failover without an operator, to a known node.
pub(super) fn suits(settings: &Settings) -> bool {
    settings.has("wiki") && settings.members.contains(&WITNESS)
}

fn fail_over(cluster: &Cluster, case: &mut Case, old: &Machine, new: &Machine) -> Result<(), Finding> {
    lose(cluster, case, &[old]);
    await_write_on(cluster, "wiki", new).map(drop)
}

/// The primary loses its power while a program writes through a mapping, which causes no notification.
pub(super) fn lose_a_mapped_writer(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, [old, new], file) = (scene.cluster, gather(scene, "wiki")?, format!("{}/mapped", wiki::TREE));
    let count = |node: &Machine| node.read(&file).parse::<u64>().unwrap_or(0);
    old.shell(&format!("rm -f {file}"));
    let _writer = old.begin(&["python3", "-c", MAPPED_WRITER, &file]);
    require(cluster, "the writer has run for a while", || count(old) >= MAPPED_COUNT)?;
    let written = count(old);
    fail_over(cluster, case, old, new)?;
    match count(new) {
        arrived if arrived + MAPPED_AT_RISK >= written => Ok(()),
        arrived => Err((Check::FileLost, format!("{} has {arrived} of {written} writes through a mapping", new.name))),
    }
}

/// A large file changes in place before a switchover, and again during a failover. Only its written blocks may be read.
pub(super) fn rewrite_a_large_file(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, [first, second], file) = (scene.cluster, gather(scene, "wiki")?, format!("{}/large", wiki::TREE));
    let steps = |node: &Machine| {
        let output = node.output(&["python3", "-c", LARGE_FILE, "check", &file]);
        output.stdout.trim().parse::<u64>().map_err(|_| (Check::FileLost, format!("on {}: {output:?}", node.name)))
    };
    first.shell(&format!("rm -f {file}; fallocate -l 16M {file}"));
    let writer = first.begin(&["python3", "-c", LARGE_FILE, "write", &file]);
    require(cluster, "hints are in use", || {
        unwrapped(cluster, first.name, "status wiki").contains("only the written")
    })?;
    pause(BEYOND_LEASE);
    drop(writer);
    succeed(cluster, first.name, "switchover wiki")?;
    await_ok(cluster, second.name)?;
    let (moved, _writer) = (steps(second)?, second.begin(&["python3", "-c", LARGE_FILE, "write", &file]));
    pause(BEYOND_LEASE);
    fail_over(cluster, case, second, first)?;
    if steps(first)? > moved { Ok(()) } else { Err((Check::FileLost, format!("{file} has no step after the move"))) }
}

/// A single file gets its line, which stays for the later rounds. An editor replaces the file before a switchover, and
/// again before a failover.
pub(super) fn replace_a_single_file(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, [first, second]) = (scene.cluster, gather(scene, "wiki")?);
    let mut edit = |node: &Machine| {
        let (number, file) = (scene.random.below(60_000), SINGLE_FILE);
        node.shell(&format!("echo {number} >{file}~; chown {number} {file}~; chmod 640 {file}~; mv {file}~ {file}"));
        format!("{number}\n{number} 640")
    };
    let check = |node: &Machine, expected: String| {
        let found = node.shell(&format!("cat {SINGLE_FILE} && stat -c '%u %a' {SINGLE_FILE} || true"));
        if found.trim() == expected {
            return Ok(());
        }
        Err((Check::FileLost, format!("{SINGLE_FILE} on {} is {found:?}, and not {expected:?}", node.name)))
    };
    edit(first);
    let (text, tree) = (first.read(CONFIG), format!("directory {}\n", wiki::TREE));
    if !text.contains(SINGLE_FILE) {
        first.save(CONFIG, &text.replace(&tree, &format!("{tree}directory {SINGLE_FILE}\n")));
        succeed(cluster, first.name, "apply --yes")?;
        require(cluster, "the standby has the file", || second.path(SINGLE_FILE).exists())?;
        await_ok(cluster, first.name)?;
    }
    let expected = edit(first);
    succeed(cluster, first.name, "switchover wiki")?;
    check(second, expected)?;
    await_ok(cluster, second.name)?;
    let expected = edit(second);
    pause(BEYOND_LEASE);
    fail_over(cluster, case, second, first)?;
    check(first, expected)
}

/// A failed primary has two unsent files. Its successor creates and deletes one of them, and then fails too. The
/// recovery must bring back only the other.
pub(super) fn recover_without_the_last_primary(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, [old, new]) = (scene.cluster, gather(scene, "wiki")?);
    let number = scene.random.below(1_000_000);
    let [draft, segment] = ["draft", "segment"].map(|name| format!("{}/{name}-{number}", wiki::TREE));
    let isolated = hastmon_harness::waiting::now();
    cluster.site.hosts.isolate(old.name);
    [&draft, &segment].into_iter().for_each(|file| old.save(file, "unsent"));
    case.risks.push(isolated..hastmon_harness::waiting::now());
    fail_over(cluster, case, old, new)?;
    new.shell(&format!("touch {segment}; rm {segment}"));
    cluster.mend();
    require(cluster, "cluster advises the recovery", || {
        !old.path(&draft).exists() && unwrapped(cluster, new.name, "cluster").contains("replica recover wiki")
    })?;
    pause(BEYOND_LEASE);
    fail_over(cluster, case, new, old)?;
    succeed(cluster, old.name, "replica recover wiki")?;
    match [&draft, &segment].map(|file| old.path(file).exists()) {
        [true, false] => Ok(()),
        found => Err((Check::FileLost, format!("after the recovery, {draft} and {segment} exist: {found:?}"))),
    }
}

/// Both sides of a failover write one file. The new primary discards the old one's version, and the old one loses its
/// power at once. The warning must end, and the service's file must stay.
pub(super) fn discard_from_the_new_primary(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, [old, new]) = (scene.cluster, gather(scene, "wiki")?);
    let name = format!("page-{}", scene.random.below(1_000_000));
    let (page, isolated) = (format!("{}/{name}", wiki::TREE), hastmon_harness::waiting::now());
    cluster.site.hosts.isolate(old.name);
    old.save(&page, "unsent");
    case.risks.push(isolated..hastmon_harness::waiting::now());
    fail_over(cluster, case, old, new)?;
    new.save(&page, "later");
    cluster.mend();
    let is_advised = |words: &str| unwrapped(cluster, new.name, "cluster").contains(words);
    require(cluster, "cluster advises the recovery", || {
        old.read(&page) == "later" && is_advised("replica recover wiki")
    })?;
    succeed(cluster, old.name, "replica recover wiki")?;
    require(cluster, "cluster advises only discarding", || {
        is_advised("replica discard wiki") && !is_advised("replica recover wiki")
    })?;
    succeed(cluster, new.name, "replica discard --yes wiki")?;
    lose(cluster, case, &[old]);
    cluster.mend();
    require(cluster, "the old version is gone", || {
        old.shell(&format!("find /var/lib/hastmon -name {name} 2>&1 || true")).is_empty()
    })?;
    match [old, new].map(|node| node.read(&page)) {
        found if found == ["later", "later"] => Ok(()),
        found => Err((Check::FileLost, format!("after discarding, {page} has {found:?}"))),
    }
}
