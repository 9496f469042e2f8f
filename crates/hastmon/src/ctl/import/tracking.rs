//! Converts the entries of `track_*` blocks to `require` lines.

use hastmon_core::config::word;

use super::remarks::Remarks;
use super::syntax::Statement;
use super::{advice, commands};

/// The top-level blocks that define something to track, after the block that refers to them.
pub(super) const DEFINITIONS: [(&str, &str); 4] = [
    ("track_script", "vrrp_script"),
    ("track_process", "vrrp_track_process"),
    ("track_file", "track_file"),
    ("track_file", "vrrp_track_file"),
];

/// The user and group of a script: its own, or else those of `script_user`.
pub(super) fn user<'a>(own: &'a [String], file: &'a Statement) -> &'a [String] {
    let global = file.find("global_defs").and_then(|global| global.find("script_user"));
    global.filter(|_| own.is_empty()).map_or(own, Statement::values)
}

/// The line for one entry of the block `kind`.
pub(super) fn requirement(kind: &str, entry: &Statement, file: &Statement, remarks: &mut Remarks) -> Option<String> {
    let name = entry.keyword();
    let definition = file.block.iter().find(|any| DEFINITIONS.contains(&(kind, any.keyword())) && any.word(1) == name);
    let weight = entry.values().get(1..).or_else(|| Some(definition?.find("weight")?.values())).unwrap_or_default();
    let mut loss = |text: &str| remarks.loss(&entry.location, &format!("{kind} {name}: {text}"));
    if weight.iter().any(|word| word == "reverse") {
        loss("a probe cannot be reversed; write `require command` with a script");
        return None;
    }
    if weight.first().map_or(kind == "track_file", |weight| weight != "0") {
        loss("there are no weights, so each failure moves the resource; remove the `require` line if it should not");
    }
    let probe = match (kind, definition) {
        ("track_interface", _) => Some(format!("link {}", word(name))),
        ("track_script", Some(script)) => of_script(script, file, remarks),
        ("track_process", Some(process)) => of_process(process, remarks),
        (_, Some(tracked)) => of_file(tracked, remarks),
        (_, None) => None,
    };
    if probe.is_none() {
        remarks.loss(
            &entry.location,
            &format!("{kind} {name}: its definition is missing or incomplete; add a `require` line"),
        );
    }
    Some(format!("require {}", probe?))
}

fn leave_out_others(definition: &Statement, converted: &[&str], remarks: &mut Remarks) {
    let others =
        definition.block.iter().filter(|inner| inner.keyword() != "weight" && !converted.contains(&inner.keyword()));
    others.for_each(|inner| advice::leave_out(inner, remarks));
}

fn of_script(script: &Statement, file: &Statement, remarks: &mut Remarks) -> Option<String> {
    leave_out_others(script, &["script", "user", "interval", "timeout", "fall", "rise"], remarks);
    let user = user(script.find("user").map(Statement::values).unwrap_or_default(), file);
    let mut probe = commands::probe(&script.find("script")?.values().join(" "), user);
    if probe.starts_with("command ") {
        remarks
            .note("Check the commands below: each must report a failure by its exit code, not by stopping keepalived.");
    }
    for option in ["interval", "timeout", "fall", "rise"] {
        // In keepalived, a script may take as long as its interval.
        let default = script.value("interval").filter(|_| option == "timeout" && !probe.starts_with("process "));
        probe.extend(script.value(option).or(default).map(|value| format!(" {option} {}", word(value))));
    }
    Some(probe)
}

fn of_process(definition: &Statement, remarks: &mut Remarks) -> Option<String> {
    let converted: &[&str] =
        if definition.value("quorum") == Some("1") { &["process", "quorum"] } else { &["process"] };
    leave_out_others(definition, converted, remarks);
    let process = definition.find("process")?;
    if process.values().len() > 1 {
        process.not_converted("arguments are not compared; use `require command pgrep -f ...` for that", remarks);
    }
    Some(format!("process {}", word(process.word(1))))
}

fn of_file(definition: &Statement, remarks: &mut Remarks) -> Option<String> {
    leave_out_others(definition, &["file"], remarks);
    // The file passes unless it holds a number other than 0.
    Some(format!("command /bin/sh -c {} {}", word("! grep -qs '[1-9]' \"$0\""), word(definition.value("file")?)))
}
