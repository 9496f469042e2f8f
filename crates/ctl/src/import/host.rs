//! Converts the file of one host. Each sync group, and each instance outside of one, becomes a service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hastmon_core::config::word;
use hastmon_host::config_file::shell_quote;

use super::remarks::Remarks;
use super::syntax::Statement;
use super::{advice, commands, tracking};

/// keepalived's priority for an instance without one.
pub(super) const DEFAULT_PRIORITY: u8 = 100;

/// The content of one host's file.
#[derive(Debug, Default)]
pub(super) struct Host {
    /// The host's own address, if the file names it.
    pub(super) source: Option<IpAddr>,
    pub(super) peers: BTreeSet<IpAddr>,
    pub(super) services: Vec<Service>,
}

/// Addresses that move together, as one host defines them.
#[derive(Debug, Default)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) location: String,
    /// Each address with its line.
    pub(super) addresses: Vec<(IpAddr, String)>,
    pub(super) requirements: Vec<String>,
    /// The shell commands for becoming master.
    pub(super) on_master: Vec<String>,
    /// The shell commands for ceasing to be master.
    pub(super) on_backup: Vec<String>,
    pub(super) priority: u8,
    pub(super) starts_as_master: bool,
    pub(super) preempts: bool,
    pub(super) heartbeat: Option<String>,
    pub(super) remarks: Remarks,
}

impl Host {
    pub(super) fn of(file: &Statement, remarks: &mut Remarks) -> Self {
        let all = |keyword: &'static str| file.block.iter().filter(move |statement| statement.keyword() == keyword);
        let grouped: BTreeSet<&str> = all("vrrp_sync_group").flat_map(members).map(String::as_str).collect();
        let mut host = Self::default();
        for statement in &file.block {
            let name = statement.word(1);
            match statement.keyword() {
                "vrrp_instance" if grouped.contains(name) => {}
                "vrrp_instance" => host.add_service(statement, &[statement], file),
                "vrrp_sync_group" => {
                    let names: BTreeSet<&str> = members(statement).map(String::as_str).collect();
                    let is_member = |instance: &&Statement| names.contains(instance.word(1));
                    let blocks: Vec<_> = all("vrrp_instance").filter(is_member).chain([statement]).collect();
                    if blocks.len() <= members(statement).count() {
                        statement.not_converted("one of its instances is not defined", remarks);
                    }
                    host.add_service(statement, &blocks, file);
                }
                "global_defs" => statement
                    .block
                    .iter()
                    .filter(|inner| inner.keyword() != "script_user")
                    .for_each(|inner| advice::leave_out(inner, remarks)),
                keyword if tracking::DEFINITIONS.iter().any(|(_, known)| *known == keyword) => {
                    let lists = file
                        .block
                        .iter()
                        .flat_map(|any| &any.block)
                        .filter(|list| tracking::DEFINITIONS.contains(&(list.keyword(), keyword)));
                    if !lists.flat_map(|list| &list.block).any(|entry| entry.keyword() == name) {
                        remarks.note(&format!("{keyword} {name} is left out, because no instance tracks it."));
                    }
                }
                _ => advice::leave_out(statement, remarks),
            }
        }
        host
    }

    fn add_service(&mut self, head: &Statement, blocks: &[&Statement], file: &Statement) {
        let mut service = Service {
            name: head.word(1).to_owned(),
            location: head.location.clone(),
            priority: DEFAULT_PRIORITY,
            preempts: true,
            ..Service::default()
        };
        for block in blocks {
            for statement in &block.block {
                match statement.keyword() {
                    "unicast_src_ip" | "mcast_src_ip" => {
                        self.source = self.source.or(service.ip(statement, statement.word(1)))
                    }
                    // The other instances may name the same hosts in other networks.
                    "unicast_peer" if !self.peers.is_empty() => {
                        if statement
                            .block
                            .iter()
                            .any(|peer| !peer.keyword().parse().is_ok_and(|ip| self.peers.contains(&ip)))
                        {
                            statement.not_converted(
                                "only the first list is used; add these addresses to the `node` lines",
                                &mut service.remarks,
                            );
                        }
                    }
                    "unicast_peer" => {
                        self.peers.extend(statement.block.iter().filter_map(|peer| service.ip(peer, peer.keyword())))
                    }
                    _ => service.add(statement, block, file),
                }
            }
        }
        service.add_implied(blocks);
        self.services.push(service);
    }
}

/// The instances of a sync group. Old files list them without `group`.
fn members(group: &Statement) -> impl Iterator<Item = &String> {
    group.find("group").unwrap_or(group).block.iter().flat_map(|line| &line.words)
}

impl Service {
    fn ip(&mut self, statement: &Statement, text: &str) -> Option<IpAddr> {
        text.parse()
            .inspect_err(|_| {
                statement.not_converted("an IP address is expected; fill it in and import again", &mut self.remarks)
            })
            .ok()
    }

