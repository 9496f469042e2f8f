//! Finds out whether SELinux or AppArmor confines a program on this host.

use std::fs;

const SELINUX_MODE: &str = "/sys/fs/selinux/enforce";
const APPARMOR_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";

/// A security module that enforces its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Module {
    /// Its usual policy covers all database servers.
    SeLinux,
    /// It has a profile for the program.
    AppArmor,
}

/// The module that confines a program with one of these names.
pub fn of(programs: &[&str]) -> Option<Module> {
    let [mode, profiles] = [SELINUX_MODE, APPARMOR_PROFILES].map(|path| fs::read_to_string(path).unwrap_or_default());
    find(&mode, &profiles, programs)
}

fn find(selinux_mode: &str, profiles: &str, programs: &[&str]) -> Option<Module> {
    if selinux_mode.trim() == "1" {
        return Some(Module::SeLinux);
    }
    // A profile is named after the program, or after its path.
    let mut enforced = profiles.lines().filter_map(|line| line.strip_suffix(" (enforce)")?.rsplit('/').next());
    enforced.any(|name| programs.contains(&name)).then_some(Module::AppArmor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enforced_policy_for_the_program_counts() {
        let of = |mode, profiles| find(mode, profiles, &["mariadbd"]);
        assert_eq!(of("1", ""), Some(Module::SeLinux));
        assert_eq!(of("", "man (enforce)\n/usr/sbin/mariadbd (enforce)\n"), Some(Module::AppArmor));
        assert_eq!(of("", "mariadbd (enforce)\n"), Some(Module::AppArmor));
        assert_eq!(of("0", "man (enforce)\nmariadbd (complain)\n"), None);
    }
}
