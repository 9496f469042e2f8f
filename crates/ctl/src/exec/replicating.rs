//! Tests a replicating script against its contract, as far as one node can: from stopped to standby, to writable, and
//! back. Following a primary needs a second node, and is left to `hastmonctl drill`.

use std::io;

use hastmon_core::config::{Program, Resource};
use hastmon_part::replicated_script::parse_position;
use hastmon_replica::{CopyState, Report};

use super::{ContractReport, TestRun, UNKNOWN_EVENT, run_script};

const STOPPED: &[CopyState] = &[CopyState::Down, CopyState::Empty];
const READ_ONLY: &[CopyState] = &[CopyState::Standby, CopyState::Down];
const STANDBY: &[CopyState] = &[CopyState::Standby];
const WRITABLE: &[CopyState] = &[CopyState::Writable];

/// An event, the states that may follow it, and the rule that this checks.
type Step = (&'static str, &'static [CopyState], &'static str);

const FOLLOW: Step =
    ("follow", STANDBY, "follow without a primary must run the copy as a standby; this test needs data");
const PROMOTE: Step = ("promote", WRITABLE, "promote must make the standby writable");
const STEPS: [Step; 6] = [
    FOLLOW,
    ("demote", STANDBY, "demote must leave a standby running"),
    PROMOTE,
    ("promote", WRITABLE, "promoting a writable copy must change nothing"),
    ("demote", READ_ONLY, "demote must end all writes"),
    FOLLOW,
];
const KILL_STEPS: [Step; 2] = [PROMOTE, ("kill", READ_ONLY, "kill must end all writes, because kill_timeout is set")];

/// Tests the script at `path` alone, without the other parts of the resource.
pub(super) fn test_contract(resource: &Resource, path: &str, node: &str) -> io::Result<ContractReport> {
    let kills = KILL_STEPS.into_iter().filter(|_| resource.promises_kill());
    let resource = &Resource { exec: Program::Script(path.to_owned()), ..resource.clone() };
    let mut test = TestRun { resource, node, report: ContractReport { text: String::new(), violations: 0 } };
    if !test.step("status", 1, "it must exit with 1 while the copy is not writable")? {
        test.add_line("Nothing was changed: the copy may be writable, or its status is unclear.");
        return Ok(test.report);
    }
    let mut before = Report::default();
    for step in STEPS.into_iter().chain(kills) {
        before = test.transition(step, &before)?;
        if test.report.violations > 0 {
            test.step("demote", 0, "ATTENTION: the copy may still be writable on this node")?;
            break;
        }
    }
    test.transition(("stop", STOPPED, "stop must end the standby"), &before)?;
    test.step(UNKNOWN_EVENT, 0, "it must exit with 0 for events that it does not know")?;
    Ok(test.finish())
}

impl TestRun<'_> {
    /// Sends an event, and checks `status` and `position` after it.
    fn transition(&mut self, (event, states, rule): Step, before: &Report) -> io::Result<Report> {
        self.step(event, 0, rule)?;
        self.step(
            "status",
            i32::from(states != WRITABLE),
            "it must exit with 0 while the copy is writable, else with 1",
        )?;
        let ran = run_script(self.resource, self.node, "position", self.limit("position"))?;
        let found = if ran.exited_with(0) { parse_position(&ran.output) } else { Err(ran.describe()) };
        let checked = found.and_then(|report| {
            let has_gone_back = report.position.is_some() && report.position < before.position;
            if !states.contains(&report.state) {
                Err(format!("state={}, but {rule}", report.state))
            } else if event == "promote" && report.copy != before.copy {
                Err("the copy ID must not change in a promotion".to_owned())
            } else if has_gone_back && report.copy == before.copy {
                Err("the position must not go back unless the copy ID changes".to_owned())
            } else {
                Ok(report)
            }
        });
        self.report.violations += u32::from(checked.is_err());
        self.add_line(&match &checked {
            Ok(report) => format!("ok      position: {}", report.state),
            Err(why) => format!("BREAKS  position: {why}"),
        });
        Ok(checked.unwrap_or_default())
    }
}
