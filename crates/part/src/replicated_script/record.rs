//! Records whether a script's copy belongs to the cluster, and gives the gate its facts.

use std::io::ErrorKind;
use std::path::Path;

use hastmon_replica::{
    Act, Approval, CopyId, CopyState, Evidence, Facts, Goal, Origin, Position, Rebuild, Refusal, Relation, Report,
    authorize,
};
use hastmon_sys::files::{self, Replace, replace_file};
use serde::{Deserialize, Serialize};

use super::position::Answer;

const FILE: &str = "script-copy";

/// How the recorded copy relates to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Standing {
    /// It has never been the primary or followed it.
    #[default]
    Outside,
    /// The copy has been the primary or followed it, at an unknown position.
    Inherited,
    /// It has been the primary or followed it, and has reached this position.
    Joined(Position),
    /// It is the incomplete result of an approved rebuild.
    Rebuilding,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    copy: Option<CopyId>,
    standing: Standing,
    /// The script was allowed to rebuild, so the next copy ID comes from that.
    may_rebuild: bool,
}

impl Record {
    /// The record of a copy that belongs to the cluster, and whose ID and position are unknown.
    pub(super) fn inherited() -> Self {
        Self { standing: Standing::Inherited, ..Self::default() }
    }

    /// `None` if there is no file. An unreadable one proves nothing, so the copy then counts as outside data.
    pub(super) fn read(directory: &Path) -> Option<Self> {
        match files::read(&directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => Some(serde_json::from_slice(&read.unwrap_or_default()).unwrap_or_default()),
        }
    }

    pub(super) fn write(&self, directory: &Path) -> Result<(), String> {
        replace_file(&directory.join(FILE), serde_json::to_vec(self).unwrap_or_default(), Replace::DURABLE)
            .map_err(|error| format!("cannot write to {}: {error}", directory.display()))
    }

    pub(super) const fn allow_rebuild(&mut self) {
        self.may_rebuild = true;
    }

    /// Updates the record, and returns whether a rebuild has begun. `has_followed` says that the `follow` for this goal
    /// has ended. Before that, the copy may be streaming from a server outside the cluster.
    pub(super) fn observe(&mut self, goal: &Goal, report: &Report, has_followed: bool) -> bool {
        let is_new = report.copy.is_some() && report.copy != self.copy;
        let is_rebuilt = is_new && self.may_rebuild;
        if is_new {
            let standing = match self.standing {
                _ if is_rebuilt => Standing::Rebuilding,
                Standing::Inherited if self.copy.is_none() => Standing::Inherited,
                // A store in memory gets a new ID at each restart, while hastmon runs it.
                standing if has_followed => standing,
                _ => Standing::Outside,
            };
            *self = Self { copy: report.copy, standing, may_rebuild: false };
        }
        self.may_rebuild &= report.copy.is_none() || matches!(goal, Goal::Follow { .. });
        let has_joined = match goal {
            Goal::Lead { .. } => report.state == CopyState::Writable,
            Goal::Follow { .. } => report.state == CopyState::Streaming && has_followed,
            _ => false,
        };
        if let Some(position) = report.position.filter(|_| has_joined) {
            // The offset changes too often to be written. A new primary's is needed, because it may diverge.
            let is_known = matches!(self.standing, Standing::Joined(at) if at.generation == position.generation);
            if !is_known || matches!(goal, Goal::Lead { wait_for: None, .. }) {
                self.standing = Standing::Joined(position);
            }
            self.may_rebuild = false;
        }
        is_rebuilt
    }

    /// The origin that the script reports, or else the recorded one.
    pub(super) const fn origin(&self, report: &Report) -> Origin {
        match (report.ancestry.origin, self.standing) {
            (Origin::Unknown, Standing::Inherited | Standing::Joined(_)) => Origin::Cluster,
            (origin, _) => origin,
        }
    }

