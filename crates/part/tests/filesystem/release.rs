//! When a file system counts as stopped, how a stop ends its users, and file systems that the kernel has shut down.

use std::os::unix::process::ExitStatusExt;

use super::*;

const SHORT: Duration = Duration::from_secs(1);
const IN_CONTAINER: &str = "exec unshare --mount --propagation private sh -c 'echo ready && exec sleep 60'";

#[track_caller]
fn unclear(part: &Filesystem) -> String {
    let state = part.status();
    let PartState::Unclear(why) = state else { panic!("{state:?}") };
    why
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let start = now();
    while !condition() {
        assert!(now() - start < 3 * STOP_TIMEOUT, "the condition never became true");
        poll(&mut [], Some(&Timespec { tv_sec: 0, tv_nsec: 20_000_000 })).unwrap();
    }
}

fn signal_of(mut process: Process) -> Option<i32> {
    process.0.wait().unwrap().signal()
}

/// A frozen file system, thawed with this value.
struct Frozen(String);

impl Drop for Frozen {
    fn drop(&mut self) {
        run("fsfreeze", &["-u", &self.0]);
    }
}

#[test]
fn a_disk_that_is_writing_back_is_not_stopped() {
    let Some(lab) = Lab::new() else { return };
    // The image lies on a file system that is frozen, which makes it a slow disk.
    fs::create_dir(lab.path("san")).unwrap();
    File::create(lab.path("san.img")).unwrap().set_len(32 << 20).unwrap();
    assert!(run("mkfs.ext4", &["-q", &lab.text("san.img")]) && run("mount", &[&lab.text("san.img"), &lab.text("san")]));
    lab.make_disk("san/disk");
    let part = || Filesystem::new(lab.text("san/disk"), lab.path("www"), None, None);
    part().start().unwrap();
    fs::write(lab.path("www/data"), vec![1; 1 << 20]).unwrap();
    assert!(run("fsfreeze", &["-f", &lab.text("san")]));
    let frozen = Frozen(lab.text("san"));
    part().stop(SHORT).unwrap_err();
    unclear(&part());
    part().stop(SHORT).unwrap_err();
    drop(frozen);
    wait_until(|| part().status() == PartState::Stopped);
    wait_until(|| run("umount", &[&lab.text("san")]));
}

#[test]
fn a_mount_that_left_the_table_is_stopped_only_when_the_kernel_has_released_it() {
    let Some(lab) = Lab::new() else { return };
    let label = format!("r{}", std::process::id());
    lab.make_disk("labelled");
    assert!(run("e2label", &[&lab.text("labelled"), &label]));
    let disk = LoopDevice::new(&lab.text("labelled"));
    let lazily = format!("exec 3> {0}/log; umount -l {0}; echo ready; exec sleep 60", lab.text("www"));
    for device in [lab.text("disk"), disk.0.clone(), format!("LABEL={label}")] {
        // Each call has a value of its own, as it has a process of its own in hastmon.
        let on = |node| Filesystem::new(device.clone(), lab.path("www"), None, None).in_resource(node, Vec::new());
        for script in [IN_CONTAINER, &lazily] {
            on("a").start().unwrap();
            let process = Process::shell(script, Path::new("/"));
            // This is all that a killed stop leaves behind.
            run("umount", &[&lab.text("www")]);
            assert!(unclear(&on("a")).contains(" is still "), "{device}");
            assert_eq!(on("standby").status(), PartState::Stopped, "{device}");
            drop(process);
            wait_until(|| on("a").status() == PartState::Stopped);
        }
    }
}

#[test]
fn a_stop_ends_users_with_term_then_kill_and_spares_other_processes() {
    let Some(lab) = Lab::new() else { return };
    let (part, www, root) = (lab.part(), lab.text("www"), Path::new("/"));
    part.start().unwrap();
    fs::create_dir_all(lab.path("www/cache")).unwrap();
    assert!(run("mount", &["-t", "tmpfs", "cache", &lab.text("www/cache")]));
    fs::copy("/bin/sleep", lab.path("www/sleep")).unwrap();
    let stays = "echo ready; exec sleep 600";
    let polite = [
        Process::shell(stays, &lab.path("www")),
        Process::shell(stays, &lab.path("www/cache")),
        Process::shell(&format!("exec 3> {www}/log; {stays}"), root),
        Process::shell(&format!("echo ready; exec {www}/sleep 600"), root),
        Process::shell(&format!("cd {www}; exec unshare --mount --propagation private sh -c '{stays}'"), root),
    ];
    let stubborn = Process::shell(&format!("trap '' TERM; {stays}"), &lab.path("www"));
    let mut bystander = Process::shell(stays, lab.0.path());
    assert_eq!((part.stop(3 * STOP_TIMEOUT), part.status()), (Ok(()), PartState::Stopped));
    assert_eq!((polite.map(signal_of), signal_of(stubborn)), ([Some(15); 5], Some(9)));
    assert_eq!(bystander.0.try_wait().unwrap(), None);
    // `kill` does not ask first, and finds the users of a lazily unmounted file system, too.
    part.start().unwrap();
    let user = Process::shell(stays, &lab.path("www"));
    assert!(run("umount", &["-l", &www]));
    assert_eq!((part.kill(STOP_TIMEOUT), signal_of(user)), (Ok(()), Some(9)));
}

