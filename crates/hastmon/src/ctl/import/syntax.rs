//! Reads a keepalived.conf with its includes into a tree of statements. Knows no keyword of VRRP.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hastmon_core::config::MAX_FILE_LEN;

use super::remarks::Remarks;
use crate::config_file::text_file;

/// How deep blocks or includes may nest. keepalived's grammar has five levels.
const MAX_DEPTH: usize = 16;
/// The longest line after its variables are replaced, in bytes. keepalived itself reads a quarter of this.
const MAX_LINE_LEN: usize = 4096;

/// A line with its block, if it has one.
#[derive(Debug, Default)]
pub(super) struct Statement {
    pub(super) words: Vec<String>,
    pub(super) block: Vec<Self>,
    /// `FILE:LINE`
    pub(super) location: String,
}

impl Statement {
    /// The word at this position; empty if there is none.
    pub(super) fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    pub(super) fn keyword(&self) -> &str {
        self.word(0)
    }

    pub(super) fn values(&self) -> &[String] {
        self.words.get(1..).unwrap_or_default()
    }

    /// The last statement in the block that has this keyword.
    pub(super) fn find(&self, keyword: &str) -> Option<&Self> {
        self.block.iter().rfind(|inner| inner.keyword() == keyword)
    }

    /// The first value of that statement.
    pub(super) fn value(&self, keyword: &str) -> Option<&str> {
        self.find(keyword).map(|found| found.word(1))
    }

    /// Records that the statement has no equivalent. Values are never repeated, because one may be a password.
    pub(super) fn not_converted(&self, advice: &str, remarks: &mut Remarks) {
        let is_keyword = self.keyword().chars().all(|c| c.is_ascii_lowercase() || c == '_');
        remarks.loss(&self.location, &format!("{}: {advice}", if is_keyword { self.keyword() } else { "this line" }));
    }
}

/// Reads a file as the host with this name would. The result's block holds the top-level statements.
pub(super) fn read(path: &Path, host: Option<&str>, remarks: &mut Remarks) -> io::Result<Statement> {
    let mut reader = Reader {
        host,
        remarks,
        top: Statement::default(),
        open: Vec::new(),
        variables: BTreeMap::new(),
        files: Vec::new(),
        bytes_left: MAX_FILE_LEN,
    };
    reader.file(path, &text_file::read(path)?)?;
    while let Some(open) = reader.open.last() {
        open.not_converted("its `{` is never closed, so check the result", reader.remarks);
        reader.close("");
    }
    Ok(reader.top)
}

struct Reader<'a> {
    host: Option<&'a str>,
    remarks: &'a mut Remarks,
    top: Statement,
    /// The statements whose blocks are not closed yet, innermost last.
    open: Vec<Statement>,
    variables: BTreeMap<String, String>,
    /// The files that are being read, innermost last.
    files: Vec<PathBuf>,
    bytes_left: usize,
}

