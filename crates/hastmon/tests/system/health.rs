//! Tests of `check` and `require` with real nginx and HAProxy, a floating address and a client.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, now_ns, pause, seconds, wait_for, wait_some};
use hastmon_harness::web::{FLOATING, Site, UPLINK, write_script};

const URL: &str = "http://127.0.0.1/health";

/// Longer than two failed attempts and the move that would follow them.
const LONG_ENOUGH: Duration = Duration::from_secs(5);

/// The title of the process that runs the probes.
const HELPER: &str = "hastmon probes";

/// Starts a cluster that runs nginx with these further lines. Returns it with its primary and its standby.
fn nginx_with(lines: &str) -> Option<(Site, &'static str, &'static str)> {
    let site = Site::new()?;
    let (primary, standby) = site.start(&format!("{}\n{lines}", site.nginx_part()));
    Some((site, primary, standby))
}

/// How often nginx has been started on a host.
fn starts(site: &Site, node: &str) -> usize {
    fs::read_to_string(site.lab.node_dir(node).join("starts")).unwrap_or_default().lines().count()
}

fn has_address(site: &Site, node: &str) -> bool {
    site.ip(node, "-o addr show").contains(&format!(" {FLOATING}/"))
}

fn metrics(site: &Site, node: &str) -> String {
    site.get(node, SocketAddr::from((Ipv4Addr::LOCALHOST, 9458)), "/metrics").unwrap_or_default()
}

