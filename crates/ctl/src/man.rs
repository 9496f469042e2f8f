//! `hastmonctl man`: shows the built-in manual pages, even if they are not installed or there is no man(1).

use std::io::{self, IsTerminal as _, Write as _};
use std::process::{Command, Stdio};

/// The pages, by their names. docs/site/build writes these files, so that building needs no mandoc.
const PAGES: [(&str, &str); 3] = [
    ("hastmon", include_str!("man/hastmon.8.txt")),
    ("hastmonctl", include_str!("man/hastmonctl.8.txt")),
    ("hastmon.conf", include_str!("man/hastmon.conf.5.txt")),
];

/// The names of the pages.
pub(crate) const NAMES: [&str; PAGES.len()] = {
    let [(first, _), (second, _), (third, _)] = PAGES;
    [first, second, third]
};

/// The text of a page; `None` if there is no page with this name.
pub(crate) fn page(name: &str) -> Option<String> {
    PAGES.iter().find(|(of, _)| *of == name).map(|(_, text)| (*text).to_owned())
}

/// Shows a text in a pager, if stdout is a terminal and a pager exists. Returns whether it did.
///
/// # Errors
/// If waiting for the pager fails.
pub(crate) fn show(text: &str) -> io::Result<bool> {
    if io::stdout().is_terminal() {
        let wanted = std::env::var("PAGER").ok().filter(|pager| !pager.trim().is_empty());
        for pager in wanted.iter().map(String::as_str).chain(["less", "more"]) {
            if run_pager(pager, text)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Runs a pager on the text. Returns `false` if it cannot be started.
fn run_pager(pager: &str, text: &str) -> io::Result<bool> {
    // The pager command may include options.
    let mut words = pager.split_whitespace();
    let Some(program) = words.next() else { return Ok(false) };
    let Ok(mut child) = Command::new(program).args(words).stdin(Stdio::piped()).spawn() else { return Ok(false) };
    if let Some(mut stdin) = child.stdin.take() {
        // The user may quit the pager early.
        let _ = stdin.write_all(text.as_bytes());
    }
    child.wait()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_plain_text_under_its_own_name() {
        for name in NAMES {
            let text = page(name).unwrap();
            assert!(text.contains(&format!("\nNAME\n     {name} - ")) && text.contains("\nSEE ALSO\n"), "{name}");
            assert!(!text.contains(|character: char| character.is_control() && character != '\n'), "{name}");
        }
    }
}
