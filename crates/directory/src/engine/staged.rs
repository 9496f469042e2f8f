//! A file that is being received, in a private directory on the file system of its tree.

use std::io::{self, ErrorKind, Read};

use rustix::fs::syncfs;

use super::content::FEW_FILES;
use super::dir::Dir;
use super::meta::Meta;
use super::random;
use super::wire::Body;

/// A name in a private directory. Dropping it removes the file.
pub(super) struct Staged {
    pub(super) dir: Dir,
    pub(super) name: Vec<u8>,
    /// Dropping leaves the file, because it was renamed or is needed after a restart.
    pub(super) stays: bool,
}

impl Staged {
    pub(super) fn reserve(dir: Dir) -> Self {
        Self { dir, name: format!("{:016x}", random()).into_bytes(), stays: false }
    }

    /// Creates a special file, or a regular one from `data`. The caller must sync it.
    pub(super) fn create(dir: Dir, meta: &Meta, body: &Body, data: &mut dyn Read) -> io::Result<Self> {
        let staged = Self::reserve(dir);
        match body {
            Body::Special { target, device } => meta.create_special(&staged.dir, &staged.name, &target.0, *device)?,
            Body::Inline(layout) => {
                staged.dir.check_room(layout.bytes())?;
                let file = staged.dir.create(&staged.name)?;
                layout.write(data, &file)?;
                meta.apply(&file)?;
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        }
        Ok(staged)
    }

    /// Waits until the content of these staged files is on disk.
    pub(super) fn sync_all(dir: &Dir, names: &[Vec<u8>]) -> io::Result<()> {
        if names.len() > FEW_FILES {
            return Ok(syncfs(dir)?);
        }
        for name in names {
            if dir.stat(name)?.is_some_and(|stat| stat.kind().is_file()) {
                dir.read(name)?.sync_all()?;
            }
        }
        Ok(())
    }

    /// A further name in `staging` for the file `name` of `dir`.
    pub(super) fn link(dir: &Dir, name: &[u8], staging: &Dir) -> io::Result<Self> {
        let staged = Self::reserve(staging.clone());
        dir.link(name, staging, &staged.name).map(|()| staged)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.stays {
            let _ = self.dir.unlink(&self.name);
        }
    }
}
