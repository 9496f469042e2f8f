//! Tests of file systems with the real `mount` and kernel: ext4 in an image file, with a separate mount namespace for
//! each test.
#![cfg(test)]
#![cfg(target_os = "linux")]

mod release;

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hastmon_part::filesystem::Filesystem;
use hastmon_part::{Part, PartState};
use hastmon_testing::apart::{is_isolated, run};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::{ClockId, clock_gettime};

/// The time limit of a stop that should succeed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// A directory with an ext4 image file `disk` and a mount point `www`.
struct Lab(tempfile::TempDir);

impl Lab {
    /// Returns `None` outside of the test's namespace, or if this machine has no loop devices.
    fn new() -> Option<Self> {
        if !is_isolated(&["--mount"]) {
            return None;
        }
        let lab = Self(tempfile::tempdir().unwrap());
        fs::create_dir(lab.path("www")).unwrap();
        lab.make_disk("disk");
        let works = run("mount", &["-o", "loop", &lab.text("disk"), &lab.text("www")]);
        if !works {
            hastmon_testing::skip("an image file cannot be mounted here (no loop devices, or no ext4)");
            return None;
        }
        assert!(run("umount", &[&lab.text("www")]));
        Some(lab)
    }

    fn make_disk(&self, name: &str) {
        File::create(self.path(name)).unwrap().set_len(8 << 20).unwrap();
        assert!(run("mkfs.ext4", &["-q", &self.text(name)]), "mkfs.ext4 is missing: apt-get install e2fsprogs");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().canonicalize().unwrap().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    fn part(&self) -> Filesystem {
        Filesystem::new(self.text("disk"), self.path("www"), None, None)
    }

    fn keeping_users(&self, device: &str) -> Filesystem {
        Filesystem::new(device.into(), self.path("www"), None, Some("x-hastmon.keep-users".into()))
    }
}

/// A loop device that is set up by hand, so that it has a name before it is mounted.
struct LoopDevice(String);

impl LoopDevice {
    fn new(image: &str) -> Self {
        let output = Command::new("losetup").args(["--find", "--show", image]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Self(String::from_utf8(output.stdout).unwrap().trim().to_owned())
    }
}

impl Drop for LoopDevice {
    /// The device is detached as soon as it is no longer mounted.
    fn drop(&mut self) {
        run("losetup", &["--detach", &self.0]);
    }
}

/// A process that is killed when dropped.
struct Process(Child);

impl Process {
    /// Starts a shell script that prints `ready` and keeps running.
    fn shell(script: &str, directory: &Path) -> Self {
        let mut shell = Command::new("sh");
        let mut child = shell.args(["-c", script]).current_dir(directory).stdout(Stdio::piped()).spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        assert_eq!(ready, "ready\n");
        Self(child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

#[test]
fn link_of_a_user_redirects_neither_mount_nor_unmount() {
    let Some(lab) = Lab::new() else { return };
    for (link, target) in [("to-www", "www"), ("to-disk", "disk")] {
        symlink(target, lab.path(link)).unwrap();
        lchown(lab.path(link), Some(1), None).unwrap();
    }
    let usual = Filesystem::new(lab.text("disk"), lab.path("to-www"), None, None);
    assert_eq!([usual.start(), usual.check(), usual.stop(STOP_TIMEOUT)], [Ok(()), Ok(()), Ok(())]);
    fs::write(lab.path("www/of-root"), "").unwrap();
    for (device, directory) in [("disk", "to-www"), ("to-disk", "www")] {
        let part = Filesystem::new(lab.text(device), lab.path(directory), None, None);
        assert!(part.check().unwrap_err().contains("controls the link"));
        assert!(part.start().unwrap_err().contains("controls the link"));
    }
    assert!(run("mount", &["-t", "tmpfs", "tmpfs", &lab.text("www")]));
    Filesystem::new("tmpfs".into(), lab.path("to-www"), Some("tmpfs".into()), None).stop(STOP_TIMEOUT).unwrap();
    assert!(run("umount", &[&lab.text("www")]), "another file system was unmounted");
}

#[test]
fn only_the_unmount_of_its_own_file_system_fires_the_trigger() {
    if !is_isolated(&["--mount"]) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let place = |name: &str| {
        let place = directory.path().canonicalize().unwrap().join(name);
        fs::create_dir(&place).unwrap();
        place
    };
    let (ours, other) = (place("ours"), place("other"));
    let part = Filesystem::new("tmpfs".into(), ours.clone(), Some("tmpfs".into()), None);
    part.start().unwrap();
    let (table, is_urgent, is_unchanged) = part.watch(true).triggers.into_iter().next().unwrap().into_parts();
    let is_ready = || poll(&mut [PollFd::new(&table, PollFlags::PRI)], Some(&Timespec::default())).unwrap() > 0;
    assert!(is_urgent && is_unchanged(&table) && !is_ready());
    assert!(run("mount", &["-t", "tmpfs", "tmpfs", other.to_str().unwrap()]));
    assert!(is_ready() && is_unchanged(&table) && !is_ready());
    assert!(run("umount", &[ours.to_str().unwrap()]));
    assert!(is_ready() && !is_unchanged(&table));
    assert!(run("umount", &[other.to_str().unwrap()]));
}

#[test]
fn it_is_mounted_and_unmounted_and_what_is_done_is_not_done_again() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.part();
    assert_eq!(part.check(), Ok(()));
    assert_eq!(part.status(), PartState::Stopped);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    for _ in 0..2 {
        assert_eq!(part.start(), Ok(()));
        assert_eq!(part.status(), PartState::Running);
    }
    fs::write(lab.path("www/page"), "text").unwrap();
    assert_eq!(part.check(), Ok(()));
    for _ in 0..2 {
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
        assert_eq!(part.status(), PartState::Stopped);
    }
    assert!(!lab.path("www/page").exists());
}

#[test]
fn directories_with_blanks_slashes_and_links_in_their_names_are_found_again() {
    let Some(lab) = Lab::new() else { return };
    fs::create_dir(lab.path("www/my pages\\")).unwrap();
    symlink(lab.path("www"), lab.path("above")).unwrap();
    symlink(lab.path("www/my pages\\"), lab.path("itself")).unwrap();
    for name in ["www/my pages\\", "www//my pages\\/", "above/my pages\\", "itself"] {
        let part = Filesystem::new(lab.text("disk"), lab.path(name), Some("ext4".into()), Some("noatime".into()));
        assert_eq!(part.start(), Ok(()), "{name}");
        assert_eq!(part.status(), PartState::Running, "{name}");
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()), "{name}");
        assert_eq!(part.status(), PartState::Stopped, "{name}");
    }
}

#[test]
fn a_process_that_keeps_it_busy_is_named_with_what_it_holds() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.keeping_users(&lab.text("disk"));
    part.start().unwrap();
    let script = format!("exec 3> {}; echo ready; exec sleep 60", lab.text("www/log"));
    let process = Process::shell(&script, Path::new("/"));
    let start = now();
    let error = part.stop(Duration::from_secs(2)).unwrap_err();
    let took = now() - start;
    assert!(took > Duration::from_secs(1), "{took:?}");
    let expected = format!("process {} (sleep) has {}", process.0.id(), lab.text("www/log"));
    assert!(error.contains(&expected), "{error}");
    assert_eq!(part.status(), PartState::Running);
    drop(process);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
}

#[test]
fn a_process_that_ends_soon_delays_a_stop_and_does_not_fail_it() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.keeping_users(&lab.text("disk"));
    part.start().unwrap();
    let mut child = Command::new("sleep").arg("1").current_dir(lab.path("www")).spawn().unwrap();
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert!(child.wait().unwrap().success());
}

