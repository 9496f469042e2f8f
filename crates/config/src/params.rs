//! The table of parameters: the keyword of each, its kind of value, and where it is allowed. The parser, the hints and
//! the dump all use this table.

use serde::{Deserialize, Serialize};

use super::limits;
use crate::time::Duration;
use Scope::{Key, Resource, ResourceNode, Top, TopNode};

/// The kind of section that contains a setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    /// Outside of all braces.
    #[default]
    Top,
    /// In `on NODE { … }` outside of a resource.
    TopNode,
    /// In `resource NAME { … }`.
    Resource,
    /// In `on NODE { … }` of a resource.
    ResourceNode,
    /// In `key { … }`.
    Key,
}

impl Scope {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Top => "at the top level",
            TopNode => "in `on NODE` at the top level",
            Resource => "in a resource",
            ResourceNode => "in `on NODE` of a resource",
            Key => "in `key`",
        }
    }

    /// The scope inside the braces of `section` when it appears in this scope; `None` if it is not allowed here.
    pub(super) const fn inside(self, section: Name) -> Option<Self> {
        match (self, section) {
            (Top, Name::On) => Some(TopNode),
            (Top, Name::Resource) => Some(Resource),
            (Resource, Name::On) => Some(ResourceNode),
            (Top | Resource, Name::Key) => Some(Key),
            _ => None,
        }
    }
}

/// What kind of value a parameter takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// The path of a script or a directory.
    Path,
    /// The path of the control socket, with or without its scheme.
    Control,
    /// One address.
    Address,
    /// One address or more, up to a limit.
    Addresses { max: usize },
    /// The address on which metrics are served.
    MetricsAddress,
    /// A number of bytes, or 0.
    Size { min: u64, max: u64 },
    /// A replication lag in bytes.
    Lag,
    /// A node, an agent and its options: the whole line.
    FenceAgent,
    /// A mail address or a URL, and options: the whole line.
    Alert,
    /// Proxies that hold clients, and their options: the whole line.
    ClientProxy,
    /// A provider, an address or a name, and options: the whole line.
    Route,
    /// The path of a file that holds a secret, or the name of a credential.
    SecretFile,
    /// The name of a witness instance.
    Instance,
    /// A replication mode.
    Replication,
    /// The name or number of a Unix group.
    Group,
    /// A public key in hexadecimal.
    PublicKey,
    /// A duration with a lower limit.
    Duration { min: Duration },
    /// A whole number in a range.
    Count { min: u32, max: u32 },
    /// A non-negative integer; lower is preferred.
    Priority,
    /// An integer that may be negative; higher starts first.
    Weight,
    /// The name of a role.
    Role,
    /// `on` or `off`.
    Switch,
    /// `on`, `off`, or the path of a device.
    Device,
    /// The action after a failed `stop`.
    StopFailure,
    /// The reaction to a failed `check`.
    CheckFailure,
    /// The name of an algorithm.
    Algorithm,
    /// Any text that is not empty.
    Secret,
    /// No value but a block in braces, with a name before it if `named`.
    Section { named: bool },
    /// A name and an address: the whole line.
    Node,
    /// Names of nodes, up to the end of the line.
    Names,
    /// A part of a resource, or a line that belongs to one: the whole line.
    Part,
    /// A probe with its options: the whole line.
    Probe,
    /// A file path that may contain `*`: the whole line.
    Include,
}

impl ValueKind {
    pub(super) const fn is_list(self) -> bool {
        matches!(self, Self::Addresses { .. } | Self::Names)
    }

    /// Whether `keyword`, normally a keyword, is a valid value of this kind. It must be on the same line as the
    /// parameter.
    pub(super) fn takes_keyword(self, word: &str) -> bool {
        matches!(
            (self, word),
            (Self::Switch | Self::Device, "on") | (Self::StopFailure, "fence") | (Self::SecretFile | Self::Instance, _)
        )
    }
}

/// One row of the table.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) name: Name,
    /// The keyword in the configuration.
    pub(super) keyword: &'static str,
    pub(super) kind: ValueKind,
    pub(super) scopes: &'static [Scope],
    /// An example value, shown in the hint when the value is missing.
    pub(super) example: &'static str,
    /// The keyword is not reserved, because older files may use it as a host name: see [`find_next`].
    pub(super) is_contextual: bool,
}

