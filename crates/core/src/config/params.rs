//! The table of parameters: the keyword of each, its kind of value, and where it is allowed. The parser, the hints and
//! the dump all use this table.

use super::limits;
use crate::time::Duration;
use Place::{Key, Resource, ResourceNode, Top, TopNode};

/// The kind of section that contains a setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Place {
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

impl Place {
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
pub(super) enum Kind {
    /// The path of a script or a directory.
    Path,
    /// The path of the control socket, with or without its scheme.
    Control,
    /// One address.
    Address,
    /// One address or more, up to a limit.
    Addresses { most: usize },
    /// The address on which metrics are served.
    MetricsAddress,
    /// A number of bytes, or 0.
    Size { least: u64, most: u64 },
    /// A duration with a lower limit.
    Duration { least: Duration },
    /// A whole number in a range.
    Count { least: u32, most: u32 },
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
    /// A part of a resource: the whole line.
    Part,
    /// A file path that may contain `*`: the whole line.
    Include,
}

impl Kind {
    pub(super) const fn is_list(self) -> bool {
        matches!(self, Self::Addresses { .. } | Self::Names)
    }

    /// Whether `word`, normally a keyword, is a valid value of this kind. It must be on the same line as the parameter.
    pub(super) fn takes_keyword(self, word: &str) -> bool {
        matches!((self, word), (Self::Switch | Self::Device, "on") | (Self::StopFailure, "fence"))
    }
}

/// One row of the table.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) name: Name,
    /// The keyword in the configuration.
    pub(super) word: &'static str,
    pub(super) kind: Kind,
    pub(super) places: &'static [Place],
    /// An example value, shown in the hint when the value is missing.
    pub(super) example: &'static str,
    /// The keyword is not reserved, because older files may use it as a host name: see [`find_next`].
    pub(super) is_late: bool,
}

impl Parameter {
    pub(super) fn is_allowed(&self, place: Place) -> bool {
        self.places.contains(&place)
    }
}

/// Generates [`Name`] and [`PARAMETERS`] from one list. A row has the fields of a [`Parameter`], in order.
macro_rules! parameters {
    ($(($name:ident, $word:literal, $kind:expr, $places:expr, $example:expr, $is_late:expr),)*) => {
        /// The identity of a parameter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Name { $($name),* }

        /// All parameters, in the order used by the dump and the hints.
        pub(super) static PARAMETERS: &[Parameter] = &[$(
            Parameter { name: Name::$name, word: $word, kind: $kind, places: $places, example: $example, is_late: $is_late }
        ),*];
    };
}

const LATE: bool = true;
const RESERVED: bool = false;
const ALL_BUT_KEY: &[Place] = &[Top, TopNode, Resource, ResourceNode];
const SCRIPT: &[Place] = &[Top, Resource, ResourceNode];
const SPAN: Kind = Kind::Duration { least: limits::MIN_DURATION };
const HEARTBEAT: Kind = Kind::Duration { least: limits::MIN_HEARTBEAT_INTERVAL };
const ATTEMPTS: Kind = Kind::Count { least: 1, most: limits::MAX_ATTEMPTS };
const COMPLAINTS: Kind = Kind::Count { least: 0, most: limits::MAX_COMPLAINT_COUNT };
const HOOKS: Kind = Kind::Count { least: 1, most: limits::MAX_MAX_HOOKS };
const HISTORY: Kind = Kind::Size { least: limits::MIN_HISTORY_BYTES, most: limits::MAX_HISTORY_BYTES };
const REMOTES: Kind = Kind::Addresses { most: limits::MAX_REMOTES };
const FRIENDS: Kind = Kind::Addresses { most: limits::MAX_FRIENDS };

