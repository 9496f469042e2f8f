//! Finds a MariaDB or MySQL that runs without its doublewrite buffer. Only that buffer repairs a page which was read
//! while it was being written.

use hastmon_sys::{files, proc};

/// The usual option files, in the order in which the server reads them.
const OPTION_FILES: [&str; 5] =
    ["/etc/my.cnf", "/etc/my.cnf.d/*.cnf", "/etc/mysql/my.cnf", "/etc/mysql/conf.d/*.cnf", "/etc/mysql/*.conf.d/*.cnf"];

/// Whether the command line or the option files of this process turn the buffer off. The files are those that the
/// process sees, which may be in a container.
pub(super) fn is_off(process: i32) -> bool {
    let command = proc::text(process, "cmdline");
    let (words, root) = (command.split('\0').collect::<Vec<_>>(), proc::path(process, "root"));
    let named = |option: &str| words.iter().find_map(|word| word.strip_prefix(option)).map(glob::Pattern::escape);
    let mut patterns = match named("--defaults-file=") {
        Some(only) => vec![only],
        None if words.contains(&"--no-defaults") => Vec::new(),
        None => OPTION_FILES.map(str::to_owned).into(),
    };
    patterns.extend(named("--defaults-extra-file="));
    let paths = patterns
        .iter()
        .filter_map(|pattern| glob::glob(&format!("{}{pattern}", root.display())).ok())
        .flatten()
        .flatten();
    let texts: Vec<String> = paths.filter_map(|path| files::read_text(&path).ok()).collect();
    let options = words.iter().filter_map(|word| word.strip_prefix("--"));
    texts.iter().flat_map(|text| text.lines()).chain(options).rev().find_map(is_turned_on) == Some(false)
}

/// The value that a line of an option file gives the setting, if it is about that.
fn is_turned_on(line: &str) -> Option<bool> {
    let line = line.split('#').next()?.to_ascii_lowercase().replace('-', "_").replace([' ', '\t', '"', '\''], "");
    let (name, value) = line.split_once('=').unwrap_or((&line, "on"));
    match name.trim_start_matches("loose_") {
        "innodb_doublewrite" => Some(!matches!(value, "0" | "off" | "false" | "detect_only")),
        "skip_innodb_doublewrite" | "disable_innodb_doublewrite" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_the_setting_is_read() {
        for line in ["innodb_doublewrite = 0", "loose-innodb-doublewrite=\"OFF\" # ZFS", "skip-innodb_doublewrite"] {
            assert_eq!(is_turned_on(line), Some(false), "{line}");
        }
        assert_eq!(["innodb-doublewrite", "innodb_doublewrite=fast"].map(is_turned_on), [Some(true); 2]);
        assert_eq!(["#innodb_doublewrite=0", "innodb_doublewrite_pages=0"].map(is_turned_on), [None; 2]);
    }
}
