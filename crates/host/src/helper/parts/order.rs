//! The order of a database and its addresses, which does not depend on the order of their lines.
//!
//! The database is promoted first, so that no address leads to a read-only server. It is also stopped first, because
//! its clients learn of the stop only while the address is there.

use hastmon_core::config::Part;
use hastmon_core::hooks::Hook;
use hastmon_part::sequence::Named;

/// Arranges the parts for an event. A stop takes them in reverse order.
pub(super) fn arrange(event: &str, parts: &[Part], mut named: Vec<Named>) -> Vec<Named> {
    let Some(database) = parts.iter().find(|part| part.properties().start_only_promotes) else { return named };
    let (database, is_start) = (database.to_string(), event == Hook::Start.name());
    if is_start || event == Hook::Stop.name() {
        sort(&mut named, is_start, |named| named.name == database, |named| named.part.stops_instantly());
    }
    named
}

/// The database moves up instead of the addresses down, because a part between them may need an address.
fn sort<T>(parts: &mut [T], is_start: bool, is_database: impl Fn(&T) -> bool, is_address: impl Fn(&T) -> bool) {
    let first = parts.iter().position(|part| is_database(part) || is_address(part));
    if let Some(rest) = first.and_then(|first| parts.get_mut(first..)) {
        rest.sort_by_key(|part| (is_start || !is_address(part), !is_database(part)));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn database_starts_and_stops_before_its_addresses() {
        // D is the database, and digits are addresses.
        for (lines, start, stop) in [
            ("1D", "D1", "D1"),
            ("D1", "D1", "D1"),
            ("x1D2y", "xD12y", "yD21x"),
            ("1xD", "D1x", "xD1"),
            ("Dx1", "Dx1", "xD1"),
            ("xDy", "xDy", "yDx"),
        ] {
            let sorted = |is_start| {
                let mut parts: Vec<char> = lines.chars().collect();
                super::sort(&mut parts, is_start, |part| *part == 'D', char::is_ascii_digit);
                parts.into_iter()
            };
            assert_eq!([sorted(true).collect::<String>(), sorted(false).rev().collect()], [start, stop], "{lines}");
        }
    }
}
