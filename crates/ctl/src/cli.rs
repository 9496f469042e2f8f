//! Parses the command line into typed values, or into a text and an exit code. Never reads a file and
//! never exits. The help texts are written for an on-call administrator: purpose, file locations, commands and exit
//! codes.

use std::ffi::OsString;

use clap::Parser;
use clap::error::{ContextKind, ContextValue};
use hastmon_core::types::Role;
use hastmon_core::wire::request::ALL_RESOURCES;
use hastmon_host::cli::EarlyExit;
use hastmon_host::os::sysexits;

use self::help::{COMMAND_SUGGESTIONS, CTL_USAGE};

mod cluster_help;
mod commands;
mod help;
mod import;
mod postgresql;
mod values;

pub use commands::{CtlArgs, CtlCommand};
pub use import::ImportArgs;
pub use postgresql::{PostgresqlArgs, PostgresqlTask};
use values::parse_hosts;
pub use values::{ApplyArgs, DeployArgs, DrillArgs, HistoryArgs, HostSpec, NameKind, ReplicaAction, SetupArgs, Shell};

/// Parses the command line of `hastmonctl`; the first word is the program's name.
///
/// # Errors
/// If help or the version is requested, or the command line is invalid.
pub fn parse_ctl(words: impl IntoIterator<Item = OsString>) -> Result<CtlArgs, EarlyExit> {
    let words: Vec<OsString> = words.into_iter().collect();
    let args = CtlArgs::try_parse_from(&words).map_err(|error| match suggest_command(&error, &words) {
        Some(suggestion) => EarlyExit { text: suggestion, code: sysexits::USAGE, is_version: false },
        None => error.into(),
    });
    let mut args = args?;
    match &mut args.command {
        CtlCommand::Role { role, names, force, .. } => check_role(*role, names, *force)?,
        CtlCommand::Pause { names, .. }
        | CtlCommand::Resume { names }
        | CtlCommand::Stop { names }
        | CtlCommand::Start { names }
        | CtlCommand::Status { names, .. }
        | CtlCommand::Watch { names, .. } => check_names(names)?,
        CtlCommand::Restart { resource, .. } if resource == ALL_RESOURCES => {
            return Err(wrong_usage("restart takes one resource, not \"all\""));
        }
        CtlCommand::Takeover { names, .. } if names.iter().any(|name| name == ALL_RESOURCES) => {
            return Err(wrong_usage("takeover needs the names of the resources, not \"all\""));
        }
        CtlCommand::Setup(setup) => setup.nodes = parse_hosts(&setup.words).map_err(|why| wrong_usage(&why))?,
        _ => {}
    }
    Ok(args)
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
