//! `hastmonctl setup`: writes a first configuration with a new secret and prints the commands to run on each host.
//! Prompts if no hosts are given. Creates that file, which must not exist yet, and the key of `apply`. `deploy` sets the
//! hosts up instead.

mod compose;
mod databases;
pub(super) mod deploy;
pub(super) mod key;
mod machine;
mod questions;

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use hastmon_core::config::{self, NodeName};
use hastmon_host::cli::CommonArgs;
use hastmon_host::cluster::apply_key::ApplyKey;
use hastmon_host::config_file::{ConfigSource, LoadError, shell_quote, text_file};
use hastmon_host::helper::parts::footprint;
use hastmon_host::plugin_of;
use hastmon_left_behind::binds_addresses;
use hastmon_part::store::plugin::Advice;
use hastmon_sys::host;
use zeroize::Zeroizing;

use crate::cli::{HostSpec, SetupArgs};
use crate::client::ControlError;
use crate::upgrade::service::SYSTEMD;

/// The alphabet of a secret: 64 characters, so 6 bits each.
const SECRET_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
/// 32 characters resist brute force and can still be read aloud.
const SECRET_LENGTH: usize = 32;
/// Example parts, written as comments when none are given.
const EXAMPLE: [&str; 2] = [
    "address 192.0.2.10/24    # moves with the service",
    "unit nginx               # or `process`, `filesystem`, `exec`: hastmon.conf(5)",
];

/// The line that precedes the `apply_key`.
pub(super) const REMOTE_APPLY: &str = "remote_apply on      # hastmonctl apply on another node may replace this file\n";

/// The choices for two hosts without a witness or fencing.
const TWO_HOSTS: &str = "\
With two hosts, the loss of the standby stops nothing. For the loss of the primary, you have these choices:
  - Recommended: add a witness (--witness), now or later. Any small third host makes failover automatic and safe.
  - Add a script that switches the other host off (--fence PATH). Failover is automatic, but slower.
  - Change nothing. Then switch the failed host off, and run on the other: hastmonctl takeover RESOURCE
  - For a resource that is only an address, add the line `allow_address_on_both on` to it. Failover is automatic,
    but a partition can put the address on both hosts.
";

/// Writes the file. Returns the next steps as text, and whether checking the file found errors.
///
/// # Errors
/// If the file exists, the input is missing or invalid, or the file cannot be written or read back.
pub(crate) fn setup(common: &CommonArgs, mut wanted: SetupArgs) -> Result<(String, bool), ControlError> {
    let path = ConfigSource::new(common)?.path().to_path_buf();
    if path.symlink_metadata().is_ok() {
        return Err(ControlError::Exists { path });
    }
    let here = common.node.clone().unwrap_or_else(host::host_name);
    ask_for_hosts(&here, &mut wanted)?;
    find_data(&mut wanted, &[])?;
    let key = key::KeyFile::beside(&path)?;
    let text = text_of(&wanted, &secret()?, &key.line());
    let node = validate(&text, &wanted, &here)?;
    key.write()?;
    write(&path, &text)?;
    let common = CommonArgs { config: Some(path.clone()), node: Some(node.as_str().to_string()), ..common.clone() };
    let (_, checked) = crate::check::check(&ConfigSource::new(&common)?, None, false)?;
    let has_systemd = Path::new(SYSTEMD).exists();
    let choices = if is_unfenced_pair(&wanted) { TWO_HOSTS } else { "" };
    let text = next_steps(&path, &wanted, own_host(&wanted, &here), has_systemd) + choices + &checked.problem_lines();
    Ok((text, checked.has_errors()))
}

fn is_unfenced_pair(wanted: &SetupArgs) -> bool {
    wanted.nodes.len() == 2 && wanted.witnesses.is_empty() && wanted.fence.is_none()
}

