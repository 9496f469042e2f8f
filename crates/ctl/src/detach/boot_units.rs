//! Writes systemd units for the parts of a detached resource that have none, so that they return after a boot.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use hastmon_core::config::{Part, ProcessLine};
use hastmon_part::sequence::Named;
use hastmon_sys::files::{Replace, replace_file};
use hastmon_sys::systemctl;

use crate::upgrade::service::SYSTEMD;

const DIRECTORY: &str = "/etc/systemd/system";
const ONESHOT: &str = "Type=oneshot\nRemainAfterExit=yes\n";
/// The units that start the containers of a stack at boot.
const ENGINES: &str = "docker.service podman-restart.service";

/// Writes and enables the units, and starts none. Returns the parts that have one now, each with its name.
pub(super) fn install<'a>(resource: &str, parts: &[(&'a Part, Named)]) -> Result<Vec<(&'a Part, String)>, String> {
    let mut installed: Vec<(&Part, String)> = Vec::new();
    if !Path::new(SYSTEMD).exists() {
        return Ok(installed);
    }
    let prefix = prefix(resource)?;
    let mut names = Vec::new();
    for (at, (part, _)) in parts.iter().enumerate() {
        names.push(match part.plain() {
            Part::Unit(name) => output("systemd-escape", &["--mangle", "--", name])?,
            _ => format!("{prefix}{}.service", at + 1),
        });
    }
    for (at, (&(part, ref named), name)) in parts.iter().zip(&names).enumerate() {
        let Some(service) = service(resource, part.plain(), named)? else { continue };
        // Timers and sockets start before any service, so an order with them would be a cycle.
        let services = |names: Option<&[String]>| {
            let names = names.unwrap_or_default().iter().filter(|name| name.ends_with(".service"));
            names.cloned().collect::<Vec<_>>().join(" ")
        };
        let (mut after, mut before) = (services(names.get(..at)), services(names.get(at + 1..)));
        if part.is_address()
            && let Some(server) = parts.iter().find_map(|(_, named)| named.part.adoption()?.listening_unit())
        {
            // The earlier parts may wait for that server, so an order with them could be a cycle.
            (after, before) = (String::new(), format!("{before} {server}"));
        }
        // A service must not write to an empty mount point.
        let is_storage = matches!(part, Part::Filesystem { .. }) || part.drbd().is_some();
        if is_storage {
            if parts.iter().skip(at).any(|(later, _)| matches!(later, Part::Compose(_))) {
                before = format!("{before} {ENGINES}");
            }
            // A restart of the service starts the units that it requires, but this storage is up until the next boot.
            let path = format!("/run/{name}.skip");
            fs::write(&path, "").map_err(|error| format!("cannot write {path}: {error}"))?;
        }
        let required_by = if is_storage { before.as_str() } else { "" };
        let text = format!(
            "# Written by hastmonctl detach.\n[Unit]\nWants=network-online.target\nAfter=network-online.target {after}\n\
             Before={before}\nConditionPathExists=!/run/%n.skip\n\n[Service]\n{service}\n\
             [Install]\nWantedBy=multi-user.target\nRequiredBy={required_by}\n"
        );
        // A command may hold a password.
        let (path, mode) = (Path::new(DIRECTORY).join(name), if part.is_address() { 0o644 } else { 0o600 });
        replace_file(&path, text, Replace { mode, ..Replace::DURABLE })
            .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        run_systemctl(&["enable", name])?;
        installed.push((part, name.clone()));
    }
    Ok(installed)
}

/// Removes the units. Only a process that one of them has started ends with it.
pub(super) fn remove(resource: &str) -> Result<(), String> {
    if !Path::new(SYSTEMD).exists() {
        return Ok(());
    }
    let prefix = prefix(resource)?;
    for file in fs::read_dir(DIRECTORY).into_iter().flatten().flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        if name.starts_with(&prefix) && name.ends_with(".service") {
            run_systemctl(&["disable", "--now", &name])?;
            fs::remove_file(file.path()).map_err(|error| format!("cannot remove {DIRECTORY}/{name}: {error}"))?;
            // Only storage has this file, and only until a boot.
            let _ = fs::remove_file(format!("/run/{name}.skip"));
        }
    }
    Ok(())
}

/// The escaped name has no hyphen, so no other resource has this prefix.
fn prefix(resource: &str) -> Result<String, String> {
    Ok(format!("hastmon-detached-{}-", output("systemd-escape", &["--", &resource.replace('/', "%")])?))
}

/// The settings that start a part; `None` if the part arranges its own start, or cannot have one.
fn service(resource: &str, part: &Part, named: &Named) -> Result<Option<String>, String> {
    Ok(Some(match part {
        Part::Address { address, prefix, interface, .. } => {
            let interface = interface.clone().map_or_else(|| interface_of(*address), Ok)?;
            ONESHOT.to_owned() + &start(["ip", "address", "replace", &format!("{address}/{prefix}"), "dev", &interface])
        }
        Part::Filesystem { device, directory, kind, options } => {
            let (kind, options) = (kind.as_deref().unwrap_or("auto"), options.as_deref().unwrap_or("defaults"));
            ONESHOT.to_owned() + &start(["mount", "-t", kind, "-o", options, device, directory])
        }
        Part::Exec(path) => format!("{ONESHOT}KillMode=process\n{}", start([path.as_str(), "start", resource])),
        Part::Process(words) => {
            let line = ProcessLine::of(words);
            let mut text = format!("Restart=always\n{}", start(line.command.iter().map(String::as_str)));
            for (setting, value) in [("User", line.user), ("Group", line.group), ("WorkingDirectory", line.directory)] {
                text.extend(value.map(|value| format!("{setting}={}\n", value.replace('%', "%%"))));
            }
            let variables = line.environment.iter().map(|(name, value)| quoted(&format!("{name}={value}")));
            text.extend(variables.map(|variable| format!("Environment={variable}\n")));
            text
        }
        _ => {
            let Some(part) = named.part.adoption() else { return Ok(None) };
            let commands = part.boot_commands()?;
            if commands.is_empty() {
                return Ok(None);
            }
            let lines: String = commands.iter().map(|words| start(words.iter().map(String::as_str))).collect();
            ONESHOT.to_owned() + &lines
        }
    }))
}

fn start<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let words: Vec<String> = words.into_iter().map(|word| quoted(&word.replace('$', "$$"))).collect();
    format!("ExecStart={}\n", words.join(" "))
}

fn quoted(word: &str) -> String {
    format!("\"{}\"", word.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('%', "%%"))
}

fn interface_of(address: IpAddr) -> Result<String, String> {
    let line = output("ip", &["-oneline", "address", "show", "to", &address.to_string()])?;
    line.split_whitespace().nth(1).map(str::to_owned).ok_or_else(|| format!("this host does not have {address}"))
}

fn run_systemctl(args: &[&str]) -> Result<(), String> {
    match systemctl::run(args, None) {
        Ok(ran) if ran.succeeded() => Ok(()),
        Ok(ran) => Err(format!("systemctl {} failed: {}", args.join(" "), ran.errors.trim())),
        Err(error) => Err(format!("cannot run systemctl: {error}")),
    }
}

fn output(program: &str, args: &[&str]) -> Result<String, String> {
    let ran = Command::new(program).args(args).output().map_err(|error| format!("cannot run {program}: {error}"))?;
    if !ran.status.success() {
        return Err(format!("{program} {} failed: {}", args.join(" "), String::from_utf8_lossy(&ran.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}