parameters![
    (Include, "include", Kind::Include, &[Top], "/etc/hastmon/conf.d/*.conf", LATE),
    (Node, "node", Kind::Node, &[Top], "a 192.0.2.1", LATE),
    (Witness, "witness", Kind::Node, &[Top], "w 192.0.2.3", LATE),
    (Control, "control", Kind::Control, &[Top, TopNode], "uds:///var/run/hastmonctl", RESERVED),
    (Listen, "listen", Kind::Address, &[Top, TopNode], "tcp4://0.0.0.0:8458", RESERVED),
    (Statedir, "statedir", Kind::Path, &[Top, TopNode], limits::DEFAULT_STATEDIR, RESERVED),
    (History, "history", HISTORY, &[Top, TopNode], "16M", RESERVED),
    (Metrics, "metrics", Kind::MetricsAddress, &[Top, TopNode], "127.0.0.1:9458", RESERVED),
    (Realtime, "realtime", Kind::Switch, &[Top, TopNode], "off", RESERVED),
    (HardwareWatchdog, "hardware_watchdog", Kind::Device, &[Top, TopNode], "on", RESERVED),
    (MaxHooks, "max_hooks", HOOKS, &[Top, TopNode], "16", RESERVED),
    (Exec, "exec", Kind::Path, SCRIPT, "/usr/local/etc/rc.d/service", RESERVED),
    (Pidfile, "pidfile", Kind::Path, &[Resource, ResourceNode], "/run/service.pid", LATE),
    (Filesystem, "filesystem", Kind::Part, &[Resource], "/dev/vg0/www /srv/www", LATE),
    (Address, "address", Kind::Part, &[Resource], "192.0.2.10/24", LATE),
    (Unit, "unit", Kind::Part, &[Resource], "nginx", LATE),
    (Ocf, "ocf", Kind::Part, &[Resource], "heartbeat:IPaddr2 ip=192.0.2.10", LATE),
    (Process, "process", Kind::Part, &[Resource], "/usr/sbin/nginx -g \"daemon off;\"", LATE),
    (Fence, "fence", Kind::Path, SCRIPT, "/usr/local/libexec/hastmon/fence.sh", RESERVED),
    (Notify, "notify", Kind::Path, ALL_BUT_KEY, "/usr/local/libexec/hastmon/notify-mail.sh", RESERVED),
    (Nodes, "nodes", Kind::Names, &[Resource], "a b", LATE),
    (Failback, "failback", Kind::Switch, &[Top, Resource], "on", LATE),
    (Remote, "remote", REMOTES, &[ResourceNode], "tcp4://192.0.2.1 tcp4://192.0.2.2", RESERVED),
    (Friends, "friends", FRIENDS, ALL_BUT_KEY, "tcp4://192.0.2.3", RESERVED),
    (Priority, "priority", Kind::Priority, &[TopNode, ResourceNode], "100", RESERVED),
    (Weight, "weight", Kind::Weight, &[Resource, ResourceNode], "10", RESERVED),
    (RoleOnStart, "role_on_start", Kind::Role, ALL_BUT_KEY, "secondary", RESERVED),
    (AutoTakeover, "auto_takeover", Kind::Switch, ALL_BUT_KEY, "off", RESERVED),
    (Attempts, "attempts", ATTEMPTS, ALL_BUT_KEY, "5", RESERVED),
    (Timeout, "timeout", SPAN, ALL_BUT_KEY, "5s", RESERVED),
    (HeartbeatInterval, "heartbeat_interval", HEARTBEAT, ALL_BUT_KEY, "10s", RESERVED),
    (ComplaintCount, "complaint_count", COMPLAINTS, ALL_BUT_KEY, "3", RESERVED),
    (ComplaintInterval, "complaint_interval", SPAN, ALL_BUT_KEY, "1m", RESERVED),
    (Lease, "lease", SPAN, ALL_BUT_KEY, "30s", RESERVED),
    (StartTimeout, "start_timeout", SPAN, ALL_BUT_KEY, "1m", RESERVED),
    (StopTimeout, "stop_timeout", SPAN, ALL_BUT_KEY, "10s", RESERVED),
    (KillTimeout, "kill_timeout", SPAN, ALL_BUT_KEY, "300ms", RESERVED),
    (StatusTimeout, "status_timeout", SPAN, ALL_BUT_KEY, "10s", RESERVED),
    (HookTimeout, "hook_timeout", SPAN, ALL_BUT_KEY, "30s", RESERVED),
    (FenceTimeout, "fence_timeout", SPAN, ALL_BUT_KEY, "1m", RESERVED),
    (FenceDelay, "fence_delay", SPAN, ALL_BUT_KEY, "15s", RESERVED),
    (FenceRequired, "fence_required", Kind::Switch, ALL_BUT_KEY, "on", RESERVED),
    (FenceShared, "fence_shared", Kind::Switch, ALL_BUT_KEY, "on", RESERVED),
    (OnStopFailure, "on_stop_failure", Kind::StopFailure, ALL_BUT_KEY, "log", RESERVED),
    (InheritLocale, "inherit_locale", Kind::Switch, ALL_BUT_KEY, "on", LATE),
    (Algorithm, "algorithm", Kind::Algorithm, &[Key], "SHA256", RESERVED),
    (Secret, "secret", Kind::Secret, &[Top, Resource, Key], "\"a long text\"", RESERVED),
    (Key, "key", Kind::Section { named: false }, &[Top, Resource], "", RESERVED),
    (On, "on", Kind::Section { named: true }, &[Top, Resource], "nodeA { ... }", RESERVED),
    (Resource, "resource", Kind::Section { named: true }, &[Top], "web { ... }", RESERVED),
];

