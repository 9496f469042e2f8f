//! Parses command lines of both programs.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use hastmon_core::event::Level;
use hastmon_core::types::Role;
use hastmon_ctl::cli::{CtlArgs, CtlCommand, HostSpec, parse_ctl};
use hastmon_host::cli::{CommonArgs, DEFAULT_PIDFILE, DaemonArgs, EarlyExit, parse_daemon};

fn daemon(line: &str) -> Result<DaemonArgs, EarlyExit> {
    parse_daemon(line.split_whitespace().map(OsString::from))
}

fn ctl(line: &str) -> Result<CtlArgs, EarlyExit> {
    parse_ctl(line.split_whitespace().map(OsString::from))
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn role(role: Role, of: &[&str]) -> CtlCommand {
    CtlCommand::Role { role, names: names(of), force: false, yes: false }
}

fn status(of: &[&str]) -> CtlCommand {
    CtlCommand::Status { json: false, watch: false, probe: false, names: names(of) }
}

#[test]
fn defaults_apply_without_options() {
    let args = daemon("hastmon").unwrap();
    assert_eq!(args.common.config, None);
    assert_eq!(args.pidfile, PathBuf::from("/var/run/hastmon.pid"));
    assert_eq!((args.foreground, args.common.debug, args.common.node.as_deref()), (false, 0, None));
    assert_eq!((args.statedir, args.legacy_peers), (None, false));
}

#[test]
fn short_and_long_options_are_equivalent() {
    let short = daemon("hastmon -dFd -c /etc/x -P /run/x.pid -n a -s /state").unwrap();
    let long = "hastmon --debug --debug --foreground --config /etc/x --pidfile=/run/x.pid --node a --statedir /state";
    let long = daemon(long).unwrap();
    assert_eq!(short, long);
    assert_eq!(short.common, CommonArgs { config: Some("/etc/x".into()), debug: 2, node: Some("a".to_owned()) });
    assert_eq!((short.foreground, short.pidfile.to_str()), (true, Some("/run/x.pid")));
    assert_eq!(short.statedir, Some("/state".into()));
}

#[test]
fn legacy_peers_has_only_a_long_option() {
    assert!(daemon("hastmon --legacy-peers").unwrap().legacy_peers);
    assert!(daemon("hastmon -l").is_err());
}

#[test]
fn force_requires_primary_role_and_explicit_names() {
    let command = |line: &str| ctl(line).unwrap().command;
    let forced = |yes| CtlCommand::Role { role: Role::Primary, names: names(&["web"]), force: true, yes };
    assert_eq!(command("hastmonctl role --force primary web"), forced(false));
    assert_eq!(command("hastmonctl role primary web --force -d --yes"), forced(true));
    for (line, part) in [
        ("hastmonctl role --force secondary web", "applies only to the role primary"),
        ("hastmonctl role --force primary all", "needs the names"),
        ("hastmonctl status --force", "'--force'"),
    ] {
        let exit = ctl(line).unwrap_err();
        assert_eq!(exit.code, 64, "{line}");
        assert!(exit.text.contains(part), "{line}: {}", exit.text);
    }
}

#[test]
fn switchover_takes_one_resource_and_an_optional_node() {
    let switchover =
        |to: Option<&str>| CtlCommand::Switchover { resource: "web".into(), to: to.map(Into::into), yes: false };
    assert_eq!(ctl("hastmonctl switchover web").unwrap().command, switchover(None));
    let args = ctl("hastmonctl switchover -n a web -d nodeB -c /etc/x").unwrap();
    assert_eq!(args.command, switchover(Some("nodeB")));
    let common = CommonArgs { config: Some("/etc/x".into()), debug: 1, node: Some("a".to_owned()) };
    assert_eq!(args.common, common);
    for line in ["hastmonctl switchover", "hastmonctl switchover web a b"] {
        assert_eq!(ctl(line).unwrap_err().code, 64, "{line}");
    }
}

#[test]
fn pause_takes_an_optional_duration() {
    let pause = |line: &str| ctl(line).unwrap().command;
    let paused = |names, span| CtlCommand::Pause { span, names };
    assert_eq!(pause("hastmonctl pause web"), paused(names(&["web"]), None));
    for (word, ms) in [("90", 90_000), ("1500ms", 1500), ("30m", 1_800_000), ("2h", 7_200_000), ("1d", 86_400_000)] {
        let span = Some(Duration::from_millis(ms));
        assert_eq!(pause(&format!("hastmonctl pause --for {word} all")), paused(names(&["all"]), span));
    }
    assert_eq!(pause("hastmonctl resume web db"), CtlCommand::Resume { names: names(&["web", "db"]) });
    for line in
        ["pause", "resume", "pause --for 0 web", "pause --for 9y web", "pause --for 9000d web", "pause --for web"]
    {
        assert_eq!(ctl(&format!("hastmonctl {line}")).unwrap_err().code, 64, "{line}");
    }
}

#[test]
fn options_take_times_as_the_configuration_does() {
    for word in ["90", "500ms", "1.5s", "2m", "0.5h", "7d", "1.5d"] {
        let span = hastmon_core::config::parse_duration(word);
        let command = ctl(&format!("hastmonctl pause --for {word} web")).unwrap().command;
        assert_eq!(command, CtlCommand::Pause { span, names: names(&["web"]) }, "{word}");
    }
}

#[test]
fn every_command_that_asks_takes_y() {
    use clap::CommandFactory;
    let parser = CtlArgs::command();
    let mut count = 0;
    for command in parser.get_subcommands() {
        for option in command.get_arguments().filter(|option| option.get_long() == Some("yes")) {
            assert_eq!(option.get_short(), Some('y'), "{}", command.get_name());
            count += 1;
        }
    }
    assert_eq!(count, 14);
}

#[test]
fn role_accepts_the_words_of_the_guides() {
    assert_eq!(ctl("hastmonctl role standby web").unwrap().command, role(Role::Secondary, &["web"]));
    assert_eq!(ctl("hastmonctl role witness web").unwrap().command, role(Role::Witness, &["web"]));
}

#[test]
fn history_takes_a_resource_without_an_option() {
    assert_eq!(ctl("hastmonctl history web -f").unwrap(), ctl("hastmonctl history -f --resource web").unwrap());
}

#[test]
fn options_and_arguments_without_an_effect_are_refused() {
    for line in ["apply --json", "apply --make-key --json", "cluster --probe --json", "replica init db b"] {
        assert_eq!(ctl(&format!("hastmonctl {line}")).unwrap_err().code, 64, "{line}");
    }
}

#[test]
fn each_action_has_its_help() {
    use clap::CommandFactory;
    let parser = CtlArgs::command();
    for (name, count) in [("replica", 6), ("postgresql", 5)] {
        let actions = parser.find_subcommand(name).unwrap().get_positionals().next().unwrap().get_possible_values();
        assert_eq!(actions.len(), count);
        for action in actions.iter().map(|action| action.get_name()) {
            let help = ctl(&format!("hastmonctl help {name} {action}")).unwrap_err();
            assert!(
                help.code == 0 && help.text.starts_with(&format!("Usage: hastmonctl {name} {action} ")),
                "{help:?}"
            );
            assert!(help.text.lines().all(|line| line.len() <= 80), "{}", help.text);
            assert_eq!(ctl(&format!("hastmonctl -n a {name} {action} db --help")).unwrap_err(), help);
        }
    }
    assert_eq!(ctl("hastmonctl help replica nosuch").unwrap_err().code, 64);
}

#[test]
fn hidden_commands_work_but_are_not_offered() {
    for (line, topic, word) in [("postgresql detach db", "postgresql", "detach"), ("status -w", "status", "--watch")] {
        ctl(&format!("hastmonctl {line}")).unwrap();
        assert!(!ctl(&format!("hastmonctl help {topic}")).unwrap_err().text.contains(word), "{line}");
    }
    for (typed, hidden) in [("remove", "removal-notice"), ("deploy", "deploy-step"), ("complete", "complete-names")] {
        let exit = ctl(&format!("hastmonctl {typed}")).unwrap_err();
        assert!(exit.code == 64 && !exit.text.contains(hidden), "{}", exit.text);
    }
}

#[test]
fn repeated_option_uses_the_last_value() {
    let args = daemon("hastmon -F -c a -F -c b -P x -P y").unwrap();
    assert_eq!((args.common.config, args.pidfile.to_str()), (Some("b".into()), Some("y")));
    assert_eq!(ctl("hastmonctl status -c a -c b").unwrap().common.config, Some("b".into()));
    assert_eq!(ctl("hastmonctl -c a status -c b").unwrap().common.config, Some("b".into()));
}

#[test]
fn usage_error_exits_with_64_and_names_the_problem() {
    for (line, part) in [("hastmon -x", "'-x'"), ("hastmon now", "'now'"), ("hastmon -c", "--config <FILE>")] {
        let exit = daemon(line).unwrap_err();
        assert_eq!(exit.code, 64, "{line}");
        assert!(exit.text.contains(part), "{line}: {}", exit.text);
    }
    for (line, part) in [
        ("hastmonctl", "Usage: hastmonctl ["),
        ("hastmonctl promote web", "'promote'"),
        ("hastmonctl statu", "'status'"),
        ("hastmonctl role", "<ROLE>"),
        ("hastmonctl role primary", "<NAME>..."),
        ("hastmonctl role master web", "possible values: init, primary, secondary, watchdog"),
        ("hastmonctl role secondry web", "'secondary'"),
        ("hastmonctl dump web", "'web'"),
        ("hastmonctl role init web all", "either \"all\" or names"),
    ] {
        let exit = ctl(line).unwrap_err();
        assert_eq!(exit.code, 64, "{line}");
        assert!(exit.text.contains(part), "{line}: {}", exit.text);
    }
}

#[test]
fn only_paths_may_be_invalid_utf8() {
    use std::os::unix::ffi::OsStringExt;
    let bytes = OsString::from_vec(vec![b'a', 0xff]);
    let exit = parse_ctl(["hastmonctl".into(), "status".into(), bytes.clone()]).unwrap_err();
    assert_eq!(exit.code, 64);
    let args = parse_daemon(["hastmon".into(), "-c".into(), bytes.clone()]).unwrap();
    assert_eq!(args.common.config, Some(PathBuf::from(bytes)));
}

#[test]
fn role_accepts_names_or_all() {
    for given in Role::ALL {
        let command = |names: &str| ctl(&format!("hastmonctl role {given} {names}")).unwrap().command;
        assert_eq!(command("web db"), role(given, &["web", "db"]));
        assert_eq!(command("all"), role(given, &["all"]));
    }
}

#[test]
fn status_defaults_to_all() {
    for line in ["hastmonctl status", "hastmonctl status all"] {
        assert_eq!(ctl(line).unwrap().command, status(&["all"]));
    }
    assert_eq!(ctl("hastmonctl status web").unwrap().command, status(&["web"]));
}

#[test]
fn watch_is_a_command_and_a_status_option() {
    let watch = |of: &[&str], statedir: Option<&str>| CtlCommand::Watch {
        statedir: statedir.map(Into::into),
        names: names(of),
    };
    let status = |of: &[&str]| CtlCommand::Status { json: false, watch: true, probe: false, names: names(of) };
    assert_eq!(ctl("hastmonctl watch").unwrap().command, watch(&["all"], None));
    assert_eq!(ctl("hastmonctl watch -s /state web").unwrap().command, watch(&["web"], Some("/state")));
    assert_eq!(ctl("hastmonctl status -w web").unwrap().command, status(&["web"]));
    assert_eq!(ctl("hastmonctl status --watch").unwrap().command, status(&["all"]));
    assert_eq!(ctl("hastmonctl status -w --json").unwrap_err().code, 64);
}

#[test]
fn setup_takes_redis_but_no_second_replicated_part() {
    let args = ctl("hastmonctl setup a=192.0.2.1 --redis /r.conf").unwrap();
    let CtlCommand::Setup(setup) = args.command else { panic!("{args:?}") };
    assert_eq!((setup.redis.as_deref(), setup.resource.as_str()), (Some("/r.conf"), "cache"));
    for other in ["--postgresql", "--drbd", "--mount"] {
        assert_eq!(ctl(&format!("hastmonctl setup --redis /r.conf {other} /x")).unwrap_err().code, 64);
    }
}

#[test]
fn setup_parses_hosts_with_addresses() {
    let args = ctl("hastmonctl setup a=192.0.2.1 --witness w=[::1]:9 b=b.example.org --exec /x").unwrap();
    let CtlCommand::Setup(setup) = args.command else { panic!("{args:?}") };
    let shown =
        |list: &[HostSpec]| list.iter().map(|host| format!("{} {}", host.name, host.address)).collect::<Vec<_>>();
    assert_eq!(shown(&setup.nodes), ["a 192.0.2.1", "b b.example.org"]);
    assert_eq!((shown(&setup.witnesses), setup.resource.as_str()), (vec!["w [::1]:9".to_owned()], "web"));
    assert_eq!(setup.process, None);
    let args = ctl("hastmonctl setup a 192.0.2.1 b=192.0.2.2 c 192.0.2.3+198.51.100.3").unwrap();
    let CtlCommand::Setup(setup) = args.command else { panic!("{args:?}") };
    assert_eq!(shown(&setup.nodes), ["a 192.0.2.1", "b 192.0.2.2", "c 192.0.2.3+198.51.100.3"]);
    for line in ["setup a", "setup a b=192.0.2.1", "setup a=192.0.2.1 b", "setup a=", "setup --witness w"] {
        let exit = ctl(&format!("hastmonctl {line}")).unwrap_err();
        assert!(exit.code == 64 && exit.text.contains("such as a=192.0.2.1"), "{line}: {}", exit.text);
    }
}

#[test]
fn unknown_common_command_gets_a_suggestion() {
    for (line, part) in [
        ("hastmonctl move web b", "\n  hastmonctl switchover web b\n"),
        ("hastmonctl move web b", "\n  hastmonctl explain web\n"),
        ("hastmonctl failover", "\n  hastmonctl switchover NAME\n"),
        ("hastmonctl unpause web", "\n  hastmonctl resume web\n"),
        ("hastmonctl maintenance on", "\n  hastmonctl drain NODE\n"),
        ("hastmonctl standby", "\n  hastmonctl drain NODE\n"),
        ("hastmonctl rebuild db b", "\n  hastmonctl replica rebuild db b\n"),
        ("hastmonctl restore db", "\n  hastmonctl postgresql restore db COMMAND\n"),
        ("hastmonctl validate", "\n  hastmonctl check\n"),
        ("hastmonctl logs", "\n  hastmonctl history\n"),
        ("hastmonctl logs db", "\n  hastmonctl history --resource db\n"),
    ] {
        let exit = ctl(line).unwrap_err();
        assert!(exit.code == 64 && exit.text.contains(part), "{line}: {}", exit.text);
        assert!(!exit.text.contains("Usage:") && exit.text.lines().all(|line| line.len() <= 80), "{}", exit.text);
    }
    let other = ctl("hastmonctl promote stop").unwrap_err().text;
    assert!(other.contains("'promote'") && !other.contains("'stop'"), "{other}");
    assert_eq!(ctl("hastmonctl status stop").unwrap().command, status(&["stop"]));
}

#[test]
fn help_is_also_a_command() {
    assert_eq!(ctl("hastmonctl help").unwrap_err(), ctl("hastmonctl -h").unwrap_err());
    assert_eq!(ctl("hastmonctl help status").unwrap_err(), ctl("hastmonctl status -h").unwrap_err());
    assert_eq!(ctl("hastmonctl help nosuch").unwrap_err().code, 64);
}

#[test]
fn node_name_after_numeric_n_option_gets_a_hint() {
    for line in ["hastmonctl history -n a", "hastmonctl drill -n a web"] {
        let exit = ctl(line).unwrap_err();
        assert!(exit.code == 64 && exit.text.contains("the node is named with --node a"), "{}", exit.text);
    }
    assert!(!ctl("hastmonctl drill -n 1001 web").unwrap_err().text.contains("--node a"));
}

#[test]
fn dump_output_requires_short() {
    let shorten = |output| CtlCommand::Dump { short: true, output };
    assert_eq!(ctl("hastmonctl dump --short").unwrap().command, shorten(None));
    let command = ctl("hastmonctl dump --short -o /new -c /old").unwrap().command;
    assert_eq!(command, shorten(Some("/new".into())));
    assert_eq!(ctl("hastmonctl dump -o /new").unwrap_err().code, 64);
}

#[test]
fn history_uses_n_for_a_count() {
    let args =
        ctl("hastmonctl -n a history -n 20 -s /state --since 2h --resource web --level info --json -f -c x").unwrap();
    let CtlCommand::History(history) = &args.command else { panic!("{args:?}") };
    assert_eq!((history.last, history.statedir.as_deref()), (Some(20), Some(std::path::Path::new("/state"))));
    assert_eq!((history.since.as_deref(), history.resource.as_deref()), (Some("2h"), Some("web")));
    assert!(history.json && history.follow && history.level == Some(Level::Info));
    assert_eq!((args.common.node.as_deref(), args.common.config), (Some("a"), Some("x".into())));
    assert_eq!(ctl("hastmonctl history --node b").unwrap().common.node.as_deref(), Some("b"));
    for line in [
        "hastmonctl history --level loud",
        "hastmonctl history -n x",
        "hastmonctl history web db",
        "hastmonctl history web --resource db",
        "hastmonctl history -n -1",
    ] {
        assert_eq!(ctl(line).unwrap_err().code, 64, "{line}");
    }
}

#[test]
fn drill_uses_n_for_rounds() {
    let args = ctl("hastmonctl drill -n 20 -y web nodeB --json --node a").unwrap();
    let CtlCommand::Drill(drill) = &args.command else { panic!("{args:?}") };
    assert_eq!((drill.rounds, drill.yes, drill.json), (20, true, true));
    assert_eq!((drill.resource.as_str(), drill.to.as_deref()), ("web", Some("nodeB")));
    assert_eq!(args.common.node.as_deref(), Some("a"));
    let args = ctl("hastmonctl -n a drill web").unwrap();
    let CtlCommand::Drill(drill) = &args.command else { panic!("{args:?}") };
    assert_eq!((drill.rounds, drill.yes, args.common.node.as_deref()), (1, false, Some("a")));
    for line in ["hastmonctl drill", "hastmonctl drill -n 0 web", "hastmonctl drill -n b web", "hastmonctl drill a b c"]
    {
        assert_eq!(ctl(line).unwrap_err().code, 64, "{line}");
    }
}

#[test]
fn man_defaults_to_the_hastmonctl_page() {
    assert_eq!(ctl("hastmonctl man").unwrap().command, CtlCommand::Man { page: "hastmonctl".to_string() });
    assert_eq!(
        ctl("hastmonctl man hastmon.conf").unwrap().command,
        CtlCommand::Man { page: "hastmon.conf".to_string() }
    );
    assert_eq!(ctl("hastmonctl man ls").unwrap_err().code, 64);
}

#[test]
fn options_may_precede_or_follow_the_command() {
    for line in [
        "hastmonctl role -d -c /etc/x -n a primary web",
        "hastmonctl role primary web -d -c /etc/x -n a",
        "hastmonctl -d -c /etc/x -n a role primary web",
        "hastmonctl -c /etc/x role -d primary -n a web",
    ] {
        let args = ctl(line).unwrap();
        assert_eq!(args.command, role(Role::Primary, &["web"]), "{line}");
        let common = CommonArgs { config: Some("/etc/x".into()), debug: 1, node: Some("a".to_owned()) };
        assert_eq!(args.common, common, "{line}");
    }
    assert_eq!(ctl("hastmonctl dump -dd -c x").unwrap().common.debug, 2);
    let args = ctl("hastmonctl reload --control /run/old").unwrap();
    assert_eq!((args.command, args.control), (CtlCommand::Reload { dry_run: false }, Some("/run/old".into())));
}

#[test]
fn resource_name_starting_with_dash_follows_two_dashes() {
    assert_eq!(ctl("hastmonctl status -- -d").unwrap().command, status(&["-d"]));
}

#[test]
fn help_exits_with_0_and_fits_80_columns() {
    let daemon = daemon("hastmon -h").unwrap_err();
    for part in
        ["-F, --foreground", "/etc/hastmon/hastmon.conf", DEFAULT_PIDFILE, "HUP", "Exit codes:", "hastmonctl status"]
    {
        assert!(daemon.text.contains(part), "{part} is missing: {}", daemon.text);
    }
    let ctl_lines = [
        "hastmonctl role --help",
        "hastmonctl status -h",
        "hastmonctl dump -h",
        "hastmonctl reload -h",
        "hastmonctl setup -h",
        "hastmonctl switchover -h",
        "hastmonctl drill -h",
        "hastmonctl watch -h",
        "hastmonctl history -h",
        "hastmonctl explain -h",
        "hastmonctl check -h",
        "hastmonctl test-exec -h",
        "hastmonctl upgrade -h",
        "hastmonctl leave -h",
        "hastmonctl man -h",
        "hastmonctl completion -h",
        "hastmonctl pause -h",
        "hastmonctl resume -h",
        "hastmonctl cluster -h",
        "hastmonctl report -h",
        "hastmonctl replica -h",
    ];
    for exit in ctl_lines.map(|line| ctl(line).unwrap_err()).into_iter().chain([daemon]) {
        assert_eq!(exit.code, 0);
        assert!(exit.text.contains("-c, --config <FILE>") && exit.text.ends_with('\n'), "{}", exit.text);
        for line in exit.text.lines() {
            assert!(line.len() <= 80 && line.trim_end() == line, "{line:?}");
        }
    }
}

#[test]
fn help_of_setup_groups_its_options_and_its_examples_parse() {
    let help = ctl("hastmonctl setup -h").unwrap_err().text.replace("\\\n", "");
    let global = help.split("\n\n").find(|section| section.starts_with("Options:")).unwrap();
    assert_eq!(global.lines().count(), 6, "{global}");
    let examples: Vec<&str> = help.lines().filter(|line| line.starts_with("  hastmonctl setup")).collect();
    assert!(examples.iter().any(|example| example.contains("--postgresql")), "{help}");
    for example in examples {
        ctl(&Vec::from_iter(example.split_whitespace()).join(" ")).unwrap();
    }
}

#[test]
fn short_and_long_help_are_identical() {
    assert_eq!(daemon("hastmon -h"), daemon("hastmon --help"));
    assert_eq!(ctl("hastmonctl -h"), ctl("hastmonctl --help"));
}

#[test]
fn version_is_the_package_version() {
    let exit = daemon("hastmon -V").unwrap_err();
    assert_eq!((exit.text.as_str(), exit.code), (concat!("hastmon ", env!("CARGO_PKG_VERSION"), "\n"), 0));
    assert!(ctl("hastmonctl --version").unwrap_err().text.starts_with("hastmonctl "));
}

#[test]
fn clap_definitions_are_consistent() {
    use clap::CommandFactory;
    DaemonArgs::command().debug_assert();
    CtlArgs::command().debug_assert();
}
