//! The health endpoints for load balancers.

use std::fs;

use super::{address, configure, get, send, start, switch_over, three_nodes, wait_reply};
use hastmon_harness::hosts::are_skipped;
use hastmon_harness::time::{wait_for, wait_some};

#[test]
fn only_the_primary_answers_200_and_only_with_a_quorum() {
    let lab = start(three_nodes());
    wait_reply(&lab, "a", "/primary/r%65s", 200, "this node is the primary\n");
    for method in ["GET", "HEAD", "OPTIONS"] {
        for (node, path, status) in [
            ("a", "/primary/res", 200),
            ("b", "/primary/res", 503),
            ("w", "/primary/res", 503),
            ("b", "/replica/res?lag=1MB", 503),
            ("b", "/replica/res?lag=much", 400),
            ("b", "/replica/res?log=1MB", 400),
            ("a", "/primary/other", 404),
            ("a", "/replica/%f", 404),
        ] {
            let reply = send(address(&lab, node), &format!("{method} {path} HTTP/1.0\r\nHost: any.example\r\n\r\n"));
            let lines = usize::from(method != "HEAD");
            assert_eq!((reply.status, reply.body.lines().count()), (status, lines), "{method} {path}: {reply:?}");
        }
    }
    lab.nodes().for_each(|node| wait_reply(&lab, node, "/health", 200, "in a quorum"));

    lab.freeze("a");
    wait_reply(&lab, "b", "/primary/res", 200, "");
    // The frozen service is still there. Its node must not attract clients even for a moment.
    lab.allow_overlap();
    lab.thaw("a");
    assert_ne!(get(&lab, "a", "/primary/res").status, 200);

    lab.power_off("a");
    lab.power_off("w");
    wait_reply(&lab, "b", "/health", 503, "not in a quorum for res");
    wait_reply(&lab, "b", "/primary/res", 503, "");
}

#[test]
fn primary_is_503_while_start_and_stop_run() {
    let lab = start(three_nodes());
    let answers = lab.dir().join("answers");
    for (node, hook) in [("a", "stop"), ("b", "start"), ("b", "stop")] {
        let request = format!("curl -s --noproxy '*' -o /dev/null http://{}/primary/res", address(&lab, node));
        lab.before_hook(node, hook, &format!("{request} -w '{hook} %{{http_code}}\\n' >>{}", answers.display()));
    }
    wait_reply(&lab, "a", "/primary/res", 200, "");
    switch_over(&lab, "res", "b");
    wait_reply(&lab, "b", "/primary/res", 200, "");
    lab.stop("b");
    let answers = fs::read_to_string(answers).unwrap();
    assert!(answers.lines().count() >= 3 && answers.lines().all(|line| line.ends_with(" 503")), "{answers}");
}

#[test]
fn failing_check_answers_503_unless_it_is_only_logged() {
    let lab = three_nodes().loopback();
    let [a, b] = ["a", "b"].map(|node| format!("on {node} {{ exec {} }}", lab.script(node).display()));
    let lines = "exec /bin/false\ncheck command /bin/false\non_check_failure log\nstart_timeout 3";
    configure(&lab, &format!("resource res {{\n{lines}\n{a}\n{b}\n}}\n"));
    ["w", "a"].into_iter().for_each(|node| lab.start(node));
    wait_for("the check fails", || lab.ctl("a", &["status", "--json"]).stdout.contains("/bin/false fails"));
    wait_reply(&lab, "a", "/primary/res", 200, "");

    // The pause keeps the service running while its check counts.
    assert_eq!(lab.ctl("a", &["pause", "res"]).code, 0);
    lab.write_config(&fs::read_to_string(lab.config()).unwrap().replace("on_check_failure log", ""));
    assert_eq!(lab.ctl("a", &["reload"]).code, 0);
    wait_reply(&lab, "a", "/primary/res", 503, "a health check fails");
}

#[test]
fn resource_of_requirements_alone_follows_the_node_that_meets_them() {
    if are_skipped() {
        return;
    }
    let lab = three_nodes().loopback();
    let name = lab.dir().file_name().unwrap().to_str().unwrap();
    let broken = |node| lab.node_dir(node).join("broken");
    let line = |node| format!("on {node} {{\nrequire command /usr/bin/test \"!\" -e {}\n}}\n", broken(node).display());
    configure(&lab, &format!("resource {name} {{\n{}{}}}\n", line("a"), line("b")));
    lab.start_all();
    let path = format!("/primary/{name}");
    let serves = |node| get(&lab, node, &path).status == 200;
    let (first, second) = wait_some("one serves", || [("a", "b"), ("b", "a")].into_iter().find(|pair| serves(pair.0)));

    fs::write(broken(first), "").unwrap();
    wait_for("the other node serves", || serves(second));
    assert!(!serves(first));
    lab.wait_status(first, "secondary", "stopped");

    fs::write(broken(second), "").unwrap();
    wait_reply(&lab, second, &path, 503, "a health check fails");
    fs::remove_file(broken(second)).unwrap();
    wait_for("it serves again", || serves(second));
    lab.nodes().for_each(|node| lab.power_off(node));
    fs::remove_dir_all(format!("/run/hastmon/resource-{name}")).unwrap();
}
