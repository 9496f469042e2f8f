//! `hastmonctl replica init`: shows what the devices of all nodes hold, and initializes those that hold no copy yet.

use std::time::Duration;

use hastmon_cluster::verdict::Verdict;
use hastmon_core::config::{Part, Program};
use hastmon_core::replication::{CopyDetail, CopyState, Initialization, ReplicaCommand};
use hastmon_core::report::replication::human_bytes;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::Request;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::log::clean;
use hastmon_host::os::sysexits;

use crate::check::encryption::{self, awaits_init};
use crate::cli::CtlArgs;
use crate::client::{ControlError, confirm, control_in_use, print, status};
use crate::forward::{ask, detail_of};
use crate::replies::{no_resource, show_pause_reply};
use crate::verdict;
use crate::waiting::Wait;

/// The file system for a `filesystem` line that names none.
const DEFAULT_FILESYSTEM: &str = "ext4";
/// The time for the first election and the connection of the copies.
const START_TIME: Duration = Duration::from_secs(30);

pub(super) fn run(args: &CtlArgs, name: &str, yes: bool) -> Result<u8, ControlError> {
    let (config, _) = ConfigSource::new(&args.common)?.read()?;
    let known = || ControlError::Refused(no_resource(name, config.resources.iter().map(|known| known.name.as_str())));
    let resource = config.resource(name).ok_or_else(known)?;
    if resource.exec.replicated_part().and_then(Part::drbd).is_none() {
        return Err(ControlError::Refused(format!("{name} has no `drbd` line, so it has no device to initialize")));
    }
    let control = control_in_use(args)?;
    // The operator may just have changed a device. Each node probes its own every second, and sends the result.
    let wait = Wait::new(format!("{name}: the nodes examine their devices"));
    crate::sleep(Duration::from_secs(1) + resource.heartbeat_interval * 2);
    drop(wait);
    let entry = status(&control, &[name.to_owned()]).map_err(ControlError::Refused)?.pop();
    let detail = entry.and_then(|entry| entry.outcome.ok()?.detail).filter(|detail| detail.replication.is_some());
    let detail = detail
        .ok_or_else(|| ControlError::Refused(format!("the daemon has not loaded {name} yet: hastmonctl apply")))?;
    let copies = detail.replication.map(|replication| replication.copies).unwrap_or_default();
    if copies.iter().all(awaits_init)
        && let Some(why) = encryption::refusal(resource)
    {
        return Err(ControlError::Refused(format!("Nothing was done: {why}")));
    }
    for copy in &copies {
        let line = match &copy.detail {
            // Its remedy is this command.
            Some(device) if awaits_init(copy) => format!("{}: {}", copy.node, device.text),
            _ => copy.describe(true),
        };
        print(&(clean(&line) + "\n"))?;
    }
    let orders = plan(&copies, filesystem(&resource.exec))
        .map_err(|why| ControlError::Refused(format!("Nothing was done: {why}")))?;
    let text: String = orders.iter().map(|(node, order)| clean(&describe(node, order)) + "\n").collect();
    print(&format!("\n{text}"))?;
    if !yes && !confirm("", "this is right", "initialize")? {
        return Ok(sysexits::USAGE);
    }
    for (node, order) in orders {
        let request = Request::Replica { resource: name.to_owned(), command: ReplicaCommand::Init(order) };
        let reply = ask(&control, Some(node).filter(|node| *node != detail.node), &request, PauseReply::decode)?;
        if show_pause_reply(&reply)? != sysexits::OK {
            return Ok(sysexits::REFUSED);
        }
    }
    // A blank device asks for this command until it finds the primary, so `cluster` would advise to repeat it.
    let begun = verdict::wait(name, Duration::ZERO, || {
        let copies = detail_of(&control, name).and_then(|detail| detail.replication).map(|data| data.copies);
        match copies.is_some_and(|copies| !copies.iter().any(awaits_init)) {
            true => Verdict::Passed,
            false => Verdict::Pending(START_TIME, "the copies have not connected yet".into()),
        }
    });
    print(&match begun {
        Ok(()) => format!("The copies now synchronize. To see the progress: hastmonctl status {name}\n"),
        Err(_) => {
            format!("The copies synchronize once {name} runs. To see why it does not: hastmonctl explain {name}\n")
        }
    })?;
    Ok(sysexits::OK)
}

/// The type of the file system that the resource mounts from its DRBD device.
fn filesystem(program: &Program) -> Option<&str> {
    let Program::Parts(parts) = program else { return None };
    let Part::Filesystem { kind, .. } = parts.iter().find(|part| part.mounts_drbd())? else { return None };
    Some(kind.as_deref().filter(|kind| *kind != "auto").unwrap_or(DEFAULT_FILESYSTEM))
}

