//! Tests of the contract for replicating scripts, with examples/replicated-log.py on separate hosts.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use hastmon_harness::cluster::redis::resource::{STATUS, copy_in, wait_in_sync_among};
use hastmon_harness::cluster::redis::writer::{Writer, assert_stored};
use hastmon_harness::command::run;
use hastmon_harness::lab::Lab;
use hastmon_harness::programs::hastmonctl;
use hastmon_harness::time::{assert_stays, wait_for};
use hastmon_harness::web::write_script;

use crate::one_resource::{self, DATA_NODES, other};

/// A cluster whose script runs the shell text `before`, and then the example.
fn cluster(before: &str) -> Option<Lab> {
    let lab = one_resource::create()?;
    let dir = lab.dir();
    fs::write(dir.join("log.py"), include_str!("../../../../examples/replicated-log.py")).unwrap();
    let ctl = format!("exec {} -c {} -n $HASTMON_NODE \"$@\"", hastmonctl().display(), lab.config().display());
    write_script(&dir.join("hastmonctl"), &ctl);
    // The system's Python starts much faster than the wrapper of a version manager.
    let variables =
        format!("lab={}\nexport PATH=$lab:/usr/bin:$PATH LOG_DIRECTORY=$lab/$HASTMON_NODE/store", dir.display());
    write_script(&dir.join("script"), &format!("{variables}\n{before}\nexec python3 -S $lab/log.py \"$@\""));
    one_resource::configure(
        &lab,
        &format!("exec {}/script\nreplication sync\nheartbeat_interval 1\nlease 4\nkill_timeout 3", dir.display()),
    );
    Some(lab)
}

fn write(ip: Ipv4Addr, number: u64) -> bool {
    let mut reply = String::new();
    let mut talk = || -> io::Result<usize> {
        let mut stream = TcpStream::connect_timeout(&(ip, 7400).into(), Duration::from_secs(1))?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(format!("{number}\n").as_bytes())?;
        stream.read_to_string(&mut reply)
    };
    talk().is_ok() && reply == "ok\n"
}

fn start_writer(lab: &Lab) -> Writer {
    let nodes = DATA_NODES.map(|node| (node, lab.ip(node))).into();
    lab.hosts().inside("w", || Writer::start(nodes, write))
}

#[track_caller]
fn wait_in_sync(lab: &Lab) -> &'static str {
    wait_in_sync_among(&DATA_NODES, |node| lab.ctl(node, STATUS))
}

/// Runs hastmonctl with the resource's name as its last argument, and expects success.
#[track_caller]
fn order(lab: &Lab, node: &str, arguments: &[&str]) -> String {
    let output = lab.ctl(node, &[arguments, &["res"]].concat());
    assert_eq!(output.code, 0, "{arguments:?} on {node}: {output:?}");
    output.stdout
}

fn file(lab: &Lab, node: &str, name: &str) -> String {
    fs::read_to_string(lab.node_dir(node).join("store").join(name)).unwrap()
}

#[test]
fn no_acknowledged_write_is_lost_and_a_diverged_copy_is_rebuilt() {
    // The hook waits for `in-sync`, so the daemon must answer while the hook runs.
    let in_hook = r#"if [ $1 = promote ] && mkdir $lab/once; then
        python3 $lab/log.py "$@"
        for attempt in 1 2 3 4 5; do sleep 1; hastmonctl in-sync $2 a b >$lab/once/reply && break; done
    fi"#;
    let Some(lab) = &cluster(in_hook) else { return };
    lab.start_all();
    let (first, writer) = (wait_in_sync(lab), start_writer(lab));
    let second = other(first);
    lab.wait_status(first, "primary", "run");
    assert!(fs::read_to_string(lab.dir().join("once/reply")).unwrap().starts_with("in sync: "));
    writer.wait_writes(first);
    for (node, member, error) in [(second, second, "only the primary"), (first, "w", "not a data node")] {
        let refused = lab.ctl(node, &["in-sync", "res", member]);
        assert!(refused.code == 1 && refused.stderr.contains(error), "{refused:?}");
    }
    lab.power_off(first);
    writer.wait_writes(second);
    let id = file(lab, first, "copy");
    fs::write(lab.node_dir(first).join("store/data"), file(lab, first, "data") + "never acknowledged\n").unwrap();
    lab.hosts().heal();
    lab.start(first);
    assert_eq!(wait_in_sync(lab), second);
    assert_ne!(file(lab, first, "copy"), id);
    assert!(file(lab, first, "kept").ends_with("never acknowledged\n"));
    order(lab, second, &["switchover"]);
    writer.wait_writes(first);
    assert_stored(&writer.acknowledged(), &file(lab, first, "data"));
}

