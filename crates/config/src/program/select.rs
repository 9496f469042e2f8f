//! Finds the part that an operator wants restarted.

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::ops::Range;

use super::{Part, Program};

impl Program {
    /// The positions of the parts to restart. `name` is a part's number, its line, or one word or file name in that
    /// line. A file system takes the later parts with it, because they use it.
    pub fn parts_to_restart(&self, name: &str) -> Result<Range<usize>, String> {
        let Self::Parts(parts) = self else { return Err("it is one script, and has no parts".into()) };
        let lines: Vec<String> = parts.iter().map(Part::to_string).collect();
        let is_meant = |(at, line): &(usize, &String)| match name.parse::<usize>() {
            Ok(number) => number == at + 1,
            Err(_) => {
                *line == name || line.split(' ').any(|word| word == name || word.rsplit('/').next() == Some(name))
            }
        };
        let mut found: Vec<_> = lines.iter().enumerate().filter(is_meant).collect();
        // A service often has the name of its directory, which cannot be restarted.
        let is_service = |(at, _): &(usize, &String)| parts.get(*at).is_some_and(|part| !part.is_replicated());
        if found.iter().any(is_service) {
            found.retain(is_service);
        }
        let [(at, _)] = found[..] else {
            let list: Vec<_> = lines.iter().zip(1..).map(|(line, number)| format!("{number} ({line})")).collect();
            return Err(format!(
                "{name:?} matches {} of its parts. Name one by its number: {}",
                found.len(),
                list.join(", ")
            ));
        };
        let end = match parts.get(at) {
            Some(Part::Filesystem { .. }) => parts.len(),
            Some(Part::Ocf { agent, .. }) if agent.ends_with(":Filesystem") => parts.len(),
            _ => at + 1,
        };
        if parts.iter().take(end).skip(at).any(Part::is_replicated) {
            return Err(
                "its database or replicated disk restarts only with the whole resource: leave out the part".into()
            );
        }
        Ok(at..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_selects_one_part_and_never_the_database() {
        let lines = "filesystem /dev/a /a\npostgresql /d\nprocess /bin/pool 1\nfilesystem /dev/b /b\nunit x\nunit y";
        let select = |name| Program::from_lines(lines).unwrap().parts_to_restart(name);
        for (name, range) in [("process", 2..3), ("pool", 2..3), ("3", 2..3), ("unit x", 4..5), ("/b", 3..6)] {
            assert_eq!(select(name), Ok(range), "{name}");
        }
        for (name, why) in [("unit", "matches 2"), ("0", "matches 0"), ("postgresql", "database"), ("1", "database")] {
            assert!(select(name).unwrap_err().contains(why), "{name}");
        }
        let stack = Program::from_lines("directory /srv/shop\ncompose /srv/shop").unwrap();
        assert_eq!(stack.parts_to_restart("shop"), Ok(1..2));
    }
}
