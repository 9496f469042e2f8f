//! Tests of an `apply` that rolls or undoes itself. The model in the core covers every step; these cover the I/O.

use std::io::{BufRead as _, BufReader};
use std::process::Child;

use super::*;

fn included(lab: &Lab, node: &str) -> PathBuf {
    path(lab, node).with_file_name("conf.d/more.conf")
}

/// Begins a change of two files on b that cannot be confirmed, because `start` waits for [`end`]. Returns when
/// this many nodes have reloaded.
fn begin(lab: &Lab, words: &str, reloads: usize) -> Child {
    lab.before_hook("a", "start", "for _ in $(seq 900); do [ -e \"$lab/go\" ] || sleep 0.1; done");
    let _ = fs::remove_file(lab.dir().join("go"));
    edit(lab, "b", "/res.sh", "/./res.sh");
    fs::write(included(lab, "b"), "max_hooks 7\n").unwrap();
    let mut child = command(lab, "b", words).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.filter(|line| line.contains(": reloaded")).take(reloads).count(), reloads);
    child
}

fn end(lab: &Lab, mut command: Child) {
    command.kill().unwrap();
    command.wait().unwrap();
    fs::write(lab.dir().join("go"), "").unwrap();
}

fn wait_undone(lab: &Lab, before: &str) {
    wait_for("the files are restored", || {
        NODES.iter().all(|node| text(lab, node) == before && !included(lab, node).exists())
    });
    wait_for("they are in effect", || ctl(lab, "b", "apply --dry-run").stdout.contains("Nothing to do"));
    wait_for("the resource runs", || NODES.iter().all(|node| ctl(lab, node, "status --probe").code == 0));
    lab.assert_no_overlap();
}

#[test]
fn change_that_does_not_start_is_undone_also_under_a_new_name() {
    let lab = cluster();
    let before = text(&lab, "b");
    for node in ["a", "b"] {
        lab.before_hook(node, "start", "case \"$0 $2\" in */./* | *\\ new) exit 1 ;; esac");
    }
    for (old, new) in [("/res.sh", "/./res.sh"), ("resource res", "resource new")] {
        edit(&lab, "b", old, new);
        let edited = text(&lab, "b");
        expect(&lab, "b", "apply --yes", 1, "the previous configuration is in effect on a, b, w");
        wait_for("the undo is over", || {
            ctl(&lab, "b", "apply --rollback --dry-run").stdout.contains("has been undone already")
        });
        assert_eq!(fs::read_to_string(lab.state_dir("b").join("config.undone")).unwrap(), edited);
        wait_undone(&lab, &before);
    }
    assert!(!fs::read_to_string(lab.state_dir("w").join("config.trial")).unwrap().contains("laboratory"));
}

#[test]
fn new_fault_is_undone_beside_an_old_one() {
    let lab = prepare();
    let on_b = format!("exec {}", lab.script("b").display());
    let require = |file: &str| format!("{on_b}\nrequire command /usr/bin/test -e {}/{file}\n", lab.dir().display());
    fs::write(lab.dir().join("old"), "").unwrap();
    NODES.into_iter().for_each(|node| edit(&lab, node, &on_b, &require("old")));
    start(&lab, &[]);
    fs::remove_file(lab.dir().join("old")).unwrap();
    wait_for("the requirement fails", || ctl(&lab, "b", "status --probe").stdout.contains("fails"));

    // This probe passes, and changes the number in the name of the failing one.
    edit(&lab, "b", &on_b, &require("."));
    apply(&lab, "b", "in effect on a, b, w");
    edit(&lab, "b", &on_b, &require("new"));
    expect(&lab, "b", "apply --yes", 1, "the previous configuration is in effect on a, b, w");
    wait_for("the undo is over", || {
        ctl(&lab, "b", "apply --rollback --dry-run").stdout.contains("has been undone already")
    });
}

#[test]
fn daemons_undo_without_the_command_even_after_a_crash_between_two_files() {
    let lab = cluster();
    let before = text(&lab, "b");
    for (reloads, victim) in [(3, None), (1, Some("a")), (2, Some("b")), (3, Some("w"))] {
        end(&lab, begin(&lab, victim.map_or("apply --yes", |_| "apply --yes --wait 1h"), reloads));
        if let Some(node) = victim {
            lab.kill(node);
            fs::write(included(&lab, node), "this does not fit the main file {").unwrap();
            start_under(&lab, node, &[]);
        }
        wait_undone(&lab, &before);
        wait_for("it runs on a", || lab.running("a") == 1 || ctl(&lab, "b", "switchover res a").code == 0);
    }
    assert!(lab.log_text("w").contains("the command on b has been silent"));
}

mod released {
    use super::*;
    use hastmon_harness::released::{latest, program_of};

    #[test]
    fn release_shares_the_apply_key_and_the_trial() {
        let Some(release) = latest() else { return };
        let lab = prepare();
        let program = program_of(release, "hastmon");
        start(&lab, &["sh", "-c", "shift; exec \"$0\" \"$@\"", program.to_str().unwrap()]);
        fs::rename(path(&lab, "b").with_file_name("apply.key"), path(&lab, "b").with_file_name("apply.key.old"))
            .unwrap();
        edit(&lab, "b", APPLY_KEY, &expect(&lab, "b", "apply --make-key", 0, "apply_key "));
        apply(&lab, "b", "in effect on a, b, w");
        let before = text(&lab, "b");
        end(&lab, begin(&lab, "apply --yes", 3));
        wait_undone(&lab, &before);
        assert!(lab.state_dir("w").join("config.trial").exists());
        // The command of the release proves the key to the current daemons.
        edit(&lab, "b", "attempts 5", "attempts 6");
        let output =
            run(Command::new(program_of(release, "hastmonctl")).args(command(&lab, "b", "apply --yes").get_args()));
        assert_eq!(output.code, 0, "{output:?}");
        NODES.into_iter().for_each(|node| assert!(text(&lab, node).contains("attempts 6")));
    }
}

mod slow {
    use std::io::Write as _;

    use hastmon_harness::cluster::settings::Settings;
    use hastmon_harness::cluster::{CONFIG, Cluster};

    #[test]
    fn applied_edit_survives_a_power_loss_although_the_editor_did_not_sync_it() {
        let Some(cluster) = Cluster::start(&Settings::new(&["a", "b", "w"], &["web"])) else { return };
        let b = cluster.site.machine("b");
        let mut file = std::fs::File::options().append(true).open(b.path(CONFIG)).unwrap();
        file.write_all(b"\nmax_hooks 77\n").unwrap();
        drop(file);
        assert_eq!(cluster.order("b", "apply --yes"), Some(0));
        b.power_off();
        cluster.power_on(b);
        assert_eq!(b.read(CONFIG), cluster.site.machine("a").read(CONFIG));
    }
}
