//! Keeps a standby from starting another version of a container image by itself. An older version may damage data
//! that a newer one has migrated, and a newer one may migrate it for good. Only an operator decides on that.

use alloc::string::String;
use alloc::vec::Vec;

use crate::reason::message::{Message, public};
use crate::resource::Supervisor;
use crate::time::Instant;
use crate::types::{Role, State};

/// The images that have last worked on the data, if another node ran them.
#[derive(Debug, Default)]
pub(in crate::resource) struct LastImages {
    /// Each as `SERVICE=VERSION`.
    images: Vec<String>,
    /// A switchover has named this node, which may start its own versions until this time.
    pub(super) waived_until: Instant,
}

impl Supervisor {
    /// Records the images of a peer that runs the resource. A failed start of a new version leaves the way back open.
    pub(in crate::resource) fn note_images(&mut self, now: Instant) {
        if self.role == Role::Primary && self.holds_lease(now) {
            self.carryover.last_images = LastImages::default();
        } else if let Some(quorum) = self.current.quorum()
            && let Some((_, reply)) = quorum.replies().find(|(_, it)| (it.role, it.state) == (Role::Primary, State::Run))
            // A primary whose engine hangs reports no images.
            && !reply.readiness.images.is_empty()
        {
            self.carryover.last_images.images.clone_from(&reply.readiness.images);
        }
    }

    /// Why this node's images may not be started, with the commands that overrule it.
    pub(crate) fn other_image(&self, now: Instant) -> Option<Message> {
        let last = &self.carryover.last_images;
        if now < last.waived_until {
            return None;
        }
        let own = self.inbound.images.iter().filter(|image| !last.images.contains(image));
        let mut services = own.filter_map(|image| service_of(image));
        let service = services.find(|service| last.images.iter().any(|image| service_of(image) == Some(*service)))?;
        let (name, me) = (&self.settings.name, self.inbound.me());
        Some(public!(
            "its version of {service} could damage the data. Load the primary's, or start it anyway: hastmonctl \
             switchover {name} {me}, or on {me} if there is no primary: hastmonctl role primary {name}"
        ))
    }
}

fn service_of(image: &str) -> Option<&str> {
    Some(image.rsplit_once('=')?.0)
}

#[cfg(test)]
mod tests {
    use crate::node::Input;
    use crate::testing::net::{A, B, Net};
    use crate::testing::{RESOURCE, s};
    use crate::types::Role;
    use crate::wire::request::Request;

    const FILE: &str = "heartbeat_interval 1 timeout 2
        node a 10.0.0.1
        node b 10.0.0.2
        witness c 10.0.0.3
        resource r { address 10.0.0.100/24 }";

    fn load(net: &mut Net, at: usize, image: &str) {
        net.give(at, Input::ImagesChecked { resource: RESOURCE.into(), images: [image.into()].into() });
        net.wait(s(10));
    }

    #[test]
    fn another_version_starts_only_by_command() {
        for is_repaired in [false, true] {
            let mut net = Net::of([FILE; 3]);
            net.wait(s(10));
            load(&mut net, A, "web=1");
            load(&mut net, B, "web=2");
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
}
