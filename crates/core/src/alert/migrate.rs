//! Converts the records of earlier releases. They come from this node's file, or from a peer that has loaded its own.
//! Nothing is written here, so a crash only repeats the conversion.

use super::{Fact, Record};

/// Releases before 1.0.0-rc.1 kept some of an alert's problems apart, in `early`.
pub(super) fn record(mut record: Record) -> Record {
    record.facts.append(&mut record.early);
    record
}

/// Those releases recorded no details either. The present ones take their place, so that the alert is not repeated.
pub(super) fn add_details<'a>(record: &mut Record, present: impl Iterator<Item = &'a Fact>) {
    if record.details.is_empty() && !record.is_all_clear() {
        record.details.extend(present.filter(|fact| fact.is_detail()).cloned());
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::super::{Alerter, Note, Peer};
    use super::*;
    use crate::time::Instant;

    #[test]
    fn early_facts_stay_reported_whether_or_not_the_result_was_stored() {
        const TEXT: &str = r#"{"serial":4,"facts":[{"absent":"b"}],"early":[{"outage":"web"}]}"#;
        let (now, old) = (Instant::default(), serde_json::from_str::<Record>(TEXT).unwrap());
        let stored = serde_json::to_string(&Alerter::new(now, old.clone()).note().record).unwrap();
        let mut other = Alerter::new(now, Record::default());
        let peer = Peer { is_earlier: true, note: Note { record: old.clone(), ..Note::default() } };
        other.on_survey(now, 0, BTreeMap::new(), &[peer]);
        for alerter in [Alerter::new(now, old), Alerter::new(now, serde_json::from_str(&stored).unwrap()), other] {
            let record = alerter.note().record;
            assert!(record.covers(&Fact::Absent("b".into())) && record.covers(&Fact::Outage("web".into())));
        }
    }
}
