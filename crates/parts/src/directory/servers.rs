//! Recognizes the data directories of database servers, which are damaged if they are copied file by file.

use std::path::Path;

/// A file that only a data directory has, the server, and the way to replicate it.
const SIGNS: [(&str, &str, &str); 5] = [
    ("global/pg_control", "PostgreSQL", "a `postgresql` line"),
    ("PG_VERSION", "PostgreSQL", "a `postgresql` line"),
    ("ibdata1", "MariaDB or MySQL", "a `mariadb` line"),
    ("aria_log_control", "MariaDB", "a `mariadb` line"),
    ("WiredTiger.wt", "MongoDB", "a `drbd` line"),
];

/// Whether a file of this name can make [`refusal`] return something.
pub(super) fn may_be_sign(name: &[u8]) -> bool {
    name == b"pg_control" || SIGNS.iter().any(|(sign, ..)| sign.as_bytes() == name)
}

/// The refusal with its remedy, if `file` shows that `tree` contains a data directory.
pub(super) fn refusal(tree: &Path, file: &Path) -> Option<String> {
    let (sign, server, line) = SIGNS.iter().find(|(sign, ..)| file.ends_with(sign))?;
    let data = file.ancestors().nth(sign.split('/').count())?;
    // Each database within a PostgreSQL data directory has a version file too.
    if data.parent()?.ends_with("base") && data.file_name()?.to_string_lossy().parse::<u32>().is_ok() {
        return None;
    }
    let inner = data.strip_prefix(tree).ok()?.display().to_string();
    let remedy = if inner.is_empty() { "Remove this line".to_owned() } else { format!("Add exclude=/{inner}") };
    Some(format!(
        "{} is a data directory of {server}, and a copy of its files would be damaged. {remedy}, and replicate it with \
         {line}. For a container, see docs/compose.md",
        data.display()
    ))
}
