//! A part run by an OCF resource agent, the kind of program that Pacemaker uses. Pacemaker itself is not needed.
//!
//! An agent's output is used for the error message when it fails. On success it is discarded, because agents log every
//! call.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use hastmon_sys::program::{PATH, RunOutput, last_lines, now, run};
use hastmon_sys::sync::lock;
use metadata::Metadata;
pub use pace::Pace;

use crate::script_group::{ScriptGroup, start_in};
use crate::{Part, PartState};

mod metadata;
mod pace;

/// The root directory of the agents and their shared files.
const OCF_ROOT: &str = if cfg!(target_os = "freebsd") { "/usr/local/lib/ocf" } else { "/usr/lib/ocf" };
/// The directory for agents' state files, which must not survive a reboot.
const AGENT_STATE_DIR: &str =
    if cfg!(target_os = "linux") { "/run/resource-agents" } else { "/var/run/resource-agents" };
/// The prefix with which agents print the reason for a failure.
const REASON_PREFIX: &str = "ocf-exit-reason:";
/// The agent's share of the stop time, in percent. The rest is for reporting a timeout.
const STOP_PERCENT: u32 = 95;
/// Agents reserve up to 10 s of their stop timeout for a forced stop, and round down to seconds. With less than this,
/// pgsql skips the clean shutdown.
const FORCE_RESERVE: Duration = Duration::from_secs(11);
/// The time limit of `meta-data`, which takes a second at most unless the agent hangs.
const METADATA_LIMIT: Duration = Duration::from_secs(8);
/// The time limit of `validate-all`, and of the probe that confirms its result. Both fit into the 10 s that the daemon
/// allows for a check.
const QUERY_LIMIT: Duration = Duration::from_secs(4);
/// Reading the metadata may take the stop time divided by this.
const QUERY_DIVISOR: u32 = 4;
/// The monitor interval reported to agents, in milliseconds. They only check that it is not 0, which means a probe.
const MONITOR_INTERVAL: &str = "10000";
/// Tracing parameters that every Debian agent accepts but none lists in its metadata.
const ALWAYS_KNOWN: [&str; 3] = ["trace_ra", "trace_file", "trace_dir"];

/// Agent exit codes, as defined by the OCF standard.
mod code {
    pub(super) const SUCCESS: i32 = 0;
    pub(super) const ARGUMENTS: i32 = 2;
    pub(super) const UNKNOWN_ACTION: i32 = 3;
    pub(super) const PERMISSION: i32 = 4;
    pub(super) const NOT_INSTALLED: i32 = 5;
    pub(super) const NOT_CONFIGURED: i32 = 6;
    pub(super) const NOT_RUNNING: i32 = 7;
    pub(super) const PROMOTED: i32 = 8;
    pub(super) const PROMOTED_FAILED: i32 = 9;
    /// Running, but may fail soon. A Pacemaker extension.
    pub(super) const DEGRADED: i32 = 190;
    pub(super) const DEGRADED_PROMOTED: i32 = 191;
}

/// An agent with its parameters.
#[derive(Debug)]
pub struct Ocf {
    provider: String,
    name: String,
    parameters: Vec<(String, String)>,
    instance: String,
    pace: Option<Pace>,
    group: Option<ScriptGroup>,
    /// The agent's metadata, cached because some agents take a second to print it.
    metadata: OnceLock<Result<Metadata, String>>,
    /// The exit code and the error of `validate-all`, once it was run. `None` inside: it passed.
    validation: OnceLock<Option<(Option<i32>, String)>>,
    /// A stop may put a clean shutdown before its deadline, because a retry can follow.
    is_stop_planned: bool,
    /// See [`Part::refusal`].
    refusal: Mutex<Option<String>>,
    /// See [`Part::stop_was_interrupted`].
    stop_was_interrupted: AtomicBool,
}

