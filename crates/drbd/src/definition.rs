//! A resource in DRBD's own configuration: writes it for a backing device, reads it back, and finds unsafe settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use hastmon_part::store::replica::ReplicaSetup;
use hastmon_sys::files::{self, Replace};
use roxmltree::{Document, Node};

use super::addresses::Ends;
use super::kernel::tool;
use super::notes::HANDLER;

const MAIN_FILE: &str = "/etc/drbd.conf";
const DIRECTORY: &str = "/etc/drbd.d";
/// DRBD takes a secret of 63 characters at most.
const SECRET_LEN: usize = 48;

/// The settings that safety rests on: section, name and value.
const REQUIRED: [(&str, &str, &str); 5] = [
    ("net", "protocol", "C"),
    ("disk", "fencing", "resource-and-stonith"),
    ("disk", "on-io-error", "detach"),
    // Without it, a primary that loses its disk and then its peer acknowledges writes that only the lost disk has.
    ("options", "on-no-data-accessible", "suspend-io"),
    ("handlers", "fence-peer", HANDLER),
];

/// The settings that must be absent or have their default, because DRBD would otherwise promote or discard by itself.
const FORBIDDEN: [(&str, &str, &str); 8] = [
    ("net", "allow-two-primaries", "no"),
    ("net", "after-sb-0pri", "disconnect"),
    ("net", "after-sb-1pri", "disconnect"),
    ("net", "after-sb-2pri", "disconnect"),
    ("net", "rr-conflict", "disconnect"),
    ("net", "on-congestion", "block"),
    ("disk", "disk-timeout", "0"),
    ("startup", "become-primary-on", ""),
];

/// A dead peer is noticed within 2.5 s, which is before the lease ends, and one that stores nothing after 12 s.
const TIMES: [(&str, &str, &str); 5] = [
    ("net", "ping-int", "1"),
    ("net", "ping-timeout", "15"),
    ("net", "connect-int", "2"),
    ("net", "timeout", "30"),
    ("net", "ko-count", "4"),
];

/// A resynchronization is as fast as the disks and the network allow, also while the service writes. Each of these is
/// left out if the `common` section sets it.
const RATES: [(&str, &str, &str); 5] = [
    ("net", "max-buffers", "32000"),
    ("disk", "c-plan-ahead", "10"),
    ("disk", "c-fill-target", "1M"),
    ("disk", "c-min-rate", "0"),
    ("disk", "c-max-rate", "1G"),
];

/// The settings that break a promise, each with its consequence. An empty value stands for any.
const RISKS: [(&str, &str, &str, &str); 7] = [
    (
        "handlers",
        "pri-on-incon-degr",
        "",
        "runs whenever hastmon ends a frozen primary, and DRBD's example reboots the host",
    ),
    ("handlers", "pri-lost", "", "acts on a primary without hastmon, and DRBD's example reboots the host"),
    ("handlers", "pri-lost-after-sb", "", "acts on a primary without hastmon, and DRBD's example reboots the host"),
    ("handlers", "local-io-error", "", "runs when a disk fails, and DRBD's example powers the host off"),
    ("disk", "disk-flushes", "no", "loses synced writes in a power loss, unless the disk's cache has a battery"),
    ("disk", "md-flushes", "no", "can damage the copy in a power loss, unless the disk's cache has a battery"),
    ("disk", "disk-drain", "no", "lets the standby's disk reorder writes"),
];

/// The values of a `drbd` line.
#[derive(Clone, Debug)]
pub enum DrbdLine {
    /// The name of a resource that an administrator has defined.
    Existing(String),
    /// A backing device, for which hastmon defines the resource.
    Device {
        /// The path of the device.
        disk: String,
        /// The number in `/dev/drbdN`.
        minor: u8,
        /// The TCP port of both nodes.
        port: u16,
        /// The device for the metadata, unless they are at the end of `disk`.
        meta: Option<String>,
    },
}

/// Where the metadata are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Meta {
    Internal,
    /// A device, and the number of a slot if it is shared.
    External(String, Option<u64>),
}

/// The values of a DRBD resource on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Definition {
    pub(super) minor: u32,
    pub(super) disk: String,
    pub(super) meta: Meta,
}

