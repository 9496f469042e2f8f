//! Client holds in a cluster that has nodes of the latest release.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_harness::released::{latest, program_of};
use hastmon_harness::time::wait_for;

use crate::one_resource;

#[test]
fn client_holds_are_shared_with_the_release_and_its_record_is_taken_over() {
    let Some(release) = latest() else { return };
    let Some(lab) = &one_resource::create() else { return };
    let [script, calls, saved] = ["proxy", "proxy.calls", "proxy.saved"].map(|name| lab.dir().join(name));
    let [a, b] = ["a", "b"].map(|node| format!("{}/client-hold-*.json", lab.state_dir(node).display()));
    // A hold succeeds only if both nodes have recorded it.
    let text = format!(
        "#!/bin/sh\nif [ $1 = hold ]; then until [ -e {a} ] && [ -e {b} ]; do sleep 0.05; done; cp {a} $0.saved/; fi\n\
         echo $1 $HASTMON_NODE >>$0.calls\n"
    );
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&saved).unwrap();
    one_resource::configure(
        lab,
        &format!("lease 8\naddress 192.0.2.10/24 eth0\nclient_hold {} wait=3s", script.display()),
    );
    ["w", "a"].into_iter().for_each(|node| lab.start_program(node, &program_of(release, "hastmon")));
    // A resource that is still starting moves without a client hold.
    lab.wait_status("a", "primary", "run");
    lab.start("b");

    let has_call = |call: String| fs::read_to_string(&calls).unwrap_or_default().lines().any(|line| line == call);
    let record = || fs::read_dir(&saved).unwrap().next().unwrap().unwrap();
    let is_recorded = |node: &str| lab.state_dir(node).join(record().file_name()).exists();
    for (from, to) in [("a", "b"), ("b", "a")] {
        fs::write(&calls, "").unwrap();
        wait_for("the switchover succeeds", || lab.ctl(from, &["switchover", "res", to]).code == 0);
        wait_for("the hold ends", || has_call(format!("release {to}")) && !is_recorded(from) && !is_recorded(to));
        assert!(has_call(format!("hold {from}")));
    }

    // The daemon of the release is replaced, and has left a record.
    assert_eq!((lab.ctl("a", &["leave"]).code, lab.wait_exit("a")), (0, 0));
    fs::copy(record().path(), lab.state_dir("a").join(record().file_name())).unwrap();
    fs::write(&calls, "").unwrap();
    lab.start("a");
    wait_for("the new daemon ends the hold", || has_call("release a".into()) && !is_recorded("a"));
}
