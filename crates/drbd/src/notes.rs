//! The files under /run through which the replica helper, the hooks and DRBD's fence-peer handler inform each other.

use std::path::PathBuf;

use hastmon_sys::files::{self, Replace};

const DIRECTORY: &str = "/run/hastmon-drbd";
/// The fence-peer handler. Exit code 4 lets DRBD promote a disconnected node. Any other time it fails, which leaves a
/// disconnected primary frozen. Administrators copy it into their files, so it must never change.
pub(super) const HANDLER: &str = "test -e /run/hastmon-drbd/$DRBD_RESOURCE.promoting && exit 4";

/// A fact that one process records for the others.
#[derive(Clone, Copy)]
pub(super) enum Note {
    /// The `start` hook is promoting the copy.
    Promoting,
    /// A stop has detached a sound disk on purpose, so the copy has missed no write.
    Released,
    /// The helper's [`Stage`].
    Stage,
}

/// How far the helper lets the `start` hook go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// The copy may be promoted.
    Prepared,
    /// The copy may be promoted although DRBD has marked it as outdated, which only an operator can have ordered.
    Forced,
    /// The first in-sync set of this promotion is committed, so later parts may write.
    Open,
}

/// The notes of one DRBD resource.
#[derive(Clone, Debug)]
pub(super) struct Notes(pub(super) String);

impl Notes {
    fn path(&self, note: Note) -> PathBuf {
        let suffix = match note {
            Note::Promoting => "promoting",
            Note::Released => "released",
            Note::Stage => "stage",
        };
        format!("{DIRECTORY}/{}.{suffix}", self.0).into()
    }

    pub(super) fn has(&self, note: Note) -> bool {
        self.path(note).exists()
    }

    /// Writes a note, or removes it if there is no text.
    pub(super) fn set(&self, note: Note, text: Option<&str>) -> Result<(), String> {
        let path = self.path(note);
        let write = |text| files::update_file(&path, text, Replace::UNSYNCED).map(drop);
        text.map_or_else(|| files::remove(&path), write)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// The stage, and the minor of the device.
    pub(super) fn stage(&self) -> Option<(Stage, u32)> {
        let text = files::read_text(&self.path(Note::Stage)).ok()?;
        let (word, minor) = text.split_once(' ')?;
        let stage = [Stage::Prepared, Stage::Forced, Stage::Open].into_iter().find(|stage| stage.word() == word)?;
        Some((stage, minor.parse().ok()?))
    }

    pub(super) fn set_stage(&self, stage: Option<Stage>, minor: u32) -> Result<(), String> {
        self.set(Note::Stage, stage.map(|stage| format!("{} {minor}", stage.word())).as_deref())
    }
}

impl Stage {
    /// The word in the file. Hooks of other versions read it during an upgrade.
    const fn word(self) -> &'static str {
        match self {
            Self::Prepared => "prepared",
            Self::Forced => "forced",
            Self::Open => "open",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_of_03cf0667_never_change() {
        let paths = [Note::Promoting, Note::Released, Note::Stage].map(|note| Notes("r0".into()).path(note));
        let expected = ["r0.promoting", "r0.released", "r0.stage"];
        assert_eq!(paths, expected.map(|name| PathBuf::from("/run/hastmon-drbd").join(name)));
        assert_eq!([Stage::Prepared, Stage::Forced, Stage::Open].map(Stage::word), ["prepared", "forced", "open"]);
        assert_eq!(HANDLER, "test -e /run/hastmon-drbd/$DRBD_RESOURCE.promoting && exit 4");
    }
}
