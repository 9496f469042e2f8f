//! Collects and renders errors and warnings for the administrator: message, location and hint. Secrets are masked in
//! the line that is quoted from the file.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use annotate_snippets::{AnnotationKind, Level, Origin, Renderer, Snippet, normalize_untrusted_str};

use super::format::printable;
use super::line::SourceLine;
use super::mask::{self, short_options::Scanner};
use super::params;
use super::probe;
use super::problem::{Problem, Severity};

/// Maximum number of errors kept, and of warnings. With more than that, it is probably the wrong file.
pub const MAX_SHOWN: usize = 50;

/// One message about a configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// Error or warning.
    pub severity: Severity,
    /// The byte range that the message refers to; 0..0 means the whole file.
    pub span: Range<usize>,
    /// The description of the problem.
    pub message: String,
    /// A hint on how to fix the problem.
    pub hint: Option<String>,
    /// The sorted ranges of the text that may contain secrets.
    secrets: Arc<[Range<usize>]>,
}

impl Diagnostic {
    /// The message as `file:line:column`, the line with a caret below it, and the hint: several lines without colour,
    /// without a newline at the end. `text` is the text that was loaded.
    pub fn render(&self, file_name: &str, text: &str) -> String {
        self.render_from(0, file_name, text)
    }

    /// Like `render`, for a file that begins at byte `start` of the joined text.
    pub(super) fn render_from(&self, start: usize, file_name: &str, text: &str) -> String {
        let level = match self.severity {
            Severity::Error => Level::ERROR,
            Severity::Warning => Level::WARNING,
        };
        let title = level.primary_title(&self.message);
        let mut group = if self.span == (0..0) {
            title.element(Origin::path(file_name))
        } else {
            let (number, line, span) = self.quoted_line(start, text);
            let snippet = Snippet::source(line).line_start(number).path(file_name);
            title.element(snippet.annotation(AnnotationKind::Primary.span(span)))
        };
        if let Some(hint) = &self.hint {
            group = group.element(Level::HELP.message(normalize_untrusted_str(hint)));
        }
        Renderer::plain().render(&[group])
    }

    /// The message in one line, for the log: `file:line:column: message (hint)`.
    pub fn one_line(&self, file_name: &str, text: &str) -> String {
        self.one_line_from(0, file_name, text)
    }

