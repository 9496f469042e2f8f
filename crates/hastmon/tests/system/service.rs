//! Tests of the daemon under a service manager: the notifications that it sends, and that hooks cannot send any in its
//! name.

use std::fs;
use std::os::unix::net::UnixDatagram;

use crate::support::plan::Plan;
use crate::support::time::{PATIENCE, wait_some};

#[test]
fn the_service_manager_hears_what_the_daemon_does_and_scripts_do_not_know_of_it() {
    let lab = Plan::new(&["a"]).set("heartbeat_interval", "200ms").loopback();
    lab.before("a", "status", "env >$dir/environment.new && mv $dir/environment.new $dir/environment");
    let path = lab.dir().join("manager");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(PATIENCE)).unwrap();
    let hears = |wanted: &str| {
        let mut buffer = [0; 1000];
        loop {
            let length = manager.recv(&mut buffer).unwrap_or_else(|error| panic!("{wanted}: {error}"));
            if &buffer[..length] == wanted.as_bytes() {
                return;
            }
        }
    };
    lab.start_under("a", &["env", &format!("NOTIFY_SOCKET={}", path.display()), "WATCHDOG_USEC=300000"]);
    hears("READY=1");
    hears("STATUS=off: res");
    lab.role("a", "primary");
    hears("STATUS=runs: res");
    hears("WATCHDOG=1");
    hears("WATCHDOG=1");
    for text in [lab.standard_config(), "nonsense".to_string()] {
        lab.write_config(&text);
        lab.signal("a", rustix::process::Signal::HUP);
        hears("RELOADING=1");
        hears("READY=1");
    }
    let environment =
        wait_some("the script was called", || fs::read_to_string(lab.node_dir("a").join("environment")).ok());
    assert!(environment.contains("HASTMON_NODE=a"), "{environment}");
    assert!(!environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG_"), "{environment}");
}
