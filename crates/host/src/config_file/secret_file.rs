//! Finds and reads files that hold one secret.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use hastmon_core::config::{Secret, SecretFile};
use zeroize::Zeroizing;

use super::{OTHERS_MAY_READ, text_file};

/// The longest secret, in bytes. A longer file is probably the wrong one.
const MAX_LEN: usize = 4096;
/// Where hastmonctl finds the daemon's credentials: while the unit runs, and before it is started.
const CREDENTIAL_DIRECTORIES: [&str; 2] = ["/run/credentials/hastmon.service", "/etc/credstore"];

/// Reads the value of `secret_file` in the configuration at `config`.
///
/// # Errors
/// If the file is missing or does not hold a secret.
pub fn read(name: &str, config: &Path) -> Result<SecretFile, String> {
    let path = locate(name, config)?;
    let is_public = fs::metadata(&path).is_ok_and(|file| file.permissions().mode() & OTHERS_MAY_READ != 0);
    Ok(SecretFile { secret: Secret::new(read_line(&path)?), is_public })
}

fn locate(name: &str, config: &Path) -> Result<PathBuf, String> {
    if name.starts_with('/') {
        return Ok(name.into());
    }
    let own = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    let directories =
        own.into_iter().chain(config.parent().map(PathBuf::from)).chain(CREDENTIAL_DIRECTORIES.map(PathBuf::from));
    let paths: Vec<PathBuf> = directories.map(|directory| directory.join(name)).collect();
    paths.iter().find(|path| path.symlink_metadata().is_ok()).cloned().ok_or_else(|| {
        let tried: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
        format!("found none of {}", tried.join(", "))
    })
}

/// The only line of a file, without its line ending.
///
/// # Errors
/// If the file cannot be read or holds anything else. The message never quotes the content.
pub fn read_line(path: &Path) -> Result<Zeroizing<String>, String> {
    let text = text_file::read_included(path, MAX_LEN).map_err(|error| format!("{}: {error}", path.display()))?;
    let line = text.trim_end_matches(['\r', '\n']);
    let why = if line.is_empty() {
        "is empty".to_owned()
    } else if text.len() > MAX_LEN {
        format!("has more than {MAX_LEN} bytes")
    } else if !hastmon_core::config::is_one_line(line) {
        "is not a single line of text".to_owned()
    } else {
        return Ok(Zeroizing::new(line.to_owned()));
    };
    Err(format!("{} {why}", path.display()))
}
