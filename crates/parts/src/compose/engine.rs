//! Runs the programs of Docker or Podman for one stack.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_config::{ComposeLine, ContainerEngine};

use crate::container::{Container, DEFAULT_FILES};
use crate::program::{self, PATH, RunOutput, now};

/// The label in which every implementation of Compose records the stack's directory.
const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
/// The directories in which Docker looks for its Compose plugin.
const PLUGIN_PATH: &str = "/usr/libexec/docker/cli-plugins:/usr/lib/docker/cli-plugins:\
    /usr/local/lib/docker/cli-plugins:/usr/local/libexec/docker/cli-plugins:/root/.docker/cli-plugins";

pub(super) struct Engine(pub(super) ComposeLine);

fn exists_in(path: &str, program: &str) -> bool {
    path.split(':').any(|directory| Path::new(directory).join(program).exists())
}

impl Engine {
    /// Podman can install a `docker` command too, so only the daemon shows that a host has Docker.
    pub(super) fn is_podman(&self) -> bool {
        match self.0.engine {
            Some(engine) => engine == ContainerEngine::Podman,
            None => exists_in(PATH, "podman") && !exists_in(PATH, "dockerd"),
        }
    }

    pub(super) fn name(&self) -> &'static str {
        if self.is_podman() { "podman" } else { "docker" }
    }

    /// The other engine, if it is installed and the line has not chosen one.
    pub(super) fn alternative(&self) -> Option<Self> {
        let has_both = self.0.engine.is_none() && exists_in(PATH, "podman") && !self.is_podman();
        has_both.then(|| Self(ComposeLine { engine: Some(ContainerEngine::Podman), ..self.0.clone() }))
    }

    pub(super) fn directory(&self) -> &Path {
        Path::new(&self.0.directory)
    }

    pub(super) fn files(&self) -> &str {
        self.0.files.as_deref().unwrap_or(DEFAULT_FILES)
    }

    /// The paths at which Compose looks for its files. The variables in .env can name others.
    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.files().split(':').chain([".env"]).map(|file| self.directory().join(file))
    }

    pub(super) fn has_file(&self) -> bool {
        self.paths().any(|path| path.exists())
    }

    /// Runs the engine's client, and returns its output.
    pub(super) fn run(&self, args: &[&str], ids: &[String], until: Option<Duration>) -> Result<String, String> {
        Ok(finish(command(self.name()).args(args).args(ids), until)?.output)
    }

    /// Runs Compose. `extra` is a file that is merged last.
    pub(super) fn compose(
        &self,
        args: &[&str],
        extra: Option<&Path>,
        until: Option<Duration>,
    ) -> Result<RunOutput, String> {
        let (program, first) = if self.is_podman() {
            ("podman-compose", None)
        } else if exists_in(PATH, "docker-compose") && !exists_in(PLUGIN_PATH, "docker-compose") {
            ("docker-compose", None)
        } else {
            ("docker", Some("compose"))
        };
        let mut command = command(program);
        if let Some(extra) = extra {
            command.env("COMPOSE_FILE", format!("{}:{}", self.files(), extra.display()));
        } else if let Some(files) = &self.0.files {
            command.env("COMPOSE_FILE", files);
        }
        finish(command.current_dir(self.directory()).env("PWD", self.directory()).args(first).args(args), until)
    }

    /// All containers of the stack, also stopped ones. This needs no Compose file.
    pub(super) fn containers(&self, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let ids = self.ids(until)?;
        // A container may have been removed since it was listed.
        self.inspect(&ids, until).or_else(|_| self.inspect(&self.ids(until)?, until))
    }

    fn ids(&self, until: Option<Duration>) -> Result<Vec<String>, String> {
        let mut spellings: Vec<PathBuf> = vec![self.directory().to_owned()];
        spellings.extend(self.directory().canonicalize());
        spellings.dedup();
        let mut ids = Vec::new();
        for directory in spellings {
            let filter = format!("--filter=label={DIRECTORY_LABEL}={}", directory.display());
            ids.extend(self.run(&["ps", "-aq", &filter], &[], until)?.split_whitespace().map(str::to_owned));
        }
        Ok(ids)
    }

    fn inspect(&self, ids: &[String], until: Option<Duration>) -> Result<Vec<Container>, String> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        Container::parse_all(&self.run(&["container", "inspect"], ids, until)?)
    }

    /// The directory that holds the engine's volumes.
    pub(super) fn volumes(&self, until: Option<Duration>) -> Result<PathBuf, String> {
        let format = if self.is_podman() { "{{.Store.VolumePath}}" } else { "{{.DockerRootDir}}/volumes" };
        let path = PathBuf::from(self.run(&["info", "--format", format], &[], until)?.trim());
        Ok(path.canonicalize().unwrap_or(path))
    }
}

/// Compose fills variables into its file, so every caller gets the same few. With those of a systemd service, Podman
/// would also leave its monitors in hastmon's control group.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", format!("{PATH}:/snap/bin")).env("HOME", "/root").env("LANG", "C.UTF-8");
    command
}

fn finish(command: &mut Command, until: Option<Duration>) -> Result<RunOutput, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let ran = program::run(command, until.map(|until| until.saturating_sub(now())))
        .map_err(|error| format!("cannot run {name}: {error}"))?;
    match ran.status {
        None => Err(format!("{name} does not answer")),
        Some(status) if status.success() => Ok(ran),
        Some(_) => Err(format!("{name}: {}", ran.reason())),
    }
}
