//! Sequences in which an operator recovers from a failure. One takes the place of a round's command and faults. To add
//! one, add an entry to `RECOVERIES`.
//!
//! The judge expects every acknowledged write on the final primary. A sequence excuses writes only after an order that
//! has given them up.

pub(crate) mod advice;
mod files;
mod old_release;

use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::commands::Scene;
use crate::judge::Case;
use hastmon_harness::cluster::faults::program;
use hastmon_harness::cluster::machine::{DATABASE_HOME, Machine};
use hastmon_harness::cluster::protocols::Postgresql;
use hastmon_harness::cluster::report::{Check, Finding, seconds};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::sickness::{SickDisk, Sickness};
use hastmon_harness::cluster::site::{WITNESS, has_address};
use hastmon_harness::cluster::{ASK_INTERVAL, Cluster, shop, stack, wiki};
use hastmon_harness::process;
use hastmon_harness::time::{pause, wait_some};
use hastmon_harness::waiting::{now, within};

/// Longer than a lease, so all nodes have noticed a change by then.
const BEYOND_LEASE: Duration = Duration::from_secs(5);
/// The vote records show how far writes were acknowledged, and are updated every 10 s.
const BEYOND_FLOOR_INTERVAL: Duration = Duration::from_secs(14);
/// Restored hosts get this long to start db before the survivor boots. They may also wait for the survivor.
const HEAD_START: Duration = Duration::from_secs(30);

pub(crate) struct Recovery {
    pub(crate) name: &'static str,
    /// Whether a run has the hosts and resources for it.
    pub(crate) suits: fn(&Settings) -> bool,
    pub(crate) play: fn(&mut Scene, &mut Case) -> Result<(), Finding>,
}

pub(crate) const RECOVERIES: &[Recovery] = &[
    Recovery { name: "ended-forcing", suits: has_usual_servers, play: end_a_forcing },
    Recovery {
        name: "restored-rebuild",
        suits: has_usual_servers,
        play: |scene, case| restore_hosts(scene, case, Remedy::Rebuild),
    },
    Recovery {
        name: "restored-force",
        suits: has_usual_servers,
        play: |scene, case| restore_hosts(scene, case, Remedy::Force),
    },
    Recovery { name: "new-witness", suits: has_witness_too, play: reinstall_the_witness },
    Recovery { name: "standby-shutdown", suits: has_witness_too, play: shut_the_standby_down },
    Recovery { name: "old-release", suits: has_witness_too, play: old_release::boot_the_standby },
    Recovery { name: "mixed-releases", suits: has_witness_too, play: old_release::fail_over_between_releases },
    Recovery { name: "vetoed-standby", suits: has_witness_too, play: old_release::veto_between_releases },
    Recovery { name: "replaced-host", suits: has_usual_servers, play: return_a_replaced_host },
    Recovery { name: "stuck-route", suits: |run| run.has("web"), play: move_without_the_route },
    Recovery { name: "failing-optional", suits: |run| run.has("wiki"), play: fail_the_optional_part },
    Recovery { name: "mapped-writer", suits: files::suits, play: files::lose_a_mapped_writer },
    Recovery { name: "large-file", suits: files::suits, play: files::rewrite_a_large_file },
    Recovery { name: "single-file", suits: files::suits, play: files::replace_a_single_file },
    Recovery { name: "recovered-files", suits: files::suits, play: files::recover_without_the_last_primary },
    Recovery { name: "discarded-files", suits: files::suits, play: files::discard_from_the_new_primary },
    Recovery { name: "edited-script", suits: |run| run.has("wiki"), play: edit_a_script_on_one_host },
    Recovery { name: "pulled-image", suits: |run| run.has("stack") && !run.is_pair(), play: boot_with_a_new_image },
    Recovery {
        name: "failed-start",
        suits: |run| run.has("stack") && run.members.contains(&WITNESS),
        play: fail_a_start,
    },
    Recovery { name: "lost-spare", suits: Settings::is_pair, play: lose_the_idle_host },
    Recovery { name: "stopped-pair", suits: Settings::is_pair, play: take_a_stopped_resource_over },
    Recovery { name: "two-takeovers", suits: |run| run.is_pair() && run.has("db"), play: take_over_in_turn },
    Recovery { name: "stale-takeover", suits: has_two_copies_of_database, play: take_over_on_a_stale_copy },
    Recovery {
        name: "withdrawn-takeover",
        suits: |run| run.is_pair() && has_one_database(run),
        play: advice::withdraw_a_takeover,
    },
    Recovery { name: "both-sides", suits: has_one_database, play: advice::write_on_both_sides },
    Recovery {
        name: "missed-restore",
        suits: |run| run.has("db") && has_one_database(run),
        play: advice::restore_without_the_standby,
    },
    Recovery { name: "restored-standby", suits: has_one_database, play: advice::restore_the_standby },
    Recovery { name: "early-standby", suits: has_one_database, play: advice::boot_the_standby_first },
    Recovery {
        name: "dying-switchover",
        suits: |run| run.is_pair() && has_one_database(run),
        play: advice::switch_over_from_a_dying_host,
    },
    Recovery {
        name: "standby-disk-full",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Standby, Sickness::Full),
    },
    Recovery {
        name: "standby-disk-fails",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Standby, Sickness::Failing),
    },
    Recovery {
        name: "standby-disk-hangs",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Standby, Sickness::Hung),
    },
    Recovery {
        name: "primary-disk-full",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Primary, Sickness::Full),
    },
    Recovery {
        name: "primary-disk-fails",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Primary, Sickness::Failing),
    },
    Recovery {
        name: "primary-disk-hangs",
        suits: is_pair_with_database,
        play: |scene, case| sicken(scene, case, Victim::Primary, Sickness::Hung),
    },
];

