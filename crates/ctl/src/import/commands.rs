//! Converts the commands of keepalived's scripts to probes. Never runs one.

use hastmon_core::config::word;

use super::remarks::Remarks;
use super::syntax::split;

/// A probe for a command that runs as `user`: a native one if that means the same, otherwise `command`.
pub(super) fn probe(command: &str, user: &[String]) -> String {
    native(command).unwrap_or_else(|| {
        let words = arguments(command, user);
        // Without quotes, a last argument such as `fall 3` would be an option of the probe.
        let quoted = |text: &String| match text.as_str() {
            "interval" | "fall" | "rise" => format!("\"{text}\""),
            _ => word(text).into_owned(),
        };
        format!("command {}", words.iter().map(quoted).collect::<Vec<_>>().join(" "))
    })
}

/// The program and arguments that run a command as `user`, which holds a name and possibly a group.
pub(super) fn arguments(command: &str, user: &[String]) -> Vec<String> {
    let as_user = match user {
        [name] if name != "root" => vec!["/sbin/runuser", "-u", name, "--"],
        [name, group, ..] if name != "root" => vec!["/sbin/runuser", "-u", name, "-g", group, "--"],
        _ => Vec::new(),
    };
    let words = if needs_shell(command) {
        ["/bin/sh", "-c", command].map(str::to_owned).to_vec()
    } else {
        split(command, false)
    };
    as_user.into_iter().map(str::to_owned).chain(words).collect()
}

/// Names the differences in how a command is run.
pub(super) fn note_differences(command: &str, user: &[String], remarks: &mut Remarks) {
    if user.is_empty() {
        remarks.note("Commands without a user run as root. keepalived uses the user keepalived_script if it exists.");
    }
    if needs_shell(command) {
        remarks
            .note("A command with shell syntax runs in /bin/sh. keepalived 2 passes that syntax as plain arguments.");
    }
    if command.contains('\\') {
        remarks.note("Backslashes in a command are kept. keepalived reads them as escapes.");
    }
}

/// Whether there is shell syntax outside of quotes. keepalived 1 passed commands to a shell.
fn needs_shell(command: &str) -> bool {
    let mut quote = None;
    command.starts_with('[')
        || command.chars().any(|character| {
            if matches!(character, '\'' | '"') && quote.take_if(|open| *open == character).is_none() {
                quote.get_or_insert(character);
            }
            quote.is_none() && "|&;<>$`".contains(character)
        })
}

fn native(command: &str) -> Option<String> {
    let command = ["2>&1", "&>/dev/null", "2>/dev/null", "> /dev/null", ">/dev/null"]
        .iter()
        .fold(command.to_owned(), |command, discard| command.replace(discard, ""));
    if let Some((host, port)) = command.trim().strip_prefix("</dev/tcp/").and_then(|rest| rest.split_once('/')) {
        return tcp(host, port);
    }
    if needs_shell(&command) {
        return None;
    }
    let words = split(&command, false);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (program, rest) = words.split_first()?;
    let is_name =
        |name: &str| !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    match (program.rsplit('/').next()?, rest) {
        // Without -x, pgrep and pkill also match a part of a name.
        ("killall", ["-0", name]) | ("pidof", [name]) | ("pgrep", ["-x", name]) | ("pidof", ["-s" | "-q", name])
            if is_name(name) =>
        {
            Some(format!("process {}", word(name)))
        }
        ("systemctl", _) => {
            match rest.iter().copied().filter(|word| !matches!(*word, "-q" | "--quiet")).collect::<Vec<_>>().as_slice()
            {
                ["is-active" | "status", name] if is_name(name) => Some(format!("unit {}", word(name))),
                _ => None,
            }
        }
        ("nc", ["-z" | "-zv", host, port]) => tcp(host, port),
        ("curl", _) => curl(rest),
        _ => None,
    }
}

fn tcp(host: &str, port: &str) -> Option<String> {
    let port: u16 = port.parse().ok().filter(|_| !host.contains(':'))?;
    Some(word(&format!("tcp://{host}:{port}")).into_owned())
}

fn curl(arguments: &[&str]) -> Option<String> {
    let (mut url, mut flags) = (None, String::new());
    let mut arguments = arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        match argument {
            "--fail" => flags.push('f'),
            "--insecure" => flags.push('k'),
            "--silent" | "--show-error" => {}
            "-o" | "--output" => _ = arguments.next().filter(|file| *file == "/dev/null")?,
            _ if url.is_none() && (argument.starts_with("http://") || argument.starts_with("https://")) => {
                url = Some(argument)
            }
            _ => flags += argument.strip_prefix('-').filter(|letters| letters.chars().all(|c| "fksS".contains(c)))?,
        }
    }
    let insecure = if flags.contains('k') && url?.starts_with("https") { " insecure" } else { "" };
    // Without --fail, curl succeeds on any answer.
    let status = if flags.contains('f') { "" } else { " status 200-599" };
    Some(format!("{}{insecure}{status}", word(url?)))
}
