//! The script or the parts that run a resource. Parses and displays the line of each part; never inspects the machine.

use alloc::borrow::{Cow, ToOwned};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::compose::ComposeLine;
use super::format::{format_duration, quote};
use super::limits::{MAX_DURATION, MAX_INTERFACE_LEN, MAX_PATH_LEN, MAX_UNIT_LEN, MIN_DURATION};
use super::mask::{self, announces_secret, is_like_secret, without_secret};
use super::params::{Name, ReplicatedKind};
use super::postgresql::ServerLine;
use super::problem::Problem;
use super::process_line::ProcessLine;
use super::secret::MASK;
use super::value::duration_within;
use super::words::pairs;
use crate::time::Duration;

pub(super) mod properties;
mod replicated_json;
mod select;

/// The script or parts that start, stop and check a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Program {
    /// The path of a script.
    Script(String),
    /// The parts of the resource, started in this order and stopped in reverse.
    Parts(Vec<Part>),
}

/// One component of a resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// An address that moves with the resource.
    Address {
        /// The address.
        address: IpAddr,
        /// The length of its subnet's prefix, in bits.
        prefix: u8,
        /// The interface; `None` selects the interface that is in the subnet.
        interface: Option<String>,
        /// The label that `ip address` shows for it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        label: Option<String>,
    },
    /// A file system that is mounted where the resource runs.
    Filesystem {
        /// The source argument of `mount`.
        device: String,
        /// The mount point.
        directory: String,
        /// The file system type, if `mount` cannot detect it.
        kind: Option<String>,
        /// Options of `mount`.
        options: Option<String>,
    },
    /// A unit of the service manager.
    Unit(String),
    /// A Compose stack.
    Compose(ComposeLine),
    /// An OCF agent, and its parameters in the order of the file.
    Ocf {
        /// `PROVIDER:NAME`
        agent: String,
        /// Names and values.
        parameters: Vec<(String, String)>,
        /// The shortest time between two calls of `monitor`; `None` calls it at each status check.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        interval: Option<Duration>,
    },
    /// A program that stays in the foreground: its options, path and arguments. [`ProcessLine`] separates them.
    Process(Vec<String>),
    /// A unit or process whose failure neither restarts nor moves the other parts.
    Optional(Box<Part>),
    /// A script among other parts.
    Exec(String),
    /// The script of a resource that has a `replication` line and no built-in database.
    ReplicatedExec(String),
    /// A built-in part that keeps a copy of its data on each data node.
    #[serde(untagged, serialize_with = "replicated_json::write", deserialize_with = "replicated_json::read")]
    Replicated {
        /// The keyword of the line.
        kind: ReplicatedKind,
        /// The first word after the keyword, such as a data directory, a configuration file or a device.
        path: String,
        /// Names and values, in the order of the file.
        options: Vec<(String, String)>,
    },
}

impl Program {
    /// Whether the resource can be killed at once, without its cooperation.
    pub fn can_kill_at_once(&self) -> bool {
        matches!(self, Self::Parts(parts) if parts.iter().all(|part| part.properties().is_killable))
    }

    /// Whether a role change requires any action: scripts are notified, and hastmon takes or returns control of units
    /// and file systems.
    pub fn reacts_to_role_change(&self) -> bool {
        let reacts = |part: &Part| part.properties().takes_control;
        self.wants_notifications() || matches!(self, Self::Parts(parts) if parts.iter().any(reacts))
    }

    /// Whether notification hooks (connections, complaints) must be run. Only scripts use them.
    pub fn wants_notifications(&self) -> bool {
        self.scripts().next().is_some()
    }

    /// The equivalent configuration lines, with secrets unmasked, for hastmon's own state files. `None` if a value
    /// contains a newline.
    pub fn lines(&self) -> Option<String> {
        let mut lines: Vec<String> = match self {
            Self::Script(path) => [format!("exec {}", quote(path))].into(),
            Self::Parts(parts) => parts.iter().map(|part| part.line(false)).collect(),
        };
        if matches!(self.replicated_part(), Some(Part::ReplicatedExec(_))) {
            // Any mode marks the script as replicating.
            lines.push("replication sync".to_owned());
        }
        if let Some(Part::Replicated { options, .. }) = self.replicated_part() {
            lines.extend(options.iter().filter_map(ServerLine::from_option).map(|line| line.line(false)));
        }
        lines.iter().all(|line| !line.contains('\n')).then(|| lines.join("\n"))
    }

