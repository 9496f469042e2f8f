//! What follows when an agent or a script among parts fails, and which failures keep a node from taking over.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use hastmon_part::exec::Script;
use hastmon_part::ocf::Ocf;
use hastmon_part::sequence::ending::{Ending, end};
use hastmon_part::sequence::journal::Journal;
use hastmon_part::sequence::{self, Named};
use hastmon_part::{Part, PartState};

use super::{STOP_TIMEOUT, is_isolated, part, small_agent};

/// Logs each start and stop. A file NAME.ACTION holds shell code that runs before the action.
const AGENT: &str = "at=$OCF_RESKEY_place/$OCF_RESKEY_size
case $1 in start|stop) echo $1 $OCF_RESKEY_size >> $OCF_RESKEY_place/calls;; esac
[ ! -e $at.$1 ] || . $at.$1
case $1 in start) : > $at.runs;; stop) rm -f $at.runs;; monitor) [ -e $at.runs ] || exit 7;; esac";

/// Three stacked agents: `disk`, `db` and `app`.
struct Stack(tempfile::TempDir);

impl Stack {
    fn new() -> Option<Self> {
        is_isolated().then(|| Self(small_agent(AGENT)))
    }

    fn agent(&self, name: &str) -> Ocf {
        part("test:small", &[("place", self.0.path().to_str().unwrap()), ("size", name)])
    }

    fn named(&self, name: &str, part: Box<dyn Part>) -> Named {
        Named {
            name: name.to_owned(),
            part,
            is_optional: false,
            journal: Journal::at(self.0.path().join(format!("{name}.journal"))),
        }
    }

    /// Rebuilt for each call, as in the parts process.
    fn parts(&self) -> [Named; 3] {
        ["disk", "db", "app"].map(|name| self.named(name, Box::new(self.agent(name))))
    }

    fn start(&self) -> Result<(), String> {
        sequence::start(&self.parts(), STOP_TIMEOUT)
    }

    fn stop(&self) -> Result<(), Vec<String>> {
        sequence::stop(&self.parts(), STOP_TIMEOUT)
    }

    fn status(&self) -> PartState {
        sequence::status(&self.parts()).0
    }

    fn run(&self) {
        assert_eq!((self.status(), self.start(), self.status()), (PartState::Stopped, Ok(()), PartState::Running));
        assert_eq!(self.calls(), "start disk, start db, start app", "a clean start needs no stop");
    }

    fn set(&self, file: &str, shell: &str) {
        fs::write(self.0.path().join(file), shell).unwrap();
    }

    /// A script without `kill`. A file script.EVENT holds its shell code for that event.
    fn script(&self) -> [Named; 1] {
        let path = self.0.path().join("script");
        fs::write(&path, "#!/bin/sh\n. $0.$1\n").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        let script = Script::new(path.to_str().unwrap().to_owned(), Vec::new(), |_, error| error.to_string());
        for (event, shell) in [("start", ""), ("kill", ""), ("stop", "exit 1"), ("status", "exit 1")] {
            self.set(&format!("script.{event}"), shell);
        }
        [self.named("script", Box::new(script.with_kill_support(false)))]
    }

    /// The starts and stops since this was last called.
    fn calls(&self) -> String {
        let text = fs::read_to_string(self.0.path().join("calls")).unwrap_or_default();
        self.set("calls", "");
        text.lines().collect::<Vec<_>>().join(", ")
    }
}

const RECOVERY: &str = "stop app, stop db, start db, start app";

#[test]
fn a_failed_monitor_is_followed_by_stop_then_start() {
    let Some(stack) = Stack::new() else { return };
    stack.run();
    for failure in ["exit 1", "exit 5", "exit 7", "kill -9 $$"] {
        stack.set("db.monitor", failure);
        assert_ne!(stack.status(), PartState::Running);
        stack.set("db.monitor", "");
        assert_eq!((stack.start(), stack.calls().as_str()), (Ok(()), RECOVERY), "{failure}");
        assert_eq!(stack.status(), PartState::Running);
    }
    assert_eq!((stack.start(), stack.calls().as_str()), (Ok(()), ""), "healthy agents are left alone");
}

#[test]
fn a_failed_probe_or_start_is_followed_by_a_stop() {
    let Some(stack) = Stack::new() else { return };
    stack.set("db.monitor", "exit 1");
    stack.set("db.start", "exit 1");
    assert!(stack.start().is_err());
    assert_eq!(stack.calls(), "start disk, stop app, stop db, start db");
    ["db.monitor", "db.start"].into_iter().for_each(|file| stack.set(file, ""));
    assert_ne!(stack.status(), PartState::Running);
    assert_eq!((stack.start(), stack.calls().as_str()), (Ok(()), RECOVERY));
}

#[test]
fn a_failed_stop_forbids_a_start_and_outweighs_the_monitor() {
    let Some(stack) = Stack::new() else { return };
    for failure in ["exit 1", "exit 5", "kill -9 $$"] {
        stack.run();
        stack.set("db.monitor", "exit 7");
        stack.set("db.stop", failure);
        assert!(stack.stop().is_err(), "{failure}");
        assert!(matches!(stack.status(), PartState::Unclear(_)), "{failure}");
        assert!(stack.start().is_err() && !stack.calls().contains("start db"), "{failure}");
        ["db.monitor", "db.stop"].into_iter().for_each(|file| stack.set(file, ""));
        assert_eq!(stack.stop(), Ok(()));
        stack.calls();
    }
}

