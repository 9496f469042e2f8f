//! Tests of configuration loading as a whole: every message, inheritance, recorded files, and properties that hold for
//! any text.

extern crate std;

use super::params::{Name, PARAMETERS, Parameter, Scope, ValueKind};
use super::*;
use alloc::format;
use alloc::string::ToString as _;
use proptest::collection::vec;
use proptest::prelude::*;

/// Golden cases: `=== title`, the file text, `---` and the expected diagnostics. The node is `a`, or the name after `@`
/// in the title.
const MESSAGES: &str = include_str!("messages.txt");

fn node(name: &str) -> NodeName {
    NodeName::new(name).unwrap()
}

fn rendered(text: &str, name: &str) -> String {
    let outcome = load(text, &node(name));
    let has_errors = outcome.diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error);
    assert_eq!(outcome.config.is_none(), has_errors);
    let lines: Vec<_> = outcome.diagnostics.iter().map(|diagnostic| diagnostic.render("f", text) + "\n").collect();
    lines.join("")
}

/// After changing a message on purpose, run `BLESS=1 cargo test -p hastmon-config` and review the diff.
#[test]
fn every_message_matches_the_golden_file() {
    let mut actual = String::new();
    for case in MESSAGES.split("=== ").skip(1) {
        let (title, rest) = case.split_once('\n').unwrap();
        let host = title.split_once('@').map_or("a", |(_, host)| host);
        let text = rest.split_once("---\n").map_or(rest, |(text, _)| text);
        actual += &format!("=== {title}\n{text}---\n{}", rendered(text, host));
    }
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/src/messages.txt"), &actual).unwrap();
    } else {
        for (expected, actual) in MESSAGES.split("=== ").zip(actual.split("=== ")) {
            assert_eq!(expected, actual);
        }
    }
}

/// Loads a text that must have no diagnostics.
fn config_of(text: &str, name: &str) -> Config {
    let outcome = load(text, &node(name));
    assert_eq!(outcome.diagnostics, [], "{text}");
    outcome.config.unwrap()
}

#[test]
fn recorded_legacy_files_load_without_diagnostics_on_every_node() {
    for (text, key) in [
        (include_str!("recorded/nokey.conf"), None),
        (include_str!("recorded/errors.conf"), None),
        (include_str!("recorded/key-MD5.conf"), Some(Algorithm::Md5)),
        (include_str!("recorded/key-SHA1.conf"), Some(Algorithm::Sha1)),
        (include_str!("recorded/key-SHA256.conf"), Some(Algorithm::Sha256)),
        (include_str!("recorded/key-RIPEMD160.conf"), Some(Algorithm::Ripemd160)),
    ] {
        let [a, b, w] = ["a", "b", "w"].map(|name| config_of(text, name).resource("res").unwrap().clone());
        assert_eq!(a.remotes, ["tcp4://10.77.0.2".parse().unwrap()]);
        assert_eq!(a.friends, ["tcp4://10.77.0.3".parse().unwrap()]);
        assert_eq!(w.remotes.len(), 2);
        assert_eq!((a.priority < b.priority, w.priority), (true, DEFAULT_PRIORITY));
        for resource in [a, b, w] {
            assert_eq!(resource.exec, "/lab/res.sh".into());
            assert_eq!(resource.nodes, ["a", "b", "w"]);
            assert_eq!(resource.timeout, Duration::from_secs(2));
            assert_eq!(resource.heartbeat_interval, Duration::from_secs(1));
            assert_eq!(resource.complaint_interval, Duration::from_secs(60));
            assert_eq!(resource.attempts, DEFAULT_ATTEMPTS);
            let expected = key.map(|algorithm| (algorithm, format!("s3cret-for-{algorithm}")));
            let found = resource.key.as_ref().map(|key| (key.algorithm, key.secret.as_bytes()));
            assert_eq!(found, expected.as_ref().map(|(algorithm, secret)| (*algorithm, secret.as_bytes())));
        }
    }
}

