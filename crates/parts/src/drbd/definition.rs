//! A resource in DRBD's own configuration: writes it for a backing device, reads it back, and finds unsafe settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use roxmltree::{Document, Node};

use super::addresses::Lookup;
use super::kernel::tool;
use super::notes::HANDLER;
use crate::files::{self, Replace};
use crate::replica::ReplicaSetup;

const MAIN_FILE: &str = "/etc/drbd.conf";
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
/// A resynchronization uses what the network and the disks have left, but at least 4 MB/s.
const TUNING: [(&str, &str, &str); 10] = [
    ("net", "ping-int", "1"),
    ("net", "ping-timeout", "15"),
    ("net", "connect-int", "2"),
    ("net", "timeout", "30"),
    ("net", "ko-count", "4"),
    ("net", "max-buffers", "8000"),
    ("disk", "c-plan-ahead", "10"),
    ("disk", "c-fill-target", "1M"),
    ("disk", "c-min-rate", "4M"),
    ("disk", "c-max-rate", "1G"),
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
        matches!(self, Self::Device { .. }).then(|| format!("/etc/drbd.d/{}.res", self.name()).into())
    }

    /// The definition that hastmon writes. Fails if DRBD would not read it, or has a resource that conflicts with it.
    pub(super) fn planned(&self) -> Result<Option<Definition>, String> {
        let Self::Device { disk, minor, meta, .. } = self else { return Ok(None) };
        let meta = meta.clone().map_or(Meta::Internal, |device| Meta::External(device, None));
        let planned = Definition { minor: u32::from(*minor), disk: disk.clone(), meta };
        let main = files::read_text(Path::new(MAIN_FILE))
            .map_err(|error| format!("cannot read {MAIN_FILE}: {error}: install the package drbd-utils"))?;
        if !main.lines().any(|line| line.trim_start().starts_with("include") && line.contains("drbd.d/*.res")) {
            return Err(format!("add this line to {MAIN_FILE}: include \"drbd.d/*.res\";"));
        }
        // This fails while no resource is defined. Any other cause shows when the new definition is read back.
        let all = tool("drbdadm", &["dump-xml", "all"]).unwrap_or_default();
        match rival(&all, &host_name(), &self.name(), &planned) {
            Some(why) => Err(why),
            None => Ok(Some(planned)),
        }
    }

    /// Writes the file of a backing device, unless it is up to date.
    pub(super) fn write(&self, setup: &ReplicaSetup, lookup: &mut Lookup) -> Result<(), String> {
        let (Self::Device { disk, minor, port, meta }, Some(path)) = (self, self.own_file()) else { return Ok(()) };
        let end = |ip: IpAddr| format!("{} {}", if ip.is_ipv4() { "ipv4" } else { "ipv6" }, SocketAddr::new(ip, *port));
        let [own, peer] = match lookup.ends(setup) {
            Ok(ends) => ends.map(end),
            // A failed name service must not prevent a takeover.
            Err(_) if path.exists() => return Ok(()),
            Err(why) => return Err(why),
        };
        let secret = setup.password.as_deref().and_then(|text| text.get(..SECRET_LEN)).ok_or("DRBD needs a secret")?;
        let login = [("net", "cram-hmac-alg", "sha256"), ("net", "shared-secret", secret)];
        let section = |name: &&str| {
            let own = REQUIRED.iter().chain(&TUNING).chain(&login).filter(|(section, ..)| section == name);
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
        if files::read_text(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        self.planned()?;
        files::replace_file(&path, text, Replace::DURABLE)
            .map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// Reads the definition, and fails unless it is safe.
    pub(super) fn read(&self) -> Result<Definition, String> {
        // Unlike a dump, this fails on all that would make the fence-peer handler fail.
        tool("drbdadm", &["sh-minor", &self.name()])?;
        parse(&tool("drbdadm", &["dump-xml", "all"])?, &host_name(), &self.name())
    }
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

/// Describes another resource that has the same disk or minor on this host.
fn rival(xml: &str, host: &str, name: &str, planned: &Definition) -> Option<String> {
    let document = Document::parse(xml).ok()?;
    let real = |path: &str| std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
    let mut others = children(document.root_element(), "resource").filter(|node| node.attribute("name") != Some(name));
    others.find_map(|resource| {
        let other = resource.attribute("name")?;
        children(own_host(resource, host)?, "volume").filter_map(volume).find_map(|theirs| {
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
        })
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
    for section in children(root, "common").chain([resource, own, one]).flat_map(|scope| children(scope, "section")) {
        let setting = |option: Node<'_, '_>| {
            let option = document.get_node(option.id())?;
            Some(((section.attribute("name")?, option.attribute("name")?), option.attribute("value").unwrap_or("yes")))
        };
        settings.extend(children(section, "option").filter_map(setting));
    }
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
    fn disk_or_minor_of_another_resource_is_refused() {
        let rival = |minor, disk: &str| {
            rival(DUMP, "a", "hastmon0", &Definition { minor, disk: disk.into(), meta: Meta::Internal })
        };
        assert!(rival(0, "/dev/vdb").unwrap().contains("write `drbd safe`"));
        assert!(rival(3, "/dev/none").unwrap().contains("add minor=N"));
        assert_eq!(rival(0, "/dev/none"), None);
        let planned = Definition { minor: 0, disk: "/dev/none".into(), meta: Meta::External("/dev/vdc".into(), None) };
        assert!(super::rival(DUMP, "b", "hastmon0", &planned).unwrap().starts_with("/dev/vdc belongs to"));
    }
}
