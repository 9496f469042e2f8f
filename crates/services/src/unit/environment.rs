//! Runs a command as systemd would run it for a unit: as the unit's user, in its working directory, with its variables.
//! systemd itself is not asked, because it may be busy for longer than a kill may take.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use hastmon_config::shell::single_quoted;
use hastmon_part::service_manager::now;
use hastmon_sys::account::Account;
use hastmon_sys::files;
use hastmon_sys::program::{self, RunOutput};

use super::family::UnitProperties;

/// The properties of a unit that are used here.
pub(crate) const PROPERTIES: [&str; 6] =
    ["WorkingDirectory", "Environment", "EnvironmentFiles", "User", "Group", "SupplementaryGroups"];

/// Holds the shell commands that set the directory and the variables. They take effect only after the change of user,
/// since the unit's user may own its environment files. They are not arguments, since they may contain secrets.
const SETUP: &str = "HASTMON_UNIT_SETUP";

/// The execution environment of one unit.
pub(crate) struct Environment<'a> {
    path: &'a OsStr,
    /// The command that changes to the unit's user; empty for root.
    change_user: Vec<String>,
    directory: String,
    variables: BTreeMap<String, String>,
}

/// The variables that a unit sets, and those of its environment files.
pub(super) fn declared_variables(unit: &UnitProperties) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    let assignments = unit.values(&["Environment"]);
    variables.extend(assignments.filter_map(|both| both.split_once('=').map(|(a, b)| (a.into(), b.into()))));
    for entry in unit.get("EnvironmentFiles").split_inclusive(')') {
        let Some((file, flag)) = entry.trim().rsplit_once(" (ignore_errors=") else { continue };
        // systemd, too, reads these files as root and follows links. A FIFO must not delay a kill.
        match files::read_text(file.as_ref()) {
            Ok(text) => variables.extend(parse_file(&text)),
            Err(_) if flag == "yes)" => {}
            Err(error) => return Err(format!("cannot read its environment file {file}: {error}")),
        }
    }
    Ok(variables)
}

impl<'a> Environment<'a> {
    /// Looks up the unit's user and reads its environment files.
    pub(crate) fn of(unit: &UnitProperties, path: &'a OsStr, until: Duration) -> Result<Self, String> {
        let mut this = Self { path, change_user: Vec::new(), directory: "/".into(), variables: BTreeMap::new() };
        let home = if unit.get("User").is_empty() { "/root".to_owned() } else { this.set_user(unit, until)? };
        // "!" marks a directory that may be missing.
        match unit.get("WorkingDirectory").trim_start_matches('!') {
            "" => {}
            "~" => this.directory = home,
            directory => directory.clone_into(&mut this.directory),
        }
        this.variables.extend(declared_variables(unit)?);
        this.variables.retain(|name, _| is_variable(name));
        // Answers of the engine are compared with English text.
        this.variables.insert("LC_ALL".into(), "C".into());
        Ok(this)
    }

    /// Returns the user's home directory.
    fn set_user(&mut self, unit: &UnitProperties, until: Duration) -> Result<String, String> {
        let user = unit.get("User");
        let account = Account::find_until(user, self.path, until)?;
        let Account { name, uid, gid, groups, home, shell } =
            account.ok_or_else(|| format!("its user {user} does not exist"))?;
        let more = unit.get("SupplementaryGroups").split_whitespace().map(str::to_owned);
        let groups = groups.iter().map(u32::to_string).chain(more).collect::<Vec<_>>().join(",");
        let group = if unit.get("Group").is_empty() { &gid.to_string() } else { unit.get("Group") };
        self.change_user =
            ["setpriv", "--reuid", &uid.to_string(), "--regid", group, "--groups", &groups].map(str::to_owned).into();
        let [home, shell] = [home, shell].map(|path| path.display().to_string());
        let variables = [("USER", &name), ("LOGNAME", &name), ("HOME", &home), ("SHELL", &shell)];
        self.variables.extend(variables.map(|(name, value)| (name.to_owned(), value.clone())));
        Ok(home)
    }

    /// The words of a command line. As in systemd, `$NAME` as a word is split at spaces, and `${NAME}` is not.
    pub(crate) fn words(&self, line: &str) -> Vec<String> {
        let expand = |word: &str| match word.strip_prefix('$').filter(|name| is_variable(name)) {
            Some(name) => self.value(name).split_whitespace().map(str::to_owned).collect(),
            None => vec![self.expand(word)],
        };
        line.split_whitespace().flat_map(expand).collect()
    }

