//! Parses tokens into a tree of sections and settings with spans. Reports each syntax error and invalid value once.
//! Knows nothing about inheritance or the local node.
//!
//! The parser is not recursive. Sections nest at most three deep, because the parameter table allows no more.

use alloc::string::String;
use alloc::vec::Vec;
use core::iter::Peekable;
use core::mem;
use core::ops::Range;

use super::alert::{self, AlertTarget};
use super::client_proxy::ClientProxy;
use super::diagnostic::Problems;
use super::fence_agent::FenceAgent;
use super::files::{ConfigFiles, JoinedText};
use super::habits;
use super::lexer::{LexError, Lexeme, Lexer, Token};
use super::params::{self, Name, Parameter, Scope, ValueKind};
use super::postgresql::ServerLine;
use super::probe::Probe;
use super::problem::Problem;
use super::route::Route;
use super::secret::{self, AfterSecret};
use super::value::{self, NodeLine, Value, Word};
pub(super) use part::PartLine;
use probe::ProbeLine;

mod alpha;
mod misread;
mod part;
mod probe;

/// The whole file, or a keyword with the contents of its braces.
#[derive(Debug, Default)]
pub(super) struct Section {
    pub(super) scope: Scope,
    /// The span of the keyword; 0..0 for the whole file.
    pub(super) keyword: Range<usize>,
    /// The section name; empty if there is none.
    pub(super) name: String,
    pub(super) name_span: Range<usize>,
    /// The settings, at most one for each parameter.
    pub(super) settings: Vec<Setting>,
    /// The `on` sections inside, in the order of the file.
    pub(super) node_sections: Vec<Section>,
    /// The resources inside, in the order of the file.
    pub(super) resources: Vec<Section>,
    /// The keys inside, in the order of the file.
    pub(super) keys: Vec<Section>,
    /// The `node` and `witness` lines, in order.
    pub(super) node_lines: Vec<NodeLine>,
    /// There is at least one `node` or `witness` line, possibly an invalid one.
    pub(super) has_lines: bool,
    /// The parts of the resource, except scripts, in file order.
    pub(super) parts: Vec<PartLine>,
    /// There is at least one part line, possibly an invalid one.
    pub(super) has_parts: bool,
    /// The `pg_setting` and `pg_hba` lines, each with the span of its keyword.
    pub(super) server_lines: Vec<(ServerLine, Range<usize>)>,
    /// The `check` and `require` lines, in file order.
    pub(super) probes: Vec<ProbeLine>,
    /// The proxies of the `pgbouncer` and `client_hold` lines.
    pub(super) proxies: Vec<ClientProxy>,
    /// The values of the `local_path` lines.
    pub(super) local_paths: Vec<String>,
    /// The `route` lines, each with the span of its keyword.
    pub(super) routes: Vec<(Route, Range<usize>)>,
    /// The `fence_agent` lines, each with the span of its node.
    pub(super) fence_agents: Vec<(FenceAgent, Range<usize>)>,
    /// The receivers of the `alert` lines.
    pub(super) alerts: Vec<AlertTarget>,
    /// Something in this section could not be parsed, so missing settings are not reported.
    pub(super) damaged: bool,
    /// The span of the opening brace; `None` if it is missing.
    brace: Option<Range<usize>>,
}

/// A parameter with its value.
#[derive(Debug)]
pub(super) struct Setting {
    pub(super) parameter: &'static Parameter,
    pub(super) span: Range<usize>,
    /// `None` if the value is invalid, which has been reported.
    pub(super) value: Option<Value>,
}

impl Section {
    pub(super) fn setting(&self, name: Name) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.parameter.name == name)
    }

    /// The probes of the `check` lines or of the `require` lines, in file order.
    pub(super) fn probes(&self, name: Name) -> impl Iterator<Item = &Probe> {
        self.probes.iter().filter(move |line| line.name == name).map(|line| &line.probe)
    }

    /// This section and its `on` sections.
    pub(super) fn with_nodes(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(&self.node_sections)
    }

    /// Whether the section sets a secret, valid or not.
    pub(super) fn has_secret(&self) -> bool {
        !self.keys.is_empty() || self.setting(Name::Secret).is_some() || self.setting(Name::SecretFile).is_some()
    }

    /// The sections of one kind inside this one.
    pub(super) fn sections(&self, scope: Scope) -> impl Iterator<Item = &Self> {
        let sections = if scope == Scope::Resource { &self.resources } else { &self.node_sections };
        sections.iter().filter(move |section| section.scope == scope)
    }
}

