//! The format of the vote record on disk: a human-readable text with a checksum. This module decides whether a record
//! is intact, but not where it is stored.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Write as _;

use hastmon_config::time::Duration;
use hastmon_config::{MAX_NAME_LEN, MAX_NODES};
use hastmon_replica::{CopyId, Coverage, Member, Position};
use sha2::{Digest, Sha256};

use super::Voters;
use super::in_sync::{Breaks, InSyncSet, OwnFloor};

/// The maximum size of a record in bytes: one line each for the holder, the voters and the in-sync copies, plus about
/// 700 bytes for the fixed part.
pub const MAX_TEXT_LEN: usize = (MAX_NODES + 1) * (MAX_NAME_LEN + 8) + MAX_NODES * (MAX_NAME_LEN + 24) + 840;

/// The first line, up to the version number.
const TITLE: &str = "hastmon vote ";
const VERSION: &str = "1";
/// The line that marks a vote as pinned without a time limit.
const PINNED_LINE: &str = "kept yes\n";
/// The line that follows [`PINNED_LINE`] if the pin ends when another copy joins the in-sync set.
const ONLY_COPY_LINE: &str = "only_copy yes\n";
/// The prefix of the line that marks a vote as pinned for a timed pause. A number of milliseconds follows.
const PINNED_FOR_PREFIX: &str = "kept_ms ";
/// The line of a durable casting vote. It precedes the holder.
const CASTING_VOTE_LINE: &str = "casting_vote yes\n";
/// How many bytes of the SHA256 are stored. The checksum protects only against accidental damage.
const CHECKSUM_SIZE: usize = 16;
const CHECKSUM_NAME: &str = "sha256 ";
const CHECKSUM_LINE_LEN: usize = CHECKSUM_NAME.len() + 2 * CHECKSUM_SIZE + 1;

/// The persistent state of a voter: the node that it voted for, and the active voter set.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct VoteRecord {
    /// The node that has the vote. Empty if the vote was never granted.
    pub holder: String,
    /// The epoch of the vote.
    pub epoch: u64,
    /// How long the vote stays bound, counted from the start of the daemon that reads the record. Zero if the vote was
    /// released.
    pub hold: Duration,
    /// The active voter set. It is stored so that a configuration changed while the node was down cannot skip steps
    /// that a reload would have to take.
    pub voters: Voters,
    /// The vote is pinned.
    pub pinned: bool,
    /// Timed pause only: the vote stays pinned for this long, then bound for `hold`.
    pub pinned_for: Option<Duration>,
    /// The pin ends when the in-sync set has a member other than the holder.
    pub is_only_copy: bool,
    /// This one of two nodes may start the resource without the other.
    pub has_casting_vote: bool,
    /// The in-sync set of a replicated resource.
    pub in_sync: Option<InSyncSet>,
}

/// Why a text is not a valid record. A vote may have been lost with it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The text does not begin like a record.
    #[error("it is not a vote record")]
    NotARecord,
    /// The record has an unknown version.
    #[error("it is a record of version {0}, and only {VERSION} is known here: was it written by a newer hastmon?")]
    Version(String),
    /// The checksum does not match, or something is missing.
    #[error("it is damaged")]
    Damaged,
}

/// Why a vote record could not be loaded, so that the node's promises are unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordLoadError {
    /// The system refuses to read the record. A later attempt may succeed.
    Unreadable(String),
    /// The content is invalid, so retrying will not help.
    Damaged(String),
}