    /// Asks the gate whether the event for this goal may destroy data. `None` if it never does.
    pub(super) fn judge(&self, goal: &Goal, answer: &Answer, evidence: &Evidence) -> Option<Result<Approval, Refusal>> {
        let (report, origin) = (&answer.report, self.origin(&answer.report));
        let Goal::Follow { primary, rebuild } = goal else {
            let facts = Facts { is_empty: !answer.is_unsaved, origin, ..Facts::default() };
            return (*goal == Goal::Stop).then(|| authorize(Act::EndServer, &facts, evidence));
        };
        let is_unrelated = report.database.as_ref().zip(primary.database.as_ref()).is_some_and(|(a, b)| a != b);
        let relation = match report.position {
            _ if is_unrelated => Relation::Unrelated,
            Some(end) => report.ancestry.compare(end.offset, &evidence.primary, u64::MAX),
            None => Relation::Unknown,
        };
        // A copy that is down need not print its position.
        let recorded = if let Standing::Joined(at) = self.standing { at } else { Position::default() };
        let is_remains = self.standing == Standing::Rebuilding && origin != Origin::OutsidePrimary;
        let is_blank = report.position == Some(Position::default());
        let facts = Facts {
            is_empty: report.state == CopyState::Empty || (!is_unrelated && (is_remains || is_blank)),
            relation,
            origin,
            position: Some(report.position.unwrap_or(recorded)),
            has_left_set: *rebuild != Rebuild::Forbidden,
            has_room: !answer.lacks_room,
            is_ordered: report.copy.map(Rebuild::Replace) == Some(*rebuild),
        };
        Some(authorize(Act::Clone, &facts, evidence))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hastmon_replica::{Coverage, Ground, Member, Upstream};

    use super::super::position::parse_answer;
    use super::*;

    fn follow(rebuild: Rebuild) -> Goal {
        let (member, database) = (Member { node: "a".into(), copy: CopyId(9) }, Some("x".into()));
        Goal::Follow {
            primary: Upstream { member, epoch: 1, hosts: Vec::new(), port: None, database, generation: 1 },
            rebuild,
        }
    }

    fn judge(mut record: Record, goal: &Goal, lines: &str) -> Result<Ground, Refusal> {
        let answer = parse_answer(&format!("state=diverged\ncopy=1\noffset=50\n{lines}")).unwrap();
        let primary = parse_answer("state=down\nbranch=0 0 a\nbranch=1 40 b").unwrap().report.ancestry;
        record.observe(goal, &answer.report, false);
        let evidence = Evidence { coverage: Some(Coverage::default()), primary, ..Evidence::default() };
        record.judge(goal, &answer, &evidence).unwrap().map(|approval| approval.ground)
    }

    #[test]
    fn only_data_of_the_cluster_is_rebuilt_without_an_operator() {
        let (new, goal, own) = (Record::default(), follow(Rebuild::IfNeeded), Err(Refusal::OwnWrites(None)));
        let [elsewhere, joined] = [false, true].map(|has_followed| {
            let mut record = new;
            record.observe(&goal, &parse_answer("state=streaming\ncopy=1\noffset=5").unwrap().report, has_followed);
            record
        });
        for (record, lines, expected) in [
            (new, "", own),
            (elsewhere, "", own),
            (new, "offset=0", Ok(Ground::Empty)),
            (new, "branch=0 0 a\noffset=40", Ok(Ground::Redundant)),
            (joined, "", Ok(Ground::AcceptedLoss)),
            (Record::inherited(), "", Ok(Ground::AcceptedLoss)),
            (joined, "copy=2", own),
            (Record { may_rebuild: true, ..joined }, "copy=2", Ok(Ground::Empty)),
            (joined, "origin=outside-primary", own),
            (joined, "database=y", Err(Refusal::Unrelated)),
            (joined, "room=no", Err(Refusal::NoRoom)),
        ] {
            assert_eq!(judge(record, &goal, lines), expected, "{record:?} {lines}");
        }
        assert_eq!(judge(joined, &follow(Rebuild::Forbidden), ""), Err(Refusal::Member));
        assert_eq!(judge(new, &follow(Rebuild::Replace(CopyId(1))), ""), Ok(Ground::Ordered));
        assert_eq!(judge(joined, &Goal::Stop, ""), Ok(Ground::Empty));
        assert_eq!(judge(joined, &Goal::Stop, "unsaved=yes"), Err(Refusal::OnlyCopy(Act::EndServer)));
    }

    #[test]
    fn file_of_03cf0667_keeps_its_meaning() {
        let dir = tempfile::tempdir().unwrap();
        for (json, standing) in [
            (r#""Outside""#, Standing::Outside),
            (r#""Inherited""#, Standing::Inherited),
            (r#"{"Joined":{"generation":2,"offset":500}}"#, Standing::Joined(Position { generation: 2, offset: 500 })),
            (r#""Rebuilding""#, Standing::Rebuilding),
        ] {
            let text = format!(r#"{{"copy":7,"standing":{json},"may_rebuild":true}}"#);
            fs::write(dir.path().join("script-copy"), text).unwrap();
            assert_eq!(Record::read(dir.path()), Some(Record { copy: Some(CopyId(7)), standing, may_rebuild: true }));
        }
    }
}
