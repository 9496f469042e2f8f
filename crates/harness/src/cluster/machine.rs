//! A test host that boots. It has its own network, process table and /run, and an init that restarts its service as the
//! systemd unit does. /var/lib and the configuration are on two disks, which lose unsynced data at a power loss.
//!
//! The disks are mounted only inside the host, so they go away with its last process.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, PipeWriter, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, mpsc};
use std::time::Duration;

use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::groups::Groups;
use crate::cluster::sickness::FullPool;
use crate::command::{Output, exit_code, run};
use crate::hosts::{self, Hosts};
use crate::process;
use crate::time::{WAIT_TIMEOUT, pause, timeout, wait_for, wait_some};
use crate::waiting::{Repeater, now, within};

/// The directory of hastmon's programs. Each host has a copy, so that memory pressure can take their code away.
pub const PROGRAMS: &str = "/var/lib/bin";
pub const CONFIG_DIRECTORY: &str = "/var/lib/config";
/// The name, size in MB and mount point of each disk. With one disk, the servers' syncs would also save the
/// configuration.
const DISKS: [(&str, u32, &str); 2] = [("data", 1500, "/var/lib"), ("config", 16, CONFIG_DIRECTORY)];
/// The images are in memory, so a barrier would only cost time, and discarded blocks give memory back.
const MOUNT_OPTIONS: &str = "loop,nobarrier,discard,noinit_itable,X-mount.mkdir";
/// With more data than this, the image of /var/lib is not in memory, and cannot be saved or made to lose writes.
pub const MAX_MEGABYTES_IN_MEMORY: u32 = 200;
/// An enlarged disk has room for this many copies of the data, such as those that are set aside.
const COPIES_OF_DATA: u32 = 8;
/// The home of the user postgres, which contains the data directory.
pub const DATABASE_HOME: &str = "/var/lib/postgresql";
/// How much longer a program start takes on a slow host.
pub const START_DELAY: Duration = Duration::from_millis(800);
/// A thawed host may run a service for this long, although another has taken over. See docs/limits.md.
const THAW_GRACE: Duration = Duration::from_secs(10);
/// At a shutdown, the processes get this long to end.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
const BOOTED: &str = "/run/booted-for-soak";

/// The end of the boot script. The service starts when the input is closed. The shell reaps orphans only while it waits
/// for a program.
const SUPERVISOR: &str = r#"set +e; cat >/dev/null
while :; do
    $0 </dev/null; code=$?
    echo "init: the service ended with $code"
    case $code in 1|64|66|69|71|73|75|78) sleep 2 ;; *) sleep 0.1 ;; esac
    while [ -e /run/no-restarts ]; do sleep 1; done
done"#;

/// The directory of PostgreSQL's programs.
pub fn postgresql_bin() -> PathBuf {
    let packaged = || Some(fs::read_dir("/usr/lib/postgresql").ok()?.flatten().map(|it| it.path()).max()?.join("bin"));
    let bin = std::env::var_os("HASTMON_TEST_PG_BIN").map(PathBuf::from).or_else(packaged);
    bin.expect("install PostgreSQL, or set HASTMON_TEST_PG_BIN to the directory of its programs")
}

/// The shortages that starve a host.
#[derive(Clone, Copy, Debug)]
pub enum Shortage {
    ProgramStarts,
    Processor,
    Memory,
}

/// A separate disk for `DATABASE_HOME`, which can fill up or hang without the state directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DatabaseDisk {
    /// 256 MB in memory.
    Small,
    /// 4 GB on the disk of the temporary directory, so syncs take real time. The server gets ordinary sizes.
    Real,
}

struct Disk {
    image: String,
    options: &'static str,
    at: &'static str,
}

impl Disk {
    fn create(image: String, megabytes: u32, options: &'static str, at: &'static str) -> Self {
        shell(&format!("mkfs.ext4 -q -b 4096 -m 0 -E lazy_journal_init=1 '{image}' {megabytes}M"));
        Self { image, options, at }
    }
}

