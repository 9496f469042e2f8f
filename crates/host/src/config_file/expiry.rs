//! Removes replaced secrets from the configurations that are saved in the state directory.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use hastmon_core::config::masked_text;

use super::install::{self, PREVIOUS, REPLACED};
use super::snapshot::Snapshot;
use super::text_file;

/// How long a replaced secret stays, so that its change can be rolled back on the next day.
const SECRET_LIFETIME: Duration = Duration::from_secs(48 * 3600);

/// Removes the expired secrets that `in_effect` does not have. May block.
pub fn remove_old_secrets(statedir: &Path, in_effect: &Snapshot) -> Result<(), String> {
    for name in [PREVIOUS, REPLACED, install::UNDONE] {
        let path = statedir.join(name);
        let age = path.metadata().ok().and_then(|file| file.modified().ok()?.elapsed().ok());
        let Some(Ok(text)) = (age > Some(SECRET_LIFETIME)).then(|| text_file::read_unchecked(&path)) else { continue };
        if secret_words(&text).is_subset(&secret_words(in_effect.text())) {
            continue;
        }
        if name == PREVIOUS {
            // A rollback to a masked file would make the mask the secret.
            std::fs::remove_file(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
            log::info!("removed {}, because it holds a replaced secret", path.display());
        } else {
            install::save(&path, &Snapshot::from_text(&masked_text(&text)))?;
            log::info!("masked the secrets in {}", path.display());
        }
    }
    Ok(())
}

/// The words that masking changes.
fn secret_words(text: &str) -> BTreeSet<&str> {
    let mut words = BTreeSet::new();
    for (line, masked) in text.lines().zip(masked_text(text).lines()).filter(|(line, masked)| line != masked) {
        let shown: BTreeSet<&str> = masked.split_whitespace().collect();
        words.extend(line.split_whitespace().filter(|word| !shown.contains(word)));
    }
    words
}
