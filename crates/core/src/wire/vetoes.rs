//! A [`Veto`] in the report of a copy, and in a standby's reply.

use alloc::format;

use hastmon_replica::veto::{Hazard, Order, Stops, Veto};

use super::nv::{Fields, List};
use crate::reason::sanitize::sanitize;

/// The evidence is in `field`. The last release counts on no copy whose report has that field.
pub(super) fn append(list: List, field: &str, veto: &Veto) -> List {
    let rules = serde_json::to_string(&(veto.hazard, veto.stops, veto.order)).unwrap_or_default();
    list.with_str(field, &sanitize(&veto.why))
        .with_str(&format!("rules_{field}"), &rules)
        .with_str(&format!("repair_{field}"), &veto.repair)
}

/// A veto whose rules are missing or unreadable is of the strictest kind.
pub(super) fn decode(fields: Fields<'_>, field: &str) -> Option<Veto> {
    let why = sanitize(fields.str(field)?);
    let rules = fields.str(&format!("rules_{field}")).and_then(|json| serde_json::from_str(json).ok());
    let (hazard, stops, order): (Hazard, Stops, Order) = rules.unwrap_or_default();
    Some(Veto {
        hazard,
        stops,
        order,
        why,
        repair: sanitize(fields.str(&format!("repair_{field}")).unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn veto_arrives_whole_and_unknown_rules_stop_everything() {
        let veto = Veto { stops: Stops::PlannedMoves, ..Veto::other_sorting() };
        assert_eq!(decode(append(List::new(), "veto", &veto).fields(), "veto"), Some(veto));
        assert_eq!(decode(List::new().fields(), "veto"), None);
        for rules in [r#"["later","later","later"]"#, "{"] {
            let list = List::new().with_str("veto", "why").with_str("rules_veto", rules);
            assert!(decode(list.fields(), "veto").is_some_and(|veto| veto.bars(true) && veto.why == "why"), "{rules}");
        }
    }
}
