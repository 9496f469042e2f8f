//! The sequences for a node of the last release, and for one whose release is too old.

use hastmon_core::wire::last_release::LAST_RELEASE;
use hastmon_harness::cluster::install_programs;
use hastmon_harness::cluster::report::Finding;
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