impl VoteRecord {
    /// Formats the record as text. Times are rounded up to whole milliseconds: a vote may stay bound longer, but never
    /// shorter.
    pub fn to_text(&self) -> String {
        let ms = |span: Duration| span.as_nanos().div_ceil(1_000_000).min(u64::MAX.into());
        let kept = match (self.pinned, self.pinned_for) {
            (false, _) => String::new(),
            (true, None) if self.is_only_copy => format!("{PINNED_LINE}{ONLY_COPY_LINE}"),
            (true, None) => PINNED_LINE.to_string(),
            (true, Some(span)) => format!("{PINNED_FOR_PREFIX}{}\n", ms(span)),
        };
        let casting = if self.has_casting_vote { CASTING_VOTE_LINE } else { "" };
        // The names come last, so that they need no quoting, whatever they contain.
        let (epoch, hold_ms) = (self.epoch, ms(self.hold));
        let mut text =
            format!("{TITLE}{VERSION}\nepoch {epoch}\nhold_ms {hold_ms}\n{kept}{casting}holder {}\n", self.holder);
        for voter in self.voters.iter() {
            // Writing to a String cannot fail. No name contains a line break.
            let _ = writeln!(text, "voter {voter}");
        }
        text.extend(self.in_sync.as_ref().map(format_set));
        let checksum = checksum(&text);
        text.push_str(&checksum);
        text
    }

    /// Parses exactly the text that [`to_text`](Self::to_text) writes.
    ///
    /// # Errors
    /// Returns a [`RecordError`] if the text is not a record, has an unknown version, or is damaged.
    pub fn from_text(text: &str) -> Result<Self, RecordError> {
        let (version, _) =
            text.strip_prefix(TITLE).and_then(|text| text.split_once('\n')).ok_or(RecordError::NotARecord)?;
        if version != VERSION {
            // Truncate and escape the version, so that it fits in one log line whatever it contains.
            return Err(RecordError::Version(version.chars().take(20).flat_map(char::escape_default).collect()));
        }
        verified_content(text).and_then(Self::from_content).ok_or(RecordError::Damaged)
    }

    fn from_content(content: &str) -> Option<Self> {
        let (_, fields) = content.split_once('\n')?;
        let (epoch, fields) = fields.strip_prefix("epoch ")?.split_once('\n')?;
        let (hold_ms, fields) = fields.strip_prefix("hold_ms ")?.split_once('\n')?;
        // This line is optional: an unpinned or older record does not have it.
        let (pinned, fields) = fields.strip_prefix(PINNED_LINE).map_or((false, fields), |fields| (true, fields));
        let (is_only_copy, fields) = match fields.strip_prefix(ONLY_COPY_LINE) {
            Some(rest) if pinned => (true, rest),
            _ => (false, fields),
        };
        let (pinned_for, fields) = match fields.strip_prefix(PINNED_FOR_PREFIX) {
            Some(rest) if !pinned => {
                let (ms, rest) = rest.split_once('\n')?;
                (Some(Duration::from_millis(ms.parse().ok()?)), rest)
            }
            _ => (None, fields),
        };
        let (has_casting_vote, fields) =
            fields.strip_prefix(CASTING_VOTE_LINE).map_or((false, fields), |fields| (true, fields));
        let (fields, in_sync) = match fields.find("\nin_sync ").and_then(|at| fields.split_at_checked(at + 1)) {
            Some((fields, set)) => (fields, Some(parse_set(set)?)),
            None => (fields, None),
        };
        let (holder, voters) = fields.strip_prefix("holder ")?.split_once('\n')?;
        let voters: Option<Vec<String>> =
            voters.lines().map(|line| Some(line.strip_prefix("voter ")?.to_string())).collect();
        Some(Self {
            holder: holder.to_string(),
            epoch: epoch.parse().ok()?,
            hold: Duration::from_millis(hold_ms.parse().ok()?),
            voters: Voters::new(voters?),
            pinned: pinned || pinned_for.is_some(),
            pinned_for,
            is_only_copy,
            has_casting_vote,
            in_sync,
        })
        .filter(|record| !record.holder.is_empty() || record.hold.is_zero())
    }
}

