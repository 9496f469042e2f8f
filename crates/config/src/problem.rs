//! All configuration errors and warnings, with their messages, hints and severity. Never quotes a secret.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use strum::EnumMessage;

use super::StopFailure;
use super::address::AddressError;
use super::format::{format_duration, printable};
use super::key::Algorithm;
use super::lexer::LexError;
use super::limits::{
    MAX_ADDRESSES, MAX_DURATION, MAX_FILE_LEN, MAX_INSTANCE_LEN, MAX_NAME_LEN, MAX_NODE_ADDRESSES, MAX_NODES,
    MAX_PARTS, MAX_PROBES, MAX_RESOURCES, MAX_URL_LEN, MIN_LEASE_HEARTBEATS,
};
use super::line::SourceLine;
use super::params::{Name, PARAMETERS, Parameter, ReplicatedKind, Scope, ValueKind};
use super::probe::{CheckFailure, HTTP_OPTIONS, TIMING_OPTIONS};
use crate::time::DRIFT_PER_CENT;
use crate::time::Duration;
use crate::types::Role;

/// The severity of a diagnostic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The file cannot be used.
    Error,
    /// The file can be used, but may not do what was intended.
    Warning,
}

/// The maximum number of characters of a token that a message quotes.
const MAX_QUOTED_CHARS: usize = 60;
/// The syntax of a key, for hints.
const KEY_FORM: &str = "key { algorithm NAME secret \"TEXT\" }";
/// The kinds of probes, for hints.
const PROBE_FORMS: &str = "write http://..., https://..., tcp://HOST:PORT, unit NAME, process NAME, link INTERFACE, \
    ping HOST ... or command PROGRAM ...";
/// The maximum number of node names in a hint.
const MAX_LISTED_NODES: usize = 8;

