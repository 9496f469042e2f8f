//! Finds the paths that a service's files refer to: the targets of symbolic links, and absolute paths in the text of its
//! configuration.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::{Component, Path, PathBuf};

use super::places::head_of;
use super::usual::is_configuration;

/// The search reads this many names in each tree, upper directories first. A service's configuration has far fewer.
const MAX_NAMES: usize = 2000;
/// Bounds the work for a configuration that lists files, such as a map of redirects.
const MAX_REFERENCES: usize = 500;
/// The endings of names under which Debian ships inactive settings. They take effect only through a link or an
/// `include`, so they are not searched.
const UNUSED: [&str; 2] = ["-available", "snakeoil.conf"];

/// The place from which a path is referred to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reference {
    pub(super) by: PathBuf,
    /// A variable follows the path, as in `/var/mail/%u`. The service then creates a file there for each user.
    pub(super) is_per_user: bool,
}

/// Returns the paths that the files and trees `tops` refer to, as far as `is_wanted` accepts them. Links count in every
/// tree, and paths in text only in configuration. Also returns the paths of that configuration.
pub(super) fn find(
    tops: &[PathBuf],
    is_wanted: impl Fn(&Path) -> bool,
) -> (BTreeMap<PathBuf, Reference>, Vec<PathBuf>) {
    let (mut found, mut read) = (BTreeMap::<PathBuf, Reference>::new(), Vec::new());
    let mut add = |path: PathBuf, by: &Path, is_per_user: bool| {
        // The path is tested before it is resolved, because resolving it could hang on a network file system.
        if found.len() < MAX_REFERENCES
            && let Some(path) = is_wanted(&path).then(|| resolved(&path)).filter(|path| is_wanted(path))
            && found.get(&path).is_none_or(|known| is_per_user && !known.is_per_user)
        {
            found.insert(path, Reference { by: by.to_owned(), is_per_user });
        }
    };
    for top in tops {
        let (mut pending, mut left) = (VecDeque::from([top.clone()]), MAX_NAMES);
        while let Some(path) = pending.pop_front() {
            let target = fs::read_link(&path).ok().filter(|_| path != *top);
            if let Some(target) = &target {
                add(without_dots(&path.with_file_name("").join(target)), &path, false);
            } else if let Ok(entries) = path.read_dir() {
                let names = entries.flatten().take(left).map(|entry| entry.path());
                let mut names: Vec<PathBuf> = names.filter(|path| !is_unused(path)).collect();
                names.sort_unstable();
                left -= names.len();
                pending.extend(names);
            }
            if is_configuration(top) || path == *top {
                let text = head_of(&path).ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
                paths_in(&text).for_each(|(named, is_per_user)| add(without_dots(named.as_ref()), &path, is_per_user));
            }
            read.extend(is_configuration(top).then_some(path));
        }
    }
    (found, read)
}

fn is_unused(path: &Path) -> bool {
    UNUSED.iter().any(|end| path.as_os_str().as_encoded_bytes().ends_with(end.as_bytes()))
}

fn without_dots(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for name in path.components() {
        if name == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(name);
        }
    }
    plain
}

/// Resolves the links in a path. A last component that is a link to a file is kept, because the other host needs that
/// link too.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let real = match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !path.is_dir() => parent.canonicalize().map(|parent| parent.join(name)),
        _ => path.canonicalize(),
    };
    real.unwrap_or_else(|_| path.to_owned())
}

/// The absolute paths in a text, outside comments. Each is cut before its first variable or wildcard, and comes with
/// whether that variable stands for a user.
pub(super) fn paths_in(text: &str) -> impl Iterator<Item = (&str, bool)> {
    let is_comment = |line: &str| ["#", ";", "//", "/*", "*"].iter().any(|sign| line.trim_start().starts_with(sign));
    let lines = text.lines().filter(move |line| !is_comment(line));
    let words = lines.flat_map(|line| line.split(|c: char| c.is_whitespace() || "=:,;\"'<>()".contains(c)));
    words.filter(|word| word.starts_with('/') && !word.starts_with("//")).filter_map(|word| {
        let Some(at) = word.find(['%', '$', '*', '?', '{', '[']) else { return Some((word, false)) };
        let (before, variable) = word.split_at_checked(at)?;
        // A pattern such as `/home/*/public_html` is a rule for directories that need not exist.
        if variable.starts_with("*/") {
            return None;
        }
        Some((before.rsplit_once('/')?.0, variable.starts_with('%'))).filter(|(path, _)| !path.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn paths_are_read_from_settings_but_not_from_comments_or_urls() {
        let text = "# path = /srv/old\npath = /srv/share\nmaps = hash:/etc/aliases\ninbox = /var/mail/%{user}\n\
                    url http://example.org/home\nssl_key \"/etc/ssl/x.key\";\nroot /srv/site-$host/www /%u";
        let expected = [
            ("/srv/share", false),
            ("/etc/aliases", false),
            ("/var/mail", true),
            ("/etc/ssl/x.key", false),
            ("/srv", false),
        ];
        assert_eq!(paths_in(text).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn targets_of_links_are_found_even_if_they_are_missing() {
        let lab = tempfile::tempdir().unwrap();
        let root = lab.path().canonicalize().unwrap();
        let top = root.join("app");
        fs::create_dir_all(top.join("private")).unwrap();
        symlink("../../key.pem", top.join("private/key")).unwrap();
        symlink("private", top.join("inner")).unwrap();
        let (found, _) = find(std::slice::from_ref(&top), |path| !path.starts_with(&top));
        let reference = Reference { by: top.join("private/key"), is_per_user: false };
        assert_eq!(found, BTreeMap::from([(root.join("key.pem"), reference)]));
    }
}
