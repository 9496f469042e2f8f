//! The request that the parts helper gets beside its event. It is passed in one environment variable, because parts may
//! contain secrets and ps(1) shows arguments.

use hastmon_core::config::{AddressChange, Part};
use hastmon_core::worker::PartRestart;
use hastmon_left_behind::Order;
use hastmon_sys::program::PARTS_VARIABLE;
use serde::{Deserialize, Serialize};
use serde_json::from_str;

use super::stopping::StopOptions;

/// The work of one run of the helper.
#[derive(Debug, Default, Serialize, Deserialize)]
pub enum HookTask {
    /// Apply the event to all parts. A `stop` of this kind belongs to a test run, and is never urgent.
    #[default]
    Event,
    /// A `start` that only removes and adds some parts, because the others are running.
    ChangeParts(AddressChange),
    /// A `start` that stops and starts some parts, and leaves the others running.
    RestartParts(PartRestart),
    /// A worker's `stop` or `kill`.
    Stop(StopOptions),
    /// Print the inventory of this host.
    Inventory(Order),
}

/// The parts of a resource, and what to do with them.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HookRequest {
    pub(super) parts: Vec<Part>,
    #[serde(default)]
    pub(super) task: HookTask,
}

impl HookRequest {
    /// The name and value of the environment variable.
    pub(super) fn encode(&self) -> serde_json::Result<(&'static str, String)> {
        Ok((PARTS_VARIABLE, serde_json::to_string(self)?))
    }

    /// Reads the request from the variables of an environment. `None` if it is missing or invalid.
    pub(super) fn decode(variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let text = variable(PARTS_VARIABLE)?;
        if text.starts_with('[') { Self::of_last_release(&text, variable) } else { from_str(&text).ok() }
    }

    /// On FreeBSD, a daemon or worker of the last release runs this program after an upgrade. It passes a bare list of
    /// parts, and a variable for each task; see `core/wire/last_release.rs`.
    fn of_last_release(parts: &str, variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let task = if let Some(text) = variable("HASTMON_PART_RESTART") {
            from_str(&text).map(HookTask::RestartParts)
        } else if let Some(text) = variable("HASTMON_ADDRESS_CHANGE") {
            from_str(&text).map(HookTask::ChangeParts)
        } else if let Some(text) = variable("HASTMON_STOP_OPTIONS") {
            from_str(&text).map(HookTask::Stop)
        } else if let Some(text) = variable("HASTMON_INVENTORY") {
            from_str(&text).map(HookTask::Inventory)
        } else {
            Ok(HookTask::Event)
        };
        Some(Self { parts: from_str(parts).ok()?, task: task.ok()? })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn decode(variables: &[(&str, &str)]) -> Option<HookRequest> {
        HookRequest::decode(&|wanted| variables.iter().find(|(name, _)| *name == wanted).map(|it| it.1.to_owned()))
    }

    #[test]
    fn each_task_arrives_in_the_one_variable_that_programs_do_not_inherit() {
        let parts = vec![Part::Unit("web".to_owned())];
        for task in [
            HookTask::Event,
            HookTask::ChangeParts(AddressChange { removed: Vec::new(), added: parts.clone() }),
            HookTask::RestartParts(PartRestart { parts: 0..1, stop_timeout: Duration::from_secs(2) }),
            HookTask::Stop(StopOptions { is_planned: true, ..StopOptions::default() }),
            HookTask::Inventory(Order { key: "secret".to_owned(), ..Order::default() }),
        ] {
            let sent = HookRequest { parts: parts.clone(), task };
            let (name, text) = sent.encode().unwrap();
            assert_eq!(name, PARTS_VARIABLE);
            assert_eq!(format!("{:?}", decode(&[(name, text.as_str())]).unwrap()), format!("{sent:?}"));
        }
    }

    #[test]
    fn unreadable_task_does_not_become_a_start_of_all_parts() {
        assert!(decode(&[]).is_none());
        assert!(decode(&[(PARTS_VARIABLE, r#"{"parts":[],"task":{"RestartParts":{}}}"#)]).is_none());
        assert!(decode(&[(PARTS_VARIABLE, "[]"), ("HASTMON_PART_RESTART", "{}")]).is_none());
    }

    #[test]
    fn variables_of_an_older_worker_keep_their_meaning() {
        let task = |name: &str, text: &str| {
            let request = decode(&[("HASTMON_PARTS", r#"[{"Unit":"web"}]"#), (name, text)]).unwrap();
            assert_eq!(request.parts, [Part::Unit("web".to_owned())]);
            request.task
        };
        let restart = r#"{"parts":{"start":0,"end":1},"stop_timeout":{"secs":2,"nanos":0}}"#;
        let change = r#"{"removed":[],"added":[{"Unit":"web"}]}"#;
        let stop = r#"{"is_planned":true,"defaults":{"kill":null,"least_for_agent":null}}"#;
        assert!(matches!(task("HASTMON_EVENT", "start"), HookTask::Event));
        assert!(matches!(task("HASTMON_PART_RESTART", restart), HookTask::RestartParts(it) if it.parts == (0..1)));
        assert!(matches!(task("HASTMON_ADDRESS_CHANGE", change), HookTask::ChangeParts(it) if it.added.len() == 1));
        assert!(matches!(task("HASTMON_STOP_OPTIONS", stop), HookTask::Stop(it) if it.is_planned));
        assert!(matches!(task("HASTMON_INVENTORY", r#"{"key":"k"}"#), HookTask::Inventory(it) if it.key == "k"));
    }
}