/// One error or warning. Lines count from 1.
#[derive(Debug, thiserror::Error, EnumMessage)]
pub(super) enum Problem<'a> {
    // The whole file.
    #[error("the file has more than {} KiB", MAX_FILE_LEN / 1024)]
    FileTooLong,
    #[error("no resource is defined")]
    NoResources,
    #[error("{count} more {what} not shown")]
    NotShown { count: usize, what: &'static str },

    // Included files.
    #[error("cannot include `{}`: {why}", clip(.path))]
    CannotInclude { path: &'a str, why: &'a str },
    #[error("`include` cannot be used here")]
    NothingToInclude,
    #[error("{}", .0.chars().map(printable).collect::<String>())]
    IncludeSkips(&'a str),

    // Text that is accepted, but is ignored or parsed differently than it looks.
    #[error("the settings in these braces are ignored")]
    NodeBlock { name: &'a str },
    #[error("this `#` begins a comment, so the rest of the line is ignored")]
    #[strum(
        message = "if the `#` belongs to the value, quote the value; otherwise put a space before and after the `#`"
    )]
    CutByComment,
    #[error("`//` does not begin a comment: it and the following words are values of this part")]
    #[strum(message = "comments begin with #; if it is meant as a value, quote it")]
    SlashesInPart,
    #[error("`{}` is read as a host name, because it continues the list after `{list}`", clip(.word))]
    ReadAsHost { word: &'a str, list: &'static str, like: &'static Parameter },
    #[error("`{0}` is read as a value of this part, which takes the whole line")]
    #[strum(message = "write a setting on a line of its own; if it is meant as a value, quote it")]
    ReadAsValue(&'static str),
    #[error("this carriage return does not end the comment, so the text after it is ignored")]
    #[strum(message = "the file mixes line endings: save it with LF or CR LF throughout")]
    ReturnInComment,
    #[error("the colon is read as part of this name")]
    #[strum(message = "unlike in YAML, no colon follows a name; if the colon belongs to the name, quote the name")]
    ColonInName,
    #[error("no node is called `{}`, so this section is ignored", clip(.name))]
    SectionForUnknownNode { name: &'a str, nodes: Vec<&'a str> },
    #[error("this section is ignored on this host, which is called `{}`", clip(.node))]
    #[strum(message = "`on` takes the host's full name, or the part before the first dot")]
    SectionNameMismatch { node: &'a str },
    #[error("`{word}` has no effect here: {why}")]
    NoEffect { word: &'static str, why: &'static str },

    // Characters.
    #[error("{} is not allowed outside of quotes", character_name(*.0))]
    Character(Option<char>),
    #[error("this string has no closing quote")]
    #[strum(message = "a string must end on the line where it begins")]
    Unterminated,
    #[error("unknown escape in a string")]
    #[strum(message = r#"the only escapes are \" and \\"#)]
    Escape,
    #[error("control character in a string")]
    #[strum(message = "a string cannot contain tabs or other control characters")]
    Control,
    #[error("this is not UTF-8 text")]
    #[strum(message = "save the file as UTF-8: other encodings are allowed only in comments")]
    NotText,

    // Structure.
    #[error("this `}}` has no matching `{{`")]
    StrayClose,
    #[error("unexpected `{{`: no section begins here")]
    StrayOpen,
    #[error("this `{{` is never closed")]
    Unclosed,
    #[error("`{word}` is not allowed here: a `}}` is missing before it")]
    MissingClose { word: &'static str, line: SourceLine },
    #[error("a `{{` is missing after this")]
    MissingOpen { name_has_blanks: bool },
    #[error("unknown parameter `{}`", clip(.word))]
    Unknown { word: &'a str, suggestion: Option<&'static Parameter>, scope: Scope, in_list: bool },
    #[error("only `algorithm` and `secret` are allowed in `key`")]
    UnknownInKey,
    #[error("a parameter is expected here")]
    NoParameter,
    #[error("`{}` is not allowed {}", .parameter.keyword, .scope.as_str())]
    Misplaced { parameter: &'static Parameter, scope: Scope },
    #[error("`{}` needs a {}", .parameter.keyword, if matches!(.parameter.kind, ValueKind::Section { .. }) { "name" } else { "value" })]
    NoValue { parameter: &'static Parameter, next: Option<&'static str> },
    #[error("`{}` takes one value", .parameter.keyword)]
    ExtraValue { parameter: &'static Parameter, unit: bool },
    #[error("`{word}` is given twice here: the last value is used")]
    Twice { word: &'static str, list: bool, line: SourceLine },

    // Values.
    #[error("`{}` is not a duration", clip(.0))]
    #[strum(message = "write seconds, or a number with a unit: 5, 500ms, 1.5s, 2m, 1h, 7d")]
    NotADuration(&'a str),
    #[error("unknown unit `{}`", clip(.0))]
    #[strum(message = "the units are ms, s, m, h and d")]
    Unit(&'a str),
    #[error("`{}` is not a whole number of milliseconds", clip(.0))]
    TooFine(&'a str),
    #[error("`{}` is not a number of bytes", clip(.0))]
    #[strum(message = "write a number of bytes, with or without a unit: 512k, 16M, 1G; 0 for none")]
    NotASize(&'a str),
    #[error("`{}` is not an address: {error}", clip(.word))]
    #[strum(
        message = "write an IP address with :PORT, or only a port to listen on loopback; without a port it is 9458"
    )]
    MetricsAddress { word: &'a str, error: AddressError },
    #[error("`{}` is not a port, or an IP address with a port", clip(.0))]
    #[strum(message = "write 8459 to listen on loopback, or 0.0.0.0:8459 to listen on all addresses")]
    HttpAddress(&'a str),
    #[error("`{}` is not a whole number", clip(.0))]
    NotANumber(&'a str),
    #[error("`{word}` must be from {min} to {max}")]
    OutOfRange { word: &'static str, min: String, max: String },
    #[error("`priority` cannot be negative")]
    #[strum(message = "the lowest priority number is 0, and the node with the lower number is preferred")]
    NegativePriority,
    #[error("`{}` is not a role", clip(.0))]
    NotARole(&'a str),
    #[error("`{}` is neither `on` nor `off`", clip(.0))]
    NotASwitch(&'a str),
    #[error("`{}` is not `on`, `off` or the path of a device", clip(.0))]
    NotADevice(&'a str),
    #[error("`{}` is not a valid value of `on_stop_failure`", clip(.0))]
    NotAStopFailure(&'a str),
    #[error("unknown algorithm `{}`", clip(.0))]
    Algorithm(&'a str),
    #[error("the secret is empty")]
    #[strum(message = "use a long random text, the same on all nodes")]
    EmptySecret,
    #[error("unexpected text after the secret")]
    #[strum(
        message = r#"a secret that contains spaces, quotes, braces or # must be in quotes, with \" for " and \\ for \"#
    )]
    TextAfterSecret,
    #[error("the secret ends before this `{0}`")]
    #[strum(message = "if this character belongs to the secret, quote the whole secret")]
    SecretTouches(char),
    #[error("the path is empty")]
    #[strum(message = "write an absolute path")]
    EmptyPath,
    #[error("the path is relative: the daemon looks it up from its own working directory")]
    #[strum(message = "write an absolute path")]
    RelativePath,
    #[error("the path has more than {0} bytes")]
    LongPath(usize),
    #[error("`{}` is not the path of a socket", clip(.0))]
    #[strum(message = "write uds:///PATH, unix:///PATH or /PATH")]
    NotASocket(&'a str),
    #[error("`{}` is not an address: {error}", clip(.word))]
    Address { word: &'a str, error: AddressError },
    #[error("`none` cannot be combined with addresses")]
    #[strum(message = "`remote none` means that no address is known yet: remove either `none` or the addresses")]
    NoneAmongOthers,
    #[error("`{word}` lists more than {max} addresses")]
    TooManyAddresses { word: &'static str, max: usize },
    #[error("`{}` is listed twice", clip(.0))]
    #[strum(message = "the second entry is ignored")]
    AddressTwice(&'a str),

    // Parts of a resource.
    #[error("unexpected text after the part; the syntax is: {form}")]
    #[strum(message = "a value with spaces must be in quotes, and each part needs a line of its own")]
    TextAfterPart { form: &'static str },
    #[error("a value is missing after this")]
    IncompletePart { form: &'static str },
    #[error("there are more than {MAX_ADDRESSES} addresses or {MAX_PARTS} other parts")]
    TooManyParts,
    #[error("`{}` is not an IP address", clip(.0))]
    #[strum(message = "write a numeric address with its prefix length: 192.0.2.10/24")]
    NotAnIp(&'a str),
    #[error("`{ip}` has no prefix length")]
    NoSubnet { ip: IpAddr },
    #[error("the prefix length of `{ip}` must be from 1 to {bits}")]
    NotAPrefix { ip: IpAddr, bits: u8 },
    #[error("`{}` is not the name of an interface", clip(.0))]
    #[strum(
        message = "write it as `ip link` shows it: eth0; or leave it out to use the interface in the address's subnet"
    )]
    NotAnInterface(&'a str),
    #[error("`{}` is not a valid mount point", clip(.0))]
    #[strum(message = "write the absolute path of a directory other than /")]
    NotAMountPoint(&'a str),
    #[error("`{}` is not the name of a unit", clip(.0))]
    #[strum(message = "write it as `systemctl list-unit-files` shows it: nginx, or nginx.service")]
    NotAUnit(&'a str),
    #[error("`{}` is not the absolute path of a program", clip(.0))]
    #[strum(message = "write an absolute path; `command -v NAME` prints it")]
    NotAProgram(&'a str),
    #[error("`{}` is not the name of an OCF agent", clip(.0))]
    #[strum(message = "write PROVIDER:AGENT, for example heartbeat:IPaddr2")]
    NotAnAgent(&'a str),
    #[error("`{}` is not a valid agent parameter", clip(.0))]
    #[strum(message = "write NAME=VALUE; a value with spaces must be in quotes")]
    NotAParameter(&'a str),
    #[error("`{}` is given twice", clip(.name))]
    ParameterTwice { name: &'a str },
    #[error("resource `{}` already has {part}", clip(.other))]
    #[strum(
        message = "two resources can run on different nodes, so they cannot share a part: merge the resources, or give each its own"
    )]
    PartTwice { part: &'static str, other: &'a str },
    #[error("this is the address of the host `{}`", clip(.node))]
    #[strum(message = "a node's own address cannot move: give the service a separate address")]
    AddressOfNode { node: &'a str },
    #[error("resource `{}` has parts, so `exec` is not allowed in its `on` sections", clip(.resource))]
    #[strum(message = "write `exec` in the resource itself, at its position among the parts")]
    ExecBesideParts { resource: &'a str },
    #[error("the resource does not have this address")]
    #[strum(message = "write the address in the resource too; `on NODE` only changes its interface or label")]
    AddressOnOneNode,
    #[error("only an IPv4 address can have a label, of 1 to 15 bytes")]
    #[strum(message = "for example: address 192.0.2.10/24 eth0 label=eth0:web")]
    NotALabel,
    #[error("this option of `process` is unknown, invalid or given twice")]
    #[strum(message = "the options are user=NAME, group=NAME, directory=/PATH and env.NAME=VALUE")]
    NotAProcessOption,

    // Fence agents. An option may hold a password, so no message quotes one.
    #[error("this is not the name or the absolute path of a fence agent")]
    #[strum(message = "write the node first, then the agent: fence_agent b ipmilan ip=192.0.2.102")]
    NotAFenceAgent,
    #[error("{0}")]
    #[strum(message = "write one line for each receiver: alert ops@example.org, or alert \"URL\" [format=slack]")]
    InvalidAlert(&'static str),
    #[error("a cluster can have at most {0} `alert` lines")]
    TooManyAlerts(usize),
    #[error("with this option, the agent would not turn the node off")]
    #[strum(message = "leave it out, or write action=off or action=reboot")]
    FenceAction,
    #[error("with this option, the agent can report success while the node is still on")]
    #[strum(message = "leave out method=cycle and missing_as_off")]
    UnverifiedFence,
    #[error("`password_file` needs an absolute path")]
    RelativePasswordFile,
    #[error("unknown option `{}`", clip(.name))]
    UnknownProxyOption { name: &'a str, form: &'static str },
    #[error("`limit` must be longer than `wait`, which it includes")]
    LimitWithinWait,
    #[error("a resource can have at most {0} proxies, counting each database of each PgBouncer")]
    TooManyProxies(usize),
    #[error("{why}")]
    InvalidRoute { why: &'static str, form: &'static str },
    #[error("a cluster can have at most {0} `route` lines")]
    #[strum(message = "more would exceed the providers' rate limits; let several services share an address")]
    TooManyRoutes(usize),
    #[error("`{}` is neither an option of this provider nor a node", clip(.0))]
    #[strum(message = "write NODE=ID with the name from a `node` line")]
    NeitherOptionNorNode(&'a str),
    #[error("two nodes have the same ID in this line")]
    #[strum(message = "give each node the ID or the address of its own server")]
    SameRouteId,
    #[error("options that begin with pcmk_ belong to Pacemaker, not to the agent")]
    #[strum(message = "leave it out; name the outlet or virtual machine with plug=NAME")]
    PacemakerOption,
    #[error("both `fence` and `fence_agent` are set for all resources")]
    #[strum(message = "remove one of them, or move `fence` into the resources that need the script")]
    ScriptAndAgents,
    #[error("`allow_address_on_both` is only for a resource that consists of `address`, `check` and `require` lines")]
    #[strum(
        message = "anything else could lose data on two hosts at once: add a witness instead. A service that always runs on both hosts belongs in a `require` line"
    )]
    MoreThanAddresses,
    #[error("node `{}` already has a fence agent", clip(.node))]
    #[strum(message = "to use several devices for one node, call their agents from a `fence` script")]
    TwoFenceAgents { node: &'a str },
    #[error("node `{}` has no `fence_agent` line, so it cannot be fenced", clip(.node))]
    #[strum(message = "each node needs one, except witnesses")]
    NoFenceAgent { node: &'a str, is_needed: bool },

    // Secret files and witness instances.
    #[error("cannot read the secret: {}", .0.chars().map(printable).collect::<String>())]
    #[strum(message = "each node needs this file, with the same secret on a single line")]
    SecretFile(&'a str),
    #[error("this file holds the secret and is readable by all users")]
    #[strum(message = "restrict it with chmod 600")]
    PublicSecretFile,
    #[error("the secret in this file includes {0}")]
    #[strum(message = "the whole line is the secret; correct the file unless all nodes have exactly this line")]
    StrayTextInSecret(&'a str),
    #[error("the secret is also set by `secret` or `key`")]
    #[strum(message = "leave out one of them")]
    SecretAndFile,
    #[error("the name of an instance has 1 to {MAX_INSTANCE_LEN} letters, digits, `-` and `_`")]
    NotAnInstance,
    #[error("this node is not a witness of resource `{}`", clip(.resource))]
    #[strum(message = "an instance runs nothing: give its host a `witness` line")]
    InstanceRuns { resource: &'a str },

    // Replication.
    #[error("`{}` is not a replication mode", clip(.0))]
    #[strum(message = "one of sync, strict, async")]
    NotAReplicationMode(&'a str),
    #[error("`{}` is not an absolute path", clip(.0))]
    NotAbsolute(&'a str),
    #[error("`{}` is not a valid option", clip(.0))]
    #[strum(message = "write NAME=VALUE; a value with spaces must be in quotes")]
    NotAnOption(&'a str),
    #[error("the resource already has a part that replicates")]
    #[strum(message = "give each database a resource of its own")]
    TwoReplicatingParts,
    #[error("no part of this resource can replicate")]
    NothingReplicates,
    #[error("{why}")]
    UnsupportedMode { why: &'static str, hint: Option<&'static str> },
    #[error("`{0}` needs a secret, from which the replication password is derived")]
    #[strum(message = "add `secret` with a long random text at the top of the file, the same on all nodes")]
    PartNeedsSecret(&'static str),
    #[error("`{}` is neither a backing device nor the name of a DRBD resource", clip(.0))]
    #[strum(
        message = "write the device that holds the data on this node, such as /dev/vg0/files, or a name such as r0"
    )]
    NotADrbdDisk(&'a str),
    #[error("{0}")]
    InvalidDrbd(&'static str),
    #[error("{0}")]
    InvalidDirectory(&'static str),
    #[error("deleted files are kept for only {0} seconds, because the time has no unit")]
    #[strum(message = "add the unit that you mean: d for days, h for hours, or s for seconds")]
    KeepWithoutUnit(u64),
    #[error("{0}")]
    InvalidCompose(&'static str),
    #[error("DRBD keeps exactly two copies, but this resource has {0} data nodes")]
    #[strum(message = "use two `node` lines and a `witness`, or choose two nodes with `nodes` in this resource")]
    DrbdNeedsTwoNodes(usize),
    #[error("the replicated device of this resource is /dev/drbd{0}")]
    #[strum(message = "mount that device; writes to any other are not replicated")]
    NotTheDrbdDevice(u8),
    #[error("the `drbd` line of resource `{}` already has port {port}", clip(.other))]
    #[strum(message = "add port=N with a free port")]
    DrbdPortTwice { port: u16, other: &'a str },
    #[error("`postgresql` has no option `{}`", clip(.0))]
    #[strum(
        message = "the options are bin, config, user, superuser, passfile, slots, port, waldir, clone, busy_timeout, sslmode and sslrootcert; server settings belong in `pg_setting` lines"
    )]
    UnknownPostgresqlOption(&'a str),
    #[error("`{name}` must be {expected}")]
    InvalidPostgresqlOption { name: &'a str, expected: &'static str },
    #[error("{0}")]
    InvalidServerLine(&'static str),
    #[error("this part is missing for node `{}`", clip(.node))]
    #[strum(message = "write it in the resource itself, and repeat it in `on NODE` only where it differs")]
    NoDatabaseOn { node: &'a str },
    #[error("`{}` is not a data node of this resource", clip(.0))]
    #[strum(message = "write the name as in its `node` line")]
    NotADataNode(&'a str),
    #[error("this leaves too few nodes for the in-sync copies")]
    #[strum(message = "leave out at least one data node, or two with `replication strict`")]
    TooManyReplicaOnly,

    // Probes. A URL may hold credentials, so no message quotes one.
    #[error("this line has options but no probe")]
    NoProbe,
    #[error("unknown kind of probe")]
    NotAProbe { is_path: bool },
    #[error("a probe takes no braces")]
    #[strum(message = "write the options on the same line: check http://127.0.0.1/ interval 2 fall 3")]
    ProbeBlock,
    #[error("the resource has more than {MAX_PROBES} `check` and `require` lines")]
    #[strum(message = "combine some of them in a script, and run it with `command`")]
    TooManyProbes,
    #[error("the URL has no valid host and port")]
    #[strum(
        message = "write http://HOST[:PORT]/PATH, with an IPv6 address in brackets; in a password, write / as %2F and ? as %3F"
    )]
    UrlHost,
    #[error("the URL contains a `#`")]
    #[strum(message = "write it as %23; if it begins a comment, put a space before it")]
    HashInUrl,
    #[error("the URL contains a space or a character that is not ASCII")]
    #[strum(message = "percent-encode it: a space is %20")]
    UrlCharacter,
    #[error("the URL has more than {MAX_URL_LEN} bytes")]
    LongUrl,
    #[error("a TCP probe takes a host and a port, and nothing else")]
    #[strum(message = "for example: tcp://127.0.0.1:5432 or tcp://[::1]:5432")]
    NotATcpProbe,
    #[error("`{}` is not the name of an interface", clip(.0))]
    #[strum(message = "write it as `ip link` shows it: eth0")]
    NotALink(&'a str),
    #[error("`{}` is not a host name or an IP address", clip(.0))]
    #[strum(message = "write ping HOST ..., followed by any of the options interval, timeout, fall and rise")]
    NotAPingHost(&'a str),
    #[error("this is not the name or the absolute path of a program")]
    #[strum(
        message = "no shell runs the command, so write each argument as a separate word: command /usr/bin/pg_isready -q"
    )]
    NotACommand,
    #[error("unknown probe option `{}`", clip(.word))]
    UnknownProbeOption { word: &'a str, is_http: bool },
    #[error("probes have no `weight`")]
    #[strum(
        message = "remove it: unlike in keepalived there are no weights, and one failed probe is enough to move the resource"
    )]
    ProbeWeight,
    #[error("`{0}` needs a value")]
    #[strum(message = "write the value after the option, on the same line")]
    NoOptionValue(&'static str),
    #[error("`{name}` applies only to {scheme} probes")]
    #[strum(message = "remove the option, or change the probe")]
    OptionNeedsScheme { name: &'static str, scheme: &'static str },
    #[error("`{}` is not an HTTP status from 200 to 599", clip(.0))]
    #[strum(message = "list codes or ranges: status 200,204 or status 200-299")]
    NotAStatus(&'a str),
    #[error("`{}` is not a valid Host header", clip(.0))]
    #[strum(message = "write a host name, with a port if needed: host www.example.org")]
    NotAHostHeader(&'a str),
    #[error("the path of the CA file is relative")]
    #[strum(message = "write an absolute path")]
    RelativeCaFile,
    #[error("`{}` is not a valid value of `on_check_failure`", clip(.0))]
    NotACheckFailure(&'a str),
    #[error("unit `{}` is also a part of this resource, so this requirement can never pass on a standby", clip(.0))]
    #[strum(
        message = "remove the `require` line if hastmon runs the unit, or the `unit` line if the unit runs on every node"
    )]
    RequiresOwnUnit(&'a str),

    // `node` and `witness` lines.
    #[error("the node name is missing before this address")]
    AddressFirst { parameter: &'static Parameter },
    #[error("`{}` has no address", clip(.name))]
    NoAddress { name: &'a str },
    #[error("unexpected keyword on the line of node `{}`", clip(.name))]
    #[strum(message = "each `node` and `witness` needs a line of its own")]
    TextAfterNodeLine { name: &'a str },
    #[error("`{}` has more than {MAX_NODE_ADDRESSES} addresses", clip(.name))]
    #[strum(message = "list one address for each network between the nodes")]
    TooManyNodeAddresses { name: &'a str },
    #[error("the first address of this node has port {first}, but this one has port {port}")]
    #[strum(
        message = "a node listens on only one port: leave out the other ports, unless the network forwards them to that port"
    )]
    TwoPorts { first: u16, port: u16 },
    #[error("`{}` is a single address, but this node's line lists several", clip(.listen))]
    #[strum(
        message = "connections to the other addresses are refused: leave `listen` out, or write tcp4://0.0.0.0 or tcp6://[::]"
    )]
    ListensOnOneAddress { listen: &'a str },
    #[error("`{}` is not a valid host address", clip(.0))]
    #[strum(message = "write the address at which the other nodes reach the host")]
    NotAHostAddress(&'a str),
    #[error("node `{}` is defined twice", clip(.name))]
    LineTwice { name: &'a str, line: SourceLine },
    #[error("`{}` has the same address as `{}`", clip(.name), clip(.other))]
    #[strum(message = "nodes are identified by their address, whatever the port: give each node its own address")]
    SameAddress { name: &'a str, other: &'a str },
    #[error("there are more than {MAX_NODES} nodes")]
    TooManyLines,
    #[error("there is no `node` line, and a `witness` cannot run resources")]
    OnlyWitnesses,
    #[error("no `node` or `witness` line matches this host's name, `{}`", clip(.node))]
    NoLine { node: &'a str, nodes: Vec<&'a str> },
    #[error("no `node` or `witness` is called `{}`", clip(.name))]
    NotInLines { name: &'a str, nodes: Vec<&'a str> },
    #[error("`{}` is a witness, which cannot run resources", clip(.name))]
    #[strum(message = "a host that runs resources needs a `node` line")]
    WitnessRuns { name: &'a str },
    #[error("`{0}` needs `node` lines, but the configuration has none")]
    #[strum(message = "add `node NAME ADDRESS` for each host, at the top level")]
    WithoutLines(&'static str),
    #[error("`listen` has port {listens}, but the other nodes connect to port {expected}, which this node's line sets")]
    #[strum(
        message = "write the same port after the address in this node's line, or leave out the port in both places"
    )]
    PortMismatch { listens: u16, expected: u16 },

    // Semantic checks.
    #[error("the name is empty")]
    EmptyName,
    #[error("`apply_key` needs the 64 hexadecimal digits that `hastmonctl apply --make-key` prints")]
    NotAPublicKey,
    #[error("the name has more than {MAX_NAME_LEN} bytes")]
    LongName,
    #[error("a resource cannot be called `all`")]
    #[strum(message = "`all` stands for all resources on the command line")]
    NameAll,
    #[error("there are more than {MAX_RESOURCES} resources")]
    TooManyResources,
    #[error("there are more than {MAX_NODES} sections for nodes here")]
    TooManyNodes,
    #[error("resource `{}` is defined twice", clip(.name))]
    ResourceTwice { name: &'a str, line: SourceLine },
    #[error("node `{}` has two `on` sections here", clip(.name))]
    NodeTwice { name: &'a str, line: SourceLine },
    #[error("both `secret` and `key` set the secret")]
    #[strum(message = "leave out one of them")]
    TwoSecrets,
    #[error("`key` has no `{0}`")]
    IncompleteKey(&'static str),
    #[error("resource `{}` has no section for this node, `{}`", clip(.resource), clip(.node))]
    NoSection { resource: &'a str, node: &'a str, nodes: Vec<&'a str> },
    #[error("no resource has a section for this node, `{}`", clip(.node))]
    NoSections { node: &'a str, nodes: Vec<&'a str> },
    #[error("node `{}` of resource `{}` has no `remote`", clip(.node), clip(.resource))]
    #[strum(message = "add `remote ADDRESS`, or `remote none` if no address is known yet")]
    NoRemote { resource: &'a str, node: &'a str, ours: bool },
    #[error("resource `{}` has no `exec`", clip(.resource))]
    NoExec { resource: &'a str, node: &'a str },
    #[error("`on {}` and `on {}` both match this node: the first is used", clip(.full), clip(.short))]
    BothNames { full: &'a str, short: &'a str },
    #[error(
        "complaint_interval {interval} is shorter than (complaint_count {count} + 1) x heartbeat_interval {heartbeat} = {needed}"
    )]
    #[strum(message = "complaints expire before there are enough of them for a failover")]
    ShortInterval { interval: String, count: u32, heartbeat: String, needed: String },
    #[error("lease {lease} is shorter than {MIN_LEASE_HEARTBEATS} x heartbeat_interval {heartbeat} = {needed}")]
    #[strum(message = "one late heartbeat would stop the resource")]
    ShortLease { lease: String, heartbeat: String, needed: String },
    #[error("{hold} is longer than {}", format_duration(MAX_DURATION))]
    #[strum(message = "after a power loss on the primary, no node could start the resource for that long")]
    LongHold { hold: Hold },
    #[error("{} {} is longer than the lease {}", .hold.keyword, format_duration(.hold.stop), format_duration(.hold.lease))]
    LongStop { hold: Hold },
    #[error("timeout {timeout} is longer than the lease {lease}")]
    #[strum(message = "the lease can expire before the connection to a slow peer times out")]
    LongTimeout { timeout: String, lease: String },
    #[error("{written} needs a `fence` script")]
    NoFence { written: &'static str, resource: &'a str },
}

impl Problem<'_> {
    pub(super) const fn severity(&self) -> Severity {
        match self {
            Self::NoResources
            | Self::IncludeSkips(_)
            | Self::NodeBlock { .. }
            | Self::CutByComment
            | Self::SlashesInPart
            | Self::ReadAsHost { .. }
            | Self::ReadAsValue(_)
            | Self::ReturnInComment
            | Self::ColonInName
            | Self::SectionForUnknownNode { .. }
            | Self::SectionNameMismatch { .. }
            | Self::NoEffect { .. }
            | Self::Twice { .. }
            | Self::RelativePath
            | Self::KeepWithoutUnit(_)
            | Self::RequiresOwnUnit(_)
            | Self::SecretTouches(_)
            | Self::AddressTwice(_)
            | Self::NoRemote { ours: false, .. }
            | Self::BothNames { .. }
            | Self::ShortInterval { .. }
            | Self::LongTimeout { .. }
            | Self::PublicSecretFile
            | Self::StrayTextInSecret(_)
            | Self::NoFenceAgent { is_needed: false, .. }
            | Self::OnlyWitnesses
            | Self::TwoPorts { .. }
            | Self::ListensOnOneAddress { .. }
            | Self::PortMismatch { .. } => Severity::Warning,
            _ => Severity::Error,
        }
    }

    /// A hint on how to fix the problem, if the message does not make that clear.
    pub(super) fn hint(&self) -> Option<Cow<'static, str>> {
        let text = self.get_message().or_else(|| self.conditional_hint());
        text.map(Cow::Borrowed).or_else(|| self.composed_hint().map(Cow::Owned))
    }

    /// Fixed hints that depend on the variant's fields. Other fixed hints are the variant's `message` attribute.
    fn conditional_hint(&self) -> Option<&'static str> {
        Some(match self {
            Self::UnsupportedMode { hint, .. } => return *hint,
            Self::Character(Some(';' | ',')) => "only spaces separate parameters and values",
            Self::Character(Some('=')) => "unlike in an ini file, write a space instead of `=`: timeout 5",
            Self::Character(Some('\0')) => {
                "the file is damaged, perhaps by a full disk or a power loss: copy it from another node, or rewrite it"
            }
            Self::Character(Some('&' | '|' | '<' | '>' | '$' | '`')) => {
                "no shell reads this file: remove the shell syntax, or quote the whole value"
            }
            Self::Character(Some('\\')) => "a line cannot be continued with a backslash: write everything on one line",
            Self::Character(Some('\'' | '\u{2018}'..='\u{201f}')) => {
                "single and typographic quotes do not quote: use straight double quotes (\")"
            }
            Self::Character(Some('!'..='~')) => "quote the whole value",
            Self::Character(None) => {
                "put the whole value in double quotes (\"), or retype it if it was pasted; the value is not shown, since it may be a secret"
            }
            Self::Character(_) => {
                "the character may be invisible and may have been pasted: retype the word, or quote it"
            }
            Self::MissingOpen { name_has_blanks: true } => "a name with spaces must be in quotes",
            Self::UnknownInKey | Self::IncompleteKey(_) => KEY_FORM,
            Self::ExtraValue { parameter, .. } if parameter.name == Name::Algorithm => KEY_FORM,
            Self::ExtraValue { unit: true, .. } => "the unit follows the number without a space: 500ms",
            Self::ExtraValue { .. } => "a value with spaces must be in quotes",
            Self::IncompletePart { form } | Self::UnknownProxyOption { form, .. } | Self::InvalidRoute { form, .. } => {
                form
            }
            Self::NotAProbe { is_path: true } => "to run a program, write `command` before its path",
            Self::NotAProbe { .. } | Self::NoProbe => PROBE_FORMS,
            Self::Address { error, .. } => error.hint(),
            _ => return None,
        })
    }

    /// Hints that are formatted with details of the file.
    fn composed_hint(&self) -> Option<String> {
        Some(match self {
            Self::NothingReplicates => {
                let kinds: Vec<_> = ReplicatedKind::ALL.iter().map(|kind| format!("`{}`", kind.keyword())).collect();
                format!("add {} or an `exec` script that replicates, or remove this line", kinds.join(", "))
            }
            Self::MissingClose { line, .. } => format!("the block that begins at {line} is still open"),
            Self::Unknown { suggestion: Some(meant), in_list, .. } => {
                let host = if *in_list { " A host with this name must be in quotes" } else { "" };
                format!("did you mean {}?{host}", meant.keyword)
            }
            Self::Unknown { suggestion: None, scope, .. } => {
                let allowed = keyword_list(|parameter| parameter.is_allowed(*scope));
                format!("allowed {}: {allowed}", scope.as_str())
            }
            Self::Misplaced { parameter, .. } => {
                let scopes: Vec<_> = parameter.scopes.iter().map(|scope| scope.as_str()).collect();
                format!("it is allowed {}", scopes.join(", or "))
            }
            Self::NoValue { next: Some(next), .. } => format!("if `{next}` is meant as the value, quote it"),
            Self::NoValue { parameter, .. } => format!("for example: {} {}", parameter.keyword, parameter.example),
            Self::Twice { word, list, line } => {
                let first = format!("the first one is at {line}");
                if *list { format!("{first}; list all addresses after a single `{word}`") } else { first }
            }
            Self::AddressFirst { parameter } => format!("for example: {} {}", parameter.keyword, parameter.example),
            Self::NoAddress { name } => {
                format!(
                    "after the name, write the address at which the other nodes reach the host: {} 192.0.2.1",
                    clip(name)
                )
            }
            Self::NoLine { node, nodes } => format!(
                "the nodes are {}: if this host was renamed, restore its name; otherwise add `node {} ADDRESS`, or select a node with `-n NAME`",
                name_list(nodes),
                clip(node)
            ),
            Self::NotInLines { nodes, .. } | Self::SectionForUnknownNode { nodes, .. } => {
                format!("the nodes are {}", name_list(nodes))
            }
            Self::NodeBlock { name } => format!("write them in a section of their own: on {} {{ ... }}", clip(name)),
            Self::ReadAsHost { like, .. } => misplaced_in_list(like),
            Self::NoSubnet { ip } => {
                format!("add the prefix length, for example {ip}/{}", if ip.is_ipv4() { 24 } else { 64 })
            }
            Self::NotARole(_) => one_of(&Role::ALL.map(Role::as_str)),
            Self::NotAStopFailure(_) => one_of(&StopFailure::ALL.map(StopFailure::as_str)),
            Self::NotACheckFailure(_) => one_of(&CheckFailure::ALL.map(CheckFailure::as_str)),
            Self::UnknownProbeOption { is_http, .. } => probe_options(*is_http),
            Self::LongStop { hold } => format!(
                "after a power loss on the primary, no node may start the resource for {hold}; shorten the timeout, or make the lease at least as long"
            ),
            Self::NoFence { resource, .. } => {
                format!("set `fence /PATH` in resource `{}`, or at the top of the file", clip(resource))
            }
            Self::Algorithm(_) => one_of(&Algorithm::ALL.map(Algorithm::as_str)),
            Self::ResourceTwice { line, .. } | Self::NodeTwice { line, .. } | Self::LineTwice { line, .. } => {
                format!("the first one is at {line}")
            }
            Self::NoSection { node, nodes, .. } | Self::NoSections { node, nodes } => no_section(node, nodes),
            Self::NoExec { node, .. } => {
                format!(
                    "add a part, such as `unit nginx`, or set `exec /PATH` in the resource, in its section `on {}`, or at the top of the \
                     file",
                    clip(node)
                )
            }
            _ => return None,
        })
    }
}

/// How long a dead primary's votes stay bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) lease: Duration,
    pub(super) stop: Duration,
    /// The keyword of the parameter that sets the stop budget.
    pub(super) keyword: &'static str,
}

impl Hold {
    pub(super) fn total(self) -> Duration {
        self.lease.saturating_add(self.stop).saturating_mul(100 + DRIFT_PER_CENT) / 100
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [lease, stop, span] = [self.lease, self.stop, self.total()].map(format_duration);
        let factor = 100 + DRIFT_PER_CENT;
        write!(f, "(lease {lease} + {} {stop}) x {}.{:02} = {span}", self.keyword, factor / 100, factor % 100)
    }
}

fn keyword_list(allowed: impl Fn(&Parameter) -> bool) -> String {
    let words: Vec<_> =
        PARAMETERS.iter().filter(|parameter| allowed(parameter)).map(|parameter| parameter.keyword).collect();
    words.join(", ")
}

fn misplaced_in_list(like: &Parameter) -> String {
    let scopes: Vec<_> = like.scopes.iter().map(|place| place.as_str()).collect();
    format!("if it is a host, quote it; the parameter `{}` must begin a line {}", like.keyword, scopes.join(", or "))
}

fn probe_options(is_http: bool) -> String {
    let options: Vec<_> = TIMING_OPTIONS.into_iter().chain(HTTP_OPTIONS.into_iter().filter(|_| is_http)).collect();
    format!("the options of this probe are {}; each probe needs a line of its own", options.join(", "))
}

fn one_of(known: &[&str]) -> String {
    format!("one of {}", known.join(", "))
}

fn no_section(node: &str, nodes: &[&str]) -> String {
    let node = clip(node);
    if nodes.is_empty() {
        return format!("add `on {node} {{ remote ADDRESS }}`");
    }
    let listed = name_list(nodes);
    format!(
        "there are sections for {listed}: add `on {node} {{ remote ADDRESS }}`, or select one of them with `-n NAME`"
    )
}

/// Joins the first few names with commas.
fn name_list(nodes: &[&str]) -> String {
    let mut listed = nodes.iter().take(MAX_LISTED_NODES).map(|node| clip(node)).collect::<Vec<_>>().join(", ");
    if nodes.len() > MAX_LISTED_NODES {
        listed.push_str(", ...");
    }
    listed
}

/// Prepares a token for a message: truncates it and replaces terminal control characters.
pub(super) fn clip(word: &str) -> String {
    let mut shown: String = word.chars().take(MAX_QUOTED_CHARS).map(printable).collect();
    if word.chars().nth(MAX_QUOTED_CHARS).is_some() {
        shown.push_str("...");
    }
    shown
}

fn character_name(character: Option<char>) -> Cow<'static, str> {
    match character {
        None => "this character".into(),
        Some(c @ '!'..='~') => format!("`{c}`").into(),
        Some(c) => format!("character U+{:04X}", u32::from(c)).into(),
    }
}

impl From<LexError> for Problem<'_> {
    fn from(fault: LexError) -> Self {
        match fault {
            LexError::Character(character) => Self::Character(Some(character)),
            LexError::Unterminated => Self::Unterminated,
            LexError::Escape => Self::Escape,
            LexError::Control(_) => Self::Control,
            LexError::NotText => Self::NotText,
        }
    }
}
