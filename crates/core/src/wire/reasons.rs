//! A typed reason in a message: the name of its kind, and its detail.

use alloc::format;
use core::str::FromStr;

use super::nv::{Fields, List};
use super::sentences::{self, Sentence};
use crate::reason::sanitize::sanitize;
use crate::reason::{Kind, Reason};

pub(super) fn append<K>(list: List, field: &str, sentence: &str, reason: &Reason<K>) -> List
where
    K: Kind + Into<&'static str>,
{
    list.with_str(&format!("{field}_kind"), reason.kind.into())
        .with_str(&format!("{field}_detail"), &reason.detail)
        .with_public_form(field, &reason.detail)
        .with_str(field, sentence)
}

/// A kind of a later release becomes the default kind. The detail is cleaned, because it ends up in logs and on terminals.
pub(super) fn decode<K: Kind + FromStr>(fields: Fields<'_>, field: &str, table: &[Sentence<K>]) -> Option<Reason<K>> {
    let reason = |kind, detail: &str| Reason::new(kind, fields.message_of(field, detail).map(sanitize));
    let Some(name) = fields.str(&format!("{field}_kind")) else {
        let read = sentences::decode(table, fields.str(field)?);
        return Some(reason(read.kind, &read.detail));
    };
    let detail = fields.str(&format!("{field}_detail")).unwrap_or_default();
    Some(match name.parse() {
        Ok(kind) => reason(kind, detail),
        Err(_) if detail.is_empty() => reason(K::default(), name),
        Err(_) => reason(K::default(), detail),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::readiness::NoFailover;
    use crate::wire::sentences::NO_TAKEOVER;

    fn read(fields: &[(&str, &str)]) -> Option<(NoFailover, alloc::string::String)> {
        let list = fields.iter().fold(List::new(), |list, (name, value)| list.with_str(name, value));
        decode(list.fields(), "no", NO_TAKEOVER).map(|reason| (reason.kind, reason.detail.as_str().into()))
    }

    #[test]
    fn reason_is_read_from_its_typed_fields_or_from_the_sentence_of_the_last_release() {
        let expected = Some((NoFailover::BrokenScript, "hangs".into()));
        assert_eq!(read(&[("no_kind", "broken_script"), ("no_detail", "hangs")]), expected);
        assert_eq!(read(&[("no", "its script does not work: hangs")]), expected);
        assert_eq!(read(&[]), None);
    }

    #[test]
    fn kinds_keep_their_names() {
        use strum::VariantNames as _;
        assert_eq!(crate::readiness::NoVote::VARIANTS, ["leaving", "kept", "other"]);
        let names = "not_ready broken_script starts_failed failed_before worker_silent data awaits_moment restricted \
                     vetoed other";
        assert_eq!(NoFailover::VARIANTS.join(" "), names);
    }

    #[test]
    fn unknown_kind_stays_an_obstacle() {
        assert_eq!(read(&[("no_kind", "later"), ("no_detail", "why")]), Some((NoFailover::Other, "why".into())));
        assert_eq!(read(&[("no_kind", "later")]), Some((NoFailover::Other, "later".into())));
    }

    #[test]
    fn detail_is_never_taken_for_a_kind() {
        let reason = Reason::new(NoFailover::Other, "replicated data");
        let list = append(List::new(), "no", &sentences::encode(NO_TAKEOVER, &reason), &reason);
        assert_eq!(decode(list.fields(), "no", NO_TAKEOVER), Some(reason));
    }
}
