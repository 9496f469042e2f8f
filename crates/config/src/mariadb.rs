//! The `mariadb` line.

use alloc::borrow::Cow;

use super::problem::Problem;
use super::words::{PathAndOptions, path_and_options};

pub(super) fn parse<'t>(directory: &'t str, rest: &'t [Cow<'t, str>]) -> PathAndOptions<'t> {
    let parsed = path_and_options(directory, rest)?;
    for (at, word) in (1..).zip(rest) {
        let why = match word.split_once('=') {
            Some(("config" | "bin", path)) if !path.starts_with('/') => "this option needs an absolute path",
            Some(("user", "" | "root")) => "`user` must be a user other than root",
            Some(("config" | "bin" | "user", _)) => continue,
            _ => "the options of `mariadb` are config, user and bin; settings belong in MariaDB's option files",
        };
        return Err((at, Problem::InvalidServerLine(why)));
    }
    Ok(parsed)
}