/// The order for each node. The source comes first, because it may still refuse, and nothing is changed then.
fn plan<'c>(copies: &'c [CopyDetail], filesystem: Option<&str>) -> Result<Vec<(&'c str, Initialization)>, String> {
    let is_known = |copy: &&CopyDetail| awaits_init(copy) || copy.state.is_some_and(CopyState::is_promotable);
    let new: Vec<&CopyDetail> = copies.iter().filter(|copy| awaits_init(copy)).collect();
    if let Some(copy) = copies.iter().find(|copy| !is_known(copy)) {
        let node = &copy.node;
        return Err(format!(
            "the device on {node} is not ready for this. All data nodes must run; see hastmonctl status"
        ));
    }
    if new.is_empty() {
        return Err(
            "all devices are initialized. To replace a copy, run on its node: hastmonctl replica rebuild".to_owned()
        );
    }
    let has_data = |copy: &&CopyDetail| copy.state != Some(CopyState::Empty);
    let with_data: Vec<&CopyDetail> = copies.iter().filter(has_data).collect();
    let source = match with_data[..] {
        [] => new.iter().copied().min_by_key(|copy| copy.size).ok_or("the resource has no copies")?,
        [one] => one,
        _ => {
            return Err(
                "both devices hold data, and hastmon overwrites none that it recognizes. On the node with the \
                        UNWANTED data, run: wipefs --all DEVICE"
                    .to_owned(),
            );
        }
    };
    let mut orders = Vec::new();
    let format = filesystem.filter(|_| !has_data(&source)).map(|kind| Initialization::Format(kind.to_owned()));
    orders.extend(awaits_init(source).then(|| (source.node.as_str(), format.unwrap_or(Initialization::Source))));
    for copy in new.iter().filter(|copy| copy.node != source.node) {
        if let Some(missing) =
            source.size.zip(copy.size).and_then(|(data, room)| data.checked_sub(room)).filter(|bytes| *bytes > 0)
        {
            let (node, source, missing) = (&copy.node, &source.node, human_bytes(missing));
            return Err(format!("the device on {node} is {missing} smaller than that on {source}: enlarge it"));
        }
        orders.push((copy.node.as_str(), Initialization::Replica));
    }
    Ok(orders)
}

fn describe(node: &str, order: &Initialization) -> String {
    match order {
        Initialization::Replica => format!("The device on {node} will be OVERWRITTEN with the other node's data."),
        Initialization::Source => {
            format!(
                "The device on {node} will be the source. Unless `meta=` is set, DRBD's metadata overwrite its end."
            )
        }
        Initialization::Format(kind) => {
            format!("The device on {node} will be OVERWRITTEN with a new {kind} file system.")
        }
    }
}

#[cfg(test)]
mod tests {
    use CopyState::{Down, Empty, Failed, Writable};
    use Initialization::{Format, Replica, Source};

    use super::*;

    fn copies(a: (CopyState, u64), b: (CopyState, u64)) -> [CopyDetail; 2] {
        [("a", a), ("b", b)].map(|(node, (state, size))| CopyDetail {
            node: node.into(),
            state: Some(state),
            size: Some(size),
            needs_operator: matches!(state, Empty | Down),
            ..CopyDetail::default()
        })
    }

    #[test]
    fn device_with_data_is_the_source_and_otherwise_the_smaller_one() {
        for (a, b, kind, expected) in [
            ((Empty, 9), (Empty, 8), Some("xfs"), vec![("b", Format("xfs".into())), ("a", Replica)]),
            ((Empty, 9), (Empty, 9), None, vec![("a", Source), ("b", Replica)]),
            ((Empty, 9), (Down, 9), Some("xfs"), vec![("b", Source), ("a", Replica)]),
            ((Writable, 8), (Empty, 9), Some("xfs"), vec![("b", Replica)]),
        ] {
            assert_eq!(plan(&copies(a, b), kind), Ok(expected), "{a:?} {b:?}");
        }
    }

    #[test]
    fn known_data_is_never_overwritten_and_an_unknown_device_stops_everything() {
        for (a, b, why) in [
            ((Down, 9), (Down, 9), "both devices hold data"),
            ((Writable, 9), (Down, 9), "both devices hold data"),
            ((Down, 9), (Empty, 8), "on b is 1 B smaller than that on a"),
            ((Writable, 9), (Empty, 8), "smaller"),
            ((Failed, 9), (Empty, 9), "on a is not ready"),
            ((Writable, 9), (CopyState::Streaming, 9), "all devices are initialized"),
        ] {
            assert!(plan(&copies(a, b), None).unwrap_err().contains(why), "{a:?} {b:?}");
        }
        let [silent, blank] = copies((Empty, 9), (Empty, 9));
        assert!(plan(&[CopyDetail { state: None, ..silent }, blank], None).is_err());
    }
}
