//! `hastmonctl test-exec`: tries the script of a resource that runs nowhere. Asks the daemon here and those of the other nodes; whether what they say
//! allows it is decided by [`Objections`].

use std::net::IpAddr;
use std::path::PathBuf;

use hastmon_core::config::{Address, Config, Host, Resource};
use hastmon_core::trial::{Answer, Objections};
use hastmon_core::wire::inquiry::Inquiry;
use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use tokio::task::{JoinSet, LocalSet};

use crate::cli::CtlArgs;
use crate::config_file::Source;
use crate::ctl::client::{ControlError, print, status};
use crate::ctl::replies::no_resource;
use crate::net::{Dialer, literal};
use crate::os::sysexits;
use crate::resolver::Resolver;
use crate::ways::Call;

/// Friends that are asked: nodes may be among them, and other hosts, which are not missed. As many as a worker calls.
const MAX_FRIENDS_ASKED: usize = 64;

/// Runs the command; the exit code is that of the process. `yes`: the operator answers for what nobody can tell.
pub(crate) fn test_exec(args: &CtlArgs, name: &str, yes: bool) -> Result<u8, ControlError> {
    let (config, _) = Source::new(&args.common)?.read()?;
    let Some(resource) = config.resource(name) else {
        let known = config.resources.iter().map(|resource| resource.name.as_str());
        log::error!("{}", no_resource(name, known));
        return Ok(sysexits::REFUSED);
    };
    let control: PathBuf = args.control.clone().unwrap_or_else(|| config.control.clone().into());
    let objections = match status(&control, &[name.to_string()]) {
        Err(error) => Objections {
            possible: vec![error, format!("Without a daemon nobody knows whether {name} runs on another node")],
            ..Objections::default()
        },
        Ok(entries) => match entries.into_iter().next().map(|entry| entry.outcome) {
            Some(Ok(here)) => Objections::to(name, &here, &ask_others(&config, resource)?),
            _ => Objections {
                possible: vec![format!("The daemon here has not read of {name} yet (hastmonctl reload)")],
                ..Objections::default()
            },
        },
    };
    if let Some(why) = why_not(name, &objections, yes) {
        // The log has an event in a line, and writes a line end as \n.
        why.iter().for_each(|line| log::error!("{line}"));
        return Ok(sysexits::REFUSED);
    }
    let node = resource.own_name(&config.node).to_string();
    let report = crate::ctl::exec::contract(resource, &node)?;
    print(&report.text)?;
    Ok(if report.breaks == 0 { sysexits::OK } else { sysexits::REFUSED })
}

/// What is told instead of a trial; `None`: it takes place.
fn why_not(name: &str, found: &Objections, yes: bool) -> Option<Vec<String>> {
    let (why, advice) = match (found.certain.as_slice(), found.possible.as_slice()) {
        ([], []) => return None,
        ([], _) if yes => return None,
        ([], possible) => (possible, format!(" If you are sure that {name} runs nowhere, add --yes.")),
        (certain, _) => (certain, String::new()),
    };
    Some(why.iter().cloned().chain([format!("Nothing was done.{advice}")]).collect())
}

/// Each other node of the resource with what it says of it, or why it says nothing.
fn ask_others(config: &Config, resource: &Resource) -> Result<Vec<Answer>, ControlError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answers = LocalSet::new().block_on(&runtime, ask_all(config, resource));
    // A look-up that hangs is not waited for.
    runtime.shutdown_background();
    let me = resource.own_name(&config.node);
    let of = |node: &String| {
        let said = answers.iter().find_map(|(_, answer)| {
            answer.as_ref().ok().filter(|status| status.detail.as_ref().is_some_and(|detail| detail.node == *node))
        });
        let is_there =
            |address: &Address| resource.others.iter().any(|(known, name)| name == node && known.same_place(address));
        let why =
            || answers.iter().find(|(address, _)| is_there(address)).and_then(|(_, answer)| answer.as_ref().err());
        let why = || why().cloned().unwrap_or_else(|| "nothing answers as this node".to_string());
        (node.clone(), said.cloned().ok_or_else(why))
    };
    Ok(resource.nodes.iter().filter(|node| *node != me).map(of).collect())
}

/// What is said at each address at which another node may be.
async fn ask_all(config: &Config, resource: &Resource) -> Vec<(Address, Result<ResourceStatus, String>)> {
    let source: Option<IpAddr> = match config.listen.host {
        Host::Ip(ip) if !ip.is_unspecified() => Some(ip),
        _ => None,
    };
    let dialer = Dialer { source, own: literal(&resource.called), resolver: Resolver::new() };
    let hello = Inquiry {
        version: env!("CARGO_PKG_VERSION").to_string(),
        node: resource.own_name(&config.node).to_string(),
        resource: resource.name.clone(),
    };
    let mut asked = JoinSet::new();
    for address in resource.remotes.iter().chain(resource.friends.iter().take(MAX_FRIENDS_ASKED)).cloned() {
        let (dialer, key, hello, timeout) = (dialer.clone(), resource.key.clone(), hello.encode(), resource.timeout);
        asked.spawn_local(async move {
            // An answer counts for the node that it names, at whatever address that is.
            let call = Call { dialer, address: address.clone(), not_there: Vec::new(), key, hello, timeout };
            (address, ask(call).await)
        });
    }
    asked.join_all().await
}

async fn ask(call: Call) -> Result<ResourceStatus, String> {
    let (line, answer) = Box::new(call).open().await.map_err(|error| error.to_string())?;
    line.close().await;
    match StatusReply::decode(&answer).map_err(|error| error.to_string())? {
        Reply::Entries(entries) => match entries.into_iter().next() {
            Some(Entry { outcome: Ok(status), .. }) => Ok(status),
            _ => Err("it does not know the resource".to_string()),
        },
        Reply::Failed(error) => Err(format!("error {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_of_the_operator_counts_only_where_nothing_is_certain() {
        let (runs, may) = (vec!["web runs on a".to_string()], vec!["c is off".to_string()]);
        let both = Objections { certain: runs, possible: may.clone() };
        for yes in [false, true] {
            assert_eq!(why_not("web", &both, yes).unwrap(), ["web runs on a", "Nothing was done."]);
        }
        let possible = Objections { possible: may, ..Objections::default() };
        let told = why_not("web", &possible, false).unwrap();
        assert_eq!(told.first().map(String::as_str), Some("c is off"));
        assert!(told.last().unwrap().ends_with("add --yes."), "{told:?}");
        assert_eq!(why_not("web", &possible, true), None);
        assert_eq!(why_not("web", &Objections::default(), false), None);
    }
}
