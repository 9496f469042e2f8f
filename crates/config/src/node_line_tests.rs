//! Tests for `node` lines: the derived settings, their interaction with `on` sections, and shortening a file.

extern crate std;

use super::*;
use alloc::string::ToString as _;
use alloc::{format, vec};

const THREE: &str = "secret \"a long random text\"\nnode a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\n";
const WEB: &str = "resource web {\n\texec /web\n}\n";

fn node(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

#[track_caller]
fn config_of(text: &str, name: &str) -> Config {
    let outcome = load(text, &node(name));
    let messages: String = outcome.diagnostics.iter().map(|found| found.render("f", text) + "\n").collect();
    assert_eq!(messages, "", "{text}");
    outcome.config.unwrap()
}

#[track_caller]
fn only(text: &str, name: &str) -> Resource {
    let mut config = config_of(text, name);
    assert_eq!(config.resources.len(), 1);
    config.resources.remove(0)
}

fn texts(list: &[Address]) -> String {
    list.iter().map(|address| address.text.as_str()).collect::<Vec<_>>().join(" ")
}

/// The remotes, friends, priority and initial role of a resource.
fn derived(resource: &Resource) -> (String, String, i32, Role) {
    (texts(&resource.remotes), texts(&resource.friends), resource.priority, resource.role_on_start)
}

#[test]
fn minimal_file_gives_a_cluster_that_starts_automatically() {
    let text = format!("{THREE}\n{WEB}");
    for (name, remotes, friends, priority, role) in [
        ("a", "192.0.2.2", "192.0.2.3", 10, Role::Secondary),
        ("b.example.org", "192.0.2.1", "192.0.2.3", 20, Role::Secondary),
        ("w", "192.0.2.1 192.0.2.2", "", 100, Role::Witness),
    ] {
        let resource = only(&text, name);
        assert_eq!(derived(&resource), (remotes.to_string(), friends.to_string(), priority, role), "{name}");
        assert_eq!(resource.nodes, ["a", "b", "w"]);
        let key = resource.key.unwrap();
        assert_eq!((key.algorithm, key.secret.as_bytes()), (Algorithm::Sha256, &b"a long random text"[..]));
        let s = Duration::from_secs;
        assert_eq!((resource.heartbeat_interval, resource.timeout), (s(1), s(2)));
        assert_eq!((resource.lease, resource.stop_timeout), (s(3), s(1)));
    }
}

#[test]
fn node_lines_and_on_sections_give_the_same_config() {
    let old = "key { algorithm SHA256 secret \"a long random text\" }
        heartbeat_interval 1 timeout 2 inherit_locale off
        resource web { exec /web
            on a { remote 192.0.2.2 friends 192.0.2.3 priority 10 role_on_start secondary }
            on b { remote 192.0.2.1 friends 192.0.2.3 priority 20 role_on_start secondary }
            on w { remote 192.0.2.1 192.0.2.2 role_on_start watchdog } }";
    let new = format!("{THREE}{WEB}");
    for name in ["a", "b", "w"] {
        let [old, new] = [old, &new].map(|text| config_of(text, name));
        assert_eq!(old.dump(), new.dump());
        let differences = |one: &Config, other: &Config| {
            one.resources[0]
                .shared
                .differences(&other.resources[0].shared)
                .map(|(name, ..)| name.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!((differences(&old, &new), differences(&new, &old)), (vec![], vec![]));
    }
}

#[test]
fn nodes_setting_selects_who_runs_and_the_rest_are_witnesses() {
    let text = "node a 192.0.2.1\nnode b 192.0.2.2\nnode c 192.0.2.3\nresource web {\nexec /web\nnodes c a\n}";
    assert_eq!(derived(&only(text, "c")), ("192.0.2.1".into(), "192.0.2.2".into(), 10, Role::Secondary));
    assert_eq!(derived(&only(text, "a")), ("192.0.2.3".into(), "192.0.2.2".into(), 20, Role::Secondary));
    assert_eq!(derived(&only(text, "b")), ("192.0.2.3 192.0.2.1".into(), String::new(), 100, Role::Witness));
    assert_eq!(only(text, "b").nodes, ["a", "b", "c"]);
    // `nodes` means the same when it follows another setting on the line.
    assert_eq!(only(&text.replace("\nnodes", " nodes"), "c").priority, 10);
}

#[test]
fn on_section_overrides_derived_settings() {
    let own = "on a { remote 10.0.0.2 friends 10.0.0.3 priority 5 role_on_start init } on w { role_on_start init }";
    let text = format!("{THREE}resource web {{ exec /web friends 192.0.2.9 role_on_start primary {own} }}");
    assert_eq!(derived(&only(&text, "a")), ("10.0.0.2".into(), "10.0.0.3".into(), 5, Role::Init));
    assert_eq!(derived(&only(&text, "b")), ("192.0.2.1".into(), "192.0.2.3 192.0.2.9".into(), 20, Role::Primary));
    assert_eq!(only(&text, "w").role_on_start, Role::Init);
    // A role set for all nodes does not apply to a witness.
    let text = text.replace("on w { role_on_start init }", "");
    assert_eq!(only(&text, "w").role_on_start, Role::Witness);
}

#[test]
fn failback_makes_the_first_node_start_as_primary() {
    let text = format!("{THREE}failback on\n{WEB}");
    let found = ["a", "b", "w"].map(|name| only(&text, name)).map(|resource| resource.role_on_start);
    assert_eq!(found, [Role::Primary, Role::Secondary, Role::Witness]);
}

#[test]
fn default_listen_address_follows_the_node_line() {
    let text =
        "node a [2001:db8::1]:99\nnode b tcp4://b.example.org:7\nwitness w w.example.org\nresource web { exec /x }";
    for (name, listen) in [("a", "tcp6://[::]:99"), ("b", "tcp4://0.0.0.0:7"), ("w", "tcp://[::]:8458")] {
        let found = config_of(&format!("secret \"of this test alone\"\n{text}"), name).listen;
        assert_eq!((found.text.as_str(), found.text.parse()), (listen, Ok(found.clone())));
    }
    assert_eq!(config_of(text, "w").listen.text, "tcp4://0.0.0.0:8458");
}

#[test]
fn node_may_have_an_address_in_each_network() {
    let text = "node a 192.0.2.1:7 10.0.0.1\nnode b b.example.org [2001:db8::2]\nwitness w 192.0.2.3\nresource web { exec /x }";
    let paths = |list: &[Address]| {
        let words = |address: &Address| address.paths().map(|path| format!("{path}:{}", path.port)).collect::<Vec<_>>();
        list.iter().flat_map(words).collect::<Vec<_>>().join(" ")
    };
    let a = only(text, "a");
    // Both addresses are one node, displayed by the first.
    assert_eq!(
        (texts(&a.remotes), paths(&a.remotes)),
        ("b.example.org".into(), "b.example.org:8458 [2001:db8::2]:8458".into())
    );
    assert_eq!(paths(&a.own_addresses), "192.0.2.1:7:7 10.0.0.1:7");
    assert_eq!(paths(&only(text, "w").remotes), "192.0.2.1:7:7 10.0.0.1:7 b.example.org:8458 [2001:db8::2]:8458");
    for (name, listen) in [("a", "tcp4://0.0.0.0:7"), ("b", "tcp6://[::]:8458")] {
        let config = config_of(text, name);
        assert_eq!(config.listen.text, listen);
        // The dump loads with the same remotes.
        let again = config_of(&config.dump().replace("********", "x"), name);
        assert_eq!(again.resources[0].remotes, config.resources[0].remotes);
    }
    assert!(
        shortened(text, &["a", "b", "w"])
            .starts_with("node a 192.0.2.1:7 10.0.0.1\nnode b b.example.org [2001:db8::2]\n")
    );
}

#[test]
fn remote_joins_several_addresses_of_a_node_with_plus() {
    let text = "resource r { exec /x on a { remote \"192.0.2.2+10.0.0.2\" 192.0.2.3 } on b { remote none } on c { remote none } }";
    let remotes = only(text, "a").remotes;
    assert_eq!(remotes.iter().map(|remote| remote.paths().count()).collect::<Vec<_>>(), [2, 1]);
    for wrong in ["192.0.2.2+", "+192.0.2.2", "192.0.2.2+10.0.0.2:0"] {
        assert!(wrong.parse::<Address>().is_err(), "{wrong}");
    }
}

#[test]
fn derived_durations_are_always_valid() {
    for (settings, timeout_ms, lease_ms) in [
        ("heartbeat_interval 100ms", 200, 300),
        ("heartbeat_interval 10s", 5000, 30_000),
        ("stop_timeout 20s", 2000, 20_000),
    ] {
        let resource = only(&format!("{settings}\n{THREE}{WEB}"), "a");
        let found = (resource.timeout.as_millis(), resource.lease.as_millis());
        assert_eq!(found, (timeout_ms, lease_ms), "{settings}");
    }
}

#[test]
fn old_files_may_use_contextual_keywords_as_host_names() {
    let text = "friends node witness\n\tinclude\n\tnodeA nodes\n\tfailback\nresource r { exec /x on a { remote node\nnodes include\nwitness x } }";
    let config = config_of(text, "a");
    assert_eq!(texts(&config.friends), "node witness include nodeA nodes failback");
    assert_eq!(texts(&config.resources[0].remotes), "node nodes include witness x");
    assert_eq!(config_of("listen node\nresource node { exec /x on a { remote b } }", "a").listen.text, "node");
    // A contextual keyword that begins a line, has a value and is allowed there is a parameter.
    let text = format!("friends x\n{THREE}{WEB}");
    assert_eq!(texts(&config_of(&text, "a").friends), "x");
}

/// Shortens a file and checks, by comparing dumps, that it means the same on all of its nodes.
#[track_caller]
fn shortened(text: &str, names: &[&str]) -> String {
    let files = ConfigFiles::new("f", Zeroizing::new(text.to_string()));
    let short = short(&files).unwrap();
    for name in names {
        let [old, new] = [text, &short.with_secrets].map(|text| load(text, &node(name)).config.unwrap());
        // The file without `node` lines has this by default.
        assert_eq!(old.dump(), new.dump().replace("\tprimary_needs_peer on\n", ""), "{}", *short.with_secrets);
        let keys = |config: &Config| config.resources.iter().map(|resource| resource.key.clone()).collect::<Vec<_>>();
        assert_eq!(keys(&old), keys(&new));
    }
    String::clone(&short.with_secrets)
}

#[test]
fn legacy_file_is_shortened_to_node_lines() {
    let text = shortened(include_str!("recorded/key-SHA256.conf"), &["a", "b", "w"]);
    assert_eq!(
        text,
        "secret \"s3cret-for-SHA256\"
node a tcp4://10.77.0.1
node b tcp4://10.77.0.2
witness w tcp4://10.77.0.3
role_on_start init
complaint_count 1
inherit_locale on

resource res {
	exec /lab/res.sh
	on a { priority 0 }
	on b { priority 1 }
	on w { role_on_start init }
}
"
    );
    assert!(
        shortened(include_str!("recorded/key-MD5.conf"), &["a"]).starts_with("key { algorithm MD5 secret \"s3cret")
    );
    shortened(include_str!("recorded/nokey.conf"), &["a", "b", "w"]);
}

#[test]
fn short_file_is_unchanged_by_shortening() {
    let text = format!("{THREE}\n{WEB}");
    assert_eq!(shortened(&text, &["a", "b", "w"]), text);
    let text =
        format!("{THREE}stop_timeout 10s\non b {{ statedir /b }}\n\nresource web {{\n\texec /web\n\tnodes b\n}}\n");
    assert_eq!(shortened(&text, &["a", "b", "w"]), text);
}

#[test]
fn common_settings_are_written_once() {
    let resource = |name: &str, more: &str| {
        format!(
            "resource {name} {{ exec /x heartbeat_interval 2 attempts 7 {more} key {{ algorithm SHA256 secret s }}
            on a {{ remote 192.0.2.2 priority 3 role_on_start primary }} on b {{ remote 192.0.2.1 role_on_start secondary }} }}\n"
        )
    };
    let text = [resource("r", ""), resource("s", "attempts 9"), resource("t", "stop_timeout 1")].concat();
    // A duplicate setting would cause a warning.
    let text = text.replace("attempts 7 attempts 9", "attempts 9");
    let short = shortened(&text, &["a", "b"]);
    assert_eq!(short.matches("heartbeat_interval").count(), 1, "{short}");
    assert_eq!((short.matches("attempts 7").count(), short.matches("attempts").count()), (1, 2), "{short}");
    assert_eq!((short.matches("priority").count(), short.matches("failback on").count()), (2, 1), "{short}");
    assert_eq!((short.matches("exec").count(), short.matches("secret").count()), (1, 1), "{short}");
}

#[test]
fn file_with_ambiguous_addresses_keeps_its_sections() {
    let friends = "friends 10.81.0.1 10.81.0.2 10.81.0.3 10.81.0.4 10.81.0.5";
    let text = format!(
        "resource disk {{ exec /bin/true {friends} complaint_count 10 on n1 {{ remote 10.81.0.2 priority 0 }}
        on n2 {{ remote 10.81.0.1 priority 1 }} on n3 {{ remote 10.81.0.1 10.81.0.2 }}
        on n4 {{ remote 10.81.0.1 10.81.0.2 }} on n5 {{ remote 10.81.0.1 10.81.0.2 }} }}"
    );
    let short = shortened(&text, &["n1", "n2", "n3", "n4", "n5"]);
    assert!(!short.contains("node ") && short.contains("on n5 { remote 10.81.0.1 10.81.0.2 }"), "{short}");
}

#[test]
fn masked_short_file_contains_no_secret() {
    for text in [format!("{THREE}{WEB}"), include_str!("recorded/key-MD5.conf").to_string()] {
        let short = short(&ConfigFiles::new("f", Zeroizing::new(text))).unwrap();
        assert!(short.masked.contains("********"), "{}", short.masked);
        assert!(!short.masked.contains("random") && !short.masked.contains("s3cret"), "{}", short.masked);
    }
}
