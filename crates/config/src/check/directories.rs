//! Checks that no replicated directory overlaps another, a database, or a file system that moves.

use alloc::vec::Vec;

use super::super::diagnostic::Problems;
use super::super::directory::{DirectoryOptions, contains};
use super::super::params::Scope;
use super::super::problem::Problem;
use super::super::program::Part;
use super::super::syntax::Section;

pub(super) fn check(file: &Section, problems: &mut Problems) {
    let sections = file.sections(Scope::Resource).flat_map(Section::with_nodes);
    let lines: Vec<_> = sections.flat_map(|section| &section.parts).collect();
    for line in lines.iter().filter(|line| line.part.has_files()) {
        if let Some(why) = lines.iter().find_map(|other| overlap(&line.part, &other.part)) {
            problems.report(line.value.clone(), &Problem::InvalidDirectory(why));
        }
    }
}

/// Whether a `directory` part copies `path`. Only patterns without wildcards count as exclusions.
fn copies(directory: &Part, path: &str) -> bool {
    let Part::Replicated { path: root, options, .. } = directory else { return false };
    let Some(rest) = path.strip_prefix(root.as_str()).filter(|_| contains(root, path)) else { return false };
    let excludes = DirectoryOptions::of(options).excludes;
    !excludes.iter().any(|pattern| contains(pattern.trim_matches('/'), rest.trim_start_matches('/')))
}

fn overlap(directory: &Part, other: &Part) -> Option<&'static str> {
    let own = directory.data_location()?;
    let overlaps = |path: &str| contains(path, own) || copies(directory, path);
    if let Part::Filesystem { directory: mount_point, .. } = other {
        let why = "this directory overlaps a `filesystem`, which is mounted only on the primary: remove this line, or exclude the mount point";
        return overlaps(mount_point).then_some(why);
    }
    let theirs = other.data_location()?;
    if other.has_files() {
        let why = "this directory lies inside that of another `directory` line: remove this line";
        return (theirs != own && copies(other, own)).then_some(why);
    }
    let why = "this directory overlaps the data of a database, which a copy of its files would damage: name another directory, or add exclude=/SUBDIRECTORY";
    overlaps(theirs).then_some(why)
}