impl Ocf {
    /// `agent` is `PROVIDER:NAME`, such as `heartbeat:IPaddr2`, with or without the prefix `ocf:`. `number`: its
    /// position among the resource's agents, from 1.
    ///
    /// # Errors
    /// If the agent name or a parameter is invalid, or a parameter is given twice.
    pub fn new(
        agent: String,
        parameters: Vec<(String, String)>,
        resource: &str,
        number: usize,
    ) -> Result<Self, String> {
        let parts = agent.strip_prefix("ocf:").unwrap_or(&agent).split_once(':');
        let is_file = |name: &str| !name.starts_with('.') && is_word(name, "_-.+");
        let Some((provider, name)) = parts.filter(|(provider, name)| is_file(provider) && is_file(name)) else {
            return Err(format!(
                "{agent} is not a valid OCF agent name: write PROVIDER:NAME, such as heartbeat:IPaddr2"
            ));
        };
        for (number, (name, value)) in parameters.iter().enumerate() {
            if !is_word(name, "_-") || value.contains('\0') {
                return Err(format!(
                    "{name}={value} is not a valid OCF parameter: write NAME=VALUE, such as ip=192.0.2.10"
                ));
            }
            if parameters.iter().take(number).any(|(earlier, _)| earlier == name) {
                return Err(format!("{agent} is given the parameter {name} twice"));
            }
        }
        let (provider, name) = (provider.to_owned(), name.to_owned());
        Ok(Self {
            provider,
            name,
            parameters,
            instance: instance(resource, number),
            pace: None,
            group: None,
            metadata: OnceLock::new(),
            validation: OnceLock::new(),
            is_stop_planned: false,
            refusal: Mutex::default(),
            stop_was_interrupted: AtomicBool::new(false),
        })
    }

    /// Sets whether a stop is planned, which means that no other node is about to start the resource.
    #[must_use]
    pub const fn with_planned_stop(mut self, is_planned: bool) -> Self {
        self.is_stop_planned = is_planned;
        self
    }

    /// Sets a monitor interval.
    #[must_use]
    pub fn with_pace(self, pace: Option<Pace>) -> Self {
        Self { pace, ..self }
    }

    /// Sets the group for the processes that the agent starts.
    #[must_use]
    pub fn in_group(self, group: Option<ScriptGroup>) -> Self {
        Self { group, ..self }
    }

    /// Runs `start` or `stop`. No result of a monitor before or during the action is reused.
    fn change_state(&self, action: &str, more: &[(&str, &str)], within: Option<Duration>) -> Result<RunOutput, String> {
        self.pace.iter().for_each(Pace::forget);
        let result = self.run_action(action, more, within);
        self.pace.iter().for_each(Pace::forget);
        result
    }

    fn program(&self) -> PathBuf {
        Path::new(OCF_ROOT).join("resource.d").join(&self.provider).join(&self.name)
    }

    /// The agent's full name, `ocf:PROVIDER:NAME`.
    fn agent(&self) -> String {
        format!("ocf:{}:{}", self.provider, self.name)
    }

    fn metadata(&self) -> Result<&Metadata, String> {
        self.metadata_within(METADATA_LIMIT)
    }

    fn metadata_within(&self, within: Duration) -> Result<&Metadata, String> {
        self.metadata.get_or_init(|| self.fetch_metadata(within)).as_ref().map_err(Clone::clone)
    }

    fn fetch_metadata(&self, within: Duration) -> Result<Metadata, String> {
        let result = self.run_action("meta-data", &[], Some(within))?;
        if !result.succeeded() {
            return Err(self.failure("meta-data", &result));
        }
        let unreadable = |error| format!("cannot parse the metadata of {}: {error}", self.agent());
        Metadata::read(&result.output).map_err(unreadable)
    }

