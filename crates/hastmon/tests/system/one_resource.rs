//! A lab on separate hosts whose one resource has the lines that a test gives it, instead of the lab's script.

use hastmon_harness::lab::Lab;
use hastmon_harness::plan::Plan;

pub(crate) const DATA_NODES: [&str; 2] = ["a", "b"];

/// Creates the hosts a, b and w, and starts nothing. Returns `None` if such tests are skipped.
pub(crate) fn create() -> Option<Lab> {
    Plan::new(&["a", "b", "w"]).hosts()
}

/// Writes a configuration whose resource `res` has these lines.
pub(crate) fn configure(lab: &Lab, lines: &str) {
    let mut text = "secret \"of the laboratory alone\"\n".to_owned();
    for node in lab.nodes() {
        let keyword = if DATA_NODES.contains(&node) { "node" } else { "witness" };
        text += &format!("{keyword} {node} {}\n", lab.ip(node));
        text += &format!("on {node} {{ control {} }}\n", lab.control_socket(node).display());
    }
    lab.write_config(&format!("{text}resource res {{\n{lines}\n}}\n"));
}

/// The other data node.
pub(crate) fn other(node: &str) -> &'static str {
    if node == "a" { "b" } else { "a" }
}
