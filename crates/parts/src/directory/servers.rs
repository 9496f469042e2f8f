//! Recognizes the data directories of database servers, which need the option `databases=allow`.

use std::fmt;
use std::path::Path;

/// A kind of database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    Postgresql,
    /// MariaDB or MySQL, whose files have the same names.
    Mysql,
    Mongodb,
}

impl fmt::Display for Server {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Postgresql => "PostgreSQL",
            Self::Mysql => "MariaDB or MySQL",
            Self::Mongodb => "MongoDB",
        })
    }
}

/// The files that only a data directory has.
const SIGNS: [(&str, Server); 5] = [
    ("global/pg_control", Server::Postgresql),
    ("PG_VERSION", Server::Postgresql),
    ("ibdata1", Server::Mysql),
    ("aria_log_control", Server::Mysql),
    ("WiredTiger.wt", Server::Mongodb),
];

/// Whether a file of this name can make [`data_directory`] return something.
pub(super) fn may_be_sign(name: &[u8]) -> bool {
    name == b"pg_control" || SIGNS.iter().any(|(sign, _)| sign.as_bytes() == name)
}

/// The data directory and its server, if `file` shows that there is one.
pub(super) fn data_directory(file: &Path) -> Option<(&Path, Server)> {
    let (sign, server) = SIGNS.iter().find(|(sign, _)| file.ends_with(sign))?;
    let data = file.ancestors().nth(sign.split('/').count())?;
    // Each database within a PostgreSQL data directory or tablespace has a version file too.
    let is_number = data.file_name().is_some_and(|name| name.to_string_lossy().parse::<u32>().is_ok());
    let parent = data.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    if is_number && (parent == "base" || parent.starts_with("PG_")) {
        return None;
    }
    Some((data, *server))
}

/// The refusal with its remedies, if `file` shows that `tree` contains a data directory.
pub(super) fn refusal(tree: &Path, file: &Path) -> Option<String> {
    let (data, server) = data_directory(file)?;
    let inner = data.strip_prefix(tree).ok()?.display().to_string();
    let remedy = if inner.is_empty() { "remove this line".to_owned() } else { format!("add exclude=/{inner}") };
    let line = match server {
        Server::Postgresql => "a `postgresql` line",
        Server::Mysql => "a `mariadb` or `drbd` line",
        Server::Mongodb => "a `drbd` line",
    };
    Some(format!(
        "{} is a data directory of {server}. If a failover may lose the commits of the last seconds, add \
         databases=allow to this line. Otherwise {remedy}, and replicate it with {line}. See docs/directory.md",
        data.display()
    ))
}
