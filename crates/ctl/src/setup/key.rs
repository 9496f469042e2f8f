//! Creates the private key of `apply`, for `setup` and `apply --make-key`.

use std::path::{Path, PathBuf};

use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::secret_file;
use zeroize::Zeroizing;

use crate::client::ControlError;

/// Every witness has the public key, and could search for a shorter secret.
const MIN_LENGTH: usize = 16;

/// The line for the configuration that belongs to this private key.
pub(super) fn line_of(secret: &str) -> String {
    format!("apply_key {}\n", ApplyKey::new(secret).public())
}

/// The key beside a configuration, or a new one if there is none.
pub(crate) struct KeyFile {
    path: PathBuf,
    secret: Zeroizing<String>,
    exists: bool,
}

impl KeyFile {
    pub(crate) fn beside(config: &Path) -> Result<Self, ControlError> {
        let path = ApplyKey::path(config);
        let exists = path.exists();
        let secret =
            if exists { secret_file::read_line(&path).map_err(ControlError::Refused)? } else { super::secret()? };
        if secret.len() < MIN_LENGTH {
            let why = format!("{} has fewer than {MIN_LENGTH} characters: remove it to get a new key", path.display());
            return Err(ControlError::Refused(why));
        }
        Ok(Self { path, secret, exists })
    }

    /// The line for the configuration.
    pub(crate) fn line(&self) -> String {
        line_of(&self.secret)
    }

    pub(crate) fn write(&self) -> Result<(), ControlError> {
        if self.exists {
            Ok(())
        } else {
            super::write(&self.path, &Zeroizing::new([self.secret.as_str(), "\n"].concat()))
        }
    }
}
