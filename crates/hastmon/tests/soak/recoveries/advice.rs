//! Sequences after which a tired operator runs only the first command that `cluster` prints. A write may leave the
//! service only if that text has counted it, and the operator never has to change sides.

use std::collections::BTreeSet;

use super::*;
use hastmon_harness::cluster::clients::Acks;
use hastmon_harness::cluster::machine::postgresql_bin;

/// The time for a statement that was sent before the clients stopped.
const LAST_STATEMENT: Duration = Duration::from_secs(1);

/// A command that decides between two copies.
#[derive(Debug)]
pub(crate) struct Decision {
    node: &'static str,
    resource: &'static str,
    remedy: Remedy,
    /// The node whose writes it gives up, and how many the text has counted there.
    loser: &'static str,
    counted: Option<usize>,
}

impl Decision {
    /// The first such command in the output of `cluster` on a host.
    pub(crate) fn first(cluster: &Cluster, host: &str) -> Option<Self> {
        let text = unwrapped(cluster, host, "cluster");
        let (before, rest) = text.split_once(" and lose the writes of ")?;
        let words: Vec<&str> = rest.split([' ', ',', ':', '.']).filter(|word| !word.is_empty()).take(8).collect();
        let (loser, node, remedy, resource) = match words[..] {
            [loser, "run", "on", node, "hastmonctl", "takeover", name, ..] => (loser, node, Remedy::Force, name),
            [loser, "run", "on", node, "hastmonctl", "replica", "rebuild", name] => {
                (loser, node, Remedy::Rebuild, name)
            }
            _ => panic!("unknown advice: {text}"),
        };
        let sides = before.rsplit_once("clients wrote ").map_or("", |(_, sides)| sides);
        let side = sides.split(", and ").nth(usize::from(loser != node)).unwrap_or_default();
        let counted = if side.starts_with("nothing") { Some(0) } else { side.split(' ').next().unwrap().parse().ok() };
        let [node, loser] = [node, loser].map(|name| cluster.site.machine(name).name);
        let resource = cluster.settings.resources.iter().find(|name| **name == resource)?;
        Some(Self { node, resource, remedy, loser, counted })
    }

    /// Runs the command, and excuses the rows that only the loser has. Returns a note.
    pub(crate) fn obey(&self, cluster: &Cluster) -> Result<String, Finding> {
        let Self { node, resource, remedy, loser, counted } = *self;
        // The primary takes writes until the takeover has stopped it.
        if remedy == Remedy::Force {
            let words = remedy.confirmed_words(resource);
            let command = cluster.begin(node, &words);
            let code = cluster.finish(&command, cluster.settings.limits.command);
            // A primary without writes of clients gives way by itself, just after this advice appears. No row is excused.
            if counted == Some(0) && command.output().contains(&format!("it is stopping on {loser}")) {
                return Ok(format!("advised: takeover {resource} on {node}, but {loser} has given way by itself"));
            }
            require_success(cluster, node, &words, code)?;
        }
        let mut lost = 0;
        if let Some(acks) = rows_of(cluster, resource) {
            let winner = wait_some("the resource runs", || cluster.site.holder(resource));
            let only_there =
                &stored(cluster, resource, cluster.site.machine(loser))? - &stored(cluster, resource, winner)?;
            lost = acks.all().iter().filter(|ack| only_there.contains(&ack.number)).count();
            acks.give_up(|ack| only_there.contains(&ack.number));
        }
        if remedy == Remedy::Rebuild {
            if counted.is_some_and(|counted| counted < lost) {
                return Err((Check::RowLost, format!("{self:?} loses {lost} acknowledged rows")));
            }
            remedy.order(cluster, node, resource)?;
        }
        Ok(format!("advised: {} on {node}, which gives up {lost} rows of {loser}", remedy.words(resource)))
    }
}

