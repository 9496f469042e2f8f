//! Checks each promotion and each destroyed copy against the writes that clients have made. These checks use the true
//! content of the logs, and none of the gate's facts.

use super::log::Log;
use crate::kernel::Kernel;
use crate::kernel::ids::HostId;

impl Kernel {
    pub(crate) fn lose_write(&mut self, what: String) {
        self.trace.log(self.now, "!!!!", || what.clone());
        self.exclusion.add_violation(self.now, what);
        self.exclusion.has_lost_writes = true;
    }

    /// Checks the copy that is about to be promoted.
    pub(super) fn check_promotion(&mut self, host: HostId) {
        let database = &mut self.database;
        let data = database.stores[&host].data.clone().unwrap();
        let was_complete = data.before_restore.is_some_and(|log| database.acknowledged.missing_from(&log).is_none());
        // The outside writes of this copy are now like any other write that is on its way to the replicas.
        database.outside = database.outside.take_missing(&data.log);
        let lost = database.acknowledged.take_missing(&data.log);
        let Some(write) = lost.missing_from(&data.log) else { return };
        let nodes = &self.hosts[host.0].config.resources[0].nodes;
        let stores = database.stores.iter().filter(|(other, _)| nodes.contains(&self.hosts[other.0].name));
        let was_visible = stores.filter_map(|(_, store)| store.data.as_ref()).any(|other| {
            !other.is_unwanted && !other.was_hidden && lost.only_in(&other.log, Some(&data.log)).is_some()
        });
        if database.may_lose_writes {
            database.given_up.add(lost);
            self.count("asynchronous or forced promotions that lost writes", 1);
        } else if was_complete {
            self.count("undetected restored backups that lost writes", 1);
        } else if database.has_first_starts && !was_visible {
            database.outside.add(lost);
            self.count("first starts whose newest copy was missing or unwanted", 1);
        } else {
            let end = data.log.tip().end;
            self.lose_write(format!("{host:?} is promoted at {end:?} without the acknowledged {write:?}"));
        }
    }

    /// Records that an operator forces a promotion, and so accepts the loss of all that the copy lacks.
    pub(crate) fn give_up_outside_writes(&mut self) {
        self.database.given_up.add(std::mem::take(&mut self.database.outside));
    }

    /// Destroys a copy on hastmon's decision. `other` is the log that is meant to make it redundant.
    pub(crate) fn discard(&mut self, host: HostId, other: Option<&Log>, is_kept: bool) {
        let Some(data) = self.store(host).data.take().filter(|data| !data.is_unwanted) else { return };
        let database = &self.database;
        if database.ledger.is_some() {
            return self.check_ledger(host, &data.log, other);
        }
        let protected =
            [Some(&database.acknowledged), Some(&database.outside), (!is_kept).then_some(&database.given_up)];
        if let Some(write) = protected.iter().flatten().find_map(|writes| writes.only_in(&data.log, other)) {
            self.lose_write(format!("{host:?} destroys the acknowledged {write:?}, which the primary lacks"));
        }
    }
}
