//! The usual places for the data and the configuration of services, and the files that describe a host instead.

use std::path::{Path, PathBuf};

/// Services keep their files in entries of these directories. Each entry is one place, which is compared and reported
/// as a whole.
const PARENTS: [&str; 12] = [
    "/etc",
    "/var/spool",
    "/var/lib",
    "/var/lib/private",
    "/var/www",
    "/srv",
    "/opt",
    "/usr/local",
    "/var/opt",
    "/mnt",
    "/var",
    "/",
];

/// These parents hold only the data of services, so that one `directory` line can take them as a whole.
pub(super) const SITES: [&str; 2] = ["/srv", "/var/www"];

/// The entries of the [`PARENTS`] that each host has for itself: its identity, hardware, network, logins, packages and
/// agents. Each name is a pattern.
const OF_THE_HOST: [(&str, &str); 7] = [
    (
        "/",
        ".* bin boot cdrom dev initrd.img* lib lib32 lib64 libexec libx32 lost+found media proc root run sbin snap swap* sys tmp usr vmlinuz*",
    ),
    ("/var", ".* adm agentx backups cache crash db empty lock log run snap tmp"),
    ("/var/spool", "abrt* anacron lpd plymouth rsyslog pgbackrest"),
    ("/usr/local", "games include lib* man share src"),
    ("/opt", "cni containerd"),
    (
        "/var/lib",
        "AccountsService NetworkManager PackageKit alsa amazon apache2 app-info apport apt* aspell boltd ca-certificates* \
         chrony cloud cni command-not-found containerd containers dbus dhcp* dictionaries-common dkms dnf docker dpkg drbd \
         emacsen-common fail2ban fwupd ghostscript grub hastmon* initramfs-tools ispell landscape letsencrypt logrotate* \
         machines man-db misc mlocate nginx ntp* os-prober pam pgbackrest plocate plymouth polkit-1 portables python rpm* \
         rsyslog selinux sgml-base shells.state shim-signed smartmontools snapd sss sudo swcatalog systemd tailscale tpm* \
         ubuntu-* ucf udisks2 unattended-upgrades update-* upower usb* vim vmware waagent wtmpdb xml-core yum",
    ),
    (
        "/etc",
        ".* *- *.bak *.cache *.dpkg-* *.old *.ucf-* *~ NetworkManager adjtime aliases.db alternatives apparmor* apt blkid* \
         ca-certificates* chrony* cloud cni console-setup containerd containers credstore.encrypted crypttab debian_version dhcp* dnf docker dpkg \
         drbd* firewalld fstab group grub* gshadow hastmon hostid hostname hosts initramfs-tools iptables iscsi issue* kernel \
         locale* localtime lvm machine-* mdadm modprobe.d modules* motd mtab multipath* needrestart netplan network* \
         nftables* nvme os-release passwd pki popularity-contest.conf rc?.d resolv* selinux shadow ssh ssl subgid subuid \
         sudoers* sysconfig systemd timezone udev ufw vconsole.conf wireguard yum* zfs",
    ),
];
/// Patterns for the files that shells, editors, Python and hastmon write on each host, in any directory. They are not compared.
const TRACES: &str = ".*_history .*hst .*-hsts .Xauthority .ansible .cache .selected_editor .sudo_as_admin_successful \
                      .viminfo lost+found *.hastmon* *.unused* zz-hastmon* *.dpkg-* *.ucf-* *.pyc";
/// The settings in /etc/default that describe the hardware or the network.
const DEFAULTS: (&str, &str) = ("/etc/default", "console-setup grub* keyboard locale networking ufw");

/// The beginnings of the directories in which many packages keep files, besides those that end with `.d`.
const SHARED: [&str; 9] = [
    "/etc/credstore",
    "/etc/cron.",
    "/etc/default",
    "/etc/security",
    "/etc/systemd/",
    "/usr/local/bin",
    "/usr/local/sbin",
    "/var/cron",
    "/var/spool/cron",
];

/// Recognizes the files that are never compared.
pub(super) struct HostFiles {
    within: Vec<(&'static Path, Vec<glob::Pattern>)>,
    traces: Vec<glob::Pattern>,
}

fn patterns(list: &str) -> Vec<glob::Pattern> {
    list.split_whitespace().filter_map(|text| glob::Pattern::new(text).ok()).collect()
}

impl HostFiles {
    pub(super) fn new() -> Self {
        let lists = OF_THE_HOST.into_iter().chain([DEFAULTS]);
        Self { within: lists.map(|(top, list)| (Path::new(top), patterns(list))).collect(), traces: patterns(TRACES) }
    }

    /// Whether the last component of this path names a file that is never compared.
    pub(super) fn has(&self, path: &Path) -> bool {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return false };
        let name = name.to_string_lossy();
        let own = self.within.iter().filter(|(top, _)| top.as_os_str() == parent.as_os_str());
        // Every pattern for traces has one of these characters, and matching takes most of the time of a search.
        let traces = self.traces.iter().filter(|_| name.contains(['.', '-', '+']));
        own.flat_map(|(_, list)| list).chain(traces).any(|pattern| pattern.matches(&name))
    }

    /// Whether this path, or a directory above it, is never compared.
    pub(super) fn covers(&self, path: &Path) -> bool {
        path.ancestors().take_while(|path| !is_parent(path)).any(|path| self.has(path))
    }
}

pub(super) fn is_parent(path: &Path) -> bool {
    PARENTS.iter().any(|parent| path == Path::new(parent))
}

/// The usual place that contains this path.
pub(super) fn place_of(path: &Path) -> Option<&Path> {
    path.ancestors().find(|path| !is_parent(path) && path.parent().is_some_and(is_parent))
}

/// The usual places on this host.
pub(super) fn places(may_read: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for parent in PARENTS.map(Path::new).into_iter().filter(|parent| may_read(parent)) {
        let mut entries: Vec<PathBuf> = parent.read_dir().into_iter().flatten().flatten().map(|it| it.path()).collect();
        entries.sort_unstable();
        all.extend(entries.into_iter().filter(|path| !is_parent(path)));
    }
    all
}

/// Whether this place is a spool directory, which holds data only now and then, and so counts even while it is empty.
/// `cron` and `mail` hold lasting files, and are compared as usual.
pub(super) fn is_queue(place: &Path) -> bool {
    place.parent() == Some(Path::new("/var/spool")) && !place.ends_with("cron") && !place.ends_with("mail")
}

pub(super) fn is_configuration(path: &Path) -> bool {
    path.starts_with("/etc") || path.starts_with("/usr/local/etc")
}

/// Whether many packages keep files in this directory, so that it must not be replicated as a whole.
pub(super) fn is_shared(name: &str) -> bool {
    name.ends_with(".d") || SHARED.iter().any(|top| name.starts_with(top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_host_are_told_from_those_of_a_service() {
        let own = HostFiles::new();
        for path in
            ["/etc/shadow-", "/etc/ssh/x", "/var/lib/dpkg/x", "/var/log/x", "/usr/bin/x", "/home/a/.bash_history"]
        {
            assert!(own.covers(Path::new(path)), "{path}");
        }
        for path in
            ["/etc/samba/smb.conf", "/var/lib/samba", "/srv/logs", "/usr/local/bin/x", "/var/vmail", "/git/x.db"]
        {
            assert!(!own.covers(Path::new(path)), "{path}");
        }
        for (path, place) in [("/var/lib/a/b", "/var/lib/a"), ("/home/a/b", "/home"), ("/var/mail", "/var/mail")] {
            assert_eq!(place_of(Path::new(path)), Some(Path::new(place)));
        }
    }
}
