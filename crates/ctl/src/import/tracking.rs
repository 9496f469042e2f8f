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
    let definition = file.block.iter().find(|any| any.word(1) == name && DEFINITIONS.contains(&(kind, any.keyword())));
    let weight = entry.values().get(1..).or_else(|| Some(definition?.find("weight")?.values())).unwrap_or_default();
    let mut loss = |text: &str| remarks.loss(&entry.location, &format!("{kind} {name}: {text}"));
    if definition.is_some_and(|definition| definition.order > entry.order) {
        loss("keepalived ignores it, because it is defined after its use; remove the `require` line if it is unwanted");
    }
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
    let probe = probe?;
    if kind != "track_interface" && definition.is_none_or(|it| it.find("fall").and(it.find("rise")).is_none()) {
        remarks
            .note("`fall` and `rise` default to 2. Add `fall 1 rise 1` to act on a single result, as keepalived does.");
    }
    if probe.starts_with("process ") {
        remarks.note(
            "`require process` matches the whole name of a process or its program, but no zombie or stopped one.",
        );
    }
    remarks.note("If a `require` fails on all nodes, the addresses stay. keepalived removes them.");
    Some(format!("require {probe}"))
}

fn leave_out_others(definition: &Statement, converted: &[&str], remarks: &mut Remarks) {
    let others =
        definition.block.iter().filter(|inner| inner.keyword() != "weight" && !converted.contains(&inner.keyword()));
    others.for_each(|inner| advice::leave_out(inner, remarks));
}

fn of_script(script: &Statement, file: &Statement, remarks: &mut Remarks) -> Option<String> {
    leave_out_others(script, &["script", "user", "interval", "timeout", "fall", "rise"], remarks);
    let user = user(script.find("user").map(Statement::values).unwrap_or_default(), file);
    let line = script.find("script")?;
    if line.values().len() > 1 {
        line.not_converted(
            "keepalived ignores arguments outside of quotes; they are passed now, so check them",
            remarks,
        );
    }
    let command = line.values().join(" ");
    let mut probe = commands::probe(&command, user);
    if probe.starts_with("command ") {
        commands::note_differences(&command, user, remarks);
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
