//! Tests of `hastmonctl watch` on a terminal with real daemons: what it shows, its key commands, and that it restores
//! the terminal.

use std::process::Command;

use rustix::process::Signal;

use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::process;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::terminal::Terminal;
use hastmon_harness::time::wait_for;

const USAGE: i32 = 64;
const CTRL_C: &str = "\u{3}";
const CTRL_Z: &str = "\u{1a}";

fn plan() -> Plan {
    Plan::new(&["a", "b", "w"]).set("lease", "5").set("stop_timeout", "5")
}

fn cluster() -> Lab {
    let lab = plan().loopback();
    lab.run_standard();
    lab
}

fn command(lab: &Lab, node: &str) -> Command {
    let mut command = Command::new(hastmonctl());
    command.args(["watch", "-n", node, "-c"]).arg(lab.config()).arg("-s").arg(lab.state_dir(node));
    command
}

fn watch(lab: &Lab, node: &str) -> Terminal {
    Terminal::run(&command(lab, node), 80, 24)
}

/// Whether a line of the screen begins with these words, ignoring the selection and warning marks.
fn has_row(screen: &str, words: &[&str]) -> bool {
    screen.lines().any(|line| {
        let line = line.trim_start_matches(['>', '!', ' ']);
        line.split_whitespace().take(words.len()).eq(words.iter().copied())
    })
}

#[track_caller]
fn wait_row(terminal: &Terminal, words: &[&str]) -> String {
    terminal.wait_until(&format!("there is a row {words:?}"), |screen| has_row(screen, words))
}

#[test]
fn watch_shows_resources_and_peers_and_follows_a_switchover() {
    let lab = cluster();
    let mut terminal = watch(&lab, "a");
    wait_row(&terminal, &["res", "primary", "run", "a"]);
    wait_row(&terminal, &["b", "secondary", "stopped", "connected"]);
    wait_row(&terminal, &["w", "watchdog", "run", "connected"]);
    let screen = terminal.wait_text("3/3");
    assert!(screen.starts_with("1 of 1 resource runs"), "{screen}");
    // Wait for the text, because the screen may be only partly drawn.
    terminal.wait_text("[res] role changed from init to primary");
    assert_eq!(lab.ctl("a", &["switchover", "res", "b"]).code, 0);
    wait_row(&terminal, &["res", "secondary", "stopped", "b"]);
    wait_row(&terminal, &["b", "primary", "run", "connected"]);
    terminal.wait_text("[res] role changed from primary to secondary");
    terminal.press("q");
    assert_eq!(terminal.wait_exit(), Some(0));
    wait_for("the terminal is as before", || terminal.is_restored());
}

#[test]
fn switchover_by_key_needs_confirmation() {
    let lab = cluster();
    let mut terminal = watch(&lab, "a");
    wait_row(&terminal, &["b", "secondary", "stopped", "connected"]);
    terminal.press("s");
    wait_row(&terminal, &["b", "secondary", "stopped", "connected"]);
    terminal.press("j\r");
    terminal.wait_text("Really? y = yes, every other key = no: hastmonctl switchover res b");
    terminal.press("\r");
    terminal.wait_text("Nothing was done.");
    assert_eq!(lab.count("a", "stop res"), 0);
    terminal.press("sj\ry");
    terminal.wait_text("-- hastmonctl switchover res b (finished");
    let screen = terminal.wait_text("together: ");
    for step in ["stopped here: ", "runs on b: "] {
        let seconds = screen.lines().find_map(|line| line.trim().strip_prefix(step)?.strip_suffix(" s"));
        assert!(seconds.is_some_and(|seconds| seconds.parse::<f64>().is_ok()), "{screen}");
    }
    lab.wait_runs("b");
    wait_row(&terminal, &["res", "secondary", "stopped", "b"]);
    terminal.press("s");
    terminal.wait_text("Move res to which node?");
}

#[test]
fn pause_and_resume_work_by_key() {
    let lab = cluster();
    let mut terminal = watch(&lab, "a");
    wait_row(&terminal, &["w", "watchdog", "run", "connected"]);
    terminal.press("p");
    terminal.wait_text("hastmonctl pause res");
    terminal.press("y");
    terminal.wait_text("\npaused: by ");
    wait_row(&terminal, &["res", "primary", "paused,run", "a"]);
    terminal.wait_text("-- hastmonctl pause res (finished");
    terminal.press("uy");
    terminal.wait_text("-- hastmonctl resume res (finished");
    wait_row(&terminal, &["res", "primary", "run", "a"]);
}

#[test]
fn killed_daemon_is_shown_as_silent_until_it_returns() {
    let lab = cluster();
    let mut terminal = watch(&lab, "w");
    wait_row(&terminal, &["res", "watchdog", "run", "a"]);
    lab.kill("w");
    let screen = terminal.wait_text("no answer from hastmon since ");
    assert!(has_row(&screen, &["res", "watchdog", "run", "a"]), "the last known state is still shown: {screen}");
    assert!(screen.contains("; trying again"), "{screen}");
    lab.start("w");
    terminal.wait_until("it answers", |screen| !screen.contains("no answer"));
    lab.role("w", "init");
    wait_row(&terminal, &["res", "init", "-"]);
    lab.role("w", "watchdog");
    wait_row(&terminal, &["res", "watchdog", "run"]);
    terminal.press("q");
    assert_eq!(terminal.wait_exit(), Some(0));
}

