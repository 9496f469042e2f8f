//! The sentences by which the last release tells reasons apart; see [`last_release`](super::last_release).
//!
//! The last release sends some reasons only as text, and acts on that text. This release also sends typed fields, and
//! prefers them. **Never reword the sentences below.** Every other message is for display only.

use alloc::format;
use alloc::string::{String, ToString};

use hastmon_replica::veto::{Hazard, Veto};

use crate::readiness::{NoFailover, NoVote};
use crate::reason::{Kind, Reason};

/// The released sentence of one kind: `head` alone, or `head`, `open`, the detail and `close`.
#[derive(Debug)]
pub(super) struct Sentence<K> {
    kind: K,
    head: &'static str,
    open: &'static str,
    close: &'static str,
}

/// The field `no_vote` of a heartbeat reply.
pub(super) const NO_VOTE: &[Sentence<NoVote>] = &[
    Sentence { kind: NoVote::Leaving, head: "it is being stopped", open: ": ", close: "" },
    Sentence {
        kind: NoVote::Kept,
        head: "its vote is kept for",
        open: " ",
        close: ", until that gives it back or is fenced",
    },
];

/// The field `no_takeover` of a heartbeat reply.
pub(super) const NO_TAKEOVER: &[Sentence<NoFailover>] = &[
    Sentence { kind: NoFailover::NotReady, head: "its script says that it is not ready", open: ": ", close: "" },
    Sentence { kind: NoFailover::BrokenScript, head: "its script does not work", open: ": ", close: "" },
    Sentence { kind: NoFailover::StartsFailed, head: "its starts have failed", open: " (", close: ")" },
    Sentence { kind: NoFailover::Restricted, head: "barred by an operator", open: ": ", close: "" },
    Sentence { kind: NoFailover::WorkerSilent, head: "its worker says nothing", open: ": ", close: "" },
    // This row must precede the next, whose sentence is its beginning.
    Sentence {
        kind: NoFailover::AwaitsMoment,
        head: "replicated data: only a planned move works",
        open: ": ",
        close: "",
    },
    Sentence { kind: NoFailover::Data, head: "replicated data", open: ": ", close: "" },
    Sentence { kind: NoFailover::FailedBefore, head: "its last start has failed", open: ": ", close: "" },
];

/// The vetoes that a switchover overrides, in `no_takeover`. The last release refuses a switchover that does not name the
/// standby only for these sentences.
const VETOES: [(Hazard, &str); 2] =
    [(Hazard::OtherImage, "it has another image: "), (Hazard::OtherSorting, "it sorts text differently: ")];

/// The sentence to send for the reason of a standby with this veto.
pub(super) fn of_takeover(reason: &Reason<NoFailover>, veto: Option<&Veto>) -> String {
    match VETOES.iter().find(|(hazard, _)| veto.is_some_and(|veto| veto.hazard == *hazard)).zip(veto) {
        Some(((_, head), veto)) => format!("{head}{}", veto.why),
        None => encode(NO_TAKEOVER, reason),
    }
}

/// The veto that a received sentence stands for.
pub(super) fn veto_in(text: &str) -> Option<Veto> {
    let (hazard, why) = VETOES.iter().find_map(|(hazard, head)| Some((*hazard, text.strip_prefix(head)?)))?;
    Some(if hazard == Hazard::OtherSorting {
        Veto { why: why.into(), ..Veto::other_sorting() }
    } else {
        Veto::other_image(why)
    })
}

/// In a status reply: a missing node whose host is up while its daemon is not.
pub(super) const NOT_LISTENING: Marker = Marker { words: "hastmon does not run there", is_prefix: false };
/// In the reply to `reload`: the configuration file has errors.
pub(super) const FAULTY_FILE: Marker = Marker { words: "error: ", is_prefix: false };
/// In a refused handshake: the two nodes do not have the same secret.
pub const SECRETS_DIFFER: Marker = Marker { words: "give both nodes the same `secret`", is_prefix: false };

/// The sentence to send for `reason`. A kind without a row is sent as it is displayed.
pub(super) fn encode<K: Kind>(table: &[Sentence<K>], reason: &Reason<K>) -> String {
    match table.iter().find(|row| row.kind == reason.kind) {
        Some(row) if reason.detail.is_empty() => row.head.to_string(),
        Some(Sentence { head, open, close, .. }) => format!("{head}{open}{}{close}", reason.detail),
        None => reason.to_string(),
    }
}

/// The reason that a received sentence stands for.
pub(super) fn decode<K: Kind>(table: &[Sentence<K>], text: &str) -> Reason<K> {
    let read = |row: &Sentence<K>| {
        let rest = text.strip_prefix(row.head)?;
        let detail = if rest.is_empty() { rest } else { rest.strip_prefix(row.open)?.strip_suffix(row.close)? };
        Some(Reason::new(row.kind, detail.to_string()))
    };
    table.iter().find_map(read).unwrap_or_else(|| text.to_string().into())
}