#[test]
fn an_agent_that_never_ran_may_fail_to_stop() {
    let Some(stack) = Stack::new() else { return };
    stack.set("app.stop", "exit 1");
    ["db.start", "db.stop"].into_iter().for_each(|file| stack.set(file, "exit 6"));
    assert_eq!(stack.status(), PartState::Stopped);
    assert!(stack.start().is_err());
    assert_eq!((stack.stop(), stack.status()), (Ok(()), PartState::Stopped));
}

#[test]
fn a_script_among_parts_is_stopped_only_when_its_stop_says_so() {
    let Some(stack) = Stack::new() else { return };
    let parts = stack.script();
    assert_eq!(sequence::status(&parts).0, PartState::Stopped);
    assert_eq!(sequence::stop(&parts, STOP_TIMEOUT), Ok(()), "there was nothing to stop");
    sequence::start(&parts, STOP_TIMEOUT).unwrap();
    assert!(end(&parts, STOP_TIMEOUT, Ending::Kill).is_err(), "it does not know kill");
    assert!(matches!(sequence::status(&parts).0, PartState::Unclear(_)));
    stack.set("script.stop", "");
    assert_eq!((sequence::stop(&parts, STOP_TIMEOUT), sequence::status(&parts).0), (Ok(()), PartState::Stopped));
}

#[test]
fn a_crashed_script_may_fail_to_stop_but_not_be_interrupted() {
    let Some(stack) = Stack::new() else { return };
    let parts = stack.script();
    for (stop, is_excused) in [("exit 1", true), ("kill -9 $$", false), ("exit 137", false)] {
        sequence::start(&parts, STOP_TIMEOUT).unwrap();
        assert_eq!(sequence::status(&parts).0, PartState::Stopped);
        stack.set("script.stop", &format!("cp $0.journal $0.during; {stop}"));
        assert_eq!(sequence::stop(&parts, STOP_TIMEOUT).is_ok(), is_excused, "{stop}");
        assert_eq!(sequence::status(&parts).0 == PartState::Stopped, is_excused, "{stop}");
        // A timeout kills the caller too, which leaves the journal as it was during the stop.
        fs::copy(stack.0.path().join("script.during"), stack.0.path().join("script.journal")).unwrap();
        assert_ne!(sequence::status(&parts).0, PartState::Stopped, "{stop}");
        stack.set("script.stop", "");
    }
    stack.set("script.start", "exit 1");
    assert!(sequence::start(&parts, STOP_TIMEOUT).is_err());
    stack.set("script.stop", "exit 1");
    assert_eq!(sequence::stop(&parts, STOP_TIMEOUT), Ok(()), "a failed start must not block the failover");
}

#[test]
fn an_unclear_status_does_not_block_a_script_that_never_ran() {
    let Some(stack) = Stack::new() else { return };
    let parts = stack.script();
    for failed_stops in 0..3 {
        stack.set("script.status", "exit 2");
        assert_ne!(sequence::status(&parts).0, PartState::Stopped);
        (0..failed_stops).for_each(|_| assert!(sequence::stop(&parts, STOP_TIMEOUT).is_err()));
        stack.set("script.status", "exit 1");
        assert_eq!((sequence::stop(&parts, STOP_TIMEOUT), sequence::status(&parts).0), (Ok(()), PartState::Stopped));
    }
}

#[test]
fn a_planned_stop_leaves_an_agent_time_for_a_clean_shutdown() {
    let Some(stack) = Stack::new() else { return };
    stack.set("db.stop", "echo $OCF_RESKEY_CRM_meta_timeout > $at.timeout");
    let reported = |is_planned, seconds| {
        stack.agent("db").with_planned_stop(is_planned).stop(Duration::from_secs(seconds)).unwrap();
        fs::read_to_string(stack.0.path().join("db.timeout")).unwrap().trim().to_owned()
    };
    assert_eq!([reported(true, 20), reported(false, 20), reported(true, 100)], ["20500", "19000", "95000"]);
}

#[test]
fn only_missing_software_proves_that_an_agent_cannot_start() {
    let Some(stack) = Stack::new() else { return };
    for code in [1, 2, 4, 5, 6] {
        stack.set("db.validate-all", &format!("exit {code}"));
        let agent = stack.agent("db");
        assert_eq!(agent.check_can_start(), Ok(()), "{code}");
        assert_eq!((agent.check().is_err(), agent.warning().is_some()), (code == 5, code != 5), "{code}");
    }
    assert_eq!(part("test:small", &[("undeclared", "1")]).check_can_start(), Ok(()));
    ["db.validate-all", "db.monitor"].into_iter().for_each(|file| stack.set(file, "exit 5"));
    assert!(stack.agent("db").check_can_start().unwrap_err().contains("not installed"));
    assert!(part("test:missing", &[]).check_can_start().is_err());
}
