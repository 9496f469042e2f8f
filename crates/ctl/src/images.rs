//! Prepares the container images for a command that starts a resource. Only such an order starts another version than
//! the recorded one, and the standbys get that version first.

use std::path::Path;
use std::time::Duration;

use hastmon_cluster::call::{CallError, checked, json_of, op, with_json};
use hastmon_cluster::verdict::Verdict;
use hastmon_host::cluster::images::{ImageCall, ImageReply, OP};
use hastmon_host::script::printable;
use hastmon_services::images::{Answer, RequestKind};
use hastmon_sys::random;

use crate::client::{ControlError, call, confirm, print};
use crate::verdict;

/// The daemon answers at once.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The wait for the engine of a primary that is to be left. It may hang.
const REFRESH_TIME: Duration = Duration::from_secs(5);
/// The wait for the engine of the node that will start.
const UPGRADE_TIME: Duration = Duration::from_secs(120);
/// Enough for images of tens of gigabytes.
const COPY_TIME: Duration = Duration::from_secs(60 * 60);

/// A request on one node, which ends when this is dropped.
pub(crate) struct Order<'a> {
    control: &'a Path,
    resource: &'a str,
    /// `None` is this node.
    node: Option<String>,
    call: ImageCall,
}

impl Drop for Order<'_> {
    fn drop(&mut self) {
        if self.call.kind.take().is_some() {
            // A request that cannot be ended expires.
            let _ = self.send();
        }
    }
}

/// The node that has last started containers of the resource. `None` if it has none.
pub(crate) fn last_node(control: &Path, resource: &str) -> Option<String> {
    // The command itself reports an unknown resource, or a daemon that does not answer.
    Order::new(control, resource, None, None).send().ok().map(|reply| reply.last_node).filter(|node| !node.is_empty())
}

/// Waits until the standbys have the versions that run on `node` now. The move itself is refused if they do not.
pub(crate) fn refresh(control: &Path, resource: &str, node: &str) {
    let _ = Order::new(control, resource, Some(node), None).ask(RequestKind::Refresh, REFRESH_TIME);
}

impl<'a> Order<'a> {
    pub(crate) fn new(control: &'a Path, resource: &'a str, node: Option<&str>, part: Option<String>) -> Self {
        Self { control, resource, node: node.map(str::to_owned), call: ImageCall { part, ..ImageCall::default() } }
    }

    /// Lets the next start on the node use the images that their names refer to there. Returns whether the command may go on.
    pub(crate) fn upgrade(&mut self, yes: bool) -> Result<bool, ControlError> {
        let mut answer = self.ask(RequestKind::Upgrade, UPGRADE_TIME);
        if let Ok(Answer::Risky(risk)) = &answer {
            let warning = format!("{}: {}\n", self.resource, printable::line(risk));
            if yes {
                eprint!("{warning}");
            } else if !confirm(&warning, "you accept that", "go on")? {
                return Ok(false);
            }
            answer = self.ask(RequestKind::ConfirmedUpgrade, UPGRADE_TIME);
        }
        let why_kept = match answer {
            Ok(Answer::Done(services)) => {
                if !services.is_empty() {
                    let services = printable::line(&services.join(", "));
                    print(&format!("{}: starting the new image of {services}\n", self.resource))?;
                }
                return Ok(true);
            }
            Ok(Answer::Refused(why) | Answer::Risky(why) | Answer::Copying(why)) => {
                let why = printable::line(&why);
                return Err(ControlError::Refused(format!("{}: {why}. Nothing was changed", self.resource)));
            }
            Ok(Answer::Waiting) => "its container engine does not answer".to_owned(),
            Err(error) => error.to_string(),
        };
        // A silent node must not keep the resource from starting elsewhere, and the recorded versions are safe.
        log::warn!("{} keeps the versions of its images, because {}", self.resource, printable::line(&why_kept));
        Ok(true)
    }

    /// Leaves the request in effect for a start that follows the command.
    pub(crate) fn keep(mut self) {
        self.call.kind = None;
    }

    fn send(&self) -> Result<ImageReply, CallError> {
        let message = with_json(op(OP).with_str("resource0", self.resource), &self.call);
        json_of(&checked(call(self.control, self.node.as_deref(), &message, CALL_TIMEOUT)?)?)
    }

    /// Returns the last answer.
    fn ask(&mut self, kind: RequestKind, patience: Duration) -> Result<Answer, CallError> {
        (self.call.id, self.call.kind) = (random::number().unwrap_or_default(), Some(kind));
        let mut answer = Ok(Answer::Waiting);
        let _ = verdict::wait(self.resource, Duration::ZERO, || {
            // A node that keeps no images for the resource has none to prepare.
            answer = self.send().map(|reply| reply.answer.unwrap_or(Answer::Done(Vec::new())));
            match &answer {
                Ok(Answer::Waiting) => Verdict::Pending(patience, "examining its images".into()),
                Ok(Answer::Copying(progress)) => Verdict::Pending(COPY_TIME, progress.clone()),
                Ok(Answer::Done(_) | Answer::Risky(_) | Answer::Refused(_)) | Err(_) => Verdict::Passed,
            }
        });
        answer
    }
}
