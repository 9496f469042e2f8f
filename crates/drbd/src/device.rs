//! The backing device while DRBD is down: finds out what it holds, and writes to it with the approval of the gate.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use hastmon_replica::{Approval, Initialization, human_bytes};
use hastmon_sys::files::{self, Replace};
use hastmon_sys::program::{PATH, run};
use rustix::fs::{Advice, fadvise, major, minor};

use super::definition::{Definition, Meta};
use super::kernel::{JUST_CREATED, tool, tool_within};

/// The size of DRBD's superblock, and the offsets of the current generation and of the magic number in it.
const BLOCK: u64 = 4096;
const GENERATION_AT: u64 = 8;
const MAGIC_AT: u64 = 60;
/// The offset of the flags, and those that DRBD sets while the device is primary or connected.
const FLAGS_AT: u64 = 56;
const ACTIVE_FLAGS: u32 = 0b110;
/// The magic numbers of DRBD 8, clean and after a crash, and of DRBD 9.
const MAGIC_8: [u32; 2] = [0x8374_026b, 0x8374_026c];
const MAGIC_9: u32 = 0x8374_026d;
/// The size of one slot on a shared metadata device.
const SLOT: u64 = 128 << 20;
/// Internal metadata have a superblock, an activity log of this size, and a bitmap with one block for each slot's worth
/// of the device.
const ACTIVITY_LOG: u64 = 32 << 10;
/// The file systems whose size `drbdmeta` compares with the room that internal metadata leave.
const MEASURED: [&str; 4] = ["ext2", "ext3", "ext4", "xfs"];
/// `blkid` reads a few blocks.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The metadata on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Metadata {
    Absent,
    /// They have never described any data.
    Blank,
    InUse,
    /// Like `InUse`, but they may be older than the data that this node last had. A crash leaves the same traces as a
    /// snapshot of a running node, and external metadata say nothing about the data beside them.
    Unclean,
}

impl Metadata {
    pub(super) const fn has_copy(self) -> bool {
        matches!(self, Self::InUse | Self::Unclean)
    }
}

/// The content of a backing device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) metadata: Metadata,
    /// The type of the file system or other data that `blkid` recognizes.
    pub(super) signature: Option<String>,
    /// The device, its size and its content, for the operator.
    pub(super) text: String,
}

fn open(path: &str) -> Result<(File, u64), String> {
    let fail = |error| format!("the device {path} cannot be used: {error}");
    if !fs::metadata(path).map_err(fail)?.file_type().is_block_device() {
        return Err(format!("{path} is not a block device: name a partition or a logical volume"));
    }
    let mut file = File::open(path).map_err(fail)?;
    let size = file.seek(SeekFrom::End(0)).map_err(fail)?;
    Ok((file, size))
}

const fn internal_room(size: u64) -> u64 {
    (size / BLOCK * BLOCK).saturating_sub(BLOCK + ACTIVITY_LOG + size.div_ceil(SLOT) * BLOCK)
}

/// Data that `blkid` recognizes.
struct Signature {
    kind: String,
    label: Option<String>,
    uuid: Option<String>,
}

fn signature(path: &str) -> Result<Option<Signature>, String> {
    // DRBD writes past the page cache of its backing device.
    let _ = fadvise(open(path)?.0, 0, None, Advice::DontNeed);
    let mut blkid = Command::new("blkid");
    blkid.args(["-p", "-o", "export", "-n", "nodrbd", path]).env("PATH", PATH);
    let ended = run(&mut blkid, Some(PROBE_TIMEOUT)).map_err(|error| format!("cannot run blkid: {error}"))?;
    let value = |name: &str| ended.output.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let kind = value("TYPE=").or_else(|| value("PTTYPE=").map(|kind| format!("a {kind} partition table")));
    match ended.status.and_then(|status| status.code()) {
        Some(0) => Ok(kind.map(|kind| Signature {
            kind,
            label: value("LABEL="),
            uuid: value("UUID=").or_else(|| value("PTUUID=")),
        })),
        Some(2) if ended.errors.is_empty() => Ok(None),
        Some(8) => Ok(Some(Signature { kind: "data of several kinds".to_owned(), label: None, uuid: None })),
        None => Err(format!("{path} does not answer within {PROBE_TIMEOUT:?}: check the storage, and see dmesg")),
        _ => Err(format!("cannot find out what {path} holds: {}", ended.reason())),
    }
}

