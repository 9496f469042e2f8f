//! Large files that change in place, of which only the written blocks are read. `tests/drbd/run written_blocks` adds LVM and
//! a file that journals its data, which need a kernel of their own.

use std::fs;
use std::io::{Read as _, Write as _};
use std::process::{Child, Command, Stdio};

use hastmon_replica::{CopyState, Rebuild};

use crate::exists;
use crate::pair::{A, B, Pair, is_isolated, now, sh};

const SIZE: u64 = 128 << 20;
const HINTED: &str = "only the written blocks are read";

/// Runs rewrite.py.
struct Writer(Child, u32);

impl Writer {
    fn start(how: &str, path: &str) -> Self {
        let mut command = Command::new("python3");
        command.args(["-c", include_str!("rewrite.py"), how, path]);
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(), 0)
    }

    fn write(&mut self) {
        self.1 += 1;
        writeln!(self.0.stdin.as_mut().unwrap(), "{}", self.1).unwrap();
        self.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    }

    /// Writes, and waits for a later moment. It starts no program, whose reading would count as this process's.
    #[track_caller]
    fn step(&mut self, pair: &mut Pair) {
        self.write();
        let (from, to) = if pair.reports[A].state == CopyState::Writable { ("a", "b") } else { ("b", "a") };
        let name = format!("{}-{}", self.0.id(), self.1);
        fs::write(format!("{from}/{name}"), "").unwrap();
        pair.wait(|[a, b]| exists(&format!("{to}/{name}")) && a.position == b.position);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

/// The bytes that both copies read during `work`, less the most that their slow comparisons can read meanwhile.
fn bytes_read(work: impl FnOnce()) -> u64 {
    let count =
        || fs::read_to_string("/proc/self/io").unwrap().split_whitespace().nth(1).unwrap().parse::<u64>().unwrap();
    let (before, began) = (count(), now());
    work();
    (count() - before).saturating_sub(2 * 4_000_000 * ((now() - began).as_secs() + 6))
}

/// Mounts a new file system at `a`, on a device that `script` prints.
fn mount(script: &str, mkfs: &str) {
    sh(&format!(
        "truncate -s 400M /run/a; disk=$({script}); {mkfs} -q $disk; mkdir a; mount $disk a; rm -rf a/lost+found"
    ));
}

const PLAIN: &str = "echo /run/a";

/// A pair with the file `store`, after the first change of it.
fn start(how: &str, size: u64) -> (Pair, Writer) {
    sh(&format!("mkdir -p a; echo 8s >max_lag; head -c {size} /dev/urandom >a/store"));
    let mut pair = Pair::running();
    let (before, mut writer) = (pair.reports[B].position, Writer::start(how, "a/store"));
    if how == "mapped" {
        // The file gets a new version when its mapping is found.
        pair.wait(|[a, b]| a.position > before && a.position == b.position);
    }
    writer.step(&mut pair);
    (pair, writer)
}

fn assert_cost_follows_changes(hows: &[&str]) {
    let (mut pair, _) = start(hows[0], SIZE);
    pair.says(B, HINTED);
    for how in hows {
        let (before, mut writer) = (pair.reports[B].position, Writer::start(how, "a/store"));
        if *how == "mapped" {
            pair.wait(|[a, b]| a.position > before && a.position == b.position);
        }
        let read = bytes_read(|| (0..8).for_each(|_| writer.step(&mut pair)));
        assert!(read < SIZE / 2, "{how}: {read}");
        sh("cmp a/store b/store");
    }
}

#[test]
fn file_on_ext4_costs_what_has_changed() {
    if is_isolated() {
        assert_cost_follows_changes(&["buffered", "direct", "holes", "mapped"]);
    }
}

#[test]
fn file_on_xfs_costs_what_has_changed() {
    if is_isolated() {
        mount(PLAIN, "mkfs.xfs");
        assert_cost_follows_changes(&["buffered", "shared", "direct", "holes", "mapped"]);
    }
}

/// Writes the same blocks again and again, and resets the file in between, so that two reads can find the same data.
fn assert_follows_resets(prepare: &str, reset: &str) {
    const RESETS: &str = r#"import os, random, sys, time
for _ in range(50):
    random.seed(1)
    file = os.open("a/store", os.O_RDWR)
    for _ in range(20):
        os.pwrite(file, random.randbytes(4096), random.randrange(4096) * 4096)
        time.sleep(0.001)
    os.close(file)
    assert os.system(sys.argv[1]) == 0"#;
    let (mut pair, mut writer) = start("buffered", 16 << 20);
    sh(prepare);
    for _ in 0..5 {
        sh(&format!("python3 -c '{RESETS}' '{reset}'"));
        writer.step(&mut pair);
        sh(&format!("cmp a/store b/store; {reset}"));
    }
}

#[test]
fn writes_that_a_reflink_drops_from_the_cache_do_not_stay_on_the_standby() {
    if is_isolated() {
        mount(PLAIN, "mkfs.xfs");
        assert_follows_resets("cp --reflink a/store a/golden.local", "cp --reflink a/golden.local a/store");
    }
}

#[test]
fn writes_that_a_hole_drops_from_the_cache_do_not_stay_on_the_standby() {
    if is_isolated() {
        mount(PLAIN, "mkfs.xfs");
        assert_follows_resets("true", "truncate -s 0 a/store; truncate -s 16M a/store");
    }
}

#[test]
fn file_on_a_partition_costs_what_has_changed() {
    if !is_isolated() {
        return;
    }
    // The kernel removes the loop device with its last user.
    let partition = "disk=$(losetup -fP --show /run/a); addpart $disk 1 20480 700000; echo ${disk}p1";
    mount(partition, "mkfs.ext4");
    sh("disk=$(findmnt -no SOURCE a); losetup -d ${disk%p1}");
    assert_cost_follows_changes(&["direct"]);
}

#[test]
fn middle_of_a_log_arrives_with_the_next_moment() {
    if !is_isolated() {
        return;
    }
    let (mut pair, mut writer) = start("buffered", SIZE);
    for _ in 0..30 {
        sh("echo line >>a/store");
        pair.wait(|[a, b]| sh("stat -c %s a/store") == sh("stat -c %s b/store") && a.position == b.position);
    }
    fs::File::options().append(true).open("a/store").unwrap().write_all(b"line").unwrap();
    assert!(bytes_read(|| writer.step(&mut pair)) < SIZE / 4);
    sh("cmp a/store b/store");
}

fn assert_is_read_whole(why: &str) {
    let (mut pair, mut writer) = start("buffered", 16 << 20);
    pair.says(B, &format!("a/store is read whole for each change, because {why}"));
    writer.step(&mut pair);
    sh("cmp a/store b/store");
}

#[test]
fn file_on_btrfs_is_read_whole() {
    if is_isolated() {
        mount(PLAIN, "mkfs.btrfs");
        assert_is_read_whole("it is on btrfs");
    }
}

#[test]
fn file_system_that_journals_data_is_read_whole() {
    if is_isolated() {
        // The mount table does not show this default.
        mount(PLAIN, "mkfs.ext4");
        sh("umount a; tune2fs -o journal_data /run/a; mount /run/a a");
        assert_is_read_whole("ext4 writes its data to the journal first");
    }
}

#[test]
fn file_is_read_whole_without_tracing() {
    if is_isolated() {
        // Threads inherit this. It is the right that an unprivileged container lacks.
        let mut rights = rustix::thread::capabilities(None).unwrap();
        rights.effective.remove(rustix::thread::CapabilitySet::SYS_ADMIN);
        rustix::thread::set_capabilities(None, rights).unwrap();
        assert_is_read_whole("the kernel's tracing is not available");
    }
}

#[test]
fn wrong_start_of_a_partition_fails_the_proof() {
    if is_isolated() {
        // The disk seems to be a partition that begins 4 kB later.
        sh("number=$(mountpoint -d .); own=/run/sys/$(basename $(readlink /sys/dev/block/$number)); mkdir -p $own /run/sys/mq
            echo $number >/run/sys/dev; echo 1 >$own/partition; echo 8 >$own/start
            mount -t tmpfs none /sys/dev/block; ln -s $own /sys/dev/block/$number");
        assert_is_read_whole("the kernel has not reported a test write");
    }
}

/// Runs a script in the directory of each copy's instance of tracing.
fn in_instance(script: &str) {
    sh(&format!(
        "mkdir -p /run/trace; mountpoint -q /run/trace || mount -t tracefs none /run/trace
         for name in $(ls -l /proc/{}/fd | sed -n 's|.*/instances/\\(.*\\)/trace_pipe|\\1|p'); do
             cd /run/trace/instances/$name; {script}
         done",
        std::process::id()
    ));
}

#[test]
fn gap_in_the_events_causes_a_whole_read() {
    if !is_isolated() {
        return;
    }
    let (mut pair, mut writer) = start("direct", 32 << 20);
    let flood = "echo 1 >buffer_size_kb; dd if=/dev/urandom of=/run/t/a/store bs=4k seek=100 count=4000 conv=notrunc oflag=direct";
    for gap in ["echo 0 >tracing_on", "echo 0 >events/enable", flood] {
        in_instance(gap);
        writer.step(&mut pair);
        sh("cmp a/store b/store");
        writer.step(&mut pair);
        pair.says(B, HINTED);
    }
    // The helper is replaced, and misses some writes.
    pair.copies[A] = None;
    writer.write();
    pair.boot(A);
    writer.step(&mut pair);
    sh("cmp a/store b/store");
}

/// Makes the kernel keep silent about some writes. The standby's file then differs, although it seems current.
fn miss_hints(pair: &mut Pair, writer: &mut Writer) {
    in_instance("echo 'dev == 1' >events/block/block_rq_complete/filter");
    writer.step(pair);
    sh("! cmp -s a/store b/store");
}

#[test]
fn missed_hint_is_found_and_ends_the_use_of_hints() {
    if !is_isolated() {
        return;
    }
    let (mut pair, mut writer) = start("direct", 8 << 20);
    miss_hints(&mut pair, &mut writer);
    pair.says(B, "once failed to report a write");
    sh("cmp a/store b/store; grep -q '\"missed_hint\"' a.state/index");
    // The standby was not ready in between.
    let times_partial = sh(r#"grep -o '"partial":\[.' b.state/index | uniq | grep -c '"$'"#);
    assert!(times_partial == "2" && !pair.reports[B].files.as_ref().unwrap().is_partial, "{times_partial}");
    pair.copies[A] = None;
    pair.boot(A);
    writer.step(&mut pair);
    writer.step(&mut pair);
    pair.says(B, "once failed to report a write");
    drop(writer);
    // This is the way out that the message names.
    pair.hand_over(A);
    pair.follow(A, Rebuild::Replace(pair.reports[A].copy.unwrap()));
    pair.converge();
    pair.follow(A, Rebuild::IfNeeded);
    pair.hand_over(B);
    pair.follow(B, Rebuild::IfNeeded);
    let mut writer = Writer::start("direct", "a/store");
    writer.step(&mut pair);
    writer.step(&mut pair);
    pair.says(B, HINTED);
}

#[test]
fn hint_that_was_missed_just_before_a_move_leaves_the_write_set_aside() {
    if !is_isolated() {
        return;
    }
    let (mut pair, mut writer) = start("direct", 8 << 20);
    miss_hints(&mut pair, &mut writer);
    drop(writer);
    let sum = sh("cksum <a/store");
    pair.hand_over(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    // If the old primary has found the difference before the move, the new one has the write.
    assert!(
        sh("for file in b/store a.state/trees/app/set-aside/*/store; do cksum <$file || true; done").contains(&sum)
    );
}

#[test]
fn missed_hint_does_not_outlast_a_restart_a_rebuild_or_a_failover() {
    if !is_isolated() {
        return;
    }
    let (mut pair, mut writer) = start("direct", 8 << 20);
    miss_hints(&mut pair, &mut writer);
    pair.follow(B, Rebuild::Replace(pair.reports[B].copy.unwrap()));
    pair.converge();
    pair.follow(B, Rebuild::IfNeeded);
    miss_hints(&mut pair, &mut writer);
    pair.copies = [None, None];
    [A, B].into_iter().for_each(|node| pair.boot(node));
    pair.converge();
    pair.says(B, HINTED);
    miss_hints(&mut pair, &mut writer);
    pair.copies[A] = None;
    pair.demote(A);
    pair.promote(B);
    pair.boot(A);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
}

#[test]
fn planned_moves_of_a_database_read_little() {
    if !is_isolated() {
        return;
    }
    sh(&format!(
        "touch databases; mkdir -p a/db; touch a/db/ibdata1; head -c {SIZE} /dev/urandom >a/db/busy.ibd
         head -c {} /dev/urandom >a/db/idle.MYD",
        SIZE / 2
    ));
    let mut pair = Pair::running();
    Writer::start("direct", "a/db/busy.ibd").step(&mut pair);
    for (from, to) in [(A, "b"), (B, "a"), (A, "b")] {
        let read = bytes_read(|| {
            // The server writes before the new primary has heard of its start.
            pair.evidence[1 - from].files.awaits_service = true;
            pair.hand_over_until_start(from);
            let mut writer = Writer::start("direct", &format!("{to}/db/busy.ibd"));
            writer.write();
            pair.wait(|_| {
                fs::read_to_string(format!("{to}.state/index"))
                    .unwrap()
                    .rsplit("busy.ibd")
                    .next()
                    .unwrap()
                    .contains("Changed")
            });
            pair.evidence[1 - from].files.awaits_service = false;
            pair.reach(1 - from, CopyState::Writable);
            pair.follow(from, Rebuild::IfNeeded);
            writer.step(&mut pair);
        });
        assert!(read < SIZE / 2, "{read}");
        pair.converge();
    }
    assert_eq!(sh("find . -name set-aside-databases"), "");
}
