//! Warns of harm that is yet to come to a working server. The audit makes these tests, but their results are warnings
//! and not failed checks, so they affect neither the choice of a standby nor the result of a command.

mod certificate;
#[cfg(feature = "tls")]
mod handshake;
mod replaced;

use hastmon_replica::{CopyState, Finding, Report};

pub use self::certificate::{Certificate, TlsServer};
pub use self::replaced::{Replaced, used_by as replaced_file_of};

/// The state of all tests for one server.
#[derive(Clone, Default)]
pub struct Hazards {
    /// The dates of its certificate.
    pub certificate: Certificate,
    /// The replaced code that it runs.
    pub replaced: Replaced,
    /// A warning that counts only while the server is the primary.
    pub of_primary: Option<Finding>,
}

impl Hazards {
    /// Adds the warnings to the report of a working copy. For any other, they would be shown as the cause of its state.
    pub fn complete(&self, mut report: Report) -> Report {
        if matches!(report.state, CopyState::Writable | CopyState::Streaming) {
            report.warn(self.certificate.warning());
            report.warn(self.replaced.warning());
        }
        if report.state == CopyState::Writable {
            report.warn(self.of_primary.clone());
        }
        report
    }
}