impl Definition {
    /// The bytes that the device has for data.
    pub(super) fn room(&self) -> Result<u64, String> {
        let (_, size) = open(&self.disk)?;
        Ok(if self.meta == Meta::Internal { internal_room(size) } else { size / BLOCK * BLOCK })
    }

    /// Fails if something other than DRBD has the backing device, as LVM does when it finds its volumes there.
    fn check_holders(&self) -> Result<(), String> {
        let number = fs::metadata(&self.disk).map(|device| device.rdev()).unwrap_or_default();
        let holders = fs::read_dir(format!("/sys/dev/block/{}:{}/holders", major(number), minor(number)));
        let mut names = holders.into_iter().flatten().flatten().map(|entry| entry.file_name());
        match names.find(|name| !name.as_encoded_bytes().starts_with(b"drbd")) {
            None => Ok(()),
            Some(holder) => Err(format!(
                "{0} is used by {1}, which bypasses DRBD. For LVM, deactivate that volume group, and add \"r|^{0}$|\" to \
                 global_filter in lvm.conf",
                self.disk,
                holder.display()
            )),
        }
    }

    fn metadata(&self) -> Result<Metadata, String> {
        let path = if let Meta::External(path, _) = &self.meta { path } else { &self.disk };
        let (file, size) = open(path)?;
        let at = match self.meta {
            Meta::Internal => (size / BLOCK * BLOCK).saturating_sub(BLOCK),
            Meta::External(_, slot) => slot.unwrap_or(0).saturating_mul(SLOT),
        };
        // DRBD writes past the page cache.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        let (mut generation, mut flags, mut magic) = ([0; 8], [0; 4], [0; 4]);
        let fields = [(&mut generation[..], GENERATION_AT), (&mut flags[..], FLAGS_AT), (&mut magic[..], MAGIC_AT)];
        let read = fields.into_iter().try_for_each(|(field, offset)| file.read_exact_at(field, at + offset));
        read.map_err(|error| format!("cannot read {path}: {error}: see dmesg"))?;
        match u32::from_be_bytes(magic) {
            MAGIC_9 => Err(format!("{path} has the metadata of DRBD 9, but hastmon is tested only with 8.4")),
            magic if !MAGIC_8.contains(&magic) => Ok(Metadata::Absent),
            _ if u64::from_be_bytes(generation) & !1 == JUST_CREATED => Ok(Metadata::Blank),
            _ if u32::from_be_bytes(flags) & ACTIVE_FLAGS != 0 || self.meta != Meta::Internal => Ok(Metadata::Unclean),
            _ => Ok(Metadata::InUse),
        }
    }

    /// Records in `note` which data external metadata describe. They outlive a replaced data disk, and DRBD would then
    /// copy only the recent changes to the new one.
    pub(super) fn note_data(&self, note: &Path) -> Result<(), String> {
        if self.meta == Meta::Internal {
            return Ok(());
        }
        let uuid = signature(&self.disk)?.and_then(|found| found.uuid).unwrap_or_default();
        if files::read_text(note).is_ok_and(|old| old == uuid) {
            return Ok(());
        }
        files::replace_file(note, uuid, Replace::DURABLE)
            .map_err(|error| format!("cannot write {}: {error}", note.display()))
    }

    fn check_data(&self, note: &Path) -> Result<(), String> {
        let (Meta::External(meta, _), Ok(noted)) = (&self.meta, files::read_text(note)) else { return Ok(()) };
        if noted.is_empty() || signature(&self.disk)?.and_then(|found| found.uuid) == Some(noted) {
            return Ok(());
        }
        Err(format!(
            "{} no longer holds the data that the metadata on {meta} describe. Check the path. If the device was \
             replaced, run `drbdadm wipe-md minor-{}`, and then `hastmonctl replica init`",
            self.disk, self.minor
        ))
    }

