//! The first half of a round: begins a command, and strikes with one or two faults, or plays a recovery sequence.

use std::time::Duration;

use rustix::process::Signal;

use crate::commands::{COMMANDS, Command, ONLY_LOOK, Order, Scene};
use crate::judge::{Case, judge};
use crate::operator::follow_advice;
use crate::recoveries::{RECOVERIES, Recovery};
use crate::{chaos, garbage};
use hastmon_harness::cluster::Cluster;
use hastmon_harness::cluster::faults::{FAULTS, Fault, Harm, KILL_DAEMON, Target};
use hastmon_harness::cluster::report::{Report, seconds};
use hastmon_harness::cluster::settings::{Choice, Settings};
use hastmon_harness::process;
use hastmon_harness::random::Random;
use hastmon_harness::time::{pause, wait_some};
use hastmon_harness::waiting::now;

/// The longest time between two faults. It is shorter than a lease, so the cluster is still reacting to the first.
const MAX_GAP_MS: usize = 2000;
/// The share of recovery sequences in a random mix. Each takes as long as several other rounds.
const RECOVERY_PERCENT: usize = 10;
/// MariaDB waits this long before it repeats a write of a log that has found the disk full.
const MARIADB_WRITE_DELAY: Duration = Duration::from_secs(60);
/// hastmon has reported such a server after this time. An earlier OK would not mean that the fault is over.
const MARIADB_NOTICE_TIME: Duration = Duration::from_secs(15);

/// The choices that depend only on the settings and the round's number.
pub(crate) struct Round {
    name: String,
    command: &'static Command,
    /// Each fault, with the pause before it.
    faults: Vec<(&'static Fault, Duration)>,
    power_loss: Option<&'static str>,
    /// If present, this is played instead of the command and the faults.
    recovery: Option<&'static Recovery>,
    random: Random,
}

impl Round {
    pub(crate) fn draw(settings: &Settings, number: u32) -> Self {
        let mut random = Random::new(u64::from(settings.seed) << 32 | u64::from(number));
        let commands = if settings.is_chaos { chaos::COMMANDS } else { COMMANDS };
        let mut command =
            Choice::new(commands, &settings.commands, |it| (it.name, it.weight_in(settings))).pick(&mut random);
        let choice = Choice::new(FAULTS, &settings.faults, |it| (it.name, it.weight_in(settings)));
        let (first, second) = (choice.pick(&mut random), choice.pick(&mut random));
        if first.harm == Harm::Job {
            command = &ONLY_LOOK;
        }
        // The command itself ends before its effects do. Early moments are preferred, because most steps are early.
        let span_ms = if first.harm == Harm::Command { command.span_ms / 2 } else { command.span_ms * 11 / 10 };
        let delay = random.ms(0, span_ms).min(random.ms(0, span_ms));
        let mut faults = vec![(first, delay), (second, random.ms(0, MAX_GAP_MS))];
        // A primary that fails right after its binary log has closed keeps commits for an operator; see docs/mariadb.md.
        let comes_alone = |fault: &Fault| fault.harm == Harm::Job || fault.name == "log-closes";
        if random.below(100) >= settings.two_faults_percent || comes_alone(first) || comes_alone(second) {
            faults.pop();
        }
        let victim = settings.pick_resource(&mut random, &["db", "db", "cache", "wiki", "shop", "vip", "stack", "job"]);
        let power_loss = (random.below(100) < settings.power_loss_percent).then_some(victim);
        let recovery = draw_recovery(settings, number, &mut random);
        Self { name: format!("{}/{number}", settings.seed), command, faults, power_loss, recovery, random }
    }

    pub(crate) fn play(&self, cluster: &Cluster) -> Report {
        let mut scene = Scene { cluster, random: self.random.clone() };
        let _garbage = cluster.settings.has("job").then(|| garbage::start(&cluster.site, self.random.clone()));
        let places = cluster.settings.resources.iter().map(|name| format!("{name} on {}", scene.primary(name)));
        let places = places.collect::<Vec<_>>().join(", ");
        cluster.site.log(&format!("===== round {} ({places})", self.name));
        let is_unattended = cluster.settings.is_chaos && self.faults.len() == 1;
        let mut case = Case { power_loss: self.power_loss, is_unattended, ..Case::new(cluster.settings.limits) };
        let work = cluster.settings.is_chaos.then(|| chaos::Work::start(cluster, &self.random));
        if let Some(recovery) = self.recovery {
            case.order.stops_service = true;
            let played = (recovery.play)(&mut scene, &mut case);
            let mut report = judge(&mut scene, case, format!("{} {} ({places})", self.name, recovery.name));
            report.findings.splice(..0, played.err());
            return report;
        }
        let resource = scene.resource(&["db", "db", "cache", "web", "wiki", "shop", "vip", "stack", "job"]);
        case.order = Order { resource, host: scene.member(), ..Order::default() };
        (self.command.prepare)(&mut case.order, &mut scene);

        let Order { resource, host, ref words, .. } = case.order;
        let primary = scene.primary(resource);
        let typed = if words.is_empty() { "SIGTERM" } else { words.trim_end() };
        let mut title = format!("{} {} ({host}# {typed}; {resource} on {primary})", self.name, self.command.name);
        if words.is_empty() {
            cluster.site.log(&format!("{host}# SIGTERM"));
            process::signal(wait_some("the daemon runs", || cluster.daemon(host)), Signal::TERM);
        } else if case.order.is_client {
            case.command = Some(cluster.begin_client(host, words));
        } else {
            case.command = Some(cluster.begin(host, words));
        }
        let memory_kills = || cluster.site.members().map(|member| member.groups.memory_kills()).sum::<u64>();
        let kills_before = memory_kills();
        title += &self.strike_all(&mut scene, &mut case, primary);
        if memory_kills() > kills_before {
            title += &format!(", {} killed for memory", memory_kills() - kills_before);
        }
        let mut report = judge(&mut scene, case, title);
        report.counts.extend(work.into_iter().flat_map(chaos::Work::finish));
        report
    }