/// Words that a released program looks for in a text that it otherwise only displays.
#[derive(Clone, Copy, Debug)]
pub struct Marker {
    words: &'static str,
    /// The words count only at the start of the text.
    is_prefix: bool,
}

impl Marker {
    /// Separates words that were added for the wire from the text to display.
    const SEPARATOR: &'static str = " -- ";

    fn is_in(self, text: &str) -> bool {
        if self.is_prefix { text.starts_with(self.words) } else { text.contains(self.words) }
    }

    /// The text to send. It is unchanged if it already has the words; otherwise they are put in front.
    #[must_use]
    pub fn add_to(self, text: &str) -> String {
        if self.is_in(text) { text.to_string() } else { [self.words, Self::SEPARATOR, text].concat() }
    }

    /// Whether a received text is marked, and the text to display.
    #[must_use]
    pub fn read(self, text: &str) -> (bool, &str) {
        let added = text.strip_prefix(self.words).and_then(|rest| rest.strip_prefix(Self::SEPARATOR));
        (self.is_in(text), added.unwrap_or(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::detail::StatusDetail;
    use crate::wire::nv::List;
    use crate::wire::reply::ReloadReply;

    #[track_caller]
    fn assert_pinned<K: Kind + core::fmt::Debug>(table: &[Sentence<K>], kind: K, detail: &'static str, sentence: &str) {
        assert_eq!(encode(table, &Reason::new(kind, detail)), sentence);
        assert_eq!(decode(table, sentence), Reason::new(kind, detail));
    }

    #[test]
    fn sentences_between_nodes_are_those_of_the_release() {
        assert_pinned(NO_VOTE, NoVote::Leaving, "", "it is being stopped");
        assert_pinned(NO_VOTE, NoVote::Kept, "b", "its vote is kept for b, until that gives it back or is fenced");
        let timed = "its vote is kept for b for as long as a pause was to last";
        assert_pinned(NO_VOTE, NoVote::Other, timed, timed);
        for (kind, detail, sentence) in [
            (NoFailover::NotReady, "", "its script says that it is not ready"),
            (NoFailover::BrokenScript, "status: hangs", "its script does not work: status: hangs"),
            (NoFailover::StartsFailed, "", "its starts have failed"),
            (NoFailover::StartsFailed, "start: exit code 1", "its starts have failed (start: exit code 1)"),
            (NoFailover::FailedBefore, "start: exit code 1", "its last start has failed: start: exit code 1"),
            (NoFailover::WorkerSilent, "", "its worker says nothing"),
            (NoFailover::Other, "anything else", "anything else"),
        ] {
            assert_pinned(NO_TAKEOVER, kind, detail, sentence);
        }
    }

    #[test]
    fn fixed_words_are_those_of_the_release() {
        for (marker, released) in [
            (NOT_LISTENING, "is not in reach: hastmon does not run there (connection refused): start it"),
            (FAULTY_FILE, "hastmon.conf:3: error: unknown parameter"),
            (SECRETS_DIFFER, "the keys differ, or somebody has changed the message: give both nodes the same `secret`"),
        ] {
            assert_eq!(marker.add_to(released), released);
            assert_eq!(marker.read(released), (true, released));
            assert_eq!(marker.read("anything else"), (false, "anything else"));
        }
    }

    #[test]
    fn a_reworded_message_keeps_its_meaning_for_released_and_current_readers() {
        let detail = StatusDetail {
            node_problems: [("b".into(), "reworded".into()), ("c".into(), "reworded".into())].into(),
            not_listening: ["b".into()].into(),
            ..StatusDetail::default()
        };
        let list = detail.append_to(List::new(), 0);
        assert!(list.str("lacks0.0").unwrap().contains("hastmon does not run there"));
        assert_eq!(list.str("lacks0.1"), Some("reworded"));
        assert_eq!(StatusDetail::decode(list.fields(), 0), Some(detail));

        let faulty = ReloadReply::Faulty("reworded".into());
        assert!(faulty.encode().str("errmsg").unwrap().contains("error: "));
        assert_eq!(ReloadReply::decode(&faulty.encode()), Ok(faulty));
    }

    #[test]
    fn typed_fields_need_no_fixed_words() {
        let reply = ReloadReply::Refused("reworded".into()).encode().with_flag("faulty_file", true);
        assert_eq!(ReloadReply::decode(&reply), Ok(ReloadReply::Faulty("reworded".into())));

        let detail =
            StatusDetail { node_problems: [("b".into(), "reworded".into())].into(), ..StatusDetail::default() };
        let list = detail.append_to(List::new(), 0).with_flag("not_listening0.0", true);
        assert_eq!(StatusDetail::decode(list.fields(), 0).unwrap().not_listening, ["b"]);
    }
}
