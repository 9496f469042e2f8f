//! Decides which names of a tree stay on their host.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use glob::{MatchOptions, Pattern};
use hastmon_config::directory::DirectoryOptions;

/// hastmon's own directory at the top of a file system.
pub const PRIVATE_NAME: &str = ".hastmon";
/// The types of file systems that are in memory, or that all hosts can mount.
pub const NOT_ON_DISK: [&str; 13] = [
    "autofs",
    "tmpfs",
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "gfs2",
    "ocfs2",
    "fuse.glusterfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.sshfs",
];

#[derive(Clone)]
struct Rule {
    pattern: Pattern,
    needs_directory: bool,
    /// The text before the first wildcard. Searching for it is much quicker than matching the pattern.
    start: String,
}

/// The `exclude` patterns of one tree.
#[derive(Clone)]
pub struct Excludes {
    rules: Vec<Rule>,
    /// If this is set, everything is excluded but the files of these names at the top of the tree.
    pub only: Option<Vec<Vec<u8>>>,
}

impl Excludes {
    /// A text that is no valid pattern stands for itself.
    pub fn new(patterns: &[String]) -> Self {
        let rule = |text: &String| {
            let (depth, body) = (if text.starts_with('/') { "" } else { "**/" }, text.trim_matches('/'));
            let compile = |body: &str| Pattern::new(&format!("{depth}{body}")).ok();
            let pattern = compile(body).or_else(|| compile(&Pattern::escape(body)))?;
            let start = body.split(['*', '?', '[']).next().unwrap_or_default().trim_end_matches('/').to_owned();
            Some(Rule { pattern, needs_directory: text.ends_with('/'), start })
        };
        Self { rules: patterns.iter().filter_map(rule).collect(), only: None }
    }

    /// Whether a path within the tree, or a directory above it, is excluded.
    pub fn covers(&self, path: &[u8], is_directory: bool) -> bool {
        let top = path.split(|byte| *byte == b'/').next().unwrap_or_default();
        if top == PRIVATE_NAME.as_bytes() || top == b"lost+found" {
            return true;
        }
        if let Some(names) = &self.only {
            return !path.is_empty() && (is_directory || names.iter().all(|name| name != path));
        }
        let how = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let text = String::from_utf8_lossy(path);
        self.rules.iter().filter(|rule| !text.is_empty() && text.contains(&rule.start)).any(|rule| {
            let mut above = text.match_indices('/').filter_map(|(at, _)| text.get(..at));
            ((is_directory || !rule.needs_directory) && rule.pattern.matches_with(&text, how))
                || above.any(|directory| rule.pattern.matches_with(directory, how))
        })
    }
}

/// Whether `part` is a `directory` line that copies this path.
#[must_use]
pub fn copies(part: &hastmon_config::Part, path: &Path) -> bool {
    let hastmon_config::Part::Replicated { path: top, options, .. } = part else { return false };
    let top = super::volume::resolve(top);
    let real = top.canonicalize().unwrap_or_else(|_| top.clone());
    let Ok(name) = path.strip_prefix(&top).or_else(|_| path.strip_prefix(&real)) else { return false };
    let excludes = Excludes::new(&DirectoryOptions::of(options).excludes);
    part.has_files() && !excludes.covers(name.as_os_str().as_bytes(), path.is_dir())
}

/// Whether a pattern matches any name.
pub fn covers_everything(pattern: &str) -> bool {
    let excludes = Excludes::new(&[pattern.to_owned()]);
    ["a", ".b", "Z9.x-y", "c/d"].iter().all(|name| excludes.covers(name.as_bytes(), false))
}

/// Whether a text has something like `$HOME` or `${HOME}`.
pub fn has_variable(text: &str) -> bool {
    text.split('$')
        .skip(1)
        .any(|rest| rest.starts_with(|first: char| first.is_ascii_alphabetic() || "_{(".contains(first)))
}

/// The advice for a pattern that seems to be written in the syntax of another program.
pub fn mistake(pattern: &str) -> Option<&'static str> {
    let body = pattern.trim_matches('/');
    let has_any = |texts: &[&str]| texts.iter().any(|text| body.contains(text));
    Some(if has_variable(body) || body.starts_with("~/") {
        "variables and `~` are not expanded"
    } else if body.starts_with('^') || body.ends_with('$') || has_any(&["|", "\\.", ".+", "[^", "]+"]) {
        "a pattern is no regular expression, and has only the wildcards *, ?, [abc] and [!abc]"
    } else if has_any(&[",", ";", "{", " *", " /", ":/", ":*"]) {
        "`exclude` takes one pattern, so repeat it, as in exclude=*.tmp exclude=*.lock"
    } else if body.split('/').any(|name| matches!(name, "" | "." | "..")) {
        "write it without `.`, `..` or `//`, as in exclude=/cache for the top of the directory"
    } else if has_any(&["'", "\""]) {
        "its quotes count as part of the name, so remove them"
    } else if body.contains('\\') {
        "a backslash counts as part of the name, so separate names with / and write [*] for an asterisk"
    } else if ["!", "+ ", "- "].iter().any(|rule| body.starts_with(rule)) {
        "a pattern takes no prefix, and excluded files cannot be included again"
    } else if Pattern::new(body).is_err() {
        "`**` must be a whole name between slashes, and each [ needs its ]"
    } else {
        return None;
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_those_of_rsync() {
        let excludes = Excludes::new(&["*.tmp", "/cache", "logs/", "a/b", "[odd"].map(String::from));
        for path in ["x.tmp", "d/.x.tmp", "cache", "cache/f", "d/logs/f", "d/a/b", "[odd", ".hastmon/f"] {
            assert!(excludes.covers(path.as_bytes(), false), "{path}");
        }
        for path in ["", "x.tmpl", "d/cache", "caches", "logs", "xa/b"] {
            assert!(!excludes.covers(path.as_bytes(), false), "{path}");
        }
    }
}
