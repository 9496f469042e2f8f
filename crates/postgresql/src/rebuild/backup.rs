//! Clones from a backup with the administrator's command, which spares the primary the load of `pg_basebackup`.

use std::path::Path;
use std::process::Command;

use super::contents::STAGING;
use super::mark::Mark;
use crate::instance::Instance;
use crate::side::Entry;

/// Runs the command, checks the result, and gives it the layout of a clone by `pg_basebackup`. It is one script because
/// it outlives hastmon. pgBackRest writes the path of the directory into `restore_command`.
const SCRIPT: &str = r#"set -e; umask 077
command=$1 bin=$2 database=$3 wal=$4
mkdir -p "$PGDATA" "$wal"
/bin/sh -c "$command" || { echo "error: the clone command has exited with $?"; exit 1; }
cd "$PGDATA"
"$bin/pg_controldata" | grep -q "identifier: *$database\$" || { echo "error: the backup is not of the primary's database"; exit 1; }
[ ! -L pg_wal ] || { echo "error: the clone command has made pg_wal a link: use waldir= instead"; exit 1; }
mkdir -p pg_wal
find pg_wal -mindepth 1 -maxdepth 1 -exec mv -t "$wal" {} +
rm -f recovery.signal standby.signal postmaster.opts postmaster.pid
[ ! -f postgresql.auto.conf ] || sed -i "s|/${PGDATA##*/}||g" postgresql.auto.conf
sync -f . "$wal"
: >"$0"
"#;

/// The command for the next clone. After a clone that has not led to a streaming standby, the primary is copied.
pub(super) fn next_command(instance: &Instance) -> Option<String> {
    let command = instance.option("clone")?;
    let marks = instance.marks();
    let earlier = Mark::intact(&marks.rebuilding).or_else(|| Mark::unproven(&marks));
    if earlier.is_some_and(|mark| mark.is_from_backup()) {
        eprintln!(
            "the clone from the backup has failed, so the primary is copied instead; see {}",
            instance.path(Entry::EarlierRebuildLog).display()
        );
        return None;
    }
    Some(command.to_owned())
}

/// The process that runs `command`, and creates `success` if it has delivered a copy of `database`.
pub(super) fn process(instance: &Instance, command: &str, bin: &Path, database: &str, success: &Path) -> Command {
    let mut shell = instance.account.command(Path::new("/bin/sh"));
    shell.args(["-c", SCRIPT]).arg(success).arg(command).arg(bin).arg(database);
    shell.arg(instance.data.join("pg_wal").join(STAGING)).env("PGDATA", instance.data.join(STAGING));
    shell
}
