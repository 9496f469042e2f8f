//! Keeps a node from starting another version of a container image by itself. An older version may damage data that a
//! newer one has migrated, and a newer one may migrate it for good. Only an operator decides on that.
//!
//! A version counts from the beginning of its start, because one that fails may have migrated the data first.

use alloc::format;
use alloc::string::String;

use hastmon_replica::Veto;

use crate::config::part_output::MISSING_IMAGE;
use crate::images::{self, ImageFacts, LastStart};
use crate::io::action::Action;
use crate::resource::{Context, Supervisor};
use crate::restriction::Maintenance;
use crate::role::RoleMachine;
use crate::time::Instant;
use crate::types::{Role, State};

/// The images that have last worked on the data, and whether this node may start others.
#[derive(Debug, Default)]
pub(in crate::resource) struct LastImages {
    pub(in crate::resource) start: LastStart,
    /// This daemon has learned the versions of this node.
    are_own_known: bool,
    /// This standby has not rehearsed a start with its present files and images.
    pub(in crate::resource) awaits_rehearsal: bool,
    /// This node has begun a start since it became primary, so its versions are those that count.
    has_begun: bool,
    /// An operator has stopped the resource after it last ran here. The next `start` is an order for this node's
    /// versions, as `restart` is.
    was_stopped: bool,
    /// A switchover has named this node, which may start its own versions until this time.
    pub(super) waived_until: Instant,
}

const fn has_begun(role: Role, state: State) -> bool {
    matches!((role, state), (Role::Primary, State::Starting | State::Run))
}

impl Supervisor {
    /// Records the container images of this node.
    pub(crate) fn set_images(&mut self, cx: &mut Context<'_>, found: &[String], awaits_rehearsal: bool) {
        let found = images::clean(found.iter().map(String::as_str));
        let last = &mut self.carryover.last_images;
        (last.are_own_known, last.awaits_rehearsal) = (true, awaits_rehearsal);
        // The primary may have sent the images of an upgrade before this node has learned of it.
        let may_be_ahead = found != self.inbound.images && last.start.is_known() && self.role != Role::Primary;
        self.inbound.images = found;
        self.note_images(cx);
        if may_be_ahead {
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
    }

    /// The state for the helper that keeps the images.
    pub fn image_facts(&self) -> ImageFacts<'_> {
        let gets_images = |node: &&String| {
            self.settings.shares_data_with(node) && self.quorum().is_some_and(|quorum| quorum.reply_of(node).is_some())
        };
        let has_started =
            |machine: &RoleMachine| machine.state() == State::Run && !machine.failure_record().has_starting_stack();
        let is_detached = matches!(self.restrictions().maintenance(), Some((Maintenance::Detach, _)));
        ImageFacts {
            last: &self.carryover.last_images.start,
            peers: self.settings.nodes.iter().filter(gets_images).cloned().collect(),
            is_up: self.role == Role::Primary && self.current.machine().is_some_and(has_started),
            is_left_alone: self.is_paused() || is_detached || self.role == Role::Init,
        }
    }

    /// Adopts a later start from the peers, and records a start on this node.
    pub(in crate::resource) fn note_images(&mut self, cx: &mut Context<'_>) {
        let replies = || self.current.quorum().into_iter().flat_map(|quorum| quorum.replies());
        let known = &self.carryover.last_images.start;
        let mut start = replies().map(|(_, reply)| &reply.readiness.last_start).fold(known, Ord::max).clone();
        let holds = self.role == Role::Primary && self.holds_lease(cx.now);
        let begins =
            holds && self.current.acts_as_primary && self.state().is_some_and(|state| has_begun(self.role, state));
        let is_stopped = self.restrictions().stop().is_some();
        let last = &mut self.carryover.last_images;
        last.has_begun = begins || (last.has_begun && self.role == Role::Primary);
        if last.has_begun && holds {
            start.advance(self.inbound.me(), &self.inbound.images);
            (last.waived_until, last.was_stopped) = (Instant::default(), false);
        }
        last.was_stopped = (last.was_stopped || is_stopped) && start.node == self.inbound.me();
        if start != last.start {
            last.start = start;
            self.record_images(cx);
        }
    }

    /// Writes the last start to the disk.
    pub(crate) fn record_images(&self, cx: &mut Context<'_>) {
        let start = &self.carryover.last_images.start;
        if start.is_known() {
            cx.out.push(Action::RecordImages { resource: self.settings.name.clone(), start: start.clone() });
        }
    }

