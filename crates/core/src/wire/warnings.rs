//! The detail and the warnings of a copy, in heartbeats and status replies. The first warning stands in for a missing
//! detail, because the last release reads no warning without one.

use alloc::format;
use alloc::vec::Vec;

use hastmon_replica::finding::cleaned;
use hastmon_replica::{Diagnosis, Finding, Remedy, Report, Topic};

use super::nv::{Fields, List};
use crate::reason::sanitize::sanitize;

pub(super) fn append(mut list: List, field: &str, detail: Option<&Diagnosis>, warnings: &[Finding]) -> List {
    for (at, warning) in warnings.iter().take(Report::MAX_WARNINGS).enumerate() {
        list = with_remedies(list, &format!("{at}_{field}"), &warning.remedies)
            .with_str(&format!("kind{at}_{field}"), warning.topic.into())
            .with_str(&format!("subject{at}_{field}"), &warning.subject)
            .with_message(&format!("summary{at}_{field}"), &warning.summary)
            .with_str(&format!("warning{at}_{field}"), &warning.detail);
    }
    match (detail, warnings.first()) {
        (Some(detail), _) => with_remedies(list, field, &detail.remedies).with_str(field, &detail.text),
        (None, Some(first)) => list.with_str(field, &first.detail).with_flag(&format!("repeats_{field}"), true),
        (None, None) => list,
    }
}

pub(super) fn decode(fields: Fields<'_>, field: &str) -> (Option<Diagnosis>, Vec<Finding>) {
    let warning = |at| {
        let name = |name: &str| format!("{name}{at}_{field}");
        let topic = fields.str(&name("kind"))?.parse().unwrap_or(Topic::Unknown);
        let mut warning = Finding::of_copy(topic, "the copy has a problem")
            .about(fields.str(&name("subject")).unwrap_or_default())
            .because(sanitize(fields.str(&name("warning"))?))
            .with(remedies(fields, &name("")));
        warning.summary = fields.message(&name("summary")).unwrap_or(warning.summary);
        warning.clean(&sanitize);
        Some(warning)
    };
    let text = if fields.flag(&format!("repeats_{field}")) { None } else { fields.str(field) };
    let detail = text.map(|text| Diagnosis::new(text, remedies(fields, field)));
    (detail, (0..Report::MAX_WARNINGS).map_while(warning).collect())
}

/// Appends the remedies of the problem in `field`.
pub(super) fn with_remedies(list: List, field: &str, remedies: &[Remedy]) -> List {
    match serde_json::to_string(remedies) {
        Ok(json) if !remedies.is_empty() => list.with_str(&format!("remedies_{field}"), &json),
        _ => list,
    }
}

/// The remedies of the problem in `field`. Without any, the reader is sent to `hastmonctl explain`.
pub(super) fn remedies(fields: Fields<'_>, field: &str) -> Vec<Remedy> {
    let json = fields.str(&format!("remedies_{field}"));
    cleaned(json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default(), &sanitize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_warnings_arrive_and_the_first_stands_in_for_a_missing_detail() {
        let slot = Finding::of_copy(Topic::Slot, "a slot is neglected").about("s").because("unread");
        let restart = Finding::of_copy(Topic::Restart, "a restart is due").with([Remedy::restart("db", "b", false)]);
        let (warnings, damaged) =
            ([slot, restart], Diagnosis::new("damaged", [Remedy::rebuild("To replace it", "db", "b")]));
        for (detail, released) in [(None, "unread"), (Some(damaged), "damaged")] {
            let list = append(List::new(), "detail", detail.as_ref(), &warnings);
            assert_eq!(list.str("detail"), Some(released));
            assert_eq!(decode(list.fields(), "detail"), (detail, warnings.to_vec()));
        }
        assert_eq!(decode(List::new().with_str("detail", "old").fields(), "detail"), (Some("old".into()), Vec::new()));
    }

    #[test]
    fn warning_of_the_last_release_keeps_its_topic_and_its_text() {
        let list = List::new().with_str("kind0_detail", "unlogged").with_str("warning0_detail", "rows");
        let expected = Finding::of_copy(Topic::Unlogged, "the copy has a problem").because("rows");
        assert_eq!(decode(list.fields(), "detail"), (None, [expected].into()));
    }
}