    /// Applies the rules of keepalived that no single statement shows.
    fn add_implied(&mut self, blocks: &[&Statement]) {
        if self.starts_as_master && blocks.iter().all(|block| block.value("priority").is_none()) {
            self.priority = u8::MAX;
        }
        if !self.preempts && (self.starts_as_master || self.priority == u8::MAX) {
            self.preempts = true;
            self.remarks.note("nopreempt is left out: keepalived ignores it with `state MASTER` or priority 255.");
        }
        for keyword in ["priority", "advert_int"] {
            if blocks.iter().filter_map(|block| block.value(keyword)).collect::<BTreeSet<_>>().len() > 1 {
                self.remarks.loss(&self.location, &format!("{keyword} differs within the group; the last one is used"));
            }
        }
        // An instance tracks its interface even if its addresses are on others.
        let tracking = blocks.iter().filter(|block| block.find("dont_track_primary").is_none());
        for interface in tracking.filter_map(|block| block.value("interface")).map(word) {
            let line = format!("require link {interface}");
            let is_used = self.addresses.iter().any(|(_, line)| line.split(' ').nth(2) == Some(&interface));
            if !is_used && !self.addresses.is_empty() && !self.requirements.contains(&line) {
                self.requirements.push(line);
            }
        }
    }

    /// Converts one statement of an instance or a group.
    fn add(&mut self, statement: &Statement, block: &Statement, file: &Statement) {
        let value = statement.word(1);
        match statement.keyword() {
            "interface" | "group" => {}
            "preempt" => self.preempts = true,
            "state" => self.starts_as_master = value == "MASTER",
            "nopreempt" => self.preempts = false,
            "priority" => match value.parse() {
                Ok(priority @ 1..) => self.priority = priority,
                _ => statement
                    .not_converted("not a number from 1 to 255; check the order of the nodes", &mut self.remarks),
            },
            "advert_int" => self.heartbeat = (value != "1").then(|| word(value).into_owned()),
            "virtual_ipaddress" | "virtual_ipaddress_excluded" if statement.values().is_empty() => {
                statement.block.iter().for_each(|line| self.add_address(line, block.value("interface")))
            }
            kind @ ("track_script" | "track_process" | "track_interface" | "track_file")
                if statement.values().is_empty() =>
            {
                for entry in &statement.block {
                    let line = tracking::requirement(kind, entry, file, &mut self.remarks)
                        .filter(|line| !self.requirements.contains(line));
                    self.requirements.extend(line);
                }
            }
            "notify" | "notify_master" | "notify_backup" | "notify_fault" | "notify_stop" => {
                self.add_script(statement, block, file)
            }
            _ => advice::leave_out(statement, &mut self.remarks),
        }
    }

    fn add_address<'a>(&mut self, line: &'a Statement, mut interface: Option<&'a str>) {
        let (ip, prefix) = line.keyword().split_once('/').unwrap_or((line.keyword(), ""));
        let Some(ip) = self.ip(line, ip) else {
            // The result must not be valid without the address.
            return self.addresses.push((IpAddr::from([0_u8; 4]), "address FILL-IN".to_owned()));
        };
        let prefix = match prefix {
            "" if ip.is_ipv4() => "32",
            "" => "128",
            written => written,
        };
        let (mut label, mut others) = (None, Vec::new());
        let mut options = line.values().iter().map(String::as_str).peekable();
        while let Some(option) = options.next() {
            match option {
                "dev" => interface = options.next(),
                "label" if ip.is_ipv4() => label = options.next(),
                "scope" if options.next_if_eq(&"global").is_some() => {}
                _ => others.push(option),
            }
        }
        if !others.is_empty() {
            self.remarks.loss(
                &line.location,
                &format!("`{}` of {ip}: if you need it, use `ocf heartbeat:IPaddr2`", others.join(" ")),
            );
        }
        let mut text = format!("address {}", word(&format!("{ip}/{prefix}")));
        text.extend(interface.map(|name| format!(" {}", word(name))));
        text.extend(label.map(|label| format!(" label={}", word(label))));
        self.addresses.push((ip, text));
    }

    fn add_script(&mut self, script: &Statement, block: &Statement, file: &Statement) {
        let first = block.block.iter().find(|other| other.keyword() == script.keyword());
        if first.is_some_and(|first| !std::ptr::eq(first, script)) {
            return script.not_converted("it is given twice, and only the first is used", &mut self.remarks);
        }
        let user = tracking::user(script.words.get(2..).unwrap_or_default(), file);
        let words: Vec<_> = commands::arguments(script.word(1), user).iter().map(|word| shell_quote(word)).collect();
        let command = words.join(" ");
        commands::note_differences(script.word(1), user, &mut self.remarks);
        if script.words.len() > 2 && !script.word(1).contains(' ') {
            self.remarks.note("As in keepalived, a word after a notify script is its user. Arguments need quotes.");
        }
        // hastmon has one `stop` for all three ways to cease being master.
        let stop = ["notify_backup", "notify_fault", "notify_stop"].into_iter().find_map(|keyword| block.find(keyword));
        match (script.keyword(), stop) {
            ("notify", _) => {
                let kind = if block.keyword() == "vrrp_instance" { "INSTANCE" } else { "GROUP" };
                let call =
                    |state| format!("{command} {kind} {} {state} {DEFAULT_PRIORITY}", shell_quote(block.word(1)));
                self.remarks
                    .note("The notify script gets BACKUP in place of FAULT and STOP, and always the priority 100.");
                self.on_master.push(call("MASTER"));
                self.on_backup.push(call("BACKUP"));
            }
            ("notify_master", _) => self.on_master.push(command),
            ("notify_backup", _) => self.on_backup.push(command),
            (keyword, Some(stop)) if stop.keyword() == keyword => {
                script.not_converted(
                    "it is the `backup` command below, so a planned move runs it too",
                    &mut self.remarks,
                );
                self.on_backup.push(command);
            }
            (_, Some(stop)) if stop.values() == script.values() => {}
            _ => script.not_converted(
                "the `backup` command below runs at every stop; add this one to it if needed",
                &mut self.remarks,
            ),
        }
    }
}