    /// Returns when the faults have lasted for their time, and describes them.
    fn strike_all(&self, scene: &mut Scene, case: &mut Case, primary: &'static str) -> String {
        let (began, mut end) = (now(), now());
        let (mut text, mut struck) = (String::new(), Vec::new());
        for (fault, delay) in &self.faults {
            let target = aim(scene, case, fault, primary);
            let length = Duration::from_millis(scene.random.pick(fault.lengths_ms));
            pause(*delay);
            let at = now();
            let (fault, hit) = strike(fault, target);
            let entry = format!(" + {} {hit} at {:.2} s", fault.name, (at - began).as_secs_f64());
            scene.cluster.site.log(&format!("FAULT{entry}, which began {} ago", seconds(now() - at)));
            text += &entry;
            end = end.max(now() + length);
            if fault.name == "disk-full" && scene.cluster.settings.has("shop") {
                end = end.max(now() + MARIADB_NOTICE_TIME);
                case.limits.command += MARIADB_WRITE_DELAY;
                case.limits.recovery += MARIADB_WRITE_DELAY;
            }
            struck.push((fault.harm, at..now()));
        }
        pause(end.saturating_sub(now()));
        // Advice must also be safe while the fault lasts. It would end a pause, which has a check of its own.
        if self.command.name != "pause" && !case.is_unattended && scene.random.below(3) == 0 {
            follow_advice(scene);
        }
        case.must_keep_running =
            self.command.name == "pause" && matches!(struck[..], [(Harm::Command | Harm::Hastmon, _)]);
        for (harm, span) in struck {
            match harm {
                Harm::Command => {}
                Harm::Speed | Harm::SpeedOfPrimary => case.risks.push(span.start..now()),
                Harm::Server | Harm::Job => case.risks.push(span),
                Harm::Hastmon | Harm::Host => case.risks.push(span.start..span.start),
            }
        }
        format!("{text}, mended at {}", seconds(now() - began))
    }
}

fn draw_recovery(settings: &Settings, number: u32, random: &mut Random) -> Option<&'static Recovery> {
    let names = if settings.recoveries == "all" { "" } else { &settings.recoveries };
    let choice = Choice::new(RECOVERIES, names, |it| (it.name, usize::from((it.suits)(settings))));
    if !settings.recoveries.is_empty() {
        return Some(choice.in_turn(number));
    }
    let is_mix = settings.commands.is_empty() && settings.faults.is_empty() && !choice.is_empty();
    (is_mix && random.below(100) < RECOVERY_PERCENT).then(|| choice.pick(random))
}

fn aim<'a, 'b: 'a>(scene: &mut Scene<'b>, case: &'a Case, fault: &Fault, primary: &'static str) -> Target<'a> {
    let (cluster, standby, any) = (scene.cluster, scene.node_except(primary), scene.member());
    let host = match fault.harm {
        Harm::SpeedOfPrimary => primary,
        Harm::Server => scene.random.pick(&[primary, standby]),
        _ => scene.random.pick(&[primary, primary, standby, standby, case.order.host, any]),
    };
    let others: Vec<_> = cluster.settings.members.iter().copied().filter(|member| *member != host).collect();
    Target {
        cluster,
        host: cluster.site.machine(host),
        other: scene.random.pick(&others),
        resource: case.order.resource,
        command: case.command.as_ref(),
        lot: scene.random.below(1 << 16),
    }
}

/// Returns the fault that has struck, and what it hit. If there is nothing to hit, a daemon is killed instead.
fn strike(fault: &'static Fault, mut target: Target) -> (&'static Fault, String) {
    if let Some(hit) = (fault.strike)(&target) {
        return (fault, hit);
    }
    if !target.cluster.site.members().any(|member| member.is_on()) {
        return (fault, "nothing".to_owned());
    }
    let hosts: Vec<_> = [target.host].into_iter().chain(target.cluster.site.members()).collect();
    let hit = wait_some("a daemon runs", || {
        hosts.iter().find_map(|host| {
            target.host = host;
            (KILL_DAEMON.strike)(&target)
        })
    });
    (&KILL_DAEMON, hit)
}
