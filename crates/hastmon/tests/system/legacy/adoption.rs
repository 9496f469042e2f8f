//! Tests of workers that lose their daemon under protocol 0, where no lease delays the takeover.

use rustix::process::Signal;

use hastmon_harness::plan::Plan;
use hastmon_harness::process;

/// Protocol 0 ignores the lease, but the configuration is invalid if `stop_timeout` is longer.
fn plan() -> Plan {
    Plan::new(&["a", "b", "w"]).legacy().set("lease", "1h").set("stop_timeout", "60")
}

mod slow {
    use super::*;

    #[test]
    fn no_takeover_while_a_worker_without_daemon_stops() {
        for signal in [Signal::KILL, Signal::TERM] {
            let lab = plan().loopback();
            lab.run_standard();
            lab.before_hook("a", "stop", "log begun; sleep 10");
            lab.signal("a", signal);
            lab.wait_call("a", "begun", 1);
            if signal == Signal::TERM {
                // A second SIGTERM terminates the daemon at once.
                lab.stop("a");
            }
            lab.wait_status("b", "primary", "run");
            lab.assert_no_overlap();
        }
    }

    #[test]
    fn no_takeover_while_the_worker_of_a_frozen_daemon_stops() {
        let lab = plan().loopback();
        lab.run_standard();
        lab.before_hook("a", "stop", "sleep 10");
        process::freeze(lab.pid("a"));
        lab.wait_status("b", "primary", "run");
        lab.assert_no_overlap();
    }
}
