//! Tests of OCF agents: those of Debian's package resource-agents, and a small one written by the tests. Each test has
//! its own mount and network namespaces.
#![cfg(test)]
#![cfg(target_os = "linux")]

mod recovery;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_part::ocf::Ocf;
use hastmon_part::{Part, PartState};
use hastmon_testing::apart::{self, run};
use rustix::time::{ClockId, clock_gettime};

/// The time limit of a stop that should succeed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const AGENTS: &str = "/usr/lib/ocf/resource.d";

/// Runs the test again in its own mount and network namespaces. Returns `true` only inside them.
fn is_isolated() -> bool {
    if !Path::new(AGENTS).join("heartbeat/IPaddr2").exists() {
        hastmon_testing::skip("the agents are missing: apt-get install -y resource-agents");
        return false;
    }
    apart::is_isolated(&["--mount", "--net"]) && run("ip", &["link", "set", "lo", "up"])
}

fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap()
}

fn part(agent: &str, parameters: &[(&str, &str)]) -> Ocf {
    let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Ocf::new(agent.to_owned(), parameters, "www", 1).unwrap()
}

/// Starts and stops the part, twice each, and checks its status after every step.
fn assert_lifecycle(part: &Ocf) {
    assert_eq!(part.check(), Ok(()));
    assert_eq!(part.status(), PartState::Stopped);
    for _ in 0..2 {
        assert_eq!(part.start(), Ok(()));
        assert_eq!(part.status(), PartState::Running);
    }
    for _ in 0..2 {
        assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
        assert_eq!(part.status(), PartState::Stopped);
    }
}

/// Installs the agent `test:small`, which prints its metadata and otherwise runs `script`. It hides all other agents in
/// this namespace.
fn small_agent(script: &str) -> tempfile::TempDir {
    assert!(run("mount", &["-t", "tmpfs", "agents", AGENTS]));
    let path = Path::new(AGENTS).join("test/small");
    fs::create_dir(path.parent().unwrap()).unwrap();
    let metadata = "<resource-agent><parameters><parameter name='place' required='1'/><parameter name='size'/></parameters>\
                    <actions><action name='start' timeout='70'/></actions></resource-agent>";
    let text = format!("#!/bin/sh\n[ $1 != meta-data ] || {{ echo \"{metadata}\"; exit 0; }}\n{script}\n");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    tempfile::tempdir().unwrap()
}

#[test]
fn an_address_comes_and_goes_with_ipaddr2() {
    if !is_isolated() {
        return;
    }
    if !run("ip", &["link", "add", "service", "type", "veth", "peer", "name", "client"]) {
        hastmon_testing::skip("no interface can be made here");
        return;
    }
    assert!(run("ip", &["link", "set", "client", "up"]) && run("ip", &["link", "set", "service", "up"]));
    let parameters = [("ip", "192.0.2.10"), ("cidr_netmask", "24"), ("nic", "service")];
    let part = part("heartbeat:IPaddr2", &parameters);
    assert_eq!(part.advised_limits(), [("start", Duration::from_secs(20)), ("stop", Duration::from_secs(20))]);
    assert_lifecycle(&part);
    part.start().unwrap();
    let addresses = Command::new("ip").args(["-o", "address", "show", "service"]).output().unwrap();
    let addresses = String::from_utf8(addresses.stdout).unwrap();
    assert!(addresses.contains(" 192.0.2.10/24 "), "{addresses}");
}

#[test]
fn a_file_system_comes_and_goes_with_filesystem() {
    if !is_isolated() {
        return;
    }
    if !["/sbin/modprobe", "/usr/sbin/modprobe"].iter().any(|program| Path::new(program).exists()) {
        hastmon_testing::skip("the agent needs modprobe: apt-get install -y kmod");
        return;
    }
    let lab = tempfile::tempdir().unwrap();
    let directory = lab.path().to_str().unwrap();
    let part =
        part("ocf:heartbeat:Filesystem", &[("device", "scratch"), ("directory", directory), ("fstype", "tmpfs")]);
    assert_eq!(part.advised_limits(), [("start", Duration::from_secs(60)), ("stop", Duration::from_secs(60))]);
    assert_lifecycle(&part);
}

#[test]
fn a_web_server_comes_and_goes_with_nginx() {
    if !is_isolated() {
        return;
    }
    if !Path::new("/usr/sbin/nginx").exists() {
        hastmon_testing::skip("nginx is missing: apt-get install -y nginx-light");
        return;
    }
    let lab = tempfile::tempdir().unwrap();
    let [config, pid, log] = ["conf", "pid", "log"].map(|name| lab.path().join(name).to_str().unwrap().to_owned());
    // The agent parses the configuration line by line and fetches the status page.
    let server = "server {\nlisten 127.0.0.1:8080;\nlocation /nginx_status {\nstub_status on;\n}\n}";
    let text = format!("pid {pid};\nerror_log {log};\nevents {{ }}\nhttp {{\naccess_log off;\n{server}\n}}\n");
    fs::write(&config, text).unwrap();
    let part = part("heartbeat:nginx", &[("configfile", &config), ("httpd", "/usr/sbin/nginx")]);
    assert_lifecycle(&part);
    part.start().unwrap();
    assert!(std::net::TcpStream::connect("127.0.0.1:8080").is_ok());
    part.stop(STOP_TIMEOUT).unwrap();
    assert!(std::net::TcpStream::connect("127.0.0.1:8080").is_err());
}

