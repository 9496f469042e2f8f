//! A container as `docker inspect` and `podman inspect` describe it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use hastmon_part::footprint::{Footprint, Sign, Store, written_files};
use hastmon_part::store::volume;
use serde_json::Value;

use super::groups;

/// MongoDB's image declares this volume, which only the configuration server of a sharded cluster uses.
const USUALLY_UNUSED: &str = "/data/configdb";

/// An engine takes so many digits of a container's ID as its host name.
const SHORT_ID_LEN: usize = 12;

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

/// A directory or a named volume in a container.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mount {
    /// An absolute path, or the name of a volume.
    pub(crate) source: String,
    pub(crate) target: PathBuf,
    pub(crate) is_writable: bool,
}

impl Mount {
    pub(crate) fn has_source_of(&self, other: &Self) -> bool {
        let real = |source: &str| source.starts_with('/').then(|| Path::new(source).canonicalize().ok()).flatten();
        Path::new(&self.source) == Path::new(&other.source)
            || real(&self.source).is_some_and(|own| Some(own) == real(&other.source))
    }

    /// Whether the container can give orders to the engine through it. A read-only mount of a socket allows that too.
    pub(crate) fn is_engine_socket(&self) -> bool {
        ["/docker.sock", "/podman.sock"].iter().any(|name| self.source.ends_with(name))
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) name: String,
    /// The Compose project and service; empty for other containers.
    pub(crate) project: String,
    pub(crate) service: String,
    /// The directory of its stack; empty if Compose has not created it.
    pub(crate) directory: String,
    /// The Compose files and the files of variables that it was made from, separated by commas.
    pub(crate) config_files: String,
    pub(crate) env_files: String,
    /// The container was created by `compose run`, or for a `pre_start` job.
    pub(crate) is_one_off: bool,
    /// Its number among the containers of its service.
    pub(crate) number: String,
    pub(crate) image_id: String,
    /// The name of the image when the container was created.
    pub(crate) image_name: String,
    /// Its host name, if an engine has chosen it.
    pub(crate) host_name: String,
    pub(crate) network_ids: Vec<String>,
    /// When it was created, in a form that sorts by time.
    pub(crate) created_at: String,
    /// Podman has stopped or killed it by order.
    pub(crate) was_stopped: bool,
    pub(crate) state: State,
    /// hastmon has restarted it a moment ago, after an exit during the start of its stack.
    pub(crate) is_retried: bool,
    /// hastmon has not tried to start it in the present start of its stack.
    pub(crate) is_waiting: bool,
    /// When it was last started. The text only tells one run from another.
    pub(crate) started_at: String,
    /// The policy by which the engine starts it again, if it has one.
    pub(crate) restart: Option<String>,
    pub(crate) mounts: Vec<Value>,
    /// The ports that it has asked for on the host, each with its address unless it is on all.
    pub(crate) ports: Vec<(Option<IpAddr>, u16)>,
    /// Its variables, each as `NAME=VALUE`. They may be secrets.
    pub(crate) environment: Vec<String>,
    /// The command of its health check; empty if it has none.
    pub(crate) health_check: Vec<String>,
}