#[test]
fn unset_parameters_have_the_documented_defaults() {
    let config = config_of("resource r { exec /x on a { remote none } }", "a");
    assert_eq!(
        config.dump(),
        "# As node a understands it. Secrets are masked, other nodes are only named.
control uds:///var/run/hastmonctl
listen tcp4://0.0.0.0:8458
statedir STATEDIR
history 16M
realtime off
hardware_watchdog off
max_hooks 16

resource r {
	exec /x
	weight 0
	role_on_start init
	auto_takeover on
	attempts 5
	timeout 5s
	heartbeat_interval 10s
	complaint_count 3
	complaint_interval 1m
	lease 30s
	start_timeout 1m
	stop_timeout 10s
	status_timeout 10s
	hook_timeout 30s
	fence_timeout 1m
	fence_delay 5s
	fence_required off
	fence_shared off
	on_stop_failure log
	inherit_locale on
	on a {
		remote none
		priority 100
	}
}
"
        .replace("STATEDIR", if cfg!(target_os = "freebsd") { "/var/db/hastmon" } else { "/var/lib/hastmon" })
    );
}

/// Loads one resource with these top-level settings. Returns it and the diagnostic messages.
fn timed(settings: &str) -> (Resource, Vec<String>) {
    let outcome = load(&format!("{settings}\nresource r {{ exec /x on a {{ remote b }} }}"), &node("a"));
    let messages = outcome.diagnostics.into_iter().map(|found| found.message).collect();
    (outcome.config.unwrap().resources.remove(0), messages)
}

#[test]
fn lease_and_stop_timeout_follow_the_heartbeat() {
    for (settings, lease_ms, stop_ms) in [
        ("", 30_000, 10_000),
        ("heartbeat_interval 2", 6_000, 2_000),
        ("heartbeat_interval 25ms timeout 25ms", 75, 25),
        ("heartbeat_interval 2 complaint_count 0", 4_000, 2_000),
        ("heartbeat_interval 2 complaint_count 1", 4_000, 2_000),
        ("heartbeat_interval 2 complaint_count 5 stop_timeout 7", 10_000, 7_000),
        ("heartbeat_interval 2 lease 10 complaint_count 7", 10_000, 2_000),
    ] {
        let (resource, messages) = timed(settings);
        assert_eq!(resource.lease, Duration::from_millis(lease_ms), "{settings}");
        assert_eq!(resource.stop_timeout, Duration::from_millis(stop_ms), "{settings}");
        // The default `timeout` of 5 s causes a warning when the lease is 4 s.
        assert_eq!(messages.len(), usize::from(lease_ms == 4_000), "{settings}: {messages:?}");
    }
}

#[test]
fn node_lines_divide_the_default_lease_among_the_witnesses_and_sections_do_not() {
    let lease = |text: &str| {
        let text = format!("heartbeat_interval 1\ncomplaint_count 12\n{text}");
        config_of(&text, "a").resources[0].lease.as_secs()
    };
    let sections = "on a { remote b }\n on b { remote a }\n on w { remote a b }\n on x { remote a b }";
    assert_eq!(lease(&format!("timeout 2\nresource r {{ exec /x\n {sections} }}")), 12);
    let lines = "node a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nwitness x 192.0.2.4";
    assert_eq!(lease(&format!("{lines}\nresource r {{ exec /x }}")), 6);
    assert_eq!(lease(&format!("{lines}\nresource r {{ exec /x stop_timeout 8 }}")), 8);
}

#[test]
fn a_file_that_needs_the_complaints_of_several_witnesses_divides_the_default_lease() {
    let lease = |count: u32| {
        let witnesses = "on c { remote a b }\n on d { remote a b }\n on e { remote a b }";
        let text = format!(
            "complaint_count {count}\nresource r {{ exec /x on a {{ remote b }} on b {{ remote a }}\n{witnesses} }}"
        );
        load(&text, &node("a")).config.unwrap().resources[0].lease.as_secs()
    };
    // One witness complains six times within the default complaint_interval.
    assert_eq!([6, 10, 30].map(lease), [60, 30, 100]);
}

#[test]
fn only_scripts_without_node_lines_inherit_locale_by_default() {
    let inherits = |text: &str| config_of(text, "a").resources[0].inherit_locale;
    assert!(inherits("resource r { exec /x on a { remote b } }"));
    assert!(!inherits("inherit_locale off\nresource r { exec /x on a { remote b } }"));
    assert!(!inherits("resource r { unit web\n on a { remote b } }"));
    assert!(!inherits("node a 192.0.2.1\nresource r { exec /x }"));
    assert!(inherits("node a 192.0.2.1\nresource r { exec /x inherit_locale on }"));
}

