//! Reads and sets a file's owner, mode, time, ACLs and extended attributes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::{fchown, lchown};
use std::path::Path;
use std::time::Duration;

use hastmon_sys::account::{Account, find_group};
use hastmon_sys::program::now;
use nix::unistd::Group;
use rustix::buffer::spare_capacity;
use rustix::fs::{self, AtFlags, FileType, Mode, Timespec, Timestamps, UTIME_OMIT, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::dir::{Dir, Stat};
use super::key::Bytes;

/// The kernel's limit for one attribute, and for the list of their names.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;
/// The kernel clears as much memory as a caller offers, so the first call offers only this much.
const USUAL_LIST_BYTES: usize = 256;
/// The kernel stores an ACL in such an attribute: a header, then for each entry a tag, permissions and an ID.
const ACL_PREFIX: &[u8] = b"system.posix_acl_";
const ACL_HEADER: usize = 4;
const ACL_ENTRY: usize = 8;
const ACL_USER: u8 = 2;
const ACL_GROUP: u8 = 8;
/// The attribute with the SELinux label. The standby's policy gives each new file a label and may refuse the primary's,
/// so errors with this attribute are ignored.
const LABEL: &[u8] = b"security.selinux";
/// Missing users and groups are looked up this often. A look-up may ask a directory server.
const LOOK_UP_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Class {
    User,
    Group,
}

/// Remembers look-ups in the user database.
#[derive(Default)]
pub(super) struct Owners {
    names: BTreeMap<(Class, u32), Option<String>>,
    numbers: BTreeMap<(Class, String), u32>,
    unknown: BTreeSet<(Class, String)>,
    next_look_up: Duration,
}

impl Owners {
    fn name(&mut self, class: Class, id: u32) -> Option<String> {
        let find = || match class {
            Class::User => Some(Account::find(&id.to_string()).ok()??.name),
            Class::Group => Some(Group::from_gid(id.into()).ok()??.name),
        };
        self.names.entry((class, id)).or_insert_with(find).clone()
    }

    fn number(&mut self, class: Class, name: &str) -> io::Result<Option<u32>> {
        let key = (class, name.to_owned());
        if !self.numbers.contains_key(&key) && !self.unknown.contains(&key) {
            let found = match class {
                Class::User => Account::find(name).map(|user| user.map(|user| user.uid)),
                Class::Group => find_group(name),
            };
            match found.map_err(io::Error::other)? {
                Some(id) => _ = self.numbers.insert(key.clone(), id),
                None => _ = self.unknown.insert(key.clone()),
            }
        }
        Ok(self.numbers.get(&key).copied())
    }

    /// A user or group of the primary that this host lacks, for a warning. Its files keep the primary's number.
    pub(super) fn stranger(&self) -> Option<String> {
        let (class, name) = self.unknown.first()?;
        Some(format!("{} {name}", if *class == Class::User { "user" } else { "group" }))
    }

    /// Returns whether a missing user or group has been created. Its files must then be asked for again.
    pub(super) fn forget_if_any_has_appeared(&mut self) -> bool {
        if self.unknown.is_empty() || now() < self.next_look_up {
            return false;
        }
        self.next_look_up = now() + LOOK_UP_INTERVAL;
        let has_appeared =
            self.unknown.iter().any(|(class, name)| matches!(Self::default().number(*class, name), Ok(Some(_))));
        if has_appeared {
            *self = Self::default();
        }
        has_appeared
    }
}

/// The attributes of a file, as they are sent to another node.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Meta {
    mode: u32,
    owner: (u32, u32),
    modified: (i64, u32),
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    attributes: Vec<(Bytes, Bytes)>,
    /// The sender's names for the IDs of the owner and in the ACLs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    names: Vec<(Class, u32, String)>,
}