/// The text at a JSON pointer; empty if there is none.
pub(crate) fn text<'v>(value: &'v Value, pointer: &str) -> &'v str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The address of a published port; `None` stands for all addresses.
pub(crate) fn host_address(text: &str) -> Option<IpAddr> {
    text.trim_matches(['[', ']']).parse().ok().filter(|address: &IpAddr| !address.is_unspecified())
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
        let host_name = text(value, "/Config/Hostname");
        let is_chosen = host_name.len() == SHORT_ID_LEN && host_name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let networks = value.pointer("/NetworkSettings/Networks").and_then(Value::as_object).into_iter().flatten();
        Self {
            id: text(value, "/Id").to_owned(),
            name: text(value, "/Name").trim_start_matches('/').to_owned(),
            project: label("project"),
            service: label("service"),
            directory: label("project.working_dir"),
            config_files: label("project.config_files"),
            env_files: label("project.environment_file"),
            is_one_off: label("oneoff") == "True" || !label("hook").is_empty(),
            number: label("container-number"),
            image_name: text(value, "/Config/Image").to_owned(),
            host_name: if is_chosen { host_name.to_owned() } else { String::new() },
            network_ids: networks.map(|(_, network)| text(network, "/NetworkID").to_owned()).collect(),
            created_at: text(value, "/Created").to_owned(),
            was_stopped: value.pointer("/State/StoppedByUser") == Some(&Value::Bool(true)),
            is_waiting: false,
            image_id: text(value, "/Image").to_owned(),
            state: state_of(value),
            is_retried: false,
            started_at: text(value, "/State/StartedAt").to_owned(),
            ports: ports_of(value),
            environment: words_at(value, "/Config/Env").map(str::to_owned).collect(),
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
            State::Running(Health::Starting) if self.is_retried => "has exited, and was just restarted".to_owned(),
            State::Running(Health::Starting) => "has not passed its health check yet".to_owned(),
            State::Running(Health::Failing) => "is unhealthy".to_owned(),
            State::Paused => "is paused".to_owned(),
            State::Restarting => "keeps restarting".to_owned(),
            State::Exited(Some(code)) => format!("has exited with code {code}"),
            State::Exited(None) => "has exited".to_owned(),
        };
        format!("container {} {state}", self.name)
    }

    /// Its mounts, except for those in memory and the volumes without a name.
    pub(crate) fn named_mounts(&self) -> impl Iterator<Item = Mount> {
        self.mounts.iter().filter_map(|mount| {
            let source = match text(mount, "/Type") {
                "bind" => text(mount, "/Source"),
                "volume" => Some(text(mount, "/Name")).filter(|name| !is_anonymous(name))?,
                _ => return None,
            };
            let (target, is_writable) = (text(mount, "/Destination").into(), is_writable(mount));
            Some(Mount { source: source.to_owned(), target, is_writable })
        })
    }

    /// Its processes, its writable mounts, and the files that it writes outside them.
    pub(crate) fn footprint(&self) -> Footprint {
        let processes = groups::processes(std::slice::from_ref(&self.id));
        let writable = self.mounts.iter().filter(|mount| is_writable(mount));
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
        if is_anonymous(name) {
            let is_empty = || Path::new(source).read_dir().is_ok_and(|mut entries| entries.next().is_none());
            if seen_as == Path::new(USUALLY_UNUSED) && is_empty() {
                return None;
            }
            return Some(Store { name: source.to_owned(), seen_as, sign: Sign::Unnamed(self.name.clone()) });
        }
        let mut volumes = ["docker", "podman"].into_iter().map(|engine| format!("{engine}:{name}"));
        let name = volumes.find(|name| volume::resolve(name) == Path::new(source)).unwrap_or_else(|| source.to_owned());
        Some(Store { name, seen_as, sign: Sign::Mounted(self.name.clone()) })
    }
}

fn is_writable(mount: &Value) -> bool {
    mount.get("RW") == Some(&Value::Bool(true))
}

fn is_anonymous(volume: &str) -> bool {
    volume.rsplit('_').next().is_some_and(groups::is_id)
}

fn words_at<'v>(value: &'v Value, pointer: &str) -> impl Iterator<Item = &'v str> + use<'v> {
    value.pointer(pointer).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

fn ports_of(value: &Value) -> Vec<(Option<IpAddr>, u16)> {
    let all = value.pointer("/HostConfig/PortBindings").and_then(Value::as_object).into_iter().flatten();
    let port = |binding: &Value| {
        let number = text(binding, "/HostPort").split('-').next()?.parse().ok()?;
        Some((host_address(text(binding, "/HostIp")), number))
    };
    all.filter_map(|(_, bindings)| bindings.as_array()).flatten().filter_map(port).collect()
}

fn health_check_of(value: &Value) -> Vec<String> {
    let mut words = words_at(value, "/Config/Healthcheck/Test");
    match words.next() {
        Some("CMD") => words.map(str::to_owned).collect(),
        Some("CMD-SHELL") => vec!["/bin/sh".to_owned(), "-c".to_owned(), words.collect::<Vec<_>>().join(" ")],
        _ => Vec::new(),
    }
}

fn state_of(value: &Value) -> State {
    let number = |pointer: &str| value.pointer(pointer).and_then(Value::as_i64);
    // An engine notices an exit late, or never if its runtime hangs.
    let has_process = number("/State/Pid").is_some_and(|pid| hastmon_sys::proc::path(pid, "").exists());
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
