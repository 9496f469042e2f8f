//! The detail and the warnings of a copy, in heartbeats and status replies. The first warning stands in for a missing
//! detail, because the last release reads no warning without one.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use hastmon_replica::{Warning, WarningKind, summary};

use super::nv::{Fields, List};
use crate::reason::sanitize::sanitize;

pub(super) fn append(mut list: List, field: &str, detail: Option<&String>, warnings: &[Warning]) -> List {
    let Some(summary) = summary(detail, warnings) else { return list };
    for (at, warning) in warnings.iter().take(Warning::MAX).enumerate() {
        list = list
            .with_str(&format!("kind{at}_{field}"), warning.kind.into())
            .with_str(&format!("subject{at}_{field}"), &warning.subject)
            .with_str(&format!("warning{at}_{field}"), &warning.text);
    }
    list.with_str(field, summary).with_flag(&format!("repeats_{field}"), detail.is_none())
}

pub(super) fn decode<'a>(fields: Fields<'a>, field: &str) -> (Option<&'a str>, Vec<Warning>) {
    let warning = |at| {
        let text = |name: &str| fields.str(&format!("{name}{at}_{field}")).map(sanitize);
        let kind = text("kind")?.parse().unwrap_or(WarningKind::Unknown);
        Some(Warning { kind, subject: text("subject").unwrap_or_default(), text: text("warning")? })
    };
    let detail = if fields.flag(&format!("repeats_{field}")) { None } else { fields.str(field) };
    (detail, (0..Warning::MAX).map_while(warning).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_warnings_arrive_and_the_first_stands_in_for_a_missing_detail() {
        let slot = Warning { kind: WarningKind::Slot, subject: "s".into(), text: "unread".into() };
        let warnings = [slot, Warning::new(WarningKind::Restart, "restart".into())];
        for (detail, released) in [(None, "unread"), (Some("cloning"), "cloning")] {
            let list = append(List::new(), "detail", detail.map(String::from).as_ref(), &warnings);
            assert_eq!(list.str("detail"), Some(released));
            assert_eq!(decode(list.fields(), "detail"), (detail, warnings.to_vec()));
        }
        assert_eq!(decode(List::new().with_str("detail", "old").fields(), "detail"), (Some("old"), Vec::new()));
    }

    #[test]
    fn warnings_are_read_without_a_stand_in() {
        let list = List::new().with_str("kind0_detail", WarningKind::Slot.into()).with_str("warning0_detail", "unread");
        assert_eq!(decode(list.fields(), "detail"), (None, [Warning::new(WarningKind::Slot, "unread".into())].into()));
    }
}