impl Definition {
    fn devices(&self) -> impl Iterator<Item = &String> {
        [&self.disk].into_iter().chain(if let Meta::External(path, _) = &self.meta { Some(path) } else { None })
    }
}

impl DrbdLine {
    /// The name of the DRBD resource.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Existing(name) => name.clone(),
            Self::Device { minor, .. } => format!("hastmon{minor}"),
        }
    }

    /// The file that hastmon writes.
    fn own_file(&self) -> Option<PathBuf> {
        matches!(self, Self::Device { .. }).then(|| format!("{DIRECTORY}/{}.res", self.name()).into())
    }

    /// The definition that hastmon writes. Fails if DRBD would not read it, or has a resource that conflicts with it.
    pub(super) fn planned(&self) -> Result<Option<Definition>, String> {
        let Self::Device { disk, minor, meta, port } = self else { return Ok(None) };
        let meta = meta.clone().map_or(Meta::Internal, |device| Meta::External(device, None));
        let planned = Definition { minor: u32::from(*minor), disk: disk.clone(), meta };
        let main = files::read_text(Path::new(MAIN_FILE))
            .map_err(|error| format!("cannot read {MAIN_FILE}: {error}: install the package drbd-utils"))?;
        if !main.lines().any(|line| line.trim_start().starts_with("include") && line.contains("drbd.d/*.res")) {
            return Err(format!("add this line to {MAIN_FILE}: include \"drbd.d/*.res\";"));
        }
        // This fails while no resource is defined. Any other cause shows when the new definition is read back.
        match rival(&dump().unwrap_or_default(), &host_name(), &self.name(), (&planned, *port)) {
            Some(why) => Err(why),
            None => Ok(Some(planned)),
        }
    }

    /// Brings the file of a backing device up to date, then reads the definition, and fails unless it is safe.
    pub(super) fn install(&self, setup: &ReplicaSetup, ends: impl FnOnce() -> Ends) -> Result<Definition, String> {
        if self.own_file().is_some() {
            let ends = ends();
            // The `common` section cannot be read before a resource exists, so a new file may change again.
            if self.write(setup, &ends)? {
                self.write(setup, &ends)?;
            }
        }
        self.read()
    }

    /// Removes the file of a backing device.
    pub(super) fn remove_file(&self) -> Result<(), String> {
        let remove =
            |path: PathBuf| files::remove(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()));
        self.own_file().map_or(Ok(()), remove)
    }

    /// Writes the file of a backing device, and returns whether it has changed.
    fn write(&self, setup: &ReplicaSetup, ends: &Ends) -> Result<bool, String> {
        let (Self::Device { disk, minor, port, meta }, Some(path)) = (self, self.own_file()) else { return Ok(false) };
        let end = |ip: IpAddr| format!("{} {}", if ip.is_ipv4() { "ipv4" } else { "ipv6" }, SocketAddr::new(ip, *port));
        let [own, peer] = match ends {
            Ok(ends) => ends.map(end),
            // A failed name service must not prevent a takeover.
            Err(_) if path.exists() => return Ok(false),
            Err(why) => return Err(why.clone()),
        };
        let secret = setup.password.as_deref().and_then(|text| text.get(..SECRET_LEN)).ok_or("DRBD needs a secret")?;
        let login = [("net", "cram-hmac-alg", "sha256"), ("net", "shared-secret", secret)];
        let (before, old) = (dump(), files::read_text(&path).ok());
        if before.is_err()
            && old.as_ref().is_some_and(|old| old.contains(&own) && old.contains(&peer) && old.contains(disk))
        {
            // Without the `common` section, the rates would be lost. Reading the definition reports the error.
            return Ok(false);
        }
        let common = Document::parse(before.as_deref().unwrap_or_default());
        let common = common
            .as_ref()
            .map(|document| settings_of(children(document.root_element(), "common")))
            .unwrap_or_default();
        let rates = RATES.iter().filter(|(section, name, _)| !common.contains_key(&(*section, *name)));
        let section = |name: &&str| {
            let own = REQUIRED
                .iter()
                .chain(&TIMES)
                .chain(rates.clone())
                .chain(&login)
                .filter(|(section, ..)| section == name);
            format!(
                "    {name} {{\n{}    }}\n",
                own.map(|setting| format!("        {}\n", line(setting))).collect::<String>()
            )
        };
        let sections: String = ["options", "net", "disk", "handlers"].iter().map(section).collect();
        let text = format!(
            "# Written by hastmon from its `drbd` line. Changes are overwritten.\nresource {name} {{\n    \
             device /dev/drbd{minor} minor {minor};\n    disk \"{disk}\";\n    meta-disk {meta};\n{sections}    \
             on \"{host}\" {{ address {own}; }}\n    on \"{host}-peer\" {{ address {peer}; }}\n}}\n",
            name = self.name(),
            meta = meta.as_ref().map_or("internal".to_owned(), |device| format!("\"{device}\"")),
            host = host_name(),
        );
        if old.as_ref() == Some(&text) {
            return Ok(false);
        }
        self.planned()?;
        self.replace_file(&path, &text, old.as_deref()).map(|()| true)
    }

    /// Undoes the change if DRBD refuses it, because one faulty file disables all of DRBD's resources.
    fn replace_file(&self, path: &Path, text: &str, old: Option<&str>) -> Result<(), String> {
        let write = |text| {
            files::replace_file(path, text, Replace::DURABLE)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))
        };
        write(text)?;
        let Err(why) = tool("drbdadm", &["sh-minor", &self.name()]) else { return Ok(()) };
        old.map_or_else(|| self.remove_file(), write).and(Err(why))
    }

    /// Describes the settings that break a promise, if the resource is defined and has any.
    pub(super) fn risks(&self) -> Option<String> {
        risks(&dump().ok()?, &host_name(), &self.name())
    }

    /// Reads the definition, and fails unless it is safe.
    pub(super) fn read(&self) -> Result<Definition, String> {
        // Unlike a dump, this fails on all that would make the fence-peer handler fail.
        tool("drbdadm", &["sh-minor", &self.name()])?;
        parse(&dump()?, &host_name(), &self.name())
    }
}

