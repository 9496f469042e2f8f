//! Finds lines that would lock the operator out of a standby, or let others in. They are refused where an operator adds
//! or checks them, and never keep a resource from running.

use std::fs;
use std::path::{Path, PathBuf};

use hastmon_config::{Part, word};

use super::{exclude, volume};

/// The units that every host needs, by what it needs them for. Each name is a pattern, without the type of the unit.
const HOST_UNITS: [(&str, &str); 5] = [
    (
        "for logins",
        "ssh sshd ssh@* sshd@* openssh dropbear getty getty@* serial-getty@* console-getty sssd nslcd polkit",
    ),
    (
        "for its network",
        "network networking network-online netif routing NetworkManager* network-manager ifup@* dhcpcd wicked \
         systemd-networkd* systemd-resolved tailscaled",
    ),
    ("as its firewall", "ufw nftables iptables ip6tables netfilter-persistent firewalld pf ipfw"),
    (
        "to run",
        "dbus dbus-* systemd-journald* systemd-logind systemd-udevd* systemd-timesyncd systemd-user-sessions udev basic \
         default graphical multi-user sysinit local-fs sockets timers system -",
    ),
    ("to take part in the cluster", "hastmon hastmon-retry hastmon-witness@*"),
];
/// The homes of accounts from a directory service are found only here.
const HOMES: &str = "/home";
const KEYS: &str = ".ssh";

/// Why this line would cut a standby off, or change who may log in there.
#[must_use]
pub fn fault(part: &Part) -> Option<String> {
    match part.plain() {
        Part::Unit(name) => unit_fault(name),
        part if part.has_files() => keys_fault(part, &homes()),
        _ => None,
    }
}

/// Whether a directory is or contains a home with ssh keys.
#[must_use]
pub fn has_keys(directory: &Path) -> bool {
    homes().iter().any(|home| home.starts_with(directory) && home.join(KEYS).exists())
}

fn unit_fault(name: &str) -> Option<String> {
    let types = [".service", ".socket", ".target", ".slice", ".mount"];
    let stem = types.iter().find_map(|kind| name.strip_suffix(kind)).unwrap_or(name);
    let matches = |pattern: &str| glob::Pattern::new(pattern).is_ok_and(|pattern| pattern.matches(stem));
    let (purpose, _) = HOST_UNITS.iter().find(|(_, names)| names.split_whitespace().any(matches))?;
    Some(format!(
        "each host needs this unit {purpose}, and hastmon would keep it stopped on a standby: leave it enabled on all \
         hosts, and write `require unit {}` instead, with a `directory` line for the data that it serves",
        word(name)
    ))
}

/// A line that names a home itself asks for its keys. Those of root stay, because `setup` logs in with them.
fn keys_fault(part: &Part, homes: &[PathBuf]) -> Option<String> {
    let top = volume::resolve(part.data_location()?);
    let top = top.canonicalize().unwrap_or(top);
    let unasked = homes.iter().filter(|home| home.starts_with(&top) && (**home != top || *home == Path::new("/root")));
    let keys = unasked.map(|home| home.join(KEYS)).find(|keys| keys.exists() && exclude::copies(part, keys))?;
    Some(format!(
        "{} decides who may log in, and would replace the standby's own: add exclude={KEYS}. To replicate the keys of \
         an account, exclude its home here and give that a `directory` line",
        keys.display()
    ))
}

fn homes() -> Vec<PathBuf> {
    let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let named = accounts.lines().filter_map(|line| line.split(':').nth(5)).map(PathBuf::from);
    let others = fs::read_dir(HOMES).into_iter().flatten().flatten().map(|entry| entry.path());
    // Only the parent is resolved, because a home may be on a network file system that hangs.
    let real = |home: PathBuf| Some(home.parent()?.canonicalize().ok()?.join(home.file_name()?));
    named.chain(others).filter_map(real).collect()
}

#[cfg(test)]
mod tests {
    use hastmon_config::Program;

    use super::*;

    fn part(line: &str) -> Part {
        let Some(Program::Parts(mut parts)) = Program::from_lines(line) else { panic!("{line}") };
        parts.remove(0)
    }

    #[test]
    fn units_of_the_host_are_refused_under_each_of_their_names() {
        for name in
            ["ssh", "sshd.service", "ssh.socket", "systemd-networkd", "dbus", "ufw", "hastmon", "multi-user.target"]
        {
            assert!(fault(&part(&format!("unit {name}"))).is_some(), "{name}");
        }
        assert!(fault(&part("optional unit ssh")).unwrap().contains("`require unit ssh`"));
        for name in ["sshd-git", "nginx", "docker", "cron", "systemd-nspawn@web"] {
            assert_eq!(fault(&part(&format!("unit {name}"))), None, "{name}");
        }
    }

    #[test]
    fn keys_are_replicated_only_by_the_line_of_their_own_home() {
        let lab = tempfile::tempdir().unwrap();
        let top = lab.path().canonicalize().unwrap();
        fs::create_dir_all(top.join("git/.ssh")).unwrap();
        let homes = [top.join("ann"), top.join("git")];
        let is_refused =
            |rest: &str| keys_fault(&part(&format!("directory {}{rest}", top.display())), &homes).is_some();
        assert!(is_refused("") && is_refused(" exclude=/ann"));
        for rest in [" exclude=.ssh", " exclude=/git", "/git", "/ann"] {
            assert!(!is_refused(rest), "{rest}");
        }
    }
}
