//! Describes a dispute: a copy is kept because it may have acknowledged writes that the primary lacks.

use alloc::format;
use alloc::string::String;

use hastmon_replica::{Diagnosis, Relation, Remedy, public};

use crate::pause::TimeOfDay;
use crate::replication::ReplicaStatus;

/// Says what clients wrote on each side and when, and names the command for each choice. The first loses less. If
/// neither does, or an operator has chosen already, the first keeps the primary.
pub(super) fn describe(
    resource: &str,
    (node, status): (&str, &ReplicaStatus),
    (primary, of_primary): (&str, &ReplicaStatus),
) -> Option<Diagnosis> {
    if status.is_chosen {
        return Some(format!("an operator has chosen it, and it waits until {primary} has stopped").into());
    }
    if status.wants_rebuild {
        return Some(format!("an operator has chosen the data of {primary}, which replaces it").into());
    }
    let (own, theirs) = (status.report.as_ref()?, of_primary.report.as_ref()?);
    if own.client_writes.is_some() && theirs.client_writes.is_none() && !own.contains(theirs) {
        return Some(
            format!("it has diverged from the primary {primary}, whose writes are still being counted").into(),
        );
    }
    let [own_files, their_files] = [status, of_primary].map(|status| status.of_files()?.report.as_ref());
    let files = own_files.zip(their_files).map(|(own, theirs)| own.relation_to(theirs));
    let has_own_files = files.and_then(Relation::fork).is_some();
    let has_writes = has_own_files || own.client_writes.is_some_and(|writes| writes.count > 0);
    let their_writes = theirs.client_writes.filter(|writes| own.fork_from(theirs) == Some(writes.after));
    let writes = match [own.client_writes, their_writes].map(|writes| writes?.describe(TimeOfDay)) {
        [None, None] if has_own_files && own.files.is_some() => String::new(),
        [None, None] if has_own_files && theirs.contains(own) => format!(" {primary} has all of its database."),
        [None, None] => " It is unknown what clients wrote on each side since they diverged.".into(),
        sides => {
            let [own, theirs] = sides.map(|side| side.unwrap_or_else(|| "an unknown amount".into()));
            format!(" Since they diverged, clients wrote {own} on {node}, and {theirs} on {primary}.")
        }
    };
    let files = match files {
        Some(Relation::Diverged(_)) => format!(" Files have changed on both {node} and {primary}."),
        Some(Relation::Ahead(_)) => format!(" Files have changed on {node}."),
        Some(Relation::Behind) => format!(" Files have changed on {primary}."),
        _ => String::new(),
    };
    let choice = |kept: &str, lost: &str, command: &str| {
        let purpose = public!("To keep the data of {kept} and lose the writes of {lost}");
        Remedy::on(purpose, node, format!("hastmonctl {command} {resource}"))
    };
    let (rebuild, takeover) = (choice(primary, node, "replica rebuild"), choice(node, primary, "takeover"));
    let remedies = if status.has_more_than(of_primary) { [takeover, rebuild] } else { [rebuild, takeover] };
    let has = if has_writes { "has" } else { "may have" };
    let text = format!("it {has} acknowledged writes that the primary {primary} lacks.{writes}{files}");
    Some(Diagnosis::new(text.trim_end_matches('.'), remedies))
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use hastmon_replica::{Ancestry, Branch, ClientWrites, CopyId, FilesReport, Position, Report};

    use super::*;
    use crate::lease::in_sync::{InSyncSet, OwnFloor};

    /// A copy that has left the first branch at offset 10, if its generation is a later one.
    fn copy(generation: u64, offset: u64, client_writes: Option<ClientWrites>) -> ReplicaStatus {
        let branch = |generation| Branch { generation, begin: (generation - 1) * 10, id: None };
        let ancestry = Ancestry { branches: (1..=generation).map(branch).collect(), ..Ancestry::default() };
        let position = Some(Position { generation, offset });
        let report = Some(Report { position, ancestry, client_writes, ..Report::default() });
        ReplicaStatus { report, ..ReplicaStatus::default() }
    }

    fn files(generation: u64, offset: u64) -> ReplicaStatus {
        let mut status = copy(generation, offset, None);
        status.report.as_mut().unwrap().files = Some(FilesReport::default());
        status
    }

    fn sides(own: &ReplicaStatus, primary: &ReplicaStatus) -> String {
        let text = describe("db", ("b", own), ("a", primary)).unwrap().to_string();
        text.split_once(" To keep").unwrap().0.replace("acknowledged writes that the primary a lacks", "...")
    }

    #[test]
    fn each_side_shows_its_own_count_or_that_it_has_none() {
        let none = ClientWrites { after: 10, is_complete: true, ..ClientWrites::default() };
        let some = ClientWrites { count: 2, times: Some((60, 61)), ..none };
        assert_eq!(
            sides(&copy(1, 20, Some(some)), &copy(2, 90, Some(none))),
            "it has .... Since they diverged, clients wrote 2 transactions (from 1970-01-01 00:01:00 UTC to 1970-01-01 \
             00:01:01 UTC) on b, and nothing on a."
        );
        assert_eq!(
            sides(&copy(1, 20, None), &copy(2, 90, Some(none))),
            "it may have .... Since they diverged, clients wrote an unknown amount on b, and nothing on a."
        );
        assert_eq!(
            sides(&copy(1, 20, None), &copy(2, 90, Some(ClientWrites { after: 50, ..none }))),
            "it may have .... It is unknown what clients wrote on each side since they diverged."
        );
    }

    #[test]
    fn first_command_loses_less_or_keeps_the_primary() {
        let wrote = |count| Some(ClientWrites { after: 10, count, is_complete: true, ..ClientWrites::default() });
        let first = |own: &ReplicaStatus, theirs| {
            let text = describe("db", ("b", own), ("a", &copy(2, 90, theirs))).unwrap().to_string();
            text.split("hastmonctl ").nth(1).map(|rest| String::from(rest.split_once(" db").unwrap().0))
        };
        let mut own = copy(1, 20, wrote(5));
        let unknown = wrote(0).map(|writes| ClientWrites { is_complete: false, ..writes });
        for (theirs, expected) in [
            (wrote(4), Some("takeover")),
            (wrote(5), Some("replica rebuild")),
            (unknown, Some("replica rebuild")),
            (None, None),
        ] {
            assert_eq!(first(&own, theirs).as_deref(), expected, "{theirs:?}");
        }
        let own_floor = Some(OwnFloor { copy: CopyId(1), epoch: OwnFloor::OVERRULED, until: Position::END });
        own.set = Some(InSyncSet { own_floor, ..InSyncSet::default() });
        assert_eq!(first(&own, wrote(0)).unwrap(), "replica rebuild");
    }

    #[test]
    fn changed_files_are_named_with_or_without_a_database() {
        assert_eq!(sides(&files(1, 20), &files(2, 11)), "it has .... Files have changed on both b and a.");
        let own = ReplicaStatus { files: Some(files(1, 20).into()), ..copy(1, 10, None) };
        let primary = ReplicaStatus { files: Some(files(2, 10).into()), ..copy(2, 90, None) };
        assert_eq!(sides(&own, &primary), "it has .... a has all of its database. Files have changed on b.");
    }
}