    fn check_installed(&self) -> Result<(), String> {
        let program = self.program();
        if program.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0) {
            return Ok(());
        }
        let package = if self.provider == "heartbeat" { ": install the package resource-agents" } else { "" };
        Err(format!("there is no agent {} on this host ({}){package}", self.agent(), program.display()))
    }

    /// The exit code and the error of `validate-all`, if it fails.
    fn validation(&self) -> Option<&(Option<i32>, String)> {
        let validate = || {
            // Level 10 checks the parameters against this host, and not only against each other.
            let result = self.run_action("validate-all", &[("OCF_CHECK_LEVEL", "10")], Some(QUERY_LIMIT)).ok()?;
            // Older agents lack the action.
            let has_passed = matches!(exit_code(&result), Some(code::SUCCESS | code::UNKNOWN_ACTION));
            (!has_passed).then(|| (exit_code(&result), self.failure("validate-all", &result)))
        };
        self.validation.get_or_init(validate).as_ref()
    }

    /// The error of `validate-all`, if it reports a missing program or file.
    fn not_installed(&self) -> Option<&String> {
        self.validation().filter(|(code, _)| *code == Some(code::NOT_INSTALLED)).map(|(_, why)| why)
    }

    /// The timeout that is reported to the agent for a stop that has `limit`.
    ///
    /// With a short timeout, agents go straight to a forced stop. So a planned stop reports enough to leave half of
    /// `limit` for the clean one, but no more than the agent advises. If the agent overruns `limit` as a result, the
    /// retry reports the true value.
    fn reported_stop_timeout(&self, limit: Duration) -> Duration {
        let wanted = FORCE_RESERVE + limit / 2;
        if !self.is_stop_planned || wanted <= limit {
            return limit;
        }
        let advised = self.metadata_within(limit / QUERY_DIVISOR).map(|metadata| metadata.limit("stop"));
        advised.ok().flatten().map_or(wanted, |advised| advised.min(wanted)).max(limit)
    }

    /// Runs the agent in the environment that it would have from Pacemaker.
    fn run_action(&self, action: &str, more: &[(&str, &str)], within: Option<Duration>) -> Result<RunOutput, String> {
        self.check_installed()?;
        let program = self.program();
        // The package creates this directory at boot, but not in containers. An agent that needs it reports if it is
        // missing.
        let _ = fs::create_dir_all(AGENT_STATE_DIR);
        let mut command = Command::new(&program);
        for (name, _) in std::env::vars_os() {
            // hastmon may itself have been started by an agent, whose variables must not leak.
            if ["OCF_", "HA_"].iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
                command.env_remove(name);
            }
        }
        command.arg(action).envs(more.iter().copied()).envs([
            ("PATH", PATH),
            ("OCF_ROOT", OCF_ROOT),
            ("OCF_RA_VERSION_MAJOR", "1"),
            ("OCF_RA_VERSION_MINOR", "1"),
            ("OCF_RESOURCE_INSTANCE", &self.instance),
            ("OCF_RESOURCE_TYPE", &self.name),
            ("OCF_RESOURCE_PROVIDER", &self.provider),
            ("OCF_EXIT_REASON_PREFIX", REASON_PREFIX),
            ("HA_RSCTMP", AGENT_STATE_DIR),
            ("HA_debug", "0"),
            // Make agents log to standard error, which is captured here.
            ("HA_LOGFACILITY", "none"),
            ("HA_use_logd", "no"),
        ]);
        command.envs(self.parameters.iter().map(|(name, value)| (format!("OCF_RESKEY_{name}"), value)));
        run(&mut command, within).map_err(|error| format!("{} cannot be run: {error}", program.display()))
    }

    /// Runs `monitor`. An `interval` of 0 makes it a probe, for which missing software or files are not an error.
    fn monitor(&self, interval: &str, within: Option<Duration>) -> Result<RunOutput, String> {
        self.run_action("monitor", &[("OCF_CHECK_LEVEL", "0"), ("OCF_RESKEY_CRM_meta_interval", interval)], within)
    }

    /// The error message for a failed action, with the reason that the agent gives.
    fn failure(&self, action: &str, result: &RunOutput) -> String {
        let name = &self.name;
        let what = match result.status.map(|status| status.code()) {
            None => "timed out".to_owned(),
            Some(Some(code::ARGUMENTS)) => "invalid parameter".to_owned(),
            Some(Some(code::UNKNOWN_ACTION)) => "action not implemented".to_owned(),
            Some(Some(code::PERMISSION)) => "insufficient permissions".to_owned(),
            Some(Some(code::NOT_INSTALLED)) => format!("{name} is not installed here, or lacks a file"),
            Some(Some(code::NOT_CONFIGURED)) => format!("{name} is not configured correctly"),
            Some(Some(code::NOT_RUNNING)) => "not running".to_owned(),
            Some(Some(code::PROMOTED_FAILED)) => "failed in the promoted role".to_owned(),
            Some(Some(_)) => "failed".to_owned(),
            Some(None) => "the agent was killed by a signal".to_owned(),
        };
        let reasons: Vec<_> = result.errors.lines().filter_map(|line| line.strip_prefix(REASON_PREFIX)).collect();
        let reason = if reasons.is_empty() { result.reason() } else { last_lines(&reasons.join("\n")) };
        format!("{} {action}: {what}: {reason}", self.agent())
    }

    fn check_parameters(&self, metadata: &Metadata) -> Result<(), String> {
        let known = |name: &str| metadata.parameters.iter().any(|parameter| parameter.name == name);
        let special = |name: &str| ALWAYS_KNOWN.contains(&name) || name.starts_with("CRM_meta_");
        if let Some((name, _)) = self.parameters.iter().find(|(name, _)| !known(name) && !special(name)) {
            let names: Vec<_> = metadata.parameters.iter().map(|parameter| parameter.name.as_str()).collect();
            return Err(format!("{} has no parameter {name}; its parameters are {}", self.agent(), names.join(", ")));
        }
        let given = |name: &str| self.parameters.iter().any(|(given, _)| given == name);
        match metadata.parameters.iter().find(|parameter| parameter.required && !given(&parameter.name)) {
            Some(missing) => Err(format!("{} needs the parameter {}=...", self.agent(), missing.name)),
            None => Ok(()),
        }
    }
}