    /// Asks a primary that is starting for its images at once, because it may be lost in the middle of a migration.
    pub(in crate::resource) fn poll_for_images(&mut self, cx: &mut Context<'_>, state: State) {
        if state == State::Starting && self.role != Role::Primary && self.carryover.last_images.start.is_known() {
            self.update_active_role(cx, RoleMachine::poll_peers);
        }
    }

    /// Whether an operator has named this node, or the resource has run here since the last move.
    pub(super) fn is_ordered(&self, now: Instant) -> bool {
        let last = &self.carryover.last_images;
        now < last.waived_until || last.has_begun || self.carryover.was_found_running(now)
    }

    /// The veto against starting other images than those of the last start.
    pub(super) fn other_image(&self) -> Option<Veto> {
        let last = &self.carryover.last_images;
        if !last.start.is_known() || last.was_stopped {
            return None;
        }
        if !last.are_own_known && self.program().may_have_containers() {
            let fault = self.parts_fault().map(|why| format!(": {}", why.public_form())).unwrap_or_default();
            return Some(Veto::other_image(format!("its versions are not known yet{fault}")));
        }
        let LastStart { node, images, .. } = &last.start;
        let mut services =
            self.inbound.images.iter().filter(|own| !images.contains(own)).filter_map(|it| service_of(it));
        let service = services.find(|service| images.iter().any(|image| service_of(image) == Some(*service)))?;
        let is_missing = self.inbound.images.contains(&format!("{service}={MISSING_IMAGE}"));
        let whose = if is_missing { "another version of" } else { "its version of" };
        Some(Veto::other_image(format!(
            "{whose} {service} could damage the data. It needs the one that {node} has last started"
        )))
    }
}

fn service_of(image: &str) -> Option<&str> {
    Some(image.rsplit_once('=')?.0)
}

#[cfg(test)]
mod tests {
    use crate::hooks::Hook;
    use crate::node::Input;
    use crate::restriction::Scope;
    use crate::testing::net::{A, B, C, Net};
    use crate::testing::{RESOURCE, ms, s};
    use crate::types::Role;
    use crate::wire::operation::Operation;
    use crate::wire::request::Request;

    const FILE: &str = "heartbeat_interval 1 timeout 2 secret \"a secret that nobody guesses\"
        node a 10.0.0.1
        node b 10.0.0.2
        witness c 10.0.0.3
        resource r { compose /srv/shop }";

    fn load(net: &mut Net, at: usize, image: &str) {
        net.give(
            at,
            Input::ImagesChecked { resource: RESOURCE.into(), images: [image.into()].into(), awaits_rehearsal: false },
        );
        net.wait(s(10));
    }

    /// Version 1 runs on a, and b has this one.
    fn running(on_b: &str) -> Net {
        let mut net = Net::of([FILE; 3]);
        net.wait(s(10));
        load(&mut net, A, "web=1");
        load(&mut net, B, on_b);
        assert!(net.runs(A, RESOURCE));
        net.clear_logs();
        net
    }

    fn switch_to(net: &mut Net, at: usize, to: &str) {
        net.control(at, &Request::Switchover { resource: RESOURCE.into(), to: Some(to.into()) });
    }

    fn operate(net: &mut Net, operation: Operation) {
        net.control(A, &Request::Operate { resources: [RESOURCE.into()].into(), operation, by: "root".into() });
        net.wait(s(10));
    }

    fn restart_daemon(net: &mut Net, at: usize) {
        net.kill(at);
        net.wait(s(30));
        net.start(at, FILE);
    }

    #[test]
    fn another_version_starts_only_by_command() {
        for is_repaired in [false, true] {
            let mut net = running("web=2");
            assert_eq!([A, B].map(|at| net.daemon(at).conditions(net.now)[RESOURCE].may_run), [true, false]);
            for (to, primary) in [(None, A), (Some("b".into()), B)] {
                net.control(A, &Request::Switchover { resource: RESOURCE.into(), to });
                net.wait(s(10));
                assert!(net.runs(primary, RESOURCE));
            }
            net.kill(B);
            net.wait(s(30));
            assert!(!net.runs(A, RESOURCE));
            if is_repaired {
                load(&mut net, A, "web=2");
            } else {
                net.set_role(A, Role::Primary);
            }
            net.until(s(30), |net| net.runs(A, RESOURCE));
        }
    }

