//! Tests of `fence_agent` with the agents of the package fence-agents, and with OpenIPMI's simulated BMC.

use std::process::{Child, Command, Stdio};

use super::{configure, content, put, scripts};
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

const PASSWORD: &str = "hunter2";

/// A simulated BMC on the address of b. The file `chassis.power` holds 1 or 0.
struct Bmc(Child);

impl Bmc {
    fn start(lab: &Lab) -> Self {
        put(lab, "chassis.power", 0o600, "1\n");
        let chassis = put(
            lab,
            "chassis",
            0o700,
            "#!/bin/sh\ncase $1 in get) echo power:$(cat $0.power);; set) echo $3 >$0.power;; esac\n",
        );
        let lan = format!(
            "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr {} 9623\npriv_limit admin\nallowed_auths_admin md5\n\
             endlan\nchassis_control \"{chassis}\"\nuser 2 true \"admin\" \"{PASSWORD}\" admin 10 md5\n",
            lab.ip("b")
        );
        let board =
            put(lab, "board", 0o600, "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 1 0x9f 1 1\nmc_enable 0x20\n");
        let mut command = Command::new("ipmi_sim");
        command.args(["-n", "-c", &put(lab, "lan", 0o600, &lan), "-f", &board, "-s"]).arg(lab.dir());
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("install the package openipmi"))
    }
}

impl Drop for Bmc {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Starts a pair with this agent for b, and cuts the power of b while it runs the resource.
fn lose_primary(lab: &Lab, agent: &str) {
    let agents = format!("fence_delay 1\nfence_agent a /bin/false\nfence_agent b {agent}");
    configure(lab, &agents, "res", &(scripts(lab) + "nodes b a\nfailback on"));
    lab.start_all();
    lab.wait_runs("b");
    wait_for("a is ready", || lab.res("a").field("standby").starts_with("would take over"));
    lab.power_off("b");
}

#[test]
fn survivor_waits_until_the_agent_succeeds() {
    if are_skipped() {
        return;
    }
    let lab = Plan::new(&["a", "b"]).loopback();
    let power = put(&lab, "power", 0o600, "unknown");
    lose_primary(&lab, &format!("fence_dummy status_file={power}"));
    wait_for("fencing fails", || lab.log_text("a").contains("fence_dummy off: Failed"));
    assert_eq!(lab.running("a"), 0);
    put(&lab, "power", 0o600, "on");
    lab.wait_runs("a");
    assert_eq!(content(&lab, "power"), "off");
}

#[test]
fn password_reaches_the_agent_only_on_its_standard_input() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let agent = put(&lab, "agent", 0o700, "#!/bin/sh\necho \"$*\" $(env) >$0.seen\ntee $0.input >&2\nexit 1\n");
    configure(&lab, &format!("fence_agent a none\nfence_agent b {agent} password={PASSWORD}"), "res", &scripts(&lab));
    for command in [&["check", "--run"][..], &["dump"], &["dump", "--short"]] {
        let output = lab.ctl("a", command).stdout;
        assert!(output.contains("password=") && !output.contains(PASSWORD), "{output}");
    }
    assert_eq!(content(&lab, "agent.input"), format!("nodename=b\npassword={PASSWORD}\naction=monitor\n"));
    assert!(!content(&lab, "agent.seen").contains(PASSWORD));
    assert!(lab.ctl("b", &["check"]).stdout.contains("there is no /usr/sbin/fence_none"));
}

#[test]
fn unknown_plug_is_found_and_the_cluster_view_shows_it_for_each_node() {
    let lab = Plan::new(&["a", "b"]).loopback();
    let script = "#!/bin/sh\ngrep -qx action=monitor || { echo no such plug >&2; exit 1; }\n";
    let agent = put(&lab, "agent", 0o700, script);
    configure(&lab, &format!("fence_agent a {agent}\nfence_agent b {agent}"), "res", &scripts(&lab));
    lab.start_all();
    wait_for("both faults are shown", || {
        let view = lab.ctl("a", &["cluster"]).stdout;
        lab.nodes().all(|node| view.contains(&format!("the fence agent for {node} does not work on ")))
            && view.contains("no such plug")
    });
}

mod slow {
    use super::*;

    #[test]
    fn ipmi_agent_turns_the_lost_node_off_and_a_wrong_password_is_reported() {
        if are_skipped() {
            return;
        }
        let lab = Plan::new(&["a", "b"]).loopback();
        let _bmc = Bmc::start(&lab);
        let file = put(&lab, "password", 0o600, PASSWORD);
        lose_primary(
            &lab,
            &format!("ipmilan ip={} ipport=9623 username=admin password_file={file} power_wait=0", lab.ip("b")),
        );
        lab.wait_runs("a");
        assert_eq!(content(&lab, "chassis.power"), "0\n");
        let warns = || lab.ctl("a", &["status", "--json"]).stdout.contains("the fence agent for b does not work");
        assert!(!warns());
        put(&lab, "password", 0o600, "outdated");
        assert_eq!(lab.ctl("a", &["reload"]).code, 0);
        let checked = lab.ctl("a", &["check", "--run"]).stdout;
        assert!(checked.contains("error: fence_agent b: /usr/sbin/fence_ipmilan monitor: Failed"), "{checked}");
        wait_for("status warns", warns);
        put(&lab, "password", 0o600, PASSWORD);
        assert_eq!(lab.ctl("a", &["reload"]).code, 0);
        wait_for("the warning ends", || !warns() && lab.log_text("a").contains("the fence agent for b works again"));
    }
}
