//! How a simulated daemon starts, adopts and kills its worker processes and exchanges messages with them. Makes no
//! decisions.

use hastmon_core::daemon::{Input, WorkerId};
use hastmon_core::guardian::{self, Brief, Charge};
use hastmon_core::supervisor::WorkerExit;
use hastmon_core::time::Instant;

use super::DaemonProcess;
use crate::kernel::ids::ResourceId;
use crate::kernel::{FromWorker, Happening, Kernel};

impl DaemonProcess {
    pub(super) fn start_worker(&mut self, kernel: &mut Kernel, id: WorkerId, charge: Box<Charge>) {
        kernel.tell(self.host, "daemon", || format!("starts worker {}: {}", id.0, charge.role));
        kernel.whisper(self.host, "daemon", || format!("{:?}", charge.first));
        match kernel.spawn(self.host, self.pid, id, charge) {
            Some(pid) => _ = self.workers.insert(id, pid),
            None => self.miss_worker(kernel, id, WorkerExit::NotStarted("no more processes".to_string())),
        }
    }

    /// Adopts a running worker. A worker that has exited since it was found is reported as killed, because no daemon
    /// received its exit reason.
    pub(super) fn adopt_worker(&mut self, kernel: &mut Kernel, id: WorkerId, resource: ResourceId) {
        kernel.tell(self.host, "daemon", || format!("adopts worker {}", id.0));
        let Some(pid) = kernel.share((self.host, resource)).lock else {
            return self.miss_worker(kernel, id, WorkerExit::Signal(9));
        };
        kernel.adoptions += 1;
        kernel.open_channel(self.pid, id, pid);
        kernel.tell_daemon(pid, FromWorker::Started(pid));
        self.workers.insert(id, pid);
    }

    fn miss_worker(&self, kernel: &mut Kernel, id: WorkerId, exit: WorkerExit) {
        kernel.soon(self.pid, Happening::FromWorker(id, FromWorker::Gone(exit)));
    }

    pub(super) fn brief(&self, kernel: &mut Kernel, id: WorkerId, brief: Brief) {
        kernel.whisper(self.host, "daemon", || format!("{brief:?}"));
        if let Some(pid) = self.workers.get(&id) {
            kernel.tell_worker(*pid, guardian::Input::Brief(brief));
        }
    }

    pub(super) fn set_deadline(&self, kernel: &mut Kernel, id: WorkerId, until: Instant) {
        kernel.whisper(self.host, "daemon", || format!("deadline {until:?}"));
        if let Some(channel) = self.workers.get(&id).and_then(|pid| kernel.channels.get_mut(pid)) {
            channel.deadline = Some(until);
        }
    }

    pub(super) fn kill_worker(&self, kernel: &mut Kernel, id: WorkerId) {
        kernel.tell(self.host, "daemon", || format!("kills worker {}", id.0));
        kernel.to_kill.extend(self.workers.get(&id));
    }

    pub(super) fn hear_worker(&mut self, kernel: &mut Kernel, id: WorkerId, said: FromWorker) -> Input {
        match said {
            FromWorker::Started(pid) => Input::WorkerStarted(id, u32::try_from(pid.0).unwrap()),
            FromWorker::Said(said) => Input::Account(id, said),
            FromWorker::HeardOut => Input::HeardOut(id),
            FromWorker::Gone(exit) => {
                kernel.tell(self.host, "daemon", || format!("worker {} has ended: {exit:?}", id.0));
                self.workers.remove(&id);
                self.originals.remove(&id).into_iter().for_each(|originals| originals.close(kernel));
                Input::WorkerExited(id, exit)
            }
        }
    }
}
