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
use super::key::Secret;
use super::lexer::{Lexeme, Lexer};
use super::limits::{MAX_FILE_LEN, MAX_FILES};

/// All texts of one configuration, with their names.
#[derive(Debug)]
pub struct ConfigFiles {
    sources: Vec<SourceFile>,
    /// The result of each `include`: the indexes of its files, or an error message.
    results: BTreeMap<FileOffset, Result<Vec<usize>, String>>,
    /// Why an `include` leaves out files that it seems to name.
    skipped: Vec<(FileOffset, String)>,
    pending: VecDeque<Include>,
    secrets: SecretFiles,
    /// The total length of all texts, in bytes.
    length: usize,
}

/// The content of a file that `secret_file` names.
#[derive(Clone, Debug)]
pub struct SecretFile {
    /// The secret.
    pub secret: Secret,
    /// All users may read the file.
    pub is_public: bool,
}

/// For each value of `secret_file`: its content, or why it cannot be read.
type SecretFiles = BTreeMap<String, Result<SecretFile, String>>;

/// A file index and a byte offset in that file.
type FileOffset = (usize, usize);

struct SourceFile {
    name: String,
    text: Zeroizing<String>,
}

impl core::fmt::Debug for SourceFile {
    /// Omits the text, which may hold secrets.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(&self.name)
    }
}

/// An `include` statement whose files have not been read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Include {
    /// The path as written. A relative path starts at the directory of `included_from`, and `*` matches any part of a
    /// name.
    pub path: String,
    /// The name of the file that contains the statement.
    pub included_from: String,
    at: FileOffset,
}

impl ConfigFiles {
    /// Starts a configuration with its main file.
    pub fn new(name: &str, text: Zeroizing<String>) -> Self {
        let mut files = Self {
            sources: Vec::new(),
            results: BTreeMap::new(),
            skipped: Vec::new(),
            pending: VecDeque::new(),
            secrets: SecretFiles::new(),
            length: 0,
        };
        files.add(name.to_owned(), text);
        files
    }

    /// The next `include` to resolve. Report the result with [`add_included`](Self::add_included) or
    /// [`fail_include`](Self::fail_include).
    pub fn next_include(&mut self) -> Option<Include> {
        self.pending.pop_front()
    }

    /// Calls `read` once for each value of `secret_file`. Call it after all includes are resolved.
    pub fn read_secrets(&mut self, mut read: impl FnMut(&str) -> Result<SecretFile, String>) {
        for SourceFile { text, .. } in self.sources.iter().filter(|source| source.text.contains("secret_file")) {
            for (keyword, value) in Lexer::new(text).zip(Lexer::new(text).skip(1)) {
                if text.get(keyword.span) == Some("secret_file") && !value.first_on_line {
                    self.secrets.entry(value.text(text).into_owned()).or_insert_with_key(|path| read(path));
                }
            }
        }
    }

    /// Another text with the same secret files.
    #[must_use]
    pub fn with_text(&self, text: Zeroizing<String>) -> Self {
        Self { secrets: self.secrets.clone(), ..Self::new("", text) }
    }

    /// Whether a file with this name has already been added.
    pub fn has(&self, name: &str) -> bool {
        self.sources.iter().any(|source| source.name == name)
    }

    /// Adds the files of an `include`, in order.
    pub fn add_included(&mut self, include: &Include, files: impl IntoIterator<Item = (String, Zeroizing<String>)>) {
        let mut numbers = Vec::new();
        for (name, text) in files {
            if self.sources.len() >= MAX_FILES {
                return self.fail_include(include, format!("there are more than {MAX_FILES} files"));
            }
            numbers.push(self.sources.len());
            self.add(name, text);
        }
        self.results.insert(include.at, Ok(numbers));
    }

    /// Records that an `include` failed, and why.
    pub fn fail_include(&mut self, include: &Include, why: String) {
        self.results.insert(include.at, Err(why));
    }

    /// Adds a warning to an `include` that leaves out a file, or finds none.
    pub fn warn_skipped(&mut self, include: &Include, why: String) {
        self.skipped.push((include.at, why));
    }

    fn add(&mut self, name: String, text: Zeroizing<String>) {
        let number = self.sources.len();
        self.length = self.length.saturating_add(text.len());
        // A configuration that is too long will be rejected, so its includes are not followed.
        if self.length <= MAX_FILE_LEN {
            let found = includes(&text).into_iter();
            self.pending.extend(found.map(|(at, path)| Include {
                path,
                included_from: name.clone(),
                at: (number, at),
            }));
        }
        self.sources.push(SourceFile { name, text });
    }

