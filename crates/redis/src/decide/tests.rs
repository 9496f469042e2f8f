use hastmon_replica::{Ancestry, Branch, Coverage, Member, Origin, Position};

use super::*;

pub(crate) const RUNNING: CopyId = CopyId(1);
const IDLE: CopyId = CopyId(2);
const FIRST: Branch = Branch { generation: 1, begin: 0, id: Some(1) };

pub(crate) fn following(rebuild: Rebuild) -> Goal {
    let (member, hosts) = (Member { node: "a".into(), copy: CopyId(9) }, vec!["a".into(), "a2".into()]);
    let primary = Upstream { member, epoch: 2, hosts, port: Some(6379), database: None, generation: 2 };
    Goal::Follow { primary, rebuild }
}

/// A primary that was promoted at offset 100.
pub(crate) fn evidence() -> Evidence {
    let branches = vec![FIRST, Branch { generation: 2, begin: 100, id: Some(2) }];
    let primary = Ancestry { branches, origin: Origin::Cluster, ..Ancestry::default() };
    Evidence { coverage: Some(Coverage::default()), primary, ..Evidence::default() }
}

/// A standby with the data of the primary before that one.
pub(crate) fn report(offset: u64, origin: Origin) -> Report {
    Report {
        state: CopyState::Standby,
        copy: Some(RUNNING),
        position: Some(Position { generation: 1, offset }),
        ancestry: Ancestry { branches: vec![FIRST], origin, ..Ancestry::default() },
        ..Report::default()
    }
}

pub(crate) const fn facts<'a>(server: Server<'a>, last: &'a Report) -> Facts<'a> {
    Facts {
        resource: "cache",
        node: "b",
        server,
        last,
        idle_copy: IDLE,
        was_alone: false,
        was_refused: false,
        terminated_for: None,
        launch_error: None,
    }
}

fn follow_with(answer: Answer<'_>, offset: u64) -> Decision {
    let answer = Answer { keys: 1, has_room: answer.save != Save::Failed, ..answer };
    let last = report(offset, Origin::Cluster);
    decide(&following(Rebuild::IfNeeded), &facts(Server::Answering(answer), &last), &evidence())
}

#[test]
fn diverged_server_is_detached_saved_and_set_aside_before_it_is_attached() {
    let step = |upstream, save, is_set_aside| {
        follow_with(Answer { upstream, save, is_set_aside, has_backlog: true, ..Answer::default() }, 150).step
    };
    assert_eq!(step(Some(("a", 6379)), Save::Done, false), Some(Step::Detach));
    assert_eq!(step(None, Save::Due, false), Some(Step::Save));
    assert_eq!(step(None, Save::Running, false), None);
    assert_eq!(step(None, Save::Done, false), Some(Step::SetAside(Ground::AcceptedLoss)));
    assert!(matches!(step(None, Save::Done, true), Some(Step::Attach { .. })));
}

#[test]
fn failover_does_not_wait_for_the_save_of_redundant_data() {
    let step = follow_with(Answer { has_backlog: true, ..Answer::default() }, 50).step;
    assert!(matches!(step, Some(Step::Attach { .. })));
}

#[test]
fn refusal_after_a_failed_save_quotes_the_server() {
    let report = follow_with(Answer { save: Save::Failed, save_error: Some("ERR x"), ..Answer::default() }, 150).report;
    assert!(report.refused == Some(Refusal::NoRoom) && report.detail.unwrap().to_string().contains("ERR x"));
}

#[test]
fn primary_gets_more_time_after_each_round_of_its_addresses() {
    let waits = [0, 1, 2, 4, 99].map(|retries| {
        let upstream = Some(("a", 6379));
        let answer = |unlinked_for| Answer { upstream, retries, unlinked_for, is_set_aside: true, ..Answer::default() };
        (0..999).find(|seconds| follow_with(answer(Duration::from_secs(*seconds)), 50).step.is_some()).unwrap()
    });
    assert_eq!(waits, [10, 10, 20, 40, 160]);
}

#[test]
fn hung_primary_is_killed_only_with_a_replica_that_was_streaming() {
    let (goal, last) = (Goal::Lead { epoch: 1, wait_for: None }, report(50, Origin::Cluster));
    for (has_spare, was_alone, is_locked_out, is_killed) in [
        (true, false, false, true),
        (false, false, false, false),
        (true, true, false, false),
        (true, false, true, false),
    ] {
        let silence = Silence { is_promoted: true, is_locked_out, lasted: HUNG_AFTER, ..Silence::default() };
        let facts = Facts { was_alone, ..facts(Server::Silent(silence), &last) };
        let step = decide(&goal, &facts, &Evidence { has_spare, ..evidence() }).step;
        assert_eq!(matches!(step, Some(Step::Kill(_))), is_killed);
    }
}

#[test]
fn working_server_fails_only_after_busy_timeout() {
    let (last, busy_timeout) = (report(50, Origin::Cluster), Duration::from_secs(60));
    for (goal, is_promoted) in [(Goal::Lead { epoch: 1, wait_for: None }, true), (following(Rebuild::IfNeeded), false)]
    {
        for (is_working, seconds, has_failed) in
            [(true, 5, false), (true, 59, false), (true, 60, true), (false, 4, false), (false, 5, true)]
        {
            let lasted = Duration::from_secs(seconds);
            let silence = Silence { is_promoted, is_working, busy_timeout, lasted, ..Silence::default() };
            let decision =
                decide(&goal, &facts(Server::Silent(silence), &last), &Evidence { has_spare: true, ..evidence() });
            assert_eq!(decision.report.state == CopyState::Failed, has_failed, "{silence:?}");
            assert_eq!(matches!(decision.step, Some(Step::Kill(_))), has_failed && is_promoted, "{silence:?}");
        }
    }
}

#[test]
fn rebuild_needs_no_answer_but_applies_only_to_the_ordered_copy() {
    let hung = Server::Silent(Silence { lasted: HUNG_AFTER, ..Silence::default() });
    let loading = Server::Answering(Answer { is_loading: true, ..Answer::default() });
    let (known, unknown) = (report(50, Origin::Cluster), Report::default());
    for (server, last, copy, is_discarded) in [
        (hung, &known, RUNNING, true),
        (hung, &unknown, IDLE, true),
        (loading, &known, RUNNING, true),
        (hung, &known, IDLE, false),
        (Server::Silent(Silence::default()), &known, RUNNING, false),
    ] {
        let step = decide(&following(Rebuild::Replace(copy)), &facts(server, last), &evidence()).step;
        assert_eq!(matches!(step, Some(Step::Discard(_))), is_discarded, "{server:?}");
    }
}

#[test]
fn long_error_is_cut_without_the_commands() {
    let down = Down { diagnosis: StartFailure::Unloadable, damage: Damage::Lossy, ..Down::default() };
    let (error, last) = ("Bad file format ".repeat(40), Report::default());
    for goal in [Goal::Standby, following(Rebuild::IfNeeded)] {
        let facts = Facts { launch_error: Some(&error), ..facts(Server::Down(down), &last) };
        let report = decide(&goal, &facts, &evidence()).report;
        let detail = report.detail.unwrap().cleaned(&|text| text.chars().take(300).collect()).to_string();
        assert!(detail.contains("Bad file format") && detail.ends_with(" cache"), "{detail}");
        assert_eq!(report.copy, Some(IDLE));
    }
}
