//! Replies to control requests. The replies to set role and status have the same format on the network and on the
//! control socket.
//!
//! This module defines only the encoding. Collecting and displaying the data happens elsewhere.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::detail::StatusDetail;
use super::nv::{Fields, List};
use super::sentences::FAULTY_FILE;
use super::{MissingField, error_number};
use crate::config::MAX_NODES;
use crate::types::{ErrorCode, Role, State};

/// Maximum number of extra lines read per resource; real replies have fewer. The limit matters because a witness in
/// legacy mode reads replies from the network, and each lookup scans from the first field.
const MAX_LINES: usize = 64;
/// The error text for a daemon that does not know a command. Such a daemon replies with only an error number.
const UNKNOWN_COMMAND: &str = "hastmon does not know this command: its version differs from that of hastmonctl";

/// Describes an error number that came without a message.
fn describe_error(number: i16) -> String {
    if number == ErrorCode::NotImplemented.to_wire() { UNKNOWN_COMMAND.to_owned() } else { format!("error {number}") }
}

/// The reply to set role: the previous role of each resource.
pub type RoleReply = Reply<Role>;
/// The reply to status.
pub type StatusReply = Reply<ResourceStatus>;

/// The reply to a reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadReply {
    /// The new configuration is in effect. The text describes the changes.
    Done(String),
    /// Nothing has changed. The text gives the reason and may have several lines.
    Refused(String),
    /// Nothing has changed because the file has errors, with which the daemon would not start either.
    Faulty(String),
}

impl ReloadReply {
    /// Encodes the reply.
    pub fn encode(&self) -> List {
        match self {
            Self::Done(changes) => List::new().with_str("changes", changes),
            Self::Refused(why) => List::new().with_i16("error", ErrorCode::Invalid.to_wire()).with_str("errmsg", why),
            Self::Faulty(report) => Self::Refused(FAULTY_FILE.add_to(report)).encode().with_flag("faulty_file", true),
        }
    }

    /// Reads a reply.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let text = |name: &str| list.str(name).map(ToOwned::to_owned).ok_or_else(|| MissingField::field(name));
        match error_number(list.fields(), "error") {
            Some(number) => Ok(match list.str("errmsg").map(|why| FAULTY_FILE.read(why)) {
                Some((is_marked, report)) if is_marked || list.flag("faulty_file") => Self::Faulty(report.to_owned()),
                Some((_, why)) => Self::Refused(why.to_owned()),
                None => Self::Refused(format!("error {number}")),
            }),
            None => text("changes").map(Self::Done),
        }
    }
}

/// The settings that a running daemon actually uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AboutReply {
    /// The daemon's state directory.
    pub statedir: String,
    /// Whether resources keep running while another daemon replaces this one.
    pub can_leave: bool,
    /// The daemon's node name and the [digest](crate::config::Config::digest) of its configuration.
    pub identity: (String, u64),
}

impl AboutReply {
    /// Encodes the reply.
    pub fn encode(&self) -> List {
        let list = List::new().with_str("statedir", &self.statedir).with_u8("leaves", u8::from(self.can_leave));
        list.with_str("node", &self.identity.0).with_u64("config", self.identity.1)
    }

    /// Decodes a reply. A daemon that does not know the command sends only an error number.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let statedir = list.str("statedir").ok_or_else(|| MissingField::field("statedir"))?.to_owned();
        let node = list.str("node").ok_or_else(|| MissingField::field("node"))?.to_owned();
        let digest = list.u64("config").ok_or_else(|| MissingField::field("config"))?;
        Ok(Self { statedir, can_leave: list.flag("leaves"), identity: (node, digest) })
    }
}

/// The reply to pause or resume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseReply {
    /// For each resource, a description of its pause state or an error message.
    pub entries: Vec<Result<String, String>>,
}

impl PauseReply {
    /// Encodes the reply.
    pub fn encode(&self) -> List {
        let entries = self.entries.iter().enumerate();
        let list = entries.fold(List::new(), |list, (i, entry)| match entry {
            Ok(text) => list.with_str(&format!("text{i}"), text),
            Err(text) => list.with_str(&format!("text{i}"), text).with_u8(&format!("failed{i}"), 1),
        });
        list.with_u8("done", 1)
    }

