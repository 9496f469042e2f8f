//! Converts the files of 1.0.0-beta.1, which later releases may have used without converting them.
//!
//! Each step finds its work on disk, and ends with one atomic change, so the migration can be interrupted and repeated.
//! A file that cannot be read is left alone, for [`Directory::read`] to report.

use std::fs;
use std::os::unix::fs::symlink;

use hastmon_part::store::kept::{Worth, remove_if_empty};
use hastmon_sys::files::sync_directory;

use super::control::{self, Control};
use super::directory::{Data, Directory};
use super::files::{self, cannot};
use super::instance::Instance;
use super::mounts;
use super::origin::{self, LastRole};
use super::side::{Entry, Found};

type Step = fn(&Instance, &str) -> Result<(), String>;

/// The marks come before the role, which depends on them.
pub(super) const STEPS: [Step; 4] = [complete_marks, restore_wal_link, record_standby, keep_old_data];

/// Call it as the server's user, while no rebuild runs. The rebuild script of that release outlives hastmon.
pub(super) fn run(instance: &Instance, node: &str) -> Result<(), String> {
    STEPS.iter().try_for_each(|step| step(instance, node))
}

/// The mark of a rebuild had only its first line. Later releases completed it with the ground `unknown`.
fn complete_marks(instance: &Instance, _: &str) -> Result<(), String> {
    let marks = instance.marks();
    for (entry, found) in [(Entry::Rebuilding, marks.rebuilding), (Entry::Rebuilt, marks.rebuilt)] {
        let Found::Present(text) = found else { continue };
        let words: Vec<&str> = text.split_whitespace().collect();
        let ([method, database, source, node], stage) = match words[..] {
            // 1.0.0-beta.1 saved the node's files and overwrote the data in place, also for a clone.
            [method, database, source, node] => ([method, database, source, node], "rewinding"),
            [method, database, source, node, stage, "unknown", ..] => ([method, database, source, node], stage),
            _ => continue,
        };
        // 1.0.0-beta.1 did not record a tool's success, so such a record would belong to another rebuild.
        files::remove(&instance.path(Entry::RebuildDone))?;
        // The approval must not pass to another database that has been put in place since.
        let is_same = Control::read(instance).is_some_and(|control| control.database.to_string() == database);
        let control_file = if is_same { control::file_identity(instance)? } else { String::new() };
        // The fork is unknown, and so is whether the old data has writes that no other copy has.
        let details = format!("{stage} accepted-loss {} 0 {control_file}", u64::MAX);
        files::replace(&instance.path(entry), format!("{method} {database} {source} {node}\n{details}\n"))?;
    }
    Ok(())
}

/// A clone removed the link `pg_wal`, and noted its target.
fn restore_wal_link(instance: &Instance, _: &str) -> Result<(), String> {
    let Ok(target) = fs::read_link(instance.path(Entry::Links).join("wal")) else { return Ok(()) };
    let (link, marks) = (instance.data.join("pg_wal"), instance.marks());
    let is_missing = marks.rebuilding.is_present() && instance.data.is_dir() && link.symlink_metadata().is_err();
    if !is_missing || mounts::check(instance, &marks).is_err() {
        return Ok(());
    }
    symlink(target, &link).and_then(|()| sync_directory(&instance.data)).map_err(cannot("create", &link))
}

/// A standby's standby.signal was empty. A primary is recognized by the mark of its promotion, as it is today.
fn record_standby(instance: &Instance, node: &str) -> Result<(), String> {
    if !fs::metadata(instance.standby_signal()).is_ok_and(|signal| signal.len() == 0) {
        return Ok(());
    }
    let Ok(Some(options)) = files::read(&instance.data.join("postmaster.opts")) else { return Ok(()) };
    match Directory::read(instance, node, false, false).1 {
        Ok(Directory::Data(Data { copy: Some(copy), role: LastRole::OutsideStandby, .. }))
            if !origin::is_foreign(instance, &options) =>
        {
            LastRole::Standby.record(instance, copy)
        }
        _ => Ok(()),
    }
}