    /// Parses the output of [`lines`](Self::lines).
    pub fn from_lines(lines: &str) -> Option<Self> {
        if lines.is_empty() {
            return Some(Self::Parts(Vec::new()));
        }
        let text = format!("secret unused\nnode a 192.0.2.1\nnode b 192.0.2.2\nresource x {{\n{lines}\n}}");
        let config = super::load(&text, &super::NodeName::new("a").ok()?).config?;
        config.resources.into_iter().next().map(|resource| resource.exec)
    }

    /// The part whose copies the in-sync set lists: the database, or else the first directory.
    pub fn replicated_part(&self) -> Option<&Part> {
        self.database().or_else(|| self.file_parts().next())
    }

    /// The replicating part other than a `directory`, if there is one.
    pub fn database(&self) -> Option<&Part> {
        let Self::Parts(parts) = self else { return None };
        parts.iter().find(|part| part.is_database())
    }

    /// The same program without the paths of its replicating part, which may differ between nodes.
    pub(super) fn without_local_paths(&self) -> Self {
        let Self::Parts(mut parts) = self.clone() else { return self.clone() };
        for part in parts.iter_mut().filter(|part| !part.has_files()) {
            match part {
                Part::Replicated { path, options, .. } => {
                    "PATH".clone_into(path);
                    options.retain(|(_, value)| !value.starts_with('/'));
                }
                Part::ReplicatedExec(path) => "PATH".clone_into(path),
                Part::Address { .. } | Part::Filesystem { .. } | Part::Unit(_) => {}
                Part::Compose(_) | Part::Ocf { .. } | Part::Process(_) | Part::Exec(_) | Part::Optional(_) => {}
            }
        }
        Self::Parts(parts)
    }

    /// Whether any part has a value that is masked when displayed.
    pub(super) fn has_secrets(&self) -> bool {
        matches!(self, Self::Parts(parts) if parts.iter().any(Part::has_secrets))
    }

    /// The paths of scripts.
    pub fn scripts(&self) -> impl Iterator<Item = &str> {
        let (script, parts) = match self {
            Self::Script(path) => (Some(path), None),
            Self::Parts(parts) => (None, Some(parts)),
        };
        let among_parts = parts.into_iter().flatten().filter_map(|part| match part {
            Part::Exec(path) | Part::ReplicatedExec(path) => Some(path),
            _ => None,
        });
        script.into_iter().chain(among_parts).map(String::as_str)
    }
}

impl Default for Program {
    fn default() -> Self {
        Self::Script(String::new())
    }
}

impl From<&str> for Program {
    fn from(path: &str) -> Self {
        Self::Script(path.to_owned())
    }
}

/// One line for display, with secrets masked.
impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Script(path) => f.write_str(path),
            Self::Parts(parts) => {
                let parts: Vec<_> = parts.iter().map(Part::to_string).collect();
                f.write_str(&parts.join("; "))
            }
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line(true))
    }
}

impl Part {
    /// Whether the part keeps a copy of its data on each node that is not a witness.
    pub const fn is_replicated(&self) -> bool {
        !self.properties().replication_modes.is_empty()
    }

