//! Parses the command line into typed values, or into a text and an exit code. Never reads a file and
//! never exits. The help texts are written for an on-call administrator: purpose, file locations, commands and exit
//! codes.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, Parser};
use hastmon_core::types::Role;
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::cli::EarlyExit;
use hastmon_host::os::sysexits;

use self::action_help::ACTIONS;
use self::help::{COMMAND_SUGGESTIONS, CTL_HELP, CTL_USAGE, RARE_COMMANDS};

mod action_help;
mod cluster_help;
mod commands;
mod help;
mod import;
mod postgresql;
mod values;

pub use commands::{CtlArgs, CtlCommand};
pub use import::ImportArgs;
pub use postgresql::{PostgresqlArgs, PostgresqlTask};
pub(crate) use values::DEFAULT_RESOURCE;
use values::parse_hosts;
pub use values::{
    ApplyArgs, DeployArgs, DrillArgs, HistoryArgs, HostSpec, NameKind, ReplicaAction, ReplicaArgs, SetupArgs, Shell,
};

/// Parses the command line of `hastmonctl`; the first word is the program's name.
///
/// # Errors
/// If help or the version is requested, or the command line is invalid.
pub fn parse_ctl(words: impl IntoIterator<Item = OsString>) -> Result<CtlArgs, EarlyExit> {
    let words: Vec<OsString> = words.into_iter().collect();
    let mut args = CtlArgs::try_parse_from(&words).map_err(|error| early_exit(error, &words))?;
    match &mut args.command {
        CtlCommand::Role { role, names, force, .. } => check_role(*role, names, *force)?,
        CtlCommand::Pause { names, .. }
        | CtlCommand::Resume { names }
        | CtlCommand::Stop { names, .. }
        | CtlCommand::Start { names, .. }
        | CtlCommand::Status { names, .. }
        | CtlCommand::Watch { names, .. } => check_names(names)?,
        CtlCommand::Restart { resource, .. } if resource == ALL_RESOURCES => {
            return Err(wrong_usage("restart takes one resource, not \"all\""));
        }
        CtlCommand::Takeover { names, .. } if names.iter().any(|name| name == ALL_RESOURCES) => {
            return Err(wrong_usage("takeover needs the names of the resources, not \"all\""));
        }
        CtlCommand::Setup(setup) => setup.nodes = parse_hosts(&setup.words).map_err(|why| wrong_usage(&why))?,
        CtlCommand::History(history) => history.resource = history.resource.take().or(history.operand.take()),
        CtlCommand::Replica(replica) if replica.action == ReplicaAction::Init && replica.target.is_some() => {
            return Err(wrong_usage("replica init takes no node: it prepares the devices of all data nodes"));
        }
        _ => {}
    }
    Ok(args)
}

/// The help or the error for a command line that runs no command.
fn early_exit(mut error: clap::Error, words: &[OsString]) -> EarlyExit {
    if let Some(text) = help_topic(&error, words) {
        return EarlyExit { text, code: sysexits::OK, is_version: false };
    }
    if let Some(text) = suggest_command(&error, words) {
        return EarlyExit { text, code: sysexits::USAGE, is_version: false };
    }
    // clap also suggests the commands that only programs call.
    if let Some(ContextValue::Strings(mut similar)) = error.remove(ContextKind::SuggestedSubcommand) {
        let parser = CtlArgs::command();
        similar.retain(|name| !parser.find_subcommand(name).is_some_and(clap::Command::is_hide_set));
        if !similar.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
        }
    }
    error.into()
}

/// The texts that clap does not have: all commands, and one action of a command. An action is an argument to clap.
fn help_topic(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let (command, action) = match (error.kind(), operands(words).as_slice()) {
        (ErrorKind::InvalidSubcommand, ["help"] | ["help", "all"]) => {
            let (common, _) = CTL_HELP.rsplit_once("\n\n")?;
            return Some(format!("{}\n\n{RARE_COMMANDS}\n", common.replace("{usage}", CTL_USAGE)));
        }
        (ErrorKind::InvalidSubcommand, ["help", command, action]) | (ErrorKind::DisplayHelp, [command, action, ..]) => {
            (*command, *action)
        }
        _ => return None,
    };
    let (.., text) = ACTIONS.iter().find(|(of, name, _)| (*of, *name) == (command, action))?;
    Some(format!("Usage: hastmonctl {command} {action} {text}\n\nAll options: hastmonctl help {command}\n"))
}

/// The words after the program's name, without options and without the values of the common options.
fn operands(words: &[OsString]) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = words.iter().skip(1).map(|word| word.to_str().unwrap_or_default());
    while let Some(word) = rest.next() {
        if matches!(word, "-c" | "--config" | "-n" | "--node" | "--control") {
            rest.next();
        } else if !word.starts_with('-') {
            found.push(word);
        }
    }
    found
}

/// For an unknown command such as `logs` or `move`, suggests the equivalent commands with the given names filled in.
fn suggest_command(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let (_, text) = COMMAND_SUGGESTIONS.iter().find(|(known, _)| known.contains(&typed.as_str()))?;
    let words = words.iter().filter_map(|word| word.to_str()).skip_while(|word| word != typed).skip(1);
    let names: Vec<&str> = words.take_while(|word| !word.starts_with('-')).collect();
    let first = names.first().copied().unwrap_or("NAME");
    let names = if names.is_empty() { "NAME".to_string() } else { names.join(" ") };
    let text = text.replace("NAME", &names).replace("FIRST", first);
    Some(format!("error: there is no command '{typed}'\n\n{text}\n\nFor more information, try '--help'.\n"))
}

/// Validates `--force`. It applies only to the primary role, which alone waits for a majority, and it requires explicit
/// resource names.
fn check_role(role: Role, names: &[String], force: bool) -> Result<(), EarlyExit> {
    check_names(names)?;
    if force && role != Role::Primary {
        return Err(wrong_usage("--force applies only to the role primary: no other role waits for votes"));
    }
    if force && names == [ALL_RESOURCES] {
        return Err(wrong_usage("--force needs the names of the resources, not \"all\""));
    }
    Ok(())
}

fn wrong_usage(what: &str) -> EarlyExit {
    EarlyExit {
        text: format!("error: {what}\n\nUsage: {CTL_USAGE}\n\nFor more information, try '--help'.\n"),
        code: sysexits::USAGE,
        is_version: false,
    }
}

/// Rejects `all` together with names, so that nobody changes all resources by mistake.
fn check_names(names: &[String]) -> Result<(), EarlyExit> {
    if names.iter().any(|name| name == ALL_RESOURCES) && names != [ALL_RESOURCES] {
        return Err(wrong_usage("either \"all\" or names of resources, not both"));
    }
    Ok(())
}
