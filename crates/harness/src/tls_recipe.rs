//! Reads the recipes of docs/encryption.md.

const PAGE: &str = include_str!("../../../docs/encryption.md");

/// The commands of a section, each with its host.
pub fn steps(heading: &str) -> Vec<(String, String)> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    crate::guide::steps(section).into_iter().map(|step| (step.node, step.command)).collect()
}
