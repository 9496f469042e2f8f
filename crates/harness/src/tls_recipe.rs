//! Reads the recipes of docs/encryption.md.

const PAGE: &str = include_str!("../../../docs/encryption.md");

/// The commands of a section, each with its host.
pub fn steps(heading: &str) -> Vec<(&'static str, &'static str)> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("console\n"));
    blocks.flat_map(str::lines).map(|line| line.split_once("# ").unwrap()).collect()
}
