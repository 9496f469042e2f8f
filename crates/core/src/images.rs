//! The record of the container images that have last begun to start. Every node stores it and passes it on, so that it
//! outlives the primary and all daemons.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::config::part_output::{MAX_IMAGES, MISSING_IMAGE};
use crate::lease::record::{checksum, verified_content};
use crate::reason::sanitize::sanitize;

const HEADER: &str = "hastmon images 1\n";
/// The limit of a stored record. It suffices for `MAX_IMAGES` lines of the longest kind.
pub const MAX_TEXT_LEN: usize = 512 * 1024;

/// One start. Of two records, the greater one is the later.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastStart {
    /// Grows with each change. It is 0 if no start is known.
    generation: u64,
    pub(crate) node: String,
    /// Each as `SERVICE=VERSION`.
    pub(crate) images: Vec<String>,
}

impl LastStart {
    pub(crate) const fn is_known(&self) -> bool {
        self.generation > 0
    }

    /// Grows with each change.
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// The node that has started them; empty if no start is known.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Each service with its version.
    pub fn versions(&self) -> impl Iterator<Item = (&str, &str)> {
        self.images.iter().filter_map(|image| image.rsplit_once('='))
    }

    /// Records that `node` runs these images. A node whose engine hangs reports none, which changes nothing.
    pub(crate) fn advance(&mut self, node: &str, images: &[String]) {
        let images: Vec<String> = images.iter().filter(|image| !has_version(image, MISSING_IMAGE)).cloned().collect();
        if !images.is_empty() && (self.node != node || self.images != images) {
            *self = Self { generation: self.generation.saturating_add(1), node: node.into(), images };
        }
    }

    /// The form on the wire.
    pub(crate) fn to_lines(&self) -> String {
        format!("{}\n{}\n{}\n", self.generation, self.node, self.images.join("\n"))
    }

    pub(crate) fn from_lines(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        Some(Self { generation: lines.next()?.parse().ok()?, node: sanitize(lines.next()?), images: clean(lines) })
    }

    /// The form on disk. Later releases read it, so it must not change.
    pub fn to_text(&self) -> String {
        let text = format!("{HEADER}{}", self.to_lines());
        format!("{text}{}", checksum(&text))
    }

    /// Returns `None` if the text is truncated or damaged.
    pub fn from_text(text: &str) -> Option<Self> {
        Self::from_lines(verified_content(text)?.strip_prefix(HEADER)?)
    }
}

/// The state of a resource, for the helper that keeps its images.
#[derive(Debug)]
pub struct ImageFacts<'a> {
    /// The cluster's record.
    pub last: &'a LastStart,
    /// The other data nodes that answer.
    pub peers: Vec<String>,
    /// The resource runs on this node, and its start is over.
    pub is_up: bool,
    /// hastmon does not manage the resource for now.
    pub is_left_alone: bool,
}

/// Whether an entry `SERVICE=VERSION` has this version.
pub(crate) fn has_version(image: &str, version: &str) -> bool {
    image.rsplit_once('=').is_some_and(|(_, own)| own == version)
}

/// Limits a list of images, and makes it safe to show.
pub(crate) fn clean<'a>(images: impl Iterator<Item = &'a str>) -> Vec<String> {
    images.take(MAX_IMAGES).map(sanitize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_stable_and_truncation_is_rejected() {
        let mut start = LastStart::default();
        start.advance("a", &["shop/web=1".into(), "shop/db=2".into()]);
        let text = start.to_text();
        assert!(text.starts_with("hastmon images 1\n1\na\nshop/web=1\nshop/db=2\n"));
        assert_eq!(LastStart::from_text(&text), Some(start));
        assert!((0..text.len()).all(|end| LastStart::from_text(&text[..end]).is_none()));
    }
}
