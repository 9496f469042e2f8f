//! Reads a keepalived.conf with its includes into a tree of statements. Knows no keyword of VRRP.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use hastmon_host::config_file::text_file;

use super::remarks::Remarks;

/// How deep blocks, includes or variables may nest. keepalived's grammar has five levels.
const MAX_DEPTH: usize = 16;
/// The longest line after its variables are replaced, in bytes. keepalived itself reads a quarter of this.
const MAX_LINE_LEN: usize = 4096;
/// The bytes of all files, and of all values that replace variables. Large real files have a tenth of this.
const MAX_TEXT_LEN: usize = 1 << 20;
/// The number of `include` lines and included files together. Each costs a search or a read.
const MAX_INCLUDES: usize = 2000;
/// The number of names with a wildcard in one pattern. Each multiplies the directories that are searched.
const MAX_WILDCARDS: usize = 2;

pub(super) fn too_large(limit: usize, what: &str) -> io::Error {
    io::Error::other(format!("with its includes and variables, it exceeds the limit of {limit} {what}"))
}

/// A line with its block, if it has one.
#[derive(Debug, Default)]
pub(super) struct Statement {
    pub(super) words: Vec<String>,
    pub(super) block: Vec<Self>,
    /// `FILE:LINE`
    pub(super) location: String,
    /// The position among all statements, across includes.
    pub(super) order: usize,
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
        bytes_left: MAX_TEXT_LEN,
        includes_left: MAX_INCLUDES,
        statements: 0,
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
    includes_left: usize,
    statements: usize,
}

impl Reader<'_> {
    fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(|| too_large(MAX_TEXT_LEN, "bytes"))?;
        Ok(())
    }

    fn file(&mut self, path: &Path, text: &str) -> io::Result<()> {
        self.spend(text.len())?;
        self.files.push(path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        let mut lines = (1..).zip(text.lines().map(without_comment));
        while let Some((number, line)) = lines.next() {
            let mut line = line.to_owned();
            let is_definition = line.starts_with(['$', '@']) && line.contains('=');
            while is_definition && line.ends_with('\\') {
                line.pop();
                line.extend(["\n", lines.next().map_or("", |(_, next)| next)]);
            }
            self.interpret(&line, path, &format!("{}:{number}", path.display()), 0)?;
        }
        self.files.pop();
        Ok(())
    }

    /// Handles a definition, or a line that may use variables. `depth` counts the variables of several lines around it.
    fn interpret(&mut self, line: &str, path: &Path, location: &str, depth: usize) -> io::Result<()> {
        let Some(mut line) = self.select(line.trim(), location).map(str::to_owned) else { return Ok(()) };
        let definition = line.strip_prefix('$').and_then(|rest| rest.split_once('='));
        if let Some((name, value)) = definition.filter(|(name, _)| name.chars().all(is_in_name)) {
            self.variables.insert(name.to_owned(), value.trim().to_owned());
            return Ok(());
        }
        // A value is read where it is used, so it may name variables that are defined after it.
        while self.replace_variable(&mut line, location)? {
            if line.contains('\n') || line.starts_with('@') {
                if depth >= MAX_DEPTH {
                    return Err(too_large(MAX_DEPTH, "nested variables"));
                }
                return line.lines().try_for_each(|inner| self.interpret(inner, path, location, depth + 1));
            }
        }
        if line.starts_with('~') {
            self.remarks.loss(location, "~SEQ and ~LST are not expanded: write out their lines and import again");
        } else if line.contains("${") {
            self.remarks.loss(location, "a variable in this line is not defined, and stays as it is");
        }
        match line.split_once(char::is_whitespace) {
            Some(("include" | "includer" | "includem" | "includew" | "includeb" | "includea", pattern)) => {
                let pattern = split(pattern, true).into_iter().next().unwrap_or_default();
                self.include(path.parent().unwrap_or(path), &pattern, location)
            }
            _ => self.line(&line, location),
        }
    }

    /// Applies `@HOST` conditions. Returns `None` if the line is for another host.
    fn select<'l>(&mut self, mut line: &'l str, location: &str) -> Option<&'l str> {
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
        Some(line)
    }

    /// Replaces the first variable that is defined. Returns whether there was one.
    fn replace_variable(&mut self, line: &mut String, location: &str) -> io::Result<bool> {
        if line.len() > MAX_LINE_LEN {
            return Err(too_large(MAX_LINE_LEN, &format!("bytes in a line ({location})")));
        }
        let found = line.match_indices('$').find_map(|(at, _)| {
            let (name, len) = variable(line.get(at + 1..)?)?;
            let value = match name {
                "_INSTANCE" => self.host?.split('.').next()?.to_owned(),
                "_PWD" => {
                    let directory = self.files.last()?.parent()?.display().to_string();
                    self.remarks.note(&format!("The variable _PWD became {directory}, where the file was read."));
                    directory
                }
                _ => self.variables.get(name)?.clone(),
            };
            Some((at..at + 1 + len, value))
        });
        let Some((range, value)) = found else { return Ok(false) };
        // The search counts too, which ends a variable that refers to itself.
        self.spend(range.end + value.len())?;
        line.replace_range(range, &value);
        Ok(true)
    }

    fn include(&mut self, directory: &Path, pattern: &str, location: &str) -> io::Result<()> {
        let is_wild = |name: &&str| name.contains(['*', '?', '[']);
        let searched = || pattern.split('/').skip_while(|name| !is_wild(name));
        if searched().filter(is_wild).count() > MAX_WILDCARDS || searched().any(|name| matches!(name, "**" | "..")) {
            return Err(too_large(MAX_WILDCARDS, &format!("directory levels to search ({location})")));
        }
        let whole = Path::new(&glob::Pattern::escape(&directory.to_string_lossy())).join(pattern);
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        let found = glob::glob_with(&whole.to_string_lossy(), options).into_iter().flatten();
        let paths: Vec<PathBuf> =
            found.take(MAX_INCLUDES).map(|path| path.unwrap_or_else(|error| error.path().to_owned())).collect();
        let left = self.includes_left.checked_sub(1 + paths.len());
        self.includes_left = left.ok_or_else(|| too_large(MAX_INCLUDES, "includes"))?;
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
            self.statements += 1;
            let order = self.statements;
            let statement = Statement { words: run.to_vec(), block: Vec::new(), location: location.to_owned(), order };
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

const fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// The name of the variable after a `$`, and its length with any braces.
fn variable(text: &str) -> Option<(&str, usize)> {
    let braced = text.strip_prefix('{');
    let inner = braced.unwrap_or(text);
    let (name, rest) = inner.split_at(inner.find(|c| !is_in_name(c)).unwrap_or(inner.len()));
    match braced {
        Some(_) => rest.starts_with('}').then_some((name, name.len() + 2)),
        None => rest.chars().next().is_none_or(char::is_whitespace).then_some((name, name.len())),
    }
}

fn without_comment(line: &str) -> &str {
    let (mut quote, mut is_escaped) = (None, false);
    let begins_comment = |character| {
        if matches!(character, '"' | '\'') && !is_escaped && quote.take_if(|open| *open == character).is_none() {
            quote.get_or_insert(character);
        }
        is_escaped = character == '\\';
        quote.is_none() && matches!(character, '#' | '!')
    };
    line.split(begins_comment).next().unwrap_or_default().trim()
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