pub struct Machine {
    pub name: &'static str,
    pub groups: Groups,
    hosts: Arc<Hosts>,
    /// The host's /var/log.
    logs: PathBuf,
    /// The file system of this host's disk images.
    pool: PathBuf,
    /// The paths of the disk images begin with this.
    images: String,
    disks: [Disk; DISKS.len()],
    /// Replaces the first of `disks`.
    enlarged_disk: OnceLock<Disk>,
    database_disk: OnceLock<Disk>,
    /// The process ID of init, or 0 while the host is off.
    init: AtomicI32,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The parent of init.
    outer: Option<Child>,
    /// The processes that `freeze` has suspended.
    frozen: Option<Vec<i32>>,
    thawed: Option<Duration>,
    /// The strace that delays program starts.
    tracer: Option<Child>,
    pressure: Option<Repeater>,
    is_disconnected: bool,
}

impl Machine {
    /// Creates a host that is off, with its logs and disk images below `directory`.
    pub fn create(name: &'static str, hosts: &Arc<Hosts>, directory: &Path) -> Self {
        let (logs, cluster) = (directory.join(name), directory.file_name().unwrap().display());
        let pool = directory.join(format!("disks/{name}.pool"));
        let images = format!("{}/{cluster}/{name}", pool.display());
        fs::create_dir(&logs).unwrap();
        shell(&format!("mount -t tmpfs -o X-mount.mkdir none '{0}'; mkdir '{0}/{cluster}'", pool.display()));
        let disks =
            DISKS.map(|(disk, megabytes, at)| Disk::create(format!("{images}-{disk}"), megabytes, MOUNT_OPTIONS, at));
        let groups = Groups::create(directory.file_name().unwrap().to_str().unwrap(), name);
        let (hosts, init, state) = (Arc::clone(hosts), AtomicI32::new(0), Mutex::default());
        let (enlarged_disk, database_disk) = (OnceLock::new(), OnceLock::new());
        Self { name, groups, hosts, logs, pool, images, disks, enlarged_disk, database_disk, init, state }
    }

    /// Makes room in /var/lib for data of this size. Call this before the first boot.
    ///
    /// Data that is too large for the memory gets XFS, where a copy of a file shares its blocks and so takes no time.
    pub fn enlarge_data_disk(&self, data_megabytes: u32) {
        let ((disk, megabytes, at), usual) = (DISKS[0], &self.disks[0].image);
        let megabytes = megabytes + COPIES_OF_DATA * data_megabytes;
        fs::remove_file(usual).unwrap();
        self.enlarged_disk.get_or_init(|| {
            if data_megabytes <= MAX_MEGABYTES_IN_MEMORY {
                return Disk::create(usual.clone(), megabytes, MOUNT_OPTIONS, at);
            }
            let image = format!("{}-{disk}", self.logs.display());
            shell(&format!("truncate -s {megabytes}M '{image}'; mkfs.xfs -q '{image}'"));
            Disk { image, options: "loop,discard", at }
        });
    }

    /// Call this before the first boot. `save_image` does not copy this disk.
    pub fn add_database_disk(&self, kind: DatabaseDisk) {
        let (prefix, megabytes, options) = match kind {
            DatabaseDisk::Small => (self.images.clone(), 256, MOUNT_OPTIONS),
            DatabaseDisk::Real => (self.logs.display().to_string(), 4096, "loop,noinit_itable,X-mount.mkdir"),
        };
        self.database_disk
            .get_or_init(|| Disk::create(format!("{prefix}-database"), megabytes, options, DATABASE_HOME));
    }

