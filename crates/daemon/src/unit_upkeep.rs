//! The short-lived process that updates the drop-ins of units for the daemon: its arguments and its output.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode, Stdio};

use hastmon_host::os::process::self_program;
use hastmon_host::os::title;
use hastmon_services::unit::{self, Claims, Upkeep};

/// The title of this process, which selects it.
pub const TITLE: &str = "hastmon units";

/// The command that starts it, in a process group of its own.
pub(crate) fn command(claims: &Claims) -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).args(arguments(claims)).stdin(Stdio::null()).process_group(0);
    Ok(command)
}

/// The claims as triples of a keyword and two values. One argument could not hold a thousand units.
fn arguments(claims: &Claims) -> Vec<&str> {
    let mut triples = vec![["owner", claims.owner.as_str(), ""]];
    triples.extend(claims.takes_unowned.then_some(["takes-unowned", "", ""]));
    triples.extend(claims.peers_heard.then_some(["peers-heard", "", ""]));
    triples.extend(claims.units.iter().map(|(resource, unit)| ["unit", resource.as_str(), unit.as_str()]));
    triples.extend(claims.disputed.iter().map(|resource| ["disputed", resource.as_str(), ""]));
    triples.into_flattened()
}

fn parse_arguments(words: &[String]) -> Claims {
    let mut claims = Claims::default();
    for triple in words.chunks(3) {
        let [keyword, first, second] = triple else { continue };
        match keyword.as_str() {
            "owner" => claims.owner.clone_from(first),
            "takes-unowned" => claims.takes_unowned = true,
            "peers-heard" => claims.peers_heard = true,
            "unit" => claims.units.push((first.clone(), second.clone())),
            "disputed" => claims.disputed.push(first.clone()),
            _ => {}
        }
    }
    claims
}

/// Does the work, and prints one line for each outcome.
pub fn main() -> ExitCode {
    title::set_short_name();
    let claims = parse_arguments(&std::env::args().skip(1).collect::<Vec<_>>());
    unit::upkeep(&claims).iter().for_each(|outcome| println!("{}", line(outcome)));
    ExitCode::SUCCESS
}

fn line(outcome: &Upkeep) -> String {
    match outcome {
        Upkeep::Released(unit) => format!("released {unit}"),
        Upkeep::Kept(unit, why) => format!("kept {unit} {why}"),
        Upkeep::TooEarly => "too-early".to_owned(),
        Upkeep::Failed(why) => format!("failed {why}"),
    }
}

/// Reads one line of the output.
pub(crate) fn parse_outcome(line: &str) -> Option<Upkeep> {
    match line.split_once(' ').unwrap_or((line, "")) {
        ("released", unit) => Some(Upkeep::Released(unit.to_owned())),
        ("kept", rest) => rest.split_once(' ').map(|(unit, why)| Upkeep::Kept(unit.to_owned(), why.to_owned())),
        ("too-early", _) => Some(Upkeep::TooEarly),
        ("failed", why) => Some(Upkeep::Failed(why.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_and_outcomes_survive_the_call() {
        let units = vec![("a b".into(), "web".into())];
        let all =
            Claims { owner: "/p".into(), takes_unowned: true, units, disputed: vec!["unit".into()], peers_heard: true };
        for claims in [all, Claims::default()] {
            assert_eq!(parse_arguments(&arguments(&claims).into_iter().map(str::to_owned).collect::<Vec<_>>()), claims);
        }
        let (unit, why) = (String::from("web.service"), String::from("it has not stopped"));
        for outcome in
            [Upkeep::Released(unit.clone()), Upkeep::Kept(unit, why.clone()), Upkeep::TooEarly, Upkeep::Failed(why)]
        {
            assert_eq!(parse_outcome(&line(&outcome)), Some(outcome));
        }
    }
}