fn dump() -> Result<String, String> {
    tool("drbdadm", &["dump-xml", "all"])
}

/// The latest change to DRBD's usual files.
pub(super) fn last_change() -> Option<SystemTime> {
    let included = std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten().map(|entry| entry.path());
    included
        .chain([MAIN_FILE, DIRECTORY].map(PathBuf::from))
        .filter_map(|path| path.metadata().ok()?.modified().ok())
        .max()
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn line((_, name, value): &(&str, &str, &str)) -> String {
    let quote = if value.contains(' ') { "\"" } else { "" };
    format!("{name} {quote}{value}{quote};")
}

fn children<'a, 'x>(parent: Node<'a, 'x>, tag: &'static str) -> impl Iterator<Item = Node<'a, 'x>> {
    parent.children().filter(move |node| node.has_tag_name(tag))
}

fn own_host<'a, 'x>(resource: Node<'a, 'x>, host: &str) -> Option<Node<'a, 'x>> {
    children(resource, "host")
        .find(|node| node.attribute("name").is_some_and(|names| names.split(' ').any(|name| name == host)))
}

fn volume(node: Node<'_, '_>) -> Option<Definition> {
    let [device, disk, meta] = ["device", "disk", "meta-disk"].map(|tag| children(node, tag).next());
    let slot = meta?.attribute("index").and_then(|index| index.parse().ok());
    Some(Definition {
        minor: device?.attribute("minor")?.parse().ok()?,
        disk: disk?.text()?.to_owned(),
        meta: Some(meta?.text()?)
            .filter(|text| *text != "internal")
            .map_or(Meta::Internal, |path| Meta::External(path.into(), slot)),
    })
}

/// The options of these scopes, by section and name. A later scope overrides an earlier one.
fn settings_of<'a, 'x: 'a>(scopes: impl Iterator<Item = Node<'a, 'x>>) -> BTreeMap<(&'a str, &'a str), &'a str> {
    let mut settings = BTreeMap::new();
    for section in scopes.flat_map(|scope| children(scope, "section")) {
        let setting = |option: Node<'a, 'x>| {
            Some(((section.attribute("name")?, option.attribute("name")?), option.attribute("value").unwrap_or("yes")))
        };
        settings.extend(children(section, "option").filter_map(setting));
    }
    settings
}

/// The options of a resource on a host, with those of the `common` section.
fn own_settings<'a>(
    document: &'a Document<'_>,
    host: &str,
    name: &str,
) -> Option<BTreeMap<(&'a str, &'a str), &'a str>> {
    let resource = children(document.root_element(), "resource").find(|node| node.attribute("name") == Some(name))?;
    let own = own_host(resource, host)?;
    Some(settings_of(children(document.root_element(), "common").chain([resource, own]).chain(children(own, "volume"))))
}