    fn disks(&self) -> impl Iterator<Item = &Disk> {
        let [data, config] = &self.disks;
        [self.enlarged_disk.get().unwrap_or(data), config].into_iter().chain(self.database_disk.get())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn init(&self) -> i32 {
        self.init.load(Ordering::Relaxed)
    }

    pub fn is_on(&self) -> bool {
        self.init() != 0
    }

    /// Whether the host is on and not frozen.
    pub fn is_running(&self) -> bool {
        self.is_on() && self.state().frozen.is_none()
    }

    pub fn has_just_thawed(&self) -> bool {
        self.state().thawed.is_some_and(|thawed| now() < thawed + THAW_GRACE)
    }

    // Power

    /// Boots the host. Its `service`, a command line, waits for `start_service`.
    pub fn boot(&self, service: &str, with_groups: bool) {
        self.hosts.reset(self.name);
        let mut script = format!("hostname {}\nmount -t tmpfs -o mode=755 none /run\n", self.name);
        script += &format!("mount -t tmpfs none /dev/shm\nmount --bind '{}' /var/log\n", self.logs.display());
        for Disk { image, options, at } in self.disks() {
            script += &format!("mount -o {options} '{image}' {at}\n");
        }
        if with_groups && self.groups.has_version_2() {
            script += "mount -t cgroup2 none /sys/fs/cgroup\n";
        }
        script += &format!("mkdir -m 1777 /run/postgresql /run/redis\n: >{BOOTED}\n{SUPERVISOR}");
        let mut command = self.hosts.command(self.name, "unshare");
        command.args(["--mount", "--uts", "--ipc", "--cgroup", "--pid", "--fork", "--kill-child", "--mount-proc"]);
        command.args(clean_environment()).args(["setsid", "sh", "-ec", &script, service]);
        let (mut command, console) = (self.groups.wrap(command), self.open_console());
        command.current_dir("/").stdin(Stdio::piped()).stdout(console.try_clone().unwrap()).stderr(console);
        let mut outer = command.spawn().unwrap();
        let init = wait_some("the host has booted", || {
            assert!(outer.try_wait().unwrap().is_none(), "{} does not boot: {}", self.name, self.console());
            process::children(pid_of(&outer)).into_iter().find(|init| inside(*init, BOOTED).exists())
        });
        *self.state() = State { outer: Some(outer), ..State::default() };
        self.init.store(init, Ordering::Relaxed);
    }

    /// A pipe whose lines go to console.log with their time, as they would go to the journal.
    fn open_console(&self) -> PipeWriter {
        let (reader, writer) = std::io::pipe().unwrap();
        let mut log = File::options().append(true).create(true).open(self.logs.join("console.log")).unwrap();
        std::thread::spawn(move || {
            for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                let _ = log.write_all(stamp(&String::from_utf8_lossy(&line)).as_bytes());
            }
        });
        writer
    }

    /// The output of the service in all boots, even while the host is off. Each line begins with its time.
    pub fn console(&self) -> String {
        fs::read_to_string(self.logs.join("console.log")).unwrap_or_default()
    }

    pub fn start_service(&self) {
        drop(self.state().outer.as_mut().unwrap().stdin.take());
    }

    /// Cuts the power. No further packet leaves the host, and no further block reaches its disks.
    pub fn power_off(&self) {
        self.freeze();
        self.hosts.unplug(self.name);
        for Disk { at, .. } in self.disks() {
            shell(&format!("xfs_io -x -c shutdown {}", self.path(at).display()));
        }
        self.destroy();
        // The next boot would otherwise share the old mount, with its cache.
        let images = format!("/{}-", self.name);
        let cluster = self.logs.parent().unwrap().file_name().unwrap().to_str().unwrap();
        wait_for("the disks are detached", || {
            let devices = fs::read_dir("/sys/block").unwrap().flatten();
            let mut files =
                devices.filter_map(|device| fs::read_to_string(device.path().join("loop/backing_file")).ok());
            !files.any(|file| file.contains(cluster) && file.contains(&images))
        });
    }

    /// Keeps init from starting the service again, until the next boot.
    pub fn disable_restarts(&self) {
        self.save("/run/no-restarts", "");
    }

    pub fn enable_restarts(&self) {
        fs::remove_file(self.path("/run/no-restarts")).unwrap();
    }