    /// The name and text of each file. The main file comes first.
    pub fn sources(&self) -> impl Iterator<Item = (&str, &str)> {
        self.sources.iter().map(|source| (source.name.as_str(), source.text.as_str()))
    }

    /// The length of all texts together, in bytes.
    pub const fn length(&self) -> usize {
        self.length
    }

    /// Joins all texts with a newline between them. All spans are byte offsets into the joined text.
    pub(super) fn join(&self) -> JoinedText {
        // Allocate the full capacity at once: reallocation would leave copies of secrets in memory.
        let mut text = Zeroizing::new(String::with_capacity(self.length + self.sources.len()));
        let mut ranges = Vec::with_capacity(self.sources.len());
        for source in &self.sources {
            if !ranges.is_empty() {
                text.push('\n');
            }
            let start = text.len();
            text.push_str(&source.text);
            ranges.push(start..text.len());
        }
        let range_of = |number: usize| ranges.get(number).cloned().unwrap_or_default();
        let answers = self.results.iter().map(|((number, at), answer)| {
            let answer = answer.as_ref().map(|numbers| numbers.iter().copied().map(range_of).collect());
            (range_of(*number).start + at, answer.map_err(Clone::clone))
        });
        let mut skipped: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for ((number, at), why) in &self.skipped {
            skipped.entry(range_of(*number).start + at).or_default().push(why.clone());
        }
        JoinedText { text, first: range_of(0), includes: answers.collect(), skipped, secrets: self.secrets.clone() }
    }

    /// The start offset of each file in the joined text, and its name.
    pub(super) fn starts(&self) -> Vec<(usize, &str)> {
        let mut start = 0;
        let mut starts = Vec::with_capacity(self.sources.len());
        for source in &self.sources {
            starts.push((start, source.name.as_str()));
            start += source.text.len() + 1;
        }
        starts
    }

    /// Renders a message with its location, source line and hint: see [`Diagnostic::render`].
    pub fn render(&self, diagnostic: &Diagnostic) -> String {
        let (start, name, text) = self.file_at(diagnostic.span.start);
        diagnostic.render_from(start, name, text)
    }

    /// A message in one line: `file:line:column: message (hint)`.
    pub fn one_line(&self, diagnostic: &Diagnostic) -> String {
        let (start, name, text) = self.file_at(diagnostic.span.start);
        diagnostic.one_line_from(start, name, text)
    }

    /// The file that contains byte `at` of the joined text: its start offset, name and text.
    fn file_at(&self, at: usize) -> (usize, &str, &str) {
        let starts = self.starts();
        let number = starts.partition_point(|(start, _)| *start <= at).saturating_sub(1);
        let (start, name) = starts.get(number).copied().unwrap_or_default();
        (start, name, self.sources.get(number).map_or("", |source| &source.text))
    }
}

/// The texts of all files, joined into one.
pub(super) struct JoinedText {
    pub(super) text: Zeroizing<String>,
    pub(super) secrets: SecretFiles,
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
    fn only_top_level_include_statements_request_files() {
        let found =
            includes("include /a/*.conf # x\nr { include /b }\ninclude \"c d\"\ninclude\n# include /e\ninclude {");
        assert_eq!(found, vec![(0, "/a/*.conf".to_owned()), (39, "c d".to_owned())]);
    }

    #[test]
    fn nested_includes_are_resolved_with_their_offsets() {
        let mut files = ConfigFiles::new("/one", text("include two\n"));
        let include = files.next_include().unwrap();
        assert_eq!((include.path.as_str(), include.included_from.as_str()), ("two", "/one"));
        files.add_included(&include, [("/two".to_owned(), text("include three"))]);
        let include = files.next_include().unwrap();
        assert_eq!((include.path.as_str(), include.included_from.as_str()), ("three", "/two"));
        files.fail_include(&include, "gone".to_owned());
        assert_eq!((files.next_include(), files.has("/two"), files.has("/three")), (None, true, false));
        let joined = files.join();
        assert_eq!(*joined.text, "include two\n\ninclude three");
        let included = joined.includes[&0].as_deref().unwrap();
        assert_eq!(included.iter().map(|range| (range.start, range.end)).collect::<Vec<_>>(), [(13, 26)]);
        assert_eq!(joined.includes.get(&13), Some(&Err("gone".to_owned())));
    }
}
