//! The cluster-wide pause flag of a resource: a versioned value. The highest version wins, whichever node it comes
//! from.
//!
//! This module decides which of two values wins, and how a value is stored and displayed. It does not decide what a
//! pause means. Safety does not depend on the nodes agreeing about the flag, only on pinned votes ([`crate::lease`]).
//!
//! Pinned votes are what allows a worker to exit without `stop`. `Quorum::update_pinning` requests them,
//! `RoleMachine::leave_running` checks that a quorum has granted them, and `Supervisor::record_pause` records that for
//! the next daemon, whose primary then lets the resource continue without a time limit. Until that record is on disk,
//! the worker stays.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::config::MAX_NAME_LEN;
use crate::hooks::started_by::StartedBy;
use crate::lease::record::{checksum, verified_content};
use crate::restriction::{self, Restrictions};
use crate::time::{Duration, Instant};
use crate::types::Role;

/// The highest valid version, which normal use never reaches. A message with a higher one is invalid, because no
/// version could follow the largest number.
pub const MAX_VERSION: u64 = u64::MAX / 2;
/// The maximum length of an operator's name. Longer names are truncated.
pub const MAX_OPERATOR_LEN: usize = 64;
/// The maximum size in bytes of the description of the script or parts. This is enough unless a part has about a
/// thousand arguments.
const MAX_PROGRAM_LEN: usize = 64 * 1024;
/// The maximum size of a pause record in bytes: three names, the script or parts, the restrictions, and about 250 bytes
/// for the fixed part.
pub const MAX_TEXT_LEN: usize = 2 * MAX_NAME_LEN + MAX_OPERATOR_LEN + MAX_PROGRAM_LEN + restriction::MAX_TEXT_LEN + 400;
/// A pause that has lasted this long may have been forgotten. It is logged repeatedly, because nothing fails over
/// during a pause.
pub const LONG_PAUSE_THRESHOLD: Duration = Duration::from_secs(24 * 3600);

/// Whether a resource is paused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pause {
    /// Increases with every change.
    pub version: u64,
    /// The node on which the change was made. Of two changes with the same version, the one with the higher node name
    /// wins.
    pub node: String,
    /// The details of the pause. `None` if the resource is not paused.
    pub paused: Option<PauseDetails>,
    /// The stop and the drains. They are sent and stored with the pause, but have their own versions and events.
    #[serde(skip)]
    pub restrictions: Restrictions,
}

/// Who paused a resource, when, and for how long.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PauseDetails {
    /// The operator.
    pub by: String,
    /// When the resource was paused, in seconds since 1970, by the clock of the node where that was done. For display
    /// only.
    pub since_unix_s: u64,
    /// The remaining time. `None` if the pause lasts until it is resumed.
    #[serde(rename = "left_ms", with = "crate::time::as_ms_or_none")]
    pub left: Option<Duration>,
}

impl Pause {
    /// Whether there is anything to send or store: the resource has been paused or restricted at some time.
    pub(crate) fn is_used(&self) -> bool {
        self.version > 0 || !self.restrictions.is_empty()
    }

    /// Whether this value wins over `other`.
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.version, &self.node) > (other.version, &other.node)
    }

    /// Whether both values come from the same change, ignoring the remaining time.
    pub fn is_same_version(&self, other: &Self) -> bool {
        (self.version, &self.node) == (other.version, &other.node)
    }

    /// The error message for an operator whose command is not allowed during a pause.
    pub fn refusal_message(&self, resource: &str) -> String {
        format!("{resource} is {self}; hastmonctl resume {resource} first")
    }

    /// Explains the consequences, and what to do, when this node (`me`) has its vote pinned to an unreachable `holder`.
    /// `left` is the remaining time of a timed pin.
    pub(crate) fn pinned_vote_advice(&self, resource: &str, me: &str, holder: &str, left: Option<Duration>) -> String {
        let timed = |left: Duration| format!(" for another {} s (the planned end of the pause), or", left.as_secs());
        let span = left.map_or(",".to_string(), timed);
        // A role change is refused during a pause, so the operator must resume first.
        let first = if self.paused.is_some() { format!("hastmonctl resume {resource}, then ") } else { String::new() };
        format!(
            "{me} keeps its vote for {holder}{span} until {holder} is back, releases the vote or is fenced. While \
             a majority of the votes is kept, no other node starts {resource}: if it no longer runs on {holder}, it \
             stays down. Start hastmon on {holder}. If {holder} is off for good, make sure that it is off, and run \
             this on the node that should run {resource}: {first}hastmonctl takeover {resource}"
        )
    }

    /// The next version of the value, for a change made on `node`.
    #[must_use]
    pub fn next(&self, node: &str, paused: Option<PauseDetails>) -> Self {
        Self { version: (self.version + 1).min(MAX_VERSION), node: node.to_string(), paused, ..self.clone() }
    }
}

/// Formats the value as a phrase that can follow "web is".
impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(paused) = &self.paused else { return f.write_str("not paused") };
        write!(f, "paused {}", paused.describe(&self.node))
    }
}

