//! Renders a manual page as plain text. Supports the subset of mdoc(7) that our pages use; a test fails if a page uses
//! any other macro.

use std::fmt::Write as _;

use crate::text::wrap;

/// The width of running text, in columns.
const WIDTH: usize = 78;
/// The indentation of section text, and of displays within it.
const INDENT: usize = 4;
/// The minimum space between a list tag and its text.
const GAP: usize = 2;
/// The width of each column of a table. It fits the longest keyword.
const COLUMN: usize = 24;

/// A piece of a line, and whether it joins its neighbours without a space.
#[derive(Clone, Debug)]
struct Piece {
    text: String,
    joins_last: bool,
    joins_next: bool,
}

impl Piece {
    fn word(text: impl Into<String>) -> Self {
        Self { text: text.into(), joins_last: false, joins_next: false }
    }
}

/// How the items of a list begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListMarker {
    Tag,
    Column,
    Bullet,
    Dash,
    Number(u32),
}

#[derive(Debug)]
struct MdocList {
    mark: ListMarker,
    is_compact: bool,
    /// The indentation outside of the list.
    outer: usize,
}

#[derive(Debug, Default)]
struct Renderer {
    name: String,
    text: String,
    /// The pieces of the current paragraph.
    pieces: Vec<Piece>,
    indent: usize,
    lists: Vec<MdocList>,
    /// The list item marker that replaces the indentation of the next line.
    mark: Option<String>,
    /// For each open display: the indentation and the `keeps_lines` value to restore.
    displays: Vec<(usize, bool)>,
    keeps_lines: bool,
    in_synopsis: bool,
    unknown: Vec<String>,
}

/// Returns the page as text, and the unknown macros in it.
pub(super) fn render(source: &str) -> (String, Vec<String>) {
    let mut page = Renderer::default();
    let mut lines = source.lines();
    while let Some(line) = lines.next() {
        match line.strip_prefix('.') {
            Some(comment) if comment.starts_with("\\\"") => {}
            // An item head that spans several lines.
            Some("It Xo") => {
                let head = lines.by_ref().take_while(|line| *line != ".Xc");
                page.item(&head.flat_map(|line| words(line.trim_start_matches('.'))).collect::<Vec<_>>());
            }
            Some(call) => page.handle_macro(&words(call)),
            None if page.keeps_lines => page.line(&unescape(line)),
            None => page.pieces.extend(line.split_whitespace().map(|word| Piece::word(unescape(word)))),
        }
    }
    page.flush();
    (page.text, page.unknown)
}

impl Renderer {
    fn handle_macro(&mut self, words: &[String]) {
        let Some((name, rest)) = words.split_first() else { return };
        match name.as_str() {
            "Dd" | "Dt" | "Os" => {}
            "Sh" | "Ss" => self.heading(name == "Sh", &rest.join(" ")),
            "Pp" => {
                self.flush();
                self.blank();
            }
            "Bl" => self.begin_list(rest),
            "It" => self.item(rest),
            "El" => {
                self.flush();
                self.indent = self.lists.pop().map_or(INDENT, |list| list.outer);
            }
            "Bd" => {
                self.flush();
                self.blank();
                self.displays.push((self.indent, self.keeps_lines));
                self.indent += if rest.iter().any(|word| word == "-offset") { INDENT } else { 0 };
                self.keeps_lines = true;
            }
            "Ed" => (self.indent, self.keeps_lines) = self.displays.pop().unwrap_or((INDENT, false)),
            "Dl" | "D1" => {
                self.flush();
                let line = joined(&self.inline(rest));
                self.indent += INDENT;
                self.line(&line);
                self.indent -= INDENT;
            }
            "Nd" => {
                self.pieces.push(Piece::word("-"));
                self.running_text(rest);
            }
            "Nm" if self.in_synopsis => {
                self.flush();
                self.running_text(words);
            }
            _ => self.running_text(words),
        }
    }

