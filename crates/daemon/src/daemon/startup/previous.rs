//! Lets the next daemon find this one's workers even if it is started with other options. A file in the state directory
//! names the pidfile beside which the workers are, and a file beside the control socket tells hastmonctl the options.
//! The workers' own files are not in the state directory: they must be gone after a boot, and a full or hanging disk
//! must not block a `stop`.

use std::path::{Path, PathBuf};

use hastmon_host::cli::{DEFAULT_PIDFILE, DaemonArgs};
use hastmon_host::config_file::shell_quote;
use hastmon_host::os::pidfile::Pidfile;
use hastmon_host::store::file_name::{beside, locks_beside};
use hastmon_host::store::note;

pub(super) struct WorkerLocation {
    /// The pidfile beside which the workers have their files.
    pub(super) workers: PathBuf,
    /// The lock on that pidfile if it is not this daemon's own, so that no other daemon takes it and the workers with
    /// it.
    earlier: Option<Pidfile>,
    files: [PathBuf; 2],
}

impl WorkerLocation {
    /// Reads the previous daemon's pointer and writes this daemon's. Call it while the pidfile and the state directory
    /// are locked.
    pub(super) fn follow(
        pidfile: &Path,
        statedir: &Path,
        control: &str,
        acquire: impl FnOnce(&Path) -> Option<Pidfile>,
    ) -> Self {
        let path = statedir.join("workers");
        // The file starts with the directory's path, because a copy of the directory belongs to another daemon.
        let title = format!("{}\n", statedir.canonicalize().unwrap_or_default().display());
        let noted = note::read(&path).and_then(|(text, _)| text.strip_prefix(&title).map(PathBuf::from));
        let earlier = noted.as_deref().filter(|noted| *noted != pidfile && is_in_use(noted));
        let earlier = earlier.and_then(acquire);
        let workers = earlier.as_ref().map_or(pidfile, Pidfile::path).to_owned();
        if noted.as_ref() != Some(&workers)
            && let Err(error) = note::write(&path, &format!("{title}{}", workers.display()))
        {
            log::info!("cannot write {}: {error}; the next daemon needs the same -P", path.display());
        }
        Self { workers, earlier, files: [path, beside(&absolute(control.as_ref()), "options")] }
    }

    /// Saves the options that hastmonctl cannot know. Call it once this daemon owns the control socket.
    pub(super) fn save_options(&self, args: &DaemonArgs) {
        let option = |name, path: &Path| format!(" {name} {}", shell_quote(&absolute(path).to_string_lossy()));
        let options = [
            (args.pidfile != Path::new(DEFAULT_PIDFILE)).then(|| option("-P", &args.pidfile)),
            args.statedir.as_deref().map(|statedir| option("-s", statedir)),
            args.legacy_peers.then(|| " --legacy-peers".to_string()),
        ];
        let [_, path] = &self.files;
        // The file is only used for advice, so errors are ignored.
        let _ = note::write(path, &options.into_iter().flatten().collect::<String>());
    }

    /// Removes the pointer files, unless the next daemon needs them.
    pub(super) fn end(self) {
        // A pidfile that cannot be removed is taken over by the next daemon.
        let _ = self.earlier.map(Pidfile::remove);
        let [workers, options] = &self.files;
        if !is_in_use(&self.workers) {
            note::remove(workers);
        }
        // The roles file remains only if another daemon is to follow.
        if !beside(&self.workers, "roles").exists() {
            note::remove(options);
        }
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn is_in_use(pidfile: &Path) -> bool {
    beside(pidfile, "roles").exists() || !locks_beside(pidfile).is_empty()
}