#[test]
fn data_from_outside_the_cluster_is_replaced_only_on_request() {
    let Some(lab) = &cluster("") else { return };
    for (node, data) in [("a", "own\n"), ("b", "longer\n")] {
        let store = lab.node_dir(node).join("store");
        fs::create_dir(&store).unwrap();
        fs::write(store.join("copy"), node).unwrap();
        fs::write(store.join("data"), data).unwrap();
    }
    lab.start_all();
    wait_for("a refuses the rebuild", || {
        copy_in(&lab.ctl("a", STATUS), "a")["detail"].to_string().contains("replica rebuild")
    });
    assert_eq!(file(lab, "a", "data"), "own\n");
    order(lab, "a", &["replica", "rebuild", "--yes"]);
    assert_eq!(wait_in_sync(lab), "b");
    assert_eq!(["data", "kept"].map(|name| file(lab, "a", name)), ["longer\n", "own\n"]);
}

#[test]
fn copy_of_another_node_is_restarted_from_any_node_but_rebuilt_only_from_the_primary() {
    let Some(lab) = &cluster("") else { return };
    lab.start_all();
    let primary = wait_in_sync(lab);
    let standby = other(primary);
    lab.wait_status(primary, "primary", "run");
    let id = file(lab, standby, "copy");
    let refused = lab.ctl("w", &["replica", "rebuild", "-y", "res", standby]);
    assert!(refused.code == 1 && refused.stderr.contains(&format!("Run on {standby}")), "{refused:?}");
    let question = lab.ctl(primary, &["replica", "rebuild", "res", standby]);
    assert!(question.code == 64 && question.stderr.contains(&format!("res on {standby} is replaced")), "{question:?}");
    let restarted = lab.ctl("w", &["replica", "restart", "res", standby]);
    assert!(restarted.code == 0 && restarted.stdout.contains("starting again"), "{restarted:?}");
    wait_in_sync(lab);
    assert_eq!(file(lab, standby, "copy"), id);
    let rebuilt = lab.ctl(primary, &["replica", "rebuild", "-y", "res", standby]);
    assert_eq!(rebuilt.code, 0, "{rebuilt:?}");
    let path = lab.node_dir(standby).join("store/copy");
    wait_for("the standby has a new copy", || fs::read_to_string(&path).is_ok_and(|new| new != id));
}

#[test]
fn test_exec_accepts_the_example_and_finds_mistakes() {
    for (before, yes, code, expected) in [
        ("", "--yes", 0, "The script keeps the contract"),
        ("", "-d", 1, "promotes this node's copy"),
        ("[ $1 != position ] || exit 0", "--yes", 1, "no state= line"),
        ("[ $1 != demote ] || exit 0", "--yes", 1, "state=writable, but demote must end all writes"),
        ("[ $1 != promote ] || printf 1 >$LOG_DIRECTORY/copy", "--yes", 1, "the copy ID must not change"),
    ] {
        let Some(lab) = &cluster(before) else { return };
        let mut command = lab.hosts().command("a", hastmonctl().to_str().unwrap());
        let output = run(command.args(["test-exec", yes, "-n", "a", "res", "-c"]).arg(lab.config()));
        assert!(output.code == code && (output.stdout.clone() + &output.stderr).contains(expected), "{output:?}");
    }
}