impl PauseDetails {
    /// By whom, on which node, since when and for how long.
    pub(crate) fn describe(&self, node: &str) -> String {
        let left = self.left.map_or(String::new(), |left| format!(", for another {} s", left.as_secs()));
        format!("by {} on {node} since {}{left}", self.by, TimeOfDay(self.since_unix_s))
    }
}

/// The reason to refuse a reload that appears to rename the resource `old` to `new` (same script or parts) while votes
/// for `old` are pinned to another node.
pub fn renamed_too_early(old: &str, new: &str, holder: &str) -> String {
    format!(
        "{old} looks renamed to {new}, and may still run on {holder}, for which votes are kept: starting it as \
         {new} would run it twice. Next: load this configuration on {holder} first (hastmonctl reload there, or \
         start hastmon there), and wait until hastmonctl status there does not show {old} any more. If {new} is \
         another service, or {holder} is off for certain, restart hastmon here instead of reloading"
    )
}

/// Removes control characters from an operator's name and truncates it, because it is written to logs and files.
pub fn sanitize_operator(name: &str) -> String {
    let name: String = name.chars().filter(|c| !c.is_control()).take(MAX_OPERATOR_LEN / 4).collect();
    if name.is_empty() { "somebody".to_string() } else { name }
}

/// Displays seconds since 1970 as a date and time in UTC.
pub(crate) struct TimeOfDay(pub(crate) u64);

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (days, second) = (self.0 / 86_400, self.0 % 86_400);
        // Count years from March, so that the leap day comes last. An era is 400 years.
        let days = days.saturating_add(719_468);
        let (era, day) = (days / 146_097, days % 146_097);
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let (year, month) = (era * 400 + year + u64::from(month >= 10), if month < 10 { month + 3 } else { month - 9 });
        let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
        write!(f, "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
    }
}

/// A [`Pause`] as held in memory, with its end converted to this host's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PauseFlag {
    pause: Pause,
    ends: Option<Instant>,
}

impl PauseFlag {
    pub(crate) fn new(now: Instant, pause: Pause) -> Self {
        let ends = pause.paused.as_ref().and_then(|paused| paused.left).map(|left| now + left);
        Self { pause, ends }
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.pause.paused.is_some()
    }

    pub(crate) fn set_restrictions(&mut self, restrictions: Restrictions) {
        self.pause.restrictions = restrictions;
    }

    /// When a timed pause ends.
    pub(crate) const fn ends(&self) -> Option<Instant> {
        self.ends
    }

    /// The value as it was stored. Its remaining time is not kept up to date.
    pub(crate) const fn pause(&self) -> &Pause {
        &self.pause
    }

    /// The value without its remaining time, so that its description stays true for the whole pause.
    pub(crate) fn without_end(&self) -> Pause {
        let paused = self.pause.paused.clone().map(|paused| PauseDetails { left: None, ..paused });
        Pause { paused, ..self.pause.clone() }
    }

    /// The value with its remaining time as of `now`, for reporting to others.
    pub(crate) fn current(&self, now: Instant) -> Pause {
        let mut pause = self.pause.clone();
        if let (Some(paused), Some(ends)) = (&mut pause.paused, self.ends) {
            paused.left = Some(ends.since(now));
        }
        pause
    }

    /// The current value for a peer message. `None` if the resource was never paused or restricted.
    pub(crate) fn message(&self, now: Instant) -> Option<Pause> {
        self.pause.is_used().then(|| self.current(now))
    }
}

/// The state file of a pause: the value, and this node's state during the pause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseRecord {
    /// The name of the resource.
    pub resource: String,
    /// The pause flag.
    pub pause: Pause,
    /// The role of this node.
    pub role: Role,
    /// A quorum had pinned its votes to this node, so the resource may keep running here.
    pub pinned: bool,
    /// The script or parts that run the resource. At the next start the configuration may name different ones, which
    /// would not find the running resource.
    pub started_by: Option<StartedBy>,
}

/// Prefix of each line that describes the script or parts.
const RUNS_PREFIX: &str = "runs ";
const TITLE: &str = "hastmon pause 1\n";

impl PauseRecord {
    /// The record of a resource that was never paused.
    pub(crate) fn none(resource: String) -> Self {
        Self { resource, pause: Pause::default(), role: Role::Init, pinned: false, started_by: None }
    }

    /// Formats the record as text. `unix_now_s` is the current time in seconds since 1970.
    pub fn to_text(&self, unix_now_s: u64) -> String {
        let Pause { version, node, paused, restrictions } = &self.pause;
        let mut text = format!("{TITLE}version {version}\nrole {}\nkept {}\n", self.role, u8::from(self.pinned));
        if let Some(PauseDetails { by, since_unix_s, left }) = paused {
            text += &format!("since {since_unix_s}\n");
            if let Some(left) = left {
                // Round up to whole seconds.
                let left = left.as_secs() + u64::from(left.subsec_nanos() > 0);
                text += &format!("until {}\n", unix_now_s.saturating_add(left));
            }
            text += &format!("by {by}\n");
        }
        let runs =
            self.started_by.as_ref().and_then(StartedBy::lines).filter(|lines| lines.len() < MAX_PROGRAM_LEN / 2);
        runs.iter().flat_map(|lines| lines.lines()).for_each(|line| text += &format!("{RUNS_PREFIX}{line}\n"));
        text += &restrictions.to_text();
        // No name contains a line break.
        text += &format!("node {node}\nresource {}\n", self.resource);
        let checksum = checksum(&text);
        text + &checksum
    }

