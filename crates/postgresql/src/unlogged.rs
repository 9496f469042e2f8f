//! Protects the unlogged tables of a database that hastmon takes over. They survive a clean restart, but hastmon starts
//! every server as a standby, which empties them.

use std::path::{Path, PathBuf};

use hastmon_replica::{CopyState, Refusal, Remedy, Report, public};

use super::cluster::Cluster;
use super::control::Control;
use super::files;
use super::instance::Instance;
use super::unlogged_files::UnloggedFiles;

/// Whether an unlogged table has pages, or that cannot be ruled out. The files cover all databases, without a login.
pub(super) fn may_have_rows(instance: &Instance) -> bool {
    has_rows(&instance.data, instance.major().unwrap_or_default()) != Ok(false)
}

fn has_rows(data: &Path, major: u32) -> Result<bool, String> {
    Ok(!UnloggedFiles::default().with_rows(database_directories(data, major)?)?.is_empty())
}

/// The OIDs of the databases in which an unlogged table has pages.
pub(super) fn databases_with_rows(instance: &Instance, known: &mut UnloggedFiles) -> Result<Vec<String>, String> {
    let found = known.with_rows(database_directories(&instance.data, instance.major().unwrap_or_default())?)?;
    Ok(found.iter().map(|directory| files::name(directory).to_owned()).collect())
}

fn database_directories(data: &Path, major: u32) -> Result<Vec<PathBuf>, String> {
    let mut databases = files::list(&data.join("base"))?;
    for tablespace in files::list(&data.join("pg_tblspc"))? {
        for version in files::list(&tablespace)? {
            if files::name(&version).starts_with(&format!("PG_{major}_")) {
                databases.extend(files::list(&version)?);
            }
        }
    }
    databases.retain(|path| files::name(path).parse::<u32>().is_ok());
    Ok(databases)
}

/// Whether a stopped server has rows that a start as a primary would keep. After a crash they are lost in any case.
pub(super) fn survive_restart(instance: &Instance, control: Control) -> bool {
    control.final_position().is_some() && may_have_rows(instance)
}

/// The report has no position, so that the first start waits for this copy.
pub(super) fn refused(refusal: Refusal, cluster: &Cluster, is_running: bool) -> Report {
    let (state, first) =
        if is_running { ("running outside hastmon", "") } else { ("stopped", "start it by hand and ") };
    let mut detail = refusal.explain(&cluster.resource, &cluster.node);
    detail.text = format!("the server is left {state}, because it has unlogged tables: {}", detail.text);
    detail.remedies.insert(0, Remedy::advice(public!("To keep them, {first}use ALTER TABLE ... SET LOGGED")));
    Report { state: CopyState::Failed, detail: Some(detail), refused: Some(refusal), ..Report::default() }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_pages_of_unlogged_tables_of_this_version_count() {
        for (directory, init, main, expected) in [
            ("base/5", Some(""), "page", true),
            ("pg_tblspc/9/PG_15_1/5", Some(""), "page", true),
            ("pg_tblspc/9/PG_14_1/5", Some(""), "page", false),
            ("base/5", Some(""), "", false),
            ("base/5", Some("index"), "index", false),
            ("base/5", None, "page", false),
        ] {
            let data = tempfile::tempdir().unwrap();
            let database = data.path().join(directory);
            fs::create_dir_all(&database).unwrap();
            fs::write(database.join("7"), main).unwrap();
            if let Some(init) = init {
                fs::write(database.join("7_init"), init).unwrap();
            }
            assert_eq!(has_rows(data.path(), 15), Ok(expected), "{directory} {init:?} {main}");
        }
    }
}
