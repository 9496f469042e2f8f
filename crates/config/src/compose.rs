//! The `compose` line.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::format::quote;
use super::problem::Problem;
use super::words::path_and_options;

const USAGE: &str =
    "compose DIRECTORY [engine=docker|podman] [file=NAME[:NAME ...]] [optional=SERVICE,...] [unhealthy=restart|report]";

/// A program that runs containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ContainerEngine {
    /// Docker, with `docker compose`.
    Docker,
    /// Podman, with podman-compose.
    Podman,
}

/// The values of a `compose` line.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ComposeLine {
    /// The directory of the Compose file.
    pub directory: String,
    /// `None` selects the engine that is installed.
    pub engine: Option<ContainerEngine>,
    /// The names of the Compose files, separated by colons, if they are not the usual ones.
    pub files: Option<String>,
    /// The services whose failure never moves the resource.
    pub optional: Vec<String>,
    /// An unhealthy container is only reported.
    pub keeps_unhealthy: bool,
}

impl ComposeLine {
    /// Parses the words after the keyword. The path of a Compose file stands for its directory with `file=`.
    pub(super) fn parse<'t>(words: &'t [Cow<'t, str>]) -> Result<Self, (usize, Problem<'t>)> {
        let (path, rest) = words.split_first().ok_or((0, Problem::IncompletePart { form: USAGE }))?;
        let (path, options) = path_and_options(path, rest)?;
        let mut line = match path.rsplit_once('/') {
            Some((directory, file)) if !directory.is_empty() && (file.ends_with(".yml") || file.ends_with(".yaml")) => {
                Self { directory: directory.into(), files: Some(file.into()), ..Self::default() }
            }
            _ => Self { directory: path.clone(), ..Self::default() },
        };
        for (at, (name, value)) in (1..).zip(&options) {
            match (name.as_str(), value.as_str()) {
                ("engine", "docker") => line.engine = Some(ContainerEngine::Docker),
                ("engine", "podman") => line.engine = Some(ContainerEngine::Podman),
                ("optional", names) => line.optional = names.split(',').map(Into::into).collect(),
                ("unhealthy", "restart" | "report") => line.keeps_unhealthy = value == "report",
                // Compose takes the directory of its first file as that of the stack.
                ("file", files) if line.files.is_none() && !files.is_empty() && !files.contains('/') => {
                    line.files = Some(files.into());
                }
                (name, value) => return Err((at, Problem::InvalidCompose(why_refused(name, value)))),
            }
        }
        Ok(line)
    }
}

/// The fault of an option that the line does not accept.
fn why_refused(name: &str, value: &str) -> &'static str {
    match name {
        "engine" => "`engine` must be docker or podman, in lower case",
        "unhealthy" => "`unhealthy` must be restart or report, in lower case",
        "file" if value.is_empty() => "`file` needs a name, such as file=prod.yml",
        "file" if value.contains('/') => {
            "`file` takes only names of files in the directory of the stack, without a `/`, such as file=prod.yml"
        }
        "file" => "the path already names a Compose file: write only its directory, and all files as file=a.yml:b.yml",
        _ => "the options of `compose` are engine, file, optional and unhealthy",
    }
}

impl fmt::Display for ComposeLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "compose {}", quote(&self.directory))?;
        match self.engine {
            Some(ContainerEngine::Docker) => f.write_str(" engine=docker")?,
            Some(ContainerEngine::Podman) => f.write_str(" engine=podman")?,
            None => {}
        }
        if let Some(files) = &self.files {
            write!(f, " file={}", quote(files))?;
        }
        if !self.optional.is_empty() {
            write!(f, " optional={}", quote(&self.optional.join(",")))?;
        }
        f.write_str(if self.keeps_unhealthy { " unhealthy=report" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use crate::Program;

    #[test]
    fn line_round_trips_and_refuses_unknown_options() {
        let shown = |line: &str| Program::from_lines(line).and_then(|program| program.lines());
        let full = "compose \"/srv/my shop\" engine=podman file=a.yml:b.yml optional=mail unhealthy=report";
        assert_eq!(shown(full).as_deref(), Some(full));
        assert_eq!(shown("compose /srv/x/prod.yml\nlocal_path /y").as_deref(), Some("compose /srv/x file=prod.yml"));
        for line in ["compose", "compose x", "compose /x engine=lxc", "compose /x file=../y", "unit x\nlocal_path x"] {
            assert_eq!(shown(line), None, "{line}");
        }
    }
}
