//! The system user that runs the server. All work on the server's files is done as that user: root must not follow
//! links or run programs that the database's user controls, and peer authentication needs that identity.

use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use nix::unistd::{Uid, User, geteuid};

use crate::program::PATH;

/// The user that distributions create for PostgreSQL.
const DEFAULT_USER: &str = "postgres";

/// A system user. The database has a superuser of the same name.
#[derive(Clone, Debug)]
pub(super) struct Account {
    pub(super) name: String,
    pub(super) uid: u32,
    gid: u32,
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux has credentials per thread"))]
    groups: Vec<u32>,
    home: PathBuf,
}

impl Account {
    /// Finds the named user, or else the owner of the data directory.
    pub(super) fn find(name: Option<&str>, data: &Path) -> Result<Self, String> {
        let owner = fs::metadata(data).map_or(geteuid(), |directory| Uid::from_raw(directory.uid()));
        let (found, wanted) = match name.or(owner.is_root().then_some(DEFAULT_USER)) {
            Some(name) => (User::from_name(name), name.to_owned()),
            None => (User::from_uid(owner), owner.to_string()),
        };
        let user = found
            .map_err(|error| format!("cannot look up the user {wanted}: {error}"))?
            .ok_or_else(|| format!("there is no user {wanted}: install PostgreSQL, or set user=NAME"))?;
        if user.uid.is_root() {
            return Err("PostgreSQL does not run as root: set user=NAME to another user".to_owned());
        }
        let groups = std::ffi::CString::new(user.name.as_str())
            .ok()
            .and_then(|name| nix::unistd::getgrouplist(&name, user.gid).ok());
        let groups = groups.unwrap_or_default().iter().map(|group| group.as_raw()).collect();
        Ok(Self { name: user.name, uid: user.uid.as_raw(), gid: user.gid.as_raw(), groups, home: user.dir })
    }

    /// Runs `work` in a thread with this user's credentials. Threads and programs that it starts inherit them.
    pub(super) fn act<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
        let failed = |error: io::Error| format!("cannot act as the user {}: {error}", self.name);
        thread::scope(|scope| {
            let work = || self.enter().map_err(failed).and_then(|()| work());
            let thread = thread::Builder::new().spawn_scoped(scope, work).map_err(failed)?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    #[cfg(target_os = "linux")]
    fn enter(&self) -> io::Result<()> {
        use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
        if geteuid().as_raw() == self.uid {
            return Ok(());
        }
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        set_thread_groups(&self.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
        set_thread_res_gid(gid, gid, gid)?;
        Ok(set_thread_res_uid(uid, uid, uid)?)
    }

    #[cfg(not(target_os = "linux"))]
    fn enter(&self) -> io::Result<()> {
        Err(io::Error::other("the postgresql part works only on Linux"))
    }

    /// Creates a private directory for this user, unless it exists. Its parent may be writable only for root.
    pub(super) fn create_directory(&self, path: &Path) -> Result<(), String> {
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|()| lchown(path, Some(self.uid), Some(self.gid))),
        }
        .map_err(|error| format!("cannot create {}: {error}", path.display()))
    }

    /// A command without hastmon's environment, and with untranslated messages.
    pub(super) fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().current_dir("/").env("PATH", PATH).env("HOME", &self.home).env("USER", &self.name);
        command.env("LC_MESSAGES", "C").envs(env::var_os("LANG").map(|value| ("LANG", value)));
        command
    }
}
