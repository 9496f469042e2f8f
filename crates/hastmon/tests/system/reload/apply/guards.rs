//! Tests of who may apply a configuration: the apply key, outdated nodes and replaced secrets.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use super::{APPLY_KEY, NODES, apply, cluster, ctl, edit, expect, path, prepare, start, start_under, text};
use hastmon_harness::time::wait_for;

#[test]
fn different_secret_is_a_different_configuration() {
    let lab = prepare();
    NODES.into_iter().for_each(|node| edit(&lab, node, "remote_apply on", ""));
    start(&lab, &[]);
    edit(&lab, "b", "laboratory alone", "laboratory, renewed");
    expect(&lab, "b", "reload", 0, "");
    wait_for("it is shown", || ctl(&lab, "a", "cluster").stdout.contains("the configurations of b and a differ"));
}

#[test]
fn only_secrets_that_were_replaced_days_ago_are_removed() {
    let lab = prepare();
    let old = text(&lab, "a").replace("laboratory alone", "past");
    let other = text(&lab, "a").replace("attempts 5", "attempts 6");
    for (node, previous, days, stays) in [("a", &old, 3, false), ("b", &old, 1, true), ("w", &other, 3, true)] {
        let file = |name| lab.state_dir(node).join(name);
        fs::create_dir_all(lab.state_dir(node)).unwrap();
        for (name, text, days) in [("config.previous", previous, days), ("config.replaced", &old, 3)] {
            fs::write(file(name), text).unwrap();
            let then = SystemTime::now() - Duration::from_secs(days * 24 * 3600);
            File::open(file(name)).unwrap().set_modified(then).unwrap();
        }
        start_under(&lab, node, &[]);
        let edits = || fs::read_to_string(file("config.replaced")).unwrap();
        wait_for("the secret is masked", || !edits().contains("of the past"));
        assert!(edits().contains("attempts 5"));
        assert_eq!(file("config.previous").exists(), stays, "{node}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn key_is_added_and_replaced_and_the_witness_cannot_apply() {
        let lab = prepare();
        for node in NODES {
            edit(&lab, node, APPLY_KEY, "");
            fs::remove_file(path(&lab, node).with_file_name("apply.key")).unwrap();
        }
        start(&lab, &[]);
        let make_key = |node| expect(&lab, node, "apply --make-key", 0, "apply_key ");
        for command in ["check", "apply --yes", "upgrade"] {
            expect(&lab, "a", command, 78, "hastmonctl apply --make-key");
        }
        let first = make_key("a");
        edit(&lab, "a", "attempts 5\n", &first);
        expect(&lab, "a", "apply --yes", 78, "node b: remote_apply needs an apply_key");
        for node in NODES {
            fs::write(path(&lab, node), text(&lab, "a")).unwrap();
            expect(&lab, node, "reload", 0, "");
        }
        edit(&lab, "a", "stop_timeout 60s", "stop_timeout 61s");
        apply(&lab, "a", "");
        assert_eq!(make_key("a"), first);

        expect(&lab, "w", "apply --yes", 78, "which this host does not have");
        expect(&lab, "w", "apply --rollback --yes", 78, "which this host does not have");
        let own = make_key("w");
        expect(&lab, "w", "apply --yes", 78, "does not belong to");
        edit(&lab, "w", &first, &own);
        expect(&lab, "w", "apply --yes --overwrite", 78, "node b: it accepts a configuration only from");
        assert!(
            text(&lab, "b").contains(&first) && ctl(&lab, "w", "check").stdout.contains("gives this witness power")
        );

        let key = |node, name| path(&lab, node).with_file_name(name);
        fs::copy(key("a", "apply.key"), key("b", "apply.key.old")).unwrap();
        edit(&lab, "b", &first, &make_key("b"));
        apply(&lab, "b", "");
        expect(&lab, "a", "apply --rollback --yes", 78, "node b: it accepts a configuration only from");
        assert_eq!(lab.count("a", "stop res"), 0);
    }

    #[test]
    fn node_that_has_missed_a_change_or_its_rollback_cannot_undo_it() {
        let lab = cluster();
        edit(&lab, "a", "attempts 5", "attempts 6");
        for (words, undone) in [("apply --yes", "-attempts 6"), ("apply --rollback --yes", "-attempts 5")] {
            lab.stop("b");
            expect(&lab, "a", words, 75, "b was not reached");
            start_under(&lab, "b", &[]);
            let advice = "the configuration of b is outdated";
            wait_for("b knows", || {
                ctl(&lab, "b", "check").stdout.contains(advice) && lab.log_text("b").contains(advice)
            });
            wait_for("w knows", || ctl(&lab, "w", "cluster").stdout.contains(advice));
            edit(&lab, "b", "stop_timeout 60s", "stop_timeout 61s");
            assert!(expect(&lab, "b", "apply --yes", 78, advice).contains(undone));
            expect(&lab, "b", "apply --overwrite --dry-run", 0, "a change that b never had will be overwritten");
            apply(&lab, "a", "Changes on b:");
            assert!(!ctl(&lab, "b", "check").stdout.contains(advice));
        }
    }
}