fn has_usual_servers(settings: &Settings) -> bool {
    matches!(settings.resources, ["db", "cache", "web"] | ["db", "cache", "web", "job"]) && !settings.is_pair()
}

fn has_witness_too(settings: &Settings) -> bool {
    has_usual_servers(settings) && settings.members.contains(&WITNESS)
}

/// The clients of wiki and stack count every error of a disk as hastmon's.
fn has_two_copies_of_database(settings: &Settings) -> bool {
    let is_plain = |resource: &&str| ["db", "shop", "cache", "web"].contains(resource);
    let nodes = settings.members.iter().filter(|member| **member != WITNESS);
    nodes.count() == 2 && (settings.has("db") || settings.has("shop")) && settings.resources.iter().all(is_plain)
}

fn has_one_database(settings: &Settings) -> bool {
    settings.resources.len() == 1 && has_two_copies_of_database(settings)
}

fn is_pair_with_database(settings: &Settings) -> bool {
    settings.is_pair() && has_two_copies_of_database(settings)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Victim {
    Primary,
    Standby,
}

/// An order that accepts a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// Gives up the writes that only this node has.
    Rebuild,
    /// Gives up the writes that this node lacks.
    Force,
}

impl Remedy {
    fn words(self, resource: &str) -> String {
        match self {
            Self::Rebuild => format!("replica rebuild {resource}"),
            Self::Force => format!("takeover {resource}"),
        }
    }

    fn is_advised(self, text: &str, node: &str, resource: &str) -> bool {
        text.contains(&format!("run on {node}: hastmonctl {}", self.words(resource)))
    }

    fn confirmed_words(self, resource: &str) -> String {
        self.words(resource).replacen(' ', " --yes ", 1)
    }

    fn order(self, cluster: &Cluster, node: &str, resource: &str) -> Result<(), Finding> {
        succeed(cluster, node, &self.confirmed_words(resource))
    }
}

