//! The state file in which a worker records what may be running on its node, in case it is killed together with its
//! daemon or cannot stop the resource. Without it, the next daemon would miss the resource if its configuration has a
//! different script or other parts, no such resource, or the role `init`.

use alloc::format;
use alloc::string::{String, ToString as _};

use crate::config::{Part, Program};
use crate::lease::record::{checksum, content};
use crate::started::Started;

const TITLE: &str = "hastmon runs 1\nresource ";

/// A resource that may still be running on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// The name of the resource.
    pub resource: String,
    /// The script or parts that started the resource and can stop it.
    pub runs: Started,
}

impl Leftover {
    /// The content of the state file. Later versions read it, so the format must not change. `None` if a value contains
    /// a line break.
    pub fn text(resource: &str, runs: &Started) -> Option<String> {
        let text = format!("{TITLE}{resource}\n{}\n", runs.lines()?);
        let checksum = checksum(&text);
        Some(text + &checksum)
    }

    /// Parses exactly what [`text`](Self::text) writes. `None` if the text is damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let (resource, lines) = content(text)?.strip_prefix(TITLE)?.split_once('\n')?;
        Some(Self { resource: resource.to_string(), runs: Started::from_lines(lines)? })
    }

    /// Removes the scripts in `gone`, which no longer exist: they cannot stop anything, and the node would wait for
    /// them forever. `None` if nothing remains.
    pub fn without(self, gone: &[String]) -> Option<Self> {
        let exec = match self.runs.exec {
            Program::Script(path) if gone.contains(&path) => return None,
            Program::Script(_) => self.runs.exec,
            Program::Parts(mut parts) => {
                parts.retain(|part| !matches!(part, Part::Exec(path) if gone.contains(path)));
                (!parts.is_empty()).then_some(Program::Parts(parts))?
            }
        };
        Some(Self { runs: Started { exec, ..self.runs }, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(lines: &str) -> Leftover {
        Leftover { resource: "my web".into(), runs: Started::from_lines(lines).unwrap() }
    }

    #[test]
    fn a_note_is_read_as_it_was_written_and_only_as_a_whole() {
        let left = left("address 192.0.2.9/24\nexec \"/srv/my web\"\nlimits_ms 1 2 3 4 5");
        let text = Leftover::text(&left.resource, &left.runs).unwrap();
        assert!(
            text.starts_with("hastmon runs 1\nresource my web\naddress 192.0.2.9/24\nexec \"/srv/my web\"\n"),
            "{text}"
        );
        assert_eq!(Leftover::from_text(&text), Some(left));
        assert!((0..text.len()).all(|end| Leftover::from_text(&text[..end]).is_none()));
    }

    #[test]
    fn what_is_left_beside_a_script_that_is_gone_is_still_stopped() {
        let gone = ["/old".to_string()];
        assert_eq!(left("address 192.0.2.9/24\nexec /old").without(&gone), Some(left("address 192.0.2.9/24")));
        assert_eq!(left("exec /old").without(&gone), None);
        assert_eq!(left("exec /new").without(&gone), Some(left("exec /new")));
    }
}