/// Whether the administrator has left the speed of a resynchronization to DRBD, which throttles it to 250 kB/s.
fn has_no_rates(xml: &str, host: &str, name: &str) -> bool {
    let is_rate = |(_, name): &(&str, &str)| name.starts_with("c-") || *name == "resync-rate";
    let document = Document::parse(xml);
    document.is_ok_and(|document| own_settings(&document, host, name).is_some_and(|all| !all.keys().any(is_rate)))
}

/// Gives an attached disk our rates, unless its resource has any of its own. No file is changed.
pub(super) fn set_missing_rates(name: &str, minor: u32) -> Result<(), String> {
    if !has_no_rates(&dump()?, &host_name(), name) {
        return Ok(());
    }
    let of_disk = RATES.iter().filter(|(section, ..)| *section == "disk");
    let options: Vec<String> = of_disk.map(|(_, name, value)| format!("--{name}={value}")).collect();
    super::kernel::set("disk-options", minor, &options.iter().map(String::as_str).collect::<Vec<_>>())
}

fn risks(xml: &str, host: &str, name: &str) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let settings = own_settings(&document, host, name)?;
    let is_set = |(section, name, value, _): &&(&str, &str, &str, &str)| {
        settings.get(&(*section, *name)).is_some_and(|found| value.is_empty() || found == value)
    };
    let found = RISKS
        .iter()
        .filter(is_set)
        .map(|(_, name, value, why)| format!("`{}` {why}", [*name, *value].join(" ").trim_end()));
    found.reduce(|all, next| all + "; " + &next).map(|all| format!("remove from DRBD's configuration: {all}"))
}

/// Describes another resource that has the same disk, minor or port on this host.
fn rival(xml: &str, host: &str, name: &str, (planned, port): (&Definition, u16)) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let real = |path: &str| std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
    let mut others = children(document.root_element(), "resource").filter(|node| node.attribute("name") != Some(name));
    others.find_map(|resource| {
        let other = resource.attribute("name")?;
        let own = own_host(resource, host)?;
        let has_port = children(own, "address").any(|address| address.attribute("port") == Some(&port.to_string()));
        let same_port =
            has_port.then(|| format!("port {port} belongs to the DRBD resource {other}: add port=N with a free port"));
        let same_device = children(own, "volume").filter_map(volume).find_map(|theirs| {
            if real(&theirs.disk) == real(&planned.disk) {
                return Some(format!(
                    "{} belongs to the DRBD resource {other}: write `drbd {other}` instead",
                    planned.disk
                ));
            }
            if let Some(shared) = planned.devices().find(|own| theirs.devices().any(|their| real(their) == real(own))) {
                return Some(format!("{shared} belongs to the DRBD resource {other}: use another device"));
            }
            (theirs.minor == planned.minor).then(|| {
                format!(
                    "/dev/drbd{} belongs to the DRBD resource {other}: add minor=N with a free number",
                    planned.minor
                )
            })
        });
        same_device.or(same_port)
    })
}