#[test]
fn a_service_with_mounts_of_its_own_is_named_too() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.keeping_users(&lab.text("disk"));
    // Share mounts as systemd does: an unmount on the host propagates to the service, unless the mount is in use there.
    assert!(run("mount", &["--make-rshared", "/"]));
    part.start().unwrap();
    let inside = format!("cd {} && echo ready && exec sleep 60", lab.text("www"));
    let script = format!("exec unshare --mount --propagation slave sh -c '{inside}'");
    let process = Process::shell(&script, Path::new("/"));
    let error = part.stop(Duration::from_secs(1)).unwrap_err();
    assert!(error.contains(&format!("process {} (sleep) has ", process.0.id())), "{error}");
    drop(process);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
}

#[test]
fn a_copy_in_a_container_keeps_a_stop_from_succeeding() {
    let Some(lab) = Lab::new() else { return };
    let disk = LoopDevice::new(&lab.text("disk"));
    let by_hand = Filesystem::new(disk.0.clone(), lab.path("www"), None, None);
    for part in [by_hand, lab.part()] {
        part.start().unwrap();
        let script = "exec unshare --mount --propagation private sh -c 'echo ready && exec sleep 60'";
        let process = Process::shell(script, Path::new("/"));
        let error = part.stop(Duration::from_secs(1)).unwrap_err();
        let place = format!("is still mounted on {} in the mount namespace of process ", lab.text("www"));
        assert!(error.contains(&format!("{place}{} (sleep)", process.0.id())), "{error}");
        drop(process);
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    }
}

