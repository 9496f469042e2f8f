//! Runs the programs of Docker or Podman for one stack.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_config::{ComposeLine, ContainerEngine, masked_output, word};
use hastmon_sys::account::Account;
use hastmon_sys::program::{self, PATH, RunOutput, last_lines, now};
use hastmon_sys::{files, proc};

use crate::container::{Container, DEFAULT_FILES};
use crate::images::Client;

/// The label in which every implementation of Compose records the stack's directory.
const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
/// The label with the name of the stack's project.
pub(super) const PROJECT_LABEL: &str = "com.docker.compose.project";
/// The label of the container for a `pre_start` job, which lacks the directory.
const JOB_LABEL: &str = "com.docker.compose.hook";
/// So many lines of a container's output are saved before it is removed from a standby.
const SAVED_LINES: &str = "--tail=10000";
/// The directories in which Docker looks for its Compose plugin.
const PLUGIN_PATH: &str = "/usr/libexec/docker/cli-plugins:/usr/lib/docker/cli-plugins:\
    /usr/local/lib/docker/cli-plugins:/usr/local/libexec/docker/cli-plugins:/root/.docker/cli-plugins";

pub(super) struct Engine(pub(super) ComposeLine);

fn exists_in(path: &str, program: &str) -> bool {
    hastmon_sys::program::find(path, program, Path::exists).is_some()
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

    /// The text of .env; empty if there is none.
    pub(super) fn env_text(&self) -> String {
        files::read_text(&self.directory().join(".env")).unwrap_or_default()
    }

    /// Runs the engine's client, and returns its output.
    pub(super) fn run(&self, args: &[&str], ids: &[String], until: Option<Duration>) -> Result<String, String> {
        let ran = finish(command(self.name()).args(args).args(ids), until)?;
        if ran.succeeded() { Ok(ran.output) } else { Err(format!("{}: {}", self.name(), ran.reason())) }
    }

    /// The output of `compose config`. Its errors are not passed on, because they quote the files, passwords included.
    pub(super) fn config(&self, until: Duration) -> Result<String, String> {
        let mut command = self.compose_with(None);
        let ran = finish(command.arg("config"), Some(until))?;
        if ran.succeeded() {
            return Ok(ran.output);
        }
        let words = [command.get_program()].into_iter().chain(command.get_args()).map(|word| word.to_string_lossy());
        let files = self.0.files.as_ref().map(|files| format!("COMPOSE_FILE={} ", word(files))).unwrap_or_default();
        let (directory, words) = (word(&self.0.directory), words.collect::<Vec<_>>().join(" "));
        Err(format!("Compose cannot read the stack's files. To see why: cd {directory} && {files}{words}"))
    }

    pub(super) fn client(&self) -> Client {
        Client::like(self.name(), &command(self.name()))
    }

    /// The socket at which Docker's client reaches the engine.
    pub(super) fn socket(&self, until: Option<Duration>) -> Option<PathBuf> {
        let address = self.run(&["context", "inspect", "--format={{.Endpoints.docker.Host}}"], &[], until).ok()?;
        address.trim().strip_prefix("unix://").map(PathBuf::from)
    }

    /// Runs Compose, and returns its last line of errors.
    pub(super) fn compose(
        &self,
        command: &mut Command,
        secrets: &[String],
        until: Option<Duration>,
    ) -> Result<String, String> {
        let ran = finish(command, until)?;
        if ran.succeeded() {
            Ok(self.last_error(&ran.errors, secrets))
        } else {
            Err(self.failure(&ran.errors, secrets))
        }
    }

    pub(super) fn failure(&self, errors: &str, secrets: &[String]) -> String {
        format!("{} compose has failed: {}", self.name(), self.last_error(errors, secrets))
    }

    /// The line has no value of .env, and none of the `secrets`.
    fn last_error(&self, errors: &str, secrets: &[String]) -> String {
        let env = self.env_text();
        let known: Vec<String> = variables(&env).map(|(_, value)| value.to_owned()).chain(secrets.to_vec()).collect();
        // Earlier lines are progress, and warnings that quote pieces of values.
        last_lines(masked_output(errors, &known).trim_end().lines().last().unwrap_or_default())
    }

    /// `socket` takes the place of Docker's. A variable could name it too, but Compose would fill that into the file.
    fn compose_program(&self, socket: Option<&Path>) -> Command {
        if self.is_podman() {
            return command("podman-compose");
        }
        let is_standalone = exists_in(PATH, "docker-compose") && !exists_in(PLUGIN_PATH, "docker-compose");
        let mut command = command(if is_standalone { "docker-compose" } else { "docker" });
        command.args(socket.map(|socket| format!("--host=unix://{}", socket.display())));
        if !is_standalone {
            command.arg("compose");
        }
        command
    }

    /// Compose for the stack. Podman merges a `derived` file last, and Docker reads no other.
    pub(super) fn compose_with(&self, derived: Option<&Path>) -> Command {
        self.compose_through(None, derived)
    }

    /// Like [`compose_with`](Self::compose_with), with another `socket` than Docker's own.
    pub(super) fn compose_through(&self, socket: Option<&Path>, derived: Option<&Path>) -> Command {
        let mut command = self.compose_program(socket);
        command.current_dir(self.directory()).env("PWD", self.directory());
        match (derived, &self.0.files) {
            (Some(file), _) if self.is_podman() => {
                _ = command.env("COMPOSE_FILE", format!("{}:{}", self.files(), file.display()))
            }
            (Some(file), _) => _ = command.arg("--project-directory").arg(self.directory()).arg("--file").arg(file),
            (None, Some(files)) => _ = command.env("COMPOSE_FILE", files),
            (None, None) => {}
        }
        if self.is_podman() {
            // podman-compose up to 1.5 ignores this variable.
            command.args(profiles(&self.env_text()).map(|name| format!("--profile={name}")));
        }
        command
    }

    /// Compose for a file that needs nothing from the stack's directory.
    pub(super) fn compose_alone(&self, file: &Path, project: &str) -> Command {
        let mut command = self.compose_program(None);
        command.current_dir("/").args(["--project-name", project, "--file"]).arg(file);
        if self.is_podman() {
            command.arg("--in-pod=false");
        }
        command
    }

    /// The IDs that `ps` prints with these options.
    pub(super) fn list(&self, options: &[&str], until: Option<Duration>) -> Result<Vec<String>, String> {
        Ok(self.run(&[&["ps"], options].concat(), &[], until)?.split_whitespace().map(str::to_owned).collect())
    }

    /// Runs a command that removes containers.
    pub(super) fn remove(&self, args: &[&str], ids: Vec<String>, until: Option<Duration>) -> Result<(), String> {
        if ids.is_empty() {
            return Ok(());
        }
        // Podman removes a container only together with those that use its network.
        let dependents: &[&str] = if self.is_podman() { &["--depend"] } else { &[] };
        self.run(&[args, dependents].concat(), &ids, until).map(drop)
    }

    /// The last output of a container.
    pub(super) fn logs(&self, id: &str, until: Option<Duration>) -> Result<String, String> {
        let ran = finish(command(self.name()).args(["logs", "--timestamps", SAVED_LINES, id]), until)?;
        let mut lines: Vec<&str> = ran.output.lines().chain(ran.errors.lines()).collect();
        lines.sort_by_key(|line| line.split(' ').next());
        Ok(lines.join("\n") + "\n")
    }

    /// The stack's events of these kinds between two times of day, as lines of JSON.
    pub(super) fn events(
        &self,
        kinds: [&str; 2],
        [since, end]: [&str; 2],
        until: Option<Duration>,
    ) -> Result<String, String> {
        let mut all = String::new();
        for stack in self.filters() {
            let mut options = vec![format!("--since={since}"), format!("--until={end}"), stack];
            options.extend(kinds.map(|kind| format!("--filter=event={kind}")));
            all += &self.run(&["events", "--format={{json .}}"], &options, until)?;
        }
        Ok(all)
    }

    /// The running containers of the project's `pre_start` jobs.
    pub(super) fn jobs(&self, project: &str, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let filters = [format!("--filter=label={PROJECT_LABEL}={project}"), format!("--filter=label={JOB_LABEL}")];
        // Compose removes each one as soon as it has ended.
        Ok(self.inspect(&self.list(&["-q", &filters[0], &filters[1]], until)?, until).unwrap_or_default())
    }

    /// All containers of the stack, also stopped ones. This needs no Compose file.
    pub(super) fn containers(&self, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let ids = self.ids(until)?;
        // A container may have been removed since it was listed.
        self.inspect(&ids, until).or_else(|_| self.inspect(&self.ids(until)?, until))
    }

    /// The running containers that belong to the project, but were not created by Compose.
    pub(super) fn strays(&self, project: &str, until: Option<Duration>) -> Result<Vec<Container>, String> {
        let mut all =
            self.inspect(&self.list(&["-q", &format!("--filter=label={PROJECT_LABEL}={project}")], until)?, until)?;
        all.retain(|container| container.directory.is_empty() && !container.is_one_off);
        Ok(all)
    }

    /// A container that Compose has created for this project. Call this after the stack's own are removed.
    pub(super) fn namesake(&self, project: &str, until: Option<Duration>) -> Result<Option<Container>, String> {
        let ids = self.list(&["-aq", &format!("--filter=label={PROJECT_LABEL}={project}")], until)?;
        Ok(self.inspect(&ids, until)?.into_iter().find(|container| !container.directory.is_empty()))
    }

    /// The running containers that Compose has created, of any project.
    pub(super) fn of_all_projects(&self, until: Option<Duration>) -> Result<Vec<Container>, String> {
        self.inspect(&self.list(&["-q", &format!("--filter=label={DIRECTORY_LABEL}")], until)?, until)
    }

    fn ids(&self, until: Option<Duration>) -> Result<Vec<String>, String> {
        let mut ids = Vec::new();
        for filter in self.filters() {
            ids.extend(self.list(&["-aq", &filter], until)?);
        }
        Ok(ids)
    }

    /// The options of `ps` that select the stack, one for each spelling of its directory.
    fn filters(&self) -> Vec<String> {
        let mut spellings: Vec<PathBuf> = vec![self.directory().to_owned()];
        spellings.extend(self.directory().canonicalize());
        spellings.dedup();
        spellings.iter().map(|directory| format!("--filter=label={DIRECTORY_LABEL}={}", directory.display())).collect()
    }

    /// A user whose own engine runs the stack. Root's engine does not see those containers.
    pub(super) fn rootless_user(&self, until: Duration) -> Option<String> {
        rootless_engines().into_iter().find_map(|(uid, engine)| {
            let account = Account::find(&uid.to_string()).ok()??;
            let runs = |filter: &String| {
                let mut command = command(engine);
                command.args(["ps", "-q", filter]).current_dir("/").env("HOME", &account.home);
                command.env("XDG_RUNTIME_DIR", format!("/run/user/{uid}"));
                command.env("DOCKER_HOST", format!("unix:///run/user/{uid}/docker.sock"));
                let ran = account.act(|| finish(&mut command, Some(until)));
                ran.is_ok_and(|ran| ran.succeeded() && !ran.output.trim().is_empty())
            };
            self.filters().iter().any(runs).then(|| account.name.clone())
        })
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

/// The users other than root who run Docker's daemon or the monitor of a Podman container, each with that engine.
fn rootless_engines() -> BTreeSet<(u32, &'static str)> {
    let engine_of = |process| {
        let engine = match proc::read(process, "comm").ok()??.as_slice() {
            b"dockerd\n" => "docker",
            b"conmon\n" => "podman",
            _ => return None,
        };
        let uid = proc::path(process, "").metadata().ok()?.uid();
        (uid != 0).then_some((uid, engine))
    };
    proc::all().into_iter().flatten().flatten().filter_map(engine_of).collect()
}

/// Compose fills variables into its file, so every caller gets the same few. With those of a systemd service, Podman
/// would also leave its monitors in hastmon's control group.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", format!("{PATH}:/snap/bin")).env("HOME", "/root").env("LANG", "C.UTF-8");
    command
}

/// Runs a program to its end, whether it succeeds or not.
fn finish(command: &mut Command, until: Option<Duration>) -> Result<RunOutput, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let ran = program::run(command, until.map(|until| until.saturating_sub(now())))
        .map_err(|error| format!("cannot run {name}: {error}"))?;
    if ran.status.is_some() { Ok(ran) } else { Err(format!("{name} does not answer")) }
}