/// Asks the questions if no hosts are given.
fn ask_for_hosts(here: &str, wanted: &mut SetupArgs) -> Result<(), ControlError> {
    if wanted.nodes.is_empty() {
        if !io::stdin().is_terminal() {
            return Err(ControlError::NoHosts);
        }
        questions::ask(here, wanted, &mut io::stdin().lock(), &mut io::stdout())?;
    }
    Ok(())
}

/// Finds the data of stacks and system containers, and asks about databases. `existing` are the resources of this host's file.
fn find_data(wanted: &mut SetupArgs, existing: &[config::Resource]) -> Result<(), ControlError> {
    compose::arrange(wanted, existing)?;
    let lines = parts(wanted);
    compose::add_directories(wanted, &lines, existing);
    machine::add_lines(wanted)?;
    Ok(databases::allow_found(wanted)?)
}

fn own_host<'a>(wanted: &'a SetupArgs, here: &str) -> Option<&'a HostSpec> {
    let is_here = |member: &&HostSpec| member.name == here || here.split('.').next() == Some(&member.name);
    wanted.nodes.iter().chain(&wanted.witnesses).find(is_here)
}

/// Validates a new file as this host or, if it is not listed, as the first host. Returns that host's name.
fn validate(text: &str, wanted: &SetupArgs, here: &str) -> Result<NodeName, LoadError> {
    let member = own_host(wanted, here).or(wanted.nodes.first()).or(wanted.witnesses.first());
    let node = member.map_or("", |member| &member.name);
    let node = NodeName::new(node).map_err(|_| LoadError::InvalidNodeName(node.to_string()))?;
    let outcome = config::load(text, &node);
    let faults: Vec<String> = match &outcome.config {
        Some(config) => config.resources.iter().filter_map(crate::check::encryption::refusal).collect(),
        None => outcome.diagnostics.iter().map(|found| found.render("what would be written", text)).collect(),
    };
    if faults.is_empty() {
        return Ok(node);
    }
    let report = faults.join("\n") + "\nNothing was written.\n";
    Err(LoadError::Invalid { summary: report.clone(), report })
}

/// The configuration, the same for all nodes.
fn text_of(wanted: &SetupArgs, secret: &str, key_line: &str) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(4096));
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "# The same file on all nodes, readable by root alone. What else can be set: hastmon.conf(5)\nsecret  \"{secret}\""
    );
    text.push_str(&cluster_lines(&wanted.nodes, &wanted.witnesses));
    text.extend([REMOTE_APPLY, key_line]);
    text.extend(option_lines(wanted).map(|line| line + "\n"));
    let default = if wanted.exec.is_some() && parts(wanted).len() == 1 { "1 s" } else { "1 minute" };
    if !has_database(wanted) {
        let _ =
            writeln!(text, "# stop_timeout 5s    # how long the service may take to stop; without this line {default}");
    }
    if wanted.exec.is_some() {
        text.push_str("# kill_timeout 333ms    # only if the script implements `kill`; it shortens a failover\n");
    }
    let (comment, parts) = match [parts(wanted), probes_and_routes(wanted)].concat() {
        // A newline in the name would end the comment. Outside of a comment such a name is refused.
        parts if parts.is_empty() && !wanted.resource.contains(char::is_control) => {
            ("# ", EXAMPLE.map(str::to_string).to_vec())
        }
        parts => ("", parts),
    };
    let _ = writeln!(text, "\n{comment}resource {} {{", config::word(&wanted.resource));
    for part in parts {
        let _ = writeln!(text, "{comment}\t{part}");
    }
    let _ = writeln!(text, "{comment}}}");
    text
}

/// The lines that define the cluster in a new file.
pub(super) fn cluster_lines(nodes: &[HostSpec], witnesses: &[HostSpec]) -> String {
    let nodes = nodes.iter().map(|host| member_line(host, false));
    nodes.chain(witnesses.iter().map(|host| member_line(host, true))).collect()
}

fn member_line(HostSpec { name, address }: &HostSpec, is_witness: bool) -> String {
    let addresses: Vec<_> = address.split('+').map(config::word).collect();
    format!("{} {} {}\n", if is_witness { "witness" } else { "node   " }, config::word(name), addresses.join(" "))
}

