//! The stored form of a trial: one line of JSON, then the previous and the new files. All functions here may block.

use std::path::Path;
use std::{fs, io};

use hastmon_cluster::rollout::guard::Record;
use hastmon_host::config_file::install;
use hastmon_host::config_file::snapshot::Snapshot;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::migrate;
use crate::daemon::part_checks::RunningParts;

/// The name of the file in the state directory.
const NAME: &str = "config.trial";

/// The two sets of files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sets {
    pub(super) old: Snapshot,
    pub(super) new: Snapshot,
}

#[derive(Serialize, Deserialize)]
struct Header {
    record: Record,
    lengths: (usize, usize),
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    adopted: Vec<RunningParts>,
}

/// Only an open trial keeps the files, which hold secrets.
pub(super) fn save(statedir: &Path, record: &Record, sets: &Sets, adopted: Vec<RunningParts>) -> Result<(), String> {
    let (old, new) = if record.phase.is_open() { (sets.old.text(), sets.new.text()) } else { ("", "") };
    let header = serde_json::to_string(&Header { record: record.clone(), lengths: (old.len(), new.len()), adopted });
    let text = Zeroizing::new([&header.map_err(|error| error.to_string())?, "\n", old, new].concat());
    install::save(&statedir.join(NAME), &Snapshot::from_text(&text))
}

/// A damaged file is logged and ignored, because the daemon must start.
pub(super) fn read(statedir: &Path) -> Option<(Record, Sets, Vec<RunningParts>)> {
    let path = statedir.join(NAME);
    match fs::read_to_string(&path)
        .and_then(|text| parse(&Zeroizing::new(text)).ok_or(io::ErrorKind::InvalidData.into()))
    {
        Err(error) if path.exists() => {
            log::error!(
                "cannot read {}: {error}. An interrupted apply is not undone here: see hastmonctl cluster",
                path.display()
            );
            None
        }
        found => found.ok(),
    }
}

fn parse(text: &str) -> Option<(Record, Sets, Vec<RunningParts>)> {
    let (header, files) = text.split_once('\n')?;
    let Header { record, lengths, adopted } = serde_json::from_slice(&migrate::header(header)?).ok()?;
    let (old, new) = files.split_at_checked(lengths.0).filter(|(_, new)| new.len() == lengths.1)?;
    Some((record, Sets { old: Snapshot::from_text(old), new: Snapshot::from_text(new) }, adopted))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample is the first line as JSON, and the rest of the file.
    #[test]
    fn released_trials_are_read_and_written() {
        hastmon_testing::golden::assert_rewritten("trial.txt", |_, old| {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("config.trial");
            fs::write(&path, format!("{}\n{}", old[0], old[1].as_str().unwrap())).unwrap();
            let (record, sets, adopted) = read(directory.path()).ok_or("refused")?;
            fs::remove_file(&path).unwrap();
            save(directory.path(), &record, &sets, adopted)?;
            let text = fs::read_to_string(path).unwrap();
            let (header, files) = text.split_once('\n').unwrap();
            let mut new = serde_json::json!([serde_json::from_str::<serde_json::Value>(header).unwrap(), files]);
            // The samples with `earlier` have the nodes a, b and w, of which w kept no record.
            if old.pointer("/0/record/terms/earlier").is_some() {
                let nodes = &mut new[0]["record"]["terms"]["nodes"];
                assert_eq!(*nodes, serde_json::json!(["a", "b"]));
                nodes.as_array_mut().unwrap().push("w".into());
            }
            Ok(hastmon_testing::golden::with_dropped(new, old, &["earlier", "problem"]))
        });
    }
}