    /// Decodes a reply. A daemon that does not know the command sends only an error number.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        if let Some(number) = error_number(list.fields(), "error") {
            return Ok(Self { entries: Vec::from([Err(describe_error(number))]) });
        }
        if list.u8("done") != Some(1) {
            return Err(MissingField::field("done"));
        }
        let entry = |(i, part): (usize, Fields<'_>)| {
            let text = part.str(&format!("text{i}"))?.to_owned();
            Some(if part.u8(&format!("failed{i}")) == Some(1) { Err(text) } else { Ok(text) })
        };
        Ok(Self { entries: list.parts("text").enumerate().map_while(entry).collect() })
    }
}

/// The reply to a switchover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchoverReply {
    /// `Ok` if the resource runs on the target. Otherwise the reason, including where the resource runs now.
    pub outcome: Result<(), String>,
    /// The completed steps in order, each with its duration in microsecond precision.
    pub steps: Vec<(String, Duration)>,
}

impl SwitchoverReply {
    /// Creates the reply for a refused switchover.
    pub const fn refused(why: String) -> Self {
        Self { outcome: Err(why), steps: Vec::new() }
    }

    /// Encodes the reply.
    pub fn encode(&self) -> List {
        let steps = self.steps.iter().enumerate().fold(List::new(), |list, (i, (step, took))| {
            let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            list.with_str(&format!("step{i}"), step).with_u64(&format!("took{i}_us"), took_us)
        });
        match &self.outcome {
            Ok(()) => steps.with_u8("done", 1),
            Err(why) => steps.with_i16("error", ErrorCode::Invalid.to_wire()).with_str("errmsg", why),
        }
    }

    /// Decodes a reply. A daemon that does not know the command sends only an error number.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let steps = (0..).map_while(|i| {
            let took = list.u64(&format!("took{i}_us"))?;
            Some((list.str(&format!("step{i}"))?.to_owned(), Duration::from_micros(took)))
        });
        let outcome = match (error_number(list.fields(), "error"), list.str("errmsg")) {
            (_, Some(why)) => Err(why.to_owned()),
            (Some(number), None) => Err(describe_error(number)),
            (None, None) if list.u8("done") == Some(1) => Ok(()),
            (None, None) => return Err(MissingField::field("done")),
        };
        Ok(Self { outcome, steps: steps.collect() })
    }
}

/// The reply to explain: sentences with their headings, or an error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExplainReply(pub Result<Vec<(String, String)>, String>);

impl ExplainReply {
    /// Encodes the reply.
    pub fn encode(&self) -> List {
        match &self.0 {
            Ok(sentences) => sentences.iter().enumerate().fold(List::new(), |list, (i, (heading, sentence))| {
                list.with_str(&format!("heading{i}"), heading).with_str(&format!("sentence{i}"), sentence)
            }),
            Err(why) => List::new().with_i16("error", ErrorCode::NoEntry.to_wire()).with_str("errmsg", why),
        }
    }

    /// Decodes a reply. A daemon that does not know the command sends only an error number.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        let text = |name: String| list.str(&name).map(ToOwned::to_owned);
        Ok(Self(match (error_number(list.fields(), "error"), list.str("errmsg")) {
            (_, Some(why)) => Err(why.to_owned()),
            (Some(_), None) => Err(UNKNOWN_COMMAND.to_owned()),
            (None, None) => {
                let sentence = |i: usize| Some((text(format!("heading{i}"))?, text(format!("sentence{i}"))?));
                let sentences: Vec<_> = (0..).map_while(sentence).collect();
                if sentences.is_empty() {
                    return Err(MissingField::field("sentence0"));
                }
                Ok(sentences)
            }
        }))
    }
}

/// The reply to a control request. Error numbers are those of [`crate::types::ErrorCode`], or an errno.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<T> {
    /// One entry for each requested resource.
    Entries(Vec<Entry<T>>),
    /// The request as a whole failed: the error number, never 0.
    Failed(i16),
}

/// The part of a reply that concerns one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<T> {
    /// The name of the resource.
    pub resource: String,
    /// The result, or a nonzero error number.
    pub outcome: Result<T, i16>,
}

