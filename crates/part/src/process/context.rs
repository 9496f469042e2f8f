//! The user, working directory and environment of a program. The launcher applies them last, because it needs root to
//! record the process.

use std::path::Path;
use std::process::Command;

use hastmon_sys::account::{Account, find_group};
use nix::unistd;
use rustix::fs::Mode;

/// The prefix of the variables that carry a context to the launcher. The program's own variables get it too, so that
/// one such as `LD_PRELOAD` does not affect the launcher.
const PREFIX: &str = "HASTMON_LAUNCH_";

/// The circumstances in which a program runs. The default is hastmon's user and environment, in `/`.
#[derive(Clone, Default)]
pub struct Context {
    /// The name or number of the user.
    pub user: Option<String>,
    /// The name or number of the group; by default that of the user.
    pub group: Option<String>,
    /// The working directory.
    pub directory: Option<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// Other users have no access to the files that the program creates.
    pub has_private_files: bool,
}

impl Context {
    /// The variables to set for the launcher.
    pub(super) fn variables(&self) -> impl Iterator<Item = (String, &str)> {
        let options = [("USER", &self.user), ("GROUP", &self.group), ("DIRECTORY", &self.directory)];
        let options =
            options.into_iter().filter_map(|(name, value)| Some((format!("{PREFIX}{name}"), value.as_deref()?)));
        let options = options.chain(self.has_private_files.then(|| (format!("{PREFIX}PRIVATE"), "1")));
        options.chain(self.environment.iter().map(|(name, value)| (format!("{PREFIX}ENV_{name}"), value.as_str())))
    }

    /// In the launcher: the context that [`variables`](Self::variables) describes.
    pub(super) fn inherited() -> Self {
        let [user, group, directory] =
            ["USER", "GROUP", "DIRECTORY"].map(|name| std::env::var(format!("{PREFIX}{name}")).ok());
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.to_str()?.strip_prefix(PREFIX)?.strip_prefix("ENV_")?.to_owned(), value.into_string().ok()?))
        });
        Self {
            user,
            group,
            directory,
            environment: environment.collect(),
            has_private_files: std::env::var_os(format!("{PREFIX}PRIVATE")).is_some(),
        }
    }

    /// Looks up the user and the group.
    pub(super) fn identity(&self) -> Result<(Option<Account>, Option<u32>), String> {
        let missing = |kind, name| format!("there is no {kind} {name} on this host");
        let user =
            self.user.as_ref().map(|name| Account::find(name)?.ok_or_else(|| missing("user", name))).transpose()?;
        let group = self.group.as_ref().map(|name| find_group(name)?.ok_or_else(|| missing("group", name)));
        let group = group.transpose()?.or(user.as_ref().map(|user| user.gid));
        Ok((user, group))
    }

    /// A warning if the working directory is missing. An earlier part may still provide it.
    pub(super) fn missing_directory(&self) -> Option<String> {
        let directory = self.directory.as_ref().filter(|directory| !Path::new(directory).is_dir())?;
        Some(format!("there is no directory {directory}: create it, unless an earlier part provides it"))
    }

    /// Changes the identity and directory of this process, and the environment of `command`.
    pub(super) fn enter(&self, command: &mut Command) -> Result<(), String> {
        if self.has_private_files {
            rustix::process::umask(Mode::WGRP | Mode::RWXO);
        }
        let (user, group) = self.identity()?;
        if let Some(group) = group {
            unistd::setgid(group.into()).map_err(|error| format!("cannot change to group {group}: {error}"))?;
        }
        if let Some((user, group)) = user.zip(group) {
            if user.uid != unistd::geteuid().as_raw() {
                user.set_groups(group)
                    .and_then(|()| unistd::setuid(user.uid.into()))
                    .map_err(|error| format!("cannot change to user {}: {error}", user.name))?;
            }
            command.env("HOME", &user.home).env("USER", &user.name).env("LOGNAME", &user.name);
        }
        if let Some(directory) = &self.directory {
            std::env::set_current_dir(directory)
                .map_err(|error| format!("cannot change to directory {directory}: {error}"))?;
            command.env("PWD", directory);
        }
        self.variables().for_each(|(name, _)| _ = command.env_remove(name));
        command.envs(self.environment.iter().cloned());
        Ok(())
    }
}
