//! A `start` that only removes and adds some parts, because the other parts of the resource are already running.

use std::time::Duration;

use hastmon_core::config::{AddressChange, Part};
use hastmon_part::sequence::{self, Named};

/// Carries out the change. `all` are the parts of the resource.
pub(super) fn change(change: &AddressChange, all: &[Part], within: Duration) -> Result<(), String> {
    let node = std::env::var(super::NODE).unwrap_or_default();
    let args: Vec<String> = std::env::args().skip(2).collect();
    let named = |parts: &[Part]| super::named(parts, &node, &args);
    let select = |wanted: &[Part]| -> Result<Vec<Named>, String> {
        // The files of a process or an agent are named after its position among all parts.
        let mut built: Vec<(&Part, Named)> = all.iter().zip(named(all)?).collect();
        let mut selected = Vec::new();
        for part in wanted {
            match built.iter().rposition(|(line, _)| *line == part) {
                Some(at) => selected.push(built.remove(at).1),
                // `all` has an address with its old prefix only.
                None if part.is_address() => selected.extend(named(std::slice::from_ref(part))?),
                None => {}
            }
        }
        Ok(selected)
    };
    sequence::stop(&select(&change.removed)?, within).map_err(|why| why.join("\n"))?;
    // Of two equal optional lines, either may be the one that has failed.
    let equal = all.iter().filter(|part| part.is_optional() && change.added.contains(part));
    let added: Vec<Part> = change.added.iter().chain(equal).cloned().collect();
    sequence::start(&select(&added)?, within)?;
    // A journal is named after the position of its part, which may have changed. The next `status` writes new ones.
    named(all)?.iter().for_each(|named| named.journal.remove());
    Ok(())
}
