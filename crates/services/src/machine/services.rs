//! Decides from the units of a system container whether it boots, and which of its services are down. Does no I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::IgnoredAny;
use serde_json::Value;

/// At most this many services are examined and named, because each costs a call.
const MAX_EXAMINED: usize = 8;
/// A service that fails sooner has never worked, like one that needs hardware. In microseconds.
const SHORTEST_RUN: u64 = 1_000_000;
/// A service that systemd has restarted this often counts as failed until it has run for `STABLE_TIME`.
const MANY_RESTARTS: u64 = 3;
const STABLE_TIME: Duration = Duration::from_secs(30);
/// `CLD_EXITED`: the main process was not ended by a signal.
const EXITED: u64 = 1;

/// One row of systemd's `ListUnits`, in its order.
#[derive(serde::Deserialize)]
pub(super) struct Unit {
    name: String,
    _description: IgnoredAny,
    _load_state: IgnoredAny,
    state: String,
    sub_state: String,
    _following: IgnoredAny,
    pub(super) path: String,
    _job_id: IgnoredAny,
    /// The kind of the queued job, or nothing.
    job: String,
    _job_path: IgnoredAny,
}

/// The loaded units.
pub(super) struct Services(Vec<Unit>);

/// Why a service that does not run is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Down {
    Failed,
    /// The service is enabled, so the next boot would start it.
    Stopped,
}

impl Unit {
    fn may_be_down(&self, was_seen: bool) -> bool {
        let is_down = self.state == "failed" || (was_seen && self.state == "inactive");
        (is_down && self.job.is_empty()) || self.sub_state == "auto-restart"
    }

    /// Whether the service runs, or its start is under way.
    fn is_trying(&self) -> bool {
        self.state == "active" || (self.state == "activating" && self.sub_state != "auto-restart")
    }

    fn why_down(&self, was_seen: bool, properties: &Value) -> Option<Down> {
        let get = |name: &str| properties.pointer(&format!("/{name}/data")).unwrap_or(&Value::Null);
        let time = |name: &str| get(&format!("{name}TimestampMonotonic")).as_u64().unwrap_or_default();
        let (began, ended) = (time("ActiveEnter"), time("ActiveExit"));
        let mut triggers = get("TriggeredBy").as_array().into_iter().flatten().filter_map(Value::as_str);
        let is_timed = triggers.any(|name| name.rsplit('.').next() == Some("timer"));
        if is_timed || get("Transient") == true {
            return None;
        }
        if self.is_trying() {
            // With `Restart=always`, a restart may follow a normal exit.
            let least = if self.state == "active" { MANY_RESTARTS } else { 1 };
            return (get("Restart") != "always" && get("NRestarts").as_u64() >= Some(least)).then_some(Down::Failed);
        }
        if self.state != "inactive" {
            let has_run = was_seen || ended.saturating_sub(began) >= SHORTEST_RUN;
            return (has_run && get("Result") != "success").then_some(Down::Failed);
        }
        // A stop that somebody requests leaves the active state before the process exits.
        let has_exited = get("ExecMainCode") == EXITED && time("ExecMainExit") <= ended;
        // A daemon also exits normally on a signal. Only one that D-Bus starts again may end when it is idle.
        let is_daemon = ["notify", "notify-reload", "forking"].iter().any(|kind| get("Type") == kind)
            && get("BusName").as_str().is_none_or(str::is_empty);
        let has_finished = has_exited && !is_daemon;
        let is_enabled = get("UnitFileState").as_str().is_some_and(|state| state.starts_with("enabled"));
        let starts_on_demand = get("TriggeredBy").get(0).is_some();
        let is_skipped = get("ConditionResult") == false && time("Condition") > 0;
        (is_enabled && !has_finished && !starts_on_demand && !is_skipped).then_some(Down::Stopped)
    }
}

impl Services {
    /// Leaves out names that systemd would not allow, because messages show them.
    pub(super) fn parse(list: Value) -> Self {
        let mut units: Vec<Unit> = serde_json::from_value(list).unwrap_or_default();
        units.retain(|unit| crate::unit::systemd::full_name(&unit.name).is_ok());
        Self(units)
    }

    fn has(&self, name: &str, is_wanted: fn(&Unit) -> bool) -> bool {
        self.0.iter().any(|unit| unit.name == name && is_wanted(unit))
    }

    pub(super) fn boots(&self) -> bool {
        self.has("multi-user.target", |unit| unit.job == "start")
    }

    pub(super) fn shuts_down(&self) -> bool {
        self.has("shutdown.target", |unit| unit.job == "start")
    }

    /// A unit that holds up the boot.
    pub(super) fn awaited(&self) -> Option<&str> {
        self.0.iter().find(|unit| unit.state == "activating").map(|unit| unit.name.as_str())
    }