/// Formats `in_sync EPOCH VERSION FLOOR sync|async`, a line `copy ID NODE` for each member, and the optional lines
/// `covered GENERATION OFFSET`, `lossless GENERATION OFFSET`, `forced EPOCH`, `overrides EPOCH VERSION`,
/// `breaks EPOCH EPOCH EPOCH`, `files GENERATION OFFSET`, `acknowledged ID EPOCH GENERATION OFFSET` and `retired yes`.
fn format_set(set: &InSyncSet) -> String {
    let mode = if set.is_synchronous { "sync" } else { "async" };
    let mut text = format!("in_sync {} {} {} {mode}\n", set.epoch, set.version, set.floor);
    text.extend(set.members.iter().map(|member| format!("copy {} {}\n", member.copy, member.node)));
    let Coverage { since, lossless_since } = set.coverage;
    for (name, at) in [("covered", Some(since).filter(|at| *at != Position::default())), ("lossless", lossless_since)] {
        text.extend(at.map(|at| format!("{name} {} {}\n", at.generation, at.offset)));
    }
    if set.files_floor != Position::default() {
        let _ = writeln!(text, "files {} {}", set.files_floor.generation, set.files_floor.offset);
    }
    if set.forced_epoch > 0 {
        let _ = writeln!(text, "forced {}", set.forced_epoch);
    }
    if let Some((epoch, version)) = set.overrides {
        let _ = writeln!(text, "overrides {epoch} {version}");
    }
    if set.breaks != Breaks::default() {
        let _ = writeln!(text, "breaks {} {} {}", set.breaks.restarted, set.breaks.chosen, set.breaks.restored);
    }
    if let Some(OwnFloor { copy, epoch, until }) = set.own_floor {
        let _ = writeln!(text, "acknowledged {copy} {epoch} {} {}", until.generation, until.offset);
    }
    text + if set.is_retired { "retired yes\n" } else { "" }
}

fn parse_set(text: &str) -> Option<InSyncSet> {
    let (head, lines) = text.split_once('\n')?;
    let words: Vec<&str> = head.split(' ').collect();
    let ["in_sync", epoch, version, floor, mode @ ("sync" | "async")] = *words.as_slice() else { return None };
    let (epoch, version, floor) = (epoch.parse().ok()?, version.parse().ok()?, floor.parse().ok()?);
    let mut set = InSyncSet { epoch, version, floor, is_synchronous: mode == "sync", ..InSyncSet::default() };
    let at = |generation: &str, offset: &str| {
        Some(Position { generation: generation.parse().ok()?, offset: offset.parse().ok()? })
    };
    for line in lines.lines() {
        match *line.splitn(3, ' ').collect::<Vec<_>>() {
            ["copy", id, node] => {
                set.members.push(Member { node: node.to_string(), copy: CopyId(u64::from_str_radix(id, 16).ok()?) });
            }
            ["covered", generation, offset] => set.coverage.since = at(generation, offset)?,
            ["lossless", generation, offset] => set.coverage.lossless_since = Some(at(generation, offset)?),
            ["files", generation, offset] => set.files_floor = at(generation, offset)?,
            ["forced", epoch] => set.forced_epoch = epoch.parse().ok()?,
            ["overrides", epoch, version] => set.overrides = Some((epoch.parse().ok()?, version.parse().ok()?)),
            ["breaks", restarted, rest] => {
                let (chosen, restored) = rest.split_once(' ')?;
                let [restarted, chosen, restored] = [restarted, chosen, restored].map(|epoch| epoch.parse().ok());
                set.breaks = Breaks { restarted: restarted?, chosen: chosen?, restored: restored? };
            }
            ["acknowledged", id, rest] => {
                let [epoch, generation, offset] = *rest.split(' ').collect::<Vec<_>>() else { return None };
                let copy = CopyId(u64::from_str_radix(id, 16).ok()?);
                set.own_floor = Some(OwnFloor { copy, epoch: epoch.parse().ok()?, until: at(generation, offset)? });
            }
            ["retired", "yes"] => set.is_retired = true,
            _ => return None,
        }
    }
    Some(set)
}

