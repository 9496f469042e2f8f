//! Parses an agent's metadata: its parameters and the advised timeout of each action.

use std::time::Duration;

use roxmltree::{Document, Node, ParsingOptions};

/// The maximum number of XML nodes: over ten times that of the largest Debian agent.
const MAX_XML_NODES: u32 = 20_000;

/// The metadata of an agent, as far as it is used here.
#[derive(Clone, Debug, Default)]
pub(super) struct Metadata {
    pub(super) parameters: Vec<Parameter>,
    actions: Vec<Action>,
}

/// A parameter that an agent accepts.
#[derive(Clone, Debug)]
pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) required: bool,
}

#[derive(Clone, Debug)]
struct Action {
    name: String,
    /// The check level of a monitor. Only 0 is used here.
    depth: u32,
    limit: Option<Duration>,
}

impl Metadata {
    /// Parses the output of `meta-data`.
    ///
    /// # Errors
    /// If it is not valid agent metadata.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        // All Debian agents declare a document type. It is never fetched.
        let options = ParsingOptions { allow_dtd: true, nodes_limit: MAX_XML_NODES, ..ParsingOptions::default() };
        let tree = Document::parse_with_options(text.trim_start(), options).map_err(|error| error.to_string())?;
        if !tree.root_element().has_tag_name("resource-agent") {
            return Err("the resource-agent element is missing".to_owned());
        }
        let all = |tag: &'static str| tree.descendants().filter(move |node| node.has_tag_name(tag));
        Ok(Self {
            parameters: all("parameter").filter_map(|node| parameter(&node)).collect(),
            actions: all("action").filter_map(|node| action(&node)).collect(),
        })
    }

    /// The advised timeout of an action; the longest one if it differs by role.
    pub(super) fn limit(&self, action: &str) -> Option<Duration> {
        self.actions
            .iter()
            .filter(|known| known.name == action && known.depth == 0)
            .filter_map(|known| known.limit)
            .max()
    }
}

fn parameter(node: &Node) -> Option<Parameter> {
    let required = node.attribute("required").is_some_and(|value| ["1", "true", "yes"].contains(&value));
    Some(Parameter { name: node.attribute("name")?.to_owned(), required })
}

fn action(node: &Node) -> Option<Action> {
    let depth = node.attribute("depth").and_then(|depth| depth.parse().ok()).unwrap_or(0);
    let limit = node.attribute("timeout").and_then(duration);
    Some(Action { name: node.attribute("name")?.to_owned(), depth, limit })
}

/// `20`, `20s`, `500ms` or `2min`, as Pacemaker reads it.
fn duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len()));
    let number: u64 = number.parse().ok()?;
    let seconds = match unit.trim() {
        "ms" | "msec" => return Some(Duration::from_millis(number)),
        "" | "s" | "sec" => 1,
        "m" | "min" => 60,
        "h" | "hr" => 3600,
        _ => return None,
    };
    number.checked_mul(seconds).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_parsed_in_all_units_for_depth_zero() {
        for (text, expected) in
            [("20", Some(20_000)), ("20s", Some(20_000)), ("500ms", Some(500)), ("2min", Some(120_000))]
        {
            assert_eq!(duration(text), expected.map(Duration::from_millis), "{text}");
        }
        for text in ["", "s", "-1", "1 week", "99999999999999999999", "18446744073709551615h"] {
            assert_eq!(duration(text), None, "{text}");
        }
        let actions =
            "<action name='monitor' timeout='30s' depth='0'/><action name='monitor' timeout='60' depth='20'/>";
        let metadata =
            Metadata::read(&format!("<resource-agent><actions>{actions}</actions></resource-agent>")).unwrap();
        assert_eq!(metadata.limit("monitor"), Some(Duration::from_secs(30)));
        assert_eq!(metadata.limit("start"), None);
    }

    #[test]
    fn invalid_metadata_and_entity_bombs_are_rejected() {
        for text in ["", "usage: agent start|stop", "<html/>"] {
            assert!(Metadata::read(text).is_err(), "{text}");
        }
        let entities: String =
            (1..12).map(|n| format!("<!ENTITY e{n} \"{}\">", format!("&e{};", n - 1).repeat(10))).collect();
        let text = format!("<!DOCTYPE x [<!ENTITY e0 'ha'>{entities}]><resource-agent>&e11;</resource-agent>");
        assert!(Metadata::read(&text).is_err());
    }
}
