//! Tests of `hastmonctl import keepalived`.

use std::fs;
use std::process::Command;

use hastmon_harness::command::{Output, run};
use hastmon_harness::programs::hastmonctl;

fn import(files: &[(&str, &str)], arguments: &str) -> Output {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("checks.d")).unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
    let output = run(Command::new(hastmonctl())
        .current_dir(dir.path())
        .args(["import", "keepalived"])
        .args(arguments.split(' ')));
    assert!(!dir.path().join("executed").exists() && !format!("{output:?}").contains("hunter2"), "{output:?}");
    output
}

fn instance(lines: &str) -> String {
    format!("vrrp_instance web {{\nvirtual_ipaddress {{ 192.0.2.10 }}\n{lines}\n}}\n")
}

#[test]
fn everything_in_a_file_becomes_a_line_or_a_comment() {
    let text = format!("\u{feff}{}", include_str!("keepalived.conf").replace('\n', "\r\n"));
    let files = [
        ("k.conf", text.as_str()),
        ("checks.d/x.conf", "vrrp_script proxy {\nscript \"pidof haproxy\"\ninterval 2\n}"),
    ];
    let output = import(&files, "k.conf k.conf --host a=192.0.2.1 --host b=192.0.2.2 --witness w=192.0.2.3");
    let result: String = output.stdout.split_inclusive('\n').filter(|line| !line.starts_with("secret")).collect();
    assert_eq!((output.code, result.as_str()), (0, include_str!("keepalived.expected")));
}

#[test]
fn usual_checks_become_native_probes_and_others_stay_commands() {
    for (command, probe) in [
        ("/usr/bin/killall -0 nginx", "process nginx"),
        ("pgrep -x named >/dev/null 2>&1", "process named"),
        ("pgrep php-fpm", "command pgrep php-fpm"),
        ("pgrep -f java", "command pgrep -f java"),
        ("systemctl is-active --quiet haproxy", "unit haproxy"),
        ("curl -fsk https://127.0.0.1/ -o /dev/null", "https://127.0.0.1/ insecure"),
        ("curl -s http://127.0.0.1/", "http://127.0.0.1/ status 200-599"),
        ("curl -L http://127.0.0.1/", "command curl -L http://127.0.0.1/"),
        ("</dev/tcp/127.0.0.1/22", "tcp://127.0.0.1:22"),
        ("pidof x || touch executed", "command /bin/sh -c \"pidof x || touch executed\""),
        ("/bin/x 'a; b' fall 3", "command /bin/x \"a; b\" \"fall\" 3"),
    ] {
        let text = format!("vrrp_script c {{ script \"{command}\" }}\n{}", instance("track_script { c }"));
        let output = import(&[("k", &text)], "k");
        assert!(output.code == 0 && output.stdout.contains(&format!("\trequire {probe}\n")), "{output:?}");
    }
}

#[test]
fn master_without_a_priority_is_preferred() {
    let (a, b) = (instance("state MASTER"), instance("state BACKUP\npriority 150"));
    let output = import(&[("a", &a), ("b", &b)], "a b --host a=192.0.2.1 --host b=192.0.2.2 --witness w=192.0.2.3");
    assert!(
        output.code == 0 && output.stdout.contains("failback on") && !output.stdout.contains("nodes b"),
        "{output:?}"
    );
}

/// Each case follows a run of keepalived 2.2.7.
#[test]
fn meaning_is_kept_or_the_difference_is_named() {
    for (before, inside, expected) in [
        ("global_defs { script_user nobody }\nglobal_defs { router_id x }", "notify_master /x", "-u nobody -- /x"),
        ("$N=1\n$IP=10.0.${N}.1 # ours\n$N=2", "virtual_ipaddress { ${IP}/24 }", "address 10.0.2.1/24"),
        ("$BOTH=priority 7 \\\nadvert_int 3", "$BOTH", "heartbeat_interval 3"),
        ("", "state MASTER\nnopreempt", "failback on"),
        ("", "nopreempt\npreempt", "failback on"),
        ("", "notify_fault /x", "a planned move runs it too"),
        ("vrrp_script c { script /x y }", "track_script { c }", "ignores arguments"),
        ("vrrp_script c { script \"/x || /y\" }", "track_script { c }", "as plain arguments"),
        ("", "track_script { c }\n}\nvrrp_script c { script /x", "defined after its use"),
        (&instance(""), "", "defined twice"),
    ] {
        let output = import(&[("k", &format!("{before}\n{}", instance(inside)))], "k");
        assert!(output.code == 0 && output.stdout.contains(expected), "{expected}: {output:?}");
    }
}

#[test]
fn addresses_of_hosts_follow_from_their_unicast_peers() {
    let [a, b] = [2, 1].map(|peer| instance(&format!("unicast_peer {{ 192.0.2.{peer} }}")));
    let text = import(&[("a", &a), ("b", &b)], "a b").stdout;
    assert!(text.contains("host1 192.0.2.1\nnode    host2 192.0.2.2\n") && text.contains("two hosts alone"), "{text}");
}

#[test]
fn faulty_input_is_reported_and_no_file_is_overwritten() {
    for (text, arguments, code, message) in [
        (instance("include k"), "k", 0, "it includes itself"),
        (instance("include gone"), "k", 0, "no such file"),
        (instance("track_script { gone }"), "k", 0, "its definition is missing"),
        (instance("authentication { auth_pass hunter2"), "k", 0, "is never closed"),
        (instance("virtual_ipaddress { VIP }"), "k", 78, "FILL-IN"),
        (instance("notify /a\nnotify /b"), "k", 0, "given twice"),
        (instance("advert_int soon"), "k", 78, "is not a duration"),
        (instance(""), "k -o k", 73, "File exists"),
        ("{\n".repeat(100_000), "k", 66, "too many open braces"),
        ("$A=$A\n$A".into(), "k", 66, "limit of 1048576 bytes"),
        ("$A=$A $A\n$A".into(), "k", 66, "bytes in a line (k:2)"),
        ("$A=$A \\\nx\n$A".into(), "k", 66, "16 nested variables"),
        ("include gone\n".repeat(3000), "k", 66, "2000 includes"),
        (instance("").repeat(3000), "k", 66, "2000 top-level blocks"),
        (String::new(), "k", 78, "has no vrrp_instance"),
    ] {
        let output = import(&[("k", &text)], arguments);
        assert!(output.code == code && format!("{output:?}").contains(message), "{output:?}");
    }
}
