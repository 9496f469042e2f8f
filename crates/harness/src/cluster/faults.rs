//! The faults. To add one, add an entry to `FAULTS`. It must end by itself, or by `Cluster::mend`.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::job::faults::{self as script, DIE, FAIL, HANG};
use crate::cluster::machine::{Job, Machine, Shortage};
use crate::cluster::settings::Settings;
use crate::cluster::sickness::{SickDisk, Sickness};
use crate::cluster::{Cluster, DATA, job, shop, stack, wiki};
use crate::process;
use crate::time::pause;
use crate::waiting::within;

/// From less than a heartbeat to more than a takeover.
const ANY_LENGTH_MS: &[u64] = &[500, 2000, 4000, 6000, 9000];
/// Long enough for another node to take over.
const TAKEOVER_MS: &[u64] = &[7000, 9000];
const MOMENT_MS: &[u64] = &[200];
/// So many lost packets sometimes cause a failover.
const LOST_SHARE: f64 = 0.3;
/// How long a primary is starved before it is cut off.
const STARVED_BEFORE_CUT: Duration = Duration::from_millis(1500);
/// Redis has failed after 5 s of silence, and the other databases after 10 s.
const HANGS_MS: &[u64] = &[2000, 7000, 13000];
/// A primary of PostgreSQL gives way after 2 s on a full disk.
const FULL_DISK_MS: &[u64] = &[1000, 4000, 7000];
/// A closed binary log shows at the next proof row. An earlier OK would not mean that the fault is over.
const CLOSED_LOG_MS: &[u64] = &[5000];
/// The service of wiki has logged the error of its last failed write after this time.
const ERROR_DELAY: Duration = Duration::from_secs(1);

/// The victim of a fault. This decides where it strikes, and which losses are accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// The operator's command. No key may be lost, and a paused service keeps running.
    Command,
    /// One of hastmon's processes, or the provider of a route. A paused service keeps running.
    Hastmon,
    /// A server on a data node, or its disk.
    Server,
    /// A host or its network.
    Host,
    /// The speed of a host or of its network. A failover can begin at any time while the fault lasts.
    Speed,
    /// The speed of the primary, and then its network.
    SpeedOfPrimary,
    /// The hooks of job, or the processes that call them. Such a fault meets no command and no other fault.
    Job,
}

pub struct Fault {
    pub name: &'static str,
    /// How often it is chosen, relative to the others.
    weight: usize,
    pub harm: Harm,
    /// The times after which it may be mended.
    pub lengths_ms: &'static [u64],
    pub strike: Strike,
    /// Whether a run has the hosts and resources for it.
    suits: fn(&Settings) -> bool,
}

/// Says what was hit, or returns `None` if there was nothing.
type Strike = fn(&Target) -> Option<String>;

const fn fault(name: &'static str, weight: usize, harm: Harm, lengths_ms: &'static [u64], strike: Strike) -> Fault {
    Fault { name, weight, harm, lengths_ms, strike, suits: |_| true }
}

const fn of_job(name: &'static str, strike: Strike) -> Fault {
    fault(name, 1, Harm::Job, MOMENT_MS, strike).only_if(|run| run.has("job") && !run.is_pair())
}

impl Fault {
    const fn only_if(self, suits: fn(&Settings) -> bool) -> Self {
        Self { suits, ..self }
    }

    pub fn weight_in(&self, settings: &Settings) -> usize {
        if (self.suits)(settings) { self.weight } else { 0 }
    }
}

