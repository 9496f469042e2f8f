//! Stored formats that need a migration, and requests of other releases.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};

use hastmon_replica::{CopyState, Goal, Rebuild};

use crate::pair::{A, B, Pair, is_isolated, sh};

/// Removes the count of migrations from the index of a node that is off.
fn forget_migrations(node: &str) {
    sh(&format!(r#"sed -i 's/"format":[0-9]*,//' {node}.state/index"#));
}

/// Stops a node in the state of a standby that follows nobody.
fn restart_alone(pair: &mut Pair, node: usize) {
    (pair.copies[node], pair.goals[node]) = (None, Goal::Standby);
    pair.boot(node);
    pair.reach(node, CopyState::Standby);
    pair.copies[node] = None;
}

/// Gives the databases on b other bytes than the primary has under the same versions, and stops b.
fn store_images(pair: &mut Pair) {
    pair.converge();
    pair.copies[B] = None;
    sh("for db in one two; do printf x | dd of=b/$db bs=1 seek=5000 conv=notrunc; touch -r a/$db b/$db; done");
    restart_alone(pair, B);
    sh("sed -i s/Touched/Clean/ b.state/index");
    forget_migrations("b");
}

const DATABASES: &str = "mkdir a; for db in one two; do sqlite3 a/$db 'CREATE TABLE t(n)'; done";

#[test]
fn images_of_databases_are_replaced_after_a_crash_at_any_line_of_the_migration() {
    if !is_isolated() {
        return;
    }
    sh(DATABASES);
    let mut pair = Pair::running();
    for lines in 0.. {
        store_images(&mut pair);
        let before = fs::read_to_string("b.state/index").unwrap();
        restart_alone(&mut pair, B);
        let after = fs::read_to_string("b.state/index").unwrap();
        let added: Vec<_> = after.strip_prefix(&before).unwrap().split_inclusive('\n').collect();
        // The crash tears the line after these.
        fs::write("b.state/index", before + &added[..lines].concat() + &added[lines][..added[lines].len() / 2])
            .unwrap();
        pair.boot(B);
        pair.follow(B, Rebuild::IfNeeded);
        pair.converge();
        if lines + 1 == added.len() {
            assert!(lines >= 4, "{added:?}");
            break;
        }
    }
    assert_eq!(sh("find . -name set-aside"), "");
}

#[test]
fn images_on_a_promoted_node_reach_the_old_primary() {
    if !is_isolated() {
        return;
    }
    sh(DATABASES);
    let mut pair = Pair::running();
    store_images(&mut pair);
    pair.demote(A);
    pair.boot(B);
    pair.promote(B);
    pair.follow(A, Rebuild::IfNeeded);
    pair.converge();
    assert_eq!(sh("find . -name set-aside"), "");
}

#[test]
fn older_set_aside_files_stay_whole_and_outside_the_tree_after_an_interrupted_migration() {
    if !is_isolated() {
        return;
    }
    sh("mkdir -p a/d; touch a/f");
    let mut pair = Pair::running();
    pair.converge();
    pair.copies[B] = None;
    forget_migrations("b");
    // The first file was moved before the crash, and the directory for the second was made.
    sh("cd b.state/trees/app; mkdir -p set-aside/20270102T120000Z/d/e replaced/20270102T120000Z/d
        echo 1 >replaced/20270102T120000Z/f.hastmon-older-1; cd set-aside/*/d
        echo 2 >g.hastmon-older-2; echo 3 >e/h.hastmon-older-3; echo 4 >g");
    pair.boot(B);
    pair.wait(|_| sh(r#"grep '"format":2' b.state/index | wc -l"#) != "0");
    pair.reach(B, CopyState::Streaming);
    assert_eq!(pair.recover(B, false).unwrap(), "files brought back: 1 (d/g)");
    assert_eq!(
        sh("cd b.state/trees/app/replaced/*; grep -r . | sort"),
        "d/e/h.hastmon-older-3:3\nd/g.hastmon-older-2:2\nf.hastmon-older-1:1"
    );
}

#[test]
fn unknown_request_is_refused_with_the_step_to_take() {
    if !is_isolated() {
        return;
    }
    sh("mkdir a; echo 1 >a/f");
    let mut pair = Pair::running();
    pair.converge();
    let (mut socket, mut reply) = (pair.channels[B].connect("a", "directory").unwrap().socket, String::new());
    writeln!(socket, r#""Changes""#).unwrap();
    BufReader::new(socket).read_line(&mut reply).unwrap();
    assert!(reply.contains("does not know a request of this node. Upgrade the older node"), "{reply}");
}
