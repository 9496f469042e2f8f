//! Says whether a drill has tested the content of an application, and not only that it starts.

use hastmon_core::config::{CheckFailure, ProbeTarget, Resource};

/// For the port of a well-known server, a check that reads its content.
const EXAMPLES: [(u16, &str); 8] = [
    (80, "check http://127.0.0.1/PAGE body=TEXT"),
    (443, "check https://127.0.0.1/PAGE host=NAME body=TEXT"),
    (143, "check command /usr/bin/curl -fsS --netrc-file FILE imap://127.0.0.1/INBOX"),
    (993, "check command /usr/bin/curl -fsSk --netrc-file FILE imaps://127.0.0.1/INBOX"),
    (445, "check command /usr/bin/smbclient -A FILE -c ls //127.0.0.1/SHARE"),
    (9418, "check command /usr/bin/git ls-remote git://127.0.0.1/REPOSITORY"),
    (53, "check command /usr/bin/host NAME 127.0.0.1"),
    (21, "check command /usr/bin/curl -fsS --netrc-file FILE ftp://127.0.0.1/PATH"),
];

/// The checks that can read content, and that a start waits for. Other probes pass for an empty installation too.
pub(super) fn checks(resource: &Resource) -> Vec<String> {
    let reads = |target: &&ProbeTarget| match target {
        ProbeTarget::Http(http) => http.body.is_some(),
        other => matches!(other, ProbeTarget::Command(_)),
    };
    let targets = resource.checks.iter().map(|probe| &probe.target);
    let awaited = targets.filter(|_| resource.on_check_failure != CheckFailure::Log);
    awaited.filter(reads).map(|target| format!("check {target}")).collect()
}

/// The sentence for a drill that has passed. `ports` are those on which the service listens.
pub(super) fn verdict(checks: &[String], ports: &[u16]) -> String {
    if !checks.is_empty() {
        return format!("The application's content was tested only by: {}.", checks.join(", "));
    }
    let example = match EXAMPLES.iter().find(|(port, _)| ports.contains(port)) {
        Some((_, line)) => format!("`{line}`"),
        None => "`check URL body=TEXT` or `check command PROGRAM`".to_owned(),
    };
    format!("The application's content was not tested. To test it, add a line that reads your own data: {example}.")
}

#[cfg(test)]
mod tests {
    use hastmon_core::config::{NodeName, load};

    use super::*;

    #[test]
    fn only_a_body_or_a_command_counts_as_a_test_of_the_content() {
        let said = |lines: &str| {
            let text = format!("node a 192.0.2.1\nnode b 192.0.2.2\nresource r {{\nunit x\n{lines}\n}}");
            verdict(&checks(&load(&text, &NodeName::new("a").unwrap()).config.unwrap().resources[0]), &[25, 143])
        };
        for lines in
            ["", "check http://127.0.0.1/", "check tcp://127.0.0.1:25", "check command /x\non_check_failure log"]
        {
            assert!(said(lines).contains("was not tested") && said(lines).contains("imap://"), "{lines}");
        }
        assert!(!verdict(&[], &[25672]).contains("25672"), "the protocol of this port is not known");
        assert!(said("check http://127.0.0.1/ body=tea").ends_with("only by: check http://127.0.0.1/."));
        assert!(said("check command /x secret").ends_with("only by: check command /x."));
    }
}
