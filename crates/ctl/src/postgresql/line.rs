//! Finds and edits the `postgresql` line of a resource.

use hastmon_core::config::{Config, Part, ReplicatedKind, Resource};
use hastmon_core::types::Role;

use crate::client::ControlError::{self, Refused};

type Line<'a> = (&'a Resource, &'a str, &'a [(String, String)]);

pub(super) fn line_of<'a>(config: &'a Config, name: &str) -> Result<Line<'a>, ControlError> {
    let settings = config.resource(name).filter(|settings| settings.role_on_start != Role::Witness);
    match settings.and_then(|settings| Some((settings, settings.exec.replicated_part()?))) {
        Some((settings, Part::Replicated { kind: ReplicatedKind::Postgresql, path, options })) => {
            Ok((settings, path, options))
        }
        _ => Err(Refused(format!("this node has no PostgreSQL database in a resource named {name}"))),
    }
}

/// Gives the `postgresql` lines of the directory `old` another one, and sets the options in `changes`.
pub(super) fn edit_line(text: &str, old: &str, new: &str, changes: &[String]) -> String {
    let is_old = |word: &str| word.trim().trim_matches('"').trim_end_matches('/') == old;
    let is_changed = |word: &str| {
        changes.iter().any(|change| change.split_inclusive('=').next() == word.split_inclusive('=').next())
    };
    let edit = |word: &str| {
        let space = word.trim_start_matches(|letter: char| !letter.is_whitespace());
        match word {
            _ if is_old(word) => [&[new.to_owned()], changes].concat().join(" ") + space,
            _ if is_changed(word) => space.replace(' ', ""),
            _ => word.to_owned(),
        }
    };
    let lines = text.split_inclusive('\n').map(|line| {
        let names_it = line.split_whitespace().skip_while(|word| *word != "postgresql").nth(1).is_some_and(is_old);
        if names_it { line.split_inclusive(char::is_whitespace).map(edit).collect() } else { line.to_owned() }
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_line_of_the_old_directory_is_edited() {
        let edit = |text| super::edit_line(text, "/15", "/18", &["bin=/new".into()]);
        assert_eq!(edit("on a { postgresql /15/ bin=/old port=1 }\r\n"), "on a { postgresql /18 bin=/new port=1 }\r\n");
        assert_eq!(edit("\tpostgresql  \"/15\"\n"), "\tpostgresql  /18 bin=/new\n");
        let others = "filesystem /dev/x /15\npostgresql /15b bin=/old\n";
        assert_eq!(edit(others), others);
    }
}
