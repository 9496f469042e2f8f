//! The system user of a service. All work on the service's files is done as that user, because root must not follow
//! links or run programs that the user controls.

use std::ffi::{CString, OsStr};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use nix::unistd::{self, Gid, Group, Uid, User, geteuid};
use rustix::fs::Mode;

use crate::files;
use crate::place::Place;
use crate::program::{PATH, now, run};

#[cfg(test)]
mod tests;

/// The time limit for `getent` and `id`, which may ask a directory server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The C library of a static build reads only /etc/passwd and /etc/group, so `getent` is asked for other names.
const IS_STATIC: bool = cfg!(target_feature = "crt-static");

/// An entry of the user database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The user's name.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
    /// The IDs of all groups of the user.
    pub groups: Vec<u32>,
    /// The home directory.
    pub home: PathBuf,
    /// The login shell.
    pub shell: PathBuf,
}

impl Account {
    /// Looks a user up by name or number.
    ///
    /// # Errors
    /// If there is no such user.
    pub fn named(name: &str) -> Result<Self, String> {
        Self::find(name)?.ok_or_else(|| format!("the user {name} does not exist"))
    }

    /// Like [`named`](Self::named), but `None` if there is no such user.
    pub fn find(name: &str) -> Result<Option<Self>, String> {
        let found = name.parse().map_or_else(|_| User::from_name(name), |id| User::from_uid(Uid::from_raw(id)));
        let Some(user) = found.map_err(|error| format!("cannot look up the user {name}: {error}"))? else {
            return if IS_STATIC { Self::find_until(name, PATH.as_ref(), now() + LOOKUP_TIMEOUT) } else { Ok(None) };
        };
        let groups = CString::new(user.name.as_str()).ok().and_then(|name| unistd::getgrouplist(&name, user.gid).ok());
        let groups = groups.unwrap_or_else(|| vec![user.gid]).iter().map(|group| group.as_raw()).collect();
        let (uid, gid) = (user.uid.as_raw(), user.gid.as_raw());
        Ok(Some(Self { name: user.name, uid, gid, groups, home: user.dir, shell: user.shell }))
    }

    /// Looks a user up with the programs in `path`. Unlike the C library, they can be stopped at a deadline.
    pub fn find_until(name: &str, path: &OsStr, until: Duration) -> Result<Option<Self>, String> {
        let entry = ask(["getent", "passwd"], name, path, until)?;
        let [name, _, uid, gid, _, home, shell] = entry.split(':').collect::<Vec<_>>()[..] else { return Ok(None) };
        let (Ok(uid), Ok(gid)) = (uid.parse(), gid.parse()) else { return Ok(None) };
        let groups = ask(["id", "-G"], name, path, until)?.split_whitespace().flat_map(str::parse).collect();
        Ok(Some(Self { name: name.to_owned(), uid, gid, groups, home: home.into(), shell: shell.into() }))
    }

    /// The owner of a file or directory.
    ///
    /// # Errors
    /// If the file or its owner does not exist, or one user's link leads to the file of another user, except root.
    pub fn owner_of(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let owner = Place::find(path).and_then(|place| match place.owner()? {
            0 => Ok(0),
            uid => place.check_authors(uid).map(|()| uid),
        });
        let uid = owner.map_err(|error| format!("{shown}: {error}"))?;
        Self::find(&uid.to_string())?.ok_or_else(|| format!("{shown} belongs to user {uid}, who does not exist"))
    }

    /// Runs `work` with this user's credentials. On Linux, threads and programs that it starts have them for good.
    /// Elsewhere the whole process has them until `work` returns, so `work` must start neither.
    pub fn act<T: Send>(&self, work: impl FnOnce() -> Result<T, String> + Send) -> Result<T, String> {
        if geteuid().as_raw() == self.uid {
            return work();
        }
        // With the box and without a result, `switch` is compiled once instead of for each caller.
        let mut result = Err(String::new());
        let work: Box<dyn FnOnce() + Send> = Box::new(|| result = work());
        self.switch(work).map_err(|error| format!("cannot act as the user {}: {error}", self.name))?;
        result
    }