impl Part for Ocf {
    /// Only `Filesystem` is recognized: it is the most widely used agent that other parts depend on.
    fn has_dependents(&self) -> bool {
        self.name == "Filesystem"
    }

    fn check(&self) -> Result<(), String> {
        self.check_parameters(self.metadata()?)?;
        self.not_installed().map_or(Ok(()), |why| Err(format!("{why} (the agent may still start: try it)")))
    }

    /// Pacemaker neither runs `validate-all` nor enforces the metadata, so agents that work can fail both. The proof is
    /// a missing agent, or missing software that a probe confirms.
    fn check_can_start(&self) -> Result<(), String> {
        self.check_installed()?;
        let Some(why) = self.not_installed() else { return Ok(()) };
        let probe = self.monitor("0", Some(QUERY_LIMIT))?;
        if exit_code(&probe) == Some(code::NOT_INSTALLED) { Err(why.clone()) } else { Ok(()) }
    }

    /// Some agents validate more strictly than they start, and the disk with their files may be on another node.
    fn warning(&self) -> Option<String> {
        let (_, why) = self.validation().filter(|_| self.not_installed().is_none())?;
        Some(format!("{why} (the agent may still start: try it)"))
    }

    fn is_agent(&self) -> bool {
        true
    }

    fn refusal(&self) -> Option<String> {
        lock(&self.refusal).clone()
    }

    fn stop_was_interrupted(&self) -> bool {
        self.stop_was_interrupted.load(Ordering::Relaxed)
    }

    /// Long enough that the agent's own share is what it advises.
    fn advised_stop(&self) -> Option<Duration> {
        let advised = self.metadata().ok()?.limit("stop").filter(|advised| !advised.is_zero())?;
        Some((advised.checked_mul(100)? / STOP_PERCENT).saturating_add(Duration::from_micros(1)))
    }

