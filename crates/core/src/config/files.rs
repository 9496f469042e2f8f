//! The files of a configuration: the main file and those it includes. Finds the `include` statements and maps offsets
//! back to files. Never opens a file: the caller reads each requested path.

use alloc::borrow::ToOwned as _;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use zeroize::Zeroizing;

use super::diagnostic::Diagnostic;
use super::lexer::{Lexeme, Lexer};
use super::limits::{MAX_FILE_LEN, MAX_FILES};

/// All texts of one configuration, with their names.
#[derive(Debug)]
pub struct Files {
    parts: Vec<Part>,
    /// The result of each `include`: the indexes of its files, or an error message.
    answers: BTreeMap<At, Result<Vec<usize>, String>>,
    /// Why an `include` leaves out files that it seems to name.
    skipped: Vec<(At, String)>,
    unanswered: VecDeque<Include>,
    /// The total length of all texts, in bytes.
    length: usize,
}

/// A file index and a byte offset in that file.
type At = (usize, usize);

struct Part {
    name: String,
    text: Zeroizing<String>,
}

impl core::fmt::Debug for Part {
    /// Omits the text, which may hold secrets.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(&self.name)
    }
}

/// An `include` statement whose files have not been read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Include {
    /// The path as written. A relative path starts at the directory of `by`, and `*` matches any part of a name.
    pub path: String,
    /// The name of the file that contains the statement.
    pub by: String,
    at: At,
}

impl Files {
    /// Starts a configuration with its main file.
    pub fn new(name: &str, text: Zeroizing<String>) -> Self {
        let mut files = Self {
            parts: Vec::new(),
            answers: BTreeMap::new(),
            skipped: Vec::new(),
            unanswered: VecDeque::new(),
            length: 0,
        };
        files.add(name.to_owned(), text);
        files
    }

    /// The next `include` to resolve. Report the result with [`found`](Self::found) or [`failed`](Self::failed).
    pub fn next_include(&mut self) -> Option<Include> {
        self.unanswered.pop_front()
    }

    /// Whether a file with this name has already been added.
    pub fn has(&self, name: &str) -> bool {
        self.parts.iter().any(|part| part.name == name)
    }

    /// Adds the files of an `include`, in order.
    pub fn found(&mut self, include: &Include, files: impl IntoIterator<Item = (String, Zeroizing<String>)>) {
        let mut numbers = Vec::new();
        for (name, text) in files {
            if self.parts.len() >= MAX_FILES {
                return self.failed(include, format!("there are more than {MAX_FILES} files"));
            }
            numbers.push(self.parts.len());
            self.add(name, text);
        }
        self.answers.insert(include.at, Ok(numbers));
    }

    /// Records that an `include` failed, and why.
    pub fn failed(&mut self, include: &Include, why: String) {
        self.answers.insert(include.at, Err(why));
    }

    /// Adds a warning to an `include` that leaves out a file, or finds none.
    pub fn skips(&mut self, include: &Include, why: String) {
        self.skipped.push((include.at, why));
    }

    fn add(&mut self, name: String, text: Zeroizing<String>) {
        let number = self.parts.len();
        self.length = self.length.saturating_add(text.len());
        // A configuration that is too long will be rejected, so its includes are not followed.
        if self.length <= MAX_FILE_LEN {
            let found = includes(&text).into_iter();
            self.unanswered.extend(found.map(|(at, path)| Include { path, by: name.clone(), at: (number, at) }));
        }
        self.parts.push(Part { name, text });
    }

    /// The length of all texts together, in bytes.
    pub const fn length(&self) -> usize {
        self.length
    }