    /// Parses exactly what [`to_text`](Self::to_text) writes. `None` if the text is damaged.
    pub fn from_text(text: &str, unix_now_s: u64) -> Option<Self> {
        let fields = verified_content(text)?.strip_prefix(TITLE)?;
        let field = |name: &str| fields.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let number = |name: &str| field(name)?.parse::<u64>().ok();
        let paused = field("by").map(|by| {
            let left = number("until").map(|until| Duration::from_secs(until.saturating_sub(unix_now_s)));
            PauseDetails { by: by.to_string(), since_unix_s: number("since").unwrap_or_default(), left }
        });
        let runs: Vec<&str> = fields.lines().filter_map(|line| line.strip_prefix(RUNS_PREFIX)).collect();
        Some(Self {
            resource: field("resource")?.to_string(),
            pause: Pause {
                version: number("version").filter(|version| *version <= MAX_VERSION)?,
                node: field("node")?.to_string(),
                paused,
                restrictions: Restrictions::from_text(fields),
            },
            role: field("role")?.parse().ok()?,
            pinned: number("kept")? != 0,
            started_by: StartedBy::from_lines(&runs.join("\n")).filter(|_| !runs.is_empty()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paused(left: Option<Duration>) -> Pause {
        let paused = PauseDetails { by: "root".into(), since_unix_s: 1_795_392_000, left };
        Pause { version: 3, node: "a".into(), paused: Some(paused), ..Default::default() }
    }

    fn record(pause: Pause) -> PauseRecord {
        let started_by = Some(StartedBy::from_lines("exec \"/srv/my web.sh\"\nlimits_ms 1 2 3 4 5").unwrap());
        PauseRecord { resource: "web".into(), pause, role: Role::Primary, pinned: true, started_by }
    }

    #[test]
    fn higher_version_wins_and_the_higher_node_name_breaks_ties() {
        let value = |version, node: &str| Pause { version, node: node.into(), paused: None, ..Default::default() };
        assert!(value(2, "a").is_newer_than(&value(1, "b")));
        assert!(value(2, "b").is_newer_than(&value(2, "a")));
        assert!(!value(2, "a").is_newer_than(&value(2, "a")));
        assert_eq!(value(MAX_VERSION, "a").next("b", None).version, MAX_VERSION);
    }

    #[test]
    fn record_round_trips_and_the_remaining_time_follows_the_wall_clock() {
        let timed = record(paused(Some(Duration::from_secs(100))));
        let text = timed.to_text(5000);
        assert!(
            text.starts_with(
                "hastmon pause 1\nversion 3\nrole primary\nkept 1\nsince 1795392000\nuntil 5100\nby root\n"
            )
        );
        assert_eq!(PauseRecord::from_text(&text, 5000), Some(timed));
        assert_eq!(PauseRecord::from_text(&text, 5060), Some(record(paused(Some(Duration::from_secs(40))))));
        assert_eq!(PauseRecord::from_text(&text, 9000), Some(record(paused(Some(Duration::ZERO)))));
        let without = PauseRecord { started_by: None, ..record(paused(None)) };
        assert_eq!(PauseRecord::from_text(&without.to_text(0), 0), Some(without), "as earlier versions write it");
        for pause in [paused(None), Pause { paused: None, ..paused(None) }] {
            assert_eq!(PauseRecord::from_text(&record(pause.clone()).to_text(0), 7), Some(record(pause)));
        }
    }

    #[test]
    fn truncated_or_changed_record_is_rejected() {
        let text = record(paused(None)).to_text(0);
        for end in 0..text.len() {
            assert_eq!(PauseRecord::from_text(&text[..end], 0), None);
        }
        assert_eq!(PauseRecord::from_text(&text.replace("kept 1", "kept 0"), 0), None);
    }

    #[test]
    fn display_shows_who_paused_where_and_since_when() {
        assert_eq!(paused(None).to_string(), "paused by root on a since 2026-11-23 00:00:00 UTC");
        let expected = "paused by root on a since 2026-11-23 00:00:00 UTC, for another 90 s";
        assert_eq!(paused(Some(Duration::from_millis(90_500))).to_string(), expected);
        for (seconds, text) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(TimeOfDay(seconds).to_string(), text);
        }
    }

    #[test]
    fn remaining_time_decreases_with_the_clock() {
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        let flag = PauseFlag::new(at(5), paused(Some(Duration::from_secs(60))));
        assert_eq!(flag.current(at(15)), paused(Some(Duration::from_secs(50))));
        assert_eq!(flag.ends(), Some(at(65)));
        assert_eq!(PauseFlag::default().message(at(0)), None);
    }
}