/// The lines of `--instance`, `--alert` and `--fence`.
fn option_lines(wanted: &SetupArgs) -> impl Iterator<Item = String> {
    let instances = wanted.witnesses.iter().zip(wanted.instance.iter().cycle()).map(|(witness, instance)| {
        format!("on {} {{ witness_instance {} }}", config::word(&witness.name), config::word(instance))
    });
    let alerts = wanted
        .alerts
        .iter()
        .map(|alert| format!("alert   {}", alert.split_whitespace().map(config::word).collect::<Vec<_>>().join(" ")));
    instances.chain(alerts).chain(wanted.fence.iter().map(|fence| format!("fence   {}", config::word(fence))))
}

/// The part lines of the resource, in start order.
fn parts(wanted: &SetupArgs) -> Vec<String> {
    let line = |word: &'static str| move |value: &String| format!("{word} {}", config::word(value));
    let addresses = wanted.addresses.iter().map(|address| {
        format!("address {}", address.split_whitespace().map(config::word).collect::<Vec<_>>().join(" "))
    });
    let process = wanted
        .process
        .iter()
        .map(|command| format!("process {}", config_words(command, |word| config::word(&word.text).to_string())));
    let others = wanted.unit.iter().map(line("unit")).chain(process).chain(wanted.exec.iter().map(line("exec")));
    let others = others.chain(wanted.optional_unit.iter().map(line("optional unit")));
    let others = wanted.stacks.iter().map(|stack| compose::line(stack)).chain(others);
    let replicated = wanted.replicated_parts().into_iter().map(|part| part.to_string());
    // MariaDB has no connection option with which clients avoid a server that is still read-only.
    if advice(wanted).iter().any(|advice| advice.is_storage) || wanted.mariadb.is_some() {
        let filesystem = wanted.mount.iter().map(line("filesystem /dev/drbd0"));
        if needs_address_at_start(wanted) {
            return replicated.chain(filesystem).chain(addresses).chain(others).collect();
        }
        // Clients must not reach a file server before it has its exports.
        return replicated.chain(filesystem).chain(others).chain(addresses).collect();
    }
    addresses.chain(replicated).chain(others).collect()
}

/// Whether the sockets of a unit that runs on this host show that it binds single addresses.
fn needs_address_at_start(wanted: &SetupArgs) -> bool {
    let units: Vec<_> = wanted.unit.iter().chain(&wanted.optional_unit).cloned().map(config::Part::Unit).collect();
    !wanted.addresses.is_empty() && binds_addresses(&footprint(&units, "", ""))
}

/// The advice of each replicated part.
fn advice(wanted: &SetupArgs) -> Vec<Advice> {
    wanted.replicated_parts().iter().filter_map(plugin_of).map(|plugin| plugin.advice()).collect()
}

/// Whether a replicated part is a service by itself.
fn has_database(wanted: &SetupArgs) -> bool {
    advice(wanted).iter().any(|advice| !advice.is_storage)
}

/// The `check`, `require`, `local_path` and `route` lines of the resource.
fn probes_and_routes(wanted: &SetupArgs) -> Vec<String> {
    let line = |keyword: &'static str| move |probe: &String| format!("{keyword} {}", config_words(probe, probe_word));
    let probes = wanted.checks.iter().map(line("check")).chain(wanted.requirements.iter().map(line("require")));
    let probes = probes.chain(wanted.local_paths.iter().map(|path| format!("local_path {}", config::word(path))));
    probes.chain(wanted.routes.iter().map(|route| format!("route {}", config_words(route, route_word)))).collect()
}

/// Quotes a word of a route, or only the value of an option.
fn route_word(TypedWord { text, .. }: &TypedWord) -> String {
    match text.split_once('=') {
        Some((name, value)) => format!("{}={}", config::word(name), config::word(value)),
        None => config::word(text).to_string(),
    }
}

/// One word of a command or a probe.
#[derive(Default)]
struct TypedWord {
    text: String,
    begins_with_quote: bool,
}