#[test]
fn legacy_file_with_maximum_durations_is_accepted() {
    let (resource, messages) =
        timed("heartbeat_interval 86400 complaint_count 10000 timeout 86400 complaint_interval 2592000");
    assert_eq!(resource.lease + resource.stop_timeout, Duration::from_secs(2_592_000 * 100 / 101));
    assert_eq!(messages.len(), 1, "{messages:?}");
    assert!(messages[0].starts_with("complaint_interval 720h is shorter than"), "{messages:?}");
}

#[test]
fn subsecond_durations_are_dumped_as_written() {
    let config = config_of(
        "heartbeat_interval 25ms timeout 40ms complaint_interval 100ms lease 60ms stop_timeout 5ms
        resource r { exec /x on a { remote b } }",
        "a",
    );
    let dump = config.dump();
    for line in
        ["heartbeat_interval 25ms", "timeout 40ms", "complaint_interval 100ms", "lease 60ms", "stop_timeout 5ms"]
    {
        assert!(dump.contains(&format!("\t{line}\n")), "{line}: {dump}");
    }
    assert_eq!(load(&dump, &node("a")).config.map(unshared), Some(unshared(config)));
}

/// Clears the fields derived from the whole file, which a dump of one node cannot reproduce.
fn unshared(mut config: Config) -> Config {
    for resource in &mut config.resources {
        (resource.shared, resource.own_addresses) = (SharedSettings::default(), Vec::new());
        resource.peer_names.clear();
        // The dump leaves this setting out where it is off without an effect.
        resource.pair.primary_needs_peer = Some(resource.pair_mode().is_none());
    }
    config
}