/// A standby is cut off and forced. The operator takes that back, while the primary goes on with its quorum.
fn end_a_forcing(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, began) = (scene.cluster, now());
    let standby = cluster.site.machine(scene.standby("db"));
    standby.silence();
    case.risks.push(began..now());
    pause(BEYOND_LEASE);
    await_rows(cluster, "db serves without the standby")?;

    Remedy::Force.order(cluster, standby.name, "db")?;
    pause(scene.random.ms(0, 3000));
    succeed(cluster, standby.name, "role secondary db")?;
    require(cluster, "the forcing ends", || !has_address(&standby.routes(), "db"))?;
    pause(BEYOND_LEASE);
    // The first order has accepted two primaries, and the second has given up the rows of the standby's local client.
    cluster.watch.excuse_address("db");
    cluster.clients.rows.give_up(|row| row.acked > began && row.is_from(standby.name));
    await_rows(cluster, "db serves after the forcing")?;

    if scene.random.below(2) == 0 {
        standby.power_off();
    }
    cluster.mend();
    rebuild_if_advised(cluster, standby.name)
}

/// All hosts fail. All but one are restored from images, and start first. `remedy` is the operator's choice for the
/// survivor's copies.
fn restore_hosts(scene: &mut Scene, case: &mut Case, remedy: Remedy) -> Result<(), Finding> {
    let (cluster, survivor, began) = (scene.cluster, scene.standby("db"), now());
    let restored: Vec<_> = cluster.site.members().filter(|member| member.name != survivor).collect();
    restored.iter().for_each(|member| member.save_image());
    case.risks.push(began..now());
    pause(BEYOND_FLOOR_INTERVAL);
    await_ok(cluster, survivor)?;
    lose(cluster, case, &cluster.site.members().collect::<Vec<_>>());

    let failed = now();
    for member in restored {
        member.restore_image();
        cluster.power_on(member);
    }
    within(HEAD_START, || is_served(cluster, failed));
    pause(scene.random.ms(1000, 4000));
    cluster.mend();

    let mut undecided = vec!["db", "cache"];
    let offers_both = |text: &str, resource: &str| {
        [Remedy::Rebuild, Remedy::Force].iter().all(|remedy| remedy.is_advised(text, survivor, resource))
    };
    while let Some(resource) = await_advice(cluster, survivor, &mut undecided, offers_both)? {
        remedy.order(cluster, survivor, resource)?;
        let period = match remedy {
            Remedy::Rebuild => began..failed,
            Remedy::Force => {
                let has_moved = || cluster.site.holder(resource).is_some_and(|node| node.name == survivor);
                require(cluster, "the survivor serves", has_moved)?;
                for node in cluster.site.nodes().filter(|node| node.name != survivor) {
                    bring_in_sync(cluster, node.name, resource)?;
                }
                failed..now()
            }
        };
        if resource == "db" {
            let rows = &cluster.clients.rows;
            rows.give_up(|row| period.contains(&row.acked) && (row.acked < failed || !row.is_from(survivor)));
        } else {
            case.risks.push(period);
        }
    }
    Ok(())
}

/// The standby and the witness are lost together. A new witness, or else the advice, must bring db back.
fn reinstall_the_witness(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, primary) = (scene.cluster, scene.primary("db"));
    let [standby, witness] = [scene.standby("db"), WITNESS].map(|name| cluster.site.machine(name));
    lose(cluster, case, &[standby, witness]);
    require(cluster, "db stops without a quorum", || cluster.site.holder("db").is_none())?;
    cluster.reinstall(witness);
    // Until the witness is heard, the advice is that for a lost quorum.
    require(cluster, "the new witness answers", || {
        let view = cluster.view(primary);
        view["nodes"].as_array().into_iter().flatten().any(|node| node["name"] == WITNESS && node["up"] == true)
    })?;
    pause(BEYOND_LEASE * 2);

    let (since, command) = (now(), format!("hastmonctl {}", Remedy::Force.words("db")));
    require(cluster, "db starts, or explain names a command", || {
        is_served(cluster, since) || unwrapped(cluster, primary, "explain db").contains(&command)
    })?;
    if !is_served(cluster, since) {
        // This copy has all rows, so the order gives up none.
        Remedy::Force.order(cluster, primary, "db")?;
    }
    await_rows(cluster, "db serves without the standby")
}