    /// Takes the steps of a shutdown that follow the stop of the service.
    pub fn shut_down(&self) {
        self.processes().into_iter().for_each(|pid| process::signal(pid, Signal::TERM));
        pause(SHUTDOWN_GRACE);
        self.sync();
        self.power_off();
    }

    pub fn sync(&self) {
        for Disk { at, .. } in self.disks() {
            rustix::fs::syncfs(File::open(self.path(at)).unwrap()).unwrap();
        }
    }

    /// Makes the disk with the data and the state directory lose all writes to new blocks, like a thin volume whose pool
    /// is full. The file system may turn read-only, so the host needs a power loss afterwards.
    pub fn lose_writes(&self) -> FullPool {
        FullPool::begin(&self.pool, &format!("{}-data", self.images), &self.path("/var/lib"))
    }

    /// Copies the disk with the data and the state directory. A running host stands still meanwhile.
    pub fn save_image(&self) {
        if self.is_on() {
            self.freeze();
            self.sync();
        }
        shell(&format!("cp '{0}-data' '{0}-saved'", self.images));
        self.mend();
    }

    /// Puts the saved image back, while the host is off.
    pub fn restore_image(&self) {
        fs::rename(format!("{}-saved", self.images), format!("{}-data", self.images)).unwrap();
    }

    /// Ends all processes. Never panics, because it also runs while a test is failing.
    pub fn destroy(&self) {
        process::signal(self.init.swap(0, Ordering::Relaxed), Signal::KILL);
        self.end_shortages();
        let outer = std::mem::take(&mut *self.state()).outer;
        if let Some(mut outer) = outer {
            within(WAIT_TIMEOUT, || !matches!(outer.try_wait(), Ok(None)));
        }
        self.groups.clear();
    }

    // Other faults

    /// Suspends all processes. One that hastmon has suspended is left out, so that it stays suspended after the thaw.
    pub fn freeze(&self) {
        let mut frozen = self.state().frozen.replace(Vec::new()).unwrap_or_default();
        let running = || {
            let mut pids = self.processes();
            pids.retain(|pid| process::stat(*pid).is_some_and(|stat| stat.state != 'T'));
            frozen.extend(&pids);
            pids
        };
        process::signal_all(running, Signal::STOP);
        self.state().frozen = Some(frozen);
    }

    /// Takes the link down, which the host can detect.
    pub fn unplug(&self) {
        self.state().is_disconnected = true;
        self.hosts.unplug(self.name);
    }

    /// Drops all traffic, and leaves the link up.
    pub fn silence(&self) {
        self.state().is_disconnected = true;
        self.hosts.silence(self.name);
    }

    /// Keeps this host's database servers from receiving what their primaries send. The daemons still hear each other.
    pub fn block_replication(&self) {
        self.shell(
            "ports=$(grep -ohE ':[0-9]+' /var/lib/hastmon/replica-*/tunnel-ports | tr -d :); [ -n \"$ports\" ]
             for port in $ports; do iptables -w -I INPUT -i lo -p tcp --sport $port -j DROP; done",
        );
    }

    /// Returns false, with a notice, if this machine cannot cause the shortage.
    pub fn starve(&self, shortage: Shortage) -> bool {
        let is_possible = match shortage {
            Shortage::ProgramStarts => {
                self.delay_program_starts();
                true
            }
            Shortage::Processor => self.groups.limit_processor(),
            Shortage::Memory => {
                let pressure = self.groups.limit_memory();
                let is_possible = pressure.is_some();
                let earlier = std::mem::replace(&mut self.state().pressure, pressure);
                drop(earlier);
                is_possible
            }
        };
        if !is_possible {
            hastmon_testing::skip(&format!(
                "a starved host ({shortage:?}): no control group of version 1 or 2 has the controller"
            ));
        }
        is_possible
    }

