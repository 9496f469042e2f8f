//! The faults. To add one, add an entry to `FAULTS`; `Cluster::mend` must end it.

use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::machine::{Job, Machine, Shortage};
use crate::cluster::{Cluster, DATA};
use crate::process;
use crate::time::pause;

/// From less than a heartbeat to more than a takeover.
const ANY_LENGTH_MS: &[u64] = &[500, 2000, 4000, 6000, 9000];
/// Long enough for another node to take over.
const TAKEOVER_MS: &[u64] = &[7000, 9000];
const MOMENT_MS: &[u64] = &[200];
/// So many lost packets sometimes cause a failover.
const LOST_SHARE: f64 = 0.3;
/// How long a primary is starved before it is cut off.
const STARVED_BEFORE_CUT: Duration = Duration::from_millis(1500);

/// The victim of a fault. This decides where it strikes, and which losses are accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// The operator's command. No key may be lost, and a paused service keeps running.
    Command,
    /// One of hastmon's processes, or the provider of a route. A paused service keeps running.
    Hastmon,
    /// A server on a data node.
    Server,
    /// A host or its network.
    Host,
    /// The speed of a host or of its network. A failover can begin at any time while the fault lasts.
    Speed,
    /// The speed of the primary, and then its network.
    SpeedOfPrimary,
}

pub struct Fault {
    pub name: &'static str,
    /// How often it is chosen, relative to the others.
    pub weight: usize,
    pub harm: Harm,
    /// The times after which it may be mended.
    pub lengths_ms: &'static [u64],
    pub strike: Strike,
}

/// Says what was hit, or returns `None` if there was nothing.
type Strike = fn(&Target) -> Option<String>;

const fn fault(name: &'static str, weight: usize, harm: Harm, lengths_ms: &'static [u64], strike: Strike) -> Fault {
    Fault { name, weight, harm, lengths_ms, strike }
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
    fault("kill-server", 4, Harm::Server, MOMENT_MS, |at| match at.resource {
        "db" => at.kill(at.host.process_in(&format!("{DATA}/postmaster.pid"))?, "postmaster"),
        "cache" => at.kill_titled(|title| program(title) == "redis-server"),
        "wiki" => {
            at.kill_titled(|title| program(title) == "python3" || title.starts_with(crate::cluster::wiki::WORKER_TITLE))
        }
        "stack" => {
            at.kill_titled(|title| program(title) == "python3" && title.contains(crate::cluster::stack::PROGRAM))
        }
        "shop" => at.kill_titled(|title| program(title) == "mariadbd"),
        _ => at.kill_titled(|title| program(title).starts_with("nginx")),
    }),
    fault("kill-command", 3, Harm::Command, MOMENT_MS, |at| at.signal_command(Signal::KILL)),
    fault("ctrl-c", 3, Harm::Command, MOMENT_MS, |at| at.signal_command(Signal::INT)),
    fault("slow-starts", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::ProgramStarts)),
    fault("slow-processor", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::Processor)),
    fault("low-memory", 2, Harm::Speed, &[4000, 8000], |at| at.starve(Shortage::Memory)),
    fault("slow-starts-cut", 3, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::ProgramStarts)),
    fault("slow-processor-cut", 2, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::Processor)),
    fault("low-memory-cut", 2, Harm::SpeedOfPrimary, TAKEOVER_MS, |at| at.starve_and_cut(Shortage::Memory)),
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
    /// A random number that chooses among several processes.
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
        let (title, pid) = found.get(self.lot.checked_rem(found.len())?)?;
        self.kill(*pid, title.trim_end())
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

/// The file name in the first word of a title.
pub fn program(title: &str) -> &str {
    title.split(' ').next().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}

fn is_helper(title: &str) -> bool {
    let is_worker = title.starts_with("hastmon: ") && title.split(' ').nth(2).is_some_and(|role| role.starts_with('('));
    program(title).starts_with("hastmon") && program(title) != "hastmonctl" && !is_worker
}