/// Quotes a word of a probe. Only unquoted words name options, so quotes are kept as typed, and none are added to a
/// word that may be such a name.
fn probe_word(TypedWord { text, begins_with_quote }: &TypedWord) -> String {
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_lowercase());
    let written = config::word(text).to_string();
    match text.split_once('=') {
        _ if *begins_with_quote && !written.starts_with('"') => format!("\"{written}\""),
        _ if *begins_with_quote => written,
        Some((name, value)) if is_name(name) => format!("{name}={}", config::word(value)),
        _ if is_name(text) => text.clone(),
        _ => written,
    }
}

/// Converts a command or a probe to configuration syntax, with `write` for each word. Single and double quotes group
/// words as in a shell; `\"` and `\\` are escapes in double quotes.
fn config_words(typed: &str, write: fn(&TypedWord) -> String) -> String {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<TypedWord>, None);
    let mut characters = typed.chars().peekable();
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('"' | '\'', None) => {
                quote = Some(character);
                word.get_or_insert(TypedWord { text: String::new(), begins_with_quote: true });
            }
            (_, Some(open)) if character == open => quote = None,
            (_, None) if character.is_whitespace() => words.extend(word.take()),
            ('\\', Some('"')) => {
                let escaped = characters.next_if(|next| matches!(next, '"' | '\\'));
                word.get_or_insert_default().text.push(escaped.unwrap_or('\\'));
            }
            _ => word.get_or_insert_default().text.push(character),
        }
    }
    let line = words.iter().chain(&word).map(write).collect::<Vec<_>>().join(" ");
    // A quote that is never closed stays open, so that the file is refused with the usual error.
    if quote.is_some() { line + " \"" } else { line }
}

/// A new random secret.
pub(super) fn secret() -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new([0; SECRET_LENGTH]);
    hastmon_sys::random::fill(bytes.as_mut_slice())?;
    let letters = bytes.iter().filter_map(|byte| SECRET_ALPHABET.get(usize::from(byte % 64)));
    Ok(Zeroizing::new(letters.map(|letter| char::from(*letter)).collect()))
}

/// Creates the file and its directory. Never overwrites a file.
pub(super) fn write(path: &Path, text: &str) -> Result<(), ControlError> {
    let written = path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| text_file::create(path, text));
    written.map_err(|source| ControlError::Write { path: path.to_owned(), source })
}

fn copy_command(path: &str, to: &HostSpec) -> String {
    let first = to.address.split('+').next().unwrap_or_default();
    let host = first.rsplit("://").next().unwrap_or_default();
    let host = if host.matches(':').count() == 1 { host.split(':').next().unwrap_or_default() } else { host };
    format!("     scp -p {} {}", shell_quote(path), shell_quote(&format!("{host}:{path}")))
}

