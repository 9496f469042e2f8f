//! `hastmonctl dump --short`: prints the shortest equivalent configuration or writes it to a file.

use std::fs::{self};
use std::path::Path;

use hastmon_core::config::{self, ConfigFiles, ShortConfig, ShortenError};
use hastmon_host::config_file::LoadError;
use hastmon_sys::files::{Replace, replace_file};

use crate::client::ControlError;

/// The short form of a configuration, with its secrets, and a hint if it could not use `node` lines.
///
/// # Errors
/// If the configuration has errors, or no equivalent short form is found.
pub(crate) fn shorten(files: &ConfigFiles) -> Result<(ShortConfig, Option<&'static str>), ControlError> {
    let found = config::short(files).map_err(|why| match why {
        ShortenError::Invalid(node, messages) => {
            let rendered = messages.iter().map(|message| files.render(message) + "\n");
            let report = rendered.collect::<String>()
                + &format!("This is how node {node} reads the configuration. Nothing was written.\n");
            LoadError::Invalid { summary: report.clone(), report }.into()
        }
        ShortenError::NotEquivalent => ControlError::NotEquivalent,
    })?;
    let hint = (!found.has_lines).then_some(
        "The result has no `node` lines: the configuration does not show which address belongs to which node, or its \
         resources have different nodes.",
    );
    Ok((found, hint))
}

/// Writes the text, readable only by its owner. An existing file is replaced atomically.
///
/// # Errors
/// If `path` is the source file or cannot be written. An existing file is then unchanged.
pub(crate) fn write(path: &Path, source: &Path, text: &str) -> Result<(), ControlError> {
    let failed = |source| ControlError::Write { path: path.to_path_buf(), source };
    if let (Ok(one), Ok(other)) = (path.canonicalize(), source.canonicalize())
        && one == other
    {
        return Err(ControlError::SameFile { path: path.to_path_buf() });
    }
    // A terminal or a pipe is written to, not replaced.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return fs::write(path, text).map_err(failed);
    }
    replace_file(path, text, Replace { follow_link: true, concurrent: true, ..Replace::DURABLE }).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn output_is_owner_only_and_never_replaces_the_source() {
        let dir = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
        fs::write(&old, "# mine").unwrap();
        fs::write(&new, "before").unwrap();
        assert!(matches!(write(&old, &old, "x"), Err(ControlError::SameFile { .. })));
        write(&new, &old, "after").unwrap();
        assert_eq!(
            (fs::read_to_string(&old).unwrap(), fs::read_to_string(&new).unwrap()),
            ("# mine".into(), "after".into())
        );
        assert_eq!(fs::metadata(&new).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        assert!(matches!(write(&dir.path().join("no/file"), &old, "x"), Err(ControlError::Write { .. })));
        write(Path::new("/dev/null"), &old, "x").unwrap();
        assert!(!fs::metadata("/dev/null").unwrap().is_file());
    }
}