pub const FAULTS: &[Fault] = &[
    fault("power", 14, Harm::Host, ANY_LENGTH_MS, |at| at.on_host(Machine::power_off)),
    fault("power-both", 2, Harm::Host, ANY_LENGTH_MS, |at| {
        let nodes: Vec<_> = at.cluster.site.nodes().filter(|node| node.is_on()).collect();
        nodes.iter().for_each(|node| node.freeze());
        nodes.iter().for_each(|node| node.power_off());
        Some("all data nodes".to_owned())
    }),
    fault("freeze", 6, Harm::Host, &[1500, 5000, 5000], |at| at.on_host(Machine::freeze)),
    fault("blackout", 5, Harm::Host, ANY_LENGTH_MS, |at| {
        at.cluster.site.black_out();
        Some("all hosts".to_owned())
    }),
    fault("loss", 3, Harm::Speed, &[4000, 8000], |at| {
        at.cluster.site.lose_packets(at.host.name, LOST_SHARE);
        Some(at.host.name.to_owned())
    }),
    fault("unplug", 3, Harm::Host, ANY_LENGTH_MS, |at| at.on_host(Machine::unplug)),
    fault("silence", 3, Harm::Host, ANY_LENGTH_MS, |at| at.on_host(Machine::silence)),
    fault("cut", 6, Harm::Host, ANY_LENGTH_MS, |at| {
        at.cluster.site.cut(at.host.name, at.other);
        Some(format!("{}-{}", at.host.name, at.other))
    }),
    fault("provider", 3, Harm::Hastmon, ANY_LENGTH_MS, |at| {
        let status = [503, 429][at.lot % 2];
        at.cluster.cloud.state().failure = Some(status);
        Some(format!("HTTP {status}"))
    }),
    KILL_DAEMON,
    fault("kill-worker", 4, Harm::Hastmon, MOMENT_MS, |at| {
        at.kill_titled(|title| title.starts_with(&format!("hastmon: {} (", at.resource)))
    }),
    fault("kill-helper", 4, Harm::Hastmon, MOMENT_MS, |at| at.kill_titled(is_helper)),
    fault("kill-server", 4, Harm::Server, MOMENT_MS, |at| {
        let mut found = servers(at.host, at.resource);
        if at.resource == "wiki" {
            found.extend(at.host.titled(|title| title.starts_with(wiki::WORKER_TITLE)));
        }
        at.kill_one(&found)
    }),
    fault("server-hangs", 3, Harm::Server, MOMENT_MS, |at| at.suspend_server()),
    fault("disk-full", 3, Harm::Server, MOMENT_MS, |at| at.fill_disk()),
    fault("write-error", 3, Harm::Server, TAKEOVER_MS, |at| at.lose_writes())
        .only_if(|run| run.has("wiki") || run.has("stack")),
    fault("log-closes", 3, Harm::Server, CLOSED_LOG_MS, |at| {
        (at.host.is_running() && shop::close_binary_log(at.host)).then(|| at.host.name.to_owned())
    })
    .only_if(|run| run.has("shop")),
    fault("kill-command", 3, Harm::Command, MOMENT_MS, |at| at.signal_command(Signal::KILL)),
    fault("ctrl-c", 3, Harm::Command, MOMENT_MS, |at| at.signal_command(Signal::INT)),
    fault("slow-starts", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::ProgramStarts)),
    fault("slow-processor", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::Processor)),
    fault("low-memory", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::Memory)),
    fault("slow-starts-cut", 3, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::ProgramStarts)),
    fault("slow-processor-cut", 2, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::Processor)),
    fault("low-memory-cut", 2, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::Memory)),
    of_job("freeze-daemon", script::freeze_daemon),
    of_job("freeze-worker", script::freeze_worker),
    of_job("lose-daemon", script::lose_daemon),
    of_job("lose-daemon-and-worker", script::lose_daemon_and_worker),
    of_job("terminate", |at| script::terminate(at, &[Signal::TERM])),
    of_job("terminate-twice", |at| script::terminate(at, &[Signal::TERM, Signal::TERM])),
    of_job("reloads", script::reload_files),
    of_job("kill-status", |at| script::spoil_hook(at, "status", DIE)),
    of_job("kill-start", |at| script::spoil_hook(at, "start", DIE)),
    of_job("kill-stop", |at| script::spoil_hook(at, "stop", DIE)),
    of_job("slow-hooks", script::slow_down_hooks),
    of_job("start-hangs", |at| script::spoil_hook(at, "start", HANG)),
    of_job("starts-fail", script::fail_starts),
    of_job("stop-hangs", |at| script::spoil_hook(at, "stop", HANG)),
    of_job("stop-fails", |at| script::spoil_hook(at, "stop", FAIL)),
];

/// This fault also replaces one that finds nothing to hit.
pub const KILL_DAEMON: Fault =
    fault("kill-daemon", 6, Harm::Hastmon, MOMENT_MS, |at| at.kill(at.cluster.daemon(at.host.name)?, "daemon"));

pub fn named(name: &str) -> &'static Fault {
    FAULTS.iter().find(|fault| fault.name == name).expect(name)
}

pub struct Target<'a> {
    pub cluster: &'a Cluster,
    pub host: &'a Machine,
    /// Another member.
    pub other: &'static str,
    pub resource: &'static str,
    pub command: Option<&'a Job>,
    /// A random number that chooses among several processes or lengths.
    pub lot: usize,
}

