//! Tests that a reload changes sockets and names without a gap in service.

use std::time::Duration;

use hastmon_testing::ports;

use super::*;
use crate::hostile::client::{ask, framed, hello_of_b};
use crate::hostile::closes_within;

/// Calls `works` in a loop while `change` runs, and returns the number of calls. Panics if any call fails.
fn assert_no_gap(works: impl Fn() -> bool + Sync, change: impl FnOnce()) -> usize {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let prober = scope.spawn(|| {
            let mut times = 0;
            while !over.load(Ordering::Relaxed) {
                assert!(works(), "a gap, after {times} times without one");
                times += 1;
            }
            times
        });
        // Set the flag even if the change panics, so that the thread exits.
        struct StopGuard<'a>(&'a AtomicBool);
        impl Drop for StopGuard<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let guard = StopGuard(&over);
        change();
        drop(guard);
        prober.join().unwrap()
    })
}

#[test]
fn listen_address_moves_without_a_gap_also_to_the_wildcard_and_back() {
    // The heartbeat is longer than the test, so the session is still open at its end.
    let lab = Plan::new(&["a", "b", "c", "w"]).loopback();
    let friends = (ResourceOnNode, "heartbeat_interval 60\nremote @b\nfriends @w");
    let voter = (Resource, "on b { remote none }");
    let port = ports::reserve();
    let here = SocketAddrV4::new(lab.ip("a"), port);
    let elsewhere = SocketAddrV4::new(lab.ip("c"), PORT);
    let all = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port);
    lab.write_config(&config_text(&lab, &[friends, voter, (Node, &format!("listen {here}"))]));
    lab.start("a");
    lab.role("a", "secondary");
    let title = "hastmon: res (secondary)";
    let worker = wait_some("it has a worker", || lab.worker("a", title));
    let from = lab.ip("w");
    let (session, welcome) = ask(lab.ip("b"), here, &framed(&hello_of_b("res", &["a", "b"]).encode())).unwrap();
    assert_eq!(welcome.str("errmsg"), None);
    // Try the first address again, because the daemon may have moved to it while the second was tried.
    let works = || [here, elsewhere, here].into_iter().any(|address| answers(from, address));
    let times = assert_no_gap(works, || {
        for listen in [all, here, elsewhere, all, elsewhere, here].into_iter().cycle().take(24) {
            lab.write_config(&config_text(&lab, &[friends, voter, (Node, &format!("listen {listen}"))]));
            reload_ok(&lab, "a");
            let reached = if listen == elsewhere { elsewhere } else { here };
            assert!(answers(from, reached), "{listen}");
        }
    });
    assert!(times > 24, "asked only {times} times");
    assert!(!closes_within(&session, Duration::from_millis(1)), "a connection that is open stays");
    assert!(!answers(from, elsewhere), "what it has left is closed");
    assert_eq!(lab.worker("a", title), Some(worker));
    // A different notation of the same address must not reopen the socket.
    let before = sockets(lab.pid("a"));
    lab.write_config(&config_text(&lab, &[friends, voter, (Node, &format!("listen tcp4://{here}"))]));
    reload_ok(&lab, "a");
    assert!(answers(from, here));
    wait_for("the socket is the same", || sockets(lab.pid("a")) == before);
}

#[test]
fn control_socket_moves_without_a_gap() {
    let lab = Plan::new(&["a"]).loopback();
    let [old, new] = ["old", "new"].map(|name| lab.node_dir("a").join(name));
    let text = |path: &Path| config_text(&lab, &[(Node, &format!("control {}", path.display()))]);
    lab.write_config(&text(&old));
    lab.start("a");
    let works = || [&old, &new, &old].into_iter().any(|path| control_answers(path));
    let (mut here, mut there) = (&old, &new);
    assert_no_gap(works, || {
        for _ in 0..20 {
            lab.write_config(&text(there));
            let output = lab.ctl("a", &["reload", "--control", &here.display().to_string()]);
            assert_eq!(output.code, 0, "{output:?}");
            assert!(control_answers(there));
            wait_for("the file of the old one is gone", || !here.exists());
            (here, there) = (there, here);
        }
    });
    let inode = |path: &Path| std::os::unix::fs::MetadataExt::ino(&fs::symlink_metadata(path).unwrap());
    let before = inode(here);
    let other_notation = lab.node_dir("a").join("run/..").join(here.file_name().unwrap());
    lab.write_config(&text(&other_notation));
    reload_ok(&lab, "a");
    assert_eq!(inode(here), before, "it is the same place");
    fs::remove_file(here).unwrap();
    lab.signal("a", Signal::HUP);
    wait_for("a socket whose file was removed is put back", || control_answers(here));
    assert_eq!(lab.stop("a"), 0);
    assert!(!old.exists() && !new.exists());
}

#[test]
fn outbound_connections_use_the_current_listen_address() {
    let lab = Plan::new(&["a", "b", "c"]).loopback();
    let remote = (ResourceOnNode, "remote @b");
    let b = TcpListener::bind(lab.listen_address("b")).unwrap();
    lab.write_config(&config_text(&lab, &[remote]));
    lab.start("a");
    lab.role("a", "watchdog");
    let title = "hastmon: res (watchdog)";
    let worker = wait_some("it has a worker", || lab.worker("a", title));
    let comes_from = |ip: Ipv4Addr| {
        wait_for(&format!("a connection from {ip}"), || *b.accept().unwrap().1.ip().to_string() == ip.to_string());
    };
    comes_from(lab.ip("a"));
    for (listen, ip) in [
        (SocketAddrV4::new(lab.ip("c"), PORT).to_string(), lab.ip("c")),
        (format!("tcp4://localhost:{}", ports::reserve()), Ipv4Addr::LOCALHOST),
        (lab.listen_address("a").to_string(), lab.ip("a")),
    ] {
        lab.write_config(&config_text(&lab, &[remote, (Node, &format!("listen {listen}"))]));
        reload_ok(&lab, "a");
        comes_from(ip);
    }
    assert_eq!(lab.worker("a", title), Some(worker));
}

#[test]
fn new_name_is_resolved_at_once() {
    let lab = Plan::new(&["a"]).loopback();
    lab.write_config(&config_text(&lab, &[]));
    lab.start("a");
    let is_known = || answers(Ipv4Addr::LOCALHOST, lab.listen_address("a"));
    let set_friends = |line: &str| {
        lab.write_config(&config_text(&lab, &[(Top, line)]));
        reload_ok(&lab, "a");
    };
    assert!(!is_known());
    set_friends("friends localhost");
    // Names are also resolved every 30 s. At that rate, four additions would not fit into one wait.
    let mut additions = 0;
    wait_for("the name was added and resolved four times", || {
        if is_known() {
            additions += 1;
            set_friends("");
            assert!(!is_known());
            set_friends("friends localhost");
        }
        additions == 4
    });
    set_friends("friends no-such-host.invalid");
    let logged = || lab.log_text("a").matches("no-such-host.invalid").count();
    wait_for("the invalid name is logged", || logged() == 1);
    set_friends("");
    set_friends("friends no-such-host.invalid");
    wait_for("a name that comes back is logged again", || logged() == 2);
}