    /// Adds these lines to the options of a part that takes them. Only the order of rules matters.
    pub(super) fn with_server_lines<'a>(mut self, lines: impl Iterator<Item = &'a ServerLine>) -> Self {
        if let Self::Replicated { kind, options, .. } = &mut self
            && kind.row().takes_server_lines
        {
            let mut added: Vec<_> = lines.map(ServerLine::option).collect();
            added.sort_by(|one, other| one.0.cmp(&other.0));
            options.extend(added);
        }
        self
    }

    /// The part without the word `optional`.
    pub const fn plain(&self) -> &Self {
        if let Self::Optional(part) = self { part } else { self }
    }

    /// Whether the resource counts as running without this part.
    pub const fn is_optional(&self) -> bool {
        matches!(self, Self::Optional(_))
    }

    /// Whether the part is a floating address.
    pub const fn is_address(&self) -> bool {
        matches!(self, Self::Address { .. })
    }

    /// The identity of an address on a host: its IP address and, if that is link-local, its interface.
    pub(super) fn scoped_address(&self) -> Option<(IpAddr, Option<&str>)> {
        let Self::Address { address, interface, .. } = self else { return None };
        let is_link_local = matches!(address, IpAddr::V6(ip) if ip.is_unicast_link_local());
        Some((*address, interface.as_deref().filter(|_| is_link_local)))
    }

    /// Whether both parts are of one kind, whatever their values.
    pub fn is_same_kind(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Replicated { kind, .. }, Self::Replicated { kind: other, .. }) => kind == other,
            _ => core::mem::discriminant(self) == core::mem::discriminant(other),
        }
    }

    /// Whether this part, written in an `on` section, takes the place of `common` on that node.
    pub(super) fn replaces(&self, common: &Self) -> bool {
        match (self, common) {
            (Self::Address { address, .. }, Self::Address { address: other, .. }) => address == other,
            _ => self.is_replicated() && self.is_same_kind(common),
        }
    }

    /// The part as a configuration line. With `masked`, possible secrets are hidden.
    pub(super) fn line(&self, masked: bool) -> String {
        let word = |text: &String| quote(text).into_owned();
        let value = |text: &String| if masked { word(&mask::shown(text)) } else { word(text) };
        let pair = |(name, text): &(String, String)| {
            let shown = if masked && is_like_secret(name) { quote(MASK).into_owned() } else { value(text) };
            format!("{name}={shown}")
        };
        let (head, rest): (String, Vec<String>) = match self {
            Self::Address { address, prefix, interface, label } => {
                let label = label.iter().map(|label| format!("label={}", word(label)));
                (format!("address {address}/{prefix}"), interface.iter().map(word).chain(label).collect())
            }
            Self::Filesystem { device, directory, kind, options } => {
                // Options written without a type are stored in the type field, so mask that too.
                let last = kind.iter().chain(options).map(value);
                (format!("filesystem {} {}", value(device), word(directory)), last.collect())
            }
            Self::Compose(line) => return line.to_string(),
            Self::Optional(part) => return format!("optional {}", part.line(masked)),
            Self::Unit(name) => return format!("unit {}", word(name)),
            Self::Replicated { kind, path, options } => {
                let written = options.iter().filter(|option| ServerLine::from_option(option).is_none());
                (format!("{} {}", kind.keyword(), word(path)), written.map(pair).collect())
            }
            Self::Exec(path) | Self::ReplicatedExec(path) => return format!("exec {}", word(path)),
            Self::Ocf { agent, parameters, interval } => (
                format!("ocf {}", word(agent)),
                parameters
                    .iter()
                    .map(pair)
                    .chain(interval.map(|time| format!("interval {}", format_duration(time))))
                    .collect(),
            ),
            Self::Process(words) => {
                let words = if masked { mask::short_options::masked(words) } else { words.clone() };
                let mut is_secret = false;
                let shown = |text: &String| {
                    let hidden = masked.then(|| without_secret(text, is_secret)).flatten();
                    is_secret = announces_secret(text);
                    hidden.unwrap_or_else(|| value(text))
                };
                ("process".into(), words.iter().map(shown).collect())
            }
        };
        rest.iter().fold(head, |line, word| line + " " + word)
    }

    /// Whether the part has a value that is masked when displayed.
    pub(super) fn has_secrets(&self) -> bool {
        self.line(true) != self.line(false)
    }

    /// A message about this part, such as an error of `mount` or of an agent, with the part's passwords masked.
    pub fn without_secrets(&self, message: &str) -> String {
        let mut message = message.to_owned();
        match self {
            Self::Filesystem { device, kind, options, .. } => {
                for word in [device].into_iter().chain(kind).chain(options) {
                    message = mask::remove_from(&message, word);
                }
            }
            Self::Ocf { parameters, .. } | Self::Replicated { options: parameters, .. } => {
                for (name, value) in parameters {
                    let remove = if is_like_secret(name) { mask::remove_value } else { mask::remove_from };
                    message = remove(&message, value);
                }
            }
            Self::Optional(part) => message = part.without_secrets(&message),
            Self::Process(words) => message = mask::remove_arguments(message, words),
            Self::Address { .. } | Self::Unit(_) | Self::Compose(_) | Self::Exec(_) | Self::ReplicatedExec(_) => {}
        }
        message
    }
}