/// Parses the files and discards all problems, for callers that only look something up.
pub(super) fn tree(files: &ConfigFiles) -> Section {
    let joined = files.join();
    parse(&joined, &mut Problems::new(&joined.text, &[]))
}

/// Parses all files. Ranges that may contain secrets are marked as hidden in `problems`.
pub(super) fn parse(files: &JoinedText, problems: &mut Problems) -> Section {
    let mut as_alpha = problems.clone();
    let file = parse_with(files, problems, false);
    if problems.has_errors() && !alpha::has_later_syntax(&file) {
        let file = parse_with(files, &mut as_alpha, true);
        if !as_alpha.has_errors() {
            *problems = as_alpha;
            return file;
        }
    }
    file
}

fn parse_with(files: &JoinedText, problems: &mut Problems, later_keywords_are_hosts: bool) -> Section {
    let mut parser = Parser {
        files,
        text: &files.text,
        tokens: Lexer::for_range(&files.text, files.first.clone()).peekable(),
        includers: Vec::new(),
        problems,
        top: Section::default(),
        open: Vec::new(),
        braces_unbalanced: false,
        after_secret: false,
        list_ended_at: None,
        later_keywords_are_hosts,
    };
    parser.run();
    parser.warn_of_returns();
    parser.top
}

struct Parser<'t, 'p> {
    files: &'t JoinedText,
    text: &'t str,
    /// The tokens of the current file.
    tokens: Peekable<Lexer<'t>>,
    /// A stack of files to continue with after the current one: the other files of an `include`, and the including
    /// file.
    includers: Vec<Peekable<Lexer<'t>>>,
    problems: &'p mut Problems,
    top: Section,
    /// The sections that are not yet closed, innermost last.
    open: Vec<Section>,
    /// A missing brace has been reported, so follow-up errors are suppressed.
    braces_unbalanced: bool,
    /// The last token was the word `secret` or a typo of it.
    after_secret: bool,
    /// Where a list was ended by what is probably a misspelt keyword.
    list_ended_at: Option<usize>,
    /// Lists of addresses are read as in a file of 0.3: see [`alpha`].
    later_keywords_are_hosts: bool,
}

