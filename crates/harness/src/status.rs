//! Parses the output of `hastmonctl status`, as an administrator's script would.

use std::collections::BTreeMap;

/// One block of `hastmonctl status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusBlock {
    pub name: String,
    pub role: String,
    pub worker: Option<i32>,
    pub state: Option<String>,
    pub attempts: Option<u32>,
    pub complaints: u32,
    /// Each remote's address and the state shown in parentheses.
    pub remotes: Vec<(String, Option<String>)>,
    /// The lines about the lease, by key: `epoch`, `lease`, `votes`, `protection`, `standby`, `waits` and others.
    pub lease: BTreeMap<String, String>,
}

impl StatusBlock {
    /// The value of a lease line; empty if there is no such line.
    pub fn field(&self, name: &str) -> &str {
        self.lease.get(name).map_or("", String::as_str)
    }

    /// Whether the node is connected to all of its remotes.
    pub fn is_connected(&self) -> bool {
        self.remotes.iter().all(|(_, state)| state.as_deref() == Some("connected"))
    }

    /// The blocks of the output of `status`.
    pub(crate) fn parse(text: &str) -> Vec<StatusBlock> {
        let mut blocks: Vec<StatusBlock> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(name) = line.strip_suffix(':').filter(|name| !name.starts_with(' ')) {
                blocks.push(StatusBlock { name: name.to_owned(), ..StatusBlock::default() });
            } else if let Some(block) = blocks.last_mut() {
                block.parse_line(line);
            }
        }
        blocks
    }

    fn parse_line(&mut self, line: &str) {
        if let Some(remote) = line.strip_prefix("    ") {
            let (address, state) = remote.split_once(' ').unwrap_or((remote, ""));
            let state = state.strip_prefix('(').and_then(|state| state.strip_suffix(')'));
            self.remotes.push((address.to_owned(), state.map(str::to_owned)));
            return;
        }
        let (key, value) = line.trim_start().split_once(": ").unwrap_or((line, ""));
        let first_number = value.split(' ').next().and_then(|word| word.parse().ok());
        match key {
            "role" => value.clone_into(&mut self.role),
            "workerpid" => self.worker = value.parse().ok(),
            "state" => self.state = Some(value.to_owned()),
            "attempts" => self.attempts = first_number,
            "complaints" => self.complaints = first_number.unwrap_or(0),
            "paused" | "epoch" | "lease" | "votes" | "protection" | "standby" | "waits" | "silent" | "script"
            | "lateness" | "hardware" => {
                self.lease.insert(key.to_owned(), value.to_owned());
            }
            // This key occurs once for each node.
            "lacks" => {
                let joined = self.lease.entry(key.to_owned()).or_default();
                *joined += &(if joined.is_empty() { "" } else { "; " }.to_owned() + value);
            }
            _ => {}
        }
    }
}