impl Parameter {
    /// Whether the keyword is a plausible host name in files of releases that did not know it.
    pub(super) const fn is_likely_host(&self) -> bool {
        matches!(
            self.name,
            Name::Http | Name::Replicated(_) | Name::Replication | Name::Pgbouncer | Name::Route | Name::Alert
        )
    }

    pub(super) fn is_allowed(&self, scope: Scope) -> bool {
        self.scopes.contains(&scope)
    }
}

/// Generates [`Name`] and [`PARAMETERS`] from one list. A row has the fields of a [`Parameter`], in order. A name in
/// brackets is a [`ReplicatedKind`].
macro_rules! parameters {
    ($(($($name:ident)? $([$replicated:ident])?, $word:literal, $kind:expr, $places:expr, $example:expr, $is_late:expr),)*) => {
        /// The identity of a parameter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Name { $($($name,)?)* Replicated(ReplicatedKind) }

        /// A built-in part that replicates its data. The names of the variants are a released format.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ReplicatedKind { $($(#[doc = $word] $replicated,)?)* }

        impl ReplicatedKind {
            /// All kinds, in the order in which messages list them.
            pub const ALL: &[Self] = &[$($(Self::$replicated,)?)*];

            /// The keyword in the configuration.
            pub const fn keyword(self) -> &'static str {
                match self { $($(Self::$replicated => $word,)?)* }
            }
        }

        /// All parameters, in the order used by the dump and the hints.
        pub(super) static PARAMETERS: &[Parameter] = &[$(
            Parameter {
                name: $(Name::$name)? $(Name::Replicated(ReplicatedKind::$replicated))?,
                keyword: $word, kind: $kind, scopes: $places, example: $example, is_contextual: $is_late
            }
        ),*];
    };
}

const CONTEXTUAL: bool = true;
const RESERVED: bool = false;
const ALL_BUT_KEY: &[Scope] = &[Top, TopNode, Resource, ResourceNode];
const SCRIPT: &[Scope] = &[Top, Resource, ResourceNode];
const DURATION: ValueKind = ValueKind::Duration { min: limits::MIN_DURATION };
const HEARTBEAT: ValueKind = ValueKind::Duration { min: limits::MIN_HEARTBEAT_INTERVAL };
const ATTEMPTS: ValueKind = ValueKind::Count { min: 1, max: limits::MAX_ATTEMPTS };
const COMPLAINTS: ValueKind = ValueKind::Count { min: 0, max: limits::MAX_COMPLAINT_COUNT };
const HOOKS: ValueKind = ValueKind::Count { min: 1, max: limits::MAX_MAX_HOOKS };
const HISTORY: ValueKind = ValueKind::Size { min: limits::MIN_HISTORY_BYTES, max: limits::MAX_HISTORY_BYTES };
const REMOTES: ValueKind = ValueKind::Addresses { max: limits::MAX_REMOTES };
const FRIENDS: ValueKind = ValueKind::Addresses { max: limits::MAX_FRIENDS };