/// Data that a reply can contain for each resource. Its field names end with the index of the resource.
pub trait PerResource: Sized {
    /// Appends the fields of resource number `i`, in the order that legacy nodes use.
    fn append_to(&self, list: List, i: usize) -> List;
    /// Reads the fields of resource number `i`.
    fn decode(fields: Fields<'_>, i: usize) -> Result<Self, MissingField>;
}

impl<T: PerResource> Entry<T> {
    /// Appends this entry as resource number `i`.
    pub(crate) fn append_to(&self, list: List, i: usize) -> List {
        let list = list.with_str(&format!("resource{i}"), &self.resource);
        match &self.outcome {
            Ok(known) => known.append_to(list, i),
            Err(error) => list.with_i16(&format!("error{i}"), *error),
        }
    }
}

impl<T: PerResource> Reply<T> {
    /// Encodes the reply, with the field order of legacy nodes.
    pub fn encode(&self) -> List {
        let entries = match self {
            Self::Entries(entries) => entries,
            Self::Failed(error) => return List::new().with_i16("error", *error),
        };
        entries.iter().enumerate().fold(List::new(), |list, (i, entry)| entry.append_to(list, i))
    }

    /// Decodes a reply, up to the first missing resource number.
    pub fn decode(list: &List) -> Result<Self, MissingField> {
        if let Some(error) = error_number(list.fields(), "error") {
            return Ok(Self::Failed(error));
        }
        let entry = |(i, part): (usize, Fields<'_>)| {
            let resource = part.str(&format!("resource{i}"))?.to_owned();
            let outcome = match error_number(part, &format!("error{i}")) {
                Some(error) => Ok(Err(error)),
                None => T::decode(part, i).map(Ok),
            };
            Some(outcome.map(|outcome| Entry { resource, outcome }))
        };
        list.parts("resource").enumerate().map_while(entry).collect::<Result<_, _>>().map(Self::Entries)
    }
}

/// The role before the request, encoded as text.
impl PerResource for Role {
    fn append_to(&self, list: List, i: usize) -> List {
        list.with_str(&format!("role{i}"), self.as_str())
    }

    fn decode(fields: Fields<'_>, i: usize) -> Result<Self, MissingField> {
        let name = format!("role{i}");
        fields.str(&name).and_then(|text| text.parse().ok()).ok_or(MissingField(name))
    }
}

/// The status of one resource on a daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceStatus {
    /// The script.
    pub exec: String,
    /// The number of failed start attempts after which a primary gives up.
    pub attempts_max: u32,
    /// The other nodes.
    pub remotes: Vec<RemoteStatus>,
    /// The role on this node.
    pub role: Role,
    /// The worker's process ID; 0 if there is no worker.
    pub workerpid: u32,
    /// The number of complaints within the complaint interval.
    pub complaints: u32,
    /// A secondary takes over after more than this many complaints.
    pub complaints_critical: u32,
    /// How long a complaint counts. The precision is milliseconds; legacy nodes see it rounded up to seconds.
    pub complaints_interval: Duration,
    /// The heartbeat interval. The precision is milliseconds; legacy nodes see it rounded up to seconds.
    pub heartbeat: Duration,
    /// The worker's status; `None` if there is no worker or it does not respond.
    pub worker: Option<WorkerStatus>,
    /// Extension: how long the worker has been silent, in millisecond precision, if its last report may be stale.
    pub stuck_for: Option<Duration>,
    /// Extension: extra lines as pairs of name and value. Neither contains a newline.
    pub lines: Vec<(String, String)>,
    /// Extension: the typed status for programs, a superset of the lines; `None` if the daemon does not send it.
    pub detail: Option<StatusDetail>,
}

/// The known status of a remote node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteStatus {
    /// The node's address, as configured.
    pub addr: String,
    /// `connected` or `disconnected`. A witness reports the remote node's state as text instead.
    pub state: Option<String>,
    /// The remote node's role as text. Only a witness reports it.
    pub role: Option<String>,
}

/// A worker's status of its resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The state of the resource on this node.
    pub state: State,
    /// The number of failed start attempts so far.
    pub attempts: u32,
}

