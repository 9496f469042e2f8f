//! Lists the local accounts of a host, and compares those of two hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::digest::digest;
use super::entry::{Entry, Rank, listed};

/// The user IDs that `useradd` gives to people. Accounts that packages create have lower ones.
const REGULAR: Range<u32> = 1000..60_000;
/// The field of /etc/shadow with the day on which an account closes.
const EXPIRY_FIELD: usize = 7;
pub(super) const GUIDE: &str = "see \"Accounts and ssh keys\" in /usr/share/doc/hastmon/docs/application.md";

pub(super) type Accounts = BTreeMap<String, Account>;

/// One line of /etc/passwd, with its groups and its password.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) number: u32,
    pub(super) home: String,
    pub(super) shell: String,
    groups: BTreeSet<String>,
    /// A keyed digest of the password's hash and the account's expiry. The hash's salt is not sent, so the digest does
    /// not help to guess the password.
    password: Option<u64>,
    /// The account is compared, because it belongs to a person, has a shell or a password, or runs the service. Other
    /// accounts are created by their packages.
    pub(super) matters: bool,
    /// The account runs the service, or its home moves with the service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_used: bool,
}

/// Reads the accounts from passwd, group and shadow in `etc`. Without a `key`, passwords are left out. root is always
/// left out, because each host has its own.
///
/// A file that `local_paths` names is not read, and an account whose home it names is not compared.
pub(super) fn read(etc: &Path, key: &str, users: &BTreeSet<String>, local_paths: &[PathBuf]) -> Accounts {
    let is_local = |path: &Path| local_paths.iter().any(|local| local == path);
    let text = |name: &str| {
        let path = etc.join(name);
        let bytes = if is_local(&path) { Vec::new() } else { std::fs::read(path).unwrap_or_default() };
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let (mut accounts, mut members) = (Accounts::new(), BTreeMap::<&str, Vec<&str>>::new());
    let (passwd, group, shadow) = (text("passwd"), text("group"), text("shadow"));
    for line in passwd.lines() {
        if let [name, _, number, group, _, home, shell] = line.split(':').collect::<Vec<_>>()[..]
            && let Ok(number @ 1..) = number.parse()
        {
            let has_shell = shell.ends_with("sh") || shell.ends_with("-shell");
            let is_used = users.contains(name);
            let matters = (REGULAR.contains(&number) || has_shell || is_used) && !is_local(home.as_ref());
            let (home, shell) = (home.into(), shell.into());
            let account = Account { number, home, shell, matters, is_used, ..Account::default() };
            accounts.insert(name.into(), account);
            members.entry(group).or_default().push(name);
        }
    }
    for line in group.lines() {
        let [group, _, number, others] = line.split(':').collect::<Vec<_>>()[..] else { continue };
        for name in others.split(',').chain(members.get(number).into_iter().flatten().copied()) {
            accounts.entry(name.into()).and_modify(|account| _ = account.groups.insert(group.into()));
        }
    }
    for line in shadow.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        if let [name, hash, ..] = fields[..]
            && let Some(account) = accounts.get_mut(name)
        {
            let is_locked = hash.starts_with(['!', '*']);
            account.matters |= !is_locked && !is_local(account.home.as_ref());
            let secret = if is_locked { "!" } else { hash };
            let expiry = fields.get(EXPIRY_FIELD).copied().unwrap_or_default();
            account.password = (!key.is_empty()).then(|| digest(key, &[secret.as_bytes(), expiry.as_bytes()]));
        }
    }
    accounts
}

/// Whether this directory is the home of a package's account. Its ssh keys then belong to the service, and should move
/// with it.
pub(super) fn is_home_of_service(path: &str) -> bool {
    let accounts = read(Path::new("/etc"), "", &BTreeSet::new(), &[]);
    accounts.values().any(|account| account.home == path && account.number < REGULAR.start)
}

/// Returns one entry for each kind of difference between the primary's accounts and a standby's. With `needs_numbers`,
/// user IDs must be equal too, because the hosts mount one disk, which stores owners as numbers.
pub(super) fn compare(own: &Accounts, theirs: (&str, &Accounts), needs_numbers: bool) -> Vec<Entry> {
    [true, false].into_iter().flat_map(|is_used| compare_some(own, theirs, needs_numbers, is_used)).collect()
}