parameters![
    (Include, "include", ValueKind::Include, &[Top], "/etc/hastmon/conf.d/*.conf", CONTEXTUAL),
    (Node, "node", ValueKind::Node, &[Top], "a 192.0.2.1", CONTEXTUAL),
    (Witness, "witness", ValueKind::Node, &[Top], "w 192.0.2.3", CONTEXTUAL),
    (WitnessInstance, "witness_instance", ValueKind::Instance, &[TopNode], "web", CONTEXTUAL),
    (Control, "control", ValueKind::Control, &[Top, TopNode], "uds:///var/run/hastmonctl", RESERVED),
    (Listen, "listen", ValueKind::Address, &[Top, TopNode], "tcp4://0.0.0.0:8458", RESERVED),
    (Statedir, "statedir", ValueKind::Path, &[Top, TopNode], limits::DEFAULT_STATEDIR, RESERVED),
    (History, "history", HISTORY, &[Top, TopNode], "16M", RESERVED),
    (Metrics, "metrics", ValueKind::MetricsAddress, &[Top, TopNode], "127.0.0.1:9458", RESERVED),
    (Http, "http", ValueKind::MetricsAddress, &[Top, TopNode], "127.0.0.1:8459", CONTEXTUAL),
    (RemoteApply, "remote_apply", ValueKind::Switch, &[Top, TopNode], "on", CONTEXTUAL),
    (
        ApplyKey,
        "apply_key",
        ValueKind::PublicKey,
        &[Top, TopNode],
        "391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55",
        CONTEXTUAL
    ),
    (ControlGroup, "control_group", ValueKind::Group, &[Top, TopNode], "adm", CONTEXTUAL),
    (Realtime, "realtime", ValueKind::Switch, &[Top, TopNode], "off", RESERVED),
    (HardwareWatchdog, "hardware_watchdog", ValueKind::Device, &[Top, TopNode], "on", RESERVED),
    (MaxHooks, "max_hooks", HOOKS, &[Top, TopNode], "16", RESERVED),
    (Exec, "exec", ValueKind::Path, SCRIPT, "/usr/local/etc/rc.d/service", RESERVED),
    (Pidfile, "pidfile", ValueKind::Path, &[Resource, ResourceNode], "/run/service.pid", CONTEXTUAL),
    (Filesystem, "filesystem", ValueKind::Part, &[Resource], "/dev/vg0/www /srv/www", CONTEXTUAL),
    (Address, "address", ValueKind::Part, &[Resource, ResourceNode], "192.0.2.10/24", CONTEXTUAL),
    (Unit, "unit", ValueKind::Part, &[Resource], "nginx", CONTEXTUAL),
    (Compose, "compose", ValueKind::Part, &[Resource], "/srv/shop", CONTEXTUAL),
    (LocalPath, "local_path", ValueKind::Part, &[Resource], "/var/lib/app/thumbnails", CONTEXTUAL),
    (Optional, "optional", ValueKind::Part, &[Resource], "unit worker", CONTEXTUAL),
    (Ocf, "ocf", ValueKind::Part, &[Resource], "heartbeat:IPaddr2 ip=192.0.2.10", CONTEXTUAL),
    (Process, "process", ValueKind::Part, &[Resource], "/usr/sbin/nginx -g \"daemon off;\"", CONTEXTUAL),
    ([Postgresql], "postgresql", ValueKind::Part, &[Resource, ResourceNode], "/var/lib/postgresql/15/main", CONTEXTUAL),
    (PgSetting, "pg_setting", ValueKind::Part, &[Resource], "max_connections 200", CONTEXTUAL),
    (PgHba, "pg_hba", ValueKind::Part, &[Resource], "host app app 192.0.2.0/24 scram-sha-256", CONTEXTUAL),
    ([Mariadb], "mariadb", ValueKind::Part, &[Resource, ResourceNode], "/var/lib/mysql", CONTEXTUAL),
    ([Redis], "redis", ValueKind::Part, &[Resource, ResourceNode], "/etc/redis/redis.conf", CONTEXTUAL),
    ([Drbd], "drbd", ValueKind::Part, &[Resource, ResourceNode], "/dev/vg0/files", CONTEXTUAL),
    ([Directory], "directory", ValueKind::Part, &[Resource], "/srv/uploads", CONTEXTUAL),
    (Replication, "replication", ValueKind::Replication, &[Resource], "sync", CONTEXTUAL),
    (MaxLag, "max_lag", ValueKind::Lag, &[Resource], "1MB", CONTEXTUAL),
    (ReplicaOnly, "replica_only", ValueKind::Names, &[Resource], "c", CONTEXTUAL),
    (OnlyCopyNeedsQuorum, "only_copy_needs_quorum", ValueKind::Switch, &[Resource], "off", CONTEXTUAL),
    (Pgbouncer, "pgbouncer", ValueKind::ClientProxy, &[Resource], "app1 app2 database=app", CONTEXTUAL),
    (ClientHold, "client_hold", ValueKind::ClientProxy, &[Resource], "/usr/local/sbin/hold-clients", CONTEXTUAL),
    (Route, "route", ValueKind::Route, &[Resource], "hetzner 203.0.113.9 token_file=/etc/hastmon/hetzner", CONTEXTUAL),
    (Check, "check", ValueKind::Probe, &[Resource, ResourceNode], "http://127.0.0.1/health", CONTEXTUAL),
    (Require, "require", ValueKind::Probe, &[Resource, ResourceNode], "unit haproxy", CONTEXTUAL),
    (OnCheckFailure, "on_check_failure", ValueKind::CheckFailure, ALL_BUT_KEY, "restart", CONTEXTUAL),
    (Fence, "fence", ValueKind::Path, SCRIPT, "/usr/local/libexec/hastmon/fence.sh", RESERVED),
    (FenceAgent, "fence_agent", ValueKind::FenceAgent, &[Top], "b ipmilan ip=192.0.2.102", CONTEXTUAL),
    (Alert, "alert", ValueKind::Alert, &[Top], "ops@example.org", CONTEXTUAL),
    (Notify, "notify", ValueKind::Path, ALL_BUT_KEY, "/usr/local/libexec/hastmon/notify-mail.sh", RESERVED),
    (Nodes, "nodes", ValueKind::Names, &[Resource], "a b", CONTEXTUAL),
    (Failback, "failback", ValueKind::Switch, &[Top, Resource], "on", CONTEXTUAL),
    (PrimaryNeedsPeer, "primary_needs_peer", ValueKind::Switch, &[Top, Resource], "off", CONTEXTUAL),
    (AllowAddressOnBoth, "allow_address_on_both", ValueKind::Switch, &[Resource], "on", CONTEXTUAL),
    (Remote, "remote", REMOTES, &[ResourceNode], "tcp4://192.0.2.1 tcp4://192.0.2.2", RESERVED),
    (Friends, "friends", FRIENDS, ALL_BUT_KEY, "tcp4://192.0.2.3", RESERVED),
    (Priority, "priority", ValueKind::Priority, &[TopNode, ResourceNode], "100", RESERVED),
    (Weight, "weight", ValueKind::Weight, &[Resource, ResourceNode], "10", RESERVED),
    (RoleOnStart, "role_on_start", ValueKind::Role, ALL_BUT_KEY, "secondary", RESERVED),
    (AutoTakeover, "auto_takeover", ValueKind::Switch, ALL_BUT_KEY, "off", RESERVED),
    (Attempts, "attempts", ATTEMPTS, ALL_BUT_KEY, "5", RESERVED),
    (Timeout, "timeout", DURATION, ALL_BUT_KEY, "5s", RESERVED),
    (HeartbeatInterval, "heartbeat_interval", HEARTBEAT, ALL_BUT_KEY, "10s", RESERVED),
    (ComplaintCount, "complaint_count", COMPLAINTS, ALL_BUT_KEY, "3", RESERVED),
    (ComplaintInterval, "complaint_interval", DURATION, ALL_BUT_KEY, "1m", RESERVED),
    (Lease, "lease", DURATION, ALL_BUT_KEY, "30s", RESERVED),
    (StartTimeout, "start_timeout", DURATION, ALL_BUT_KEY, "1m", RESERVED),
    (StopTimeout, "stop_timeout", DURATION, ALL_BUT_KEY, "10s", RESERVED),
    (KillTimeout, "kill_timeout", DURATION, ALL_BUT_KEY, "300ms", RESERVED),
    (StatusTimeout, "status_timeout", DURATION, ALL_BUT_KEY, "10s", RESERVED),
    (HookTimeout, "hook_timeout", DURATION, ALL_BUT_KEY, "30s", RESERVED),
    (FenceTimeout, "fence_timeout", DURATION, ALL_BUT_KEY, "1m", RESERVED),
    (FenceDelay, "fence_delay", DURATION, ALL_BUT_KEY, "15s", RESERVED),
    (FenceRequired, "fence_required", ValueKind::Switch, ALL_BUT_KEY, "on", RESERVED),
    (FenceShared, "fence_shared", ValueKind::Switch, ALL_BUT_KEY, "on", RESERVED),
    (OnStopFailure, "on_stop_failure", ValueKind::StopFailure, ALL_BUT_KEY, "log", RESERVED),
    (InheritLocale, "inherit_locale", ValueKind::Switch, ALL_BUT_KEY, "on", CONTEXTUAL),
    (Algorithm, "algorithm", ValueKind::Algorithm, &[Key], "SHA256", RESERVED),
    (Secret, "secret", ValueKind::Secret, &[Top, Resource, Key], "\"a long text\"", RESERVED),
    (SecretFile, "secret_file", ValueKind::SecretFile, &[Top, Resource], "/etc/hastmon/secret", CONTEXTUAL),
    (Key, "key", ValueKind::Section { named: false }, &[Top, Resource], "", RESERVED),
    (On, "on", ValueKind::Section { named: true }, &[Top, Resource], "nodeA { ... }", RESERVED),
    (Resource, "resource", ValueKind::Section { named: true }, &[Top], "web { ... }", RESERVED),
];

