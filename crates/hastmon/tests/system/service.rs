//! Tests of the daemon under a service manager: the notifications that it sends, and that hooks cannot send any in its
//! name.

use std::fs;
use std::os::unix::net::UnixDatagram;

use hastmon_harness::plan::Plan;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_some};

#[test]
fn service_manager_is_notified_and_its_variables_are_hidden_from_scripts() {
    let lab = Plan::new(&["a"]).set("heartbeat_interval", "200ms").set("lease", "1h").loopback();
    lab.before_hook("a", "status", "env >$dir/environment.new && mv $dir/environment.new $dir/environment");
    let path = lab.dir().join("manager");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let expect_message = |wanted: &str| {
        let mut buffer = [0; 1000];
        loop {
            let length = manager.recv(&mut buffer).unwrap_or_else(|error| panic!("{wanted}: {error}"));
            if &buffer[..length] == wanted.as_bytes() {
                return;
            }
        }
    };
    lab.start_under("a", &["env", &format!("NOTIFY_SOCKET={}", path.display()), "WATCHDOG_USEC=300000"]);
    expect_message("READY=1");
    expect_message("STATUS=off: res");
    lab.role("a", "primary");
    expect_message("STATUS=runs: res");
    expect_message("WATCHDOG=1");
    expect_message("WATCHDOG=1");
    for text in [lab.standard_config(), "nonsense".to_string()] {
        lab.write_config(&text);
        lab.signal("a", rustix::process::Signal::HUP);
        expect_message("RELOADING=1");
        expect_message("READY=1");
    }
    let environment =
        wait_some("the script was called", || fs::read_to_string(lab.node_dir("a").join("environment")).ok());
    assert!(environment.contains("HASTMON_NODE=a"), "{environment}");
    assert!(!environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG_"), "{environment}");
}
