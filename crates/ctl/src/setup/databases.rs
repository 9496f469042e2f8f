//! Asks whether a database may move as files, and then adds `databases=allow` to its `directory` line.

use std::io::{self, IsTerminal as _};

use hastmon_core::config::Part;
use hastmon_directory::first_database;

use crate::cli::SetupArgs;

/// The option, as it is appended to an entry of [`SetupArgs::directories`].
pub(super) const OPTION: &str = " databases=allow";

const CHOICES: &str = "\
A database can move in these ways. A switchover loses nothing in any of them:
  - With a `postgresql` or `mariadb` line, for a server on the host. A failover loses no commit.
    Recommended if no commit may be lost.
  - As files, with databases=allow. A failover loses the commits of the last seconds, at most max_lag (60 s).
    The server then recovers as after a power loss. See docs/databases-as-files.md for its limits.
  - With `drbd`, which needs a spare disk. A failover loses no commit.
";

/// Adds the option to each directory that holds a database on this host, if the operator agrees.
///
/// # Errors
/// If the terminal cannot be read.
pub(super) fn allow_found(wanted: &mut SetupArgs) -> io::Result<()> {
    let parts: Vec<Part> = wanted.replicated_parts().into_iter().filter(Part::has_files).collect();
    for (at, part) in parts.iter().enumerate() {
        let is_decided = wanted.directories.get(at).is_some_and(|typed| typed.contains(" databases="));
        if !is_decided
            && let Some(found) = first_database(part)
            && agrees(&found, wanted)?
            && let Some(typed) = wanted.directories.get_mut(at)
        {
            typed.push_str(OPTION);
        }
    }
    Ok(())
}

/// Prints the `finding`, which is a sentence without its full stop, and returns whether databases may move as files.
/// Only the first call states the choices and asks. `--yes` agrees, and without a terminal the answer is no.
///
/// # Errors
/// If the terminal cannot be read.
pub(super) fn agrees(finding: &str, wanted: &mut SetupArgs) -> io::Result<bool> {
    eprintln!("{finding}.");
    if let Some(answer) = wanted.allows_databases {
        return Ok(answer);
    }
    eprint!("{CHOICES}");
    let mut answer = String::new();
    if wanted.deploy.yes {
        eprintln!("The database will move as files, because of --yes.");
    } else if io::stdin().is_terminal() {
        eprint!("Type yes to move it as files\n> ");
        io::stdin().read_line(&mut answer)?;
    } else {
        eprintln!("There is no terminal to ask on. To move it as files, add --yes.");
    }
    Ok(*wanted.allows_databases.insert(wanted.deploy.yes || answer.trim() == "yes"))
}
