//! The description of a probe.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The thing that a probe tests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// A GET request gets the expected response.
    Http(Http),
    /// A connection is accepted.
    Tcp {
        /// A name or an address. Brackets around an IPv6 address are optional.
        host: String,
        /// The port to connect to.
        port: u16,
    },
    /// A unit of systemd, or a service of rc.d, is running.
    Unit(String),
    /// A process with this name is running.
    Process(String),
    /// A network interface is up and has a carrier.
    Link(String),
    /// Any one of these hosts answers an ICMP echo request.
    Ping(Vec<String>),
    /// A program, run with these arguments and no shell, exits with 0.
    Command(Vec<String>),
}

/// An HTTP request and the response that it must get.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Http {
    /// `http://` or `https://`. `user:password@` is sent as Basic authentication.
    pub url: String,
    /// The status codes that pass. Empty: 2xx and 3xx.
    pub status: Vec<u16>,
    /// Text that the body must contain.
    pub body: Option<String>,
    /// The Host header. It also sets SNI and the name that the certificate must have.
    pub host: Option<String>,
    /// A PEM file of certificates to trust instead of the system's.
    pub ca_file: Option<String>,
    /// Accept any certificate.
    pub insecure: bool,
}

/// Leaves out the URL, which may hold credentials.
impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Http")
            .field("status", &self.status)
            .field("body", &self.body)
            .field("host", &self.host)
            .field("ca_file", &self.ca_file)
            .field("insecure", &self.insecure)
            .finish_non_exhaustive()
    }
}

/// A target and the timing of its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// The thing to test.
    pub target: Target,
    /// Time from the start of one attempt to the start of the next.
    pub interval: Duration,
    /// Time that one attempt may take.
    pub timeout: Duration,
    /// Replaces `interval` after a failed attempt.
    pub retry: Duration,
    /// Extra variables for [`Target::Command`].
    pub environment: Vec<(String, String)>,
    /// The units of systemd whose restart explains a failed attempt. A system container among them may own a link.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<String>,
}
