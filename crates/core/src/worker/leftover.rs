//! The state file in which a worker records what may be running on its node, in case it is killed together with its
//! daemon or cannot stop the resource. Without it, the next daemon would miss the resource if its configuration has a
//! different script or other parts, no such resource, or the role `init`.

use alloc::format;
use alloc::string::{String, ToString as _};

use crate::config::{Part, Program};
use crate::hooks::started_by::StartedBy;
use crate::lease::record::{checksum, verified_content};

const TITLE: &str = "hastmon runs 1\nresource ";

/// A resource that may still be running on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leftover {
    /// The name of the resource.
    pub resource: String,
    /// The script or parts that started the resource and can stop it.
    pub started_by: StartedBy,
}

impl Leftover {
    /// The content of the state file. Later versions read it, so the format must not change. `None` if a value contains
    /// a line break.
    pub fn text(resource: &str, started_by: &StartedBy) -> Option<String> {
        let text = format!("{TITLE}{resource}\n{}\n", started_by.lines()?);
        let checksum = checksum(&text);
        Some(text + &checksum)
    }

    /// Parses exactly what [`text`](Self::text) writes. `None` if the text is damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        let (resource, lines) = verified_content(text)?.strip_prefix(TITLE)?.split_once('\n')?;
        Some(Self { resource: resource.to_string(), started_by: StartedBy::from_lines(lines)? })
    }

    /// Removes the scripts in `gone`, which no longer exist: they cannot stop anything, and the node would wait for
    /// them forever. `None` if nothing remains.
    pub fn without(self, gone: &[String]) -> Option<Self> {
        let exec = match self.started_by.exec {
            Program::Script(path) if gone.contains(&path) => return None,
            Program::Script(_) => self.started_by.exec,
            Program::Parts(mut parts) => {
                parts.retain(
                    |part| !matches!(part, Part::Exec(path) | Part::ReplicatedExec(path) if gone.contains(path)),
                );
                (!parts.is_empty()).then_some(Program::Parts(parts))?
            }
        };
        Some(Self { started_by: StartedBy { exec, ..self.started_by }, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn left(lines: &str) -> Leftover {
        Leftover { resource: "my web".into(), started_by: StartedBy::from_lines(lines).unwrap() }
    }

    #[test]
    fn state_file_round_trips_and_is_rejected_if_truncated() {
        let left = left("address 192.0.2.9/24\nexec \"/srv/my web\"\nlimits_ms 1 2 3 4 5");
        let text = Leftover::text(&left.resource, &left.started_by).unwrap();
        assert!(
            text.starts_with("hastmon runs 1\nresource my web\naddress 192.0.2.9/24\nexec \"/srv/my web\"\n"),
            "{text}"
        );
        assert_eq!(Leftover::from_text(&text), Some(left));
        assert!((0..text.len()).all(|end| Leftover::from_text(&text[..end]).is_none()));
    }

    #[test]
    fn other_parts_are_still_stopped_if_a_script_is_gone() {
        let gone = ["/old".to_string()];
        assert_eq!(left("address 192.0.2.9/24\nexec /old").without(&gone), Some(left("address 192.0.2.9/24")));
        assert_eq!(left("exec /old").without(&gone), None);
        assert_eq!(left("exec /new").without(&gone), Some(left("exec /new")));
    }
}