#[test]
fn hung_daemon_blocks_neither_the_screen_nor_the_keys() {
    let lab = cluster();
    let mut terminal = watch(&lab, "w");
    wait_row(&terminal, &["res", "watchdog", "run", "a"]);
    process::freeze(lab.pid("w"));
    terminal.wait_text("no answer from hastmon since ");
    terminal.press("?");
    terminal.wait_text("Press any key to continue.");
    terminal.press("xq");
    assert_eq!(terminal.wait_exit(), Some(0));
    wait_for("the terminal is as before", || terminal.is_restored());
    lab.signal("w", Signal::CONT);
}

#[test]
fn terminal_is_restored_however_watch_exits() {
    let lab = plan().loopback();
    lab.start("a");
    type End = fn(&mut Terminal);
    let ends: [(i32, End); 6] = [
        (0, |terminal| terminal.press("q")),
        (0, |terminal| terminal.press(CTRL_C)),
        (128 + 15, |terminal| terminal.signal(Signal::TERM)),
        (128 + 1, |terminal| terminal.signal(Signal::HUP)),
        (128 + 2, |terminal| terminal.signal(Signal::INT)),
        (128 + 3, |terminal| terminal.signal(Signal::QUIT)),
    ];
    for (code, end) in ends {
        let mut terminal = watch(&lab, "a");
        wait_row(&terminal, &["res", "init"]);
        assert!(!terminal.is_restored(), "the test sees what it looks for");
        end(&mut terminal);
        assert_eq!(terminal.wait_exit(), Some(code));
        wait_for("the terminal is as before", || terminal.is_restored());
    }
}

#[test]
fn ctrl_z_suspends_watch_and_fg_resumes_it() {
    let lab = plan().loopback();
    lab.start("a");
    let words = command(&lab, "a");
    let words: Vec<_> = words.get_args().map(|word| word.to_str().unwrap()).collect();
    let script = format!(
        "set -m; {} {}; echo stopped $?; read line; fg; echo over $?; read line",
        hastmonctl().display(),
        words.join(" ")
    );
    let mut shell = Command::new("bash");
    shell.args(["-c", &script]);
    let mut terminal = Terminal::run(&shell, 80, 24);
    wait_row(&terminal, &["res", "init"]);
    terminal.press(CTRL_Z);
    terminal.wait_text("stopped 14");
    wait_for("the terminal is as before", || terminal.is_restored());
    terminal.press("\n");
    wait_row(&terminal, &["res", "init"]);
    terminal.press("q");
    terminal.wait_text("over 0");
    wait_for("the terminal is as before", || terminal.is_restored());
}

#[test]
fn watch_adapts_to_the_window_size() {
    let lab = plan().loopback();
    lab.start("a");
    let mut terminal = watch(&lab, "a");
    wait_row(&terminal, &["res", "init"]);
    terminal.resize(100, 30);
    terminal.wait_until("the keys are on the last line", |screen| {
        screen.lines().count() == 30 && screen.lines().last().is_some_and(|line| line.starts_with("j/k select"))
    });
    terminal.resize(20, 5);
    terminal
        .wait_until("it is small", |screen| screen.ends_with("\nj/k select  s switch") && has_row(screen, &["res"]));
}

#[test]
fn watch_reports_a_missing_history_and_honours_no_color() {
    let lab = plan().loopback();
    let nowhere = format!("statedir {}\non a {{", lab.dir().join("nothing").display());
    lab.write_config(&lab.standard_config().replacen("on a {", &nowhere, 1));
    lab.start("a");
    // The other nodes are not running, so a gets no quorum.
    lab.role("a", "primary");
    for (no_color, is_coloured) in [("", true), ("1", false)] {
        let mut command = Command::new(hastmonctl());
        command.args(["watch", "-s", "/nonexistent", "-n", "a", "-c"]).arg(lab.config()).env("NO_COLOR", no_color);
        let terminal = Terminal::run(&command, 80, 24);
        terminal.wait_text("0 of 1 resource is known to run; hastmon does not run on b, w");
        terminal.wait_text("-- No events: ");
        let bytes = terminal.bytes();
        assert_eq!(bytes.contains("38;5;1"), is_coloured, "red: {bytes:?}");
    }
}

#[test]
fn watch_without_a_terminal_is_a_usage_error() {
    let lab = plan().loopback();
    let output = run(&mut command(&lab, "a"));
    assert_eq!((output.code, output.stdout.as_str()), (USAGE, ""), "{output:?}");
    assert!(output.stderr.contains("watch needs a terminal"), "{output:?}");
    let mut command = command(&lab, "a");
    let mut terminal = Terminal::run(command.env("TERM", "dumb"), 80, 24);
    assert_eq!(terminal.wait_exit(), Some(USAGE));
    terminal.wait_text("watch needs a terminal");
    assert!(!terminal.bytes().contains('\u{1b}'));
}

mod extended {
    use super::*;

    /// Generates docs/watch.svg: `cargo test -p hastmon --test system watch::extended::picture -- --ignored`.
    #[test]
    #[ignore = "it draws a picture for the documentation, after a real failover"]
    fn picture() {
        let lab = plan().resources(["web".to_owned(), "storage".to_owned()]).loopback();
        lab.run_standard();
        let terminal = watch(&lab, "b");
        wait_row(&terminal, &["storage", "secondary", "stopped", "a"]);
        lab.power_off("a");
        for resource in ["web", "storage"] {
            wait_row(&terminal, &[resource, "primary", "run", "b"]);
        }
        wait_row(&terminal, &["a", "-", "-", "not", "connected"]);
        terminal.wait_text("[web] state changed from starting to run");
        println!("{}", terminal.wait_text("[storage] state changed from starting to run"));
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/watch.svg");
        std::fs::write(file, terminal.picture()).unwrap();
    }
}
