//! Reads the main configuration file and the files that it includes. `ConfigFiles` decides which files are needed.

use std::collections::HashSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};
use hastmon_core::config::{ConfigFiles, Include, MAX_FILE_LEN, MAX_FILES};
use zeroize::Zeroizing;

use crate::config_file::{secret_file, text_file};

/// As in a shell, `*` matches neither `/` nor a leading dot.
pub(super) const MATCH: MatchOptions =
    MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot: true };

/// Device and inode: the same for every path to one file.
type FileId = (u64, u64);

fn identity(file: &Metadata) -> FileId {
    (file.dev(), file.ino())
}

/// Reads a configuration with all its includes.
///
/// # Errors
/// If the main file cannot be read. Problems with an included file are reported later, at its `include` statement.
pub(crate) fn read(path: &Path) -> io::Result<ConfigFiles> {
    let files = ConfigFiles::new(&path.to_string_lossy(), text_file::read(path)?);
    let mut reader = IncludeReader {
        seen: fs::metadata(path).iter().map(identity).collect(),
        patterns: HashSet::new(),
        bytes_left: MAX_FILE_LEN.saturating_sub(files.length()),
        files,
    };
    while let Some(include) = reader.files.next_include() {
        match reader.resolve(&include) {
            Ok(found) => reader.files.add_included(&include, found),
            Err(why) => reader.files.fail_include(&include, why),
        }
    }
    reader.files.read_secrets(|name| secret_file::read(name, path));
    Ok(reader.files)
}

struct IncludeReader {
    files: ConfigFiles,
    /// The files that have been read.
    seen: HashSet<FileId>,
    /// The patterns that have been expanded. Each of many files may hold the same one, which finds nothing new.
    patterns: HashSet<PathBuf>,
    /// How many more bytes of text may be read.
    bytes_left: usize,
}

impl IncludeReader {
    /// The names and texts of the files that an `include` adds. The limits are checked before any of them is opened.
    fn resolve(&mut self, include: &Include) -> Result<Vec<(String, Zeroizing<String>)>, String> {
        let directory = Path::new(&include.included_from).parent().unwrap_or(Path::new("/"));
        let found = if include.path.contains('*') {
            self.expand(directory, include)?
        } else {
            self.named(directory.join(&include.path), include)?.into_iter().collect()
        };
        if self.seen.len() > MAX_FILES {
            return Err(too_many());
        }
        let bytes = found.iter().fold(0_u64, |sum, (_, file)| sum.saturating_add(file.len()));
        if bytes > text_file::max_file_size(self.bytes_left) {
            return Err(too_long());
        }
        found.into_iter().map(|(path, _)| self.read_one(&path)).collect()
    }

    /// The file of an `include` without a pattern, unless it adds nothing.
    fn named(&mut self, path: PathBuf, include: &Include) -> Result<Option<(PathBuf, Metadata)>, String> {
        let file = fs::metadata(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        if is_null(&file) {
            return Ok(None);
        }
        if file.is_dir() {
            return Err(format!(
                "it is a directory; to read its files write {}",
                Path::new(&include.path).join("*.conf").display()
            ));
        }
        if !file.is_file() {
            return Err(format!("{} is a pipe, a socket or a device, not a regular file", path.display()));
        }
        if self.seen.insert(identity(&file)) {
            return Ok(Some((path, file)));
        }
        if self.files.has(&path.to_string_lossy()) {
            return Err("it is read already".to_string());
        }
        self.files.warn_skipped(
            include,
            "this file was already read through another path, and is not read again".to_string(),
        );
        Ok(None)
    }

    /// The new files that match a pattern. A match that was already read is not an error, because a file may contain
    /// `include /etc/hastmon/*.conf` and match it.
    fn expand(&mut self, directory: &Path, include: &Include) -> Result<Vec<(PathBuf, Metadata)>, String> {
        let whole = directory.join(&include.path);
        if !self.patterns.insert(whole.clone()) {
            return Ok(Vec::new());
        }
        let pattern = pattern(directory, include);
        let paths = glob::glob_with(&pattern.to_string_lossy(), MATCH).map_err(|error| error.to_string())?;
        let paths = paths.take(MAX_FILES + 1).collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
        if paths.len() > MAX_FILES {
            return Err(too_many());
        }
        // An empty conf.d is normal, and hides nothing.
        let is_empty = |directory: &Path| fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none());
        if paths.is_empty() && !whole.parent().is_some_and(is_empty) {
            self.files.warn_skipped(include, format!("no file matches {}", whole.display()));
        }
        let mut found = Vec::new();
        for path in paths {
            match fs::metadata(&path) {
                Ok(file) if file.is_file() => found.extend(self.seen.insert(identity(&file)).then_some((path, file))),
                Ok(file) if is_null(&file) => {}
                Ok(_) => self
                    .files
                    .warn_skipped(include, format!("{} is not a regular file, and is not read", path.display())),
                Err(error) => self.files.warn_skipped(include, format!("{} is not read: {error}", path.display())),
            }
        }
        Ok(found)
    }

