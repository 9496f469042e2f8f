//! The documents, the checks and the limits of the HTTP server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use serde_json::Value;

use super::{address, config_with_http, configure, get, send, start, three_nodes, wait_reply};
use hastmon_harness::lab::Lab;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some};
use hastmon_harness::web::write_script;

fn connect(lab: &Lab, node: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address(lab, node)).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

#[test]
fn reload_starts_and_stops_the_server_and_a_busy_port_is_retried() {
    let lab = three_nodes().loopback();
    lab.run_standard();
    let other_program = TcpListener::bind(address(&lab, "a")).unwrap();
    lab.write_config(&config_with_http(&lab));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("the error is logged", || lab.log_text("a").contains("is the port free?"));
    drop(other_program);
    wait_reply(&lab, "a", "/primary/res", 200, "");

    lab.write_config(&lab.standard_config());
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_for("nothing listens", || TcpStream::connect(address(&lab, "a")).is_err());
    assert_eq!(lab.count("a", "down res"), 0);
}

#[test]
fn documents_are_served_only_under_known_host_names() {
    let lab = start(three_nodes());
    let request =
        |start: &str, host: &str| send(address(&lab, "w"), &format!("{start} HTTP/1.0\r\nHost: {host}\r\n\r\n"));
    for path in ["/", "/main.js", "/status.json", "/cluster.json", "/events"] {
        for host in ["other.example", "w.other.example:8459", "127.0.0.1.other.example", ""] {
            assert_eq!(request(&format!("GET {path}"), host).status, 403, "{path} on {host}");
        }
    }
    for host in ["localhost:9000", "[::1]:8459", "W", "192.0.2.1"] {
        let reply = request("GET /", host);
        assert!(reply.status == 200 && reply.head.contains("content-security-policy: default-src 'none';"), "{host}");
    }
    assert!(request("GET /metrics", "other.example").body.contains("hastmon_build_info{"));
    assert_eq!(request("POST /", "w").status, 405);
    assert_eq!(request("GET /nothing", "w").status, 404);
    assert_eq!(request("no such request", "w").status, 400);
    for path in ["/status.json", "/cluster.json"] {
        wait_for("the primary is named", || {
            serde_json::from_str::<Value>(&get(&lab, "w", path).body).unwrap()["resources"][0]["runs_on"] == "a"
        });
    }
}

/// Waits until hastmonctl shows `output` on `node`, then checks that no route of any node serves the word "Hidden".
fn assert_hidden(lab: &Lab, node: &str, output: &str) {
    wait_for(output, || lab.ctl(node, &["status", "--json"]).stdout.contains(output));
    for node in lab.nodes() {
        // On an overloaded machine, a stream can time out before its first event.
        let history = wait_some("the history arrives", || {
            let events = BufReader::new(connect(lab, node, "GET /events HTTP/1.0\r\n\r\n")).lines();
            let lines = events.map_while(Result::ok).inspect(|line| assert!(!line.contains("Hidden"), "{line}"));
            lines.skip_while(|line| line != "event: history").nth(1)
        });
        assert!(history.contains("\"events\""), "{history}");
        for path in ["/status.json", "/cluster.json", "/metrics", "/health", "/primary/res", "/replica/res"] {
            let text = get(lab, node, path).body;
            assert!(!text.is_empty() && !text.contains("Hidden"), "{path}: {text}");
        }
    }
}

#[test]
fn failing_parts_are_served_by_name_only() {
    if hastmon_harness::hosts::are_skipped() {
        return;
    }
    let lab = three_nodes().loopback();
    let parts = [
        ("process", "/Hidden/program Hidden"),
        ("ocf", "heartbeat:none pin=Hidden"),
        ("filesystem", "/dev/Hidden /nonexistent ext4 pin=Hidden"),
        ("postgresql", "/dev/null/Hidden"),
        ("redis", "/dev/null/Hidden.conf"),
    ];
    let name = lab.dir().file_name().unwrap().to_str().unwrap();
    configure(&lab, &parts.map(|(part, words)| format!("resource {name}-{part} {{\n{part} {words}\n}}\n")).concat());
    lab.start_all();
    for part in ["process", "ocf heartbeat:none", "filesystem /nonexistent"] {
        wait_reply(&lab, "w", "/status.json", 200, &format!("{part}: […]"));
    }
    ["postgresql", "redis"].map(|part| format!("{name}-{part}")).iter().for_each(|resource| {
        wait_for("the copy has failed", || lab.ctl("w", &["status", "--json", resource]).stdout.contains("has failed"));
    });
    assert_hidden(&lab, "w", "Hidden");
    lab.nodes().for_each(|node| lab.power_off(node));
    parts.iter().for_each(|(part, _)| _ = std::fs::remove_dir_all(format!("/run/hastmon/resource-{name}-{part}")));
}

#[test]
fn output_and_arguments_of_programs_are_not_served() {
    let lab = three_nodes().set("on_check_failure", "log").in_resource("check command @PROBE@ Hidden").loopback();
    let probe = lab.dir().join("probe");
    write_script(&probe, "echo Hidden by the probe; exit 1");
    lab.write_config(&format!(
        "start_timeout 3\n{}",
        config_with_http(&lab).replace("@PROBE@", probe.to_str().unwrap())
    ));
    lab.run_standard();
    let check = |node, output| assert_hidden(&lab, node, output);
    wait_for("the check has failed", || lab.log_text("a").contains(" fails: "));
    check("a", "Hidden by the probe");
    wait_reply(&lab, "w", "/cluster.json", 200, "/probe fails on a: […]");
    lab.before_hook("b", "status", "echo 'not ready: Hidden by status'");
    check("b", "Hidden by status");
    wait_reply(&lab, "w", "/cluster.json", 200, "the script on b says that it is not ready");
    wait_reply(&lab, "w", "/metrics", 200, r#"hastmon_standby_ready{resource="res",standby="b"} 0"#);
    lab.before_hook("a", "start", "echo Hidden by start; exit 1");
    lab.kill_service("a", "res");
    check("a", "Hidden by start");
}

#[test]
fn silent_and_numerous_clients_do_not_keep_health_checks_out() {
    let lab = start(three_nodes());
    wait_reply(&lab, "a", "/primary/res", 200, "");
    let _streams: Vec<_> = (0..40).map(|_| connect(&lab, "a", "GET /events HTTP/1.0\r\n\r\n")).collect();
    wait_for("streams are refused", || send(address(&lab, "a"), "HEAD /events HTTP/1.0\r\n\r\n").status == 503);
    assert_eq!(get(&lab, "a", "/metrics").status, 200);

    let silent: Vec<_> = ["", "GET /heal"].repeat(150).into_iter().map(|sent| connect(&lab, "a", sent)).collect();
    assert_eq!(get(&lab, "a", "/primary/res").status, 200);
    assert!(hastmon_harness::process::descriptors(lab.pid("a")).len() < 250);
    assert_eq!(silent.last().unwrap().read(&mut [0]).unwrap(), 0, "an idle connection is closed");
    assert_eq!(lab.count("a", "down res"), 0);
}