/// The witness is off, and the standby is shut down in order. Its last votes must leave the primary as the only copy.
fn shut_the_standby_down(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let cluster = scene.cluster;
    let standby = cluster.site.machine(scene.standby("db"));
    lose(cluster, case, &[cluster.site.machine(WITNESS)]);
    pause(BEYOND_LEASE);

    cluster.site.log(&format!("{} shuts down", standby.name));
    let daemon = wait_some("the daemon runs", || cluster.daemon(standby.name));
    standby.disable_restarts();
    process::signal(daemon, Signal::TERM);
    let stopped = require(cluster, "the daemon ends", || !process::alive(daemon));
    standby.shut_down();
    stopped?;
    pause(BEYOND_LEASE * 2);
    await_rows(cluster, "db serves after the standby's shutdown")
}

/// The primary fails, and a new host takes its name and address. Later the old host is switched on instead of the new.
fn return_a_replaced_host(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let cluster = scene.cluster;
    let host = cluster.site.machine(scene.primary("db"));
    lose(cluster, case, &[host]);
    host.save_image();
    let since = now();
    require(cluster, "all resources fail over", || cluster.clients.unserved(since).is_empty())?;
    cluster.reinstall(host);
    await_ok(cluster, host.name)?;
    if scene.random.below(2) == 0 {
        succeed(cluster, host.name, &format!("switchover db {}", host.name))?;
        await_ok(cluster, host.name)?;
    }
    lose(cluster, case, &[host]);
    host.restore_image();
    cluster.mend();
    rebuild_if_advised(cluster, host.name)
}

/// The provider accepts each request, but leaves the route where it is. After a move, web must return there.
fn move_without_the_route(scene: &mut Scene, _: &mut Case) -> Result<(), Finding> {
    let (cluster, first, other) = (scene.cluster, scene.primary("web"), scene.standby("web"));
    require(cluster, "the route leads to web", || cluster.cloud.holder() == Some(first))?;
    cluster.cloud.state().failed_actions = u32::MAX;
    let command = cluster.begin(first, &format!("switchover web {other}"));
    require(cluster, "web moves", || cluster.site.holders("web") == [other])?;
    require(cluster, "cluster reports the route", || cluster.view(other)["level"] != "ok")?;
    require(cluster, "web returns to its route", || cluster.site.holders("web") == [first])?;
    cluster.finish(&command, cluster.settings.limits.command);
    stays_up(cluster, "web", || pause(BEYOND_LEASE))
}

/// The worker of wiki fails at each start for a while.
fn fail_the_optional_part(scene: &mut Scene, _: &mut Case) -> Result<(), Finding> {
    let cluster = scene.cluster;
    let primary = cluster.site.machine(scene.primary("wiki"));
    let workers = || primary.titled(|title| title.starts_with(wiki::WORKER_TITLE));
    require(cluster, "the worker runs", || !workers().is_empty())?;
    let mut outcome = Ok(());
    stays_up(cluster, "wiki", || {
        primary.save(wiki::WORKER_FAILS, "");
        workers().into_iter().for_each(|(_, pid)| process::signal(pid, Signal::KILL));
        pause(BEYOND_LEASE * 3);
        let reported = require(cluster, "cluster reports the worker", || cluster.view(primary.name)["level"] != "ok");
        primary.shell(&format!("rm {}", wiki::WORKER_FAILS));
        let restarted = require(cluster, "the worker runs again", || !workers().is_empty());
        outcome = reported.and(restarted);
    })?;
    outcome
}

/// The stack does not start on the standby. After a boot that node is still not ready, until the operator says so.
fn fail_a_start(scene: &mut Scene, _: &mut Case) -> Result<(), Finding> {
    let (cluster, primary) = (scene.cluster, scene.primary("stack"));
    let standby = cluster.site.nodes().find(|node| node.name != primary).unwrap();
    standby.save(stack::MIGRATION, "exit 1");
    cluster.order(primary, &format!("switchover stack {}", standby.name));
    let returned = require(cluster, "the stack has returned", || {
        cluster.site.holders("stack") == [primary]
            && cluster.ask(standby.name, "status stack").contains("role: secondary")
    });
    standby.shell(&format!("rm {}; sync", stack::MIGRATION));
    returned?;
    standby.power_off();
    cluster.power_on(standby);
    let is_reported = || cluster.ask(WITNESS, "cluster").contains("its last start has failed");
    require(cluster, "the node is still not ready", is_reported)?;
    succeed(cluster, standby.name, "role secondary stack")
}

