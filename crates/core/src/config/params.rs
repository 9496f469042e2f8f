//! The table of parameters: what each is called, what kind of value it takes, and where it may stand. The parser, the
//! hints and the dump all go by it. Decides nothing about a particular file.

use super::limits;
use crate::time::Duration;
use Place::{Key, Resource, ResourceNode, Top, TopNode};

/// Where in the file something stands.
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

    /// The place inside the braces of a section that stands here; `None` when it may not stand here.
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
    /// Where metrics are to be had.
    MetricsAddress,
    /// A number of bytes, or 0.
    Size { least: u64, most: u64 },
    /// A length of time, and the shortest one.
    Duration { least: Duration },
    /// A whole number in a range.
    Count { least: u32, most: u32 },
    /// A whole number that is not negative; the lower is preferred.
    Priority,
    /// A whole number that may be negative; the higher is first.
    Weight,
    /// The word for a role.
    Role,
    /// `on` or `off`.
    Switch,
    /// `on`, `off`, or the path of a device.
    Device,
    /// What follows a `stop` that failed.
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
    /// What a resource is made of: the whole line.
    Part,
    /// Files, by a path that may have `*` in it: the whole line.
    Include,
}

impl Kind {
    pub(super) const fn is_list(self) -> bool {
        matches!(self, Self::Addresses { .. } | Self::Names)
    }

    /// Whether a word that is a keyword elsewhere is a value of this kind. It has to stand on the same line.
    pub(super) fn takes_keyword(self, word: &str) -> bool {
        matches!((self, word), (Self::Switch | Self::Device, "on") | (Self::StopFailure, "fence"))
    }
}

/// One row of the table.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) name: Name,
    /// How it is written.
    pub(super) word: &'static str,
    pub(super) kind: Kind,
    pub(super) places: &'static [Place],
    /// A value for the hint when it has none.
    pub(super) example: &'static str,
    /// Files are older than this word, and may have hosts that are called so: see [`find_next`].
    pub(super) is_late: bool,
}

impl Parameter {
    pub(super) fn is_allowed(&self, place: Place) -> bool {
        self.places.contains(&place)
    }
}

/// Makes [`Name`] and [`PARAMETERS`] of one list. A row has the fields of a [`Parameter`], in their order.
macro_rules! parameters {
    ($(($name:ident, $word:literal, $kind:expr, $places:expr, $example:expr, $is_late:expr),)*) => {
        /// The identity of a parameter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Name { $($name),* }

        /// Every word that means something, in the order of the dump and of the hints.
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

/// The parameter that is written so.
pub(super) fn find(word: &str) -> Option<&'static Parameter> {
    PARAMETERS.iter().find(|parameter| parameter.word == word)
}

/// The parameter that a word may be that stands behind something else. One that is late is a value there, unless it begins a line and may
/// stand in this place.
pub(super) fn find_next(word: &str, begins_line: bool, place: Place) -> Option<&'static Parameter> {
    find(word).filter(|parameter| !parameter.is_late || (begins_line && parameter.is_allowed(place)))
}

/// What is longer than this is near to nothing, in bytes; comparing it would cost its length.
const LONGEST_GUESS: usize = 32;
/// More slips than these make another word.
const MOST_SLIPS: usize = 3;

/// The parameter that was probably meant by a word that is none: the nearest, one that may stand here before others. None that is late:
/// the word may as well be the name of a host.
pub(super) fn suggest(word: &str, place: Place) -> Option<&'static Parameter> {
    nearest(word, place, |parameter| !parameter.is_late)
}

/// The same where nothing but a parameter can stand. `nodeA` is no slip of `node`.
pub(super) fn suggest_first(word: &str, place: Place) -> Option<&'static Parameter> {
    nearest(word, place, |parameter| {
        !parameter.is_late || (parameter.is_allowed(place) && !word.starts_with(parameter.word))
    })
}

fn nearest(word: &str, place: Place, may_be: impl Fn(&Parameter) -> bool) -> Option<&'static Parameter> {
    if word.len() > LONGEST_GUESS {
        return None;
    }
    // One slip for each three letters; swapped neighbours are one.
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
