//! Reads the examples of a guide, in the notation of tests/booted/pages.sh.

const EDIT_SCRIPT: &str = include_str!("../../../tests/lib/edit");

/// A shell command for one host, and the output shown for it.
pub struct Step {
    pub node: String,
    pub command: String,
    /// The number of the command's line. The output follows it.
    pub line: usize,
    pub shown: Vec<String>,
}

/// The steps of all `console` and `diff` blocks. A command whose question is answered gets `--yes` instead, and the
/// question is removed from its output.
pub fn steps(text: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = text.lines().zip(1..);
    while let Some((fence, number)) = lines.next() {
        let block = lines.by_ref().take_while(|(line, _)| *line != "```");
        match fence {
            "```console" => steps.extend(commands(block)),
            "```diff" => steps.extend(edits(&block.map(|(line, _)| line).collect::<Vec<_>>(), number + 1)),
            _ => {}
        }
    }
    steps
}

fn commands<'a>(block: impl Iterator<Item = (&'a str, usize)>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for (text, line) in block {
        if let Some((node @ ("a" | "b" | "w"), command)) = text.split_once("# ") {
            steps.push(Step { node: node.to_owned(), command: command.to_owned(), line, shown: Vec::new() });
            continue;
        }
        let step = steps.last_mut().expect("a command before its output");
        if text == "> yes" {
            let question = step.shown.pop().unwrap_or_default();
            assert!(question.starts_with("Type yes to "), "line {line} answers no question");
            step.command.push_str(" --yes");
        } else {
            step.shown.push(text.to_owned());
        }
    }
    steps
}

/// One step for each host that the block's first line names, as in `# /etc/hosts, on a and b`.
fn edits(block: &[&str], line: usize) -> Vec<Step> {
    let place = block[0].strip_prefix("# ").and_then(|place| place.split_once(", on "));
    let (file, nodes) = place.expect("a diff block begins with its file and its hosts");
    let command = format!("(set -- {file}\n{EDIT_SCRIPT}) <<'END_OF_EDIT'\n{}\nEND_OF_EDIT\n", block[1..].join("\n"));
    let step = |node: &str| Step { node: node.to_owned(), command: command.clone(), line, shown: Vec::new() };
    nodes.split(" and ").map(step).collect()
}