impl<'t> Parser<'t, '_> {
    fn run(&mut self) {
        loop {
            self.file();
            self.end();
            let Some(tokens) = self.includers.pop() else { return };
            self.tokens = tokens;
            self.after_secret = false;
        }
    }

    fn file(&mut self) {
        while let Some(token) = self.next() {
            match &token.kind {
                _ if token.first_on_line && habits::begins_comment(raw(self.text, &token)) => {
                    self.foreign_comment(&token)
                }
                Lexeme::Word => self.statement(&token),
                Lexeme::Close => self.close(&token),
                Lexeme::Open => {
                    self.report_damage(token.span.clone(), &Problem::StrayOpen);
                    self.skip_block();
                }
                Lexeme::Quoted => {
                    self.hide_in_key(&token);
                    self.report_damage(token.span, &Problem::NoParameter);
                    self.skip_statement();
                }
                Lexeme::Invalid(..) => {
                    self.hide_in_key(&token);
                    self.report_invalid(&token);
                    self.current().damaged = true;
                    self.skip_statement();
                }
            }
        }
    }

    /// Parses a statement that begins with an unquoted word.
    fn statement(&mut self, token: &Token) {
        let scope = self.scope();
        let word = raw(self.text, token);
        let known = params::find(word);
        let suggestion = known.or_else(|| params::suggest_first(word, scope));
        if known.is_none() {
            let in_list = self.list_ended_at == Some(token.span.start);
            let problem = match suggestion {
                None if scope == Scope::Key => Problem::UnknownInKey,
                None if !looks_like_keyword(word) => Problem::NoParameter,
                suggestion => Problem::Unknown { word, suggestion, scope, in_list },
            };
            self.problems.report(token.span.clone(), &problem);
        }
        // Parse a misspelt parameter as the suggested one, so that its values cause no further errors.
        match suggestion {
            None => {
                self.hide_in_key(token);
                self.current().damaged = true;
                self.skip_statement();
            }
            Some(parameter) if parameter.is_allowed(scope) => match parameter.kind {
                ValueKind::Section { named } => self.section(parameter, named, token),
                ValueKind::Node => self.node_line(parameter, token),
                ValueKind::Include => self.include(parameter, token),
                _ if matches!(parameter.name, Name::PgSetting | Name::PgHba) => self.server_line(parameter, token),
                _ if parameter.name == Name::LocalPath => self.local_paths(token),
                ValueKind::Part => self.part(parameter, token),
                ValueKind::ClientProxy => self.client_proxy(parameter, token),
                ValueKind::Alert => self.alert(token),
                _ if parameter.name == Name::Notify && scope == Scope::Top && self.next_is_receiver() => {
                    self.alert(token)
                }
                ValueKind::Route => self.route(token),
                ValueKind::FenceAgent => self.fence_agent(token),
                ValueKind::Probe => self.probe(parameter, token),
                _ => self.setting(parameter, token),
            },
            Some(parameter) if matches!(parameter.name, Name::On | Name::Resource) => {
                self.close_missing(parameter, token);
                self.section(parameter, true, token);
            }
            Some(parameter) => {
                if known.is_some() {
                    self.problems.report(token.span.clone(), &Problem::Misplaced { parameter, scope });
                }
                if matches!(parameter.kind, ValueKind::FenceAgent | ValueKind::Alert) {
                    self.problems.hide_line(token.span.end + 1);
                }
                if parameter.kind == ValueKind::Probe {
                    self.skip_probe();
                }
                self.next_if(|next, word| !next.first_on_line && parameter.kind.takes_keyword(word));
                self.skip_statement();
            }
        }
    }

    /// Parses the name and addresses of a `node` or `witness` line.
    fn node_line(&mut self, parameter: &'static Parameter, token: &Token) {
        self.current().has_lines = true;
        let mut words = Vec::new();
        let mut is_valid = true;
        // A name may be spelt like a parameter, an address may not.
        while let Some(item) = self
            .next_if(|next, _| words.is_empty() && next.is_word() && !next.first_on_line)
            .or_else(|| self.next_value(parameter))
        {
            is_valid &= !self.report_invalid(&item);
            self.warn_if_cut(&item.span);
            if words.is_empty() {
                self.warn_of_colon(&item);
            }
            words.push(Word { text: item.text(self.text), span: item.span });
        }
        if let Some(brace) = self.next_if(|next, _| next.kind == Lexeme::Open && !next.first_on_line) {
            let name = words.first().map_or("NAME", |name| &name.text);
            self.problems.report(brace.span, &Problem::NodeBlock { name });
            self.skip_block();
        }
        let line = if is_valid { value::node_line(parameter, token.span.clone(), words, self.problems) } else { None };
        match line {
            Some(line) => self.current().node_lines.push(line),
            None => self.current().damaged = true,
        }
    }

    /// Parses an `include`. Parsing continues with the included files and then returns here.
    fn include(&mut self, parameter: &'static Parameter, token: &Token) {
        let Some(path) = self.next_if(|next, _| next.is_word() && !next.first_on_line) else {
            return self.problems.report(token.span.clone(), &Problem::NoValue { parameter, next: None });
        };
        let Some(text) = path.path(self.text) else {
            self.report_invalid(&path);
            return;
        };
        self.warn_if_cut(&path.span);
        self.extra_values(parameter, true);
        for why in self.files.skipped.get(&token.span.start).into_iter().flatten() {
            self.problems.report(path.span.clone(), &Problem::IncludeSkips(why));
        }
        match self.files.includes.get(&token.span.start) {
            Some(Ok(files)) => {
                let files = files.iter().rev().map(|file| Lexer::for_range(self.text, file.clone()).peekable());
                let ended = Lexer::for_range(self.text, 0..0).peekable();
                self.includers.push(mem::replace(&mut self.tokens, ended));
                self.includers.extend(files);
            }
            Some(Err(why)) => self.problems.report(path.span, &Problem::CannotInclude { path: &text, why }),
            // The scan for includes did not see this as a top-level statement, because a brace is missing before it.
            None if self.braces_unbalanced => {}
            None => self.problems.report(path.span, &Problem::NothingToInclude),
        }
    }

    /// Parses a parameter with its values.
    fn setting(&mut self, parameter: &'static Parameter, token: &Token) {
        let max_values = if parameter.kind.is_list() { usize::MAX } else { 1 };
        let mut words = Vec::new();
        let mut given = 0;
        let mut last = token.span.clone();
        while given < max_values
            && let Some(item) = self.next_value(parameter)
        {
            given += 1;
            last = item.span.clone();
            // An unterminated string may contain a secret, and an unknown algorithm name may be one.
            let may_be_secret = match parameter.name {
                Name::Secret => true,
                Name::Algorithm => !secret::is_like_algorithm(&item.text(self.text)),
                _ => false,
            };
            let is_faulty = matches!(item.kind, Lexeme::Invalid(..));
            if may_be_secret || is_faulty {
                self.hide_in_key(&item);
            }
            if !self.report_invalid(&item) {
                words.push(Word { text: item.text(self.text), span: item.span });
            }
        }
        let is_valid = given > 0 && words.len() == given;
        if given == 0 {
            let next = self
                .next_keyword()
                .map(|next| next.keyword)
                .filter(|_| self.tokens.peek().is_some_and(|next| !next.first_on_line));
            self.problems.report(token.span.clone(), &Problem::NoValue { parameter, next });
        }
        let doubts = self.doubts(parameter, &words);
        let value = match parameter.kind {
            _ if !is_valid => None,
            ValueKind::SecretFile => words.first().and_then(|path| self.secret_file(path)),
            _ => value::parse(parameter, words, self.problems),
        };
        for (span, problem) in doubts.into_iter().filter(|_| value.is_some()) {
            self.problems.report(span, &problem);
        }
        if parameter.name == Name::Secret {
            self.rest_of_secret(last, value.is_some());
        } else {
            self.extra_values(parameter, value.is_some());
        }
        self.set(Setting { parameter, span: token.span.clone(), value });
    }

    /// Looks up the content of a secret file, which the caller has read.
    fn secret_file(&mut self, path: &Word<'_>) -> Option<Value> {
        let why = match self.files.secrets.get(&*path.text) {
            Some(Ok(file)) => {
                if let Some(what) = str::from_utf8(file.secret.as_bytes()).ok().and_then(super::secret::stray_text) {
                    self.problems.report(path.span.clone(), &Problem::StrayTextInSecret(what));
                }
                if file.is_public {
                    self.problems.report(path.span.clone(), &Problem::PublicSecretFile);
                }
                return Some(Value::SecretFile(path.text.clone().into_owned(), file.secret.clone()));
            }
            Some(Err(why)) => why.as_str(),
            None => "files cannot be read here",
        };
        self.problems.report(path.span.clone(), &Problem::SecretFile(why));
        None
    }

    /// Consumes extra values after the single value of a parameter on the same line. Reports the first one if
    /// `should_report` is set.
    fn extra_values(&mut self, parameter: &'static Parameter, mut should_report: bool) {
        let scope = self.scope();
        let mut found = false;
        while let Some(next) = self.next_if(|next, word| {
            !next.first_on_line
                && match next.kind {
                    Lexeme::Open => found,
                    Lexeme::Close => false,
                    // The parameter has its value, so the next word may be any parameter that is allowed here.
                    Lexeme::Word => {
                        params::find_next(word, true, scope).or_else(|| params::suggest(word, scope)).is_none()
                    }
                    Lexeme::Quoted | Lexeme::Invalid(..) => true,
                }
        }) {
            if next.kind == Lexeme::Open {
                return self.skip_block();
            }
            self.hide_in_key(&next);
            found = true;
            if should_report {
                let unit = matches!(parameter.kind, ValueKind::Duration { .. })
                    && matches!(raw(self.text, &next), "ms" | "s" | "m" | "h");
                self.report_damage(next.span, &Problem::ExtraValue { parameter, unit });
            }
            should_report = false;
        }
    }

    /// Checks the rest of the line after a secret or its keyword, where an unquoted secret may have continued. Reports
    /// a problem only if `should_report` is set.
    fn rest_of_secret(&mut self, secret: Range<usize>, should_report: bool) {
        let line_end = self.problems.line_end(secret.end);
        let rest = self.text.get(secret.end..line_end).unwrap_or_default();
        let bare = !self.text.get(secret.clone()).unwrap_or_default().starts_with('"');
        let line = self.problems.line(secret.start);
        let opened_here = |section: &&Section| self.problems.line(section.keyword.start) == line;
        let opened = self.open.iter().filter(opened_here).count();
        match secret::classify_rest(rest, bare, opened > 0) {
            AfterSecret::Separate => {}
            AfterSecret::Touches(character) => {
                if should_report {
                    let at = secret.end;
                    self.problems.report(at..at + character.len_utf8(), &Problem::SecretTouches(character));
                }
            }
            AfterSecret::PartOfSecret => {
                let start = line_end - rest.trim_start().len();
                // The sections that began on this line end on it, too.
                let of_secret =
                    (0..opened).fold(rest.trim_end(), |rest, _| rest.strip_suffix('}').unwrap_or(rest).trim_end());
                let end = secret.end + of_secret.len();
                if should_report {
                    self.report_damage(start..end, &Problem::TextAfterSecret);
                }
                while self.next_if(|next, _| next.span.start < end).is_some() {}
            }
        }
    }

    fn set(&mut self, setting: Setting) {
        let current = self.open.last_mut().unwrap_or(&mut self.top);
        let word = setting.parameter.keyword;
        match current.settings.iter_mut().find(|known| known.parameter.keyword == word) {
            Some(known) => {
                let line = self.problems.line(known.span.start);
                let list = matches!(setting.parameter.kind, ValueKind::Addresses { .. });
                self.problems.report(setting.span.clone(), &Problem::Twice { word, list, line });
                *known = setting;
            }
            None => current.settings.push(setting),
        }
    }

    /// Parses a section header, from the name to the opening brace.
    fn section(&mut self, parameter: &'static Parameter, named: bool, token: &Token) {
        let Some(scope) = self.scope().inside(parameter.name) else { return };
        let (keyword, name_span) = (token.span.clone(), token.span.clone());
        let mut section = Section { scope, keyword, name_span, ..Section::default() };
        if named {
            self.name(parameter, &mut section);
        }
        section.brace = self.opening_brace(&mut section);
        let ends_here = self.tokens.peek().is_none_or(|next| next.kind == Lexeme::Close);
        if section.brace.is_none() && ends_here {
            self.attach(section);
        } else {
            self.open.push(section);
        }
    }

    /// Parses the section name. Without a valid name the section is still parsed, but missing settings are not
    /// reported.
    fn name(&mut self, parameter: &'static Parameter, section: &mut Section) {
        let is_name = |next: &Token, _: &str| !matches!(next.kind, Lexeme::Open | Lexeme::Close);
        if let Some(name) = self.next_if(is_name) {
            section.name_span = name.span.clone();
            if !self.report_invalid(&name) {
                self.warn_if_cut(&name.span);
                if self.tokens.peek().is_some_and(|next| next.kind == Lexeme::Open) {
                    self.warn_of_colon(&name);
                }
                section.name = name.text(self.text).into_owned();
                if section.name.is_empty() {
                    self.problems.report(name.span, &Problem::EmptyName);
                }
            }
        } else {
            self.problems.report(section.keyword.clone(), &Problem::NoValue { parameter, next: None });
        }
        section.damaged = section.name.is_empty();
        self.current().damaged |= section.damaged;
    }

    /// Parses the opening brace. If it is missing, parsing continues as if it were there.
    fn opening_brace(&mut self, section: &mut Section) -> Option<Range<usize>> {
        let is_open = |next: &Token, _: &str| next.kind == Lexeme::Open;
        if let Some(brace) = self.next_if(is_open) {
            return Some(brace.span);
        }
        let is_key = section.scope == Scope::Key;
        while let Some(next) = self.next_if(|next, word| {
            !next.first_on_line
                && match next.kind {
                    Lexeme::Open | Lexeme::Close => false,
                    Lexeme::Word => params::find_next(word, false, Scope::Top).is_none(),
                    Lexeme::Quoted | Lexeme::Invalid(..) => true,
                }
        }) {
            if is_key {
                self.problems.hide_line(next.span.start);
            }
        }
        let brace = self.next_if(is_open).map(|brace| brace.span);
        // A missing or invalid name has already been reported, and may have consumed the brace.
        if is_key || !section.name.is_empty() {
            let name_has_blanks = brace.is_some() && !is_key;
            self.report_damage(section.name_span.clone(), &Problem::MissingOpen { name_has_blanks });
        }
        section.damaged |= brace.is_none();
        self.braces_unbalanced |= brace.is_none();
        brace
    }

    /// Closes open sections until `parameter` is allowed, and reports the missing closing brace.
    fn close_missing(&mut self, parameter: &'static Parameter, token: &Token) {
        let mut is_reported = false;
        while self.scope().inside(parameter.name).is_none() {
            let Some(mut section) = self.open.pop() else { return };
            if !is_reported && section.brace.is_some() {
                let line = self.problems.line(section.keyword.start);
                self.problems.report(token.span.clone(), &Problem::MissingClose { word: parameter.keyword, line });
            }
            is_reported = true;
            section.damaged = true;
            self.attach(section);
        }
        self.braces_unbalanced = true;
    }

    fn close(&mut self, token: &Token) {
        match self.open.pop() {
            Some(section) => self.attach(section),
            None if self.braces_unbalanced => {}
            None => self.problems.report(token.span.clone(), &Problem::StrayClose),
        }
    }

    fn end(&mut self) {
        while let Some(mut section) = self.open.pop() {
            if let Some(brace) = section.brace.clone().filter(|_| !self.braces_unbalanced) {
                self.problems.report(brace, &Problem::Unclosed);
            }
            section.damaged = true;
            self.attach(section);
        }
    }

    /// Adds a finished section to its parent.
    fn attach(&mut self, section: Section) {
        let parent = self.current();
        parent.has_parts |= section.scope == Scope::ResourceNode && section.has_parts;
        let list = match section.scope {
            Scope::Key => &mut parent.keys,
            Scope::Resource => &mut parent.resources,
            _ => &mut parent.node_sections,
        };
        list.push(section);
    }

    /// Skips to the probable next parameter or to the end of the section.
    fn skip_statement(&mut self) {
        while self.next_keyword().is_none()
            && let Some(next) = self.tokens.peek()
        {
            let word = raw(self.text, next);
            match next.kind {
                Lexeme::Close => return,
                Lexeme::Word if next.first_on_line && looks_like_keyword(word) => return,
                Lexeme::Open => {
                    self.next();
                    return self.skip_block();
                }
                _ => {
                    if let Some(skipped) = self.next() {
                        self.hide_in_key(&skipped);
                    }
                }
            }
        }
    }

    /// Skips past the closing brace that matches an unexpected opening brace.
    fn skip_block(&mut self) {
        let mut depth = 1_usize;
        while depth > 0 {
            match self.next() {
                Some(token) => match token.kind {
                    Lexeme::Open => depth += 1,
                    Lexeme::Close => depth -= 1,
                    _ => self.hide_in_key(&token),
                },
                None => {
                    self.braces_unbalanced = true;
                    return;
                }
            }
        }
    }

    fn next_if(&mut self, is_wanted: impl FnOnce(&Token, &str) -> bool) -> Option<Token> {
        let next = self.tokens.peek()?;
        if is_wanted(next, raw(self.text, next)) { self.next() } else { None }
    }

    fn next(&mut self) -> Option<Token> {
        let token = self.tokens.next()?;
        // Mask secrets wherever they appear: their line may be quoted for an unrelated error.
        let word = raw(self.text, &token);
        let is_keyword = self.keyword(&token).is_some();
        if self.after_secret && !is_keyword && !matches!(token.kind, Lexeme::Open | Lexeme::Close) {
            self.problems.hide_line(token.span.start);
        }
        self.after_secret = secret::is_like_secret(word);
        if self.after_secret {
            let rest = self.text.get(token.span.end..).unwrap_or_default();
            let blanks = rest.len() - rest.trim_start_matches([' ', '\t']).len();
            self.problems.hide_line(token.span.end + blanks);
        }
        Some(token)
    }

    /// Takes the next token if it can be a value. Excluded are braces, keywords that this parameter does not accept,
    /// and a word at the start of a line that looks like a misspelt keyword.
    fn next_value(&mut self, parameter: &Parameter) -> Option<Token> {
        let scope = self.scope();
        if (self.later_keywords_are_hosts && self.next_is_alpha_host(parameter))
            || self.next_is_host_named_like_probe(parameter)
            || self.next_is_host_named_like_service(parameter)
        {
            return self.next();
        }
        // A contextual keyword alone on a line may be a host name in a list.
        let is_keyword = self.next_keyword().is_some_and(|keyword| !(keyword.is_contextual && self.next_is_alone()));
        // A misspelt keyword has its value beside it.
        let is_listed_host = matches!(parameter.kind, ValueKind::Addresses { .. }) && self.next_is_alone();
        let next = self.tokens.peek()?;
        let word = raw(self.text, next);
        match next.kind {
            Lexeme::Open | Lexeme::Close => None,
            _ if next.first_on_line && parameter.is_contextual => None,
            Lexeme::Word if !next.first_on_line && parameter.kind.takes_keyword(word) => self.next(),
            Lexeme::Word if is_keyword => None,
            Lexeme::Word
                if next.first_on_line
                    && !is_listed_host
                    && word.len() > 3
                    && looks_like_keyword(word)
                    && params::suggest(word, scope).is_some() =>
            {
                self.list_ended_at = Some(next.span.start);
                None
            }
            _ => self.next(),
        }
    }

    /// Whether a mail address or a URL follows on this line. `notify` then means `alert`.
    fn next_is_receiver(&mut self) -> bool {
        let text = self.text;
        self.tokens.peek().is_some_and(|next| !next.first_on_line && alert::is_receiver(raw(text, next)))
    }

    /// Whether the next token is the last one of its line.
    fn next_is_alone(&self) -> bool {
        let mut tokens = self.tokens.clone();
        tokens.next();
        tokens.next().is_none_or(|next| next.first_on_line || next.kind == Lexeme::Close)
    }

    /// The parameter that `token` begins, given that it follows other tokens.
    fn keyword(&self, token: &Token) -> Option<&'static Parameter> {
        let is_word = token.kind == Lexeme::Word;
        params::find_next(raw(self.text, token), token.first_on_line, self.scope()).filter(|_| is_word)
    }

    /// The parameter that the next token begins.
    fn next_keyword(&mut self) -> Option<&'static Parameter> {
        let next = self.tokens.peek()?.clone();
        self.keyword(&next)
    }

    /// Reports the token's lexical error, if any. Returns whether it has one.
    fn report_invalid(&mut self, token: &Token) -> bool {
        let Lexeme::Invalid(fault, span) = &token.kind else { return false };
        let is_secret = self.problems.is_hidden(&token.span);
        let problem = match fault {
            LexError::Character(_) if is_secret => Problem::Character(None),
            _ => Problem::from(*fault),
        };
        self.problems.report(span.clone(), &problem);
        self.braces_unbalanced |= *fault == LexError::Unterminated && raw(self.text, token).contains(['{', '}']);
        true
    }

    /// Reports a problem and marks the current section as damaged.
    fn report_damage(&mut self, span: Range<usize>, problem: &Problem<'_>) {
        self.problems.report(span, problem);
        self.current().damaged = true;
    }

    fn hide_in_key(&mut self, token: &Token) {
        if self.scope() == Scope::Key {
            self.problems.hide_line(token.span.start);
        }
    }

    fn scope(&self) -> Scope {
        self.open.last().map_or(Scope::Top, |section| section.scope)
    }

    fn current(&mut self) -> &mut Section {
        self.open.last_mut().unwrap_or(&mut self.top)
    }
}

/// The source text of a token.
fn raw<'t>(text: &'t str, token: &Token) -> &'t str {
    text.get(token.span.clone()).unwrap_or_default()
}

/// Whether a word has only letters, `_` and `-`, so that it is not an address, number or path.
fn looks_like_keyword(word: &str) -> bool {
    word.chars().all(|c| c.is_ascii_alphabetic() || matches!(c, '_' | '-'))
}
