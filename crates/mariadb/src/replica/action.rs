//! Carries out the steps of a standby, one at a time, and delays the repetition of one that has failed.

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hastmon_part::backoff::Backoff;
use hastmon_part::job::Job;
use hastmon_part::server::listening::Expected;
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{CopyState, Diagnosis, Goal, Ground, Remedy, Report, human_bytes};
use hastmon_sys::program::now;
use rustix::process::Signal;

use crate::clone::{self, Progress};
use crate::decide::Step;
use crate::instance::{Instance, LONG_TIMEOUT, Mark};
use crate::{launch, read_only, standby};

const RETRY: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(10) };
/// A failed clone also rests for this multiple of the time that it took, which spares the primary.
const REST_FACTOR: u32 = 2;
const MAX_REST: Duration = Duration::from_secs(600);
/// A clone that has received nothing after this time gets a hint. Heartbeats are small, so they pass where data does not.
const QUIET_TIME: Duration = Duration::from_secs(30);

struct Failure {
    step: Step,
    why: String,
    delay: Duration,
    retry_at: Duration,
}

#[derive(Default)]
pub(super) struct Actions {
    running: Option<(Step, Duration, Job<()>)>,
    failure: Option<Failure>,
    progress: Arc<Progress>,
}

impl Actions {
    pub(super) const fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub(super) const fn is_launching(&self) -> bool {
        matches!(self.running, Some((Step::Launch(_), ..)))
    }

    pub(super) fn collect(&mut self) {
        let Some(result) = self.running.as_ref().and_then(|(.., job)| job.result(Duration::ZERO)) else { return };
        let delay = RETRY.after(self.failure.take().map_or(Duration::ZERO, |failure| failure.delay));
        if let (Some((step, began, _)), Err(why)) = (self.running.take(), result) {
            let rest = if matches!(step, Step::Clone(..)) { (now() - began) * REST_FACTOR } else { Duration::ZERO };
            self.failure = Some(Failure { step, why, delay, retry_at: now() + delay + rest.min(MAX_REST) });
        }
    }

    /// Begins a step if that is possible now, and adds the progress or the last failure to the report.
    pub(super) fn take(
        &mut self,
        (instance, setup): (&Instance, &ReplicaSetup),
        goal: &Goal,
        step: Option<Step>,
        mut report: Report,
    ) -> Report {
        if !self.is_busy() {
            self.failure.take_if(|failure| step.as_ref().map(discriminant) != Some(discriminant(&failure.step)));
        }
        match step {
            // These do not wait for another step, which may hang with the server.
            Some(Step::Terminate | Step::Kill) if instance.has(Mark::Promoted) => {}
            Some(step @ (Step::Terminate | Step::Kill)) => {
                // Without the mark, the next step repeats the signal.
                let _ = instance.write(Mark::Ending, "");
                instance.server().signal(if step == Step::Kill { Signal::KILL } else { Signal::TERM });
            }
            Some(step) if !self.is_busy() && self.failure.as_ref().is_none_or(|failure| now() >= failure.retry_at) => {
                if let Step::Launch(Some(approval)) | Step::Clone(approval, _) = &step
                    && self.failure.is_none()
                {
                    report.approved = (approval.ground != Ground::Empty).then_some((approval.act, approval.ground));
                }
                self.progress = Arc::default();
                let (instance, setup, progress) = (instance.clone(), setup.clone(), Arc::clone(&self.progress));
                self.running =
                    Some((step.clone(), now(), Job::start(move || perform(&instance, &setup, step, &progress))));
            }
            _ => {}
        }
        self.describe(setup, goal, report)
    }

    fn describe(&self, setup: &ReplicaSetup, goal: &Goal, mut report: Report) -> Report {
        let bytes = self.progress.bytes.load(Ordering::Relaxed);
        let (state, detail) = match (&self.running, &self.failure) {
            (Some((Step::Clone(_, node), began, _)), _) => {
                let is_wanted = match goal {
                    Goal::Follow { primary, .. } => primary.member.node == *node,
                    Goal::Stop => false,
                    _ => bytes > 0,
                };
                self.progress.is_cancelled.store(!is_wanted, Ordering::Relaxed);
                report.progress = Some(hastmon_replica::Progress::bytes(bytes, 0));
                (CopyState::Preparing, describe_clone(node, bytes, now() - *began))
            }
            (_, Some(Failure { step: Step::Clone(_, node), why, .. })) => {
                (report.state, format!("cannot clone {node}: {why}"))
            }
            (_, Some(Failure { step: Step::Launch(_), why, .. })) if matches!(goal, Goal::Follow { .. }) => {
                let ReplicaSetup { node, resource, .. } = setup;
                let detail = Diagnosis::new(why, [Remedy::rebuild("If the data is damaged", resource, node)]);
                return Report { state: CopyState::Failed, detail: Some(detail), ..report };
            }
            (_, Some(Failure { why, .. })) if !report.state.is_promotable() => (CopyState::Failed, why.clone()),
            (_, Some(Failure { why, .. })) if report.refused.is_none() => (report.state, why.clone()),
            (Some((Step::Launch(_), ..)), _) => (CopyState::Preparing, "starting the server".to_owned()),
            _ => return report,
        };
        Report { state, detail: Some(detail.into()), ..report }
    }
}

fn describe_clone(node: &str, bytes: u64, lasted: Duration) -> String {
    if bytes == 0 && lasted >= QUIET_TIME {
        return format!("cloning {node}: nothing has arrived; look for a lock there, and check the network's MTU");
    }
    format!("cloning {node}: {}", human_bytes(bytes))
}

fn perform(instance: &Instance, setup: &ReplicaSetup, step: Step, progress: &Progress) -> Result<(), String> {
    let _lock = instance.lock()?;
    if instance.may_be_writable() {
        return Ok(());
    }
    let session = || instance.connect(LONG_TIMEOUT);
    match step {
        Step::Launch(truncation) => launch::launch(instance, &Expected::of(setup), truncation)?,
        Step::EndForeign => launch::end_foreign(&instance.line)?,
        Step::Clone(approval, primary) => clone::fetch(instance, (&setup.channel, &primary), approval, progress)?,
        Step::Prepare => standby::prepare(instance, &mut session()?, setup)?,
        Step::Replay => standby::replay(instance, &mut session()?)?,
        Step::RecordDamage(damage) => {
            standby::detach(&mut session()?)?;
            instance.save(&instance.record()?.damaged(damage))?;
        }
        Step::EndReaders => {
            standby::end_readers(instance, &mut session()?)?;
            hastmon_sys::program::sleep(standby::READER_GRACE);
        }
        Step::EnforceReadOnly => read_only::enforce(&mut session()?, instance.line.user())?,
        Step::Detach => standby::detach(&mut session()?)?,
        Step::Attach(source) => standby::attach(instance, &mut session()?, setup, &source)?,
        Step::Reconnect { acknowledges } => standby::reconnect(&mut session()?, acknowledges)?,
        Step::AcknowledgeAgain => standby::acknowledge_again(instance, &mut session()?)?,
        Step::Terminate | Step::Kill => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_that_receives_nothing_names_the_mtu() {
        let cases = [(0, Duration::ZERO), (1, QUIET_TIME), (0, QUIET_TIME)];
        assert_eq!(
            cases.map(|(bytes, lasted)| describe_clone("a", bytes, lasted).contains("MTU")),
            [false, false, true]
        );
    }
}
