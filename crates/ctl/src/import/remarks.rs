//! The comments that tell the administrator what the import left out or changed.

use std::collections::BTreeSet;

/// Begins the comment for something that has no equivalent.
pub(super) const LOSS: &str = "# NOT CONVERTED";
/// Begins the comment for something that must be filled in.
pub(super) const TO_DO: &str = "# TO DO";

/// The comments of the file or of one resource, each once.
#[derive(Clone, Debug, Default)]
pub(super) struct Remarks {
    comments: Vec<String>,
    unneeded: BTreeSet<String>,
}

impl Remarks {
    pub(super) fn loss(&mut self, location: &str, text: &str) {
        self.add(&format!("{LOSS} ({location}): {text}."));
    }

    pub(super) fn add_task(&mut self, text: &str) {
        self.add(&format!("{TO_DO}: {text}"));
    }

    pub(super) fn note(&mut self, text: &str) {
        self.add(&format!("# {text}"));
    }

    /// Records a keyword that concerns only VRRP or the keepalived process.
    pub(super) fn unneeded(&mut self, keyword: &str) {
        self.unneeded.insert(keyword.to_owned());
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.comments.extend(other.comments.iter().cloned());
        self.unneeded.extend(other.unneeded.iter().cloned());
    }

    /// A line break in a file name must not end the comment.
    fn add(&mut self, comment: &str) {
        self.comments.push(comment.replace(char::is_control, " "));
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let keywords: Vec<&str> = self.unneeded.iter().map(String::as_str).collect();
        let unneeded = (!keywords.is_empty()).then(|| format!("# Not needed with hastmon: {}.", keywords.join(", ")));
        let mut seen = BTreeSet::new();
        self.comments.iter().filter(|comment| seen.insert(*comment)).cloned().chain(unneeded).collect()
    }
}
