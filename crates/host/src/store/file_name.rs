//! The names of the files that belong to a resource or to a daemon.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use hastmon_core::config::hex;
use sha2::{Digest, Sha256};

/// The maximum length of an encoded name, in bytes. With its prefix and suffix, the file name stays below the limit of
/// 255 bytes.
const MAX_LEN: usize = 200;
/// The number of SHA-256 bytes that replace a longer name.
const HASH_SIZE: usize = 16;

/// Encodes a resource name for use in a file name, escaping unsafe bytes. The result is unique, is the same in every
/// version of hastmon, and never contains `~`.
pub fn file_name(resource: &str) -> String {
    // Assume the worst case, in which every byte is escaped.
    if resource.len() * 3 > MAX_LEN {
        // No escape starts with `%%`, so a hash cannot collide with an encoded name.
        return format!("%%{}", hex(Sha256::digest(resource).into_iter().take(HASH_SIZE)));
    }
    resource.bytes().fold(String::new(), |name, byte| match byte {
        b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' => {
            name + char::from(byte).encode_utf8(&mut [0; 4])
        }
        _ => name + "%" + &hex([byte]),
    })
}

/// The path of a file that belongs to a pidfile or a worker's lock, and lies beside it.
pub fn beside(lock: &Path, what: &str) -> PathBuf {
    let mut path = lock.as_os_str().to_os_string();
    // No lock has such a name, because `~` is escaped in resource names.
    path.push("~");
    path.push(what);
    path.into()
}

/// The pidfile or lock to which a file belongs, if [`beside`] has made its name.
pub(crate) fn owner_of(path: &Path) -> Option<PathBuf> {
    Some(path.with_file_name(path.file_name()?.to_str()?.rsplit_once('~')?.0))
}

/// The path of a worker's lock: beside the pidfile, and named after it and the resource.
pub fn lock_path(pidfile: &Path, resource: &str) -> PathBuf {
    let mut name = pidfile.as_os_str().to_os_string();
    name.push(".");
    name.push(file_name(resource));
    name.into()
}

/// The locks of all workers that were started for this pidfile and have left any file, for any resource.
pub fn locks_beside(pidfile: &Path) -> BTreeSet<PathBuf> {
    let start = lock_path(pidfile, "").into_os_string();
    let files = pidfile.parent().and_then(|directory| std::fs::read_dir(directory).ok()).into_iter().flatten();
    let locks = files.filter_map(|file| owner_of(&file.ok()?.path()));
    locks.filter(|lock| lock.as_os_str().as_encoded_bytes().starts_with(start.as_encoded_bytes())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_name_is_unchanged_and_other_bytes_are_escaped() {
        assert_eq!(file_name("web-1.example_x"), "web-1.example_x");
        assert_eq!(file_name("a/b %~\u{e9}"), "a%2fb%20%25%7e%c3%a9");
    }

    #[test]
    fn long_name_is_replaced_by_a_unique_hash() {
        let long = "a".repeat(67);
        // printf '%s' aaa... | sha256sum | head -c 32
        assert_eq!(file_name(&long), "%%6116c09f89718e829f69b7afb1d9d60c");
        assert_ne!(file_name(&long), file_name(&"a".repeat(68)));
        assert_ne!(file_name(&long), file_name(&file_name(&long)));
        assert!((0..=255).all(|size| file_name(&"\u{1}".repeat(size)).len() <= MAX_LEN));
    }
}