impl PerResource for ResourceStatus {
    fn append_to(&self, list: List, i: usize) -> List {
        let name = |field: &str| format!("{field}{i}");
        let mut list =
            list.with_str(&name("exec"), &self.exec).with_i32(&name("attempts_max"), wire_count(self.attempts_max));
        for (j, remote) in self.remotes.iter().enumerate() {
            list = list.with_str(&format!("remoteaddr{i}.{j}"), &remote.addr);
        }
        list = list
            .with_u8(&name("role"), self.role.to_wire())
            .with_i32(&name("workerpid"), wire_count(self.workerpid))
            .with_i32(&name("complaints"), wire_count(self.complaints))
            .with_i32(&name("complaints_critical"), wire_count(self.complaints_critical))
            .with_i32(&name("complaints_interval"), wire_seconds(self.complaints_interval))
            .with_i32(&name("heartbeat"), wire_seconds(self.heartbeat));
        for (j, remote) in self.remotes.iter().enumerate() {
            list = list
                .with_some(remote.state.as_ref(), |list, state| list.with_str(&format!("remotestate{i}.{j}"), state))
                .with_some(remote.role.as_ref(), |list, role| list.with_str(&format!("remoterole{i}.{j}"), role));
        }
        list = list.with_some(self.worker, |list, WorkerStatus { state, attempts }| {
            list.with_u8(&name("state"), state.to_wire()).with_i32(&name("attempts"), wire_count(attempts))
        });
        // The remaining fields are extensions, which legacy nodes ignore.
        for (field, span) in [("complaints_interval_ms", self.complaints_interval), ("heartbeat_ms", self.heartbeat)] {
            list = list.with_some(wire_ms(span), |list, ms| list.with_u64(&name(field), ms));
        }
        list = list.with_some(self.stuck_for, |list, span| {
            list.with_u64(&name("stuck_ms"), u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
        });
        for (j, (line, value)) in self.lines.iter().enumerate() {
            list = list.with_str(&format!("extra{i}.{j}"), line).with_str(&format!("extravalue{i}.{j}"), value);
        }
        list.with_some(self.detail.as_ref(), |list, detail| detail.append_to(list, i))
    }

    fn decode(fields: Fields<'_>, i: usize) -> Result<Self, MissingField> {
        let name = |field: &str| format!("{field}{i}");
        let count = |field: &str| read_count(fields, name(field));
        let span = |field: &str| read_span(fields, name(field), &format!("{field}_ms{i}"));
        Ok(Self {
            exec: fields.str(&name("exec")).ok_or_else(|| MissingField(name("exec")))?.to_owned(),
            attempts_max: count("attempts_max")?,
            remotes: read_remotes(fields, i),
            role: fields.u8(&name("role")).and_then(Role::from_wire).ok_or_else(|| MissingField(name("role")))?,
            workerpid: count("workerpid")?,
            complaints: count("complaints")?,
            complaints_critical: count("complaints_critical")?,
            complaints_interval: span("complaints_interval")?,
            heartbeat: span("heartbeat")?,
            worker: match fields.u8(&name("state")) {
                Some(state) => Some(WorkerStatus { state: State::from_wire(state), attempts: count("attempts")? }),
                None => None,
            },
            stuck_for: fields.u64(&name("stuck_ms")).map(Duration::from_millis),
            lines: read_lines(fields, i),
            detail: StatusDetail::decode(fields, i),
        })
    }
}

fn read_lines(fields: Fields<'_>, i: usize) -> Vec<(String, String)> {
    (0..MAX_LINES)
        .map_while(|j| {
            let text = |field: &str| fields.str(&format!("{field}{i}.{j}")).map(ToOwned::to_owned);
            Some((text("extra")?, text("extravalue")?))
        })
        .collect()
}

fn read_remotes(fields: Fields<'_>, i: usize) -> Vec<RemoteStatus> {
    (0..MAX_NODES)
        .map_while(|j| {
            let text = |field: &str| fields.str(&format!("{field}{i}.{j}")).map(ToOwned::to_owned);
            Some(RemoteStatus { addr: text("remoteaddr")?, state: text("remotestate"), role: text("remoterole") })
        })
        .collect()
}

fn read_count(fields: Fields<'_>, name: String) -> Result<u32, MissingField> {
    fields.i32(&name).and_then(|number| number.try_into().ok()).ok_or(MissingField(name))
}

fn read_span(fields: Fields<'_>, seconds: String, ms: &str) -> Result<Duration, MissingField> {
    let whole = Duration::from_secs(read_count(fields, seconds)?.into());
    Ok(fields.u64(ms).map_or(whole, Duration::from_millis))
}

/// Converts a count to the signed wire type, saturating at the maximum.
fn wire_count(count: u32) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Converts to seconds, rounding up so that 200 ms is not shown as "every 0 s".
fn wire_seconds(span: Duration) -> i32 {
    i32::try_from(span.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i32::MAX)
}

/// Returns the duration in milliseconds, rounded up, unless the seconds on the wire are exact.
fn wire_ms(span: Duration) -> Option<u64> {
    let seconds = u64::try_from(wire_seconds(span)).unwrap_or(0);
    (span != Duration::from_secs(seconds))
        .then(|| u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::collection::vec as many;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::sample::select;

    fn status(complaints_interval: Duration, heartbeat: Duration) -> ResourceStatus {
        ResourceStatus {
            exec: "/etc/res.sh".into(),
            attempts_max: 5,
            remotes: vec![],
            role: Role::Primary,
            workerpid: 0,
            complaints: 0,
            complaints_critical: 3,
            complaints_interval,
            heartbeat,
            worker: None,
            stuck_for: None,
            lines: vec![],
            detail: None,
        }
    }

    #[test]
    fn fractional_seconds_round_up_for_legacy_nodes_and_are_exact_otherwise() {
        let status = status(Duration::from_secs(60), Duration::from_millis(1_200));
        let list = status.append_to(List::new(), 7);
        assert_eq!(list.i32("heartbeat7"), Some(2));
        assert_eq!(list.pairs().last(), Some(("heartbeat_ms7", &super::super::nv::Value::U64(1_200))));
        assert_eq!(list.i32("complaints_interval7"), Some(60));
        assert_eq!(list.u64("complaints_interval_ms7"), None);
        assert_eq!(ResourceStatus::decode(list.fields(), 7), Ok(status));
    }

    #[test]
    fn numbers_too_large_for_the_wire_saturate() {
        let mut status = status(Duration::MAX, Duration::from_nanos(1));
        status.complaints = u32::MAX;
        let list = status.append_to(List::new(), 0);
        assert_eq!(list.i32("complaints0"), Some(i32::MAX));
        assert_eq!(list.i32("complaints_interval0"), Some(i32::MAX));
        assert_eq!(list.u64("complaints_interval_ms0"), Some(u64::MAX));
        assert_eq!(list.u64("heartbeat_ms0"), Some(1));
    }

    #[test]
    fn decode_error_names_the_missing_field() {
        let list = List::new().with_str("resource0", "res").with_str("exec0", "x");
        assert_eq!(StatusReply::decode(&list), Err(MissingField("attempts_max0".into())));
        assert_eq!(RoleReply::decode(&list), Err(MissingField("role0".into())));
        let list = list.with_i32("attempts_max0", -1);
        assert_eq!(StatusReply::decode(&list), Err(MissingField("attempts_max0".into())));
    }

    /// This test would also take minutes if every field lookup scanned from the start of the list.
    #[test]
    fn a_reply_for_ten_thousand_resources_fits_on_the_control_socket() {
        let mut status = status(Duration::from_millis(1_500), Duration::from_millis(100));
        let remote = RemoteStatus { addr: "tcp4://192.0.2.1:8458".into(), state: Some("connected".into()), role: None };
        status.remotes = vec![remote; 12];
        status.worker = Some(WorkerStatus { state: State::Run, attempts: 0 });
        status.lines = vec![("protection".into(), "held here until +2.1 s, 3 of 3 votes".into()); 5];
        let entry = Entry { resource: "a-name-of-usual-length".into(), outcome: Ok(status) };
        let reply = Reply::Entries(vec![entry; 10_000]);
        let list = reply.encode();
        assert!(
            crate::wire::frame::encode(crate::wire::frame::Version::V0, &list, crate::wire::frame::CONTROL_LIMIT)
                .is_ok()
        );
        assert_eq!(StatusReply::decode(&list), Ok(reply));
    }

    fn remote() -> impl Strategy<Value = RemoteStatus> {
        ("[a-z0-9:/.]{0,30}", option::of("[a-z]{0,12}"), option::of("[a-z]{0,12}"))
            .prop_map(|(addr, state, role)| RemoteStatus { addr, state, role })
    }

    fn any_status() -> impl Strategy<Value = ResourceStatus> {
        let count = || 0..=i32::MAX.unsigned_abs();
        let span = || {
            prop_oneof![
                (0..=i32::MAX.unsigned_abs()).prop_map(|s| Duration::from_secs(s.into())),
                any::<u64>().prop_map(Duration::from_millis)
            ]
        };
        let worker = (select(&State::ALL[..]), count()).prop_map(|(state, attempts)| WorkerStatus { state, attempts });
        (
            ("[^\0]{0,20}", count(), many(remote(), 0..4), select(&Role::ALL[..]), count()),
            (
                count(),
                count(),
                span(),
                span(),
                option::of(worker),
                option::of(any::<u64>().prop_map(Duration::from_millis)),
                many(("[a-z]{1,9}", "[^\0\n]{0,30}"), 0..4),
            ),
        )
            .prop_map(|(first, second)| {
                let (exec, attempts_max, remotes, role, workerpid) = first;
                let (complaints, complaints_critical, complaints_interval, heartbeat, worker, stuck_for, lines) =
                    second;
                ResourceStatus {
                    exec,
                    attempts_max,
                    remotes,
                    role,
                    workerpid,
                    complaints,
                    complaints_critical,
                    complaints_interval,
                    heartbeat,
                    worker,
                    stuck_for,
                    lines,
                    detail: None,
                }
            })
    }

    fn reply<T: core::fmt::Debug + Clone>(known: impl Strategy<Value = T>) -> impl Strategy<Value = Reply<T>> {
        let error = || any::<i16>().prop_filter("0 is no error", |&error| error != 0);
        let entry = ("[a-z]{0,20}", prop_oneof![known.prop_map(Ok), error().prop_map(Err)])
            .prop_map(|(resource, outcome)| Entry { resource, outcome });
        prop_oneof![error().prop_map(Reply::Failed), many(entry, 0..5).prop_map(Reply::Entries)]
    }

    #[test]
    fn unknown_or_failed_switchover_is_not_decoded_as_success() {
        let failed = |why: &str| Ok(SwitchoverReply { outcome: Err(why.into()), steps: vec![] });
        let of_an_older_daemon = RoleReply::Failed(ErrorCode::NotImplemented.to_wire()).encode();
        let why = "hastmon does not know this command: its version differs from that of hastmonctl";
        assert_eq!(SwitchoverReply::decode(&of_an_older_daemon), failed(why));
        assert_eq!(SwitchoverReply::decode(&RoleReply::Failed(7).encode()), failed("error 7"));
        assert_eq!(SwitchoverReply::decode(&List::new().with_str("errmsg", "no")), failed("no"));
        assert_eq!(SwitchoverReply::decode(&List::new()), Err(MissingField("done".into())));
        assert_eq!(SwitchoverReply::decode(&List::new().with_str("resource0", "r")), Err(MissingField("done".into())));
    }

    proptest! {
        #[test]
        fn switchover_reply_round_trips(
            outcome in prop_oneof![Just(Ok(())), "[^\0]{0,40}".prop_map(Err)],
            steps in many(("[^\0]{0,20}", any::<u64>().prop_map(Duration::from_micros)), 0..5),
        ) {
            let reply = SwitchoverReply { outcome, steps };
            prop_assert_eq!(SwitchoverReply::decode(&reply.encode()), Ok(reply));
        }

        #[test]
        fn status_and_role_replies_round_trip(status in reply(any_status()), role in reply(select(&Role::ALL[..]))) {
            prop_assert_eq!(StatusReply::decode(&status.encode()), Ok(status));
            prop_assert_eq!(RoleReply::decode(&role.encode()), Ok(role));
        }
    }
}
