//! The part of a restore or an upgrade that happens on the standbys.

use std::time::Duration;

use hastmon_core::replication::{CopyDetail, CopyState, ReplicaCommand};
use hastmon_core::wire::detail::StatusDetail;
use hastmon_host::os::clock;

use super::database::Database;
use crate::cli::{ApplyArgs, CtlArgs, PostgresqlArgs};
use crate::client::ControlError::{self, Refused};
use crate::client::{done, print};
use crate::setup::deploy::Remote;
use crate::waiting::Wait;

/// The time in which a standby learns of the new primary.
const NOTICE_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn copies(detail: &StatusDetail) -> impl Iterator<Item = &CopyDetail> {
    detail.replication.iter().flat_map(|replication| &replication.copies)
}

/// Repeats an attempt until the standby has had the time to learn of the new primary.
fn once_noticed(attempt: impl Fn() -> Result<(), ControlError>) -> Result<(), ControlError> {
    let (until, _wait) = (clock::now() + NOTICE_TIME, Wait::new("the standby has not heard of the new primary yet"));
    while clock::now() < until {
        if attempt().is_ok() {
            return Ok(());
        }
        crate::sleep(POLL_INTERVAL);
    }
    attempt()
}

/// Makes this standby clone the upgraded primary into a new directory.
pub(super) fn upgrade_this(db: &Database, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
    let files = db.files()?;
    let ((server, _), (edited, new)) = (db.server_in(&files)?, db.upgraded(&files, &wanted.words)?);
    if wanted.dry_run {
        server.prepare_upgraded_standby(&new, true).map_err(Refused)?;
        return done("This standby could be upgraded. Nothing was changed.\n");
    }
    let (detail, refusal) =
        (db.detail()?, || Refused("run this on the primary first, while it is running. Nothing was changed.".into()));
    if copies(&detail).any(|copy| copy.node == detail.node && copy.state == Some(CopyState::Streaming)) {
        return Err(refusal());
    }
    once_noticed(|| {
        let detail = db.detail()?;
        // A copy that is merely catching up shows that the primary has not been upgraded.
        let may_follow = |copy: &CopyDetail| {
            copy.is_in_sync
                || matches!(copy.state, Some(CopyState::Preparing | CopyState::Standby | CopyState::Streaming))
        };
        if detail.runs_on.is_none() || copies(&detail).any(|copy| copy.node == detail.node && may_follow(copy)) {
            Err(refusal())
        } else {
            Ok(())
        }
    })?;
    server.prepare_upgraded_standby(&new, false).and_then(|()| server.release()).map_err(Refused)?;
    db.install(&edited)?;
    done("This node now clones the primary, and keeps its old data. After the last standby, run: hastmonctl apply\n")
}

/// Has the standbys replace their copies after a restore, also those that would not do so by themselves because they may
/// have writes that this node never had. Returns the standbys that did not take the order.
pub(super) fn rebuild_all(db: &Database) -> Result<Vec<String>, ControlError> {
    let detail = db.detail()?;
    // A copy that is in sync already has the restored data.
    let outdated = copies(&detail).filter(|copy| copy.node != detail.node && !copy.is_in_sync);
    let mut left: Vec<String> = outdated.map(|copy| copy.node.clone()).collect();
    left.retain(|node| once_noticed(|| db.command_copy(Some(node), ReplicaCommand::Rebuild)).is_err());
    Ok(left)
}

/// The standbys of an upgrade with `--all-nodes`.
pub(super) struct Standbys(Vec<Remote>);

impl Standbys {
    /// Logs in to each standby, and checks that it could be upgraded.
    pub(super) fn check(db: &Database, wanted: &PostgresqlArgs) -> Result<Self, ControlError> {
        let is_data_node = |name: &String| db.settings.data_nodes().any(|node| node == name);
        let mut all = Vec::new();
        for (address, name) in db.settings.peer_names.iter().filter(|(_, name)| is_data_node(name)) {
            let named = wanted.ssh.iter().rfind(|ssh| ssh.name == *name).map(|ssh| ssh.address.clone());
            let remote = Remote::open(name, named, address).and_then(|remote| {
                remote.run(arguments(wanted, "--dry-run"))?;
                Ok(remote)
            });
            all.push(remote.map_err(|why| Refused(format!("{name}: {why}. Nothing was changed.")))?);
        }
        Ok(Self(all))
    }

    /// Upgrades the standbys, and takes the new configuration to the witnesses.
    pub(super) fn upgrade(&self, args: &CtlArgs, wanted: &PostgresqlArgs) -> Result<u8, ControlError> {
        for remote in &self.0 {
            print(&format!("Upgrading {}.\n", remote.node()))?;
            let failed = |why| Refused(format!("{}: {why}. Correct this, and repeat the command", remote.node()));
            remote.run(arguments(wanted, "--yes")).map_err(failed)?;
        }
        crate::apply::apply(args, &ApplyArgs { yes: true, ..ApplyArgs::default() })
    }
}

fn arguments(wanted: &PostgresqlArgs, option: &str) -> Vec<String> {
    let first = ["postgresql", option, "upgrade", "--", &wanted.resource].map(str::to_owned);
    first.into_iter().chain(wanted.words.iter().cloned()).collect()
}
