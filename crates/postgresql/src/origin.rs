//! Finds out whether the end of the copy's WAL was written under this cluster.
//!
//! The answer is recorded in standby.signal, whose content PostgreSQL ignores. A server cannot accept writes until that
//! file is removed, so a promotion or a start by hand also removes the record.

use std::fs;
use std::path::Path;

use hastmon_replica::{CopyId, Origin};

use super::control::{self, Control};
use super::files;
use super::instance::Instance;
use super::side::Marks;

/// How the copy got the end of its WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LastRole {
    Primary,
    Standby,
    #[default]
    OutsidePrimary,
    OutsideStandby,
    /// The files of a primary that were copied here and have not run since. Like a base backup, they do not delay a
    /// first start. Their source may have been a second writer, so they follow only a primary with the same WAL.
    FileCopy,
}

/// The content of standby.signal.
#[derive(Clone, Copy, Debug, Default)]
enum Record {
    #[default]
    Missing,
    OfOtherCopy,
    Valid(LastRole),
}

/// The last start of the server, according to postmaster.opts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Never,
    /// hastmon has rebuilt the copy, and it has not started since.
    Rebuilt,
    Managed,
    /// hastmon has also promoted the server since.
    Promoted,
    ByHand,
}

#[derive(Clone, Copy, Debug, Default)]
struct Traces {
    record: Record,
    start: Start,
    has_started_since_record: bool,
    /// The control file was last written by a primary, and is not part of a base backup.
    was_writable: bool,
}

impl LastRole {
    const ALL: [Self; 5] = [Self::Primary, Self::Standby, Self::OutsidePrimary, Self::OutsideStandby, Self::FileCopy];

    /// `text` is that of standby.signal.
    pub(super) fn find(
        instance: &Instance,
        (text, marks): (&[u8], &Marks),
        control: Control,
        copy: Option<CopyId>,
        is_rebuilt: bool,
    ) -> Result<Self, String> {
        let (signal, options) = (instance.standby_signal(), instance.data.join("postmaster.opts"));
        let recorded = copy.and_then(|copy| Self::parse(text, copy));
        let other = if text.is_empty() { Record::Missing } else { Record::OfOtherCopy };
        let changed = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
        let start = match files::read(&options)? {
            None if is_rebuilt => Start::Rebuilt,
            None => Start::Never,
            Some(line) if is_foreign(instance, &line) => Start::ByHand,
            // `pg_ctl restart` repeats hastmon's options.
            Some(_) if marks.promoted.get()?.copied() >= changed(&options) => Start::Promoted,
            // A clone from a backup may include the primary's file.
            Some(_) if is_rebuilt && text.is_empty() => Start::Rebuilt,
            Some(_) => Start::Managed,
        };
        let is_primary = control.was_writable() || (control.is_in_crash_recovery() && !signal.exists());
        let role = judge(Traces {
            record: recorded.map_or(other, Record::Valid),
            start,
            has_started_since_record: changed(&options) > changed(&signal),
            was_writable: is_primary && !instance.data.join("backup_label").exists(),
        });
        Ok(if role == Self::OutsidePrimary && control::is_unused_copy(instance) { Self::FileCopy } else { role })
    }

    /// The role in `text`, which is that of standby.signal, unless the server has been started by hand since.
    pub(super) fn recorded(instance: &Instance, text: &[u8], copy: CopyId) -> Option<Self> {
        let options = files::read(&instance.data.join("postmaster.opts")).ok()?;
        let is_by_hand = options.is_some_and(|line| is_foreign(instance, &line));
        Self::parse(text, copy).filter(|_| !is_by_hand)
    }

    fn parse(text: &[u8], copy: CopyId) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.line(copy).as_bytes() == text)
    }

    /// Records the role. This must precede each start, which overwrites all other traces.
    pub(super) fn record(self, instance: &Instance, copy: CopyId) -> Result<(), String> {
        files::replace(&instance.standby_signal(), self.line(copy)).map(drop)
    }

    fn line(self, copy: CopyId) -> String {
        let role = match self {
            Self::Primary => "primary",
            Self::Standby => "standby",
            Self::OutsidePrimary => "outside-primary",
            Self::OutsideStandby => "outside-standby",
            Self::FileCopy => "file-copy",
        };
        format!("hastmon {copy} {role}\n")
    }

    pub(super) const fn origin(self) -> Origin {
        match self {
            Self::Primary | Self::Standby => Origin::Cluster,
            Self::OutsidePrimary => Origin::OutsidePrimary,
            Self::OutsideStandby | Self::FileCopy => Origin::OutsideStandby,
        }
    }

    pub(super) const fn is_writer(self) -> bool {
        matches!(self, Self::Primary | Self::OutsidePrimary | Self::FileCopy)
    }
}

/// Whether the server last ran as a primary without hastmon's settings.
pub(super) fn was_written_by_hand(instance: &Instance, control: Control) -> Result<bool, String> {
    let options = files::read(&instance.data.join("postmaster.opts"))?;
    Ok(control.was_writable() && options.is_some_and(|line| is_foreign(instance, &line)))
}

/// The server does not sync postmaster.opts, so a power loss can leave it without a line.
pub(super) fn is_foreign(instance: &Instance, options: &[u8]) -> bool {
    options.ends_with(b"\n") && !has_own_config(instance, &String::from_utf8_lossy(options))
}

/// Whether the text of postmaster.opts names hastmon's configuration file.
pub(super) fn has_own_config(instance: &Instance, options: &str) -> bool {
    options.contains(&format!("--config_file={}/", instance.side.display()))
}

const fn judge(traces: Traces) -> LastRole {
    match (traces.record, traces.start) {
        // Somebody has moved the file away and back.
        (_, Start::ByHand) if traces.was_writable && traces.has_started_since_record => LastRole::OutsidePrimary,
        (Record::Valid(role), _) => role,
        (Record::Missing, Start::Promoted) => LastRole::Primary,
        _ if traces.was_writable => LastRole::OutsidePrimary,
        (_, Start::Rebuilt) => LastRole::Standby,
        _ => LastRole::OutsideStandby,
    }
}

#[cfg(test)]
mod tests {
    use super::LastRole::{OutsidePrimary, OutsideStandby, Primary, Standby};
    use super::Record::{Missing, OfOtherCopy, Valid};
    use super::Start::{ByHand, Managed, Never, Promoted, Rebuilt};
    use super::*;

    #[test]
    fn only_writes_under_hastmon_belong_to_the_cluster() {
        for (case, record, start, was_writable, role) in [
            ("existing primary, or started by hand", Missing, ByHand, true, OutsidePrimary),
            ("existing standby", Missing, ByHand, false, OutsideStandby),
            ("base backup", OfOtherCopy, Never, false, OutsideStandby),
            ("new clone", OfOtherCopy, Rebuilt, false, Standby),
            ("crashed during its promotion", Missing, Promoted, true, Primary),
            ("signal removed by hand", Missing, Managed, false, OutsideStandby),
            ("promoted by hand", Missing, Managed, true, OutsidePrimary),
            ("signal moved away and back", Valid(Primary), ByHand, true, OutsidePrimary),
            ("started read-only at boot", Valid(Primary), ByHand, false, Primary),
            ("failed start", Valid(Primary), Managed, true, Primary),
            ("taken over", Valid(OutsidePrimary), Managed, false, OutsidePrimary),
            ("files of another cluster", OfOtherCopy, Promoted, true, OutsidePrimary),
        ] {
            assert_eq!(judge(Traces { record, start, was_writable, has_started_since_record: true }), role, "{case}");
        }
    }
}