fn rows_of<'a>(cluster: &'a Cluster, resource: &str) -> Option<&'a Acks> {
    match resource {
        "db" => Some(&cluster.clients.rows),
        "shop" => Some(&cluster.clients.orders),
        _ => None,
    }
}

fn stored(cluster: &Cluster, resource: &str, node: &Machine) -> Result<BTreeSet<u64>, Finding> {
    let mut numbers = None;
    require(cluster, &format!("the rows on {} can be read", node.name), || {
        numbers = match resource {
            "db" => Postgresql::on(node, BEYOND_LEASE).and_then(|mut server| server.query("SELECT id FROM written")),
            _ => shop::stored(node, BEYOND_LEASE),
        }
        .ok();
        numbers.is_some()
    })?;
    Ok(numbers.into_iter().flatten().map(|number| number.parse().unwrap()).collect())
}

/// Runs the first printed command until `cluster` says OK. Returns the number of commands.
fn follow_first_commands(scene: &mut Scene) -> Result<usize, Finding> {
    let (cluster, mut made) = (scene.cluster, Vec::<Decision>::new());
    loop {
        let mut next = None;
        require(cluster, "cluster says OK, or names a command", || {
            let host = scene.member();
            // Another node may not have heard of the last command yet.
            let is_new = |new: &Decision| made.iter().all(|old| (old.node, old.remedy) != (new.node, new.remedy));
            next = Decision::first(cluster, host).filter(is_new);
            next.is_some() || cluster.view(host)["level"] == "ok"
        })?;
        let Some(next) = next else { return Ok(made.len()) };
        if made.iter().any(|old| old.resource == next.resource && old.loser != next.loser) {
            return Err((Check::NoRecovery, format!("the advice changes sides: {made:?}, and then {next:?}")));
        }
        cluster.site.log(&next.obey(cluster)?);
        made.push(next);
        pause(BEYOND_LEASE / 2);
    }
}

fn need_no_command(scene: &mut Scene) -> Result<(), Finding> {
    match follow_first_commands(scene)? {
        0 => Ok(()),
        count => Err((Check::NoRecovery, format!("{count} commands were needed instead of none"))),
    }
}

/// The standby of a pair is cut off and takes over. No client writes there, and the operator takes the order back. The
/// primary writes on, and the hosts reboot in any order.
pub(super) fn withdraw_a_takeover(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let ([old, new], brake) = (gather(scene, resource)?, &cluster.clients.brake);
    brake.during(|| {
        pause(LAST_STATEMENT);
        new.silence();
        pause(BEYOND_LEASE);
        Remedy::Force.order(cluster, new.name, resource)?;
        succeed(cluster, new.name, &format!("role init {resource}"))?;
        require(cluster, "the takeover ends", || cluster.site.holders(resource) == [old.name])
    })?;
    cluster.watch.excuse_address(resource);
    await_write_on(cluster, resource, old)?;
    lose(cluster, case, &[old]);
    let resume = format!("role standby {resource}");
    if scene.random.below(2) == 0 {
        cluster.mend();
        pause(BEYOND_LEASE);
        succeed(cluster, new.name, &resume)?;
        return need_no_command(scene);
    }
    brake.during(|| {
        succeed(cluster, new.name, &resume)?;
        if scene.random.below(2) == 0 {
            lose(cluster, case, &[new]);
            cluster.power_on(new);
        }
        pause(scene.random.ms(0, 8000));
        cluster.mend();
        need_no_command(scene)
    })
}

/// Each host takes writes for a while that the other lacks. The one that has more may be either.
pub(super) fn write_on_both_sides(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [old, new] = gather(scene, resource)?;
    lose(cluster, case, &[new]);
    await_write_on(cluster, resource, old)?;
    pause(scene.random.ms(0, 12_000));
    lose(cluster, case, &[old]);
    cluster.power_on(new);
    take_over_from(cluster, old.name)?;
    await_write_on(cluster, resource, new)?;
    cluster.mend();
    follow_first_commands(scene).map(drop)
}