#[test]
fn what_was_unmounted_lazily_and_goes_on_writing_keeps_a_stop_from_succeeding() {
    let Some(lab) = Lab::new() else { return };
    let disk = LoopDevice::new(&lab.text("disk"));
    let by_hand = lab.keeping_users(&disk.0);
    for part in [by_hand, lab.keeping_users(&lab.text("disk"))] {
        part.start().unwrap();
        let script = format!("exec 3> {}; echo ready; exec sleep 60", lab.text("www/log"));
        let process = Process::shell(&script, Path::new("/"));
        assert!(run("umount", &["-l", &lab.text("www")]));
        let error = part.stop(Duration::from_secs(1)).unwrap_err();
        let expected = format!("process {} (sleep) has /log", process.0.id());
        assert!(
            error.contains("is still in use, though it is mounted nowhere") && error.contains(&expected),
            "{error}"
        );
        drop(process);
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    }
}

#[test]
fn a_disk_that_is_also_mounted_elsewhere_is_not_called_stopped() {
    let Some(lab) = Lab::new() else { return };
    let disk = LoopDevice::new(&lab.text("disk"));
    fs::create_dir(lab.path("elsewhere")).unwrap();
    let part = Filesystem::new(disk.0.clone(), lab.path("www"), None, None);
    part.start().unwrap();
    assert!(run("mount", &[&disk.0, &lab.text("elsewhere")]));
    let expected = format!("{} is still mounted on {}: unmount it there", disk.0, lab.text("elsewhere"));
    assert_eq!(part.stop(Duration::from_secs(1)), Err(expected.clone()));
    assert_eq!(part.status(), PartState::Unclear(expected));
    assert!(run("umount", &[&lab.text("elsewhere")]));
    assert_eq!(part.status(), PartState::Stopped);
}

#[test]
fn what_has_become_read_only_is_unclear_and_cannot_be_started() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.part();
    part.start().unwrap();
    assert!(run("mount", &["-o", "remount,ro", &lab.text("www")]));
    let expected = format!("{} has become read-only: see dmesg, and check the file system", lab.text("www"));
    assert_eq!(part.status(), PartState::Unclear(expected.clone()));
    assert_eq!(part.start(), Err(expected));
    let wanted = Filesystem::new(lab.text("disk"), lab.path("www"), None, Some("noatime,ro".into()));
    assert_eq!(wanted.status(), PartState::Running);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!(wanted.start(), Ok(()));
    assert!(File::create(lab.path("www/page")).is_err());
    assert_eq!(wanted.stop(STOP_TIMEOUT), Ok(()));
}

#[test]
fn write_check_writes_to_the_disk_and_follows_no_symlink() {
    let Some(lab) = Lab::new() else { return };
    let options = Some("noatime,x-hastmon.write".to_owned());
    let part = Filesystem::new(lab.text("disk"), lab.path("www"), None, options);
    assert_eq!((part.start(), part.status()), (Ok(()), PartState::Running));
    fs::write(lab.path("other"), "mine").unwrap();
    symlink(lab.path("other"), lab.path("www/.hastmon-writes")).unwrap();
    assert_eq!(part.status(), PartState::Running);
    assert_eq!(fs::read_to_string(lab.path("other")).unwrap(), "mine");
    assert_eq!(fs::read_dir(lab.path("www")).unwrap().count(), 1, "lost+found alone");
    part.stop(STOP_TIMEOUT).unwrap();
    let options = Some("size=64k,x-hastmon.write".to_owned());
    let part = Filesystem::new("scratch".to_owned(), lab.path("www"), Some("tmpfs".to_owned()), options);
    part.start().unwrap();
    fs::write(lab.path("www/filler"), vec![1; 65 << 10]).unwrap_err();
    assert_eq!(part.status(), PartState::Degraded(format!("{} is full: free some space", lab.text("www"))));
    part.stop(STOP_TIMEOUT).unwrap();
    // Nobody can create a file in procfs.
    let options = Some("x-hastmon.write".to_owned());
    let part = Filesystem::new("proc".to_owned(), lab.path("www"), Some("proc".to_owned()), options);
    part.start().unwrap();
    assert!(matches!(part.status(), PartState::Unclear(why) if why.contains("www is not writable: ")));
    part.stop(STOP_TIMEOUT).unwrap();
}