    fn delay_program_starts(&self) {
        if self.state().tracer.is_some() {
            return;
        }
        let pids = self.processes();
        let mut command = Command::new("strace");
        command.args(["-f", "-qq", "-tt", "-e", "signal=none", "-e", "trace=execve,execveat", "-e"]);
        command.arg(format!("inject=execve,execveat:delay_exit={}", START_DELAY.as_micros()));
        let log = File::options().append(true).create(true).open(self.logs.join("strace.log")).unwrap();
        command.args(pids.iter().map(|pid| format!("-p{pid}"))).stdin(Stdio::null()).stderr(log);
        self.state().tracer = Some(command.spawn().expect("strace is installed"));
        let is_traced = |pid: &i32| {
            !process::alive(*pid)
                || !fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains("TracerPid:\t0\n"))
        };
        wait_for("strace has attached", || pids.iter().all(is_traced));
    }

    fn end_shortages(&self) {
        let pressure = self.state().pressure.take();
        drop(pressure);
        self.groups.lift_limits();
        let tracer = self.state().tracer.take();
        if let Some(mut tracer) = tracer {
            // The kernel then detaches the processes. strace itself would wait for each of them, even a frozen one.
            let _ = tracer.kill();
            let _ = tracer.wait();
        }
    }

    /// Ends every fault of a host that is on.
    pub fn mend(&self) {
        self.end_shortages();
        if std::mem::take(&mut self.state().is_disconnected) {
            self.hosts.reconnect(self.name);
        }
        let mut state = self.state();
        if let Some(frozen) = state.frozen.take() {
            state.thawed = Some(now());
            frozen.into_iter().for_each(|pid| process::signal(pid, Signal::CONT));
        }
    }

    // Files and processes

    /// The path by which the test reaches a file of the host. It leads nowhere while the host is off.
    pub fn path(&self, file: &str) -> PathBuf {
        inside(self.init(), file)
    }

    /// The text of a file; empty if there is none.
    pub fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(file)).unwrap_or_default()).into_owned()
    }

    /// Writes a file as an editor does, with a sync.
    pub fn save(&self, file: &str, text: &str) {
        let mut file = File::create(self.path(file)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file.sync_all().unwrap();
    }

    /// The kernel's table of routes, in which each address of the host is a line that ends with `-- ADDRESS`.
    pub fn routes(&self) -> String {
        fs::read_to_string(format!("/proc/{}/net/fib_trie", self.init())).unwrap_or_default()
    }

    /// Runs a closure in the network of the host, unless the host is off.
    pub fn in_network<T: Send>(&self, act: impl FnOnce() -> T + Send) -> Option<T> {
        let network = File::open(format!("/proc/{}/ns/net", self.init())).ok()?;
        Some(hosts::in_network(&network, act))
    }

    pub fn processes(&self) -> Vec<i32> {
        let table = |pid: i32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
        let Some(own) = table(self.init()) else { return Vec::new() };
        process::pids().into_iter().filter(|pid| table(*pid).as_ref() == Some(&own)).collect()
    }

    /// The processes whose title is `wanted`, sorted by title.
    pub fn titled(&self, wanted: impl Fn(&str) -> bool) -> Vec<(String, i32)> {
        let mut found: Vec<_> =
            self.processes().into_iter().filter_map(|pid| Some((process::title(pid)?, pid))).collect();
        found.retain(|(title, _)| wanted(title));
        found.sort();
        found
    }

    /// The process that the first line of a PID file names.
    pub fn process_in(&self, file: &str) -> Option<i32> {
        let ending = format!("\t{}", self.read(file).lines().next()?.trim());
        self.processes().into_iter().find(|pid| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            process::alive(*pid) && status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with(&ending))
        })
    }

    // Commands

    /// Starts a command that shares the host's shortages.
    pub fn begin(&self, words: &[&str]) -> Job {
        self.spawn(self.groups.wrap(self.entering(words)))
    }

    /// Runs a command outside the control groups, because joining one delays all forks on the machine. Returns the exit
    /// code, or `None` if the command has not ended in time, and the output.
    pub fn run(&self, words: &[&str], limit: Duration) -> (Option<i32>, String) {
        let job = self.spawn(self.entering(words));
        (job.wait(limit), job.output())
    }

    /// Like `run`, but keeps the two outputs apart, and panics if the command does not end.
    pub fn output(&self, words: &[&str]) -> Output {
        self.output_within(words, timeout())
    }

    pub fn output_within(&self, words: &[&str], limit: Duration) -> Output {
        let errors = tempfile::tempfile().unwrap();
        let job = self.spawn_with(self.entering(words), Some(&errors));
        let code = job.wait(limit).unwrap_or_else(|| panic!("{words:?} on {} has not ended", self.name));
        let stdout = job.output();
        crate::time::remember(&stdout);
        Output { code, stdout, stderr: text_of(&errors) }
    }

    #[track_caller]
    pub fn shell(&self, script: &str) -> String {
        let job = self.begin(&["sh", "-ec", script]);
        let (code, output) = (job.wait(timeout()), job.output());
        assert_eq!(code, Some(0), "{script} on {}: {output}", self.name);
        output
    }

    fn entering(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init().to_string(), "--mount", "--uts", "--ipc", "--net", "--cgroup"]);
        command.args(clean_environment()).args(words);
        command
    }

    fn spawn(&self, command: Command) -> Job {
        self.spawn_with(command, None)
    }

    /// The error output goes to `errors`, or else to the job's output.
    fn spawn_with(&self, mut command: Command, errors: Option<&File>) -> Job {
        let table = File::open(format!("/proc/{}/ns/pid", self.init())).expect("the host is on");
        let output = tempfile::tempfile().unwrap();
        let errors = errors.unwrap_or(&output).try_clone().unwrap();
        command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(errors);
        let (sender, receiver) = mpsc::channel();
        // The children of this thread are in the host's process table. A power loss ends only when they are reaped.
        std::thread::spawn(move || {
            move_into_link_name_space(table.as_fd(), Some(LinkNameSpaceType::ProcessID)).unwrap();
            let mut child = command.spawn().unwrap();
            let _ = sender.send(pid_of(&child));
            let _ = sender.send(exit_code(child.wait().unwrap()));
        });
        Job { pid: receiver.recv().unwrap(), receiver, code: Cell::new(None), output }
    }
}