/// A script of wiki is edited only on the primary, and the edit is undone later.
fn edit_a_script_on_one_host(scene: &mut Scene, _: &mut Case) -> Result<(), Finding> {
    let cluster = scene.cluster;
    let primary = cluster.site.machine(scene.primary("wiki"));
    primary.shell("echo '# edited' >>/var/lib/wiki-worker");
    cluster.ctl(primary.name, &["check"]);
    // The second comparison confirms the difference.
    pause(Duration::from_secs(45));
    let is_named = || unwrapped(cluster, primary.name, "cluster").contains("/var/lib/wiki-worker differs");
    let reported = require(cluster, "cluster names the script", is_named);
    primary.shell("sed -i '/^# edited/d' /var/lib/wiki-worker; sync -f /var/lib");
    cluster.ctl(primary.name, &["check"]);
    reported.and(await_ok(cluster, primary.name))
}

/// Both nodes have pulled another version of the stack's image when all hosts lose their power. Nobody has ordered that
/// version, so the earlier one must return.
fn boot_with_a_new_image(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, primary) = (scene.cluster, scene.cluster.site.machine(scene.primary("stack")));
    // An earlier round may have upgraded the stack.
    let running = primary.read(stack::STARTED_IMAGE);
    let name_image = |version: &str| {
        for node in cluster.site.nodes() {
            node.save(stack::IMAGE, version);
            node.sync();
        }
    };
    name_image(&format!("{}\n", running.trim_end().parse::<u64>().unwrap() + 1));
    pause(scene.random.ms(0, 3000));
    lose(cluster, case, &cluster.site.members().collect::<Vec<_>>());
    let since = now();
    cluster.mend();
    let served = require(cluster, "the stack serves", || !cluster.clients.unserved(since).contains(&"stack"));
    let version = primary.read(stack::STARTED_IMAGE);
    name_image(&running);
    served?;
    if version != running || cluster.site.holders("stack") != [primary.name] {
        return Err((
            Check::NoRecovery,
            format!("the new version has started without an order: {}", cluster.summary()),
        ));
    }
    Ok(())
}

/// Moves all resources to the primary of one. Returns that host and the standby.
fn gather<'a>(scene: &mut Scene<'a>, resource: &str) -> Result<[&'a Machine; 2], Finding> {
    let (cluster, busy, idle) = (scene.cluster, scene.primary(resource), scene.standby(resource));
    for other in cluster.settings.resources.iter().filter(|other| scene.primary(other) != busy) {
        succeed(cluster, idle, &format!("switchover {other} {busy}"))?;
    }
    await_ok(cluster, busy)?;
    Ok([busy, idle].map(|name| cluster.site.machine(name)))
}

/// One host of a pair runs everything, and the other loses its power.
fn lose_the_idle_host(scene: &mut Scene, _: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [_, idle] = gather(scene, resource)?;
    stays_up(cluster, resource, || {
        cluster.site.log(&format!("{} loses its power", idle.name));
        idle.power_off();
        pause(BEYOND_LEASE * 2);
    })?;
    let since = now();
    require(cluster, "the busy host serves alone", || cluster.clients.unserved(since).is_empty())
}