    #[test]
    fn standby_is_ready_only_after_its_rehearsal_but_takes_over_without_it() {
        let mut net = running("web=1");
        let is_ready = |net: &Net| net.detail(A, RESOURCE).standbys.iter().all(|standby| standby.causes.is_empty());
        assert!(is_ready(&net));
        net.give(
            B,
            Input::ImagesChecked { resource: RESOURCE.into(), images: ["web=1".into()].into(), awaits_rehearsal: true },
        );
        net.wait(s(10));
        assert!(!is_ready(&net));
        let headline = net.detail(A, RESOURCE).findings[0].headline();
        assert_eq!(headline, "b can take over, with a warning: it has not rehearsed a start yet");
        net.kill(A);
        net.until(s(10), |net| net.runs(B, RESOURCE));
    }

    #[test]
    fn resource_without_data_sends_its_images_to_the_standby_only() {
        assert_eq!(running("web=1").resource(A, RESOURCE).image_facts().peers, ["b"]);
    }

    #[test]
    fn stack_that_is_still_starting_is_not_critical_and_undoes_no_apply() {
        for is_starting in [true, false] {
            let mut net = running("web=1");
            let warning = crate::config::part_output::stack_warning("container web is slow", is_starting);
            net.nodes[A].host.output.push(alloc::format!("compose /srv/shop: {warning}"));
            net.wait(s(30));
            for at in [A, B] {
                let findings = net.detail(at, RESOURCE).findings;
                assert_eq!(findings.first().map(|finding| finding.is_severe()), Some(!is_starting), "{findings:?}");
                assert_eq!(net.daemon(at).conditions(net.now)[RESOURCE].faults.is_empty(), is_starting);
            }
        }
    }

    #[test]
    fn unit_downloads_no_image_by_itself() {
        let mut net = Net::of([FILE.replace("compose /srv/shop", "unit web").as_str(); 3]);
        net.wait(s(10));
        load(&mut net, A, "web=1");
        load(&mut net, B, "web=missing");
        net.kill(A);
        net.wait(s(60));
        assert!(!net.runs(B, RESOURCE));
        load(&mut net, B, "web=1");
        assert!(net.runs(B, RESOURCE));
    }

    #[test]
    fn old_version_returns_only_by_command_after_a_failed_start() {
        let mut net = running("web=2");
        net.nodes[B].host.cannot_start.insert(RESOURCE.into());
        switch_to(&mut net, A, "b");
        net.wait(s(120));
        assert!(net.calls(B, Hook::Start) > 0 && net.calls(A, Hook::Start) == 0, "{:?}", net.events(A));
        switch_to(&mut net, B, "a");
        net.until(s(30), |net| net.runs(A, RESOURCE));
    }

    #[test]
    fn version_counts_if_its_node_is_lost_at_the_beginning_of_the_start() {
        let mut net = running("web=2");
        net.nodes[B].host.slow = Some((Hook::Start, s(20)));
        switch_to(&mut net, A, "b");
        net.until(s(10), |net| net.calls(B, Hook::Start) == 1);
        net.wait(ms(10));
        net.kill(B);
        net.wait(s(120));
        assert_eq!(net.calls(A, Hook::Start), 0);
    }

    #[test]
    fn restarted_daemons_remember_the_version_of_a_lost_primary() {
        let mut net = running("web=2");
        net.kill(A);
        net.kill(C);
        restart_daemon(&mut net, B);
        net.start(C, FILE);
        // The check of its own images takes long.
        net.wait(s(30));
        load(&mut net, B, "web=2");
        assert_eq!(net.calls(B, Hook::Start), 0);
        load(&mut net, B, "web=1");
        assert!(net.runs(B, RESOURCE));
    }

    #[test]
    fn node_that_has_missed_an_upgrade_learns_of_it_from_the_witness() {
        let mut net = running("web=1");
        net.kill(B);
        load(&mut net, A, "web=2");
        net.kill(A);
        net.start(B, FILE);
        load(&mut net, B, "web=1");
        net.wait(s(60));
        assert_eq!(net.calls(B, Hook::Start), 0);
    }

    #[test]
    fn last_primary_starts_another_version_after_a_stop_but_not_after_a_boot() {
        let mut net = running("web=2");
        operate(&mut net, Operation::Restrict(Scope::Everywhere));
        assert!(!net.runs(A, RESOURCE));
        load(&mut net, A, "web=3");
        operate(&mut net, Operation::Lift(Scope::Everywhere));
        assert!(net.runs(A, RESOURCE));
        restart_daemon(&mut net, A);
        load(&mut net, A, "web=4");
        net.wait(s(60));
        assert!(!net.runs(A, RESOURCE) && !net.runs(B, RESOURCE));
    }
}