/// A clone moved the old data to `old-DATABASE`.
fn keep_old_data(instance: &Instance, _: &str) -> Result<(), String> {
    let is_old = |name: &str| {
        let database = name.rsplit('-').next().and_then(|number| number.parse::<u64>().ok());
        database.is_some_and(|database| name == format!("old-{database}"))
    };
    for old in files::entries(&instance.side).filter(|path| is_old(files::name(path))) {
        let data = instance.kept().create(Worth::MaybeUnique, "old data", 0)?;
        let entry = data.parent().unwrap_or(&data);
        if let Err(error) = fs::rename(&old, &data) {
            remove_if_empty(entry);
            return Err(cannot("move", &old)(error));
        }
        sync_directory(entry).and_then(|()| sync_directory(&instance.side)).map_err(cannot("move", &old))?;
    }
    Ok(())
}

/// The tests of `rebuild` interrupt the migration of a rebuild.
#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tempfile::TempDir;

    use super::super::rebuild::Mark;
    use super::*;

    /// The control file's states of a primary and of a standby that were shut down.
    const PRIMARY: u8 = 1;
    const STANDBY: u8 = 2;

    /// A stopped copy of the database 0, as 9fd4a59 has left it.
    fn node(state: u8) -> (TempDir, Instance) {
        let root = tempfile::tempdir().unwrap();
        for directory in ["data/global", "data/pg_wal", "data.hastmon"] {
            fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        let instance = Instance::new(&root.path().join("data"), &[("user".into(), "nobody".into())]).unwrap();
        let control = [&[0; 16][..], &u32::from(state).to_ne_bytes(), &[0; 40]].concat();
        fs::write(instance.data.join("global/pg_control"), control).unwrap();
        let options = format!("postgres \"--config_file={}/postgresql.conf\"\n", instance.side.display());
        fs::write(instance.data.join("postmaster.opts"), options).unwrap();
        fs::write(instance.standby_signal(), "").unwrap();
        control::copy_id(&instance, "b", true).unwrap();
        (root, instance)
    }

    fn role(instance: &Instance) -> LastRole {
        Directory::read(instance, "b", false, false).1.unwrap().data().unwrap().role
    }

    #[test]
    fn standby_belongs_to_the_cluster_after_a_crash_at_any_step() {
        for count in 0..=STEPS.len() {
            let (_root, instance) = node(STANDBY);
            fs::write(instance.path(Entry::Rebuilt), "rewind 0 00000000000000ab a\n").unwrap();
            STEPS.iter().take(count).for_each(|step| step(&instance, "b").unwrap());
            run(&instance, "b").unwrap();
            assert!(Mark::unproven(&instance.marks()).unwrap().is_doubtful());
            assert_eq!(role(&instance), LastRole::Standby);
        }
        let (_root, instance) = node(STANDBY);
        assert_eq!(role(&instance), LastRole::OutsideStandby);
        for _ in 0..2 {
            run(&instance, "b").unwrap();
            assert_eq!(role(&instance), LastRole::Standby);
        }
    }

    #[test]
    fn other_servers_do_not_become_standbys_of_the_cluster() {
        let (_root, by_hand) = node(STANDBY);
        fs::write(by_hand.data.join("postmaster.opts"), "postgres\n").unwrap();
        let (_root, writer) = node(PRIMARY);
        let (_root, promoted) = node(PRIMARY);
        fs::write(promoted.path(Entry::Promoted), "").unwrap();
        for (instance, origin) in
            [(by_hand, LastRole::OutsideStandby), (writer, LastRole::OutsidePrimary), (promoted, LastRole::Primary)]
        {
            run(&instance, "b").unwrap();
            assert_eq!((role(&instance), files::text(&instance.standby_signal())), (origin, String::new()));
        }
    }

    #[test]
    fn approval_of_an_old_rebuild_covers_only_its_database() {
        for details in ["", "damaged unknown 18446744073709551615 0 \n"] {
            for database in [0, 7311] {
                let (_root, instance) = node(STANDBY);
                let text = format!("rewind {database} 00000000000000ab db-1\n{details}");
                fs::write(instance.path(Entry::Rebuilding), text).unwrap();
                run(&instance, "b").unwrap();
                let mark = Mark::unfinished(&instance, &instance.marks()).unwrap();
                assert_eq!(mark.map(|mark| mark.covers_data(&instance)), (database == 0).then_some(Ok(true)));
            }
        }
    }
}