/// A backup is restored while the standby, which has later rows, is off.
pub(super) fn restore_without_the_standby(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let cluster = scene.cluster;
    let ([primary, standby], began) = (gather(scene, "db")?, now());
    let backup = format!("{DATABASE_HOME}/backup");
    let tool = postgresql_bin().join("pg_basebackup");
    primary.shell(&format!("runuser -u postgres -- {} -c fast -N -h /run/postgresql -D {backup}", tool.display()));
    await_write_on(cluster, "db", primary)?;
    lose(cluster, case, &[standby]);
    await_write_on(cluster, "db", primary)?;
    let mut command = format!("postgresql --yes restore db cp$IFS-a$IFS{backup}/.$IFS$PGDATA");
    if cluster.settings.is_pair() {
        assert_eq!(cluster.order(primary.name, &command), Some(1), "the database could not start again");
        await_write_on(cluster, "db", primary)?;
        command += &format!(" --host-is-off {}", standby.name);
    }
    let is_idle = scene.random.below(2) == 0;
    cluster.clients.brake.during(|| {
        succeed(cluster, primary.name, &command)?;
        primary.shell(&format!("rm -r {backup}"));
        cluster.clients.rows.give_up(|row| row.acked > began);
        if is_idle {
            cluster.mend();
            need_no_command(scene)?;
        }
        Ok(())
    })?;
    await_write_on(cluster, "db", primary)?;
    cluster.mend();
    need_no_command(scene)
}

/// All hosts lose their power just after a commit. The standby is restored from a snapshot that lacks it, and starts first.
pub(super) fn restore_the_standby(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [old, new] = gather(scene, resource)?;
    new.save_image();
    await_write_on(cluster, resource, old)?;
    lose(cluster, case, &cluster.site.members().collect::<Vec<_>>());
    new.restore_image();
    let is_idle = scene.random.below(2) == 0;
    let mut start = || {
        cluster.site.members().filter(|member| member.name != old.name).for_each(|member| cluster.power_on(member));
        if cluster.settings.is_pair() {
            take_over_from(cluster, old.name)?;
        }
        // The witness may have recorded a later floor.
        within(BEYOND_LEASE * 3, || cluster.site.holder(resource).is_some());
        cluster.mend();
        follow_first_commands(scene).map(drop)
    };
    if is_idle { cluster.clients.brake.during(start) } else { start() }
}

/// All hosts lose their power during a commit that has not reached the standby. That host boots first, and the primary next.
pub(super) fn boot_the_standby_first(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [old, new] = gather(scene, resource)?;
    new.freeze();
    pause(Duration::from_millis(400));
    lose(cluster, case, &cluster.site.members().collect::<Vec<_>>());
    cluster.power_on(new);
    pause(BEYOND_LEASE * 3);
    cluster.power_on(old);
    require(cluster, "the two hosts hear each other", || {
        let view = cluster.view(new.name);
        view["nodes"].as_array().into_iter().flatten().any(|node| node["name"] == old.name && node["up"] == true)
    })?;
    cluster.mend();
    need_no_command(scene)
}

/// The primary of a pair hangs, a switchover is requested on the standby, and the primary dies.
pub(super) fn switch_over_from_a_dying_host(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let (cluster, resource) = (scene.cluster, scene.resource(&[]));
    let [old, new] = gather(scene, resource)?;
    old.freeze();
    let command = cluster.begin(new.name, &format!("switchover {resource} {}", new.name));
    pause(scene.random.ms(200, 1000));
    lose(cluster, case, &[old]);
    let hangs = (Check::CommandHangs, "the switchover does not end".to_owned());
    cluster.finish(&command, cluster.settings.limits.recovery).ok_or(hangs)?;
    take_over_from(cluster, old.name)?;
    cluster.mend();
    need_no_command(scene)
}