/// A resource is stopped, both hosts lose their power, and only the standby boots. The other returns with its stop.
fn take_a_stopped_resource_over(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [old, new] = [scene.primary(resource), scene.standby(resource)].map(|name| cluster.site.machine(name));
    succeed(cluster, old.name, &format!("stop {resource}"))?;
    lose(cluster, case, &[old, new]);
    cluster.power_on(new);
    require(cluster, "cluster offers the takeover", || {
        let view = cluster.view(new.name);
        let causes = view["causes"].as_array().into_iter().flatten();
        let mut commands = causes.filter_map(|cause| cause["choice"].as_array()?.last()?["command"].as_str());
        commands.any(|line| line.starts_with("hastmonctl takeover ") && line.split(' ').any(|word| word == resource))
    })?;
    let command = format!("hastmonctl takeover {resource}");
    require(cluster, "explain names the command", || {
        unwrapped(cluster, new.name, &format!("explain {resource}")).contains(&command)
    })?;
    pause(BEYOND_LEASE);
    Remedy::Force.order(cluster, new.name, resource)?;
    take_over_from(cluster, old.name)?;
    stays_up(cluster, resource, || {
        cluster.mend();
        pause(BEYOND_LEASE * 3);
    })?;
    rebuild_if_advised(cluster, old.name)
}

/// Each host of a pair takes over while the other is off. The later takeover must hold when both are on.
fn take_over_in_turn(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, began) = (scene.cluster, now());
    let [second, first] = [scene.primary("db"), scene.standby("db")].map(|name| cluster.site.machine(name));
    lose(cluster, case, &[second]);
    take_over_from(cluster, second.name)?;
    await_rows(cluster, "db serves after the first takeover")?;
    lose(cluster, case, &[first]);
    // The second takeover gives up what the first host has acknowledged alone.
    let alone = began..now();
    for acks in [&cluster.clients.rows, &cluster.clients.orders] {
        acks.give_up(|ack| alone.contains(&ack.acked) && ack.is_from(first.name));
    }
    case.risks.push(alone);
    cluster.power_on(second);
    take_over_from(cluster, first.name)?;
    stays_up(cluster, "db", || {
        cluster.mend();
        pause(BEYOND_LEASE * 3);
    })?;
    rebuild_if_advised(cluster, first.name)
}

/// The primary acknowledges writes alone and fails. The operator takes over on the standby that lacks them. The old
/// primary must keep those writes, also after a reboot, until the operator orders its rebuild.
fn take_over_on_a_stale_copy(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&["db", "shop"]));
    let [old, new] = gather(scene, resource)?;
    let began = now();
    lose(cluster, case, &[new]);
    let number = await_write_on(cluster, resource, old)?.to_string();
    lose(cluster, case, &[old]);
    let alone = began..now();
    cluster.power_on(new);
    take_over_from(cluster, old.name)?;
    await_write_on(cluster, resource, new)?;
    for is_last_boot in [false, true] {
        cluster.power_on(old);
        require(cluster, "cluster advises the rebuild", || {
            Remedy::Rebuild.is_advised(&unwrapped(cluster, new.name, "cluster"), old.name, resource)
        })?;
        if !is_last_boot {
            lose(cluster, case, &[old]);
        }
    }
    let has_write = within(cluster.settings.limits.recovery, || {
        pause(ASK_INTERVAL);
        let stored = match resource {
            "db" => Postgresql::on(old, BEYOND_LEASE).and_then(|mut server| server.query("SELECT id FROM written")),
            _ => shop::stored(old, BEYOND_LEASE),
        };
        stored.is_ok_and(|numbers| numbers.contains(&number))
    });
    if !has_write {
        return Err((Check::RowLost, format!("the write {number} cannot be read on {} before its rebuild", old.name)));
    }
    for acks in [&cluster.clients.rows, &cluster.clients.orders] {
        acks.give_up(|ack| alone.contains(&ack.acked));
    }
    case.risks.push(alone);
    rebuild_if_advised(cluster, old.name)
}

