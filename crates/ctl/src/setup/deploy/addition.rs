//! Adds the service that the options name to an existing configuration: as a new resource, or at the end of one that it
//! has. All other text stays as it is.

use hastmon_core::config::{AddressChange, Config, masked_text, word};
use zeroize::Zeroizing;

use super::members::has_line;

/// Separates the files in the text of a snapshot. The main file comes first.
const NEXT_FILE: &str = "\n==> ";

/// The position of the brace that ends the block of a resource, and the text of that block.
fn block<'t>(text: &'t str, resource: &str) -> Option<(usize, &'t str)> {
    let (mut words, mut depth, mut begin): (Vec<String>, u32, _) = (vec![String::new()], 0, None);
    let (mut is_quoted, mut is_escaped, mut is_comment) = (false, false, false);
    for (at, letter) in text.char_indices() {
        match letter {
            _ if is_comment => is_comment = letter != '\n',
            '"' if !is_escaped => is_quoted = !is_quoted,
            '#' if !is_quoted => is_comment = true,
            '{' if !is_quoted => {
                words.retain(|word| !word.is_empty());
                if depth == 0 && words.ends_with(&["resource".to_owned(), resource.to_owned()]) {
                    begin = Some(at + 1);
                }
                (words, depth) = (vec![String::new()], depth + 1);
            }
            '}' if !is_quoted => {
                (words, depth) = (vec![String::new()], depth.saturating_sub(1));
                if let (0, Some(begin)) = (depth, begin) {
                    return Some((at, text.get(begin..at)?));
                }
            }
            _ if letter.is_whitespace() && !is_quoted => words.push(String::new()),
            _ => words.last_mut()?.push(letter),
        }
        is_escaped = is_quoted && letter == '\\' && !is_escaped;
    }
    None
}

/// The files with those of the `lines` that the resource lacks.
pub(super) fn add(files: &str, resource: &str, lines: &[String]) -> Zeroizing<String> {
    let found = block(files, resource);
    let is_new = |line: &&String| found.is_none_or(|(_, own)| !has_line(own, line));
    let new: String = lines.iter().filter(is_new).map(|line| format!("\t{line}\n")).collect();
    let (at, new) = match found {
        _ if new.is_empty() => return Zeroizing::new(files.to_owned()),
        Some((end, _)) => (end, new),
        None => (files.find(NEXT_FILE).unwrap_or(files.len()), format!("\nresource {} {{\n{new}}}\n", word(resource))),
    };
    let (before, after) = files.split_at(at);
    let before = before.trim_end_matches([' ', '\t']);
    Zeroizing::new([before, if before.ends_with('\n') { "" } else { "\n" }, &new, after].concat())
}

/// Refuses an addition that would interrupt the running resource.
pub(super) fn check(old: &Config, new: &Config, resource: &str) -> Result<(), String> {
    let (Some(old), Some(new)) = (old.resource(resource), new.resource(resource)) else { return Ok(()) };
    if old.exec == new.exec || AddressChange::between(&old.exec, &new.exec).is_some() {
        return Ok(());
    }
    Err(format!(
        "{resource} would have to restart to become: {}. Give the new service a resource of its own with --resource, or edit \
         the file and run: hastmonctl apply",
        masked_text(&new.exec.to_string())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn added(text: &str, resource: &str) -> String {
        add(text, resource, &["directory /srv/b".into(), "compose /srv/b".into()]).to_string()
    }

    #[test]
    fn lines_go_to_the_end_of_their_resource_and_only_once() {
        let new = "\tdirectory /srv/b\n\tcompose /srv/b\n";
        for (before, after) in [
            ("resource web {\n\tcompose /srv/a\n", "}\nresource db { unit x }\n"),
            (
                "# resource web {\nresource \"web\"\r\n{ # }\r\n\ton a { priority 1 }\r\n\tprocess /bin/x \"\\\"}\"\r\n",
                "}",
            ),
            ("resource webs { unit x }\ninclude more\n==> more <==\nresource web {\n\tunit y\n", "}\n"),
        ] {
            let once = added(&[before, after].concat(), "web");
            assert_eq!(once, [before, new, after].concat());
            assert_eq!(added(&once, "web"), once);
        }
        assert_eq!(added("resource web { unit x }", "web"), format!("resource web {{ unit x\n{new}}}"));
    }

    #[test]
    fn new_resource_goes_to_the_end_of_the_main_file() {
        let block = "\nresource \"my shop\" {\n\tdirectory /srv/b\n\tcompose /srv/b\n}\n";
        assert_eq!(added("node a 10.0.0.1", "my shop"), format!("node a 10.0.0.1\n{block}"));
        assert_eq!(
            added("include x\n\n==> x <==\nlease 5\n", "my shop"),
            format!("include x\n{block}\n==> x <==\nlease 5\n")
        );
    }
}