/// A file that has extended attributes.
#[derive(Clone, Copy)]
enum Holder<'a> {
    Open(&'a File),
    /// A link, FIFO or device, which is neither opened nor followed.
    Special(&'a Path),
}

fn attribute_names(holder: Holder<'_>) -> io::Result<Vec<Vec<u8>>> {
    let read = |room: usize| {
        let mut list = Vec::with_capacity(room);
        match holder {
            Holder::Open(file) => fs::flistxattr(file, spare_capacity(&mut list)),
            Holder::Special(path) => fs::llistxattr(path, spare_capacity(&mut list)),
        }
        .map(|_| list)
    };
    let list = match read(USUAL_LIST_BYTES) {
        Err(Errno::RANGE) => read(MAX_ATTRIBUTE_BYTES)?,
        Err(Errno::NOTSUP) => Vec::new(),
        other => other?,
    };
    Ok(list.split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect())
}

impl Meta {
    /// The mode, owner and time of a file, without its extended attributes and the names of its owners.
    pub(super) fn basic(Stat(stat): &Stat) -> Self {
        let (owner, modified) = ((stat.stx_uid, stat.stx_gid), (stat.stx_mtime.tv_sec, stat.stx_mtime.tv_nsec));
        Self { mode: stat.stx_mode.into(), owner, modified, attributes: Vec::new(), names: Vec::new() }
    }

    pub(super) fn of(file: &File, stat: &Stat) -> io::Result<Self> {
        Self::read(Holder::Open(file), stat)
    }

    pub(super) fn of_special(dir: &Dir, name: &[u8], stat: &Stat) -> io::Result<Self> {
        Self::read(Holder::Special(&dir.path(name)), stat)
    }

    fn read(holder: Holder<'_>, stat: &Stat) -> io::Result<Self> {
        let mut meta = Self::basic(stat);
        for name in attribute_names(holder)? {
            let mut value = Vec::with_capacity(MAX_ATTRIBUTE_BYTES);
            match holder {
                Holder::Open(file) => fs::fgetxattr(file, &*name, spare_capacity(&mut value))?,
                Holder::Special(path) => fs::lgetxattr(path, &*name, spare_capacity(&mut value))?,
            };
            value.shrink_to_fit();
            meta.attributes.push((Bytes(name), Bytes(value)));
        }
        Ok(meta)
    }

    /// Replaces each user and group ID, in the owner and in the ACLs, with the result of `map`.
    fn map_ids(&mut self, map: &mut dyn FnMut(Class, u32) -> u32) {
        self.owner = (map(Class::User, self.owner.0), map(Class::Group, self.owner.1));
        for (_, acl) in self.attributes.iter_mut().filter(|(name, _)| name.0.starts_with(ACL_PREFIX)) {
            for entry in acl.0.get_mut(ACL_HEADER..).unwrap_or_default().as_chunks_mut::<ACL_ENTRY>().0 {
                let [tag, _, _, _, id @ ..] = entry;
                let class = match *tag {
                    ACL_USER => Class::User,
                    ACL_GROUP => Class::Group,
                    _ => continue,
                };
                *id = map(class, u32::from_le_bytes(*id)).to_le_bytes();
            }
        }
    }

    /// Adds this host's names, so that the receiver can use its own numbers.
    pub(super) fn add_names(&mut self, owners: &mut Owners) {
        let mut names = Vec::new();
        self.map_ids(&mut |class, id| {
            if id != 0 {
                names.extend(owners.name(class, id).map(|name| (class, id, name)));
            }
            id
        });
        self.names = names;
    }

    /// Replaces the sender's numbers by those of this host. Returns whether it has all of the names.
    pub(super) fn localize(&mut self, owners: &mut Owners) -> io::Result<bool> {
        let mut numbers = BTreeMap::new();
        for (class, id, name) in std::mem::take(&mut self.names) {
            numbers.insert((class, id), owners.number(class, &name)?);
        }
        self.map_ids(&mut |class, id| numbers.get(&(class, id)).copied().flatten().unwrap_or(id));
        Ok(numbers.values().all(Option::is_some))
    }

    /// Compares whole seconds, because file systems differ in their precision.
    pub(super) const fn has_time_of(&self, Stat(stat): &Stat) -> bool {
        self.modified.0 == stat.stx_mtime.tv_sec
    }

    pub(super) fn is_older_than(&self, stat: &Stat) -> bool {
        self.modified < Self::basic(stat).modified
    }

    pub(super) fn has_access_of(&self, stat: &Stat) -> bool {
        let other = Self::basic(stat);
        (self.mode, self.owner) == (other.mode, other.owner)
    }

    fn times(&self) -> Timestamps {
        Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec { tv_sec: self.modified.0, tv_nsec: self.modified.1.into() },
        }
    }

    pub(super) fn set_time(&self, file: &File) -> io::Result<()> {
        Ok(fs::futimens(file, &self.times())?)
    }

    fn set_attributes(&self, holder: Holder<'_>) -> io::Result<()> {
        for (Bytes(name), Bytes(value)) in &self.attributes {
            let result = match holder {
                Holder::Open(file) => fs::fsetxattr(file, &**name, value, XattrFlags::empty()),
                Holder::Special(path) => fs::lsetxattr(path, &**name, value, XattrFlags::empty()),
            };
            if let Some(error) = result.err().filter(|_| name != LABEL) {
                return Err(io::Error::new(error.kind(), format!("cannot set {}: {error}", name.escape_ascii())));
            }
        }
        Ok(())
    }

    /// Gives a file exactly these attributes. The owner comes first, because changing it clears capabilities and the
    /// set-user-ID bit.
    pub(super) fn apply(&self, file: &File) -> io::Result<()> {
        self.apply_to(file, &Stat::of(file)?)
    }

    /// The same for a caller that has just read the file's status.
    pub(super) fn apply_to(&self, file: &File, stat: &Stat) -> io::Result<()> {
        if Self::basic(stat).owner != self.owner {
            fchown(file, Some(self.owner.0), Some(self.owner.1))?;
        }
        for name in attribute_names(Holder::Open(file))? {
            if name != LABEL && self.attributes.iter().all(|(wanted, _)| wanted.0 != name) {
                fs::fremovexattr(file, &*name)?;
            }
        }
        self.set_attributes(Holder::Open(file))?;
        fs::fchmod(file, Mode::from_raw_mode(self.mode))?;
        self.set_time(file)
    }

    /// Creates a link, FIFO or device. No other user may be able to write to `private`.
    pub(super) fn create_special(
        &self,
        private: &Dir,
        name: &[u8],
        target: &[u8],
        device: (u32, u32),
    ) -> io::Result<()> {
        let kind = FileType::from_raw_mode(self.mode);
        if kind == FileType::Symlink {
            fs::symlinkat(target, private, name)?;
        } else {
            fs::mknodat(private, name, kind, Mode::empty(), fs::makedev(device.0, device.1))?;
            fs::chmodat(private, name, Mode::from_raw_mode(self.mode), AtFlags::empty())?;
        }
        lchown(private.path(name), Some(self.owner.0), Some(self.owner.1))?;
        self.set_attributes(Holder::Special(&private.path(name)))?;
        Ok(fs::utimensat(private, name, &self.times(), AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_owners_get_the_numbers_of_the_receiver_and_others_keep_theirs() {
        let acl = |id: u8| {
            let entries = [2, 0, 0, 0, ACL_USER, 0, 6, 0, id, 0, 0, 0, ACL_GROUP, 0, 6, 0, 77, 0, 0, 0];
            vec![(Bytes(b"system.posix_acl_access".into()), Bytes(entries.into()))]
        };
        let mut meta = Meta { mode: 0, owner: (77, 100_999), modified: (0, 0), attributes: acl(77), names: Vec::new() };
        let (mut sender, mut receiver) = (Owners::default(), Owners::default());
        sender.names.insert((Class::User, 77), Some("root".into()));
        sender.names.insert((Class::Group, 77), Some("no-such-group".into()));
        meta.add_names(&mut sender);
        assert!(!meta.localize(&mut receiver).unwrap());
        assert_eq!((meta.owner, meta.attributes), ((0, 100_999), acl(0)));
        assert_eq!(receiver.stranger().unwrap(), "group no-such-group");
    }
}