    /// Fails if the device is unreadable, which is not the same as empty. `note` is the file of [`Self::note_data`].
    pub(super) fn content(&self, note: Option<&Path>) -> Result<Content, String> {
        let (metadata, (_, size)) = (self.metadata()?, open(&self.disk)?);
        self.check_holders()?;
        if metadata.has_copy() {
            note.map_or(Ok(()), |note| self.check_data(note))?;
            return Ok(Content { metadata, signature: Some("a copy".to_owned()), text: String::new() });
        }
        note.map_or(Ok(()), files::remove).map_err(|error| error.to_string())?;
        if let (Meta::External(path, _), Metadata::Absent) = (&self.meta, metadata)
            && let Some(Signature { kind, .. }) = signature(path)?
        {
            return Err(format!(
                "the metadata device {path} holds {kind}. If that is unwanted, run: wipefs --all {path}"
            ));
        }
        let found = signature(&self.disk)?;
        let what = match &found {
            None => "no data of a known kind".to_owned(),
            Some(Signature { kind, label: None, .. }) => kind.clone(),
            Some(Signature { kind, label: Some(label), .. }) => format!("{kind} \"{label}\""),
        };
        let text = format!("{} ({}) holds {what}", self.disk, human_bytes(size));
        Ok(Content { metadata, signature: found.map(|found| found.kind), text })
    }

    fn drbdmeta(&self, command: &[&str]) -> Result<(), String> {
        let (path, index) = match &self.meta {
            Meta::Internal => (&self.disk, "internal".to_owned()),
            Meta::External(path, slot) => (path, slot.map_or("flex-external".to_owned(), |slot| slot.to_string())),
        };
        let args = ["--force", &self.minor.to_string(), "v08", path, &index];
        tool_within("drbdmeta", &[&args, command].concat(), None).map(drop)
    }

    fn format(&self, kind: &str) -> Result<(), String> {
        let room = self.room()?;
        let (kilobytes, size, bytes) = (format!("{}k", room >> 10), format!("size={room}"), room.to_string());
        let args: &[&str] = match kind {
            "ext2" | "ext3" | "ext4" => &["-q", "-F", &self.disk, &kilobytes],
            "xfs" => &["-q", "-f", "-d", &size, &self.disk],
            "btrfs" => &["-q", "-f", "-b", &bytes, &self.disk],
            _ => return Err(format!("hastmon creates only ext4, xfs and btrfs, not {kind:?}")),
        };
        tool_within(&format!("mkfs.{kind}"), args, None).map(drop)
    }

    /// Carries out an operator's order. It can take minutes on a large device.
    pub(super) fn initialize(&self, _: Approval, order: &Initialization, content: &Content) -> Result<(), String> {
        let must_fit = content.signature.as_deref().filter(|_| self.meta == Meta::Internal);
        let advice = || {
            let room = self.room().unwrap_or(0) >> 10;
            format!(
                "{}, which may reach into the space for DRBD's metadata. Nothing was changed. Add meta=DEVICE to the \
                 `drbd` line, or shrink an ext4 file system to {room}K",
                content.text
            )
        };
        match order {
            Initialization::Format(kind) => self.format(kind)?,
            _ if must_fit.is_some_and(|kind| !MEASURED.contains(&kind)) => return Err(advice()),
            _ => {}
        }
        // The refusal of drbdmeta runs over several lines, and advises zeroing the device.
        self.drbdmeta(&["create-md"]).map_err(|why| if why.contains("Operation refused") { advice() } else { why })?;
        if *order == Initialization::Replica {
            return Ok(());
        }
        let id = hastmon_sys::random::number()? & !1;
        // The flags mark the data as consistent and up to date.
        self.drbdmeta(&["set-gi", &format!("{id:016X}:0:0:0:1:1")])
    }

    /// Turns the copy into an empty one, which the primary overwrites completely.
    pub(super) fn discard(&self, _: Approval) -> Result<(), String> {
        // In this order, an interruption leaves a device that needs an operator, and never a copy without a signature.
        self.drbdmeta(&["apply-al"])?;
        self.drbdmeta(&["set-gi", &format!("{JUST_CREATED}:0:0:0:0:0:0:0:0:0:0")])?;
        tool("wipefs", &["--all", "--types", "nodrbd", &self.disk]).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_what_drbdmeta_leaves() {
        assert_eq!(internal_room(64 << 20), 65_496 << 10);
        assert_eq!(internal_room((1 << 40) + 512), (1 << 40) - (32 << 20) - (40 << 10));
        assert_eq!(internal_room(512), 0);
    }
}