/// Parses the tokens after a part's keyword. An error includes the index of the offending token; an index past the last
/// token means the end of the line.
pub(super) fn parse_part<'t>(name: Name, words: &'t [Cow<'t, str>]) -> Result<Part, (usize, Problem<'t>)> {
    let word = |index: usize| words.get(index).map(Cow::as_ref);
    let (part, max_words) = match name {
        Name::Filesystem => (filesystem(word)?, 4),
        Name::Optional => return optional(words),
        Name::Unit if word(1) == Some("optional") => (Part::Optional(Box::new(unit(word)?)), 2),
        Name::Unit => (unit(word)?, 1),
        Name::Replicated(kind) => return replicated(kind, words),
        Name::Compose => return ComposeLine::parse(words).map(Part::Compose),
        Name::Ocf => return ocf(words),
        Name::Process => return process(words),
        _ => return labelled_address(words),
    };
    if word(max_words).is_some() { Err((max_words, Problem::TextAfterPart { form: usage(name) })) } else { Ok(part) }
}

/// The syntax of a part that does not replicate, for hints.
const fn usage(name: Name) -> &'static str {
    match name {
        Name::Filesystem => "filesystem DEVICE DIRECTORY [TYPE [OPTIONS]]",
        Name::Unit => "unit NAME",
        Name::Optional => "optional unit NAME, or optional process PROGRAM [ARGUMENT ...]",
        Name::Ocf => "ocf PROVIDER:AGENT [NAME=VALUE ...] [interval TIME]",
        Name::Process => "process [OPTION=VALUE ...] PROGRAM [ARGUMENT ...]",
        _ => "address ADDRESS/PREFIX [INTERFACE] [label=LABEL]",
    }
}

type Word<'t> = Option<&'t str>;
type PartResult<'t> = Result<Part, (usize, Problem<'t>)>;

fn labelled_address<'t>(words: &'t [Cow<'t, str>]) -> PartResult<'t> {
    let label = words.iter().skip(1).next_back().and_then(|last| last.strip_prefix("label="));
    let count = words.len() - usize::from(label.is_some());
    let part = address(|index| words.get(index).filter(|_| index < count).map(Cow::as_ref), label)?;
    if count > 2 {
        return Err((2, Problem::TextAfterPart { form: usage(Name::Address) }));
    }
    let is_ipv4 = matches!(part, Part::Address { address: IpAddr::V4(_), .. });
    let is_valid = label.is_none_or(|label| is_ipv4 && (1..=MAX_INTERFACE_LEN).contains(&label.len()));
    if is_valid { Ok(part) } else { Err((count, Problem::NotALabel)) }
}

fn address<'t>(word: impl Fn(usize) -> Word<'t>, label: Word<'t>) -> PartResult<'t> {
    let text = word(0).ok_or((0, Problem::IncompletePart { form: usage(Name::Address) }))?;
    let (ip, prefix) = text.split_once('/').map_or((text, None), |(ip, prefix)| (ip, Some(prefix)));
    let ip: IpAddr = ip.parse().map_err(|_| (0, Problem::NotAnIp(text)))?;
    let bits = if ip.is_ipv4() { 32 } else { 128 };
    let Some(prefix) = prefix else { return Err((0, Problem::NoSubnet { ip })) };
    let prefix = prefix.parse().ok().filter(|prefix| (1..=bits).contains(prefix));
    let prefix = prefix.ok_or((0, Problem::NotAPrefix { ip, bits }))?;
    if ip.is_unspecified() || ip.is_multicast() {
        return Err((0, Problem::NotAHostAddress(text)));
    }
    let interface = word(1).map(ToOwned::to_owned);
    if let Some(name) = word(1)
        && (name.is_empty() || name.len() > MAX_INTERFACE_LEN || name.contains(['/', ' ']))
    {
        return Err((1, Problem::NotAnInterface(name)));
    }
    Ok(Part::Address { address: ip, prefix, interface, label: label.map(Into::into) })
}

fn filesystem<'t>(word: impl Fn(usize) -> Word<'t>) -> PartResult<'t> {
    let short = |at| (at, Problem::IncompletePart { form: usage(Name::Filesystem) });
    let device = word(0).ok_or_else(|| short(0))?;
    let directory = word(1).ok_or_else(|| short(1))?;
    for (at, text) in [device, directory].into_iter().enumerate() {
        if text.is_empty() {
            return Err((at, Problem::EmptyPath));
        }
        if text.len() > MAX_PATH_LEN {
            return Err((at, Problem::LongPath(MAX_PATH_LEN)));
        }
    }
    let trimmed = directory.trim_end_matches('/');
    if !directory.starts_with('/') || trimmed.is_empty() {
        return Err((1, Problem::NotAMountPoint(directory)));
    }
    let (device, directory) = (device.to_owned(), trimmed.to_owned());
    Ok(Part::Filesystem { device, directory, kind: word(2).map(Into::into), options: word(3).map(Into::into) })
}