/// The parameter with this keyword.
pub(super) fn find(word: &str) -> Option<&'static Parameter> {
    PARAMETERS.iter().find(|parameter| parameter.word == word)
}

/// The parameter for a word that follows other tokens. A contextual keyword counts as a value there, unless it begins a
/// line and is allowed in this scope.
pub(super) fn find_next(word: &str, begins_line: bool, place: Place) -> Option<&'static Parameter> {
    find(word).filter(|parameter| !parameter.is_late || (begins_line && parameter.is_allowed(place)))
}

/// Longer words (in bytes) get no suggestion: they match nothing, and comparing them is costly.
const LONGEST_GUESS: usize = 32;
/// The largest edit distance that still counts as a typo.
const MOST_SLIPS: usize = 3;

/// The parameter closest to a misspelled word, preferring those allowed in this scope. Contextual keywords are not
/// suggested, because the word may be a host name.
pub(super) fn suggest(word: &str, place: Place) -> Option<&'static Parameter> {
    nearest(word, place, |parameter| !parameter.is_late)
}

/// Like `suggest`, for a position where only a parameter is valid. `nodeA` is not treated as a typo of `node`.
pub(super) fn suggest_first(word: &str, place: Place) -> Option<&'static Parameter> {
    nearest(word, place, |parameter| {
        !parameter.is_late || (parameter.is_allowed(place) && !word.starts_with(parameter.word))
    })
}

fn nearest(word: &str, place: Place, may_be: impl Fn(&Parameter) -> bool) -> Option<&'static Parameter> {
    if word.len() > LONGEST_GUESS {
        return None;
    }
    // Allow one typo per three letters. Two swapped neighbours count as one.
    let tolerance = (word.len() / 3).min(MOST_SLIPS);
    let word = word.to_ascii_lowercase();
    PARAMETERS
        .iter()
        .filter(|parameter| may_be(parameter))
        .filter(|parameter| parameter.word.len().abs_diff(word.len()) <= tolerance)
        .map(|parameter| (strsim::osa_distance(&word, parameter.word), !parameter.is_allowed(place), parameter))
        .filter(|(slips, ..)| *slips <= tolerance)
        .min_by_key(|(slips, is_elsewhere, _)| (*slips, *is_elsewhere))
        .map(|(.., parameter)| parameter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_found_by_its_word_and_has_a_place() {
        for parameter in PARAMETERS {
            assert_eq!(find(parameter.word).unwrap().name, parameter.name);
            assert!(!parameter.places.is_empty());
        }
    }

    #[test]
    fn the_places_of_a_section_agree_with_the_table() {
        for parameter in PARAMETERS.iter().filter(|parameter| matches!(parameter.kind, Kind::Section { .. })) {
            for place in [Top, TopNode, Resource, ResourceNode, Key] {
                assert_eq!(parameter.is_allowed(place), place.inside(parameter.name).is_some(), "{}", parameter.word);
            }
        }
    }

    #[test]
    fn a_near_word_is_suggested_and_a_far_one_is_not() {
        let suggestion = |word| suggest(word, Resource).map(|parameter| parameter.word);
        assert_eq!(suggestion("hearbeat_interval"), Some("heartbeat_interval"));
        assert_eq!(suggestion("ressource"), Some("resource"));
        assert_eq!(suggestion("kye"), Some("key"));
        assert_eq!(suggestion("EXEC"), Some("exec"));
        assert_eq!(suggestion("no"), None);
        assert_eq!(suggestion("frobnicate"), None);
        assert_eq!(suggestion("status_timeout_x"), Some("status_timeout"));
    }

    #[test]
    fn a_late_word_is_a_value_unless_it_begins_a_line_where_it_may_stand() {
        let is_one = |begins_line, place| find_next("node", begins_line, place).is_some();
        assert_eq!((is_one(true, Top), is_one(false, Top), is_one(true, ResourceNode)), (true, false, false));
        assert!(find_next("exec", false, ResourceNode).is_some());
        let first = |word| suggest_first(word, Top).map(|parameter| parameter.word);
        assert_eq!([first("wittness"), first("nodeA"), first("nodes")], [Some("witness"), None, None]);
        assert!(suggest("wittness", Top).is_none());
    }
}
