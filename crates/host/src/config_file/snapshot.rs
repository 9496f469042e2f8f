//! The files of a configuration as one text, to send, keep and compare them.
//!
//! The main file comes first. Each included file follows after a line `==> PATH <==`, which no valid configuration can
//! contain. Paths below the directory of the main file are relative, because that directory may differ between nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hastmon_core::config::{Config, ConfigFiles, masked_text};
use sha2::{Digest as _, Sha256};
use similar::{ChangeTag, TextDiff};
use zeroize::Zeroizing;

const BEFORE_PATH: &str = "\n==> ";
const AFTER_PATH: &str = " <==\n";
/// The number of unchanged lines around a change, as in `diff -u`.
const CONTEXT_LINES: usize = 3;
/// After this time, the search for the shortest diff of a file settles for a longer one.
const DIFF_TIME: Duration = Duration::from_secs(1);

/// The text of all files. Clones share one copy, which is wiped when the last is dropped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Snapshot(Arc<Zeroizing<String>>);

impl std::fmt::Debug for Snapshot {
    /// Omits the text, which may hold secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Snapshot")
    }
}

impl Snapshot {
    /// Joins the main file and its includes into one text.
    pub fn of(files: &ConfigFiles) -> Self {
        let mut sources = files.sources();
        let (main, text) = sources.next().unwrap_or_default();
        Self::from_text(text).with(Path::new(main), sources)
    }

    /// Takes a text that [`text`](Self::text) has returned.
    pub fn from_text(text: &str) -> Self {
        Self(Arc::new(Zeroizing::new(text.to_owned())))
    }

    /// A copy with more included files, each with its full path. `main` is the path of the main file.
    pub(super) fn with<'a>(&self, main: &Path, more: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let relative = |path: &'a str| Path::new(path).strip_prefix(main.parent()?).ok()?.to_str();
        let mut files = self.files();
        for (path, text) in more {
            files.insert(relative(path).unwrap_or(path), text);
        }
        let first = files.remove("");
        let rest = files.into_iter().flat_map(|(path, text)| [BEFORE_PATH, path, AFTER_PATH, text]);
        // `concat` allocates once, and so leaves no copies of secrets.
        Self(Arc::new(Zeroizing::new(first.into_iter().chain(rest).collect::<Vec<_>>().concat())))
    }

    /// The form that is sent and stored. It contains the secrets.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The text of each file by its path. The path of the main file is empty.
    pub(super) fn files(&self) -> BTreeMap<&str, &str> {
        let mut pieces = self.0.split(BEFORE_PATH);
        let main = pieces.next().map(|text| ("", text));
        pieces.filter_map(|piece| piece.split_once(AFTER_PATH)).chain(main).collect()
    }

    /// A hash that reveals nothing about the secrets.
    pub fn digest(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(masked_text(self.text())));
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    /// A hash of these files and of the `secret_file` that they name. `config` was loaded from them.
    pub fn identity(&self, config: &Config) -> u64 {
        let secrets: BTreeSet<&[u8]> =
            config.resources.iter().flat_map(|of| &of.key).map(|key| key.secret.as_bytes()).collect();
        // A node may lack some of the resources, and with them their keys.
        let external =
            secrets.into_iter().filter(|secret| !str::from_utf8(secret).is_ok_and(|secret| self.0.contains(secret)));
        let hash = external.fold(Sha256::new_with_prefix(self.text()), Sha256::chain_update).finalize();
        hash.first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// The changes from these files to `new`, with secrets masked.
    pub fn diff(&self, new: &Self) -> String {
        let (old, new) = (self.files(), new.files());
        let paths: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
        let changed = paths.into_iter().filter(|path| old.get(path) != new.get(path));
        let file = |path: &str| {
            let (old, new) = (old.get(path).copied(), new.get(path).copied());
            let note = old.map_or(" (new)", |_| if new.is_none() { " (removed)" } else { "" });
            let title = if path.is_empty() { String::new() } else { format!("=== {path}{note}\n") };
            title + &diff_of_file(old.unwrap_or_default(), new.unwrap_or_default())
        };
        changed.map(file).collect()
    }
}

/// Compares the real lines and prints the masked ones, so that a changed secret appears as a change.
fn diff_of_file(old: &str, new: &str) -> String {
    let masked = [old, new].map(masked_text);
    let [old_shown, new_shown] = masked.each_ref().map(|text| text.lines().collect::<Vec<_>>());
    let [old, new] = [old, new].map(|text| text.lines().collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(DIFF_TIME).diff_slices(&old, &new);
    let mut text = String::new();
    for hunk in diff.unified_diff().context_radius(CONTEXT_LINES).iter_hunks() {
        text.extend([&hunk.header().to_string(), "\n"]);
        for change in hunk.iter_changes() {
            let (sign, lines, at) = match change.tag() {
                ChangeTag::Delete => ("-", &old_shown, change.old_index()),
                ChangeTag::Insert => ("+", &new_shown, change.new_index()),
                ChangeTag::Equal => (" ", &new_shown, change.new_index()),
            };
            text.extend([sign, at.and_then(|at| lines.get(at)).copied().unwrap_or_default(), "\n"]);
        }
    }
    text
}