#[test]
fn daemon_and_fence_settings_are_inherited_correctly() {
    let config = config_of(
        "statedir /var/state realtime off fence /top on_stop_failure reboot
        on a { realtime on statedir \"/own state\" } on b { statedir /other }
        resource r { exec /x fence /middle on a { remote b fence /own on_stop_failure fence } on b { remote a } }
        resource s { exec /x on a { remote b } }",
        "a",
    );
    assert_eq!((config.statedir.as_str(), config.realtime), ("/own state", true));
    let fences = |at: usize| (config.resources[at].fence.as_deref(), config.resources[at].on_stop_failure);
    assert_eq!(fences(0), (Some("/own"), StopFailure::Fence));
    assert_eq!(fences(1), (Some("/top"), StopFailure::Reboot));
    assert_eq!(load(&config.dump(), &node("a")).config.map(unshared), Some(unshared(config)));
}

#[test]
fn history_notify_and_metrics_settings_are_resolved_and_checked() {
    let config = config_of(
        "history 1G notify /top metrics 9459 on a { history 512k }
        resource r { exec /x on a { remote b notify /own } }
        resource s { exec /x on a { remote b } }",
        "a",
    );
    assert_eq!((config.history_bytes, config.notify.as_deref()), (512 << 10, Some("/top")));
    assert_eq!(config.metrics.as_ref().map(|address| address.port), Some(9459));
    let notified: Vec<_> = config.resources.iter().map(|resource| resource.notify.as_deref()).collect();
    assert_eq!(notified, [Some("/own"), Some("/top")]);
    assert_eq!(load(&config.dump(), &node("a")).config, Some(config));
    let messages = rendered("metrics [::1 resource r { exec /x on a { remote b } }", "a");
    assert!(messages.contains("is not an address") && messages.contains("without a port it is 9458"), "{messages}");
}

/// A minimal file for node `a` that sets a parameter to the given value in each given scope.
fn file_with(parameter: &Parameter, values: &[(Scope, String)], inner_first: bool) -> String {
    let set = |scope| {
        let value = values.iter().find(|(set, _)| *set == scope);
        value.map_or(String::new(), |(_, value)| format!("{} {value}\n", parameter.keyword))
    };
    let exec = if parameter.name == Name::Exec { "" } else { "exec /base\n" };
    let remote = if parameter.name == Name::Remote { "" } else { "remote base\n" };
    let exec = match parameter.name {
        Name::OnStopFailure | Name::FenceRequired => "exec /base fence /base\n",
        Name::OnCheckFailure => "exec /base check link lo\n",
        Name::StopTimeout | Name::KillTimeout => "exec /base lease 1h\n",
        _ => exec,
    };
    let own = format!("on a {{ {remote}{} }}\non b {{ remote none }}\n", set(Scope::ResourceNode));
    let outer = format!("on a {{\n{} }}\non b {{ }}\n", set(Scope::TopNode));
    let inner = set(Scope::Resource);
    if inner_first {
        let top = set(Scope::Top);
        format!("resource r {{ {own}{inner}{exec} }}\n{outer}{top}")
    } else {
        let top = set(Scope::Top);
        format!("{top}{outer}resource r {{ {exec}{inner}{own} }}\n")
    }
}

/// A different value for each of the four scopes, as the dump writes it.
fn sample(kind: ValueKind, index: usize) -> String {
    match kind {
        ValueKind::Path => format!("/script{index}"),
        ValueKind::Control => format!("uds:///socket{index}"),
        ValueKind::Address => format!("host{index}"),
        ValueKind::MetricsAddress => format!("192.0.2.{}:9458", 1 + index),
        ValueKind::Size { .. } => format!("{}M", 1 + index),
        ValueKind::Addresses { .. } => format!("host{index} other{index}:1"),
        ValueKind::Duration { .. } => format!("{}s", 61 + index),
        ValueKind::Count { .. } => format!("{}", 1 + index),
        ValueKind::Priority => format!("{index}"),
        ValueKind::Weight => format!("-{}", 1 + index),
        ValueKind::Role => Role::ALL[index].to_string(),
        ValueKind::Switch => ["off", "on"][index % 2].to_owned(),
        ValueKind::Device => ["on", "off", "/dev/watchdog1"][index % 3].to_owned(),
        ValueKind::StopFailure => StopFailure::ALL[index % 3].as_str().to_owned(),
        ValueKind::CheckFailure => CheckFailure::ALL[index % 3].as_str().to_owned(),
        ValueKind::Secret => format!("\"secret number {index}\""),
        ValueKind::Algorithm | ValueKind::Section { .. } | ValueKind::Node | ValueKind::Names => unreachable!(),
        ValueKind::Route
        | ValueKind::ClientProxy
        | ValueKind::Alert
        | ValueKind::FenceAgent
        | ValueKind::SecretFile
        | ValueKind::Instance => unreachable!(),
        ValueKind::PublicKey => format!("{index:064}"),
        ValueKind::Group => format!("group{index}"),
        ValueKind::Lag | ValueKind::Replication | ValueKind::Include | ValueKind::Part | ValueKind::Probe => {
            unreachable!()
        }
    }
}

#[test]
fn innermost_section_wins_regardless_of_file_order() {
    let inner_to_outer = [Scope::ResourceNode, Scope::Resource, Scope::TopNode, Scope::Top];
    for parameter in PARAMETERS
        .iter()
        .filter(|parameter| parameter.is_allowed(Scope::ResourceNode) || parameter.is_allowed(Scope::Top))
    {
        // A secret is never shown, and has a test of its own.
        // Probes add up instead of overriding each other.
        if is_structural(parameter) || matches!(parameter.kind, ValueKind::Secret | ValueKind::Probe) {
            continue;
        }
        for chosen in 1_u8..16 {
            let values: Vec<_> = inner_to_outer
                .into_iter()
                .enumerate()
                .filter(|(index, scope)| chosen & (1 << index) != 0 && parameter.is_allowed(*scope))
                .map(|(index, scope)| (scope, sample(parameter.kind, index)))
                .collect();
            let Some((_, expected)) = values.first() else { continue };
            for inner_first in [true, false] {
                let text = file_with(parameter, &values, inner_first);
                let outcome = load(&text, &node("a"));
                let config = outcome.config.unwrap_or_else(|| panic!("{text}\n{}", rendered(&text, "a")));
                let found = dump::value(&config.resources[0], parameter.name)
                    .or_else(|| dump::top_value(&config, parameter.name))
                    .or_else(|| (parameter.name == Name::RemoteApply).then(|| "off".to_owned()));
                assert_eq!(found.as_ref(), Some(expected), "{text}");
            }
        }
    }
}

#[test]
fn resources_inherit_top_level_friends() {
    let config = config_of(
        "friends f\non a { friends g }\nresource r { exec /x on a { remote b friends h } }\nresource s { exec /x on a { remote b } }",
        "a",
    );
    let texts = |list: &[Address]| list.iter().map(|address| address.text.clone()).collect::<Vec<_>>();
    assert_eq!(texts(&config.friends), ["g"]);
    assert_eq!(texts(&config.resources[0].friends), ["h"]);
    assert_eq!(texts(&config.resources[1].friends), ["g"]);
}

#[test]
fn resource_key_overrides_top_level_key() {
    let config = config_of(
        "resource r { exec /x key { secret \"a\\\"b\" algorithm SHA1 } on a { remote b } }
        resource s { exec /x on a { remote b } }
        key { algorithm SHA256 secret outer }",
        "a",
    );
    let keys: Vec<_> = config.resources.iter().filter_map(|resource| resource.key.as_ref()).collect();
    assert_eq!((keys[0].algorithm, keys[0].secret.as_bytes()), (Algorithm::Sha1, &b"a\"b"[..]));
    assert_eq!((keys[1].algorithm, keys[1].secret.as_bytes()), (Algorithm::Sha256, &b"outer"[..]));
    assert!(config.dump().contains("\tkey { algorithm SHA1 secret \"********\" }\n"));
}

#[test]
fn node_matches_by_full_name_or_else_short_name() {
    let text = "resource r { exec /x on a { remote short } on a.b { remote full } on a.c { remote none } }";
    for (name, remote) in
        [("a", Some("short")), ("a.x", Some("short")), ("a.b", Some("full")), ("b", None), ("a.b.c", Some("short"))]
    {
        let config = load(text, &node(name)).config;
        assert_eq!(config.as_ref().map(|config| config.resources[0].remotes[0].text.as_str()), remote, "{name}");
        if let Some(config) = config {
            assert_eq!(config.node, name);
            assert_eq!(load(&config.dump(), &node(name)).config.map(unshared), Some(unshared(config)));
        }
    }
}

#[test]
fn invalid_node_names_are_rejected() {
    for name in ["", "a\nb", &"a".repeat(MAX_NAME_LEN + 1)] {
        assert_eq!(NodeName::new(name), Err(InvalidNodeName));
    }
    assert_eq!(NodeName::new("a.example.org").map(|name| name.as_str().to_owned()), Ok("a.example.org".to_owned()));
}

#[test]
fn keywords_can_be_names_and_quoted_values() {
    let text = "resource exec { exec /x on on\n{ remote \"on\" b friends \"exec\" } }resource\n\"on\"{exec /y on \"on\"{remote b}}";
    let config = config_of(text, "on");
    let names: Vec<_> = config.resources.iter().map(|resource| resource.name.as_str()).collect();
    assert_eq!(names, ["exec", "on"]);
    assert_eq!(config.resource("exec").unwrap().remotes[0].text, "on");
    assert_eq!(load(&config.dump(), &node("on")).config.map(unshared), Some(unshared(config)));
}

#[test]
fn limits_accept_the_maximum_and_reject_one_more() {
    let list = |count: usize| (0..count).map(|index| format!(" h{index}")).collect::<String>();
    let errors =
        |text: &str| load(text, &node("a")).diagnostics.iter().map(|found| found.message.clone()).collect::<Vec<_>>();
    let remotes = |count| format!("resource r {{ exec /x on a {{ remote{} }} }}", list(count));
    let friends = |count| format!("friends{}\n{}", list(count), remotes(1));
    let nodes = |count: usize| (1..count).map(|index| format!("on n{index} {{ remote a }}")).collect::<String>();
    let nodes = |count| format!("resource r {{ exec /x on a {{ remote none }} {} }}", nodes(count));
    let named = |len| format!("resource {} {{ exec /x on a {{ remote b }} }}", "n".repeat(len));
    let exec = |len| format!("resource r {{ exec /{} on a {{ remote b }} }}", "x".repeat(len - 1));
    let control = |len| format!("control /{}\n{}", "x".repeat(len - 1), remotes(1));
    let many = |count: usize| {
        (0..count).map(|index| format!("resource r{index}{{on a{{remote b}}}}")).collect::<String>() + " exec /x"
    };
    let long = |len: usize| remotes(1) + &" ".repeat(len - remotes(1).len());
    type Case<'a> = (&'a dyn Fn(usize) -> String, usize, &'a str);
    let cases: [Case<'_>; 8] = [
        (&remotes, MAX_REMOTES, "`remote` lists more than 64 addresses"),
        (&friends, MAX_FRIENDS, "`friends` lists more than 256 addresses"),
        (&nodes, MAX_NODES, "there are more than 65 sections for nodes here"),
        (&named, MAX_NAME_LEN, "the name has more than 255 bytes"),
        (&exec, MAX_PATH_LEN, "the path has more than 1023 bytes"),
        (&control, MAX_SOCKET_PATH_LEN, "the path has more than 103 bytes"),
        (&many, MAX_RESOURCES, "there are more than 10000 resources"),
        (&long, MAX_FILE_LEN, "the file has more than 8192 KiB"),
    ];
    for (text, limit, message) in cases {
        assert_eq!(errors(&text(limit)), [""; 0]);
        assert_eq!(errors(&text(limit + 1)), [message]);
    }
}

#[test]
fn errors_beyond_the_limit_are_only_counted() {
    let text = "timeout x\n".repeat(MAX_SHOWN + 2);
    let outcome = load(&text, &node("a"));
    let errors = outcome.diagnostics.iter().filter(|found| found.severity == Severity::Error).count();
    assert_eq!(errors, MAX_SHOWN + 1);
    let messages: Vec<_> = outcome.diagnostics.iter().rev().take(2).map(|found| found.message.as_str()).collect();
    assert_eq!(messages, ["2 more warnings are not shown", "2 more errors are not shown"]);
    assert_eq!(outcome.diagnostics.last().unwrap().render("f", &text), "warning: 2 more warnings are not shown\n--> f");
}

#[test]
fn config_round_trips_through_json() {
    let config = config_of(include_str!("recorded/key-SHA256.conf"), "b");
    let text = serde_json::to_string(&config).unwrap();
    assert_eq!(serde_json::from_str::<Config>(&text).unwrap(), config);
    assert!(!format!("{config:?}").contains("s3cret"));
}

/// The configuration with its secrets masked.
fn masked(mut config: Config) -> Config {
    for key in config.resources.iter_mut().filter_map(|resource| resource.key.as_mut()) {
        key.secret = Secret::new(String::from("********").into());
    }
    config
}

/// A non-empty quoted string with arbitrary contents.
fn any_string() -> impl Strategy<Value = String> {
    r#"([^"\\\p{C}]|\\"|\\\\){1,20}"#.prop_map(|text| format!("\"{text}\""))
}

fn any_value(parameter: &Parameter) -> BoxedStrategy<String> {
    let address =
        prop_oneof!["(tcp4?://)?h[a-z]{1,5}(:[1-9][0-9]{0,3})?", "tcp6://\\[::[1-9a-f]\\]", "\"(exec|on|key)\""];
    match parameter.kind {
        // The lease must be in range whatever the other values are.
        ValueKind::Duration { .. } if parameter.name == Name::Lease => "2[0-3]h|2[0-9]{3}m".boxed(),
        ValueKind::Duration { .. } if parameter.name == Name::HeartbeatInterval => {
            "[1-9][0-9]?(\\.5)?(s|m)?|[1-9][0-9]{1,6}ms".boxed()
        }
        // The stop budget must not exceed the shortest lease.
        ValueKind::Duration { .. } if matches!(parameter.name, Name::StopTimeout | Name::KillTimeout) => {
            "1?[1-9]ms|20ms".boxed()
        }
        ValueKind::Path => {
            prop_oneof!["/[a-z/.]{1,9}", any_string().prop_map(|text| text.replacen('"', "\"/", 1))].boxed()
        }
        ValueKind::Control => "(uds://|unix://)?/[a-z/.]{1,9}".boxed(),
        ValueKind::Address => address.boxed(),
        ValueKind::Addresses { max } if max == MAX_REMOTES => {
            prop_oneof![Just("none".into()), vec(address, 1..5).prop_map(|list| list.join("\n"))].boxed()
        }
        ValueKind::Addresses { .. } => vec(address, 1..5).prop_map(|list| list.join(" ")).boxed(),
        ValueKind::Duration { .. } => "[1-9][0-9]{0,2}(\\.5)?(s|m)?|[1-9][0-9]{0,8}ms".boxed(),
        ValueKind::Route
        | ValueKind::ClientProxy
        | ValueKind::Alert
        | ValueKind::FenceAgent
        | ValueKind::SecretFile
        | ValueKind::Instance => unreachable!(),
        ValueKind::PublicKey => "[0-9a-f]{64}".boxed(),
        ValueKind::Group => "g[a-z]{3}".boxed(),
        ValueKind::Lag => "[1-9]MB".boxed(),
        ValueKind::Replication => "sync|strict|async".boxed(),
        ValueKind::MetricsAddress if parameter.name == Name::Http => "[1-9][0-9]{0,3}".boxed(),
        ValueKind::MetricsAddress => prop_oneof![
            "(tcp4://)?127\\.0\\.0\\.[1-9](:[1-9][0-9]{0,3})?",
            ":?[1-9][0-9]{0,3}",
            "tcp6://\\[::[1-9a-f]\\]"
        ]
        .boxed(),
        ValueKind::Size { .. } => "0|[1-9][0-9]{2,4}[kK]|[1-9][0-9]{0,2}[mM]|[1-9][gG]".boxed(),
        ValueKind::Count { min, max } => (min..=max).prop_map(|number| number.to_string()).boxed(),
        ValueKind::Device => "on|off|/dev/[a-z]{1,9}".boxed(),
        ValueKind::Priority => (0..=i32::MAX).prop_map(|number| number.to_string()).boxed(),
        ValueKind::Weight => (-MAX_WEIGHT..=MAX_WEIGHT).prop_map(|number| number.to_string()).boxed(),
        ValueKind::Role => proptest::sample::select(&Role::ALL[..]).prop_map(|role| role.to_string()).boxed(),
        ValueKind::Switch => proptest::sample::select(&["on", "off", "\"on\""][..]).prop_map(str::to_owned).boxed(),
        ValueKind::StopFailure => {
            proptest::sample::select(&StopFailure::ALL[..]).prop_map(|what| what.as_str().to_owned()).boxed()
        }
        ValueKind::CheckFailure => "move|restart|log".boxed(),
        ValueKind::Probe => "(link eth[01]|http://h/[a-c]|command x -v)( fall [1-3])?( rise=[1-3])?".boxed(),
        ValueKind::Algorithm => proptest::sample::select(&Algorithm::ALL[..]).prop_map(|name| name.to_string()).boxed(),
        ValueKind::Secret => any_string().boxed(),
        // Each part has its own syntax, which the tests in `program` cover.
        ValueKind::Section { .. } | ValueKind::Node | ValueKind::Names | ValueKind::Include | ValueKind::Part => {
            Just(String::new()).boxed()
        }
    }
}

/// Whether a parameter has no simple value, changes the parts, or is only valid with `node` lines.
fn is_structural(parameter: &Parameter) -> bool {
    let is_of_lines = matches!(
        parameter.name,
        Name::Node | Name::Witness | Name::Nodes | Name::Failback | Name::ReplicaOnly | Name::OnlyCopyNeedsQuorum
    ) || matches!(
        parameter.kind,
        ValueKind::Alert | ValueKind::FenceAgent | ValueKind::SecretFile | ValueKind::Instance
    );
    is_of_lines
        || parameter.name == Name::AllowAddressOnBoth
        || matches!(
            parameter.kind,
            ValueKind::Section { .. }
                | ValueKind::Include
                | ValueKind::Part
                | ValueKind::Replication
                | ValueKind::ClientProxy
                | ValueKind::Route
        )
}

/// A random subset of the parameters allowed in a scope, always including `needed`.
fn any_settings(scope: Scope, needed: &'static [Name]) -> impl Strategy<Value = String> {
    let allowed = PARAMETERS
        .iter()
        .filter(|parameter| parameter.is_allowed(scope) && !is_structural(parameter))
        // `secret` would conflict with a `key` in the same section.
        .filter(|parameter| scope == Scope::Key || parameter.name != Name::Secret);
    let lines: Vec<_> = allowed
        .map(|parameter| {
            let set = needed.contains(&parameter.name);
            let line = any_value(parameter).prop_map(|value| format!("{} {value}\n", parameter.keyword));
            if set { line.boxed() } else { prop_oneof![Just(String::new()), line].boxed() }
        })
        .collect();
    lines.prop_shuffle().prop_map(|lines| lines.join(""))
}

fn any_block(head: &'static str, scope: Scope, needed: &'static [Name]) -> impl Strategy<Value = String> {
    any_settings(scope, needed).prop_map(move |settings| format!("{head} {{\n{settings}}}\n"))
}

/// A file without an error on node `a`.
fn any_file() -> impl Strategy<Value = String> {
    let key = || prop_oneof![Just(String::new()), any_block("key", Scope::Key, &[Name::Algorithm, Name::Secret])];
    let resource = (
        any_string(),
        any_settings(Scope::Resource, &[Name::Exec, Name::Fence]),
        key(),
        any_block("on a", Scope::ResourceNode, &[Name::Remote]),
        any_block("on \"b c\"", Scope::ResourceNode, &[Name::Remote]),
    )
        .prop_map(|(name, settings, key, a, b)| (name, [settings, key, a, b].concat()));
    let resources = vec(resource, 0..4).prop_map(|list| {
        let named = list.iter().enumerate().map(|(index, (name, body))| {
            format!("resource {} {{\n{body}}}\n", name.replacen('"', &format!("\"{index}"), 1))
        });
        named.collect::<String>()
    });
    (
        any_settings(Scope::Top, &[]),
        key(),
        any_block("on a", Scope::TopNode, &[]),
        any_block("on b", Scope::TopNode, &[]),
        resources,
    )
        .prop_map(|(settings, key, a, b, resources)| [resources, settings, key, a, b].concat())
}

/// Random sequences of configuration fragments.
fn any_fragments(strings: bool) -> impl Strategy<Value = String> {
    let mut pieces: Vec<&str> = PARAMETERS.iter().map(|parameter| parameter.keyword).collect();
    pieces.extend([
        "{",
        "}",
        "{",
        "}",
        "\n",
        "\n",
        "a",
        "b",
        "5",
        "-1",
        "/x",
        "none",
        "remte",
        "tcp4://h:1",
        "$",
        "\u{a0}",
        "all",
    ]);
    pieces.extend([" secret hunter2 ", "key { secret hunter2 ", "on a {", "resource r {"]);
    if strings {
        pieces.extend(["\"", "\\", "\"x\"", "\"\\\"\""]);
    }
    vec((proptest::sample::select(pieces), proptest::sample::select(&["", " ", " ", " "][..])), 0..60)
        .prop_map(|pieces| pieces.into_iter().map(|(piece, blank)| [piece, blank].concat()).collect())
}

/// Checks the properties that hold for any text, and returns its rendered diagnostics.
fn check_any(text: &str) -> String {
    let outcome = load(text, &node("a"));
    for diagnostic in &outcome.diagnostics {
        assert!(text.get(diagnostic.span.clone()).is_some(), "{diagnostic:?}");
    }
    if let Some(config) = outcome.config {
        assert_eq!(load(&config.dump(), &node("a")).config, Some(masked(config)));
    }
    rendered(text, "a")
}

proptest! {
    #[test]
    fn any_text_gives_a_configuration_or_an_error(text in any::<String>()) {
        check_any(&text);
    }

    #[test]
    fn any_fragments_give_a_configuration_or_an_error(text in any_fragments(true)) {
        check_any(&text);
    }

    #[test]
    fn diagnostics_never_show_a_secret(text in any_fragments(false)) {
        prop_assert!(!check_any(&text).contains("hunter2"));
    }

    #[test]
    fn dump_loads_as_the_same_config(text in any_file()) {
        let outcome = load(&text, &node("a"));
        let config = outcome.config.ok_or_else(|| TestCaseError::fail(rendered(&text, "a")))?;
        let dump = config.dump();
        let again = load(&dump, &node("a"));
        prop_assert!(again.diagnostics.iter().all(|found| found.severity == Severity::Warning), "{}", rendered(&dump, "a"));
        let again = again.config.unwrap_or_else(|| config.clone());
        prop_assert_eq!(unshared(again.clone()), unshared(masked(config)));
        prop_assert_eq!(again.dump(), dump);
    }
}

mod slow {
    use super::*;

    #[test]
    fn hostile_text_needs_little_stack_and_time() {
        for piece in [
            "{",
            "}",
            "{}",
            "\"",
            "\"x\" ",
            "x ",
            "timout\n",
            "abcd\n",
            "$",
            "on a{",
            "on a{}",
            "key{",
            "key{}",
            "resource r{",
            "secret x ",
            "remote none\n",
        ] {
            let text = piece.repeat(20_000 / piece.len());
            for start in ["", "remote ", "resource r { on a { remote b ", "key {"] {
                let text = format!("{start}{text}");
                let outcome = load(&text, &node("a"));
                assert!(outcome.diagnostics.len() <= 2 * (MAX_SHOWN + 1));
                let _ = outcome.diagnostics.first().map(|found| found.render("f", &text));
            }
        }
    }

    proptest! {
        #[test]
        fn any_file_has_an_equivalent_short_form(text in any_file()) {
            match short(&ConfigFiles::new("", text.clone().into())) {
                Ok(short) => prop_assert!(short.with_secrets.lines().count() <= text.lines().count() + 20),
                Err(ShortenError::Invalid(node, _)) => prop_assert_eq!(node, "b c", "{}", text),
                Err(ShortenError::NotEquivalent) => prop_assert!(false, "{}", text),
            }
        }
    }
}
