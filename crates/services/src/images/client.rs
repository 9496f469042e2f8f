//! Runs the client of one engine, for its images.

use std::ffi::OsString;
use std::process::Command;
use std::time::Duration;

use hastmon_sys::program::{self, RunOutput};

use super::image::Image;

/// The time for an engine's answer. It needs a while after a boot.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Errors of engines that mean that they lack an image.
const NO_IMAGE: [&str; 4] = ["no such image", "no such object", "image not known", "invalid reference format"];

/// The command line and the environment that select an engine. The environment may have secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct Client {
    /// `docker` or `podman`, for messages.
    pub(super) name: String,
    program: OsString,
    args: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
}

impl Client {
    /// The client that `command` runs, with only the variables that are set on it.
    #[must_use]
    pub fn like(name: &str, command: &Command) -> Self {
        Self {
            name: name.to_owned(),
            program: command.get_program().to_owned(),
            args: command.get_args().map(Into::into).collect(),
            variables: command.get_envs().filter_map(|(name, value)| Some((name.into(), value?.into()))).collect(),
        }
    }

    pub(super) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.args(&self.args).args(args).env_clear().envs(self.variables.iter().cloned());
        command
    }

    fn finish(&self, args: &[&str], within: Duration) -> Result<RunOutput, String> {
        let ran = program::run(&mut self.command(args), Some(within));
        let ran = ran.map_err(|error| format!("cannot run {}: {error}", self.name))?;
        if ran.status.is_some() { Ok(ran) } else { Err(format!("{} does not answer", self.name)) }
    }

    pub(super) fn run(&self, args: &[&str]) -> Result<String, String> {
        self.run_within(args, TIMEOUT)
    }

    pub(super) fn run_within(&self, args: &[&str], within: Duration) -> Result<String, String> {
        let ran = self.finish(args, within)?;
        if ran.succeeded() { Ok(ran.output) } else { Err(format!("{}: {}", self.name, ran.reason())) }
    }

    /// Looks up an image by name or ID. Downloads nothing.
    ///
    /// # Errors
    /// If the engine does not say whether it has the image.
    pub fn find(&self, name: &str) -> Result<Option<Image>, String> {
        Ok(self.find_all(&[name])?.pop().flatten())
    }

    /// Like [`find`](Self::find), with one call if the engine has all of them.
    ///
    /// # Errors
    /// If the engine does not say whether it has an image.
    pub fn find_all(&self, names: &[&str]) -> Result<Vec<Option<Image>>, String> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let ran = self.finish(&[&["image", "inspect", "--"], names].concat(), TIMEOUT)?;
        if ran.succeeded() {
            let all = Image::parse_all(&ran.output)?;
            if all.len() == names.len() {
                return Ok(all.into_iter().map(Some).collect());
            }
        } else if !NO_IMAGE.iter().any(|words| ran.errors.to_lowercase().contains(words)) {
            return Err(format!("{}: {}", self.name, ran.reason()));
        }
        if names.len() == 1 { Ok(vec![None]) } else { names.iter().map(|name| self.find(name)).collect() }
    }

    /// All names, each on a line with the ID of its image.
    pub(super) fn list(&self) -> Result<String, String> {
        let listed = self.run(&["image", "ls", "--no-trunc", "--format={{.Repository}}:{{.Tag}} {{.ID}}"])?;
        let mut lines: Vec<&str> = listed.lines().collect();
        lines.sort_unstable();
        Ok(lines.join("\n"))
    }

    pub(super) fn tag(&self, image: &str, name: &str) -> Result<(), String> {
        self.run(&["tag", "--", image, name]).map(drop)
    }

    /// Removes a name, and the image if it has no other. An engine refuses that while a container has the image.
    pub(super) fn untag(&self, name: &str) {
        let _ = self.run(&["image", "rm", "--", name]);
    }
}
