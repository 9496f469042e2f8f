//! Maps resource and unit names to file names.

use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The directory for state files that do not survive a reboot.
pub(crate) fn run_directory() -> &'static Path {
    Path::new(if cfg!(target_os = "linux") { "/run" } else { "/var/run" })
}

/// The directory of a resource's state files. `run` is /run, which is cleared at boot.
pub(crate) fn resource_directory(run: &Path, resource: &str) -> PathBuf {
    run.join("hastmon").join(format!("resource-{}", file_name(resource)))
}

/// Escapes a name for use in a file name. Bytes that are special to the file system or to systemd are written in hex.
pub(crate) fn file_name(name: &str) -> String {
    name.bytes().fold(String::new(), |mut file, byte| {
        if byte.is_ascii_alphanumeric() || b"_.@:-".contains(&byte) {
            file.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(file, "={byte:02x}");
        }
        file
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_names_are_distinct_and_stay_in_their_directory() {
        assert_eq!(file_name("nginx@1.service"), "nginx@1.service");
        assert_eq!(file_name(r"dev-disk\x2d1.mount"), "dev-disk=5cx2d1.mount");
        assert_eq!(file_name("../a b%=\n"), "..=2fa=20b=25=3d=0a");
    }
}