/// A disk of one of two hosts takes no more writes. The other host must serve without a command. When both have lost
/// their power, the sick one boots first, with a record that may be outdated.
fn sicken(scene: &mut Scene, case: &mut Case, victim: Victim, sickness: Sickness) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&["db", "shop"]));
    let [primary, standby] = gather(scene, resource)?;
    let (sick, sound) = if victim == Victim::Primary { (primary, standby) } else { (standby, primary) };
    let (began, at) = (now(), if cluster.settings.database_disk.is_some() { DATABASE_HOME } else { "/var/lib" });
    cluster.site.log(&format!("FAULT {sickness:?} disk {at} on {}", sick.name));
    let disk = SickDisk::begin(&sick.path(at), sickness);
    let has_left = || copy_on(cluster, sound.name, (sick.name, resource))["in_sync"] == false;
    let is_unstopped = || victim == Victim::Primary && cluster.ask(sound.name, "cluster").contains("[stop-failed]");
    let has_programs = sickness != Sickness::Failing || sick.run(&["hastmonctl", "--help"], BEYOND_LEASE).0 == Some(0);
    let mut served = require(cluster, "the sick copy is not in sync", || has_left() || !has_programs && is_unstopped());
    if served.is_ok() && !has_left() {
        // Without its programs, hastmon cannot stop the server. The operator must switch that host off.
        lose(cluster, case, &[sick]);
        served = take_over_from(cluster, sick.name);
    }
    let served = served.and_then(|()| await_write_on(cluster, resource, sound));
    cluster.site.log(&format!("after {}: {}", seconds(now() - began), cluster.ask(sound.name, "cluster")));
    case.risks.push(began..now());
    lose(cluster, case, &[sound]);
    drop(disk);
    if sick.is_on() {
        lose(cluster, case, &[sick]);
    }
    served?;

    cluster.power_on(sick);
    let has_started = within(BEYOND_LEASE * 2, || cluster.site.holder(resource).is_some());
    let advice =
        unwrapped(cluster, sick.name, "cluster") + &unwrapped(cluster, sick.name, &format!("explain {resource}"));
    cluster.site.log(&advice);
    if has_started || ["no acknowledged write", "in sync at their last contact"].iter().any(|it| advice.contains(it)) {
        return Err((Check::RowLost, format!("{} trusts its outdated record: {advice}", sick.name)));
    }
    Ok(())
}

/// Waits until a node acknowledges a new write, and returns its number.
fn await_write_on(cluster: &Cluster, resource: &str, node: &Machine) -> Result<u64, Finding> {
    require(cluster, &format!("{resource} runs on {}", node.name), || cluster.site.holders(resource) == [node.name])?;
    let since = now();
    let find = || cluster.clients.of(resource).last().filter(|ack| ack.sent > since);
    require(cluster, &format!("{} acknowledges a write", node.name), || find().is_some())?;
    Ok(find().unwrap().number)
}

/// Waits until the copy on a node follows the primary, and orders its rebuild if `cluster` advises that.
fn bring_in_sync(cluster: &Cluster, node: &str, resource: &str) -> Result<(), Finding> {
    let mut is_advised = false;
    require(cluster, "the copy follows, or cluster advises its rebuild", || {
        is_advised = Remedy::Rebuild.is_advised(&unwrapped(cluster, node, "cluster"), node, resource);
        is_advised || copy_on(cluster, node, (node, resource))["state"] == "streaming"
    })?;
    if is_advised { Remedy::Rebuild.order(cluster, node, resource) } else { Ok(()) }
}

/// The replica of a resource on a node, as `cluster --json` shows it on `host`. Null if there is none.
fn copy_on(cluster: &Cluster, host: &str, (node, resource): (&str, &str)) -> Value {
    let view = cluster.view(host);
    let own = view["resources"].as_array().into_iter().flatten().filter(|it| it["name"] == resource);
    let mut copies = own.flat_map(|it| it["replicas"].as_array().into_iter().flatten());
    copies.find(|copy| copy["node"] == node).cloned().unwrap_or_default()
}

fn take_over_from(cluster: &Cluster, lost: &str) -> Result<(), Finding> {
    cluster.take_over(lost, cluster.settings.limits.recovery).map_err(|why| (Check::NoRecovery, why))
}

