//! What leads from a daemon to the next one if that is started with other options: the state directory says beside which pidfile the workers are, and a
//! note beside the control socket tells hastmonctl the options. The files of the workers themselves are not in the state directory: they must be gone
//! after a boot, and a disk that is full or hangs must hold up no `stop`.

use std::path::{Path, PathBuf};

use crate::cli::{DEFAULT_PIDFILE, DaemonArgs};
use crate::config_file::quoted;
use crate::file_name::{beside, locks_beside};
use crate::note;
use crate::os::pidfile::Pidfile;

pub(super) struct Trail {
    /// The pidfile beside which the workers have their files.
    pub(super) workers: PathBuf,
    /// Where that is not the one of this daemon: no other daemon shall take it, and them with it.
    earlier: Option<Pidfile>,
    notes: [PathBuf; 2],
}

impl Trail {
    /// Follows that of the daemon before, and leaves its own. To be called while pidfile and state directory are locked.
    pub(super) fn follow(
        pidfile: &Path,
        statedir: &Path,
        control: &str,
        acquire: impl FnOnce(&Path) -> Option<Pidfile>,
    ) -> Self {
        let path = statedir.join("workers");
        // A copy of the directory is another daemon's.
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
        Self { workers, earlier, notes: [path, beside(&absolute(control.as_ref()), "options")] }
    }

    /// Notes those that hastmonctl does not have itself. To be called when the control socket is this daemon's.
    pub(super) fn note_options(&self, args: &DaemonArgs) {
        let option = |name, path: &Path| format!(" {name} {}", quoted(&absolute(path).to_string_lossy()));
        let options = [
            (args.pidfile != Path::new(DEFAULT_PIDFILE)).then(|| option("-P", &args.pidfile)),
            args.statedir.as_deref().map(|statedir| option("-s", statedir)),
            args.legacy_peers.then(|| " --legacy-peers".to_string()),
        ];
        let [_, path] = &self.notes;
        // It is for advice alone.
        let _ = note::write(path, &options.into_iter().flatten().collect::<String>());
    }

    /// Removes it, unless the next daemon has something to find.
    pub(super) fn end(self) {
        // One that stays is taken over.
        let _ = self.earlier.map(Pidfile::remove);
        let [workers, options] = &self.notes;
        if !is_in_use(&self.workers) {
            note::remove(workers);
        }
        // Roles are left only for a daemon that is to follow.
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
