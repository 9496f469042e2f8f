//! A container as `docker inspect` and `podman inspect` describe it.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::groups;
use crate::footprint::{Footprint, Sign, Store, written_files};
use crate::volume;

/// The result of a container's own health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Health {
    /// The check passes, or there is none.
    #[default]
    Good,
    Starting,
    Failing,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Created,
    Running(Health),
    Paused,
    /// The engine is about to start it again.
    Restarting,
    /// With the exit code, once the engine knows it.
    Exited(Option<i64>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The Compose project and service; empty for other containers.
    pub(crate) project: String,
    pub(crate) service: String,
    /// The Compose files and the files of variables that it was made from, separated by commas.
    pub(crate) config_files: String,
    pub(crate) env_files: String,
    /// The container was created by `compose run`.
    pub(crate) is_one_off: bool,
    pub(crate) image_id: String,
    pub(crate) state: State,
    /// The policy by which the engine starts it again, if it has one.
    pub(crate) restart: Option<String>,
    pub(crate) mounts: Vec<Value>,
    /// The command of its health check; empty if it has none.
    pub(crate) health_check: Vec<String>,
}

/// The text at a JSON pointer; empty if there is none.
pub(crate) fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

impl Container {
    /// Parses the output of `inspect`. The parser's error is dropped, because it could quote a secret.
    pub(crate) fn parse_all(output: &str) -> Result<Vec<Self>, String> {
        let all: Vec<Value> = serde_json::from_str(output).map_err(|_| "its answer is no list of containers")?;
        Ok(all.iter().map(Self::of).collect())
    }

    fn of(value: &Value) -> Self {
        let label = |name: &str| text(value, &format!("/Config/Labels/com.docker.compose.{name}")).to_owned();
        let restart = text(value, "/HostConfig/RestartPolicy/Name");
        Self {
            id: text(value, "/Id").to_owned(),
            name: text(value, "/Name").trim_start_matches('/').to_owned(),
            project: label("project"),
            service: label("service"),
            config_files: label("project.config_files"),
            env_files: label("project.environment_file"),
            is_one_off: label("oneoff") == "True",
            image_id: text(value, "/Image").to_owned(),
            state: state_of(value),
            restart: (!matches!(restart, "" | "no" | "never")).then(|| restart.to_owned()),
            health_check: health_check_of(value),
            mounts: value.get("Mounts").and_then(Value::as_array).cloned().unwrap_or_default(),
        }
    }

    pub(crate) const fn is_alive(&self) -> bool {
        !matches!(self.state, State::Created | State::Exited(_))
    }

    /// The state as a sentence.
    pub(crate) fn describe(&self) -> String {
        let state = match self.state {
            State::Created => "has not started".to_owned(),
            State::Running(Health::Good) => "runs".to_owned(),
            State::Running(Health::Starting) => "has not passed its health check yet".to_owned(),
            State::Running(Health::Failing) => "is unhealthy".to_owned(),
            State::Paused => "is paused".to_owned(),
            State::Restarting => "keeps restarting".to_owned(),
            State::Exited(Some(code)) => format!("has exited with code {code}"),
            State::Exited(None) => "has exited".to_owned(),
        };
        format!("container {} {state}", self.name)
    }

    /// Its processes, its writable mounts, and the files that it writes outside them.
    pub(crate) fn footprint(&self) -> Footprint {
        let processes = groups::processes(std::slice::from_ref(&self.id));
        let writable = self.mounts.iter().filter(|mount| mount.get("RW") == Some(&Value::Bool(true)));
        let mut stores: Vec<Store> = writable.filter_map(|mount| self.store_of(mount)).collect();
        for (path, _) in processes.iter().flat_map(|process| written_files(*process)) {
            let is_mounted = self.mounts.iter().any(|mount| path.starts_with(text(mount, "/Destination")));
            if !is_mounted {
                stores.push(Store { name: String::new(), seen_as: path, sign: Sign::Unnamed(self.name.clone()) });
            }
        }
        Footprint { stores, processes, ..Footprint::default() }
    }

    fn store_of(&self, mount: &Value) -> Option<Store> {
        let (source, name) = (text(mount, "/Source"), text(mount, "/Name"));
        let seen_as = PathBuf::from(text(mount, "/Destination"));
        if !source.starts_with('/') || !matches!(text(mount, "/Driver"), "" | "local") {
            return None;
        }
        if name.rsplit('_').next().is_some_and(groups::is_id) {
            // Images declare volumes that stay empty.
            let _first = std::fs::read_dir(source).ok()?.next()?;
            return Some(Store { name: source.to_owned(), seen_as, sign: Sign::Unnamed(self.name.clone()) });
        }
        let mut volumes = ["docker", "podman"].into_iter().map(|engine| format!("{engine}:{name}"));
        let name = volumes.find(|name| volume::resolve(name) == Path::new(source)).unwrap_or_else(|| source.to_owned());
        Some(Store { name, seen_as, sign: Sign::Mounted(self.name.clone()) })
    }
}

fn health_check_of(value: &Value) -> Vec<String> {
    let test = value.pointer("/Config/Healthcheck/Test").and_then(Value::as_array);
    let mut words = test.into_iter().flatten().filter_map(Value::as_str);
    match words.next() {
        Some("CMD") => words.map(str::to_owned).collect(),
        Some("CMD-SHELL") => vec!["/bin/sh".to_owned(), "-c".to_owned(), words.collect::<Vec<_>>().join(" ")],
        _ => Vec::new(),
    }
}

fn state_of(value: &Value) -> State {
    let number = |pointer: &str| value.pointer(pointer).and_then(Value::as_i64);
    // An engine notices an exit late, or never if its runtime hangs.
    let has_process = number("/State/Pid").is_some_and(|pid| Path::new(&format!("/proc/{pid}")).exists());
    match text(value, "/State/Status") {
        "created" | "configured" | "initialized" => State::Created,
        "restarting" => State::Restarting,
        "exited" | "stopped" | "dead" => State::Exited(number("/State/ExitCode")),
        _ if !has_process => State::Exited(None),
        "paused" => State::Paused,
        _ => State::Running(match text(value, "/State/Health/Status") {
            "starting" => Health::Starting,
            "unhealthy" => Health::Failing,
            _ => Health::Good,
        }),
    }
}