impl Target<'_> {
    fn on_host(&self, act: fn(&Machine)) -> Option<String> {
        self.host.is_on().then(|| {
            act(self.host);
            self.host.name.to_owned()
        })
    }

    fn kill(&self, pid: i32, what: &str) -> Option<String> {
        process::signal(pid, Signal::KILL);
        Some(format!("{} '{what:.50}'", self.host.name))
    }

    /// Kills one of the processes with such a title, other than the daemon.
    fn kill_titled(&self, wanted: impl Fn(&str) -> bool) -> Option<String> {
        let (mut found, daemon) = (self.host.titled(wanted), self.cluster.daemon(self.host.name));
        found.retain(|(_, pid)| Some(*pid) != daemon);
        self.kill_one(&found)
    }

    fn kill_one(&self, found: &[(String, i32)]) -> Option<String> {
        let (title, pid) = found.get(self.lot.checked_rem(found.len())?)?;
        self.kill(*pid, title.trim_end())
    }

    pub(super) fn span(&self, choices_ms: &[u64]) -> Duration {
        Duration::from_millis(choices_ms[self.lot % choices_ms.len()])
    }

    /// Suspends a server with its children for a while, or until hastmon kills it.
    fn suspend_server(&self) -> Option<String> {
        // Without a control group, SIGCONT would also resume a Redis that hastmon has suspended. See docs/redis.md.
        let has_groups = self.cluster.settings.has_groups && self.host.groups.has_version_2();
        if !self.host.is_running() || self.resource == "cache" && !has_groups {
            return None;
        }
        let (title, server) = servers(self.host, self.resource).into_iter().min_by_key(|(_, pid)| *pid)?;
        let (span, mut suspended) = (self.span(HANGS_MS), Vec::new());
        let list = || {
            suspended.extend(process::tree(server));
            suspended.clone()
        };
        process::signal_all(list, Signal::STOP);
        let was_killed = within(span, || !process::alive(server));
        suspended.into_iter().for_each(|pid| process::signal(pid, Signal::CONT));
        let end = if was_killed { "until it was killed".to_owned() } else { format!("for {span:?}") };
        Some(format!("{} '{:.50}' {end}", self.host.name, title.trim_end()))
    }

    /// Keeps the disk with the data and the state directory full for a while.
    fn fill_disk(&self) -> Option<String> {
        if !self.host.is_running() {
            return None;
        }
        let (span, earlier_errors) = (self.span(FULL_DISK_MS), self.host.read(wiki::ERRORS));
        let full = SickDisk::begin(&self.host.path("/var/lib"), Sickness::Full);
        pause(span);
        drop(full);
        if self.cluster.settings.has("wiki") {
            // hastmon has not caused the errors that SQLite has returned on the full disk.
            rustix::fs::syncfs(std::fs::File::open(self.host.path("/var/lib")).unwrap()).unwrap();
            pause(ERROR_DELAY);
            self.host.save(wiki::ERRORS, &earlier_errors);
        }
        Some(format!("{} for {span:?}", self.host.name))
    }

    /// Makes the disk lose writes for a while. A power loss then takes the cache, which still has them.
    fn lose_writes(&self) -> Option<String> {
        if !self.host.is_running() {
            return None;
        }
        let (span, earlier_errors) = (self.span(FULL_DISK_MS), self.host.read(wiki::ERRORS));
        let full = self.host.lose_writes();
        pause(span);
        drop(full);
        pause(ERROR_DELAY);
        self.host.power_off();
        // hastmon has not caused the errors that SQLite has returned on that disk.
        let errors = Path::new(wiki::ERRORS).file_name().unwrap();
        std::fs::write(self.cluster.site.logs().join(self.host.name).join(errors), earlier_errors).unwrap();
        Some(format!("{} for {span:?}", self.host.name))
    }

    fn signal_command(&self, signal: Signal) -> Option<String> {
        self.command?.signal(signal).then(|| "hastmonctl".to_owned())
    }

    fn starve(&self, shortage: Shortage) -> Option<String> {
        (self.host.is_running() && self.host.starve(shortage)).then(|| self.host.name.to_owned())
    }

    fn starve_and_cut(&self, shortage: Shortage) -> Option<String> {
        self.starve(shortage)?;
        pause(STARVED_BEFORE_CUT);
        self.on_host(Machine::silence)
    }
}

/// The titles and IDs of the main processes of a resource's servers on a host.
pub fn servers(host: &Machine, resource: &str) -> Vec<(String, i32)> {
    let python = |file: &str| host.titled(|title| program(title) == "python3" && title.contains(file));
    match resource {
        "db" => {
            Vec::from_iter(host.process_in(&format!("{DATA}/postmaster.pid")).map(|pid| ("postmaster".into(), pid)))
        }
        "cache" => host.titled(|title| program(title) == "redis-server"),
        "wiki" => python("wiki.py"),
        "stack" => python(stack::PROGRAM),
        "shop" => host.titled(|title| program(title) == "mariadbd"),
        "job" => host.titled(|title| title == job::SERVICE_TITLE),
        _ => host.titled(|title| program(title).starts_with("nginx")),
    }
}

/// The file name in the first word of a title.
pub fn program(title: &str) -> &str {
    title.split(' ').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}

fn is_helper(title: &str) -> bool {
    let is_worker = title.starts_with("hastmon: ") && title.split(' ').nth(2).is_some_and(|role| role.starts_with('('));
    program(title).starts_with("hastmon") && program(title) != "hastmonctl" && !is_worker
}
