//! How a simulated daemon starts, adopts and kills its worker processes and exchanges messages with them. Makes no
//! decisions.

use hastmon_core::node::{Input, WorkerId};
use hastmon_core::resource::WorkerExit;
use hastmon_core::time::Instant;
use hastmon_core::worker::{self, WorkerRequest, WorkerSetup};

use super::DaemonProcess;
use crate::kernel::ids::ResourceId;
use crate::kernel::{FromWorker, Kernel, ProcessEvent};

impl DaemonProcess {
    pub(super) fn start_worker(&mut self, kernel: &mut Kernel, id: WorkerId, setup: Box<WorkerSetup>) {
        kernel.log(self.host, "daemon", || format!("starts worker {}: {}", id.0, setup.role));
        kernel.log_verbose(self.host, "daemon", || format!("{:?}", setup.first_request));
        match kernel.spawn(self.host, self.pid, id, setup) {
            Some(pid) => _ = self.workers.insert(id, pid),
            None => self.report_worker_gone(kernel, id, WorkerExit::NotStarted("no more processes".to_string())),
        }
    }

    /// Adopts a running worker. A worker that has exited since it was found is reported as killed, because no daemon
    /// received its exit reason.
    pub(super) fn adopt_worker(&mut self, kernel: &mut Kernel, id: WorkerId, resource: ResourceId) {
        kernel.log(self.host, "daemon", || format!("adopts worker {}", id.0));
        let Some(pid) = kernel.site_state((self.host, resource)).lock else {
            return self.report_worker_gone(kernel, id, WorkerExit::Signal(9));
        };
        kernel.adoptions += 1;
        kernel.open_channel(self.pid, id, pid);
        kernel.send_to_daemon(pid, FromWorker::Started(pid));
        self.workers.insert(id, pid);
    }

    fn report_worker_gone(&self, kernel: &mut Kernel, id: WorkerId, exit: WorkerExit) {
        kernel.deliver_now(self.pid, ProcessEvent::FromWorker(id, FromWorker::Exited(exit)));
    }

    pub(super) fn send_request(&self, kernel: &mut Kernel, id: WorkerId, request: WorkerRequest) {
        kernel.log_verbose(self.host, "daemon", || format!("{request:?}"));
        if let Some(pid) = self.workers.get(&id) {
            kernel.send_to_worker(*pid, worker::Input::Request(request));
        }
    }

    pub(super) fn set_deadline(&self, kernel: &mut Kernel, id: WorkerId, until: Instant) {
        kernel.log_verbose(self.host, "daemon", || format!("deadline {until:?}"));
        if let Some(channel) = self.workers.get(&id).and_then(|pid| kernel.channels.get_mut(pid)) {
            channel.deadline = Some(until);
        }
    }

    pub(super) fn kill_worker(&self, kernel: &mut Kernel, id: WorkerId) {
        kernel.log(self.host, "daemon", || format!("kills worker {}", id.0));
        kernel.to_kill.extend(self.workers.get(&id));
    }

    pub(super) fn worker_input(&mut self, kernel: &mut Kernel, id: WorkerId, message: FromWorker) -> Input {
        match message {
            FromWorker::Started(pid) => Input::WorkerStarted(id, u32::try_from(pid.0).unwrap()),
            FromWorker::Report(message) => Input::WorkerReport(id, message),
            FromWorker::Drained => Input::WorkerDrained(id),
            FromWorker::Exited(exit) => {
                kernel.log(self.host, "daemon", || format!("worker {} has ended: {exit:?}", id.0));
                self.workers.remove(&id);
                self.legacy.remove(&id).into_iter().for_each(|legacy| legacy.close(kernel));
                Input::WorkerExited(id, exit)
            }
        }
    }
}
