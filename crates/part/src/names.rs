//! Maps resource and unit names to file names.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

/// A file name has at most 255 bytes, and `resource-` is the longest text that is added to a resource's name.
const MAX_RESOURCE_LEN: usize = 246;
/// This much of a longer name is kept, so that an administrator can recognize it.
const KEPT_LEN: usize = 100;

/// The directory for state files that do not survive a reboot.
pub fn run_directory() -> &'static Path {
    Path::new(if cfg!(target_os = "linux") { "/run" } else { "/var/run" })
}

/// The directory of a resource's state files. `run` is /run, which is cleared at boot.
pub fn resource_directory(run: &Path, resource: &str) -> PathBuf {
    run.join("hastmon").join(format!("resource-{}", resource_file_name(resource)))
}

/// Like [`file_name`], but a name that would be too long ends in its hash. No other name contains `==`.
pub fn resource_file_name(resource: &str) -> String {
    let mut name = file_name(resource);
    if name.len() > MAX_RESOURCE_LEN {
        let hash = Sha256::digest(resource).first_chunk().copied().map_or(0, u128::from_be_bytes);
        name = format!("{name:.KEPT_LEN$}=={hash:032x}");
    }
    name
}

/// Escapes a name for use in a file name. Bytes that are special to the file system or to systemd are written in hex.
pub fn file_name(name: &str) -> String {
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
    fn only_a_name_that_does_not_fit_is_shortened() {
        assert_eq!(resource_file_name(&"n".repeat(246)), "n".repeat(246));
        let names = ["n".repeat(247), "n".repeat(255), " ".repeat(90)].map(|name| resource_file_name(&name));
        assert!(names[0] != names[1] && names.iter().all(|name| name.len() <= MAX_RESOURCE_LEN));
    }

    #[test]
    fn escaped_names_are_distinct_and_stay_in_their_directory() {
        assert_eq!(file_name("nginx@1.service"), "nginx@1.service");
        assert_eq!(file_name(r"dev-disk\x2d1.mount"), "dev-disk=5cx2d1.mount");
        assert_eq!(file_name("../a b%=\n"), "..=2fa=20b=25=3d=0a");
    }
}
