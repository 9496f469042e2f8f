//! A provider that the user has written. docs/cloud.md has the contract.

use std::process::Command;

use hastmon_core::route::{Call, Fault, FaultKind, Reading};

use super::{Api, client, read_credentials};

/// The exit codes `EX_TEMPFAIL` and `EX_NOPERM`.
const LIMITED: i32 = 75;
const DENIED: i32 = 77;
/// The exit code of a shell for a missing program.
const NOT_FOUND: i32 = 127;

pub(super) struct Script(pub(super) String);

impl Script {
    /// Returns the first line of the output.
    fn run(&self, call: &Call, arguments: &[&str]) -> Result<String, Fault> {
        let mut command = Command::new(&self.0);
        command.args(arguments).envs([("HASTMON_RESOURCE", &call.resource), ("HASTMON_NODE", &call.node)]);
        command.envs(call.epoch.map(|epoch| ("HASTMON_EPOCH", epoch.to_string())));
        command.envs(call.route.token_file().map(|path| ("HASTMON_TOKEN_FILE", path)));
        let ended = client::run(&mut command, "")?;
        let token = call.route.token_file().and_then(|path| read_credentials(path.as_ref()).ok());
        let masked =
            |text: &str| token.iter().fold(text.to_owned(), |text, token| text.replace(token.trim(), "********"));
        let kind = match ended.code {
            Some(0) => return Ok(masked(ended.output.lines().next().unwrap_or_default().trim())),
            Some(LIMITED) => FaultKind::Limited,
            Some(DENIED | NOT_FOUND) => FaultKind::Denied,
            // A script does not say whether its provider has answered.
            _ => FaultKind::Unreachable,
        };
        Err(Fault { kind, text: masked(&ended.error) })
    }
}

impl Api for Script {
    fn own_id(&self, call: &Call) -> Result<String, Fault> {
        Ok(call.node.clone())
    }

    fn current(&self, call: &Call, _: &str) -> Result<Reading, Fault> {
        let ttl_s = call.route.option("ttl").and_then(|ttl| ttl.parse().ok()).unwrap_or(0);
        Ok(Reading { holder: self.run(call, &["current", &call.route.target])?, ttl_s, ..Reading::default() })
    }

    fn assign(&self, call: &Call, own_id: &str, seen: &Reading) -> Result<(), Fault> {
        self.run(call, &["assign", &call.route.target, own_id, &seen.holder]).map(drop)
    }
}