    #[cfg(target_os = "linux")]
    fn switch<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
        let (uid, gid) = (Uid::from_raw(self.uid), Gid::from_raw(self.gid));
        let work = || {
            set_thread_groups(&self.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
            set_thread_res_gid(gid, gid, gid)?;
            set_thread_res_uid(uid, uid, uid)?;
            Ok(work())
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn switch<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        let (uid, gid, groups) = (geteuid(), unistd::getegid(), unistd::getgroups()?);
        self.set_groups(self.gid)?;
        let entered = unistd::setegid(self.gid.into()).and_then(|()| unistd::seteuid(self.uid.into()));
        let result = entered.map(|()| work());
        unistd::seteuid(uid)?;
        unistd::setgroups(&groups)?;
        unistd::setegid(gid)?;
        Ok(result?)
    }

    /// Gives this process the user's groups, with `primary` in place of the user's primary group.
    pub fn set_groups(&self, primary: u32) -> nix::Result<()> {
        let others = self.groups.iter().copied().filter(|group| ![self.gid, primary].contains(group));
        // FreeBSD takes the first one as the effective group.
        unistd::setgroups(&[primary].into_iter().chain(others).map(Gid::from_raw).collect::<Vec<_>>())
    }

    /// Creates a private directory for this user, unless it exists. Its parent may be writable only for root.
    pub fn create_directory(&self, path: &Path) -> Result<(), String> {
        self.create_at(Place::find(path), path)
    }

    /// Like [`create_directory`](Self::create_directory), for the real name of `path` with `suffix` added.
    pub fn create_directory_beside(&self, path: &Path, suffix: &str) -> Result<(), String> {
        self.create_at(Place::find(path).map(|place| place.beside(suffix)), &files::sibling(path, "", suffix))
    }

    fn create_at(&self, place: io::Result<Place>, shown: &Path) -> Result<(), String> {
        let failed = |error| format!("cannot create {}: {error}", shown.display());
        let place = place.map_err(failed)?;
        // Where the user may write, the user could swap a directory between root's mkdir and chown.
        if place.owner().is_ok() || self.act(|| Ok(fs::DirBuilder::new().mode(0o700).create(&place.path).is_ok()))? {
            return Ok(());
        }
        let Some(created) = place.create_directory(Mode::RWXU).map_err(failed)? else { return Ok(()) };
        // An empty directory has only `.` and `..`.
        if rustix::fs::Dir::read_from(&created).map_or(true, |mut entries| entries.nth(2).is_some()) {
            return Err(failed(ErrorKind::DirectoryNotEmpty.into()));
        }
        fchown(created, Some(self.uid), Some(self.gid)).map_err(failed)
    }

    /// A command without hastmon's environment, and with untranslated messages.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env_clear().current_dir("/").env("PATH", PATH).env("HOME", &self.home).env("USER", &self.name);
        command.env("LC_MESSAGES", "C").envs(env::var_os("LANG").map(|value| ("LANG", value)));
        command
    }
}

/// Looks a group up by name or number. `None` if there is no such group.
///
/// # Errors
/// If the look-up fails.
pub fn find_group(name: &str) -> Result<Option<u32>, String> {
    let found = name.parse().map_or_else(|_| Group::from_name(name), |id| Group::from_gid(Gid::from_raw(id)));
    let found = found.map_err(|error| format!("cannot look up the group {name}: {error}"))?;
    if found.is_some() || !IS_STATIC {
        return Ok(found.map(|group| group.gid.as_raw()));
    }
    let entry = ask(["getent", "group"], name, PATH.as_ref(), now() + LOOKUP_TIMEOUT)?;
    Ok(entry.split(':').nth(2).and_then(|id| id.parse().ok()))
}

/// A program's answer about a name. Empty if the name is unknown, or the program is not installed.
fn ask([program, query]: [&str; 2], name: &str, path: &OsStr, until: Duration) -> Result<String, String> {
    // Not every getent understands `--`.
    if name.starts_with('-') {
        return Ok(String::new());
    }
    match run(Command::new(program).args([query, name]).env("PATH", path), Some(until.saturating_sub(now()))) {
        Ok(ended) if ended.status.is_some() => Ok(ended.output.trim().to_owned()),
        Ok(_) => Err(format!("cannot look up {name}: {program} did not finish in time")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("cannot look up {name}: {program}: {error}")),
    }
}