/// A copy is a state and an offset. `demote` makes a last write, which only the test delivers.
/// `follow` is repeated when a copy joins the in-sync set, and must not deliver that write.
const SLOW_COPY: &str = r#"n=$HASTMON_NODE; state=$(cat $n.state)
put() { echo $2 >$1.$$ && mv $1.$$ $1; }
case $1 in
status) [ $state = writable ]; exit ;;
position) echo state=$state; echo copy=$n; echo offset=$(cat $n.offset) ;;
follow)
    if [ -z "$3" ]; then
        put $n.state standby
    elif [ $state != streaming ]; then
        put $n.offset $(cat $3.offset); put $n.state streaming
    fi ;;
promote) put $n.state writable ;;
kill) put $n.state standby ;;
demote)
    [ $state = writable ] || exit 0
    put $n.offset $(($(cat $n.offset) + 1)); put $n.state standby
    until [ -e demoted ]; do sleep 0.1; done ;;
esac
exit 0"#;

#[test]
fn standby_follows_until_the_last_writes_have_arrived() {
    let Some(lab) = &one_resource::create() else { return };
    let dir = lab.dir();
    let is = |node: &str, state: &str| fs::read_to_string(dir.join(format!("{node}.state"))).unwrap().trim() == state;
    let put = |name: &str, value: &str| {
        fs::write(dir.join("new"), value).unwrap();
        fs::rename(dir.join("new"), dir.join(name)).unwrap();
    };
    for (name, value) in [("a.state", "down"), ("b.state", "down"), ("a.offset", "2"), ("b.offset", "1")] {
        put(name, value);
    }
    write_script(&dir.join("script"), &format!("cd {}\n{SLOW_COPY}", dir.display()));
    one_resource::configure(
        lab,
        &format!("exec {}/script\nreplication async\nlease 6\nkill_timeout 3\nstop_timeout 30", dir.display()),
    );
    lab.start_all();
    let deliver_late = |from: &str, to: &str, offset: &str| {
        wait_for("the standby learns of the demotion", || copy_in(&lab.ctl(to, STATUS), from)["state"] == "standby");
        assert_stays(Duration::from_secs(2), "the link stays up", || is(to, "streaming"));
        put(&format!("{to}.offset"), offset);
        put("demoted", "");
        wait_for("the standby is promoted", || is(to, "writable"));
    };
    assert_eq!(wait_in_sync(lab), "a");
    let mut command = lab.hosts().command("a", hastmonctl().to_str().unwrap());
    command.args(["switchover", "-n", "a", "res", "-c"]).arg(lab.config());
    let switchover = std::thread::spawn(move || run(&mut command));
    deliver_late("a", "b", "3");
    assert_eq!(switchover.join().unwrap().code, 0);
    // In this shutdown, the write arrives after `demote` has returned.
    assert_eq!(wait_in_sync(lab), "b");
    lab.signal("b", rustix::process::Signal::TERM);
    deliver_late("b", "a", "4");
    assert_eq!(lab.wait_exit("b"), 0);
}

mod slow {
    use super::*;

    #[test]
    fn copy_that_missed_writes_is_promoted_only_by_force() {
        let Some(lab) = &cluster("") else { return };
        lab.start_all();
        let (primary, writer) = (wait_in_sync(lab), start_writer(lab));
        let replica = other(primary);
        lab.hosts().cut(primary, replica);
        writer.wait_writes(primary);
        lab.power_off(primary);
        wait_for("the reason is explained", || order(lab, replica, &["explain"]).contains("is missing writes"));
        assert_stays(Duration::from_secs(10), "the replica is not promoted", || writer.primaries() == [primary]);
        let forced = lab.ctl(replica, &["role", "--force", "--yes", "primary", "res"]);
        assert!(forced.stderr.contains("NOT in sync"), "{forced:?}");
        writer.wait_writes(replica);
    }
}
