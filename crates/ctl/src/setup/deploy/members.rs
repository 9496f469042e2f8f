//! Reads and replaces the `node` and `witness` lines of a configuration, and leaves all other lines as they are.

use hastmon_core::config::{Address, Host};
use zeroize::Zeroizing;

use crate::cli::{HostSpec, SetupArgs};
use crate::setup::member_line;

/// A host of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) host: HostSpec,
    pub(super) is_witness: bool,
}

impl Member {
    fn of_line(line: &str) -> Option<Self> {
        let mut words = words(line);
        let is_witness = words.next().filter(|word| matches!(*word, "node" | "witness"))? == "witness";
        let (name, address) = (words.next()?.to_string(), words.collect::<Vec<_>>().join("+"));
        (!address.is_empty()).then_some(Self { host: HostSpec { name, address }, is_witness })
    }

    /// The first address, without its scheme and port.
    pub(super) fn default_destination(&self) -> String {
        let first = self.host.address.split('+').next().unwrap_or_default();
        first.parse().map_or_else(|_| first.to_string(), |address| host_of(&address))
    }
}

/// The host of an address, as ssh takes it.
pub(super) fn host_of(address: &Address) -> String {
    match &address.host {
        Host::Ip(ip) => ip.to_string(),
        Host::Name(name) => name.clone(),
    }
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split_whitespace().take_while(|word| !word.starts_with('#')).map(|word| word.trim_matches('"'))
}

pub(super) fn of_arguments(wanted: &SetupArgs) -> Vec<Member> {
    let member = |is_witness| move |host: &HostSpec| Member { host: host.clone(), is_witness };
    wanted.nodes.iter().map(member(false)).chain(wanted.witnesses.iter().map(member(true))).collect()
}

/// The data nodes in their order, and then the witnesses.
pub(super) fn of_text(text: &str) -> Vec<Member> {
    let mut members: Vec<Member> = text.lines().filter_map(Member::of_line).collect();
    members.sort_by_key(|member| member.is_witness);
    members
}

/// The text with these members in place of its own. A line that stays keeps its comment.
pub(super) fn replace(text: &str, members: &[Member]) -> Zeroizing<String> {
    if of_text(text) == members {
        return Zeroizing::new(text.to_string());
    }
    let line_of = |member: &Member| {
        let old = text.lines().find(|line| Member::of_line(line).as_ref() == Some(member));
        old.map_or_else(|| member_line(&member.host, member.is_witness), |line| format!("{line}\n"))
    };
    let new: String = members.iter().map(line_of).collect();
    let mut new = Some(new.as_str());
    let lines = text.split_inclusive('\n').filter_map(|line| Member::of_line(line).map_or(Some(line), |_| new.take()));
    Zeroizing::new(lines.collect::<Vec<_>>().concat())
}

/// Whether a line of the text begins with the words of `wanted`. Options may have been added since.
pub(super) fn has_line(text: &str, wanted: &str) -> bool {
    text.lines().any(|line| words(line).take(words(wanted).count()).eq(words(wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "secret \"x\"\nwitness w [2001:db8::3]:99\nnode a 192.0.2.1 # rack 1\nlease 5\n\
        node \"b\" tcp://b.example.org:9 198.51.100.2\n# node old 192.0.2.9\nresource web {\n\tunit nginx\n}";

    #[test]
    fn ssh_goes_to_the_first_address_without_its_port() {
        let found: Vec<_> = of_text(TEXT).iter().map(Member::default_destination).collect();
        assert_eq!(found, ["192.0.2.1", "b.example.org", "2001:db8::3"]);
    }

    #[test]
    fn only_the_lines_of_changed_hosts_are_replaced() {
        let mut members = of_text(TEXT);
        assert_eq!(*replace(TEXT, &members), TEXT);
        members[1].host = "c=192.0.2.4+198.51.100.4".parse().unwrap();
        assert_eq!(
            *replace(TEXT, &members),
            "secret \"x\"\nnode a 192.0.2.1 # rack 1\nnode    c 192.0.2.4 198.51.100.4\nwitness w [2001:db8::3]:99\n\
             lease 5\n# node old 192.0.2.9\nresource web {\n\tunit nginx\n}"
        );
    }

    #[test]
    fn line_is_found_by_whole_words() {
        assert!(has_line(TEXT, "unit  nginx") && has_line(TEXT, "resource web"));
        assert!(!has_line(TEXT, "unit ngin") && !has_line(TEXT, "node old") && !has_line(TEXT, "lease 5 s"));
    }
}
