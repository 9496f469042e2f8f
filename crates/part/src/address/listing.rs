//! Parses the output of FreeBSD's `ifconfig -a`.

use std::net::IpAddr;

/// An interface.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) name: String,
    flags: Vec<String>,
    /// `true` unless the status is "no carrier". Interfaces that never have a carrier print no status.
    pub(super) has_carrier: bool,
    pub(super) addresses: Vec<Inet>,
}

impl Interface {
    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|own| own == flag)
    }
}

/// An address with the words of its line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Inet {
    pub(super) ip: IpAddr,
    pub(super) prefix: u8,
    words: Vec<String>,
}

impl Inet {
    pub(super) fn has_word(&self, word: &str) -> bool {
        self.words.iter().any(|own| own == word)
    }
}

/// Parses the whole list, ignoring unrelated lines.
pub(super) fn read(text: &str) -> Vec<Interface> {
    let mut interfaces: Vec<Interface> = Vec::new();
    for line in text.lines() {
        if !line.starts_with(char::is_whitespace) {
            let Some((name, rest)) = line.split_once(": ") else { continue };
            let flags = rest.split_once('<').and_then(|(_, rest)| rest.split_once('>')).map_or("", |(flags, _)| flags);
            let flags = flags.split(',').map(str::to_owned).collect();
            interfaces.push(Interface { name: name.to_owned(), flags, has_carrier: true, addresses: Vec::new() });
            continue;
        }
        let Some(interface) = interfaces.last_mut() else { continue };
        if line.trim() == "status: no carrier" {
            interface.has_carrier = false;
        }
        interface.addresses.extend(inet(line));
    }
    interfaces
}

fn inet(line: &str) -> Option<Inet> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let after = |name: &str| words.iter().skip_while(|word| *word != name).nth(1).map(String::as_str);
    let (ip, prefix) = match words.first()?.as_str() {
        "inet" => {
            let mask = u32::from_str_radix(after("netmask")?.strip_prefix("0x")?, 16).ok()?;
            (after("inet")?, u8::try_from(mask.leading_ones()).ok()?)
        }
        "inet6" => (after("inet6")?, after("prefixlen")?.parse().ok()?),
        _ => return None,
    };
    let ip = ip.split('%').next()?.parse().ok()?;
    Some(Inet { ip, prefix, words })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "\
em0: flags=8843<UP,BROADCAST,RUNNING,SIMPLEX,MULTICAST> metric 0 mtu 1500
\toptions=481009b<RXCSUM,TXCSUM,VLAN_MTU>
\tether 08:00:27:aa:bb:cc
\tinet 192.0.2.1 netmask 0xffffff00 broadcast 192.0.2.255
\tinet 192.0.2.10 netmask 0xffffffff broadcast 192.0.2.10
\tinet6 fe80::a00:27ff:feaa:bbcc%em0 prefixlen 64 scopeid 0x1
\tinet6 2001:db8::10 prefixlen 128 duplicated
\tmedia: Ethernet autoselect (1000baseT <full-duplex>)
\tstatus: active
\tnd6 options=23<PERFORMNUD,ACCEPT_RTADV,AUTO_LINKLOCAL>
em1: flags=8802<BROADCAST,SIMPLEX,MULTICAST> metric 0 mtu 1500
\tstatus: no carrier
lo0: flags=8049<UP,LOOPBACK,RUNNING,MULTICAST> metric 0 mtu 16384
\tinet 127.0.0.1 netmask 0xff000000
";

    #[test]
    fn interfaces_are_parsed_with_flags_and_addresses() {
        let list = read(LIST);
        let summary = |interface: &Interface| (interface.name.clone(), interface.has_flag("UP"), interface.has_carrier);
        let names = [("em0", true, true), ("em1", false, false), ("lo0", true, true)];
        assert_eq!(
            list.iter().map(summary).collect::<Vec<_>>(),
            names.map(|(name, up, link)| (name.to_owned(), up, link))
        );
        let addresses: Vec<String> =
            list[0].addresses.iter().map(|inet| format!("{}/{}", inet.ip, inet.prefix)).collect();
        assert_eq!(addresses, ["192.0.2.1/24", "192.0.2.10/32", "fe80::a00:27ff:feaa:bbcc/64", "2001:db8::10/128"]);
        assert!(list[0].addresses[3].has_word("duplicated") && !list[0].addresses[2].has_word("duplicated"));
        assert!(list[2].has_flag("LOOPBACK") && list[2].addresses[0].prefix == 8);
    }
}