/// A command in the background. It is killed when this value is dropped.
pub struct Job {
    pub pid: i32,
    receiver: mpsc::Receiver<i32>,
    code: Cell<Option<i32>>,
    output: File,
}

impl Job {
    /// The exit code, or `None` if the command still runs after `limit`.
    pub fn wait(&self, limit: Duration) -> Option<i32> {
        self.code.set(self.code.get().or_else(|| self.receiver.recv_timeout(limit).ok()));
        self.code.get()
    }

    /// Returns false if the command has ended.
    pub fn signal(&self, signal: Signal) -> bool {
        let is_running = self.wait(Duration::ZERO).is_none();
        if is_running {
            process::signal(self.pid, signal);
        }
        is_running
    }

    pub fn output(&self) -> String {
        text_of(&self.output)
    }
}

fn text_of(mut file: &File) -> String {
    let mut bytes = Vec::new();
    file.rewind().unwrap();
    file.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Drop for Job {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// The words before a command on a host. A shell makes its background jobs ignore SIGINT, which would be inherited.
fn clean_environment() -> [String; 5] {
    let path = format!("PATH={PROGRAMS}:{}:/usr/sbin:/usr/bin:/sbin:/bin", postgresql_bin().display());
    ["env", "-i", "--default-signal", "LANG=C.UTF-8", &path].map(String::from)
}

/// A line of a log, with the time of day.
pub fn stamp(text: &str) -> String {
    format!("{} {}\n", jiff::ZonedDateTime::now().strftime("%T%.3f"), text.trim_end())
}

fn inside(init: i32, file: &str) -> PathBuf {
    format!("/proc/{init}/root{file}").into()
}

fn pid_of(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap()
}

/// Runs a script outside the hosts.
#[track_caller]
pub fn shell(script: &str) {
    let output = run(Command::new("sh").args(["-ec", script]));
    assert_eq!(output.code, 0, "{script}: {}", output.stderr);
}