/// Compares either the accounts that the service uses, or the others.
fn compare_some(
    own: &Accounts,
    (standby, theirs): (&str, &Accounts),
    needs_numbers: bool,
    is_used: bool,
) -> Vec<Entry> {
    let is_compared = |account: &Account| account.matters && account.is_used == is_used;
    let [mut missing, mut groups, mut passwords, mut others, mut surplus] = [const { Vec::new() }; 5];
    // An account that was deleted on the primary could log in again after a move.
    for (name, account) in theirs {
        if is_compared(account) && REGULAR.contains(&account.number) && !own.contains_key(name) {
            surplus.push(name.clone());
        }
    }
    for (name, account) in own.iter().filter(|(_, account)| is_compared(account)) {
        let Some(other) = theirs.get(name) else {
            missing.push(name.clone());
            continue;
        };
        groups.extend(account.groups.difference(&other.groups).map(|group| format!("{name} in {group}")));
        surplus.extend(other.groups.difference(&account.groups).map(|group| format!("{name} in {group}")));
        if account.password.is_some() && account.password != other.password {
            passwords.push(name.clone());
        }
        if (&account.home, &account.shell) != (&other.home, &other.shell)
            || needs_numbers && account.number != other.number
        {
            others.push(name.clone());
        }
    }
    let kinds = [
        ("accounts are missing", missing, "create them there with the same home and shell", "passwd"),
        ("memberships of groups are missing", groups, "add them there", "group"),
        ("accounts have another password", passwords, "copy the passwords and dates of expiry", "shadow"),
        ("accounts or memberships exist only", surplus, "remove them there", "passwd"),
        ("accounts have another home, shell or number", others, "change them there", "passwd"),
    ];
    let entry = |(what, names, remedy, file): (&str, Vec<String>, &str, &str)| Entry {
        rank: Rank::ACCOUNTS,
        subject: format!("{}{what} on {standby}", if is_used { "" } else { "other " }),
        is_used,
        is_unrelated: !is_used,
        text: format!(
            "{what} on {standby} ({}): {remedy} ({GUIDE}), or add `local_path /etc/{file}` if each host has its own",
            listed(&names)
        ),
    };
    kinds.into_iter().filter(|(_, names, ..)| !names.is_empty()).map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(passwd: &str, group: &str, shadow: &str, local: &[&str]) -> Accounts {
        let etc = tempfile::tempdir().unwrap();
        for (name, text) in [("passwd", passwd), ("group", group), ("shadow", shadow)] {
            std::fs::write(etc.path().join(name), text).unwrap();
        }
        let local: Vec<PathBuf> = local.iter().map(|name| etc.path().join(name)).collect();
        read(etc.path(), "key", &BTreeSet::new(), &local)
    }

    #[test]
    fn missing_accounts_and_groups_and_changed_passwords_are_named_without_their_hashes() {
        let both = "root:x:0:0::/root:/bin/sh\nann:x:1000:100::/home/ann:/bin/sh\n";
        let more = format!(
            "{both}bob:x:1001:100::/home/bob:/bin/sh\nntp:x:102:102::/:/bin/false\ngit:x:103:100::/srv:/bin/git-shell"
        );
        let primary = |local| host(&more, "users:x:100:\nsales:x:900:ann", "root:$y$r1:\nann:$y$new:\nntp:!:", local);
        let standby = |local| host(&both.replace("1000", "1005"), "users:x:100:", "root:$y$r2:\nann:$y$old:", local);
        let found = |local, needs_numbers| {
            let entries = compare(&primary(local), ("b", &standby(local)), needs_numbers);
            entries.iter().map(|entry| entry.text.split(':').next().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let expected = [
            "accounts are missing on b (bob, git)",
            "memberships of groups are missing on b (ann in sales)",
            "accounts have another password on b (ann)",
        ];
        assert_eq!(found(&[], false), expected);
        assert_eq!(
            found(&["shadow", "group", "/home/bob", "/srv"], true),
            ["accounts have another home, shell or number on b (ann)"]
        );
        assert!(found(&["passwd"], true).is_empty() && compare(&standby(&[]), ("b", &standby(&[])), true).is_empty());
        assert!(!serde_json::to_string(&primary(&[])).unwrap().contains("$y$"));
    }

    #[test]
    fn accounts_that_were_closed_only_on_the_primary_are_named() {
        let ann = "ann:x:1000:100::/home/ann:/bin/sh\n";
        let primary = host(ann, "sales:x:900:", "ann:$y$h:1:0:9:7::1:", &[]);
        let passwd = format!("{ann}carl:x:1001:100::/home/carl:/bin/sh");
        let standby = host(&passwd, "sales:x:900:ann", "ann:$y$h:1:0:9:7:::", &[]);
        let texts: Vec<String> = compare(&primary, ("b", &standby), false).into_iter().map(|it| it.text).collect();
        assert!(texts[0].starts_with("accounts have another password on b (ann)"), "{texts:?}");
        assert!(texts[1].starts_with("accounts or memberships exist only on b (carl, ann in sales)"), "{texts:?}");
    }
}