    /// The services and sockets that are meant to keep running: no jobs of timers, handlers of one connection, or consoles.
    fn lasting(&self) -> impl Iterator<Item = &Unit> {
        let is_active = |stem: &str, kind: &str| self.has(&format!("{stem}.{kind}"), |unit| unit.state == "active");
        self.0.iter().filter(move |unit| {
            unit.name.strip_suffix(".service").or(unit.name.strip_suffix(".socket")).is_some_and(|stem| {
                let is_connection = stem.split_once('@').is_some_and(|(template, _)| is_active(template, "socket"));
                !is_connection && !is_active(stem, "timer") && !stem.contains("getty")
            })
        })
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &str> {
        let runs = |unit: &&Unit| ["running", "listening"].contains(&unit.sub_state.as_str());
        self.lasting().filter(runs).map(|unit| unit.name.as_str())
    }

    pub(super) fn restarts_any(&self, seen: &BTreeSet<String>) -> bool {
        self.0.iter().any(|unit| ["start", "restart"].contains(&unit.job.as_str()) && seen.contains(&unit.name))
    }

    /// Returns the services that are down, failed ones first, and updates those that have been `seen` running.
    pub(super) fn judge(
        &self,
        seen: &mut BTreeSet<String>,
        started_ago: impl Fn(&str) -> Option<Duration>,
        properties: impl Fn(&Unit) -> Value,
    ) -> Vec<(&str, Down)> {
        seen.retain(|name| self.lasting().any(|unit| unit.name == *name));
        let is_doubtful = |unit: &&Unit| {
            let was_seen = seen.contains(&unit.name);
            let is_new = || unit.state == "activating" || started_ago(&unit.name).is_some_and(|ago| ago < STABLE_TIME);
            unit.may_be_down(was_seen) || (was_seen && unit.is_trying() && is_new())
        };
        let mut doubtful: Vec<&Unit> = self.lasting().filter(is_doubtful).collect();
        doubtful
            .sort_by_key(|unit| (unit.is_trying(), !seen.contains(&unit.name), unit.state == "inactive", &unit.name));
        let mut down = Vec::new();
        for unit in doubtful.into_iter().take(MAX_EXAMINED) {
            let properties = properties(unit);
            if let Some(why) = unit.why_down(seen.contains(&unit.name), &properties) {
                down.push((unit.name.as_str(), why));
            } else if !properties.is_null() && !unit.is_trying() {
                seen.remove(&unit.name);
            }
        }
        seen.extend(self.running().chain(down.iter().map(|(name, _)| *name)).map(str::to_owned));
        down
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each row has a name, a state, a sub-state and a job.
    fn services(rows: &[[&str; 4]]) -> Services {
        let row = |[name, state, sub, job]: &[&str; 4]| json!([name, "", "loaded", state, sub, "", "/p", 0, job, "/"]);
        Services::parse(rows.iter().map(row).collect())
    }

    /// The verdict about smbd, an enabled service that has run for 0.1 s, unless `changes` say otherwise.
    fn verdict([state, sub]: [&str; 2], was_seen: bool, changes: &Value) -> (Option<Down>, bool) {
        let mut all = json!({"Result": "exit-code", "UnitFileState": "enabled", "TriggeredBy": [], "ExecMainCode": 1,
            "ActiveEnterTimestampMonotonic": 100_000, "ActiveExitTimestampMonotonic": 200_000,
            "ExecMainExitTimestampMonotonic": 200_100});
        all.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        all.as_object_mut().unwrap().values_mut().for_each(|value| *value = json!({"data": value.take()}));
        let mut seen = BTreeSet::from_iter(was_seen.then(|| "smbd.service".to_owned()));
        let services = services(&[["smbd.service", state, sub, ""]]);
        let down = services.judge(&mut seen, |_| Some(Duration::from_secs(8)), |_| all.clone());
        (down.first().map(|(_, why)| *why), !seen.is_empty())
    }

    #[test]
    fn only_a_service_that_has_run_and_should_still_run_is_down() {
        let (failed, waits, dead) = (["failed", "failed"], ["activating", "auto-restart"], ["inactive", "dead"]);
        for (state, was_seen, changes, expected) in [
            (failed, true, json!({}), Some(Down::Failed)),
            (failed, false, json!({}), None),
            (failed, false, json!({"ActiveExitTimestampMonotonic": 3_000_000}), Some(Down::Failed)),
            (waits, true, json!({}), Some(Down::Failed)),
            (waits, true, json!({"Result": "success"}), None),
            (failed, true, json!({"Transient": true}), None),
            (failed, true, json!({"TriggeredBy": ["nightly.timer"]}), None),
            (dead, true, json!({}), Some(Down::Stopped)),
            (dead, true, json!({"ExecMainExitTimestampMonotonic": 199_900, "Type": "notify"}), Some(Down::Stopped)),
            (dead, false, json!({}), None),
            (dead, true, json!({"ConditionResult": false, "ConditionTimestampMonotonic": 5}), None),
            (["active", "running"], true, json!({"NRestarts": 3}), Some(Down::Failed)),
            (["activating", "start"], true, json!({"NRestarts": 1}), Some(Down::Failed)),
            (dead, true, json!({"UnitFileState": "disabled"}), None),
            (dead, true, json!({"TriggeredBy": ["smbd.socket"]}), None),
            (dead, true, json!({"ExecMainExitTimestampMonotonic": 199_900}), None),
            (dead, true, json!({"ExecMainExitTimestampMonotonic": 199_900, "ExecMainCode": 2}), Some(Down::Stopped)),
        ] {
            assert_eq!(verdict(state, was_seen, &changes), (expected, expected.is_some()), "{state:?} {changes}");
        }
        assert_eq!(verdict(["active", "running"], false, &json!({})), (None, true));
        assert_eq!(verdict(["active", "running"], true, &json!({"NRestarts": 2})), (None, true));
        assert_eq!(verdict(["activating", "start"], true, &json!({"NRestarts": 9, "Restart": "always"})), (None, true));
    }

    #[test]
    fn jobs_connections_consoles_and_invalid_names_are_no_services() {
        let names =
            ["backup.service", "ssh@1-a.service", "console-getty.service", "a\nb: runs.service", "pg@17.service"];
        let mut rows = names.map(|name| [name, "active", "running", ""]).to_vec();
        rows.extend([["backup.timer", "active", "running", ""], ["ssh.socket", "active", "listening", ""]]);
        assert_eq!(services(&rows).running().collect::<Vec<_>>(), ["pg@17.service", "ssh.socket"]);
    }
}