#[test]
fn a_database_comes_and_goes_with_pgsql() {
    if !is_isolated() {
        return;
    }
    // The agent waits for ever for a server that does not come up.
    std::thread::spawn(|| {
        std::thread::park_timeout(4 * STOP_TIMEOUT);
        eprintln!("the database did not come up");
        std::process::exit(1);
    });
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let Some(bin) = versions.map(|version| version.path().join("bin")).find(|bin| bin.join("initdb").exists()) else {
        return hastmon_testing::skip("PostgreSQL is missing: apt-get install -y postgresql");
    };
    let lab = tempfile::tempdir().unwrap();
    let place = |name: &str| lab.path().join(name).to_str().unwrap().to_owned();
    let program = |name: &str| bin.join(name).to_str().unwrap().to_owned();
    fs::set_permissions(lab.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(place("data")).unwrap();
    assert!(run("chown", &["postgres", &place("data")]));
    let initdb = format!("{} --no-sync --pgdata {}", program("initdb"), place("data"));
    assert!(run("su", &["postgres", "-s", "/bin/sh", "-c", &initdb]));
    let parameters = [
        ("pgctl", program("pg_ctl")),
        ("psql", program("psql")),
        ("pgdata", place("data")),
        ("logfile", place("data/log")),
        ("pghost", "127.0.0.1".to_owned()),
    ];
    let parameters: Vec<(&str, &str)> = parameters.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let part = part("heartbeat:pgsql", &parameters);
    assert_lifecycle(&part);
    part.start().unwrap();
    assert!(std::net::TcpStream::connect("127.0.0.1:5432").is_ok());
    part.stop(STOP_TIMEOUT).unwrap();
    assert!(std::net::TcpStream::connect("127.0.0.1:5432").is_err());
}

#[test]
fn missing_software_is_reported_and_counts_as_stopped() {
    if !is_isolated() {
        return;
    }
    let part = part("heartbeat:pgsql", &[("pgctl", "/none/pg_ctl"), ("psql", "/none/psql")]);
    assert_eq!(part.advised_limits(), [("start", Duration::from_secs(120)), ("stop", Duration::from_secs(120))]);
    for error in [part.check().unwrap_err(), part.start().unwrap_err()] {
        assert!(error.contains("pgsql is not installed here") && error.contains("/none/pg_ctl"), "{error}");
    }
    assert_eq!(part.status(), PartState::Stopped);
    assert_eq!(part.stop(STOP_TIMEOUT), Ok(()));
}

#[test]
fn parameters_that_are_unknown_or_missing_are_named() {
    if !is_isolated() {
        return;
    }
    let error = part("heartbeat:IPaddr2", &[("ip", "192.0.2.10"), ("netmask", "24")]).check().unwrap_err();
    assert!(
        error.starts_with("ocf:heartbeat:IPaddr2 has no parameter netmask; its parameters are ip, nic, cidr_netmask,"),
        "{error}"
    );
    let error = part("heartbeat:IPaddr2", &[("nic", "lo")]).check().unwrap_err();
    assert_eq!(error, "ocf:heartbeat:IPaddr2 needs the parameter ip=...");
    let error = part("heartbeat:IPaddr3", &[]).check().unwrap_err();
    assert!(error.contains("IPaddr3") && error.contains("install the package resource-agents"), "{error}");
    assert_eq!(part("heartbeat:IPaddr3", &[]).advised_limits(), []);
}

#[test]
fn an_agent_has_the_environment_and_the_process_group_that_it_expects() {
    if !is_isolated() {
        return;
    }
    let lab = small_agent("{ env; echo action=$1 group=$(cut -d' ' -f5 /proc/$$/stat); } > $OCF_RESKEY_place/$1");
    let place = lab.path().to_str().unwrap();
    let part = part("test:small", &[("place", place), ("size", "a b'$(c)\"")]);
    assert_eq!(
        (part.check(), part.start(), part.stop(STOP_TIMEOUT), part.status()),
        (Ok(()), Ok(()), Ok(()), PartState::Running)
    );
    assert_eq!(part.advised_limits(), [("start", Duration::from_secs(70))]);
    let group = rustix::process::getpgrp().as_raw_nonzero();
    for action in ["validate-all", "start", "stop", "monitor"] {
        let found = fs::read_to_string(lab.path().join(action)).unwrap();
        for expected in [
            "OCF_ROOT=/usr/lib/ocf",
            "OCF_RA_VERSION_MAJOR=1",
            "OCF_RA_VERSION_MINOR=1",
            "OCF_RESOURCE_INSTANCE=www",
            "OCF_RESOURCE_TYPE=small",
            "OCF_RESOURCE_PROVIDER=test",
            "OCF_RESKEY_size=a b'$(c)\"",
            "HA_RSCTMP=/run/resource-agents",
            &format!("action={action} group={group}"),
        ] {
            assert!(found.lines().any(|line| line == expected), "{action}: {expected} in {found}");
        }
        assert_eq!(found.contains("OCF_CHECK_LEVEL=0\n"), action == "monitor", "{found}");
    }
}

#[test]
fn exit_codes_become_states_and_errors_with_the_reason_of_the_agent() {
    if !is_isolated() {
        return;
    }
    let lab = small_agent(
        "echo noise; echo more noise >&2; echo ocf-exit-reason:the disk is full. >&2; exit $(cat $OCF_RESKEY_place/code)",
    );
    let part = part("test:small", &[("place", lab.path().to_str().unwrap())]);
    let runs = |state| state == PartState::Running;
    let stopped = |state| state == PartState::Stopped;
    let unclear = |state| matches!(state, PartState::Unclear(why) if why.ends_with(": the disk is full"));
    for (code, is_expected, words) in [
        (0, &runs as &dyn Fn(PartState) -> bool, ""),
        (1, &unclear, "failed"),
        (2, &unclear, "invalid parameter"),
        (4, &unclear, "insufficient permissions"),
        (5, &stopped, "small is not installed here, or lacks a file"),
        (6, &unclear, "small is not configured correctly"),
        (7, &stopped, "not running"),
        (8, &runs, "failed"),
        (9, &unclear, "failed in the promoted role"),
    ] {
        fs::write(lab.path().join("code"), code.to_string()).unwrap();
        assert!(is_expected(part.status()), "{code}: {:?}", part.status());
        let expected = format!("ocf:test:small start: {words}: the disk is full");
        assert_eq!(part.start().err(), (code != 0).then_some(expected));
        assert_eq!(part.stop(STOP_TIMEOUT).is_ok(), [0, 5, 7].contains(&code), "{code}");
    }
}

#[test]
fn a_service_that_keeps_the_output_of_its_agent_delays_nobody_and_lives_on() {
    if !is_isolated() {
        return;
    }
    // The service keeps writing to its output, and updates a file to show that it survived.
    let service = "while sleep 0.1; do echo tick; echo tock >&2; date +%N > $OCF_RESKEY_place/beat; done";
    let lab = small_agent(&format!("({service}) & echo $! > $OCF_RESKEY_place/pid"));
    let part = part("test:small", &[("place", lab.path().to_str().unwrap())]);
    assert_eq!(part.start(), Ok(()));
    let start = now();
    let read = |name: &str| fs::read_to_string(lab.path().join(name)).unwrap_or_default();
    let mut beats = std::collections::HashSet::new();
    while beats.len() < 5 && now() - start < Duration::from_secs(60) {
        beats.insert(read("beat"));
    }
    assert!(run("kill", &[read("pid").trim()]));
    assert!(beats.len() >= 5, "{beats:?}");
}

#[test]
fn a_stop_that_times_out_reports_its_last_output() {
    if !is_isolated() {
        return;
    }
    let lab = small_agent("echo waiting for clients >&2; exec sleep 3600");
    let part = part("test:small", &[("place", lab.path().to_str().unwrap())]);
    let error = part.stop(Duration::from_secs(2)).unwrap_err();
    assert_eq!(error, "ocf:test:small stop: timed out: waiting for clients");
}

#[test]
fn an_agent_that_prints_without_end_takes_little_memory_and_is_quoted_in_one_line() {
    if !is_isolated() {
        return;
    }
    let lab = small_agent("yes 'a long line of an agent that prints a lot' | head -c 300000000; echo the end; exit 1");
    let part = part("test:small", &[("place", lab.path().to_str().unwrap())]);
    let error = part.start().unwrap_err();
    assert!(error.ends_with("the end") && error.len() < 1000 && !error.contains('\n'), "{error}");
}

#[test]
fn invalid_agent_and_parameter_names_are_rejected() {
    let new = |agent: &str, names: &[&str]| {
        let parameters = names.iter().map(|name| ((*name).to_owned(), "1".to_owned())).collect();
        Ocf::new(agent.to_owned(), parameters, "www", 1).err()
    };
    for agent in ["heartbeat:IPaddr2", "ocf:heartbeat:IPaddr2", "my-own.provider:a_b"] {
        assert_eq!(new(agent, &["ip", "crm_feature_set"]), None, "{agent}");
    }
    for agent in
        ["", "IPaddr2", "ocf:IPaddr2", "heartbeat:", ":IPaddr2", "heartbeat:../../sh", "a:b:c", "..:sh", "a: b"]
    {
        let expected = format!("{agent} is not a valid OCF agent name: write PROVIDER:NAME, such as heartbeat:IPaddr2");
        assert_eq!(new(agent, &[]), Some(expected));
    }
    for name in ["", "a b", "a=b", "a\0"] {
        assert!(new("heartbeat:IPaddr2", &[name]).is_some_and(|error| error.contains("write NAME=VALUE")), "{name}");
    }
    assert!(
        new("heartbeat:IPaddr2", &["ip", "nic", "ip"]).is_some_and(|error| error.ends_with("the parameter ip twice"))
    );
}