    /// Joins all texts with a newline between them. All spans are byte offsets into the joined text.
    pub(super) fn join(&self) -> Joined {
        // Allocate the full capacity at once: reallocation would leave copies of secrets in memory.
        let mut text = Zeroizing::new(String::with_capacity(self.length + self.parts.len()));
        let mut places = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            if !places.is_empty() {
                text.push('\n');
            }
            let start = text.len();
            text.push_str(&part.text);
            places.push(start..text.len());
        }
        let place = |number: usize| places.get(number).cloned().unwrap_or_default();
        let answers = self.answers.iter().map(|((number, at), answer)| {
            let answer = answer.as_ref().map(|numbers| numbers.iter().copied().map(place).collect());
            (place(*number).start + at, answer.map_err(Clone::clone))
        });
        let mut skipped: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for ((number, at), why) in &self.skipped {
            skipped.entry(place(*number).start + at).or_default().push(why.clone());
        }
        Joined { text, first: place(0), includes: answers.collect(), skipped }
    }

    /// The start offset of each file in the joined text, and its name.
    pub(super) fn starts(&self) -> Vec<(usize, &str)> {
        let mut start = 0;
        let mut starts = Vec::with_capacity(self.parts.len());
        for part in &self.parts {
            starts.push((start, part.name.as_str()));
            start += part.text.len() + 1;
        }
        starts
    }

    /// Renders a message with its location, source line and hint: see [`Diagnostic::render`].
    pub fn render(&self, diagnostic: &Diagnostic) -> String {
        let (start, name, text) = self.part_at(diagnostic.span.start);
        diagnostic.render_from(start, name, text)
    }

    /// A message in one line: `file:line:column: message (hint)`.
    pub fn brief(&self, diagnostic: &Diagnostic) -> String {
        let (start, name, text) = self.part_at(diagnostic.span.start);
        diagnostic.brief_from(start, name, text)
    }

    /// The file that contains byte `at` of the joined text: its start offset, name and text.
    fn part_at(&self, at: usize) -> (usize, &str, &str) {
        let starts = self.starts();
        let number = starts.partition_point(|(start, _)| *start <= at).saturating_sub(1);
        let (start, name) = starts.get(number).copied().unwrap_or_default();
        (start, name, self.parts.get(number).map_or("", |part| &part.text))
    }
}

/// The texts of all files, joined into one.
pub(super) struct Joined {
    pub(super) text: Zeroizing<String>,
    /// The range of the main file.
    pub(super) first: Range<usize>,
    /// For the offset of each `include`: the ranges of its files, or an error message.
    pub(super) includes: BTreeMap<usize, Result<Vec<Range<usize>>, String>>,
    /// For the offset of each `include`: warnings about files that it leaves out.
    pub(super) skipped: BTreeMap<usize, Vec<String>>,
}

/// The offset and path of each `include` in a text. The parser finds the same statements and reports malformed ones.
fn includes(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let mut depth = 0_usize;
    let mut tokens = Lexer::new(text).peekable();
    while let Some(token) = tokens.next() {
        match token.kind {
            Lexeme::Open => depth += 1,
            Lexeme::Close => depth = depth.saturating_sub(1),
            Lexeme::Word if depth == 0 && text.get(token.span.clone()) == Some("include") => {
                let path = tokens.next_if(|next| !next.first_on_line).and_then(|next| next.path(text));
                found.extend(path.map(|path| (token.span.start, path.into_owned())));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn text(text: &str) -> Zeroizing<String> {
        Zeroizing::new(text.to_owned())
    }

    #[test]
    fn only_what_begins_a_statement_outside_of_braces_asks_for_files() {
        let found =
            includes("include /a/*.conf # x\nr { include /b }\ninclude \"c d\"\ninclude\n# include /e\ninclude {");
        assert_eq!(found, vec![(0, "/a/*.conf".to_owned()), (39, "c d".to_owned())]);
    }

    #[test]
    fn an_included_file_may_include_others_and_each_place_is_found_again() {
        let mut files = Files::new("/one", text("include two\n"));
        let include = files.next_include().unwrap();
        assert_eq!((include.path.as_str(), include.by.as_str()), ("two", "/one"));
        files.found(&include, [("/two".to_owned(), text("include three"))]);
        let include = files.next_include().unwrap();
        assert_eq!((include.path.as_str(), include.by.as_str()), ("three", "/two"));
        files.failed(&include, "gone".to_owned());
        assert_eq!((files.next_include(), files.has("/two"), files.has("/three")), (None, true, false));
        let joined = files.join();
        assert_eq!(*joined.text, "include two\n\ninclude three");
        let included = joined.includes[&0].as_deref().unwrap();
        assert_eq!(included.iter().map(|range| (range.start, range.end)).collect::<Vec<_>>(), [(13, 26)]);
        assert_eq!(joined.includes.get(&13), Some(&Err("gone".to_owned())));
    }
}