/// The parameter with this keyword.
pub(super) fn find(word: &str) -> Option<&'static Parameter> {
    PARAMETERS.iter().find(|parameter| parameter.keyword == word)
}

/// The parameter for a word that follows other tokens. A contextual keyword counts as a value there, unless it begins a
/// line and is allowed in this scope.
pub(super) fn find_next(word: &str, begins_line: bool, scope: Scope) -> Option<&'static Parameter> {
    find(word).filter(|parameter| !parameter.is_contextual || (begins_line && parameter.is_allowed(scope)))
}

/// Longer words (in bytes) get no suggestion: they match nothing, and comparing them is costly.
const MAX_SUGGEST_LEN: usize = 32;
/// The largest edit distance that still counts as a typo.
const MAX_TYPOS: usize = 3;

/// The parameter closest to a misspelled word, preferring those allowed in this scope. Contextual keywords are not
/// suggested, because the word may be a host name.
pub(super) fn suggest(word: &str, scope: Scope) -> Option<&'static Parameter> {
    nearest(word, scope, |parameter| !parameter.is_contextual)
}

/// Like `suggest`, for a position where only a parameter is valid. `nodeA` is not treated as a typo of `node`.
pub(super) fn suggest_first(word: &str, scope: Scope) -> Option<&'static Parameter> {
    nearest(word, scope, |parameter| {
        !parameter.is_contextual || (parameter.is_allowed(scope) && !word.starts_with(parameter.keyword))
    })
}

