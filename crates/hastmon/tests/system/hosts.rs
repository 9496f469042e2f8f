//! Tests of daemons on whole hosts (network namespaces). They need root, and fail without it unless
//! HASTMON_SKIP_NETNS=1 skips them. `lease::faults` tests the failures of such hosts.

use hastmon_harness::plan::Plan;
use hastmon_harness::process;

#[test]
fn node_name_is_the_first_label_of_the_host_name() {
    let Some(lab) = Plan::new(&["a", "b", "w"]).set("lease", "60").hosts() else { return };
    lab.run_standard();
    for (node, role) in [("a", "primary"), ("b", "secondary"), ("w", "watchdog")] {
        let environment = std::fs::read(format!("/proc/{}/environ", lab.pid(node))).unwrap();
        assert!(String::from_utf8_lossy(&environment).contains(process::MARK));
        assert_eq!(lab.res(node).role, role);
        assert!(!process::title(lab.pid(node)).unwrap().contains(" -n "), "the daemon was started without -n");
    }
}