    fn running_text(&mut self, words: &[String]) {
        if self.name.is_empty() {
            // The first name on a page is the page's own name.
            self.name = words.get(1).cloned().unwrap_or_default();
        }
        let pieces = self.inline(words);
        if self.keeps_lines {
            self.line(&joined(&pieces));
        } else {
            self.pieces.extend(pieces);
        }
    }

    fn heading(&mut self, is_section: bool, title: &str) {
        self.flush();
        self.blank();
        self.in_synopsis = is_section && title == "SYNOPSIS";
        self.indent = if is_section { 0 } else { INDENT / 2 };
        self.line(title);
        self.indent = INDENT;
    }

    fn begin_list(&mut self, words: &[String]) {
        self.flush();
        let has = |word: &str| words.iter().any(|found| found == word);
        let mark = match words.first().map(String::as_str) {
            Some("-tag") => ListMarker::Tag,
            Some("-column") => ListMarker::Column,
            Some("-bullet") => ListMarker::Bullet,
            Some("-dash") => ListMarker::Dash,
            Some("-enum") => ListMarker::Number(0),
            other => {
                self.unknown.push(format!("Bl {other:?}"));
                ListMarker::Bullet
            }
        };
        self.lists.push(MdocList {
            mark,
            is_compact: has("-compact") || mark == ListMarker::Column,
            outer: self.indent,
        });
    }

    fn item(&mut self, words: &[String]) {
        self.flush();
        let mut head = String::new();
        for (column, cell) in words.split(|word| word == "Ta").enumerate() {
            head = format!("{head:start$}{}", joined(&self.inline(cell)), start = column * COLUMN);
        }
        let Some(list) = self.lists.last_mut() else { return self.unknown.push("It outside of a list".to_string()) };
        let (outer, is_compact) = (list.outer, list.is_compact);
        if let ListMarker::Number(number) = &mut list.mark {
            *number += 1;
        }
        let mark = list.mark;
        if !is_compact {
            self.blank();
        }
        self.indent = outer;
        let (mark, width) = match mark {
            ListMarker::Column => return self.line(&head),
            ListMarker::Tag => (head, 2 * INDENT),
            ListMarker::Bullet => ("*".to_string(), INDENT),
            ListMarker::Dash => ("-".to_string(), INDENT),
            ListMarker::Number(number) => (format!("{number}."), INDENT),
        };
        if mark.chars().count() + GAP > width {
            self.line(&mark);
        } else {
            self.mark = Some(format!("{:outer$}{mark}", ""));
        }
        self.indent = outer + width;
    }

    /// Adds an empty line, unless there already is one.
    fn blank(&mut self) {
        if self.mark.is_none() && !self.text.is_empty() && !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }

