//! Chooses a primary by comparing all copies, for when no in-sync set can decide: at a first start, after the resource
//! was out of the configuration, and when no asynchronous member is left.

use alloc::format;
use alloc::string::String;

use hastmon_replica::{Origin, Relation, Report, human_bytes};

use crate::lease::rules::{Rule, is_disabled};

/// A node's name and its copy.
pub(crate) type NodeCopy<'a> = (&'a str, &'a Report);

/// Whether both copies are directories with files that no primary has had yet.
fn are_new_files(copies: [&Report; 2]) -> bool {
    let is_new = |copy: &Report| copy.position.is_some_and(|position| position.generation == 0);
    copies.into_iter().all(|copy| copy.files.is_some() && copy.has_history() && is_new(copy))
}

/// Whether an operator must choose between two copies of directories.
pub(super) fn have_different_files(own: &Report, other: &Report) -> bool {
    if are_new_files([own, other]) {
        return own.ancestry.checksum.zip(other.ancestry.checksum).is_some_and(|(own, other)| own != other);
    }
    own.has_history() && other.has_history() && !own.contains(other) && !other.contains(own)
}

/// Checks that promoting the first copy gives up nothing of the second. With `accepts_loss`, it may give up writes that
/// an earlier asynchronous failover has already left behind.
pub(crate) fn check_contains(
    (me, own): NodeCopy<'_>,
    (node, other): NodeCopy<'_>,
    accepts_loss: bool,
    resource: &str,
) -> Result<(), String> {
    let choose =
        format!("both are kept. On the node with the UNWANTED data, run: hastmonctl replica rebuild {resource}");
    if are_new_files([own, other]) {
        return match own.ancestry.checksum.zip(other.ancestry.checksum) {
            None => Err(format!("the files on {me} and on {node} are being compared")),
            Some((ours, theirs)) if ours == theirs => Ok(()),
            Some(_) => Err(format!("{me} and {node} have different files (see hastmonctl status); {choose}")),
        };
    }
    if let Some((ours, theirs)) = own.database.as_ref().zip(other.database.as_ref()).filter(|(a, b)| a != b) {
        // This text is served over HTTP, so it has no names of databases.
        let sizes = own.size.zip(other.size).map(|(own, other)| [own, other].map(human_bytes));
        let sizes = sizes.map(|[own, other]| format!(", with {own} on {me} and {other} on {node}")).unwrap_or_default();
        return Err(format!("{me} and {node} hold different databases ({ours} and {theirs}){sizes}; {choose}"));
    }
    let Some((theirs, ours)) = other.position.filter(|_| other.state.is_promotable()).zip(own.position) else {
        return Err(format!("the copy on {node} cannot be compared yet ({})", other.state));
    };
    let origins = [own.ancestry.origin, other.ancestry.origin];
    let is_accounted_for = accepts_loss && origins.iter().all(|of| matches!(of, Origin::Cluster | Origin::Unknown));
    let shorter = if theirs > ours { own } else { other };
    // Without ancestry, offsets are comparable only within one generation, and only if it had one writer.
    let is_one_log = theirs.generation == ours.generation && shorter.ancestry.origin != Origin::OutsidePrimary;
    let has_more = match other.relation_to(own) {
        _ if !own.has_history() || !other.has_history() || is_disabled(Rule::Ancestry) => theirs > ours,
        _ if accepts_loss && own.outranks(other) => false,
        _ if accepts_loss && other.outranks(own) => true,
        Relation::Same | Relation::Behind => false,
        Relation::Ahead(_) => true,
        _ if is_accounted_for => theirs > ours,
        Relation::Unknown if is_one_log => theirs > ours,
        Relation::Diverged(fork) => {
            return Err(format!(
                "the data on {me} and on {node} has been changed separately{}; {choose}",
                fork.after()
            ));
        }
        Relation::Unknown | Relation::Unrelated => {
            return Err(format!("the data on {me} and on {node} has no known common history; {choose}"));
        }
    };
    if has_more { Err(format!("{node} has newer data")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use hastmon_replica::{Ancestry, Branch, CopyState, Position};

    use super::*;

    /// A copy whose generations 1, 2, ... began at these offsets.
    fn copy(begins: &[u64], offset: u64, origin: Origin) -> Report {
        let branches = begins.iter().zip(1..).map(|(&begin, generation)| Branch { generation, begin, id: None });
        let ancestry = Ancestry { branches: branches.collect(), origin, ..Ancestry::default() };
        let position = Some(Position { generation: begins.len() as u64, offset });
        Report { state: CopyState::Standby, position, ancestry, ..Report::default() }
    }

    fn winners(a: &Report, b: &Report, accepts_loss: bool) -> [bool; 2] {
        [(a, b), (b, a)].map(|(own, other)| check_contains(("a", own), ("b", other), accepts_loss, "db").is_ok())
    }

    #[test]
    fn copy_that_was_promoted_for_a_test_does_not_win_by_its_numbers() {
        let test = copy(&[0, 50], 900, Origin::OutsidePrimary);
        for accepts_loss in [false, true] {
            assert_eq!(winners(&copy(&[0], 70, Origin::Cluster), &test, accepts_loss), [false, false]);
        }
        assert_eq!(winners(&copy(&[0], 50, Origin::OutsidePrimary), &test, false), [false, true]);
    }

    #[test]
    fn different_databases_are_shown_with_their_sizes() {
        let [a, b] = [("1", 5 << 30), ("2", 40 << 20)].map(|(id, size)| Report {
            database: Some(id.into()),
            size: Some(size),
            ..Report::default()
        });
        let why = check_contains(("a", &a), ("b", &b), false, "db").unwrap_err();
        assert!(
            why.contains(&format!("with {} on a and {} on b", human_bytes(5 << 30), human_bytes(40 << 20))),
            "{why}"
        );
    }

    #[test]
    fn later_asynchronous_promotion_wins_only_under_its_set() {
        let (old, new) = (copy(&[0], 70, Origin::Cluster), copy(&[0, 50], 60, Origin::Cluster));
        assert_eq!([false, true].map(|accepts| winners(&old, &new, accepts)), [[false, false], [false, true]]);
    }

    #[test]
    fn intact_log_of_the_primary_wins_its_generation_unless_its_host_was_restored() {
        let (mut primary, mut replica) = (copy(&[0], 50, Origin::Cluster), copy(&[0], 900, Origin::Cluster));
        (primary.ancestry.was_interrupted, primary.ancestry.serial) = (true, Some(7));
        for (heard, expected) in [(None, [true, false]), (Some(7), [true, false]), (Some(8), [false, true])] {
            replica.ancestry.serial = heard;
            assert_eq!(winners(&primary, &replica, true), expected, "{heard:?}");
        }
        assert_eq!(winners(&primary, &copy(&[0, 40], 45, Origin::Cluster), true), [false, true]);
    }

    #[test]
    fn generations_decide_between_copies_without_a_log() {
        let disk = |ids: &[u64]| {
            let ancestry = Ancestry { generations: ids.into(), ..Ancestry::default() };
            Report { state: CopyState::Standby, position: Some(Position::default()), ancestry, ..Report::default() }
        };
        for (other, expected) in
            [([7, 5], [true; 2]), ([5, 0], [true, false]), ([9, 5], [false; 2]), ([9, 0], [false; 2])]
        {
            assert_eq!(winners(&disk(&[7, 5]), &disk(&other), false), expected, "{other:?}");
        }
    }

    #[test]
    fn offsets_decide_without_ancestry_unless_the_shorter_copy_took_writes() {
        let long = copy(&[], 90, Origin::OutsidePrimary);
        assert_eq!(winners(&long, &copy(&[], 10, Origin::Unknown), false), [true, false]);
        assert_eq!(winners(&long, &copy(&[], 10, Origin::OutsidePrimary), false), [false, false]);
        assert_eq!(winners(&long, &copy(&[], 0, Origin::OutsidePrimary), false), [true, false]);
    }
}
