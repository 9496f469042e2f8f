//! Tests of host names in the configuration. Names are resolved repeatedly outside the main loop, and a failure is
//! logged once. These tests need root, and fail without it unless HASTMON_SKIP_NETNS=1 skips them.

use std::net::UdpSocket;
use std::time::Duration;

use super::client::gets_status;
use super::{assert_undisturbed, history, log_lines, wait_line, wait_steady};
use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{assert_stays, wait_for};

/// The standard lab, with an additional name in the `friends` of node a.
fn lab_with_friend(name: &str) -> Option<Lab> {
    let lab = Plan::new(&["a", "b", "w"]).private_dns()?.loopback();
    let friends = format!("friends {}", lab.address("w"));
    let config = lab.standard_config().replacen(&friends, &format!("{friends} {name}"), 1);
    lab.write_config(&config);
    Some(lab)
}

fn is_known(lab: &Lab, node: &str) -> bool {
    gets_status(lab.ip(node), lab.listen_address("a"))
}

/// A DNS server that receives queries and never replies.
pub(crate) struct HangingDns(UdpSocket);

impl HangingDns {
    pub(crate) fn start(lab: &Lab) -> Self {
        let socket = UdpSocket::bind((lab.ip("x"), 53)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self(socket)
    }

    /// Makes this server the lab's only source of names.
    pub(crate) fn serve(&self, lab: &Lab) {
        lab.write_names("", &format!("nameserver {}\noptions timeout:30 attempts:1\n", lab.ip("x")));
    }

    pub(crate) fn has_received_query(&self) -> bool {
        self.0.recv_from(&mut [0; 512]).is_ok()
    }
}

#[test]
fn hanging_dns_server_blocks_nothing() {
    let Some(lab) = lab_with_friend("one.test two.test three.test four.test five.test") else { return };
    let name_service = HangingDns::start(&lab);
    // Each lookup hangs for 150 s, which is longer than any wait of this test.
    lab.write_names("", &format!("nameserver {}\noptions timeout:30 attempts:5\n", lab.ip("x")));
    lab.run_standard();
    wait_steady(&lab);
    let before = history(&lab);
    wait_for("names are looked up", || name_service.has_received_query());
    assert_stays(Duration::from_secs(4), "it answers and is known to its peers", || {
        lab.res("a").role == "primary" && is_known(&lab, "w")
    });
    let reloaded = lab.ctl("a", &["reload"]);
    assert_eq!(reloaded.code, 0, "{}", reloaded.stderr);
    assert_undisturbed(&lab, &before);
    assert_eq!(lab.stop("a"), 0);
    let ended = log_lines(&lab, "a", "cannot find the address of");
    assert_eq!(ended, [""; 0], "the reload and the shutdown are over while the lookups still hang");
}

mod slow {
    use super::*;

    #[test]
    fn peers_resolved_earlier_stay_reachable_while_dns_hangs() {
        let Some(plan) = Plan::new(&["a", "b", "w"]).private_dns() else { return };
        let lab = plan.loopback();
        let name_service = HangingDns::start(&lab);
        let mut config = lab.standard_config();
        let mut names = String::new();
        for node in ["a", "b", "w"] {
            config = config.replace(&format!("{}\n", lab.address(node)), &format!("{node}.test\n"));
            config = config.replace(&format!("{} ", lab.address(node)), &format!("{node}.test "));
            names += &format!("{} {node}.test\n", lab.ip(node));
        }
        lab.write_config(&config);
        lab.write_names(&names, "");
        lab.run_standard();
        wait_steady(&lab);
        let (before, complaints) = (history(&lab), lab.count("w", "complain res"));
        name_service.serve(&lab);
        wait_for("names are looked up", || name_service.has_received_query());
        let sees = || lab.res("w").remotes.iter().filter_map(|(_, state)| state.clone()).collect::<Vec<_>>();
        assert_stays(Duration::from_secs(5), "w sees both", || sees() == ["primary/run", "secondary/stopped"]);
        assert_eq!(lab.count("w", "complain res"), complaints);
        assert_undisturbed(&lab, &before);
    }

    #[test]
    fn unresolvable_name_is_logged_once_and_used_as_soon_as_it_resolves() {
        let Some(lab) = lab_with_friend("watcher.test") else { return };
        lab.run_standard();
        wait_steady(&lab);
        let before = history(&lab);
        wait_line(&lab, "a", "cannot find the address of watcher.test");
        // The name is resolved every 5 s.
        assert_stays(Duration::from_secs(6), "the name stays unresolved and is logged once", || {
            log_lines(&lab, "a", "cannot find the address of watcher.test").len() == 1 && !is_known(&lab, "v")
        });

        lab.write_names(&format!("{} watcher.test\n", lab.ip("v")), "");
        wait_line(&lab, "a", &format!("watcher.test now resolves to {}", lab.ip("v")));
        assert!(is_known(&lab, "v") && !is_known(&lab, "d"));

        lab.write_names(&format!("{} watcher.test\n", lab.ip("d")), "");
        wait_for("the name has moved", || is_known(&lab, "d") && !is_known(&lab, "v"));

        // The last known address is kept when resolution fails. A reload resolves the name at once.
        lab.write_names("", "");
        assert_eq!(lab.ctl("a", &["reload"]).code, 0);
        wait_for("the failed lookup is logged", || {
            log_lines(&lab, "a", "using the previous addresses meanwhile").len() == 1
        });
        assert!(is_known(&lab, "d"));

        let logged = log_lines(&lab, "a", "cannot find the address of watcher.test");
        assert_eq!(logged.len(), 2, "once each time that it was lost, though it was tried again: {logged:?}");
        assert!(logged.iter().all(|line| line.contains("(needed for: res; trying again")));
        assert_undisturbed(&lab, &before);
    }
}
