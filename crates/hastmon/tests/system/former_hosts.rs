//! Tests of replaced and removed hosts that return.

use std::fs;

use hastmon_harness::command::Output;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::wait_for;

/// Pairs of a node name and the lab's host that has it.
type Listed<'a> = &'a [(&'a str, &'a str)];

const OLD: Listed<'_> = &[("a", "a"), ("b", "b"), ("w", "w")];
const NEW: Listed<'_> = &[("a", "c"), ("b", "b"), ("w", "v")];
const SECRET: &str = "secret \"of the laboratory alone\"\n";

/// Hosts that each have their own file.
struct Site {
    lab: Lab,
}

impl Site {
    fn running() -> Self {
        let site = Self { lab: Plan::new(&["a", "b", "w", "c", "v"]).loopback() };
        site.start(&["a", "b", "w"], OLD);
        site.wait_whole("a");
        site
    }

    fn file(&self, host: &str) -> String {
        self.lab.node_dir(host).join("conf").display().to_string()
    }

    fn configure(&self, host: &str, listed: Listed<'_>) {
        let lab = &self.lab;
        let mut text = format!("{SECRET}heartbeat_interval 500ms\nlease 3\nstop_timeout 2\n");
        for (node, at) in listed {
            text += &format!("{} {node} {}\n", if *node == "w" { "witness" } else { "node" }, lab.ip(at));
        }
        text += &format!("control {}\nlisten {}\n", lab.control_socket(host).display(), lab.listen_address(host));
        text += &format!("resource res {{ exec {} }}\n", lab.script(host).display());
        fs::write(self.file(host), text).unwrap();
    }

    fn start(&self, hosts: &[&str], listed: Listed<'_>) {
        for (node, host) in listed.iter().filter(|(_, host)| hosts.contains(host)) {
            self.configure(host, listed);
            fs::write(self.lab.node_dir(host).join("node"), node).unwrap();
            self.lab.spawn_with(host, &["-c", &self.file(host), "-n", node]);
        }
    }

    fn reload(&self, host: &str, listed: Listed<'_>) {
        self.configure(host, listed);
        wait_for("the reload is accepted", || self.ctl(host, "reload").code == 0);
    }

    fn ctl(&self, host: &str, command: &str) -> Output {
        let (file, mut words) = (self.file(host), Vec::from_iter(command.split(' ')));
        words.splice(1..1, ["-c", &file]);
        self.lab.ctl(&fs::read_to_string(self.lab.node_dir(host).join("node")).unwrap(), &words)
    }

    fn wait_whole(&self, host: &str) {
        wait_for("all nodes vote", || self.ctl(host, "cluster").stdout.starts_with("OK: 1 resource running, 3 nodes"));
    }

    fn wait_dismissed(&self, host: &str, fate: &str) {
        let text = format!("host was {fate}, according to");
        wait_for("the host has recorded and logged its notice", || {
            fs::read_to_string(self.lab.state_dir(host).join("hosts")).unwrap().contains("dismissed")
                && self.lab.log_text(host).contains(&text)
                && self.ctl(host, "status").stdout.contains(&text)
        });
        for command in ["status --probe", "cluster", "explain res", "check"] {
            let shown = self.ctl(host, command).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(shown.contains(&text) && !shown.contains("reload") && !shown.contains("apply"), "{shown}");
        }
        assert_eq!(self.ctl(host, "status --probe").code, 2);
    }
}

#[test]
fn replaced_hosts_stay_out_until_an_operator_takes_them_back() {
    let site = Site::running();
    let power_off = |hosts: &[&str]| hosts.iter().for_each(|host| site.lab.power_off(host));
    power_off(&["a", "w"]);
    wait_for("b has no quorum", || site.lab.log_text("b").contains("1 of 3 nodes in reach"));
    assert_eq!(site.ctl("b", "role --force --yes primary res").code, 0);
    site.reload("b", NEW);
    site.start(&["c", "v"], NEW);
    site.wait_whole("b");
    let starts = site.lab.count("a", "start res");

    site.start(&["a", "w"], OLD);
    ["a", "w"].iter().for_each(|host| site.wait_dismissed(host, "replaced"));
    assert_ne!(site.ctl("a", "stop res").code, 0);
    site.wait_whole("b");

    power_off(&["a", "w", "v", "c", "b"]);
    site.start(&["a", "w"], OLD);
    ["a", "w"].iter().for_each(|host| site.wait_dismissed(host, "replaced"));
    assert!(site.ctl("a", "role primary res").stderr.contains("replaced or removed"));
    assert_eq!(site.lab.count("a", "start res"), starts);

    assert_eq!(site.ctl("a", "role --force --yes primary res").code, 0);
    assert_eq!(site.ctl("w", "role watchdog res").code, 0);
    site.lab.wait_runs("a");
    wait_for("w votes again", || site.ctl("a", "status").stdout.contains("2 of 3 votes"));
}

#[test]
fn removed_host_says_so_and_rejoins_when_it_is_listed_again() {
    let site = Site::running();
    ["a", "b"].iter().for_each(|host| site.reload(host, &OLD[..2]));
    site.wait_dismissed("w", "removed");
    ["a", "b"].iter().for_each(|host| site.reload(host, OLD));
    site.wait_whole("w");
}