    fn read_one(&mut self, path: &Path) -> Result<(String, Zeroizing<String>), String> {
        let name = path.to_string_lossy().into_owned();
        // A pattern may match several files, so the message must name the one that failed.
        let text = text_file::read_included(path, self.bytes_left).map_err(|error| format!("{name}: {error}"))?;
        let bytes_left = self.bytes_left.checked_sub(text.len());
        self.bytes_left = bytes_left.unwrap_or(0);
        bytes_left.map(|_| (name, text)).ok_or_else(too_long)
    }
}

/// The glob pattern of an `include` in a file in `directory`. Only a `*` in the written path is special.
pub(super) fn pattern(directory: &Path, include: &Include) -> PathBuf {
    let written: Vec<String> = include.path.split('*').map(Pattern::escape).collect();
    Path::new(&Pattern::escape(&directory.to_string_lossy())).join(written.join("*"))
}

/// A link to /dev/null is a common way to switch a file off.
fn is_null(file: &Metadata) -> bool {
    !file.is_file() && fs::metadata("/dev/null").is_ok_and(|null| identity(&null) == identity(file))
}

fn too_many() -> String {
    format!("there are more than {MAX_FILES} files")
}

fn too_long() -> String {
    format!("the files together have more than {} KiB", MAX_FILE_LEN / 1024)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hastmon_core::config::{NodeName, load_files};
    use std::os::unix::fs::symlink;

    /// Loads these files on node a. Returns the resource names, or the diagnostics.
    fn loaded(dir: &Path, files: &[(&str, &str)]) -> Result<String, String> {
        for (name, text) in files {
            let path = dir.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let files = read(&dir.join("main.conf")).unwrap();
        let outcome = load_files(&files, &NodeName::new("a").unwrap());
        let output: String = outcome.diagnostics.iter().map(|found| files.render(found) + "\n").collect();
        let names = |config: hastmon_core::config::Config| {
            config.resources.into_iter().map(|resource| resource.name).collect::<Vec<_>>().join(" ")
        };
        outcome.config.map(names).ok_or_else(|| output.replace(&*dir.to_string_lossy(), ""))
    }

    const MAIN: &str = "node a 192.0.2.1\nnode b 192.0.2.2\nexec /x\n";

    #[test]
    fn files_are_included_in_name_order_without_hidden_ones() {
        let dir = tempfile::tempdir().unwrap();
        let main = format!("{MAIN}include conf.d/*.conf\nresource last {{ }}\ninclude *.conf");
        let files = [
            ("main.conf", main.as_str()),
            ("conf.d/b.conf", "resource two { }\ninclude ../more/x"),
            ("conf.d/a.conf", "resource one { }"),
            ("conf.d/.c.conf", "resource hidden { }"),
            ("conf.d/d.conf.dpkg-old", "resource old { }"),
            ("more/x", "resource three { }"),
        ];
        assert_eq!(loaded(dir.path(), &files), Ok("one two three last".to_string()));
    }

    /// The messages about main.conf with these lines after [`MAIN`].
    fn messages(dir: &Path, lines: &str) -> String {
        fs::write(dir.join("main.conf"), format!("{MAIN}resource main {{ }}\n{lines}")).unwrap();
        let files = read(&dir.join("main.conf")).unwrap();
        let outcome = load_files(&files, &NodeName::new("a").unwrap());
        outcome.diagnostics.iter().map(|found| format!("{:?}: {}\n", found.severity, found.message)).collect()
    }

    #[test]
    fn no_file_is_read_twice_however_its_path_is_spelled() {
        let dir = tempfile::tempdir().unwrap();
        let etc = dir.path().join("e*c");
        fs::create_dir(&etc).unwrap();
        fs::write(etc.join("web.conf"), "resource web { }\ninclude ./*.conf").unwrap();
        symlink("web.conf", etc.join("link.conf")).unwrap();
        fs::hard_link(etc.join("web.conf"), etc.join("hard.conf")).unwrap();
        for lines in ["include ./*.conf", "include ../*/*.conf", "include w*\ninclude *.conf"] {
            assert_eq!(messages(&etc, lines), "", "{lines}");
        }
        assert!(messages(&etc, "include ./main.conf").starts_with("Warning: this file was already read"));
    }

    #[test]
    fn pipes_devices_and_huge_files_are_refused_without_being_read() {
        let dir = tempfile::tempdir().unwrap();
        assert!(std::process::Command::new("mkfifo").arg(dir.path().join("pipe")).status().unwrap().success());
        for name in ["big1", "big2", "big3"] {
            fs::File::create(dir.path().join(name)).unwrap().set_len(MAX_FILE_LEN as u64 - 1000).unwrap();
        }
        for (path, why) in [
            ("pipe", "not a regular file"),
            ("/dev/zero", "not a regular file"),
            (".", "it is a directory"),
            ("big*", "the files together have more than"),
        ] {
            let output = messages(dir.path(), &format!("include {path}"));
            assert!(output.starts_with("Error") && output.contains(why), "{output}");
        }
        assert_eq!(messages(dir.path(), "include /dev/null"), "");
    }

    #[test]
    fn too_many_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        (0..MAX_FILES).for_each(|number| fs::write(dir.path().join(format!("{number}.x")), "").unwrap());
        assert!(messages(dir.path(), "include *.x").contains("there are more than"));
    }

    #[test]
    fn pattern_that_skips_files_gets_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("conf.d")).unwrap();
        symlink("gone", dir.path().join("link.x")).unwrap();
        for (pattern, why) in [
            ("cnf.d/*", "no file matches"),
            ("*.cnf", "no file matches"),
            ("*.x", "is not read"),
            ("conf*", "is not read"),
        ] {
            let output = messages(dir.path(), &format!("include {pattern}"));
            assert!(output.starts_with("Warning") && output.contains(why), "{pattern}: {output}");
        }
        assert_eq!(messages(dir.path(), "include conf.d/*.conf"), "");
    }

    #[test]
    fn error_names_the_file_that_contains_it() {
        let dir = tempfile::tempdir().unwrap();
        let main = format!("{MAIN}resource web {{ }}\ninclude one\n");
        let output =
            loaded(dir.path(), &[("main.conf", &main), ("one", "# x\ntimeout soon\nresource web { }")]).unwrap_err();
        assert!(output.contains("/one:2:9"), "{output}");
        assert!(output.contains("the first one is at line 4 of /main.conf"), "{output}");
    }

    #[test]
    fn missing_or_recursive_include_is_reported_at_the_statement() {
        let dir = tempfile::tempdir().unwrap();
        for (path, why) in [("gone", "/gone: No such file or directory"), ("main.conf", "it is read already")] {
            let output = loaded(dir.path(), &[("main.conf", &format!("{MAIN}include {path}"))]).unwrap_err();
            assert!(output.contains(&format!("cannot include `{path}`: {why}")), "{output}");
            assert!(output.contains("/main.conf:4:9"), "{output}");
        }
    }
}