/// The names and values in the text of .env, even if Compose would refuse it.
pub(super) fn variables(env: &str) -> impl Iterator<Item = (&str, &str)> {
    env.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        Some((name.split_whitespace().last()?, value.split(" #").next()?.trim().trim_matches(['"', '\''])))
    })
}

fn profiles(env: &str) -> impl Iterator<Item = &str> {
    let list = variables(env).filter(|(name, _)| *name == "COMPOSE_PROFILES").last().unwrap_or_default().1;
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn podman_compose_gets_the_profiles_of_the_env_file() {
        let directory = tempfile::tempdir().unwrap();
        let env = "export COMPOSE_PROFILES=\"mail, cron\" # both\n#COMPOSE_PROFILES=old\n";
        std::fs::write(directory.path().join(".env"), env).unwrap();
        let (directory, engine) = (directory.path().display().to_string(), Some(ContainerEngine::Podman));
        let command = Engine(ComposeLine { directory, engine, ..ComposeLine::default() }).compose_with(None);
        assert_eq!(command.get_args().collect::<Vec<_>>(), ["--profile=mail", "--profile=cron"]);
    }

    #[test]
    fn compose_finds_the_relay_in_no_variable_that_it_could_pass_to_a_container() {
        let engine = Engine(ComposeLine { engine: Some(ContainerEngine::Docker), ..ComposeLine::default() });
        let command = engine.compose_through(Some("/run/relay.sock".as_ref()), None);
        assert_eq!(command.get_args().next().unwrap(), "--host=unix:///run/relay.sock");
        assert!(command.get_envs().eq(engine.compose_with(None).get_envs()));
    }
}
