//! `hastmonctl man`: shows the built-in manual pages, even if they are not installed or there is no man(1).

mod mdoc;

use std::io::{self, IsTerminal as _, Write as _};
use std::process::{Command, Stdio};

/// The pages, by their names.
const PAGES: [(&str, &str); 3] = [
    ("hastmon", include_str!("../../../docs/man/hastmon.8")),
    ("hastmonctl", include_str!("../../../docs/man/hastmonctl.8")),
    ("hastmon.conf", include_str!("../../../docs/man/hastmon.conf.5")),
];

/// The names of the pages.
pub(crate) const NAMES: [&str; PAGES.len()] = {
    let [(first, _), (second, _), (third, _)] = PAGES;
    [first, second, third]
};

/// Renders a page as text; `None` if there is no page with this name.
pub(crate) fn page(name: &str) -> Option<String> {
    PAGES.iter().find(|(of, _)| *of == name).map(|(_, source)| mdoc::render(source).0)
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
    fn every_page_renders_without_unknown_macros() {
        for (name, source) in PAGES {
            let (text, unknown) = mdoc::render(source);
            assert_eq!(unknown, Vec::<String>::new(), "{name}: unknown to manual/mdoc.rs");
            assert!(text.starts_with("NAME\n    hastmon"), "{name}: {text}");
            for section in ["\nDESCRIPTION\n", "\nSEE ALSO\n"] {
                assert!(text.contains(section), "{name}: {section}");
            }
        }
    }

    #[test]
    fn columns_are_aligned() {
        let (text, _) = mdoc::render(".Bl -column a b\n.It Cm lease Ta no\n.It Cm priority Ta yes\n.El\n");
        assert_eq!(text, "lease                   no\npriority                yes\n");
    }

    #[test]
    fn options_and_lists_render_as_in_man() {
        let source = ".\\\" no text\n.Sh NAME\n.Nm x\n.Nd does it\n.Sh SYNOPSIS\n.Nm\n.Op Fl c Ar config\n.Cm all | Ar name ...\n\
                      .Sh TEXT\nWith\n.Fl c ,\nsee\n.Xr y 5 .\n.Bl -tag -width indent\n.It Fl v , Fl -verbose\nmore\n.It a\nshort\n.El\n\
                      .Bd -literal -offset indent\na  \\e b\n.Ed\n.Bl -enum -compact\n.It\none\n.It\ntwo\n.El\n";
        let expected = "NAME\n    x - does it\n\nSYNOPSIS\n    x [-c config] all | name ...\n\nTEXT\n    With -c, see y(5).\n\n    \
                        -v, --verbose\n            more\n\n    a       short\n\n        a  \\ b\n    1.  one\n    2.  two\n";
        assert_eq!(mdoc::render(source), (expected.to_string(), Vec::new()));
    }
}