    /// `monitor` is left out: agents advise 20 s or more, although it takes only a moment.
    fn advised_limits(&self) -> Vec<(&'static str, Duration)> {
        let Ok(metadata) = self.metadata() else { return Vec::new() };
        ["start", "stop"].into_iter().filter_map(|event| Some((event, metadata.limit(event)?))).collect()
    }

    /// The OCF standard requires `start` to be idempotent and to return only when the service works.
    fn start(&self) -> Result<(), String> {
        let result = start_in(self.group.as_ref(), |mark| self.change_state("start", mark, None))?;
        if result.succeeded() { Ok(()) } else { Err(self.failure("start", &result)) }
    }

    fn stop(&self, within: Duration) -> Result<(), String> {
        let (began, limit) = (now(), within * STOP_PERCENT / 100);
        // Some agents divide this time between a clean and a forced stop.
        let timeout = self.reported_stop_timeout(limit).as_millis().to_string();
        let left = limit.saturating_sub(now() - began);
        let result = self.change_state("stop", &[("OCF_RESKEY_CRM_meta_timeout", &timeout)], Some(left))?;
        let is_refused =
            matches!(exit_code(&result), Some(code::ARGUMENTS | code::NOT_INSTALLED | code::NOT_CONFIGURED));
        self.stop_was_interrupted.store(exit_code(&result).is_none(), Ordering::Relaxed);
        *lock(&self.refusal) = is_refused.then(|| self.failure("stop", &result));
        match exit_code(&result) {
            Some(code::SUCCESS | code::NOT_RUNNING) => Ok(()),
            // Its files may be on a disk that another node has now.
            Some(code::NOT_INSTALLED) if self.status() == PartState::Stopped => Ok(()),
            _ => Err(self.failure("stop", &result)),
        }
    }

    fn probe(&self, within: Duration) -> PartState {
        self.pace.iter().for_each(Pace::forget);
        match self.monitor("0", Some(within)) {
            Ok(result) => {
                healthy_state(&result).unwrap_or_else(|| PartState::Unclear(self.failure("monitor", &result)))
            }
            Err(why) => PartState::Unclear(why),
        }
    }

    fn status(&self) -> PartState {
        self.pace.as_ref().map_or_else(|| self.monitored_state(), |pace| pace.status(|| self.monitored_state()))
    }
}

impl Ocf {
    /// Runs a regular monitor first, in which agents tolerate a service that is being reloaded. An error there may only
    /// mean that this node lacks the resource's disk, so a probe follows.
    fn monitored_state(&self) -> PartState {
        let result = match self.monitor(MONITOR_INTERVAL, None) {
            Ok(result) => result,
            Err(why) => return PartState::Unclear(why),
        };
        if let Some(state) = healthy_state(&result) {
            return state;
        }
        match self.monitor("0", None).map(|again| exit_code(&again)) {
            Ok(Some(code::NOT_RUNNING | code::NOT_INSTALLED)) => PartState::Stopped,
            _ => PartState::Unclear(self.failure("monitor", &result)),
        }
    }
}

/// The state that a monitor reports, unless it failed.
fn healthy_state(result: &RunOutput) -> Option<PartState> {
    match exit_code(result)? {
        code::SUCCESS | code::PROMOTED | code::DEGRADED | code::DEGRADED_PROMOTED => Some(PartState::Running),
        code::NOT_RUNNING => Some(PartState::Stopped),
        _ => None,
    }
}

/// The instance name, which agents also use in the names of their files and containers. The first agent gets the
/// resource name. Any character that all agents accept is also valid in a resource name, so two hyphens keep the second
/// agent of `web` apart from a resource `web-2`. A colon would mean a Pacemaker clone.
fn instance(resource: &str, number: usize) -> String {
    if number > 1 { format!("{resource}--{number}") } else { resource.to_owned() }
}

fn exit_code(result: &RunOutput) -> Option<i32> {
    result.status.and_then(|status| status.code())
}

/// Whether the text is non-empty and has only letters, digits and the characters in `others`.
fn is_word(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_ascii_alphanumeric() || others.contains(character))
}
