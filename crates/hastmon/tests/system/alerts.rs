//! Tests of the `alert` lines of docs/alerts.md against mocks, and of the event for a standby that is not ready.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;
use hastmon_harness::time::{WAIT_TIMEOUT, wait_for, wait_some_within};
use hastmon_harness::webhook::Webhook;

fn write_script(path: &Path, body: &str) {
    fs::write(path, format!("#!/bin/sh\n{body}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Starts a daemon that finds the lab's `sendmail` first.
fn start(lab: &Lab, node: &str) {
    lab.start_under(node, &["env", &format!("PATH={}:/usr/bin:/bin", lab.dir().display())]);
}

fn start_cluster(lab: &Lab, lines: &str) {
    let mut text = "secret \"a secret only for these tests\"\nlease 6s\n".to_owned();
    for (kind, node) in [("node", "a"), ("node", "b"), ("witness", "w")] {
        let (control, listen) = (lab.control_socket(node), lab.listen_address(node));
        text += &format!("{kind} {node} {listen}\non {node} {{ control {} listen {listen} }}\n", control.display());
    }
    lab.write_config(&(text + lines));
    lab.nodes().for_each(|node| start(lab, node));
    wait_for("all is well", || lab.ctl("a", &["cluster"]).stdout.starts_with("OK"));
}

mod slow {
    use super::*;

    /// The periodic check of a standby takes up to 90 s to find it.
    #[test]
    fn notify_script_learns_that_the_standby_has_lost_its_program() {
        let lab = Plan::new(&["a", "b", "w"]).loopback();
        let [program, script, told] = ["sleep", "notify", "told"].map(|name| lab.dir().join(name));
        fs::copy("/bin/sleep", &program).unwrap();
        write_script(&script, &format!("echo \"$HASTMON_EVENT $HASTMON_TEXT\" >>{}", told.display()));
        start_cluster(
            &lab,
            &format!("notify {}\nresource lost {{\nprocess {} 600\n}}\n", script.display(), program.display()),
        );
        fs::remove_file(&program).unwrap();
        let event = wait_some_within(WAIT_TIMEOUT * 3, "the script is called", || {
            fs::read_to_string(&told)
                .ok()?
                .lines()
                .find(|line| line.starts_with("standby_not_ready"))
                .map(str::to_owned)
        });
        assert!(event.contains(program.to_str().unwrap()), "{event}");
        lab.nodes().for_each(|node| _ = lab.stop(node));
    }

    #[test]
    fn loss_of_the_usual_sender_reaches_mail_ntfy_and_chat_despite_failed_deliveries() {
        let lab = Plan::new(&["a", "b", "w"]).loopback();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (server, mailbox) = (listener.local_addr().unwrap(), lab.dir().join("mailbox"));
        let webhook = Webhook::start(listener);
        write_script(&lab.dir().join("sendmail"), &format!("{{ echo \"$*\"; cat; }} >>{}", mailbox.display()));
        let scripts =
            ["a", "b", "w"].map(|node| format!("on {node} {{ exec {} }}\n", lab.script(node).display())).concat();
        let urls = format!("alert http://{server}/S3cret\nalert http://{server}/hooks/S3cret format=slack");
        start_cluster(
            &lab,
            &format!("alert ops@example.org from=ha@example.org\n{urls}\nresource res {{\n{scripts}}}\n"),
        );
        let inboxes = || {
            let [ntfy, chat] = ["/S3cret", "/hooks/S3cret"].map(|path| webhook.messages(path).concat());
            [fs::read_to_string(&mailbox).unwrap(), ntfy, chat]
        };
        let all_have = |text: &str| inboxes().iter().all(|inbox| inbox.contains(text));

        let test = lab.ctl("b", &["alert", "--test"]);
        assert_eq!((test.code, test.stdout.matches(": sent to ").count()), (0, 9), "{test:?}");
        assert!(all_have("TEST: w can send alerts"), "{:?}", inboxes());
        assert!(inboxes()[0].starts_with("-i -f ha@example.org ops@example.org\nFrom: ha@example.org\n"));

        webhook.set_down(true);
        let test = lab.ctl("b", &["alert", "--test", "a"]);
        assert_eq!((test.code, test.stdout.matches("HTTP status 503").count()), (1, 2), "{test:?}");
        lab.stop("a");
        wait_for("the failure is shown", || lab.ctl("w", &["cluster"]).stdout.contains("b could not send to the URL"));
        let mut shown = ["cluster", "dump", "check"].map(|command| format!("{:?}", lab.ctl("b", &[command]))).concat();
        webhook.set_down(false);
        wait_for("the alert names the host", || all_have("! hastmon does not run on a"));
        start(&lab, "a");
        wait_for("the all-clear arrives", || all_have("OK: all is well again") && all_have("a is back."));

        shown.extend([test.stdout, lab.log_text("b"), lab.ctl_history("b", &["--json"]), inboxes().concat()]);
        assert!(shown.contains("alert_failed") && !shown.contains("S3cret"), "{shown}");
    }
}
