//! Tests of the options of `address`, `process` and `ocf`.

use std::time::Duration;

use super::{configure, content, put};
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, pause, wait_for};

fn shell(lab: &Lab, node: &str, line: &str) -> String {
    let output = run(lab.hosts().command(node, "sh").args(["-ec", line]));
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

fn run_on_a(lab: &Lab) {
    ["a", "w"].into_iter().for_each(|node| lab.start(node));
    lab.wait_status("a", "primary", "run");
}

#[test]
fn process_runs_with_its_user_directory_and_environment() {
    let Some(lab) = Plan::new(&["a"]).hosts() else { return };
    let output = tempfile::NamedTempFile::new().unwrap();
    shell(&lab, "a", &format!("chown nobody {}", output.path().display()));
    let program = format!(
        "/bin/sh -c \"echo $(id -un) $(id -Gn) $USER $(pwd -P) $DB_PASSWORD >{}; exec sleep 600\"",
        output.path().display()
    );
    configure(&lab, "", "as-user", &format!("process user=no-such-user {program}"));
    assert!(lab.ctl("a", &["check"]).stdout.contains("there is no user no-such-user"));
    configure(
        &lab,
        "",
        "as-user",
        &format!("process user=nobody group=daemon directory=/usr env.DB_PASSWORD=\"hunter 2\" {program}"),
    );
    lab.start("a");
    wait_for("it runs so", || {
        std::fs::read_to_string(output.path()).unwrap() == "nobody daemon nobody /usr hunter 2\n"
    });
    assert!(!lab.ctl("a", &["status"]).stdout.contains("hunter"));
    assert_eq!(lab.stop("a"), 0);
}

#[test]
fn agent_is_monitored_at_its_own_interval_and_at_once_after_a_start() {
    let Some(lab) = Plan::new(&["a"]).hosts() else { return };
    let script = "#!/bin/sh\ncd $OCF_RESKEY_dir; echo $1 >>calls\ncase $1 in start) : >runs;; stop) rm -f runs;;\n\
        monitor) [ -e runs ] || exit 7;; meta-data) echo \"<resource-agent><parameter name='dir'/></resource-agent>\";; esac\n";
    let install = "mkdir -p /usr/lib/ocf && mount -t tmpfs agents /usr/lib/ocf && \
        install -D \"$0\" /usr/lib/ocf/resource.d/test/cloud && exec \"$@\"";
    let set = |interval| {
        configure(&lab, "", "paced", &format!("ocf test:cloud dir={} interval {interval}", lab.dir().display()))
    };
    let calls = |action| content(&lab, "calls").matches(action).count();
    set("1h");
    lab.start_under("a", &["unshare", "--mount", "sh", "-c", install, &put(&lab, "agent", 0o700, script)]);
    lab.wait_status("a", "primary", "run");
    wait_for("the start is verified", || {
        content(&lab, "calls").split_once("start").is_some_and(|(_, rest)| rest.contains("monitor"))
    });
    let before = calls("monitor");
    assert_stays(Duration::from_secs(3), "the result is reused", || calls("monitor") == before);
    set("2s");
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("the changed part is started", || {
        calls("start") == 2 && content(&lab, "calls").ends_with("monitor\nmonitor\n")
    });
    std::fs::remove_file(lab.dir().join("runs")).unwrap();
    wait_for("the failure is found", || calls("start") == 3);
}

mod slow {
    use super::*;

    #[test]
    fn address_is_announced_again_when_the_hardware_address_changes() {
        let Some(lab) = Plan::new(&["a", "b", "w"]).hosts() else { return };
        configure(&lab, "", "bond", "address 10.77.0.153/24\nlease 20");
        run_on_a(&lab);
        // A new address is announced repeatedly during its first minute.
        pause(Duration::from_secs(65));
        shell(&lab, "b", "ip neigh replace 10.77.0.153 lladdr 02:00:00:00:00:01 dev eth0 nud stale");
        let known = || shell(&lab, "b", "ip neigh show 10.77.0.153");
        assert_stays(Duration::from_secs(3), "nothing is announced", || known().contains("02:00:00:00:00:01"));
        shell(&lab, "a", "ip link set eth0 address 02:00:00:00:00:02");
        wait_for("the neighbour learns it", || known().contains("02:00:00:00:00:02"));
    }

    #[test]
    fn all_256_addresses_move_with_the_interface_and_label_of_each_node() {
        let Some(lab) = Plan::new(&["a", "b", "w"]).hosts() else { return };
        shell(&lab, "b", "ip link add lan0 up type veth peer name lan1; ip link set lan1 up");
        let lines: String =
            (0..256).map(|last| format!("address 10.99.1.{last}/16 eth0 label=eth0:{last}\n")).collect();
        configure(&lab, "kill_timeout 3", "many", &(lines + "on b { address 10.99.1.7/16 lan0 label=lan0:web }"));
        let count = |node| shell(&lab, node, "ip -o address").matches(" 10.99.1.").count();
        run_on_a(&lab);
        assert!(shell(&lab, "a", "ip -o address show label eth0:7").contains("10.99.1.7/"));
        shell(&lab, "a", "ip address del 10.99.1.200/16 dev eth0");
        wait_for("the lost address is back", || count("a") == 256);
        lab.start("b");
        wait_for("b is ready", || lab.res("b").field("standby").starts_with("would take over"));
        let worker = lab.worker("a", "hastmon: many (primary)").unwrap();
        assert_eq!(lab.ctl("a", &["leave"]).code, 0);
        lab.wait_exit("a");
        lab.start("a");
        lab.wait_status("a", "primary", "run");
        assert!(hastmon_harness::process::alive(worker), "the worker is adopted");
        wait_for("the switchover succeeds", || lab.ctl("a", &["switchover", "many", "b"]).code == 0);
        assert_eq!((count("a"), count("b")), (0, 256));
        assert!(shell(&lab, "b", "ip -o address show dev lan0").contains("lan0:web"));
    }
}