#[test]
fn a_stop_never_signals_hastmon_itself() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.part();
    part.start().unwrap();
    let script = "printf hastmon > /proc/$$/comm; echo ready; kill -STOP $$";
    let mut other = Process::shell(script, &lab.path("www"));
    let own = File::create(lab.path("www/log")).unwrap();
    assert!(part.kill(2 * SHORT).unwrap_err().contains("(hastmon)"));
    assert_eq!(other.0.try_wait().unwrap(), None);
    drop((own, other));
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
}

#[test]
fn a_stop_leaves_the_originals_of_bind_mounts_and_their_users_alone() {
    let Some(lab) = Lab::new() else { return };
    let part = lab.part();
    part.start().unwrap();
    for name in ["host", "host/idle"] {
        fs::create_dir(lab.path(name)).unwrap();
        assert!(run("mount", &["-t", "tmpfs", "--make-shared", "original", &lab.text(name)]));
    }
    fs::write(lab.path("host/idle/file"), "").unwrap();
    fs::create_dir(lab.path("www/chroot")).unwrap();
    assert!(run("mount", &["--rbind", &lab.text("host"), &lab.text("www/chroot")]));
    let mut bystander = Process::shell("echo ready; exec sleep 600", &lab.path("host"));
    let _user = Process::shell("echo ready; exec sleep 600", &lab.path("www/chroot"));
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
    assert!(lab.path("host/idle/file").exists() && bystander.0.try_wait().unwrap().is_none());
    drop(bystander);
    assert!(run("umount", &["-R", &lab.text("host")]));
}

#[test]
fn two_parts_of_one_resource_may_mount_one_disk() {
    let Some(lab) = Lab::new() else { return };
    fs::create_dir(lab.path("again")).unwrap();
    let first = lab.part();
    let second =
        Filesystem::new(lab.text("disk"), lab.path("again"), None, None).in_resource("a", vec![lab.path("www")]);
    assert_eq!((first.start(), second.start()), (Ok(()), Ok(())));
    assert_eq!(
        (second.stop(STOP_TIMEOUT), second.status(), first.status()),
        (Ok(()), PartState::Stopped, PartState::Running)
    );
    assert_eq!((first.stop(STOP_TIMEOUT), first.status()), (Ok(()), PartState::Stopped));
}

#[test]
fn a_btrfs_subvolume_that_is_mounted_elsewhere_is_not_stopped() {
    let Some(lab) = Lab::new() else { return };
    File::create(lab.path("pool")).unwrap().set_len(256 << 20).unwrap();
    if !Command::new("mkfs.btrfs").args(["-q", &lab.text("pool")]).status().is_ok_and(|status| status.success()) {
        return hastmon_testing::skip("mkfs.btrfs is missing: apt-get install -y btrfs-progs");
    }
    let disk = LoopDevice::new(&lab.text("pool"));
    let part = Filesystem::new(disk.0.clone(), lab.path("www"), None, None);
    if let Err(why) = part.start() {
        return hastmon_testing::skip(&why);
    }
    fs::create_dir(lab.path("elsewhere")).unwrap();
    assert!(run("mount", &["--bind", &lab.text("www"), &lab.text("elsewhere")]));
    assert!(part.stop(2 * SHORT).unwrap_err().contains("elsewhere"));
    assert!(unclear(&part).contains("elsewhere"));
    assert!(run("umount", &[&lab.text("elsewhere")]));
    assert_eq!(part.status(), PartState::Stopped);
}

#[test]
fn a_file_system_that_was_shut_down_does_not_run_and_is_mounted_again() {
    let Some(lab) = Lab::new() else { return };
    File::create(lab.path("xfs")).unwrap().set_len(320 << 20).unwrap();
    let has_xfs = Command::new("mkfs.xfs").args(["-q", &lab.text("xfs")]).status().is_ok_and(|status| status.success());
    if !has_xfs {
        hastmon_testing::skip("mkfs.xfs is missing: apt-get install -y xfsprogs");
    }
    // XFS_IOC_GOINGDOWN and EXT4_IOC_SHUTDOWN have the same number.
    let shut_down = "import fcntl, os, struct, sys; fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";
    for image in ["disk"].into_iter().chain(has_xfs.then_some("xfs")) {
        let part = Filesystem::new(lab.text(image), lab.path("www"), None, None);
        assert_eq!((part.start(), part.status()), (Ok(()), PartState::Running));
        assert!(part.watch(true).check_interval <= Duration::from_secs(5));
        let _user = Process::shell("echo ready; exec sleep 600", &lab.path("www"));
        assert!(run("python3", &["-c", shut_down, &lab.text("www")]));
        // This message does not depend on a flag in the table of mounts.
        assert!(unclear(&part).starts_with("the kernel has shut down the file system on "), "{image}");
        assert_eq!((part.start(), part.status()), (Ok(()), PartState::Running), "{image}");
        fs::write(lab.path("www/page"), "text").unwrap();
        assert!(run("python3", &["-c", shut_down, &lab.text("www")]));
        assert_eq!((part.stop(STOP_TIMEOUT), part.status()), (Ok(()), PartState::Stopped), "{image}");
    }
}

#[test]
fn an_unknown_option_of_hastmon_is_an_error() {
    let check = |options: &str| {
        Filesystem::new("tmpfs".into(), "/etc".into(), Some("tmpfs".into()), Some(options.into())).check()
    };
    assert_eq!(check("noatime,x-hastmon.keep-users,x-hastmon.write,x-other.option"), Ok(()));
    assert!(check("noatime,x-hastmon.keepusers").unwrap_err().starts_with("unknown option x-hastmon.keepusers: "));
}