fn parse(xml: &str, host: &str, name: &str) -> Result<Definition, String> {
    let document =
        Document::parse(xml).map_err(|error| format!("cannot read the output of drbdadm dump-xml: {error}"))?;
    let root = document.root_element();
    let resource = children(root, "resource").find(|node| node.attribute("name") == Some(name));
    let resource = resource.ok_or_else(|| format!("DRBD has no resource {name}: see drbdadm dump"))?;
    let file = resource.attribute("conf-file-line").unwrap_or(name);
    let own = own_host(resource, host).filter(|_| children(resource, "host").count() == 2);
    let own =
        own.ok_or_else(|| format!("{file}: the resource needs exactly two `on` sections, one of them for {host}"))?;
    let [one] = children(own, "volume").collect::<Vec<_>>()[..] else {
        return Err(format!("{file}: hastmon supports one volume in each DRBD resource"));
    };
    let mut settings = BTreeMap::from([(("net", "protocol"), "C"), (("disk", "on-io-error"), "detach")]);
    settings.extend(settings_of(children(root, "common").chain([resource, own, one])));
    let missing = REQUIRED.iter().filter(|(section, name, value)| settings.get(&(*section, *name)) != Some(value));
    let extra = FORBIDDEN
        .iter()
        .filter(|(section, name, safe)| settings.get(&(*section, *name)).is_some_and(|value| value != safe));
    let changes: Vec<String> = missing
        .map(|setting| format!("set {} {{ {} }}", setting.0, line(setting)))
        .chain(extra.map(|(_, name, _)| format!("remove {name}")))
        .collect();
    if !changes.is_empty() {
        return Err(format!(
            "the DRBD resource could lose writes. In {file} or the `common` section: {}",
            changes.join(", ")
        ));
    }
    volume(one).ok_or_else(|| format!("{file}: the resource needs a device, a disk and a meta-disk on {host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUMP: &str = include_str!("recorded/dump.xml");

    #[test]
    fn definition_is_that_of_this_host() {
        let found = ["a", "b"].map(|host| parse(DUMP, host, "safe").map(|found| (found.minor, found.meta)));
        assert_eq!(found, [Ok((3, Meta::Internal)), Ok((3, Meta::External("/dev/vdc".into(), Some(2))))]);
        assert!(parse(DUMP, "c", "safe").unwrap_err().contains("one of them for c"));
        assert!(parse(DUMP, "a", "none").unwrap_err().contains("no resource none"));
    }

    #[test]
    fn resource_of_pacemaker_gets_the_list_of_changes() {
        let why = parse(DUMP, "a", "pacemaker").unwrap_err();
        for change in ["set disk { fencing resource-and-stonith; }", "suspend-io", HANDLER, "remove after-sb-0pri"] {
            assert!(why.contains(change), "{why}");
        }
        assert!(!why.contains("protocol"), "{why}");
    }

    #[test]
    fn common_section_counts_unless_the_resource_overrides_it() {
        let with = |option| DUMP.replacen("<common>", &format!("<common><section name=\"net\">{option}</section>"), 1);
        assert!(parse(&with(r#"<option name="protocol" value="A"/>"#), "a", "safe").is_ok());
        let why = parse(&with(r#"<option name="allow-two-primaries"/>"#), "a", "safe").unwrap_err();
        assert!(why.ends_with("remove allow-two-primaries"), "{why}");
    }

    #[test]
    fn handlers_and_flush_settings_are_named() {
        assert_eq!(risks(DUMP, "a", "safe"), None);
        let sections = r#"<common><section name="disk"><option name="md-flushes" value="no"/><option name="disk-flushes" value="yes"/>
            </section><section name="handlers"><option name="pri-on-incon-degr" value="reboot"/></section>"#;
        let found = risks(&DUMP.replacen("<common>", sections, 1), "a", "safe").unwrap();
        assert!(
            found.contains("`md-flushes no`")
                && found.contains("`pri-on-incon-degr`")
                && !found.contains("disk-flushes")
        );
    }

    #[test]
    fn disk_minor_or_port_of_another_resource_is_refused() {
        let rival = |minor, disk: &str| {
            rival(DUMP, "a", "hastmon0", (&Definition { minor, disk: disk.into(), meta: Meta::Internal }, 1))
        };
        assert!(rival(0, "/dev/vdb").unwrap().contains("write `drbd safe`"));
        assert!(rival(3, "/dev/none").unwrap().contains("add minor=N"));
        assert_eq!(rival(0, "/dev/none"), None);
        let planned = Definition { minor: 0, disk: "/dev/none".into(), meta: Meta::External("/dev/vdc".into(), None) };
        assert!(super::rival(DUMP, "b", "hastmon0", (&planned, 1)).unwrap().starts_with("/dev/vdc belongs to"));
        assert!(super::rival(DUMP, "a", "hastmon0", (&planned, 7788)).unwrap().starts_with("port 7788 belongs to"));
    }
}