fn nearest(word: &str, scope: Scope, is_candidate: impl Fn(&Parameter) -> bool) -> Option<&'static Parameter> {
    if word.len() > MAX_SUGGEST_LEN {
        return None;
    }
    // Allow one typo per three letters. Two swapped neighbours count as one.
    let tolerance = (word.len() / 3).min(MAX_TYPOS);
    let word = word.to_ascii_lowercase();
    PARAMETERS
        .iter()
        .filter(|parameter| is_candidate(parameter))
        .filter(|parameter| parameter.keyword.len().abs_diff(word.len()) <= tolerance)
        .map(|parameter| (strsim::osa_distance(&word, parameter.keyword), !parameter.is_allowed(scope), parameter))
        .filter(|(typos, ..)| *typos <= tolerance)
        .min_by_key(|(typos, is_elsewhere, _)| (*typos, *is_elsewhere))
        .map(|(.., parameter)| parameter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_parameter_is_found_by_keyword_and_has_a_scope() {
        for parameter in PARAMETERS {
            assert_eq!(find(parameter.keyword).unwrap().name, parameter.name);
            assert!(!parameter.scopes.is_empty());
        }
    }

    #[test]
    fn section_scopes_match_the_table() {
        for parameter in PARAMETERS.iter().filter(|parameter| matches!(parameter.kind, ValueKind::Section { .. })) {
            for scope in [Top, TopNode, Resource, ResourceNode, Key] {
                assert_eq!(
                    parameter.is_allowed(scope),
                    scope.inside(parameter.name).is_some(),
                    "{}",
                    parameter.keyword
                );
            }
        }
    }

    #[test]
    fn only_similar_keywords_are_suggested() {
        let suggestion = |word| suggest(word, Resource).map(|parameter| parameter.keyword);
        assert_eq!(suggestion("hearbeat_interval"), Some("heartbeat_interval"));
        assert_eq!(suggestion("ressource"), Some("resource"));
        assert_eq!(suggestion("kye"), Some("key"));
        assert_eq!(suggestion("EXEC"), Some("exec"));
        assert_eq!(suggestion("no"), None);
        assert_eq!(suggestion("frobnicate"), None);
        assert_eq!(suggestion("status_timeout_x"), Some("status_timeout"));
    }

    #[test]
    fn contextual_keyword_must_begin_a_line_in_an_allowed_scope() {
        let is_one = |begins_line, scope| find_next("node", begins_line, scope).is_some();
        assert_eq!((is_one(true, Top), is_one(false, Top), is_one(true, ResourceNode)), (true, false, false));
        assert!(find_next("exec", false, ResourceNode).is_some());
        let first = |word| suggest_first(word, Top).map(|parameter| parameter.keyword);
        assert_eq!([first("wittness"), first("nodeA"), first("nodes")], [Some("witness"), None, None]);
        assert!(suggest("wittness", Top).is_none());
    }
}
