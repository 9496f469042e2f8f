//! A `fence_agent` line: the standard fence agent that turns one node off.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::format::quote;
use super::problem::Problem;
use super::secret::MASK;
use super::{mask, words};

/// The value of [`Resource::fence`](super::Resource::fence) when agents take the place of a script.
pub(super) const IN_PLACE_OF_SCRIPT: &str = "fence_agent";

/// A fence agent with the options for one node.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceAgent {
    /// The node that the agent turns off.
    pub node: String,
    /// The name of the agent without `fence_`, or an absolute path.
    pub agent: String,
    /// Names and values, in the order of the file.
    pub options: Vec<(String, String)>,
}

impl FenceAgent {
    /// Parses the words after the keyword. An error includes the index of the offending word.
    pub(super) fn parse<'t>(words: &'t [Cow<'t, str>]) -> Result<Self, (usize, Problem<'t>)> {
        let [node, agent, options @ ..] = words else {
            return Err((words.len(), Problem::IncompletePart { form: "fence_agent NODE AGENT [NAME=VALUE ...]" }));
        };
        let name = agent.strip_prefix("fence_").unwrap_or(agent);
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
        if !is_name && !agent.starts_with('/') {
            return Err((1, Problem::NotAFenceAgent));
        }
        let options = words::pairs(options, 2, Problem::NotAnOption)?;
        for (at, (name, value)) in (2..).zip(&options) {
            let problem = match name.as_str() {
                "action" if matches!(value.as_str(), "off" | "reboot") => continue,
                // With any of these, an agent reports success although the node is still on.
                "action" | "option" | "help" | "version" => Problem::FenceAction,
                "method" if value.eq_ignore_ascii_case("cycle") => Problem::UnverifiedFence,
                "missing_as_off" | "missing-as-off" => Problem::UnverifiedFence,
                "password_file" if !value.starts_with('/') => Problem::RelativePasswordFile,
                _ if name.starts_with("pcmk_") => Problem::PacemakerOption,
                _ => continue,
            };
            return Err((at, problem));
        }
        Ok(Self { node: node.to_string(), agent: name.to_string(), options })
    }

    /// The value of an option.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// The values of the options that hold a secret.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        self.options.iter().filter(|(name, _)| holds_secret(name)).map(|(_, value)| value.as_str())
    }

    /// The configuration line. With `masked`, secrets are hidden.
    pub(super) fn line(&self, masked: bool) -> String {
        let head = format!("fence_agent {} {}", quote(&self.node), quote(&self.agent));
        self.options.iter().fold(head, |line, (name, value)| {
            let value = match masked {
                true if holds_secret(name) => MASK.to_string(),
                true => mask::shown(value),
                false => value.clone(),
            };
            format!("{line} {name}={}", quote(&value))
        })
    }
}

fn holds_secret(option: &str) -> bool {
    (mask::is_like_secret(option) || option == "community") && !option.ends_with("_file")
}

impl fmt::Debug for FenceAgent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line(true))
    }
}