    /// Replaces `${NAME}` and `$$`.
    pub(crate) fn expand(&self, mut text: &str) -> String {
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once('$') {
            let variable = after.strip_prefix('{').and_then(|rest| rest.split_once('}'));
            let (value, rest) = match variable.filter(|(name, _)| is_variable(name)) {
                Some((name, rest)) => (self.value(name), rest),
                None => ("$", after.strip_prefix('$').unwrap_or(after)),
            };
            expanded.extend([before, value]);
            text = rest;
        }
        expanded + text
    }

    fn value(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// The command that runs these words. More can be appended.
    pub(crate) fn command(&self, words: &[String]) -> Command {
        let mut setup = vec![format!("unset {SETUP}"), format!("cd {} || cd /", single_quoted(&self.directory))];
        setup.extend(self.variables.iter().map(|(name, value)| format!("export {name}={}", single_quoted(value))));
        let script = format!("eval \"${SETUP}\"; exec \"$@\"");
        let mut all = self.change_user.iter().map(String::as_str).chain(["/bin/sh", "-c", &script, "sh"]);
        let mut command = Command::new(all.next().unwrap_or_default());
        command.args(all).args(words).env_clear().env("PATH", self.path).env(SETUP, setup.join("\n"));
        command
    }

    /// Runs a command, and kills it at `until`.
    pub(crate) fn run(&self, words: &[String], until: Duration) -> Result<RunOutput, String> {
        let mut command = self.command(words);
        let ended = program::run(&mut command, Some(until.saturating_sub(now())))
            .map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))?;
        let client = words.first().map_or("", String::as_str);
        ended.status.ok_or_else(|| format!("{client} did not finish in time; raise kill_timeout"))?;
        Ok(ended)
    }
}

fn is_variable(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// The assignments in an `EnvironmentFile=`, by the rules of systemd.exec(5).
fn parse_file(text: &str) -> Vec<(String, String)> {
    let (mut found, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (line, next) = rest.split_once('\n').unwrap_or((rest, ""));
        rest = match rest.split_once('=').filter(|_| line.contains('=') && !line.starts_with(['#', ';'])) {
            Some((name, after)) => {
                let (value, next) = parse_value(after.trim_start_matches([' ', '\t']));
                found.push((name.trim_end().to_owned(), value));
                next
            }
            None => next,
        }
        .trim_start();
    }
    found
}

/// One value, which may be quoted and span lines, and the text after it.
fn parse_value(text: &str) -> (String, &str) {
    let mut rest = text.chars();
    let mut quote = text.chars().next().filter(|first| matches!(first, '"' | '\''));
    if quote.is_some() {
        rest.next();
    }
    // Unquoted spaces at the end are dropped.
    let (mut value, mut length) = (String::new(), 0);
    while let Some(c) = rest.next() {
        match c {
            '\n' if quote.is_none() => break,
            _ if quote == Some(c) => quote = None,
            '\\' if quote != Some('\'') => match rest.next() {
                None | Some('\n') => {}
                Some(next) if quote.is_none() || "\"\\`$".contains(next) => value.push(next),
                Some(next) => value.extend(['\\', next]),
            },
            _ => value.push(c),
        }
        if quote.is_some() || !c.is_whitespace() {
            length = value.len();
        }
    }
    value.truncate(length);
    (value, rest.as_str())
}

#[cfg(test)]
mod tests {
    use hastmon_part::service_manager::search_path;

    use super::*;

    #[test]
    fn an_environment_file_is_read_as_systemd_does() {
        let text = "# A=no\n A = a b \r\nnothing\nB=\"x\\\"\ny \"\nC='a\\b'\nD=one\\\ntwo\nE=\n";
        let found: Vec<String> = parse_file(text).into_iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["A=a b", "B=x\"\ny ", "C=a\\b", "D=onetwo", "E="]);
    }

    #[test]
    fn a_command_gets_the_directory_and_variables_of_its_unit() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("env"), "B=\"it's $(late)\"\n").unwrap();
        let (path, dir) = (search_path(), dir.path().display());
        let unit = format!(
            "Id=a.service\nWorkingDirectory={dir}\nEnvironment=\"A=1 2\" B=early\n\
             EnvironmentFiles={dir}/env (ignore_errors=no)\nEnvironmentFiles={dir}/none (ignore_errors=yes)\n"
        );
        let until = now() + Duration::from_secs(60);
        let environment = Environment::of(&UnitProperties::parse(&unit)[0], &path, until).unwrap();
        assert_eq!(environment.words("x $A ${A} a${NONE}b $NONE $$A"), ["x", "1", "2", "1 2", "ab", "$A"]);
        let words = ["sh", "-c", "echo $PWD $A $B"].map(str::to_owned);
        assert_eq!(environment.run(&words, until).unwrap().output, format!("{dir} 1 2 it's $(late)\n"));
    }
}
