//! The simulated disk for vote and pause records. It can be slow or fail, and a crash can interrupt its writes. Each
//! record is written atomically, as in the real program.

use std::time::Duration;

use hastmon_core::lease::record::{RecordLoadError, VoteRecord};
use hastmon_core::pause::PauseRecord;

use crate::kernel::host::DiskWrite;
use crate::kernel::ids::{HostId, Pid, ResourceId, Site};
use crate::kernel::{Kernel, ProcessEvent, SimEvent};

/// How long an access takes.
const ACCESS_TIME: (Duration, Duration) = (Duration::from_micros(100), Duration::from_millis(5));
/// The delay between the completion of a write and the notification of the daemon.
const NOTIFY_DELAY: (Duration, Duration) = (Duration::from_micros(10), Duration::from_millis(1));

impl Kernel {
    /// Starts writing a vote record.
    pub(crate) fn write_record(&mut self, host: HostId, pid: Pid, id: (ResourceId, u64), record: VoteRecord) {
        self.write(host, pid, id, DiskWrite::Vote(record));
    }

    /// Starts writing a pause record.
    pub(crate) fn write_pause(&mut self, host: HostId, pid: Pid, id: (ResourceId, u64), record: PauseRecord) {
        self.write(host, pid, id, DiskWrite::Pause(record));
    }

    /// The pause records that a starting daemon finds. The read is immediate, because the daemon blocks on it.
    pub(crate) fn pauses_found(&self, host: HostId) -> Vec<PauseRecord> {
        self.host(host).disk.files.iter().filter_map(|files| files.pause.clone()).collect()
    }

    fn write(&mut self, host: HostId, pid: Pid, id: (ResourceId, u64), data: DiskWrite) {
        let slow = self.host(host).disk.slow;
        let takes = self.rng.between(ACCESS_TIME) + self.rng.between((Duration::ZERO, slow));
        let now = self.now;
        let disk = &mut self.host_mut(host).disk;
        // Pending writes of a daemon that has exited no longer keep the disk busy.
        let is_busy = disk.writes.iter().any(|(_, (resource, _), _)| *resource == id.0);
        let files = &mut disk.files[id.0.0];
        let at = takes + if is_busy { now.max(files.busy_until) } else { now };
        files.busy_until = at;
        disk.writes.push_back((pid, id, data));
        self.events.add(at, SimEvent::Disk { host, pid, id });
    }

    /// Starts reading a vote record.
    pub(crate) fn find_record(&mut self, host: HostId, pid: Pid, resource: String) {
        let slow = self.host(host).disk.slow;
        let takes = self.rng.between(ACCESS_TIME) + self.rng.between((Duration::ZERO, slow));
        let at = self.now + takes;
        self.events.add(at, SimEvent::Process(pid, ProcessEvent::FindRecord(resource)));
    }

    /// The result of reading a vote record now.
    pub(crate) fn record_found(&self, (host, resource): Site) -> Result<Option<VoteRecord>, RecordLoadError> {
        let disk = &self.host(host).disk;
        match (disk.fails, disk.files[resource.0].is_damaged) {
            (true, _) => Err(RecordLoadError::Unreadable("input/output error".to_string())),
            (false, true) => Err(RecordLoadError::Damaged("it is damaged".to_string())),
            (false, false) => Ok(disk.files[resource.0].record.clone()),
        }
    }

    /// Completes a write. The record is stored unless the disk is failing or full.
    pub(crate) fn complete_write(&mut self, host: HostId, pid: Pid, id: (ResourceId, u64)) {
        let disk = &mut self.host_mut(host).disk;
        let Some(at) = disk.writes.iter().position(|write| (write.0, write.1) == (pid, id)) else { return };
        let Some((_, (resource, _), data)) = disk.writes.remove(at) else { return };
        let is_pause = matches!(data, DiskWrite::Pause(_));
        let result = if disk.fails || disk.is_full {
            Err("input/output error".to_string())
        } else {
            disk.files[resource.0].store(data);
            Ok(())
        };
        let at = self.now + self.rng.between(NOTIFY_DELAY);
        let event = if is_pause { ProcessEvent::PauseRecorded(id, result) } else { ProcessEvent::Recorded(id, result) };
        self.events.add(at, SimEvent::Process(pid, event));
    }

    /// Interrupts the pending writes of a daemon that has exited: a random number of them complete, and the rest are
    /// lost.
    pub(crate) fn interrupt_writes(&mut self, host: HostId, pid: Option<Pid>) {
        let count = self.host(host).disk.writes.iter().filter(|write| pid.is_none_or(|pid| write.0 == pid)).count();
        if count == 0 {
            return;
        }
        let done = self.rng.index(count + 1);
        let disk = &mut self.host_mut(host).disk;
        let (gone, stay): (Vec<_>, Vec<_>) =
            disk.writes.drain(..).partition(|write| pid.is_none_or(|pid| write.0 == pid));
        disk.writes.extend(stay);
        if !disk.fails && !disk.is_full {
            gone.into_iter().take(done).for_each(|(_, (resource, _), data)| disk.files[resource.0].store(data));
        }
    }
}