/// Fails if a resource has left its host after `event`, or a server there has ended.
pub(crate) fn stays_up(cluster: &Cluster, resource: &str, event: impl FnOnce()) -> Result<(), Finding> {
    let primary = wait_some("the resource runs", || cluster.site.holder(resource));
    let mut servers = primary.titled(|title| ["python3", "nginx", "mariadbd"].contains(&program(title)));
    // A short-lived copy of a server may be testing its next start.
    pause(ASK_INTERVAL * 3);
    servers.retain(|(_, pid)| process::alive(*pid));
    event();
    servers.retain(|(_, pid)| !process::alive(*pid));
    let holders = cluster.site.holders(resource);
    if servers.is_empty() && holders == [primary.name] {
        return Ok(());
    }
    Err((Check::NeedlessStop, format!("{resource} was on {}, and is on {holders:?}; ended: {servers:?}", primary.name)))
}

/// Cuts the power of these hosts at once.
fn lose(cluster: &Cluster, case: &mut Case, hosts: &[&Machine]) {
    let began = now();
    hosts.iter().for_each(|host| host.freeze());
    for host in hosts {
        cluster.site.log(&format!("{} loses its power", host.name));
        host.power_off();
    }
    case.risks.push(began..now());
}

/// Leads back to OK if the node has no write that the judge expects.
fn rebuild_if_advised(cluster: &Cluster, node: &str) -> Result<(), Finding> {
    let mut undecided = cluster.settings.resources.to_vec();
    let offers = |text: &str, resource: &str| Remedy::Rebuild.is_advised(text, node, resource);
    while let Some(resource) = await_advice(cluster, node, &mut undecided, offers)? {
        Remedy::Rebuild.order(cluster, node, resource)?;
    }
    Ok(())
}

/// Waits until `cluster` has advice for one of the `undecided` resources, and takes that one out. `None` after an OK.
fn await_advice(
    cluster: &Cluster,
    host: &str,
    undecided: &mut Vec<&'static str>,
    offers: impl Fn(&str, &str) -> bool,
) -> Result<Option<&'static str>, Finding> {
    let mut found = None;
    require(cluster, "cluster says OK, or names the commands", || {
        let text = unwrapped(cluster, host, "cluster");
        found = undecided.iter().position(|resource| offers(&text, resource));
        found.is_some() || text.starts_with("OK")
    })?;
    Ok(found.map(|at| undecided.remove(at)))
}

/// The output of a command as one line.
fn unwrapped(cluster: &Cluster, host: &str, words: &str) -> String {
    cluster.ask(host, words).split_whitespace().collect::<Vec<_>>().join(" ")
}

fn is_served(cluster: &Cluster, since: Duration) -> bool {
    !cluster.clients.unserved(since).contains(&"db")
}

fn await_rows(cluster: &Cluster, what: &str) -> Result<(), Finding> {
    let since = now();
    require(cluster, what, || is_served(cluster, since))
}

fn await_ok(cluster: &Cluster, host: &str) -> Result<(), Finding> {
    require(cluster, "cluster says OK", || cluster.view(host)["level"] == "ok")
}

fn require(cluster: &Cluster, what: &str, mut condition: impl FnMut() -> bool) -> Result<(), Finding> {
    cluster.site.log(&format!("waiting until {what}"));
    let is_met = within(cluster.settings.limits.recovery, || {
        pause(ASK_INTERVAL);
        condition()
    });
    if is_met { Ok(()) } else { Err((Check::NoRecovery, format!("expected that {what}: {}", cluster.summary()))) }
}

fn succeed(cluster: &Cluster, host: &str, words: &str) -> Result<(), Finding> {
    require_success(cluster, host, words, cluster.order(host, words))
}

fn require_success(cluster: &Cluster, host: &str, words: &str, code: Option<i32>) -> Result<(), Finding> {
    match code {
        Some(0) => Ok(()),
        Some(code) => Err((Check::NoRecovery, format!("`{words}` exits with {code} on {host}: {}", cluster.summary()))),
        None => Err((Check::CommandHangs, format!("`{words}` does not end on {host}"))),
    }
}
