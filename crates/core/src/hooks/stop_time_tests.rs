//! The default timeouts of `stop` and `kill`, and their effect on the lease.

use alloc::format;

use crate::config::{LONGEST_ADVISED_STOP, NodeName, Resource, load};
use crate::hooks::started_by::StartedBy;
use crate::hooks::{Hook, HookTimeouts};
use crate::lease::LeaseTerms;
use crate::lease::timing;
use crate::testing::s;

const DISK: &str = "filesystem /dev/sdb /srv";
const AGENT: &str = "ocf heartbeat:pgsql";
const MIX: &str = "filesystem /dev/sdb /srv\nunit db\nexec /check";

fn read(text: &str) -> Resource {
    load(text, &NodeName::new("a").unwrap()).config.unwrap().resources.remove(0)
}

fn text(lines: &str) -> alloc::string::String {
    format!("node a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nresource r {{\n{lines}\n}}")
}

fn resource(lines: &str) -> Resource {
    read(&text(lines))
}

#[test]
fn parts_get_a_minute_to_stop_and_the_hold_stays_short() {
    for lines in [DISK, AGENT, MIX] {
        let resource = resource(lines);
        let limits = HookTimeouts::of(&resource);
        assert_eq!((limits.for_hook(Hook::Stop), limits.for_hook(Hook::Kill)), (s(60), s(1)), "{lines}");
        assert_eq!(timing::terms(&resource), LeaseTerms::with_stop(s(3), s(1)), "{lines}");
    }
}

#[test]
fn scripts_and_explicit_limits_get_no_defaults() {
    for (lines, stop) in [("exec /x".into(), s(1)), (format!("{AGENT}\nstop_timeout 9"), s(9))] {
        let resource = resource(&lines);
        assert_eq!((resource.longest_stop(), resource.kill_limit(), resource.stop_budget()), (stop, None, stop));
    }
}

#[test]
fn only_agents_may_stop_for_longer_than_a_minute() {
    let longest = [DISK, AGENT, "ocf a:b\nkill_timeout 2"].map(|lines| resource(lines).longest_stop());
    assert_eq!(longest, [s(60), LONGEST_ADVISED_STOP, LONGEST_ADVISED_STOP]);
}

#[test]
fn peers_see_the_values_of_earlier_releases() {
    for lines in [DISK, AGENT, MIX] {
        assert_eq!(resource(lines).shared, resource(&format!("{lines}\nstop_timeout 1")).shared, "{lines}");
    }
}

#[test]
fn nothing_tells_an_earlier_release_that_a_script_knows_kill() {
    let resource = resource(MIX);
    assert_eq!(resource.kill_timeout, None);
    let noted = StartedBy::from_lines(&StartedBy::of(&resource).lines().unwrap()).unwrap().applied_to(&resource);
    assert_eq!((noted.kill_limit(), noted.stop_budget()), (None, s(1)));
}

#[test]
fn replaced_parts_keep_their_defaults_until_they_are_stopped() {
    let old = resource("ocf a:b\nexec /check");
    let today = resource("exec /new");
    assert_eq!(HookTimeouts::of(&StartedBy::of(&old).settings(&today)), HookTimeouts::of(&old));
}

#[test]
fn a_dump_reads_back_with_the_same_defaults() {
    for lines in [DISK, AGENT, MIX, "ocf a:b\nkill_timeout 2"] {
        let config = load(&text(lines), &NodeName::new("a").unwrap()).config.unwrap();
        assert_eq!(HookTimeouts::of(&read(&config.dump())), HookTimeouts::of(&resource(lines)), "{lines}");
    }
}

#[test]
fn parts_with_a_check_can_be_killed_despite_an_explicit_stop_timeout() {
    let parts = format!("{DISK}\nunit db\nstop_timeout 60");
    let [plain, checked] =
        [parts.clone(), format!("{parts}\ncheck tcp://127.0.0.1:5432")].map(|lines| read(&text(&lines)));
    assert_eq!((plain.kill_limit(), checked.kill_limit()), (None, Some(s(60))));
    assert_eq!(timing::terms(&plain).hold(), timing::terms(&checked).hold());
}
