//! The sequences for a node of the last release, and for one whose release is too old.

use std::path::Path;

use hastmon_core::wire::last_release::LAST_RELEASE;
use hastmon_harness::cluster::machine::Machine;
use hastmon_harness::cluster::report::{Check, Finding};
use hastmon_harness::cluster::{Cluster, install_programs, redis};
use hastmon_harness::programs;
use hastmon_harness::released::{altered_programs, latest, older, program_of};
use hastmon_harness::time::pause;

use super::{BEYOND_LEASE, await_ok, await_write_on, gather, lose, require, unwrapped};
use crate::commands::Scene;
use crate::judge::Case;

/// The standby returns from a power loss with a release that is refused. The primary must keep serving and name the
/// cause, and the standby must rejoin after its upgrade.
pub(super) fn boot_the_standby(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let Some(release) = latest() else { return Ok(()) };
    let (cluster, [primary, standby]) = (scene.cluster, gather(scene, "db")?);
    let directory = tempfile::tempdir().unwrap();
    install_programs(standby, &altered_programs(release, directory.path(), LAST_RELEASE, older()));
    lose(cluster, case, &[standby]);
    cluster.mend();
    let cause = format!("hastmon on {} is too old", standby.name);
    require(cluster, "cluster names the old node", || unwrapped(cluster, primary.name, "cluster").contains(&cause))?;
    pause(BEYOND_LEASE);
    await_write_on(cluster, "db", primary)?;
    install_programs(standby, &programs::directory());
    lose(cluster, case, &[standby]);
    cluster.mend();
    await_ok(cluster, primary.name)
}

/// The standby returns from a power loss with the last release. Each release must then take over from the other.
pub(super) fn fail_over_between_releases(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let Some(release) = latest() else { return Ok(()) };
    let (cluster, [new, old]) = (scene.cluster, gather(scene, "db")?);
    install_programs(old, program_of(release, "hastmon").parent().unwrap());
    old.sync();
    lose(cluster, case, &[old]);
    cluster.mend();
    await_ok(cluster, new.name)?;

    lose(cluster, case, &[new]);
    await_write_on(cluster, "db", old)?;
    cluster.mend();
    await_ok(cluster, new.name)?;

    install_programs(old, &programs::directory());
    old.sync();
    lose(cluster, case, &[old]);
    await_write_on(cluster, "db", new)?;
    cluster.mend();
    await_ok(cluster, new.name)
}

/// The standby's Redis would evict keys, first with the last release on the standby, and then with it on the primary.
pub(super) fn veto_between_releases(scene: &mut Scene, case: &mut Case) -> Result<(), Finding> {
    let Some(release) = latest() else { return Ok(()) };
    let (cluster, [new, old]) = (scene.cluster, gather(scene, "cache")?);
    let reinstall = |case: &mut Case, programs: &Path| {
        install_programs(old, programs);
        old.sync();
        lose(cluster, case, &[old]);
        cluster.mend();
        await_ok(cluster, new.name)
    };
    reinstall(case, program_of(release, "hastmon").parent().unwrap())?;
    fail_over_after_a_veto(cluster, case, [new, old])?;
    fail_over_after_a_veto(cluster, case, [old, new])?;
    reinstall(case, &programs::directory())
}

/// Neither a switchover nor a failover may promote the standby, until the advised repair.
fn fail_over_after_a_veto(
    cluster: &Cluster,
    case: &mut Case,
    [primary, standby]: [&Machine; 2],
) -> Result<(), Finding> {
    let call = |command: &str| redis::call(cluster, standby.name, command);
    call("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    for node in [primary, standby] {
        require(cluster, "the veto is reported", || {
            unwrapped(cluster, node.name, "cluster").contains("would evict keys")
        })?;
    }
    let is_refused = cluster.order(primary.name, &format!("switchover cache {}", standby.name)) != Some(0);
    lose(cluster, case, &[primary]);
    await_write_on(cluster, "db", standby)?;
    pause(BEYOND_LEASE);
    if !is_refused || call("ROLE").contains("master") {
        return Err((
            Check::NoRecovery,
            format!("{} was promoted despite its veto: {}", standby.name, cluster.summary()),
        ));
    }
    call("CONFIG SET maxmemory 0 maxmemory-policy noeviction");
    require(cluster, "the repaired standby takes over", || call("ROLE").contains("master"))?;
    cluster.mend();
    await_ok(cluster, standby.name)
}
