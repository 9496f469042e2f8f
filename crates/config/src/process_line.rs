//! Splits the words of a `process` part into its options and its command.
//!
//! The options are stored among the words.

use alloc::string::String;
use alloc::vec::Vec;

/// The meaning of the words after `process`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessLine<'a> {
    /// The name or number of the user to run as.
    pub user: Option<&'a str>,
    /// The name or number of the group to run as.
    pub group: Option<&'a str>,
    /// The working directory.
    pub directory: Option<&'a str>,
    /// Additional environment variables.
    pub environment: Vec<(&'a str, &'a str)>,
    /// The program and its arguments: all words from the first one that is not a valid new option.
    pub command: &'a [String],
}

impl<'a> ProcessLine<'a> {
    /// Reads the words of a part.
    pub fn of(words: &'a [String]) -> Self {
        let mut line = Self { command: words, ..Self::default() };
        while let Some((first, rest)) = line.command.split_first()
            && line.add_option(first).is_some()
        {
            line.command = rest;
        }
        line
    }

    fn add_option(&mut self, word: &'a str) -> Option<()> {
        let (name, value) = word.split_once('=')?;
        if let Some(variable) = name.strip_prefix("env.") {
            let is_name = !variable.is_empty() && variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            return is_name.then(|| self.environment.push((variable, value)));
        }
        let option = match name {
            "user" => &mut self.user,
            "group" => &mut self.group,
            "directory" if value.starts_with('/') => &mut self.directory,
            _ => return None,
        };
        (option.is_none() && !value.is_empty()).then(|| *option = Some(value))
    }
}