#[test]
fn what_somebody_else_has_mounted_there_is_named_and_left_alone() {
    let Some(lab) = Lab::new() else { return };
    lab.make_disk("other");
    let (www, other) = (lab.text("www"), lab.text("other"));
    for (source, flag, value, named) in
        [("scratch", "-t", "tmpfs", "scratch is mounted on "), (&*other, "-o", "loop", "/dev/loop")]
    {
        assert!(run("mount", &[flag, value, source, &www]));
        let part = lab.part();
        let error = part.start().unwrap_err();
        assert!(error.contains(named) && error.contains(&www), "{error}");
        assert_eq!(part.status(), PartState::Stopped);
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
        assert!(run("umount", &[&www]), "it has been unmounted");
    }
}

#[test]
fn what_a_host_has_mounted_itself_stays_though_the_device_is_missing() {
    let Some(lab) = Lab::new() else { return };
    let (www, disk) = (lab.text("www"), lab.text("disk"));
    let mounts = [["-t", "tmpfs", "tmpfs"], ["-o", "loop", &disk], ["-o", "bind", "/usr"]];
    for mount in mounts {
        assert!(run("mount", &[&mount[..], &[&www]].concat()));
        for device in ["/dev/vg0/home", "/dev/sdzz9", "/srv/no-such-image"] {
            let part = Filesystem::new(device.into(), lab.path("www"), None, None);
            assert_eq!(part.status(), PartState::Stopped, "{device} {mount:?}");
            assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
        }
        assert!(run("umount", &[&www]), "{mount:?} has been unmounted");
    }
}

#[test]
fn a_mounted_device_that_loses_its_name_still_runs_and_is_unmounted() {
    let Some(lab) = Lab::new() else { return };
    let disk = LoopDevice::new(&lab.text("disk"));
    let name = format!("/dev/shm/hastmon-test-{}", std::process::id());
    let part = Filesystem::new(name.clone(), lab.path("www"), None, None);
    symlink(&disk.0, &name).unwrap();
    let started = part.start();
    fs::remove_file(&name).unwrap();
    assert_eq!((started, part.status()), (Ok(()), PartState::Running));
    assert_eq!((part.stop(STOP_TIMEOUT), part.status()), (Ok(()), PartState::Stopped));
    // A disk that was mounted by hand is identified by its device numbers while it has a name.
    assert!(run("mount", &[&disk.0, &lab.text("www")]));
    symlink(&disk.0, &name).unwrap();
    let seen = part.status();
    fs::remove_file(&name).unwrap();
    assert_eq!((seen, part.status()), (PartState::Running, PartState::Running));
    assert_eq!((part.stop(STOP_TIMEOUT), part.status()), (Ok(()), PartState::Stopped));
}

#[test]
fn what_is_mounted_over_it_goes_with_it_and_what_is_below_stays() {
    let Some(lab) = Lab::new() else { return };
    let (www, part) = (lab.text("www"), lab.part());
    assert!(run("mount", &["-t", "tmpfs", "below", &www]));
    assert!(run("mount", &["-o", "loop", &lab.text("disk"), &www]));
    assert_eq!(part.status(), PartState::Running);
    assert!(run("mount", &["-t", "tmpfs", "above", &www]));
    let why = part.start().unwrap_err();
    assert!(why.starts_with("above is mounted over "), "{why}");
    assert_eq!(part.status(), PartState::Unclear(why));
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!(part.status(), PartState::Stopped);
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    let left: Vec<_> = mounts.lines().filter(|line| line.contains(&www)).collect();
    assert!(left.len() == 1 && left[0].starts_with("below "), "{left:?}");
}

#[test]
fn a_mount_inside_it_is_named_as_what_keeps_it_busy() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.keeping_users(&lab.text("disk"));
    part.start().unwrap();
    fs::create_dir(lab.path("www/cache")).unwrap();
    assert!(run("mount", &["-t", "tmpfs", "cache", &lab.text("www/cache")]));
    let error = part.stop(Duration::from_millis(500)).unwrap_err();
    assert!(error.contains(&format!("cache is mounted on {}", lab.text("www/cache"))), "{error}");
}

