//! Tests in which the primary restarts its resource and needs a new lease, while the standby refuses to vote.

use alloc::vec;

use crate::event::Event;
use crate::hooks::Hook;
use crate::lease::record::{RecordLoadError, VoteRecord};
use crate::testing::net::{A, B, C, Net, file};
use crate::testing::{ms, s};
use crate::types::Role;
use crate::wire::request::Request;

/// Restarts the standby's daemon, which finds no usable vote record and therefore waits before it votes.
fn with_waiting_standby(found: Result<Option<VoteRecord>, RecordLoadError>) -> Net {
    let mut net = Net::steady(&["r"]);
    net.kill(B);
    net.nodes[B].found_record = Some(found);
    net.start(B, &file(&["r"]));
    net.wait(ms(1_500));
    net
}

fn change_script(net: &mut Net) {
    net.reload(A, &file(&["r exec /new"]));
}

fn has_logged(net: &Net, is: impl Fn(&Event) -> bool) -> bool {
    net.events(A).into_iter().any(is)
}

#[test]
fn resource_stays_if_the_first_voter_to_connect_refuses() {
    for found in [Ok(None), Err(RecordLoadError::Damaged("it is damaged".into()))] {
        // The new worker's first `status` ends before the refusal, after it, or after the witness has connected.
        for (status_ms, witness_ms) in [(0, 50), (20, 50), (150, 50), (0, 900), (20, 900)] {
            let mut net = with_waiting_standby(found.clone());
            net.nodes[A].host.slow = Some((Hook::Status, ms(status_ms)));
            (net.nodes[B].reply_delay, net.nodes[C].reply_delay) = (ms(5), ms(witness_ms));
            change_script(&mut net);
            net.until(s(1), |net| has_logged(net, |event| matches!(event, Event::VotesRefused { .. })));
            // Only the witness's handshake is late.
            net.nodes[C].reply_delay = ms(0);
            net.wait(s(10));
            let case = (&found, status_ms, witness_ms, net.events(A));
            // Once the votes are free, chance decides which node gets them.
            assert!(!has_logged(&net, |event| matches!(event, Event::VoteFreed { .. })), "{case:?}");
            assert_eq!([A, B].map(|at| net.calls(at, Hook::Start)), [1, 0], "{case:?}");
            assert!(net.runs(A, "r"), "{case:?}");
        }
    }
}

#[test]
fn votes_are_released_after_one_heartbeat_if_no_other_voter_connects() {
    let mut net = with_waiting_standby(Ok(None));
    net.kill(C);
    change_script(&mut net);
    assert_eq!(net.until(s(2), |net| has_logged(net, |event| matches!(event, Event::LeaseReleased { .. }))), s(1));
    net.until(s(5), |net| net.runs(A, "r") || net.runs(B, "r"));
}

#[test]
fn forced_start_is_not_ended_by_the_withheld_release() {
    let mut net = with_waiting_standby(Ok(None));
    net.kill(C);
    change_script(&mut net);
    net.wait(ms(100));
    net.control(A, &Request::SetRole { role: Role::Primary, resources: vec!["r".into()], force: true });
    net.until(ms(500), |net| net.runs(A, "r"));
    net.wait(s(10));
    assert_eq!([Hook::Start, Hook::Stop].map(|hook| net.calls(A, hook)), [1, 1], "{:?}", net.events(A));
}
