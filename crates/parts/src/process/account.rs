//! The user that a server runs as.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Uid, User};

/// An entry of the user database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The user's name.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
}

impl Account {
    /// Looks a user up by name.
    ///
    /// # Errors
    /// If there is no such user.
    pub fn named(name: &str) -> Result<Self, String> {
        let user = User::from_name(name).map_err(|error| format!("cannot look up the user {name}: {error}"))?;
        user.map(Self::of).ok_or_else(|| format!("the user {name} does not exist"))
    }

    /// The owner of a file or directory.
    ///
    /// # Errors
    /// If the file or its owner does not exist.
    pub fn owner_of(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let uid = fs::metadata(path).map_err(|error| format!("{shown}: {error}"))?.uid();
        let user = User::from_uid(Uid::from_raw(uid)).map_err(|error| format!("cannot look up user {uid}: {error}"))?;
        user.map(Self::of).ok_or_else(|| format!("{shown} belongs to user {uid}, who does not exist"))
    }

    fn of(user: User) -> Self {
        Self { name: user.name, uid: user.uid.as_raw(), gid: user.gid.as_raw() }
    }
}