    /// The one-line form, for a file that begins at byte `start` of the joined text.
    pub(super) fn one_line_from(&self, start: usize, file_name: &str, text: &str) -> String {
        let before = text.get(..self.span.start.saturating_sub(start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        let hint = self.hint.as_ref().map_or_else(String::new, |hint| format!(" ({hint})"));
        format!("{file_name}:{line}:{column}: {}{hint}", self.message)
    }

    /// Returns the number of the span's first line, that line with secrets masked, and the span within it.
    fn quoted_line(&self, base: usize, text: &str) -> (usize, String, Range<usize>) {
        let before = text.get(..self.span.start.saturating_sub(base)).unwrap_or_default();
        let number = before.matches('\n').count() + 1;
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line = text.get(line_start..).and_then(|rest| rest.lines().next()).unwrap_or_default();
        let start = base + line_start;

        let first = self.secrets.partition_point(|secret| secret.end <= start);
        let mut secrets = self.secrets.get(first..).unwrap_or_default().iter().peekable();
        // A line that the parser did not understand may hold a password, too.
        let password =
            mask::all_secrets(line, &mut Scanner::default()).first().map_or(line.len(), |secret| secret.start);
        let password = password.min(super::alert::secret_start(line).unwrap_or(password));
        let mut shown = String::with_capacity(line.len());
        let mut span = 0..0;
        for (offset, character) in line.char_indices() {
            let at = start + offset;
            while secrets.next_if(|secret| secret.end <= at).is_some() {}
            let masked = offset >= password || secrets.peek().is_some_and(|secret| secret.contains(&at));
            if at <= self.span.start {
                span.start = shown.len();
            }
            shown.push(if masked { '*' } else { visible_or_tab(character) });
            if at < self.span.end {
                span.end = shown.len();
            }
        }
        (number, shown, span)
    }
}

fn visible_or_tab(character: char) -> char {
    if character == '\t' { character } else { printable(character) }
}

/// Masks everything that a message quotes from the file, except keywords, braces and `#`.
fn mask_quoted(message: &str) -> String {
    let is_known = |word: &str| {
        matches!(word, "{" | "}" | "#") || params::find(word).is_some() || probe::option_name(word).is_some()
    };
    let parts = message.split('`').enumerate();
    let parts = parts.map(|(number, part)| if number % 2 == 0 || is_known(part) { part } else { "***" });
    parts.collect::<Vec<_>>().join("`")
}

/// Collects the problems of one configuration.
#[derive(Clone)]
pub(super) struct Problems {
    /// The start offset of each line except the first.
    line_starts: Vec<usize>,
    /// The start offset and name of each file.
    files: Vec<(usize, String)>,
    text_len: usize,
    /// The sorted ranges that may contain secrets. Each extends to the end of its line.
    hidden: Vec<Range<usize>>,
    found: Vec<Diagnostic>,
    errors: usize,
    warnings: usize,
}

impl Problems {
    /// `files`: the start offset and name of each file.
    pub(super) fn new(text: &str, files: &[(usize, &str)]) -> Self {
        let line_starts = text.match_indices('\n').map(|(newline, _)| newline + 1).collect();
        let files = files.iter().map(|(start, name)| (*start, (*name).to_owned())).collect();
        Self { line_starts, text_len: text.len(), hidden: Vec::new(), files, found: Vec::new(), errors: 0, warnings: 0 }
    }

    /// The line that contains byte `at`.
    pub(super) fn line(&self, at: usize) -> SourceLine {
        let number = |at: usize| self.line_starts.partition_point(|start| *start <= at);
        let file = self.files.partition_point(|(start, _)| *start <= at).checked_sub(1);
        let file = file.and_then(|file| self.files.get(file)).filter(|_| self.files.len() > 1);
        let before = file.map_or(0, |(start, _)| number(*start));
        SourceLine { number: number(at) - before + 1, file: file.map(|(_, name)| name.clone()) }
    }

    /// The end of the line that contains byte `at`, without its newline.
    pub(super) fn line_end(&self, at: usize) -> usize {
        let before = self.line_starts.partition_point(|start| *start <= at);
        self.line_starts.get(before).map_or(self.text_len, |next| next - 1)
    }

    /// Masks the text from `from` to the end of its line in all output. Calls may come out of order, because an
    /// included file is parsed before the rest of the including file.
    pub(super) fn hide_line(&mut self, from: usize) {
        let end = self.line_end(from);
        let at = self.hidden.partition_point(|hidden| hidden.end < end);
        match self.hidden.get_mut(at) {
            Some(known) if known.end == end => known.start = known.start.min(from),
            _ if from < end => self.hidden.insert(at, from..end),
            _ => {}
        }
    }

    /// Whether `span` may contain a secret.
    pub(super) fn is_hidden(&self, span: &Range<usize>) -> bool {
        let first = self.hidden.partition_point(|hidden| hidden.end <= span.start);
        self.hidden.get(first).is_some_and(|hidden| hidden.start < span.end)
    }

    pub(super) const fn has_errors(&self) -> bool {
        self.errors > 0
    }

    /// Records a problem. Duplicates, such as a setting that many resources inherit, are counted once.
    pub(super) fn report(&mut self, span: Range<usize>, problem: &Problem<'_>) {
        let severity = problem.severity();
        let mut message = problem.to_string();
        if self.is_hidden(&span) {
            message = mask_quoted(&message);
        }
        if self.found.iter().any(|known| known.span == span && known.message == message) {
            return;
        }
        let count = match severity {
            Severity::Error => &mut self.errors,
            Severity::Warning => &mut self.warnings,
        };
        *count += 1;
        if *count <= MAX_SHOWN {
            let hint = problem.hint().map(Into::into);
            self.found.push(Diagnostic { severity, span, message, hint, secrets: Arc::default() });
        }
    }

    /// Returns the diagnostics in file order, followed by the counts of those that were dropped.
    pub(super) fn finish(self) -> Vec<Diagnostic> {
        let mut found = self.found;
        found.sort_by_key(|diagnostic| (diagnostic.span.start, diagnostic.span.end));
        let secrets: Arc<[_]> = self.hidden.into();
        for diagnostic in &mut found {
            diagnostic.secrets = Arc::clone(&secrets);
        }
        for (severity, count, one, many) in [
            (Severity::Error, self.errors, "error is", "errors are"),
            (Severity::Warning, self.warnings, "warning is", "warnings are"),
        ] {
            let count = count.saturating_sub(MAX_SHOWN);
            if count > 0 {
                let what = if count == 1 { one } else { many };
                let message = Problem::NotShown { count, what }.to_string();
                found.push(Diagnostic { severity, span: 0..0, message, hint: None, secrets: Arc::default() });
            }
        }
        found
    }
}
