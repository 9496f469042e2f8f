//! Tests of what hastmon takes over from an existing setup: keepalived files, fence agents, secrets in files, users,
//! many addresses and cloud agents.

mod fence_agents;
mod keepalived;
mod pair;
mod parts;
mod secrets;
#[cfg(target_os = "linux")]
mod system_containers;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use hastmon_harness::lab::Lab;

/// Writes a file in the lab's directory and returns its path.
fn put(lab: &Lab, name: &str, mode: u32, text: &str) -> String {
    let path = lab.dir().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    path.display().to_string()
}

fn content(lab: &Lab, name: &str) -> String {
    fs::read_to_string(lab.dir().join(name)).unwrap_or_default()
}

/// Writes a configuration for the lab's nodes with these top-level lines and one resource.
fn configure(lab: &Lab, top: &str, resource: &str, lines: &str) {
    let secret = if top.starts_with("secret") { "" } else { "secret \"of the laboratory alone\"\n" };
    let mut text = format!("{secret}lease 5\n{top}\n");
    for node in lab.nodes() {
        let (keyword, control) = (if node == "w" { "witness" } else { "node" }, lab.control_socket(node));
        text += &format!("{keyword} {node} {}\n", lab.ip(node));
        text += &format!("on {node} {{ control {} listen {} }}\n", control.display(), lab.listen_address(node));
    }
    lab.write_config(&format!("{text}resource {resource} {{\n{lines}\n}}\n"));
}

/// The lines that give each node the lab's script.
fn scripts(lab: &Lab) -> String {
    lab.nodes().map(|node| format!("on {node} {{ exec {} }}\n", lab.script(node).display())).collect()
}