/// The text without its last line, if that line is the correct checksum of the rest.
pub fn verified_content(text: &str) -> Option<&str> {
    let (content, checksum_line) = text.split_at_checked(text.len().checked_sub(CHECKSUM_LINE_LEN)?)?;
    (checksum_line == checksum(content)).then_some(content)
}

/// The checksum line for `verified_content`.
pub fn checksum(content: &str) -> String {
    format!("{CHECKSUM_NAME}{}\n", hastmon_config::hex(Sha256::digest(content).into_iter().take(CHECKSUM_SIZE)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record() -> VoteRecord {
        let voters = Voters::new(["node-a", "node-b", "w"].map(String::from));
        VoteRecord {
            holder: "node-a".into(),
            epoch: 7,
            hold: Duration::from_millis(40_000),
            voters,
            pinned: false,
            pinned_for: None,
            is_only_copy: false,
            has_casting_vote: false,
            in_sync: None,
        }
    }

    /// Appends a valid checksum, as a newer or a careless writer would.
    fn with_checksum(content: &str) -> String {
        content.to_string() + &checksum(content)
    }

    #[test]
    fn record_is_text_that_can_be_read_and_verified_by_hand() {
        let text = record().to_text();
        let content = "hastmon vote 1\nepoch 7\nhold_ms 40000\nholder node-a\nvoter node-a\nvoter node-b\nvoter w\n";
        // head -n 7 FILE | sha256sum | head -c 32
        assert_eq!(text, content.to_string() + "sha256 6c9980305e5d9f8159cc0c8cea71bc8e\n");
    }

    #[test]
    fn pinned_vote_has_an_extra_line_and_a_record_without_it_is_not_pinned() {
        let kept = VoteRecord { pinned: true, ..record() };
        assert!(kept.to_text().starts_with("hastmon vote 1\nepoch 7\nhold_ms 40000\nkept yes\nholder node-a\n"));
        assert_eq!(VoteRecord::from_text(&kept.to_text()), Ok(kept));
        let before = with_checksum(
            "hastmon vote 1\nepoch 7\nhold_ms 40000\nholder node-a\nvoter node-a\nvoter node-b\nvoter w\n",
        );
        assert_eq!(VoteRecord::from_text(&before), Ok(record()));
    }

    #[test]
    fn timed_pin_is_recorded_with_its_duration() {
        let kept = VoteRecord { pinned: true, pinned_for: Some(Duration::from_micros(7_999_001)), ..record() };
        assert!(kept.to_text().starts_with("hastmon vote 1\nepoch 7\nhold_ms 40000\nkept_ms 8000\nholder node-a\n"));
        let kept = VoteRecord { pinned_for: Some(Duration::from_secs(8)), ..kept };
        assert_eq!(VoteRecord::from_text(&kept.to_text()), Ok(kept));
    }

    #[test]
    fn in_sync_set_is_read_with_and_without_its_optional_lines() {
        let plain =
            "hastmon vote 1\nepoch 7\nhold_ms 0\nholder a\nvoter a\nin_sync 7 2 90 sync\ncopy 00000000000000ff a\n";
        for more in [
            "",
            "covered 2 10\nlossless 3 40\nretired yes\n",
            "forced 7\noverrides 3 1\nacknowledged 00000000000000ff 7 3 80\n",
        ] {
            let text = with_checksum(&[plain, more].concat());
            assert_eq!(VoteRecord::from_text(&text).unwrap().to_text(), text);
        }
    }

    #[test]
    fn any_changed_byte_is_detected() {
        let text = record().to_text().into_bytes();
        for at in 0..text.len() {
            for byte in 0..=u8::MAX {
                let mut changed = text.clone();
                changed[at] = byte;
                if changed != text
                    && let Ok(changed) = core::str::from_utf8(&changed)
                {
                    assert!(VoteRecord::from_text(changed).is_err(), "{changed}");
                }
            }
        }
    }

    #[test]
    fn truncated_or_extended_text_is_detected() {
        let text = record().to_text();
        for end in 0..text.len() {
            assert!(VoteRecord::from_text(&text[..end]).is_err(), "{end}");
        }
        for more in ["\n", " ", "\0", "x", &text] {
            assert_eq!(VoteRecord::from_text(&(text.clone() + more)), Err(RecordError::Damaged));
        }
    }

    #[test]
    fn unknown_version_is_named_in_the_error() {
        let newer = with_checksum("hastmon vote 2\nepoch 7\n");
        assert_eq!(VoteRecord::from_text(&newer), Err(RecordError::Version("2".into())));
        let strange = with_checksum("hastmon vote \u{1b}[1m\nepoch 7\n");
        assert_eq!(VoteRecord::from_text(&strange), Err(RecordError::Version("\\u{1b}[1m".into())));
        assert_eq!(VoteRecord::from_text("resource web {\n}\n"), Err(RecordError::NotARecord));
        assert_eq!(VoteRecord::from_text(""), Err(RecordError::NotARecord));
    }

    #[test]
    fn record_with_a_missing_field_is_damaged_despite_a_valid_checksum() {
        for content in [
            "hastmon vote 1\n",
            "hastmon vote 1\nepoch 7\nhold_ms 40000\n",
            "hastmon vote 1\nepoch 7\nhold_ms 40000\nholder \n",
            "hastmon vote 1\nepoch -7\nhold_ms 40000\nholder a\n",
            "hastmon vote 1\nepoch 7\nhold_ms 18446744073709551616\nholder a\n",
            "hastmon vote 1\nhold_ms 40000\nepoch 7\nholder a\n",
        ] {
            assert_eq!(VoteRecord::from_text(&with_checksum(content)), Err(RecordError::Damaged), "{content}");
        }
    }

    #[test]
    fn hold_is_rounded_up() {
        for (hold, kept) in [(Duration::ZERO, 0), (Duration::from_nanos(1), 1), (Duration::from_micros(1001), 2)] {
            let read = VoteRecord::from_text(&VoteRecord { hold, ..record() }.to_text()).unwrap();
            assert_eq!(read.hold, Duration::from_millis(kept));
        }
    }

    proptest! {
        #[test]
        fn record_round_trips(
            holder in "\\PC{0,60}",
            epoch: u64,
            hold_ms: u32,
            voters in proptest::collection::vec("\\PC{1,9}", 0..5),
            kept: Option<Option<u32>>,
        ) {
            let hold = Duration::from_millis(if holder.is_empty() { 0 } else { hold_ms.into() });
            let pinned_for = kept.flatten().map(|ms| Duration::from_millis(ms.into()));
            let record = VoteRecord { holder, epoch, hold, voters: Voters::new(voters), pinned: kept.is_some(), pinned_for, is_only_copy: kept == Some(None) && epoch % 2 == 0, has_casting_vote: epoch % 2 == 0, in_sync: None };
            prop_assert_eq!(VoteRecord::from_text(&record.to_text()), Ok(record));
        }

        #[test]
        fn arbitrary_text_is_rejected_without_panic(text in "(hastmon vote 1\n)?(epoch [0-9]{1,3}\n)?.{0,50}(\nsha256 [0-9a-f]{32}\n)?") {
            prop_assert!(VoteRecord::from_text(&text).is_err());
        }

        #[test]
        fn no_record_exceeds_the_size_limit(holder in "[a-z]{255}", epoch: u64, hold_ms: u64) {
            let names = (0..MAX_NODES).map(|number| format!("{number:x>MAX_NAME_LEN$}"));
            let (hold, voters) = (Duration::from_millis(hold_ms), Voters::new(names));
            let record = VoteRecord { holder, epoch, hold, voters, pinned: true, pinned_for: Some(hold), is_only_copy: false, has_casting_vote: false, in_sync: None };
            prop_assert!(record.to_text().len() <= MAX_TEXT_LEN);
        }
    }
}
