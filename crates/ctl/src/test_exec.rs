//! `hastmonctl test-exec`: tests the script of a resource that runs nowhere. Queries the local daemon and the other
//! nodes first; [`Objections`] decides whether the test is safe.

use std::path::PathBuf;

use hastmon_core::config::Part;
use hastmon_core::report::test_exec::Objections;
use hastmon_host::config_file::ConfigSource;
use hastmon_host::os::sysexits;

use crate::cli::CtlArgs;
use crate::client::{ControlError, print, status};
use crate::remote_status::query_peers;
use crate::replies::no_resource;

/// Runs the command and returns the process exit code. `yes`: the operator confirms what cannot be verified.
pub(crate) fn test_exec(args: &CtlArgs, name: &str, yes: bool) -> Result<u8, ControlError> {
    let (config, _) = ConfigSource::new(&args.common)?.read()?;
    let Some(resource) = config.resource(name) else {
        let known = config.resources.iter().map(|resource| resource.name.as_str());
        return Err(ControlError::Refused(no_resource(name, known)));
    };
    let control: PathBuf = args.control.clone().unwrap_or_else(|| config.control.clone().into());
    let unsure = |possible| Objections { possible, ..Objections::default() };
    let mut objections = match status(&control, &[name.to_string()]) {
        Err(error) => {
            unsure(vec![error, format!("Without a daemon, it is unknown whether {name} runs on another node")])
        }
        Ok(entries) => match entries.into_iter().next().map(|entry| entry.outcome) {
            Some(Ok(here)) => Objections::collect(name, &here, &query_peers(&config, resource)?),
            _ => unsure(vec![format!("The daemon here has not loaded {name} yet (hastmonctl reload)")]),
        },
    };
    match resource.exec.replicated_part() {
        Some(Part::ReplicatedExec(_)) => objections.possible.push(
            "The test promotes this node's copy, which may then differ from the others: use it only with test data"
                .into(),
        ),
        Some(_) => objections
            .certain
            .push(format!("Replicated data is promoted only under the lease. Test it with: hastmonctl drill {name}")),
        None => {}
    }
    if let Some(why) = why_not(name, &objections, yes) {
        // Log each line separately, because the logger escapes newlines.
        why.iter().for_each(|line| log::error!("{line}"));
        return Ok(sysexits::REFUSED);
    }
    let node = resource.own_name(&config.node).to_string();
    let report = crate::exec::test_contract(resource, &node)?;
    print(&report.text)?;
    Ok(if report.violations == 0 { sysexits::OK } else { sysexits::REFUSED })
}

/// The lines that explain why the test run is refused; `None` if it may proceed.
fn why_not(name: &str, found: &Objections, yes: bool) -> Option<Vec<String>> {
    let (why, advice) = match (found.certain.as_slice(), found.possible.as_slice()) {
        ([], []) => return None,
        ([], _) if yes => return None,
        ([], possible) => (possible, format!(" If you are sure that {name} runs nowhere, add --yes.")),
        (certain, _) => (certain, String::new()),
    };
    Some(why.iter().cloned().chain([format!("Nothing was done.{advice}")]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yes_overrides_only_uncertain_objections() {
        let (runs, may) = (vec!["web runs on a".to_string()], vec!["c is off".to_string()]);
        let both = Objections { certain: runs, possible: may.clone() };
        for yes in [false, true] {
            assert_eq!(why_not("web", &both, yes).unwrap(), ["web runs on a", "Nothing was done."]);
        }
        let possible = Objections { possible: may, ..Objections::default() };
        let lines = why_not("web", &possible, false).unwrap();
        assert_eq!(lines.first().map(String::as_str), Some("c is off"));
        assert!(lines.last().unwrap().ends_with("add --yes."), "{lines:?}");
        assert_eq!(why_not("web", &possible, true), None);
        assert_eq!(why_not("web", &Objections::default(), false), None);
    }
}