/// The instructions to print: what to run on which host.
fn next_steps(path: &Path, wanted: &SetupArgs, here: Option<&HostSpec>, has_systemd: bool) -> String {
    let (key, path) = (ApplyKey::path(path).display().to_string(), path.display());
    let own_witnesses = wanted.witnesses.iter().filter(|_| wanted.instance.is_none());
    let members: Vec<&HostSpec> = wanted.nodes.iter().chain(own_witnesses).collect();
    let mut text = format!("{path} is written.\n");
    let mut add = |line: String| text += &(line + "\n");
    let mut preparations: Vec<&str> = advice(wanted).iter().map(|advice| advice.preparation).collect();
    preparations.retain(|steps| !steps.is_empty());
    preparations.dedup();
    let units: Vec<_> = wanted.unit.iter().chain(&wanted.optional_unit).map(|unit| shell_quote(unit)).collect();
    add(match (&wanted.exec, units.is_empty()) {
        _ if !preparations.is_empty() => {
            let mkdir =
                wanted.mount.as_ref().map(|directory| format!(", and run: mkdir -p {}", shell_quote(directory)));
            format!("1. {}{}", preparations.join(". "), mkdir.as_deref().unwrap_or("."))
        }
        (Some(exec), _) => format!("1. Put {exec} on each node that may run the resource."),
        (None, false) => format!("1. On each node that may run it: systemctl disable {}", units.join(" ")),
        _ if !wanted.stacks.is_empty() => {
            "1. Install Docker or Podman, with Compose, on each node that may run it.".to_string()
        }
        _ if wanted.process.is_some() => "1. Make sure that nothing else starts the program on any node.".to_string(),
        _ if !wanted.addresses.is_empty() => "1. Make sure that nothing else sets the address on any node.".to_string(),
        _ => format!("1. Define the service in `resource {}` at the end of the file.", wanted.resource),
    });
    add("hastmonctl setup --deploy does the rest through ssh. To do it by hand instead:".to_string());
    add("2. Copy the file to the other hosts, as root:".to_string());
    let is_other = |member: &&HostSpec| here.is_none_or(|here| here.name != member.name);
    members.iter().copied().filter(is_other).for_each(|member| add(copy_command(&path.to_string(), member)));
    add(format!("   hastmonctl apply works only on hosts that have {key}. Never give it to a witness."));
    wanted.nodes.iter().filter(is_other).for_each(|member| add(copy_command(&key, member)));
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let (first, other) = match has_systemd {
        true => ("systemctl enable --now hastmon", "where there is no systemd: hastmon"),
        false => ("hastmon", "under systemd: systemctl enable --now hastmon"),
    };
    // Otherwise the other nodes could start a unit that still runs there.
    let order = if units.is_empty() { "" } else { ", first where the service runs now (hastmon restarts it)" };
    add(format!("3. Run on each of {}{order}:\n     {first}\n   or, {other}", names.join(", ")));
    for (witness, instance) in wanted.witnesses.iter().zip(wanted.instance.iter().cycle()) {
        add(format!("4. Copy the file to {} as hastmon.conf, and run there:", witness.name));
        add(format!("     install -D -m 600 hastmon.conf {}/{instance}/hastmon.conf", config::WITNESS_STATE_DIRECTORY));
        add(format!("     systemctl enable --now hastmon-witness@{instance}"));
        add("   Each cluster needs its own port there: see the `witness` line.".to_string());
    }
    add("Then compare the files and accounts of the hosts: hastmonctl check".to_string());
    if advice(wanted).iter().any(|advice| advice.needs_init) {
        add(format!("Finally, when all hosts run: hastmonctl replica init {}", shell_quote(&wanted.resource)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(word: &str) -> HostSpec {
        word.parse().unwrap()
    }

    fn wanted(exec: Option<&str>) -> SetupArgs {
        SetupArgs {
            nodes: vec![member("a=192.0.2.1"), member("b=192.0.2.2")],
            witnesses: vec![member("on=[2001:db8::3]:99")],
            resource: "my web".to_string(),
            exec: exec.map(Into::into),
            ..SetupArgs::default()
        }
    }

    #[test]
    fn generated_file_loads_with_the_given_values() {
        let secret = secret().unwrap();
        assert_eq!(secret.len(), SECRET_LENGTH);
        for exec in [None, Some("/opt/my service.sh")] {
            let text = text_of(&wanted(exec), &secret, "");
            let outcome = config::load(&text, &NodeName::new("b").unwrap());
            let config = outcome.config.unwrap();
            assert_eq!(config.resources.first().map(|resource| resource.exec.to_string()).as_deref(), exec);
            if let Some(resource) = config.resources.first() {
                assert_eq!((resource.name.as_str(), resource.nodes.join(" ").as_str()), ("my web", "a b on"));
                assert_eq!(resource.key.as_ref().unwrap().secret.as_bytes(), secret.as_bytes());
            }
        }
    }

    #[test]
    fn addresses_are_listed_before_the_unit() {
        let addresses = vec!["192.0.2.10/24".to_string(), "2001:db8::10/64".to_string()];
        let wanted = SetupArgs { addresses, unit: vec!["getty@1".to_string()], ..wanted(None) };
        let outcome = config::load(&text_of(&wanted, "a secret that nobody guesses", ""), &NodeName::new("b").unwrap());
        let found = outcome.config.unwrap().resources.remove(0).exec.to_string();
        assert_eq!(found, "address 192.0.2.10/24; address 2001:db8::10/64; unit \"getty@1\"");
    }

    #[test]
    fn directory_takes_the_options_of_its_line() {
        let wanted = SetupArgs { directories: vec!["/home exclude=.ssh".into(), "/srv/a b=c".into()], ..wanted(None) };
        assert_eq!(parts(&wanted), ["directory /home exclude=.ssh", "directory \"/srv/a b=c\""]);
    }

    #[test]
    fn drbd_on_public_addresses_needs_the_option_of_its_line() {
        let is_valid = |drbd: &str| {
            let wanted = SetupArgs { drbd: Some(drbd.to_string()), ..wanted(None) };
            validate(&text_of(&wanted, "a secret that nobody guesses", ""), &wanted, "a").is_ok()
        };
        assert_eq!(["/dev/vdb", "/dev/vdb protected=on"].map(is_valid), [false, true]);
    }

    #[test]
    fn database_is_replicated() {
        let wanted = SetupArgs { postgresql: Some("/srv/my db".to_string()), ..wanted(None) };
        let outcome = config::load(&text_of(&wanted, "a secret that nobody guesses", ""), &NodeName::new("b").unwrap());
        assert_eq!(outcome.config.unwrap().resources.remove(0).exec.to_string(), "postgresql \"/srv/my db\"");
    }

    #[test]
    fn redis_follows_its_address_and_has_its_own_first_step() {
        let addresses = vec!["192.0.2.12/24".to_string()];
        let wanted = SetupArgs { redis: Some("/etc/my.conf".to_string()), addresses, ..wanted(None) };
        let text = text_of(&wanted, "a secret that nobody guesses", "");
        let resource = config::load(&text, &NodeName::new("b").unwrap()).config.unwrap().resources.remove(0);
        assert_eq!(resource.exec.to_string(), "address 192.0.2.12/24; redis /etc/my.conf");
        assert!(resource.replication.unwrap().pins_only_copy && !text.contains("stop_timeout"));
        let steps = next_steps(Path::new("/etc/x.conf"), &wanted, None, true);
        assert!(steps.contains("requirepass.\n") && !steps.contains("replica init"), "{steps}");
    }

    #[test]
    fn replicated_disk_comes_first_and_the_address_last() {
        let [drbd, mount, unit] = ["/dev/vdb", "/srv/my files", "nfs-server"].map(|word| Some(word.to_string()));
        let wanted = SetupArgs {
            drbd,
            mount,
            unit: Vec::from_iter(unit),
            addresses: vec!["192.0.2.12/24".to_string()],
            ..wanted(None)
        };
        let outcome = config::load(&text_of(&wanted, "a secret that nobody guesses", ""), &NodeName::new("b").unwrap());
        assert_eq!(
            outcome.config.unwrap().resources.remove(0).exec.to_string(),
            "drbd /dev/vdb; filesystem /dev/drbd0 \"/srv/my files\"; unit nfs-server; address 192.0.2.12/24"
        );
        let steps = next_steps(Path::new("/etc/hastmon/hastmon.conf"), &wanted, None, true);
        assert!(steps.contains("mkdir -p '/srv/my files'\n") && steps.ends_with("replica init 'my web'\n"), "{steps}");
    }

    #[test]
    fn process_arguments_are_preserved() {
        for (typed, found) in [
            ("/usr/sbin/web -f  #1", "process /usr/sbin/web -f \"#1\""),
            ("/usr/sbin/nginx -g \"daemon off;\"", "process /usr/sbin/nginx -g \"daemon off;\""),
            ("/bin/x -g 'daemon off;' --color=#fff", "process /bin/x -g \"daemon off;\" \"--color=#fff\""),
            ("/bin/x \"a \\\"b\" #c '' }\nlease 5", "process /bin/x \"a \\\"b\" \"#c\" \"\" \"}\" \"lease\" 5"),
        ] {
            let wanted = SetupArgs { process: Some(typed.to_string()), ..wanted(None) };
            let outcome =
                config::load(&text_of(&wanted, "a secret that nobody guesses", ""), &NodeName::new("b").unwrap());
            assert_eq!(outcome.config.unwrap().resources.remove(0).exec.to_string(), found);
        }
    }

    #[test]
    fn probes_keep_their_options_and_arguments() {
        let checks = vec!["http://u:p@[::1]/x?a=b&c body='all } well' status 200,204 timeout 3 fall=4".to_string()];
        let requirements = ["unit getty@1", "command /bin/x #a lease 'timeout' 5"].map(String::from).to_vec();
        let text =
            text_of(&SetupArgs { checks, requirements, ..wanted(Some("/x")) }, "a secret that nobody guesses", "");
        let found = config::load(&text, &NodeName::new("b").unwrap()).config.expect(&text).resources.remove(0);
        let check = &found.checks[0];
        let config::ProbeTarget::Http(http) = &check.target else { panic!("{check:?}") };
        assert_eq!((http.url.as_str(), http.body.as_deref()), ("http://u:p@[::1]/x?a=b&c", Some("all } well")));
        assert_eq!((&http.status[..], check.timeout.as_secs(), check.fall), (&[200, 204][..], 3, 4));
        assert_eq!(found.requirements[0].target, config::ProbeTarget::Unit("getty@1".into()));
        let words = ["/bin/x", "#a", "lease", "timeout", "5"].map(String::from).to_vec();
        assert_eq!(found.requirements[1].target, config::ProbeTarget::Command(words));
    }

    #[test]
    fn no_value_can_cut_its_line_or_add_a_statement() {
        for wanted in [
            SetupArgs { addresses: vec!["192.0.2.10/24#x".to_string()], ..wanted(None) },
            SetupArgs { addresses: vec!["192.0.2.10/24\nlease 5".to_string()], ..wanted(None) },
            SetupArgs { process: Some("/bin/x it's".to_string()), ..wanted(None) },
            SetupArgs { checks: vec!["unit x\nlease 5".to_string()], ..wanted(Some("/x")) },
            SetupArgs { checks: vec!["unit x".to_string()], ..wanted(None) },
            SetupArgs { resource: "a\nlease 5 #".to_string(), ..wanted(None) },
        ] {
            let text = text_of(&wanted, "a secret that nobody guesses", "");
            assert!(config::load(&text, &NodeName::new("b").unwrap()).config.is_none(), "{}", *text);
        }
    }

    #[test]
    fn existing_file_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hastmon.conf");
        std::fs::write(&path, "mine").unwrap();
        let common = CommonArgs { config: Some(path.clone()), debug: 0, node: Some("a".to_string()) };
        assert!(matches!(setup(&common, wanted(None)), Err(ControlError::Exists { .. })));
        assert!(matches!(write(&path, "other"), Err(ControlError::Write { .. })));
        assert_eq!(std::fs::read_to_string(path).unwrap(), "mine");
    }

    #[test]
    fn next_steps_list_commands_for_each_other_host() {
        let here = member("a=192.0.2.1");
        let text = next_steps(Path::new("/etc/x.conf"), &wanted(None), Some(&here), true);
        assert!(text.contains("a, b, on:\n     systemctl enable --now hastmon\n"), "{text}");
        let text = next_steps(Path::new("/etc/x.conf"), &wanted(None), Some(&here), false);
        assert!(text.contains("a, b, on:\n     hastmon\n"), "{text}");
        assert!(text.contains("scp -p /etc/x.conf 192.0.2.2:/etc/x.conf") && !text.contains("192.0.2.1"), "{text}");
        assert!(text.contains("a, b, on"), "{text}");
        assert!(text.contains(" 192.0.2.2:/etc/apply.key") && text.matches("scp -p /etc/apply.key").count() == 1);
    }
}