/// The value of a metric for the probe whose name contains `probe`.
fn probe_metric(site: &Site, node: &str, metric: &str, probe: &str) -> Option<u64> {
    let text = metrics(site, node);
    let line = text.lines().find(|line| line.starts_with(&format!("{metric}{{")) && line.contains(probe))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[track_caller]
fn wait_probe(site: &Site, node: &str, probe: &str, fails: bool) {
    wait_for(&format!("{probe} {} on {node}", if fails { "fails" } else { "does not fail" }), || {
        probe_metric(site, node, "hastmon_probe_failing", probe) == Some(u64::from(fails))
    });
}

/// Replaces the lines that follow the nginx part, and reloads all nodes.
fn reload_with(site: &Site, lines: &str) {
    site.configure(&format!("{}\n{lines}", site.nginx_part()));
    for node in site.lab.nodes() {
        let mut command = site.lab.hosts().command(node, hastmonctl().to_str().unwrap());
        let output = run(command.args(["reload", "-n", node, "-c"]).arg(site.lab.config()));
        assert_eq!(output.code, 0, "{output:?}");
    }
}

/// Checks for a while that the first nginx keeps running, and that no other is started.
#[track_caller]
fn assert_undisturbed(site: &Site, primary: &str, standby: &str) {
    assert_stays(LONG_ENOUGH, "nginx was started only once", || {
        (starts(site, primary), starts(site, standby)) == (1, 0)
    });
    site.wait_served_by(primary);
    assert_eq!((starts(site, primary), starts(site, standby)), (1, 0));
}

#[track_caller]
fn assert_moves_to(site: &Site, to: &str, from: &str) {
    site.wait_served_by(to);
    assert!(!has_address(site, from) && site.processes(from, "nginx: ").is_empty());
}

#[test]
fn hung_nginx_is_killed_without_waiting_for_the_stop_timeout() {
    let Some((site, primary, standby)) = nginx_with(&format!("check {URL}\nstop_timeout 1h")) else { return };
    let hung = site.hang_nginx(primary);
    // An ordinary stop would kill it only after most of that hour.
    wait_for("nginx is killed", || !hung.iter().any(|pid| process::alive(*pid)));
    assert_moves_to(&site, standby, primary);
    site.lab.wait_status(primary, "secondary", "stopped");
    assert_eq!((starts(&site, primary), starts(&site, standby)), (1, 1));
}

#[test]
fn nginx_that_answers_500_on_one_host_moves_to_the_other() {
    let Some((site, primary, standby)) = nginx_with(&format!("check {URL}")) else { return };
    assert!(site.processes(standby, HELPER).is_empty(), "a standby runs no check");
    site.break_nginx(primary);
    assert_moves_to(&site, standby, primary);
    assert!(site.lab.ctl_history(primary, &[]).contains("HTTP 500"));
    site.lab.wait_status(standby, "primary", "run");
    assert_stays(LONG_ENOUGH, "it has moved once", || (starts(&site, primary), starts(&site, standby)) == (1, 1));
}

/// systemd is a mock here. tests/booted/units has the same case with a real one.
#[test]
fn check_waits_while_systemd_restarts_the_unit() {
    let checks = "check unit app\ncheck command /bin/ls /run/systemd/mock/ready interval 0.2";
    let Some(lab) = Plan::new(&["a"]).in_resource(checks).hosts() else { return };
    let mock = lab.node_dir("a").join("systemd/mock");
    [&mock, &mock.with_file_name("system")].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let state =
        "if [ -e /run/systemd/mock/job ]; then echo ActiveState=deactivating Job=7; else echo ActiveState=active; fi";
    let answers =
        format!("case $3 in show) printf '%s\\n' Id=app.service $({state}) ;; *) echo 7 app.service restart ;; esac");
    write_script(&mock.join("systemctl"), &answers);
    fs::write(mock.join("ready"), "").unwrap();
    let mount = format!(
        "mount -o bind,X-mount.mkdir {}/systemd /run/systemd && PATH=/run/systemd/mock:$PATH exec \"$@\"",
        lab.node_dir("a").display()
    );
    lab.start_under("a", &["unshare", "--mount", "sh", "-c", &mount, "sh"]);
    lab.role("a", "primary");
    lab.wait_status("a", "primary", "run");

    let waits = || lab.ctl("a", &["status", "--json"]).stdout.contains("the service may still be starting");
    fs::rename(mock.join("ready"), mock.join("job")).unwrap();
    wait_for("the check waits", || {
        assert_eq!(lab.count("a", "stop res"), 0);
        waits()
    });
    assert_stays(Duration::from_secs(1), "it is not stopped", || lab.count("a", "stop res") == 0);
    fs::rename(mock.join("job"), mock.join("ready")).unwrap();
    wait_for("the check passes", || !waits());
    fs::remove_file(mock.join("ready")).unwrap();
    lab.wait_call("a", "stop res", 1);
}

#[test]
fn dead_back_end_causes_one_move_and_then_restarts_in_place() {
    let Some(site) = Site::new() else { return };
    site.spawn_nginx("w");
    let (primary, standby) =
        site.start(&format!("{}\ncheck http://127.0.0.1/backend\nstart_timeout 4", site.nginx_part()));
    process::kill_all(|| site.processes("w", "nginx: "));
    wait_for("nginx has been restarted three times on the other node", || {
        assert_eq!(starts(&site, primary), 1, "the resource has moved back");
        starts(&site, standby) > 3
    });
    site.spawn_nginx("w");
    site.lab.wait_status(standby, "primary", "run");
    wait_probe(&site, standby, "/backend", false);
    assert_moves_to(&site, standby, primary);
    assert_eq!(starts(&site, primary), 1);
}

/// All hosts share one process table, so each runs HAProxy under its own path.
fn haproxy_path(site: &Site, node: &str) -> String {
    site.lab.node_dir(node).join("haproxy").display().to_string()
}

fn spawn_haproxy(site: &Site, node: &str) {
    let (program, config) = (haproxy_path(site, node), site.lab.node_dir(node).join("haproxy.cfg"));
    let linked =
        run(Command::new("sh").args(["-c", "found=$(command -v haproxy) && ln -sf \"$found\" \"$0\"", &program]));
    assert_eq!(linked.code, 0, "haproxy is missing (Debian: apt-get install haproxy)");
    let answer = format!("http-request return status 200 content-type text/plain string {node}");
    fs::write(
        &config,
        format!("global\nmaxconn 100\nfrontend web\nmode http\ntimeout client 5s\nbind :80\n{answer}\n"),
    )
    .unwrap();
    site.spawn(node, Path::new(&program), &["-db", "-f", config.to_str().unwrap()]);
    site.wait_answers(node);
}

#[test]
fn reload_changes_a_probe_without_restarting_the_service() {
    let Some((site, primary, standby)) = nginx_with(&format!("check {URL}")) else { return };
    reload_with(&site, &format!("check http://127.0.0.1/other interval 500ms\nrequire link {UPLINK}"));
    wait_probe(&site, primary, "/other", false);
    assert!(!metrics(&site, primary).contains(URL));
    assert_undisturbed(&site, primary, standby);
    site.break_nginx(primary);
    assert_moves_to(&site, standby, primary);
    assert!(site.lab.ctl_history(primary, &[]).contains("http://127.0.0.1/other"));
}

#[test]
fn all_reports_show_the_failure_and_none_shows_the_password() {
    let Some(site) = Site::new() else { return };
    let (lab, name) = (&site.lab, "http://127.0.0.1/private");
    let (script, notified) = (lab.dir().join("notify.sh"), lab.dir().join("notified"));
    write_script(&script, &format!("{{ cat; env; }} >>{}", notified.display()));
    let check = "check http://user:S3cret@127.0.0.1/private?token=S3cret\non_check_failure log";
    let (primary, standby) = site.start(&format!("{}\n{check}\nnotify {}", site.nginx_part(), script.display()));
    // The server accepts only these credentials.
    wait_for("the check passes", || lab.ctl(primary, &["status"]).stdout.contains(&format!("{name} passes")));
    site.break_nginx(primary);
    wait_probe(&site, primary, name, true);
    assert!(probe_metric(&site, primary, "hastmon_probe_failures_total", name) >= Some(2));
    let reports = || {
        [
            ("status", lab.ctl(primary, &["status"]).stdout),
            ("status as JSON", lab.ctl(primary, &["status", "--json"]).stdout),
            ("status on the standby", lab.ctl(standby, &["status"]).stdout),
            ("explain", lab.ctl(primary, &["explain", site.resource()]).stdout),
            ("history", lab.ctl_history(primary, &[])),
            ("notify", fs::read_to_string(&notified).unwrap_or_default()),
            ("the log", lab.log_text(primary)),
        ]
    };
    for (at, (what, _)) in reports().iter().enumerate() {
        wait_for(&format!("{what} shows the error"), || {
            let (_, text) = &reports()[at];
            text.contains(name) && text.contains("HTTP 500")
        });
    }
    let titles = lab.all_processes(primary).into_iter().filter_map(process::title).collect();
    let others = [("metrics", metrics(&site, primary)), ("the standby's log", lab.log_text(standby)), ("ps", titles)];
    for (what, text) in reports().into_iter().chain(others) {
        assert!(!text.contains("S3cret") && !text.contains("dXNlcjpTM2NyZXQ"), "{what} shows the password: {text}");
    }
    assert_eq!((starts(&site, primary), starts(&site, standby)), (1, 0), "the failure is only reported");
}

mod extended {
    use super::*;

    /// `HASTMON_BUSY_SECONDS` sets the duration of the load, and `HASTMON_TEST_PROGRAMS=DIR` selects a release build.
    #[test]
    #[ignore = "keeps the whole machine busy"]
    fn busy_processors_cause_no_failover() {
        let span: u32 =
            std::env::var("HASTMON_BUSY_SECONDS").map_or(60, |text| text.parse().expect("a number of seconds"));
        let Some((site, primary, standby)) = nginx_with(&format!("check {URL}\nrequire link {UPLINK}")) else { return };
        let (start, loops) = (now_ns(), 4 * std::thread::available_parallelism().unwrap().get());
        for _ in 0..loops {
            site.spawn("w", Path::new("timeout"), &[&span.to_string(), "sh", "-c", "while :; do :; done"]);
        }
        let (mut requests, mut unanswered) = (0, 0);
        while seconds(now_ns() - start) < f64::from(span) {
            requests += 1;
            unanswered += u32::from(site.server().as_deref() != Some(primary));
            assert_eq!((starts(&site, primary), starts(&site, standby)), (1, 0), "nginx was restarted or moved");
            pause(Duration::from_secs(1));
        }
        println!(
            "{span} s with {loops} busy loops, load average {}: {unanswered} of {requests} requests unanswered, {} failed attempts",
            fs::read_to_string("/proc/loadavg").unwrap().split(' ').next().unwrap(),
            probe_metric(&site, primary, "hastmon_probe_failures_total", URL).expect("the check runs"),
        );
        assert_undisturbed(&site, primary, standby);
        site.break_nginx(primary);
        assert_moves_to(&site, standby, primary);
    }
}

mod slow {
    use super::*;

    #[test]
    fn daemon_restart_moves_nothing_and_the_checks_resume() {
        let Some((site, primary, standby)) = nginx_with(&format!("check {URL}\nrequire link {UPLINK}\nlease 10"))
        else {
            return;
        };
        for nodes in [&[primary][..], &[primary, standby, "w"]] {
            nodes.iter().for_each(|node| site.lab.kill(node));
            nodes.iter().for_each(|node| site.lab.start(node));
            site.wait_complete(primary, standby);
            assert_undisturbed(&site, primary, standby);
        }
        assert_eq!(site.processes(primary, HELPER).len(), 1, "the helpers of the earlier daemons have exited");
        site.break_nginx(primary);
        assert_moves_to(&site, standby, primary);
    }

    #[test]
    fn killed_or_frozen_probe_helper_causes_no_failover() {
        let Some((site, primary, standby)) = nginx_with(&format!("check {URL}\nrequire link {UPLINK}")) else { return };
        let helper_after = |old: i32| {
            wait_some("a new helper runs", || site.processes(primary, HELPER).into_iter().find(|pid| *pid != old))
        };
        let killed = helper_after(0);
        process::signal(killed, Signal::KILL);
        let frozen = helper_after(killed);
        assert_undisturbed(&site, primary, standby);

        process::freeze(frozen);
        assert_undisturbed(&site, primary, standby);
        process::signal(frozen, Signal::CONT);
        assert_undisturbed(&site, primary, standby);

        process::freeze(frozen);
        helper_after(frozen);
        wait_for("the frozen helper is killed", || !process::alive(frozen));
        assert_undisturbed(&site, primary, standby);
        site.break_nginx(primary);
        assert_moves_to(&site, standby, primary);
    }

    #[test]
    fn only_the_address_moves_between_haproxy_hosts_when_a_requirement_fails() {
        let Some(site) = Site::new() else { return };
        let haproxy = |node| site.processes(node, &haproxy_path(&site, node));
        ["a", "b"].into_iter().for_each(|node| spawn_haproxy(&site, node));
        let process_on = |node| format!("on {node} {{ require process {} }}\n", haproxy_path(&site, node));
        let lines = format!("{}require tcp://127.0.0.1:80\nrequire link {UPLINK}", ["a", "b"].map(process_on).concat());
        let (first, second) = site.start(&lines);
        let untouched = haproxy(second);

        process::kill_all(|| haproxy(first));
        assert_moves_to(&site, second, first);
        wait_probe(&site, first, "haproxy", true);
        site.lab.wait_status(second, "primary", "run");
        let refused = site.lab.ctl(second, &["switchover", site.resource(), first]);
        assert!(refused.code != 0 && refused.stderr.contains("require"), "{refused:?}");

        // No node passes, so the address stays until one does.
        site.set_carrier(second, false);
        wait_probe(&site, second, UPLINK, true);
        assert_stays(LONG_ENOUGH, "the address stays", || has_address(&site, second));
        assert!(site.lab.ctl(second, &["status"]).stdout.contains("uplink has no carrier"));
        spawn_haproxy(&site, first);
        assert_moves_to(&site, first, second);

        // HAProxy runs, but refuses the probe's connections.
        site.set_carrier(second, true);
        site.wait_complete(first, second);
        let rule = "-w -I INPUT -i lo -p tcp --dport 80 -j REJECT";
        assert_eq!(run(site.lab.hosts().command(first, "iptables").args(rule.split(' '))).code, 0);
        assert_moves_to(&site, second, first);
        assert_eq!((haproxy(second), haproxy(first).len()), (untouched, 1));
    }

    #[test]
    fn probes_that_hang_or_flood_do_not_cost_the_lease() {
        let Some((site, primary, standby)) = nginx_with("on_check_failure log") else { return };
        let epoch = site.lab.res(primary).field("epoch").to_owned();
        File::create(site.lab.node_dir(primary).join("large")).unwrap().set_len(1 << 30).unwrap();
        site.spawn_nginx("w");
        site.hang_nginx("w");
        // An attempt lasts twice as long as the lease, so one that blocked the daemon would end the lease.
        let probes =
            ["command sleep 1000", "command yes", "http://127.0.0.1/backend", "http://127.0.0.1/large body absent"];
        let lines = probes.map(|probe| format!("check {probe} timeout 6 fall 1\n")).concat();
        reload_with(&site, &format!("on_check_failure log\n{lines}"));
        ["sleep", "yes", "/backend", "/large"].into_iter().for_each(|probe| wait_probe(&site, primary, probe, true));
        reload_with(&site, "on_check_failure log");
        wait_for("the commands are killed", || {
            ["sleep", "yes"].iter().all(|name| site.processes(primary, name).is_empty())
        });
        assert_undisturbed(&site, primary, standby);
        assert_eq!(site.lab.res(primary).field("epoch"), epoch);
    }
}
