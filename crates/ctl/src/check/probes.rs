//! Checks whether the health probes of a resource can run on this node, lists them, and tries them on request.

use std::time::Duration;

use hastmon_core::config::{CheckFailure, Probe, ProbeTarget, Resource, SourceLocations};
use hastmon_core::health::ProbeKind;
use hastmon_core::types::Role;
use hastmon_host::helper::probes;
use hastmon_probes::{Outcome, run_once};
use serde_json::{Value, json};

use super::{Remarks, prefix};

/// One probe in the report.
#[derive(Debug)]
pub(super) struct ListedProbe {
    kind: ProbeKind,
    /// The target, without credentials.
    name: String,
    /// The longest time until a failure counts; `None` if events report it at once.
    detection: Option<Duration>,
    /// The result of `--run`.
    result: Option<String>,
}

/// What to do with the probes that can run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Attempt {
    None,
    /// Try each once. A failed check is an error only if the resource runs here.
    Once {
        runs_here: bool,
    },
}

/// Checks the probes of a resource on `node`, the local node. A witness is skipped, because it runs none.
pub(super) fn check(
    resource: &Resource,
    node: &str,
    attempt: Attempt,
    locations: &SourceLocations,
    found: &mut Remarks,
) -> Vec<ListedProbe> {
    if resource.role_on_start == Role::Witness {
        return Vec::new();
    }
    let location = |probe| format!("{}{}", prefix(locations.probe(&resource.name, probe)), resource.name);
    if let Some(first) = resource.checks.first()
        && resource.on_check_failure != CheckFailure::Log
        && resource.kill_limit().is_none()
    {
        found.warning(format!(
            "{}: a script without `kill_timeout` cannot be killed after a failed check, so a hung service may outlast \
             its stop: implement `kill` in the script and set `kill_timeout`",
            location(first)
        ));
    }
    let mut listed = Vec::new();
    for (kind, probe) in probes::all(resource) {
        let about = format!("{}: {kind} {}, on {node}", location(probe), probe.target);
        let result = match (probes::fault(resource, kind, probe), attempt) {
            (Some(why), _) => {
                found.error(format!("{about}: {why}"));
                None
            }
            (None, Attempt::None) => None,
            (None, Attempt::Once { runs_here }) => Some(match try_once(probe, resource, node) {
                Outcome::Passed(how) => format!("passes: {how}"),
                Outcome::Failed(why) if kind == ProbeKind::Check && !runs_here => {
                    format!("fails, but the resource is not known to run here: {why}")
                }
                Outcome::Failed(why) => {
                    found.error(format!("{about}: {why}"));
                    format!("FAILS: {why}")
                }
                Outcome::Skipped(why) => {
                    found.warning(format!("{about}: no result: {why}"));
                    format!("no result: {why}")
                }
            }),
        };
        listed.push(ListedProbe { kind, name: probe.target.to_string(), detection: detection(probe), result });
    }
    listed
}

fn try_once(probe: &Probe, resource: &Resource, node: &str) -> Outcome {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run_once(&probes::for_trial(probe, probe.interval, resource, node))),
        Err(error) => Outcome::Skipped(error.to_string()),
    }
}

/// In the worst case, the target fails just after an attempt, and each of the next `fall` attempts times out.
fn detection(probe: &Probe) -> Option<Duration> {
    let is_watched = cfg!(target_os = "linux") && matches!(probe.target, ProbeTarget::Unit(_) | ProbeTarget::Link(_));
    let repeats = probe.interval.max(probe.timeout) * probe.fall.saturating_sub(1);
    (!is_watched || probe.is_paced).then_some(probe.interval + repeats + probe.timeout)
}

impl ListedProbe {
    /// The lines below the forecast of the resource.
    pub(super) fn text(&self) -> String {
        let detection = self
            .detection
            .map_or_else(|| "at once, by events".to_string(), |after| format!("{:.2} s at most", after.as_secs_f64()));
        let result = self.result.as_ref().map_or(String::new(), |result| format!("    {:38}{result}\n", "tried now"));
        format!("  {} {}\n    {:38}{detection}\n{result}", self.kind, self.name, "a failure is detected")
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "keyword": self.kind.to_string(),
            "probe": self.name,
            "detection_seconds": self.detection.map(|after| after.as_secs_f64()),
            "result": self.result,
        })
    }
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{ConfigFiles, NodeName, load};
    use zeroize::Zeroizing;

    use super::*;

    /// Checks a resource whose lines begin at line 5 of the file /f. Returns the listing and the findings.
    fn checked(lines: &str, attempt: Attempt) -> (String, Remarks) {
        let text = format!("node a 192.0.2.1\nnode b 192.0.2.2\nwitness w 192.0.2.3\nresource web {{\n{lines}\n}}\n");
        let node = NodeName::new("a").unwrap();
        let resource = load(&text, &node).config.unwrap().resources.remove(0);
        let locations = SourceLocations::of(&ConfigFiles::new("/f", Zeroizing::new(text)), &node);
        let mut found = Remarks::default();
        (check(&resource, "a", attempt, &locations, &mut found).iter().map(ListedProbe::text).collect(), found)
    }

    #[test]
    fn probe_that_cannot_run_is_an_error_with_its_place_and_without_credentials() {
        let lines = "unit x\nrequire command /no/such\ncheck https://me:hush@127.0.0.1/?key=hush ca /no/ca";
        let (text, found) = checked(lines, Attempt::None);
        assert!(found.errors[0].text.starts_with("/f:7: web: check https://127.0.0.1/"), "{found:?}");
        assert_eq!(found.errors[1].text, "/f:6: web: require command /no/such, on a: /no/such does not exist");
        assert!(!format!("{text}{found:?}").contains("hush"));
    }

    #[test]
    fn only_a_check_may_use_files_on_the_resources_file_system() {
        let errors = |line: &str| checked(&format!("filesystem /dev/sdb /no\n{line}"), Attempt::None).1.errors.len();
        assert_eq!([errors("check command /no/such"), errors("require command /no/such")], [0, 1]);
    }

    #[test]
    fn failed_check_is_an_error_only_where_the_resource_runs() {
        let tried = |line: &str, runs_here| checked(&format!("unit x\n{line} timeout 60"), Attempt::Once { runs_here });
        let (text, found) = tried("check command false", false);
        assert!(text.contains("not known to run here: exit code 1") && found.errors.is_empty(), "{text}");
        assert_eq!(tried("check command false", true).1.errors.len(), 1);
        assert_eq!(tried("require command false", false).1.errors.len(), 1);
        assert!(tried("check command true", true).0.contains("passes: exit code 0"));
    }

    #[test]
    fn detection_time_allows_for_timeouts() {
        let text = |options: &str| checked(&format!("unit x\ncheck tcp://127.0.0.1:1 {options}"), Attempt::None).0;
        assert!(text("").contains(" 3.00 s at most"));
        assert!(text("interval 2 timeout 5 fall 3").contains(" 17.00 s at most"));
    }

    #[test]
    fn script_without_kill_gets_a_warning() {
        let warnings = |lines: &str| checked(&format!("{lines}\ncheck command true"), Attempt::None).1.warnings.len();
        let cases = ["exec /x", "exec /x\nkill_timeout 1", "exec /x\non_check_failure log", "unit x"];
        assert_eq!(cases.map(warnings), [1, 0, 0, 0]);
    }
}