#[test]
fn a_file_system_that_does_not_answer_does_not_block_the_status() {
    if !is_isolated(&["--mount"]) {
        return;
    }
    if File::options().read(true).write(true).open("/dev/fuse").is_err() {
        hastmon_testing::skip("/dev/fuse cannot be opened");
        return;
    }
    let lab = tempfile::tempdir().unwrap();
    let www = lab.path().canonicalize().unwrap().join("www");
    fs::create_dir(&www).unwrap();
    // A FUSE server that never answers the kernel's requests.
    let mount = "mount -i -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 silent:/www";
    let script = format!("exec 3<>/dev/fuse; {mount} {} && echo ready; exec sleep 60", www.display());
    let server = Process::shell(&script, Path::new("/"));
    let part = Filesystem::new("silent:/www".into(), www.clone(), Some("fuse".into()), None);
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send((part.status(), part.check(), part.start())));
    let answer = receiver.recv_timeout(Duration::from_secs(10));
    drop(server);
    assert_eq!(answer, Ok((PartState::Running, Ok(()), Ok(()))));
    assert!(run("umount", &[www.to_str().unwrap()]));
}

#[test]
fn a_directory_can_be_shown_in_a_second_place() {
    if !is_isolated(&["--mount"]) {
        return;
    }
    let lab = tempfile::tempdir().unwrap();
    let [data, other, www] = ["data", "other", "www"].map(|name| lab.path().canonicalize().unwrap().join(name));
    for directory in [&data, &other, &www] {
        fs::create_dir(directory).unwrap();
    }
    let bound = |from: &Path| Filesystem::new(from.to_str().unwrap().into(), www.clone(), None, Some("bind".into()));
    let part = bound(&data);
    assert_eq!(part.check(), Ok(()));
    assert_eq!(part.start(), Ok(()));
    fs::write(data.join("page"), "text").unwrap();
    assert!(www.join("page").exists());
    assert_eq!(part.status(), PartState::Running);
    assert_eq!(bound(&other).status(), PartState::Stopped);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!(part.status(), PartState::Stopped);
}

