//! The helpers that the parsers of whole lines share.

use alloc::borrow::{Cow, ToOwned as _};
use alloc::string::String;
use alloc::vec::Vec;

use super::limits::MAX_PATH_LEN;
use super::problem::Problem;

/// The path and the options of a replicated part, or the index of the faulty word and its fault.
pub(super) type PathAndOptions<'t> = Result<(String, Vec<(String, String)>), (usize, Problem<'t>)>;

/// Parses an absolute path, and the options that follow it.
pub(super) fn path_and_options<'t>(path: &'t str, rest: &'t [Cow<'t, str>]) -> PathAndOptions<'t> {
    let trimmed = path.trim_end_matches('/');
    if !trimmed.starts_with('/') {
        return Err((0, Problem::NotAbsolute(path)));
    }
    if path.len() > MAX_PATH_LEN {
        return Err((0, Problem::LongPath(MAX_PATH_LEN)));
    }
    Ok((trimmed.to_owned(), pairs(rest, 1, Problem::NotAnOption)?))
}

/// Parses words of the form `NAME=VALUE`. `first` is the index of the first one in its line.
pub(super) fn pairs<'t>(
    parameters: &'t [Cow<'t, str>],
    first: usize,
    invalid: fn(&'t str) -> Problem<'t>,
) -> Result<Vec<(String, String)>, (usize, Problem<'t>)> {
    let mut found: Vec<(String, String)> = Vec::with_capacity(parameters.len());
    for (at, word) in (first..).zip(parameters) {
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
        let pair = word.split_once('=').filter(|(name, _)| is_name(name));
        let (name, value) = pair.ok_or_else(|| (at, invalid(word)))?;
        if found.iter().any(|(known, _)| known == name) {
            return Err((at, Problem::ParameterTwice { name }));
        }
        found.push((name.to_owned(), value.to_owned()));
    }
    Ok(found)
}
