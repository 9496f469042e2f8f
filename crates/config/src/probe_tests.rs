//! Tests of `check`, `require` and `on_check_failure`. The wording of their errors is in messages.txt.

use super::*;
use alloc::format;
use alloc::string::ToString as _;

fn file(lines: &str) -> String {
    format!("node a 192.0.2.1\nnode b 192.0.2.2\nresource r {{\nexec /x\n{lines}\n}}\n")
}

fn outcome(text: &str, node: &str) -> LoadOutcome {
    load(text, &NodeName::new(node).unwrap())
}

fn config(text: &str, node: &str) -> Config {
    let outcome = outcome(text, node);
    assert_eq!(outcome.diagnostics, [], "{text}");
    outcome.config.unwrap()
}

fn resource(lines: &str) -> Resource {
    config(&file(lines), "a").resources.remove(0)
}

fn probe(text: &str) -> Probe {
    resource(&format!("check {text}")).checks.remove(0)
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[test]
fn every_kind_of_probe_has_a_name_and_survives_a_dump() {
    for (text, name) in [
        ("http://127.0.0.1/health", "http://127.0.0.1/health"),
        (
            "https://[::1]:8443/a%20b?x=1&y=2 status 200-204,301 body \"a b\" ca /ca insecure",
            "https://[::1]:8443/a%20b",
        ),
        ("\"http://h/{x}\" host www.example.org:80 body status", "http://h/{x}"),
        ("tcp://[::1]:5432 rise 5", "tcp://[::1]:5432"),
        ("tcp://db:5432 interval 1", "tcp://db:5432"),
        ("unit postgresql@15-main fall 2", "unit postgresql@15-main"),
        ("process haproxy timeout 3", "process haproxy"),
        ("link eth1.20", "link eth1.20"),
        ("ping 192.0.2.254 fe80::1%eth0 \"rise\" fall 3", "ping 192.0.2.254 fe80::1%eth0 rise"),
        ("command /usr/bin/x -q \"fall\" 3 \"rise=4\"", "command /usr/bin/x"),
    ] {
        let config = config(&file(&format!("check {text}\nrequire {text}")), "a");
        let found = &config.resources[0];
        assert_eq!((found.checks[0].target.to_string().as_str(), &found.exec), (name, &"/x".into()));
        assert_eq!(found.checks, found.requirements);
        let again = self::config(&config.dump(), "a").resources.remove(0);
        assert_eq!((&again.checks, &again.requirements), (&found.checks, &found.requirements));
    }
}

#[test]
fn options_have_defaults_and_may_be_written_in_either_form_and_place() {
    let (second, target) = (Duration::from_secs(1), ProbeTarget::Link("eth1".into()));
    let plain = Probe { target, interval: second, timeout: second, fall: 2, rise: 2, is_paced: false };
    assert_eq!(probe("link eth1"), plain);
    let set = Probe { interval: second / 2, timeout: second * 3, fall: 4, rise: 5, is_paced: true, ..plain };
    assert_eq!(probe("link eth1 interval 500ms timeout 3 fall 4 rise 5"), set);
    assert_eq!(probe("interval=0.5 fall 4 link eth1 rise=5 timeout=3s"), set);
    let is_paced = |option| probe(&format!("link eth1 {option}")).is_paced;
    assert_eq!(["interval 1", "fall 2", "timeout 2", "rise 3"].map(is_paced), [true, true, false, false]);
}

#[test]
fn http_options_are_parsed() {
    let found = probe("insecure https://h/ status 404, 200-202 body=\"all well\" host=www ca /ca.pem");
    let expected = HttpProbe {
        url: "https://h/".into(),
        status: [200, 201, 202, 404].into(),
        body: Some("all well".into()),
        host: Some("www".into()),
        ca_file: Some("/ca.pem".into()),
        insecure: true,
    };
    assert_eq!(found.target, ProbeTarget::Http(expected));
    assert_eq!(probe("http://h status 2xx"), probe("http://h status=200-299"));
}

#[test]
fn only_trailing_unquoted_options_end_a_command() {
    for (text, words, fall) in [
        ("x -v fall 3 timeout=2", ["x", "-v"].as_slice(), 3),
        ("x \"fall\" 3", &["x", "fall", "3"], 2),
        ("x fall 3 -v", &["x", "fall", "3", "-v"], 2),
        ("x status web", &["x", "status", "web"], 2),
        ("timeout 5", &["timeout", "5"], 2),
    ] {
        let found = probe(&format!("command {text}"));
        assert_eq!((found.target, found.fall), (ProbeTarget::Command(strings(words)), fall), "{text}");
    }
}

#[test]
fn node_sections_add_probes_and_the_reaction_is_inherited() {
    let lines =
        "check link lo\non a { require link eth1 }\non b {\nrequire link ens2\ncheck unit x\non_check_failure log\n}";
    let text = format!("on_check_failure restart\n{}", file(lines));
    let short = short(&ConfigFiles::new("", text.clone().into())).unwrap();
    for text in [&text, &*short.with_secrets] {
        let [a, b] = ["a", "b"].map(|node| config(text, node).resources.remove(0));
        assert_eq!((a.checks.len(), a.on_check_failure), (1, CheckFailure::Restart));
        assert_eq!((b.checks.len(), b.on_check_failure), (2, CheckFailure::Log));
        assert_eq!([a.requirements, b.requirements], [[probe("link eth1")], [probe("link ens2")]]);
        assert_eq!(a.shared, b.shared);
    }
    let locations = SourceLocations::of(&ConfigFiles::new("/f", text.into()), &NodeName::new("b").unwrap());
    let found = ["link lo", "link ens2", "link eth1"].map(|text| locations.probe("r", &probe(text)));
    assert_eq!(found, [Some("/f:6"), Some("/f:9"), None]);
}

#[test]
fn the_limit_counts_the_probes_of_the_resource_and_the_node() {
    let with = |count| file(&format!("{}on b {{ check link lo }}", "require link lo\n".repeat(count)));
    assert!(outcome(&with(MAX_PROBES - 1), "a").config.is_some());
    assert!(outcome(&with(MAX_PROBES), "a").config.is_none());
}

#[test]
fn credentials_are_kept_but_never_shown() {
    for text in [
        "http://u:hunter2@h/",
        "http://hunter2@h/",
        "http://h/?a=1&token=hunter2",
        "command /x --password hunter2",
        "command /x https://u:hunter2@h/",
    ] {
        let text = file(&format!("check {text}"));
        let (config, short) = (config(&text, "a"), short(&ConfigFiles::new("", text.clone().into())).unwrap());
        let name = &config.resources[0].checks[0].target;
        let shown = format!("{config:?} {name} {} {}", config.dump(), short.masked);
        assert!(!shown.contains("hunter2") && short.with_secrets.contains("hunter2"), "{shown}");
        assert_ne!(config.digest(), self::config(&text.replace("hunter2", "hunter3"), "a").digest());
    }
}

#[test]
fn malformed_probes_are_errors_that_show_no_credentials() {
    for text in [
        "htp://u:hunter2@h/",
        "u:hunter2@h",
        "http://u:hunter2/x@h/",
        "http://u:12#hunter2@h/",
        "http://u:12 hunter2@h/",
        "http://u:{hunter2}@h/",
        "\"http://u:hunter2@h/",
        "http://hunter2@h:0/",
        "http://h/?s=hunter2 fall 0",
        "tcp://u:hunter2@h:1",
        "ping http://hunter2@h/",
        "command \"/x -phunter2 --password hunter2\"",
        "command /x --token hunter2$",
        "command /x --token hunter2 interval 0",
        "link lo\n}\ncheck http://hunter2@h/\nresource s {",
    ] {
        let text = file(&format!("check {text}"));
        let outcome = outcome(&text, "a");
        let shown: String = outcome.diagnostics.iter().map(|found| found.render("f", &text)).collect();
        assert!(outcome.config.is_none() && !shown.contains("hunter2"), "{text}{shown}");
    }
}

#[test]
fn probes_change_nothing_that_is_serialized_except_the_compared_settings() {
    let (plain, probed) = (resource(""), resource("check link lo\nrequire link lo\non_check_failure log"));
    assert!(plain.shared.iter().all(|(name, _)| !name.contains("check") && name != "require"));
    assert!(probed.shared.iter().count() + 2 <= MAX_SHARED, "parts need two more settings");
    let other = resource("check link eth1\nrequire link lo");
    let names: Vec<_> = probed.shared.differences(&other.shared).map(|(name, ..)| name).collect();
    assert_eq!(names, ["on_check_failure", "check"]);
    let probed = Resource { shared: plain.shared.clone(), ..probed };
    assert_eq!(serde_json::to_string(&probed).unwrap(), serde_json::to_string(&plain).unwrap());
}

#[test]
fn hosts_and_resources_may_be_named_like_the_keywords() {
    let text = "node check 192.0.2.1 require\nnode require 192.0.2.2\nresource check {\nunit x\nnodes check require\n\
        friends f\ncheck g\nrequire\ncheck link lo\n}";
    let found = outcome(text, "check").config.unwrap().resources.remove(0);
    let friends: Vec<_> = found.friends.iter().map(|friend| friend.text.as_str()).collect();
    assert!(["f", "check", "g", "require"].iter().all(|host| friends.contains(host)), "{friends:?}");
    assert_eq!((found.name.as_str(), found.checks), ("check", [probe("link lo")].into()));
}