    /// Adds a line without wrapping it.
    fn line(&mut self, line: &str) {
        let indent = self.indent;
        let start = self.mark.take().unwrap_or_default();
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "{}", format!("{start:indent$}{line}").trim_end());
    }

    /// Ends the paragraph.
    fn flush(&mut self) {
        let text = joined(&core::mem::take(&mut self.pieces));
        let text = text.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
        if !text.is_empty() || self.mark.is_some() {
            wrap(&text, WIDTH.saturating_sub(self.indent)).iter().for_each(|line| self.line(line));
        }
    }

    /// Renders the inline macros and text of a line.
    fn inline(&mut self, words: &[String]) -> Vec<Piece> {
        let mut pieces: Vec<Piece> = Vec::new();
        let mut rest = words;
        while let Some((word, after)) = rest.split_first() {
            rest = after;
            match word.as_str() {
                "No" => {}
                "Ns" => pieces.last_mut().into_iter().for_each(|last| last.joins_next = true),
                "Op" | "Pq" | "Dq" | "Ql" => {
                    // These macros enclose the rest of the line, except trailing punctuation.
                    let end = rest.iter().rposition(|word| !is_closing_punctuation(word)).map_or(0, |last| last + 1);
                    let (inside, outside) = rest.split_at(end);
                    let (open, close) = match word.as_str() {
                        "Op" => ("[", "]"),
                        "Pq" => ("(", ")"),
                        "Dq" => ("\"", "\""),
                        _ => ("'", "'"),
                    };
                    let inside = joined(&self.inline(inside));
                    pieces.push(Piece::word(format!("{open}{inside}{close}")));
                    rest = outside;
                }
                "Po" | "Oo" => {
                    pieces.push(Piece { joins_next: true, ..Piece::word(if word == "Po" { "(" } else { "[" }) });
                }
                "Pc" | "Oc" => {
                    pieces.push(Piece { joins_last: true, ..Piece::word(if word == "Pc" { ")" } else { "]" }) });
                }
                "Fx" => pieces.push(Piece::word("FreeBSD")),
                "Nm" | "Fl" | "Ar" | "Cm" | "Ic" | "Pa" | "Ev" | "Dv" | "Em" | "Sy" | "Li" | "Sx" | "Xr" | "An" => {
                    let end = rest
                        .iter()
                        .position(|word| is_macro(word) || is_closing_punctuation(word))
                        .unwrap_or(rest.len());
                    let (of, after) = rest.split_at(end);
                    pieces.extend(self.styled(word, of));
                    rest = after;
                }
                _ if is_macro(word) => self.unknown.push(word.clone()),
                _ => pieces.push(Piece {
                    text: unescape(word),
                    joins_last: is_closing_punctuation(word),
                    joins_next: matches!(word.as_str(), "(" | "["),
                }),
            }
        }
        pieces
    }

    /// Renders the arguments of one macro.
    fn styled(&self, name: &str, words: &[String]) -> Vec<Piece> {
        let words: Vec<String> = words.iter().map(|word| unescape(word)).collect();
        match (name, words.as_slice()) {
            ("Nm", []) => Vec::from([Piece::word(&self.name)]),
            ("Ar", []) => Vec::from([Piece::word("file ...")]),
            ("Fl", []) => Vec::from([Piece::word("-")]),
            ("Fl", words) => words
                .iter()
                .map(|word| Piece::word(if word == "|" { word.clone() } else { format!("-{word}") }))
                .collect(),
            ("Xr", [page, section]) => Vec::from([Piece::word(format!("{page}({section})"))]),
            (_, words) => words.iter().map(Piece::word).collect(),
        }
    }
}

fn joined(pieces: &[Piece]) -> String {
    let mut text = String::new();
    let mut joins = true;
    for piece in pieces {
        if !joins && !piece.joins_last {
            text.push(' ');
        }
        text.push_str(&piece.text);
        joins = piece.joins_next;
    }
    text
}

/// Whether a word on a macro line has the form of a macro, known or not.
fn is_macro(word: &str) -> bool {
    matches!(word.as_bytes(), [b'A'..=b'Z', b'a'..=b'z'])
}

fn is_closing_punctuation(word: &str) -> bool {
    matches!(word, "." | "," | ":" | ";" | ")" | "]" | "?" | "!")
}

/// Splits a line into words; a quoted string is one word.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word.to_string());
        rest = after.trim_start();
    }
    words
}

/// Replaces troff escapes with their characters.
fn unescape(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        plain.push_str(before);
        let mut characters = after.chars();
        match characters.next() {
            Some('e') => plain.push('\\'),
            // `\&` prints nothing. It keeps the following text from being read as a macro or the end of a sentence.
            Some('&') | None => {}
            Some('(') => {
                let name: String = characters.by_ref().take(2).collect();
                plain.push_str(match name.as_str() {
                    "dq" => "\"",
                    "aq" => "'",
                    "mu" => "x",
                    other => other,
                });
            }
            Some(other) => plain.push(other),
        }
        rest = characters.as_str();
    }
    plain + rest
}