impl Reader<'_> {
    fn file(&mut self, path: &Path, text: &str) -> io::Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(text.len()).ok_or(io::ErrorKind::FileTooLarge)?;
        self.files.push(path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        for (number, line) in (1..).zip(text.lines()) {
            let location = format!("{}:{number}", path.display());
            let Some(line) = self.preprocess(line.trim(), &location) else { continue };
            match line.split_once(char::is_whitespace) {
                Some(("include" | "includer" | "includem" | "includew" | "includeb" | "includea", pattern)) => {
                    let pattern = split(pattern, true).into_iter().next().unwrap_or_default();
                    self.include(path.parent().unwrap_or(path), &pattern, &location)?;
                }
                _ => self.line(&line, &location)?,
            }
        }
        self.files.pop();
        Ok(())
    }

    /// Applies `@HOST` conditions and `$NAME` variables. Returns `None` if nothing is left of the line.
    fn preprocess(&mut self, mut line: &str, location: &str) -> Option<String> {
        while let Some((condition, rest)) = line.strip_prefix('@').and_then(|rest| rest.split_once(char::is_whitespace))
        {
            let Some(host) = self.host else {
                self.remarks.loss(location, "this line depends on the host: name the file once for each --host");
                return None;
            };
            if (host.split('.').next() == Some(condition.trim_start_matches('^'))) == condition.starts_with('^') {
                return None;
            }
            line = rest.trim_start();
        }
        if let Some((name, value)) = line.strip_prefix('$').and_then(|rest| rest.split_once('=')) {
            if value.ends_with('\\') {
                self.remarks.loss(location, "a variable of several lines: write its text where it is used");
            }
            self.variables.insert(name.trim().to_owned(), self.expand(value.trim()));
            return None;
        }
        Some(self.expand(line))
    }

    fn expand(&self, line: &str) -> String {
        let mut pieces = line.split('$');
        let mut expanded = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let bare = piece.split_at(piece.find(char::is_whitespace).unwrap_or(piece.len()));
            let (name, rest) = piece.strip_prefix('{').and_then(|rest| rest.split_once('}')).unwrap_or(bare);
            let value = self.variables.get(name).filter(|value| expanded.len() + value.len() <= MAX_LINE_LEN);
            expanded.extend(value.map_or(["$", piece], |value| [value, rest]));
        }
        expanded
    }

    fn include(&mut self, directory: &Path, pattern: &str, location: &str) -> io::Result<()> {
        let whole = Path::new(&glob::Pattern::escape(&directory.to_string_lossy())).join(pattern);
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        let found = glob::glob_with(&whole.to_string_lossy(), options).into_iter().flatten();
        let paths: Vec<PathBuf> = found.map(|path| path.unwrap_or_else(|error| error.path().to_owned())).collect();
        if paths.is_empty() {
            self.remarks.loss(
                location,
                &format!("include {pattern}: no such file on this host; copy it here and import again"),
            );
        } else if pattern.starts_with('/') {
            self.remarks.note(&format!("{pattern} was read on the importing host, also for the files of other hosts."));
        }
        for path in paths {
            let is_loop =
                self.files.len() >= MAX_DEPTH || path.canonicalize().is_ok_and(|path| self.files.contains(&path));
            let text = if is_loop {
                Err(io::Error::other("it includes itself"))
            } else {
                text_file::read_included(&path, self.bytes_left)
            };
            match text {
                Ok(text) => self.file(&path, &text)?,
                Err(error) => self.remarks.loss(location, &format!("include {}: {error}", path.display())),
            }
        }
        Ok(())
    }

    fn line(&mut self, line: &str, location: &str) -> io::Result<()> {
        let is_brace = |word: &String| word == "{" || word == "}";
        for run in split(line, true).chunk_by(|one, next| !is_brace(one) && !is_brace(next)) {
            let statement = Statement { words: run.to_vec(), block: Vec::new(), location: location.to_owned() };
            match statement.keyword() {
                "{" if self.open.len() >= MAX_DEPTH => {
                    return Err(io::Error::other(format!("{location}: too many open braces")));
                }
                "{" => {
                    let head = self.block().pop().unwrap_or(statement);
                    self.open.push(head);
                }
                "}" => self.close(location),
                _ => self.block().push(statement),
            }
        }
        Ok(())
    }

    fn close(&mut self, location: &str) {
        match self.open.pop() {
            Some(closed) => self.block().push(closed),
            None => self.remarks.loss(location, "this `}` closes nothing, so check the result"),
        }
    }

    fn block(&mut self) -> &mut Vec<Statement> {
        &mut self.open.last_mut().unwrap_or(&mut self.top).block
    }
}

/// Splits a line or a command into words. In a line, comments are dropped and braces are words.
pub(super) fn split(text: &str, is_line: bool) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        // `${NAME}` is an undefined variable, not a block.
        let has_syntax = is_line && !word.as_ref().is_some_and(|word| word.contains('$'));
        match (character, quote) {
            ('"' | '\'', None) if character == '"' || !is_line || word.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (_, Some(open)) if character == open => quote = None,
            ('\\', Some('"')) => word.get_or_insert_default().push(characters.next_if_eq(&'"').unwrap_or('\\')),
            ('#' | '!', None) if is_line => break,
            ('{' | '}', None) if has_syntax => words.extend(word.take().into_iter().chain([character.to_string()])),
            (_, None) if character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(if character.is_control() { ' ' } else { character }),
        }
    }
    words.into_iter().chain(word).collect()
}