#[test]
fn subvolumes_of_one_btrfs_come_and_go_one_by_one() {
    let Some(lab) = Lab::new() else { return };
    File::create(lab.path("pool")).unwrap().set_len(256 << 20).unwrap();
    if !Command::new("mkfs.btrfs").args(["-q", &lab.text("pool")]).status().is_ok_and(|status| status.success()) {
        return hastmon_testing::skip("mkfs.btrfs is missing: apt-get install -y btrfs-progs");
    }
    let disk = LoopDevice::new(&lab.text("pool"));
    let www = lab.text("www");
    if !run("mount", &[&disk.0, &www]) {
        return hastmon_testing::skip("this kernel has no btrfs");
    }
    fs::create_dir(lab.path("mail")).unwrap();
    assert!(["a", "b"].iter().all(|name| run("btrfs", &["subvolume", "create", &format!("{www}/{name}")])));
    assert!(run("umount", &[&www]));
    let [first, second] = [("www", "subvol=a"), ("mail", "subvol=b")]
        .map(|(directory, options)| Filesystem::new(disk.0.clone(), lab.path(directory), None, Some(options.into())));
    assert_eq!((first.start(), second.start()), (Ok(()), Ok(())));
    assert_eq!((first.status(), second.status()), (PartState::Running, PartState::Running));
    assert_eq!(second.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!((first.status(), second.status()), (PartState::Running, PartState::Stopped));
    // A btrfs shows no real device number in the mount table, but another disk is still distinguished from it.
    let other = LoopDevice::new(&lab.text("disk"));
    let elsewhere = Filesystem::new(other.0.clone(), lab.path("www"), None, None);
    assert_eq!(
        (elsewhere.status(), elsewhere.stop(STOP_TIMEOUT), first.status()),
        (PartState::Stopped, Ok(()), PartState::Running)
    );
    assert_eq!(first.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!(first.status(), PartState::Stopped);
}

#[test]
fn a_disk_is_found_by_its_label() {
    let Some(lab) = Lab::new() else { return };
    let label = format!("t{}", std::process::id());
    assert!(run("e2label", &[&lab.text("disk"), &label]));
    let _disk = LoopDevice::new(&lab.text("disk"));
    let part = Filesystem::new(format!("LABEL={label}"), lab.path("www"), None, None);
    assert_eq!(part.check(), Ok(()));
    assert_eq!(part.start(), Ok(()));
    assert_eq!(part.status(), PartState::Running);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert_eq!(part.status(), PartState::Stopped);
}

#[test]
fn an_nfs_export_is_left_to_the_helper_of_mount() {
    if !is_isolated(&["--mount"]) {
        return;
    }
    // Recreate /sbin with the same programs, plus a mock NFS helper that mounts a tmpfs.
    let lab = tempfile::tempdir().unwrap();
    let [programs, www] = ["programs", "www"].map(|name| lab.path().join(name));
    fs::create_dir(&programs).unwrap();
    fs::create_dir(&www).unwrap();
    let sbin = fs::canonicalize("/sbin").unwrap();
    assert!(run("mount", &["--bind", sbin.to_str().unwrap(), programs.to_str().unwrap()]));
    assert!(run("mount", &["-t", "tmpfs", "programs", sbin.to_str().unwrap()]));
    for program in fs::read_dir(&programs).unwrap().flatten().filter(|program| program.file_name() != "mount.nfs") {
        symlink(program.path(), sbin.join(program.file_name())).unwrap();
    }
    let helper = sbin.join("mount.nfs");
    let options_file = lab.path().join("options");
    let script = format!("#!/bin/sh\necho \"$@\" > {}; exec mount -i -t tmpfs \"$1\" \"$2\"\n", options_file.display());
    fs::write(&helper, script).unwrap();
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755)).unwrap();
    let part = Filesystem::new("192.0.2.1:/export/www".into(), www, None, Some("soft,timeo=50".into()));
    assert_eq!((part.start(), part.status()), (Ok(()), PartState::Running));
    let options = fs::read_to_string(&options_file).unwrap();
    assert!(options.contains("soft,timeo=50"), "{options}");
    assert_eq!((part.stop(STOP_TIMEOUT), part.status()), (Ok(()), PartState::Stopped));
    for mounted in [&sbin, &programs] {
        assert!(run("umount", &[mounted.to_str().unwrap()]));
    }
}

#[test]
fn unmountable_device_or_directory_fails_the_check() {
    let lab = tempfile::tempdir().unwrap();
    let file = lab.path().join("file");
    fs::write(&file, "no directory").unwrap();
    let image = file.to_str().unwrap();
    let check = |device: &str, directory: &Path, kind: Option<&str>| {
        Filesystem::new(device.into(), directory.into(), kind.map(Into::into), None).check().err().unwrap_or_default()
    };
    let cases = [
        (check("/dev/no-such-disk", lab.path(), None), "the device /dev/no-such-disk cannot be used: No such file"),
        (check("/dev/null", lab.path(), None), "/dev/null is not a block device"),
        (check("/etc", lab.path(), None), "/etc is a directory"),
        (check("vg0/www", lab.path(), None), "vg0/www is not a device: use its full path, such as /dev/vg0/www"),
        (check("UUID=no-such-number", lab.path(), None), "no disk of this host has UUID=no-such-number"),
        (check(image, &lab.path().join("none"), None), "none cannot be used: No such file"),
        (check(image, &file, None), "file is not a directory"),
        (check(image, Path::new("srv/www"), None), "srv/www must be an absolute path"),
    ];
    for (error, expected) in cases {
        assert!(error.contains(expected), "{error}");
    }
    // Devices that cannot be verified pass the check.
    assert_eq!(check("192.0.2.1:/export", lab.path(), None), "");
    assert_eq!(check("tmpfs", lab.path(), Some("tmpfs")), "");
    assert_eq!(check(image, lab.path(), None), "");
}

#[test]
fn what_mount_says_is_in_the_error() {
    if !is_isolated(&["--mount"]) {
        return;
    }
    let lab = tempfile::tempdir().unwrap();
    let part = Filesystem::new("/dev/no-such-disk".into(), lab.path().into(), Some("ext4".into()), None);
    let error = part.start().unwrap_err();
    assert!(error.starts_with("/dev/no-such-disk cannot be mounted on "), "{error}");
    assert!(error.contains("does not exist"), "{error}");
    assert_eq!(part.status(), PartState::Stopped);
}
