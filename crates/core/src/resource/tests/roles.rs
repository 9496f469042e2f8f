//! Tests of a resource's role, and of the workers that a role change starts and stops.

use super::*;
use crate::hooks::Hook;

#[test]
fn a_worker_runs_in_every_role_but_init_from_the_moment_the_role_is_set() {
    for role in [Role::Primary, Role::Secondary, Role::Witness] {
        let mut bench = DaemonBench::new("");
        bench.set_role(role);
        let [(_, setup)] = &bench.started()[..] else { panic!("{:?}", bench.actions) };
        assert_eq!((setup.role, setup.changed_from()), (role, Some(Role::Init)));
    }
    assert_eq!(DaemonBench::new("").started().len(), 0);
}

#[test]
fn role_on_start_is_applied() {
    let bench = DaemonBench::new("role_on_start watchdog");
    assert_eq!(bench.started()[0].1.role, Role::Witness);
    assert!(matches!(bench.events()[0], Event::RoleChanged { reason: RoleReason::Start, .. }));
}

#[test]
fn the_worker_of_the_old_role_ends_before_the_new_one_starts() {
    for (old, new) in Role::ALL.into_iter().flat_map(|old| Role::ALL.map(|new| (old, new))) {
        if old == new || old == Role::Init {
            continue;
        }
        let mut bench = DaemonBench::new("").hanging(Hook::Status).in_role(old);
        bench.set_role(new);
        assert_eq!((bench.role(), bench.started().len()), (new, 0), "{old} {new}");
        // After a secondary, only a primary would detect a resource that it failed to stop.
        let leaves = old == Role::Secondary && new != Role::Primary;
        bench.release_hooks();
        assert_eq!(bench.calls(Hook::Stop), usize::from(leaves || old == Role::Primary), "{old} {new}");
        bench.worker_ends();
        let [(_, setup)] = &bench.started()[..] else { panic!("{old} {new}: {:?}", bench.actions) };
        assert_eq!((setup.role, setup.changed_from()), (new, Some(old)));
    }
}

#[test]
fn setting_the_current_role_has_no_effect() {
    for role in Role::ALL {
        let mut bench = daemon(role);
        bench.set_role(role);
        let actions = bench.take();
        let is_logged = |action: &Action| matches!(action, Action::Event(_, Event::Commanded { .. }));
        assert!(matches!(&actions[..], [asked, Action::Reply { .. }] if is_logged(asked)), "{role}");
    }
}

#[test]
fn the_last_of_several_quick_changes_counts() {
    let mut bench = daemon(Role::Primary);
    for role in [Role::Secondary, Role::Init, Role::Witness, Role::Secondary] {
        bench.set_role(role);
    }
    assert_eq!((bench.calls(Hook::Stop), bench.started().len()), (1, 0));
    bench.worker_ends();
    let started = bench.started();
    assert_eq!(started.len(), 1);
    assert_eq!((started[0].1.role, started[0].1.changed_from()), (Role::Secondary, Some(Role::Primary)));
}

#[test]
fn role_change_that_is_undone_is_not_announced_to_the_script() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Secondary);
    bench.set_role(Role::Primary);
    bench.worker_ends();
    assert_eq!((bench.started()[0].1.role, bench.started()[0].1.changed_from()), (Role::Primary, None));
}

#[test]
fn no_worker_runs_after_the_role_init_is_announced() {
    let mut bench = daemon(Role::Primary);
    bench.set_role(Role::Init);
    bench.worker_ends();
    assert_eq!(bench.started()[0].1.role, Role::Init);
    bench.worker_ends();
    assert_eq!(bench.daemon.resources()[0].worker(), None);
    assert_eq!(bench.daemon.next_deadline(), None);
}

#[test]
fn worker_that_does_not_exit_is_killed_after_the_maximum_exit_time() {
    let mut bench = DaemonBench::new("").late().in_role(Role::Primary);
    bench.set_role(Role::Init);
    let id = bench.worker();
    // Three times the longest retry of stop (60 s and 5 s of overtime) and status (5 s), with 4 s of grace each and a
    // pause of 1 s. Then two hooks of 20 s with 4 s.
    let budget = s(3 * (65 + 5 + 8 + 1) + 2 * 24);
    bench.wait(budget - ms(1));
    let killed =
        |bench: &DaemonBench| bench.actions.iter().any(|action| matches!(action, Action::KillWorker(of) if *of == id));
    assert!(!killed(&bench));
    bench.wait(ms(1));
    assert!(killed(&bench));
    assert!(bench.events().contains(&Event::WorkerKilled(WorkerFault::DoesNotEnd)));
    bench.take();
    bench.wait(s(600));
    assert!(bench.take().is_empty(), "once");
}