fn unit<'t>(word: impl Fn(usize) -> Word<'t>) -> PartResult<'t> {
    let name = word(0).ok_or((0, Problem::IncompletePart { form: usage(Name::Unit) }))?;
    if name.is_empty() || name.len() > MAX_UNIT_LEN || name.starts_with('-') || name.contains(['/', ' ']) {
        return Err((0, Problem::NotAUnit(name)));
    }
    Ok(Part::Unit(name.to_owned()))
}

fn optional<'t>(words: &'t [Cow<'t, str>]) -> PartResult<'t> {
    let part = match words.split_first() {
        Some((keyword, rest)) if keyword == "unit" => parse_part(Name::Unit, rest),
        Some((keyword, rest)) if keyword == "process" => process(rest),
        _ => return Err((0, Problem::IncompletePart { form: usage(Name::Optional) })),
    };
    let part = part.map_err(|(at, problem)| (at + 1, problem))?;
    Ok(Part::Optional(Box::new(part.plain().clone())))
}

fn ocf<'t>(words: &'t [Cow<'t, str>]) -> PartResult<'t> {
    let (agent, parameters) = words.split_first().ok_or((0, Problem::IncompletePart { form: usage(Name::Ocf) }))?;
    // Pacemaker prefixes the name with its class.
    let name = agent.strip_prefix("ocf:").unwrap_or(agent);
    let is_name = |part: &str| !part.is_empty() && !part.starts_with('.') && !part.contains(['/', ' ', ':']);
    if !name.split_once(':').is_some_and(|(provider, agent)| is_name(provider) && is_name(agent)) {
        return Err((0, Problem::NotAnAgent(agent)));
    }
    let (parameters, interval) = match parameters {
        [rest @ .., keyword, time] if keyword == "interval" => {
            let time = duration_within("interval", time, MIN_DURATION, MAX_DURATION);
            (rest, Some(time.map_err(|problem| (parameters.len(), problem))?))
        }
        _ => (parameters, None),
    };
    Ok(Part::Ocf { agent: name.to_owned(), interval, parameters: pairs(parameters, 1, Problem::NotAParameter)? })
}

fn replicated<'t>(kind: ReplicatedKind, words: &'t [Cow<'t, str>]) -> PartResult<'t> {
    let row = kind.row();
    let (path, rest) = words.split_first().ok_or((0, Problem::IncompletePart { form: row.usage }))?;
    let (path, options) = (row.parse)(path, rest)?;
    Ok(Part::Replicated { kind, path, options })
}

fn process<'t>(words: &'t [Cow<'t, str>]) -> PartResult<'t> {
    let owned: Vec<String> = words.iter().map(|word| word.clone().into_owned()).collect();
    let at = owned.len() - ProcessLine::of(&owned).command.len();
    let program = words.get(at).ok_or((at, Problem::IncompletePart { form: usage(Name::Process) }))?;
    if !program.starts_with('/') {
        return Err((
            at,
            if program.contains('=') { Problem::NotAProcessOption } else { Problem::NotAProgram(program) },
        ));
    }
    if program.len() > MAX_PATH_LEN {
        return Err((at, Problem::LongPath(MAX_PATH_LEN)));
    }
    Ok(Part::Process(owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn parts(lines: &str) -> Result<Program, String> {
        let text = format!("node a 192.0.2.1\nresource web {{\n{lines}\n}}");
        let outcome = crate::load(&text, &crate::NodeName::new("a").unwrap());
        let messages: Vec<_> = outcome.diagnostics.iter().map(|found| found.message.clone()).collect();
        let config = outcome.config.ok_or_else(|| messages.join("\n"))?;
        Ok(config.resources[0].exec.clone())
    }

    #[test]
    fn parts_and_script_keep_their_order() {
        let lines = "filesystem /dev/vg0/www /srv/www/\nexec /x.sh\naddress 192.0.2.10/24\nunit nginx@1.service";
        let found = parts(lines).unwrap();
        let shown = "filesystem /dev/vg0/www /srv/www; exec /x.sh; address 192.0.2.10/24; unit \"nginx@1.service\"";
        assert_eq!(found.to_string(), shown);
        assert_eq!(found.scripts().collect::<Vec<_>>(), ["/x.sh"]);
        // The displayed form parses to the same parts.
        assert_eq!(parts(&shown.replace("; ", "\n")).unwrap(), found);
    }

    #[test]
    fn part_values_end_at_the_line_and_allow_punctuation() {
        let found = parts(
            "ocf ocf:heartbeat:IPaddr2 ip=\"192.0.2.10\" nic=eth* cidr_netmask=24\n\
             filesystem UUID=a-b /srv ext4 noatime,nodev\nunit secret",
        );
        let ocf = ("heartbeat:IPaddr2", [("ip", "192.0.2.10"), ("nic", "eth*"), ("cidr_netmask", "24")]);
        let Program::Parts(parts) = found.unwrap() else { panic!("no parts") };
        let parameters = ocf.1.map(|(name, value)| (name.to_string(), value.to_string())).to_vec();
        assert_eq!(parts[0], Part::Ocf { agent: ocf.0.to_string(), parameters, interval: None });
        assert_eq!(parts[1].to_string(), "filesystem \"UUID=a-b\" /srv ext4 \"noatime,nodev\"");
        assert_eq!(parts[2], Part::Unit("secret".to_string()));
    }

    #[test]
    fn process_takes_the_whole_line_and_masks_secrets() {
        let line = "process /bin/x -g \"daemon off;\" --size=4* --db-password=hunter2 --token hunter3 -v";
        let Program::Parts(found) = parts(line).unwrap() else { panic!("no parts") };
        let words = ["/bin/x", "-g", "daemon off;", "--size=4*", "--db-password=hunter2", "--token", "hunter3", "-v"];
        assert_eq!(found, [Part::Process(words.map(str::to_owned).to_vec())]);
        let shown = found[0].to_string();
        assert!(!shown.contains("hunter") && shown.ends_with("--token ******** -v"), "{shown}");
        // The unmasked line parses to the same part.
        assert_eq!(parts(&found[0].line(false)).unwrap(), Program::Parts(found));
    }

    #[test]
    fn unmasked_lines_round_trip() {
        let lines =
            "filesystem /dev/vg0/www /srv/www\nprocess /bin/x --password=hunter2 \"a b\" \"\\\"\"\nexec \"/x y.sh\"";
        for program in [parts(lines).unwrap(), parts("exec \"/x y.sh\"").unwrap()] {
            assert_eq!(Program::from_lines(&program.lines().unwrap()), Some(program));
        }
        assert_eq!(Program::from_lines("process"), None);
        assert_eq!(Program::Script("/a\nb".to_owned()).lines(), None);
    }

    #[test]
    fn passwords_in_options_and_urls_are_masked_in_the_line_and_in_messages() {
        for line in [
            "filesystem //nas/share /srv cifs username=x,password=hunter2",
            "filesystem //nas/share /srv username=x%hunter2",
            "filesystem https://x:hunter2@nas/dav /srv davfs",
            "ocf heartbeat:Filesystem options=username=x,password=hunter2",
            "ocf heartbeat:mysql test_passwd=hunter2",
            "process /bin/x --db=postgres://x:hunter2@db/web",
            "process /bin/x -o user=x,password=hunter2",
            "process /bin/x --token hunter2",
        ] {
            let program = parts(line).unwrap();
            assert!(!program.to_string().contains("hunter2"), "{program}");
            assert!(program.lines().unwrap().contains("hunter2"));
            let Program::Parts(found) = program else { panic!("no parts") };
            assert_eq!(found[0].without_secrets("bad option hunter2"), "bad option ********", "{line}");
        }
    }

    #[test]
    fn possible_agent_secrets_are_never_shown() {
        let found = parts("ocf heartbeat:mysql user=root passwd=hunter2").unwrap();
        assert!(!found.to_string().contains("hunter2"), "{found}");
        let message = parts("ocf heartbeat:mysql passwd=hunter2 hunter3").unwrap_err();
        assert!(!message.contains("hunter"), "{message}");
    }
}
