//! Finds passwords in short options, such as `mysql -pSECRET`. The meaning of a letter depends on the program.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::MASK;

/// The beginnings of program names, and the letters of their options that take a password.
const PROGRAMS: [(&str, &str); 8] = [
    ("mysql mariadb mongo sshpass cqlsh rabbitmqadmin check_mysql check_pgsql", "p"),
    ("redis- valkey- keydb- check_http check_curl", "a"),
    ("curl", "uU"),
    ("ldap", "w"),
    ("ipmitool mosquitto_ sqlcmd check_ldap", "P"),
    ("smbclient rpcclient", "U"),
    ("snmpget snmpwalk", "cAX"),
    ("systemctl systemd-run mkdir iptables ip6tables docker podman logger", ""),
];
/// The options without a value that often precede another letter, as in `curl -fsu`.
const CURL_FLAGS: [char; 7] = ['f', 's', 'S', 'k', 'L', 'I', 'v'];

/// Reads the words of a command in order. The program may follow a wrapper such as `timeout`.
#[derive(Default)]
pub(crate) struct Scanner {
    /// The password options of the known programs so far.
    letters: Option<String>,
    is_value_next: bool,
}

impl Scanner {
    /// The offset at which a password begins in the next word.
    pub(crate) fn secret_start(&mut self, word: &str) -> Option<usize> {
        // The word may be a whole command for a shell.
        let (mut offset, mut first) = (0, None);
        for piece in word.split(' ') {
            let bare = piece.trim_start_matches(['"', '\'']);
            if !bare.is_empty() {
                first = first.or(self.in_piece(bare).map(|start| offset + piece.len() - bare.len() + start));
            }
            offset += piece.len() + 1;
        }
        first
    }

    fn in_piece(&mut self, piece: &str) -> Option<usize> {
        if core::mem::take(&mut self.is_value_next) && !piece.starts_with('-') {
            // For an unknown program, `-p` may also name a port or a pidfile.
            let is_port = piece.rsplit(':').next().is_some_and(|port| port.parse::<u16>().is_ok());
            return (self.letters.is_some() || !(is_port || piece.starts_with(['/', '.']))).then_some(0);
        }
        let Some(option) = piece.strip_prefix('-') else {
            let name = piece.rsplit('/').next()?;
            let (_, letters) = PROGRAMS.iter().find(|(all, _)| all.split(' ').any(|start| name.starts_with(start)))?;
            self.letters.get_or_insert_default().push_str(letters);
            return None;
        };
        let letters = self.letters.as_deref().unwrap_or("pP");
        let option = match option {
            _ if !letters.contains('u') => option,
            "-user" => "u",
            _ => option.trim_start_matches(CURL_FLAGS),
        };
        let value = option.strip_prefix(|letter| letters.contains(letter))?;
        self.is_value_next = value.is_empty();
        // For an unknown program, this may be an option such as `-port`.
        (self.letters.is_some() && !value.is_empty()).then(|| piece.len() - value.len())
    }
}

/// The words, each masked from its password on.
pub(crate) fn masked(words: &[String]) -> Vec<String> {
    let mut scanner = Scanner::default();
    let shown = |word: &String| match scanner.secret_start(word).and_then(|start| word.get(..start)) {
        Some(before) => format!("{before}{MASK}"),
        None => word.clone(),
    };
    words.iter().map(shown).collect()
}

/// The passwords in a line of output that are written together with their option. In prose, the word after an option
/// need not be its value.
pub(super) fn attached(line: &str) -> Vec<Range<usize>> {
    let (mut scanner, mut offset, mut found) = (Scanner::default(), 0, Vec::new());
    for word in line.split(' ') {
        if let Some(start) = scanner.secret_start(word).filter(|_| word.starts_with('-')) {
            found.push(offset + start..offset + word.len());
        }
        offset += word.len() + 1;
    }
    found
}

/// The passwords, in the forms in which a program's message may repeat them.
pub(crate) fn values(words: &[String]) -> impl Iterator<Item = &str> {
    let mut scanner = Scanner::default();
    words.iter().filter_map(move |word| word.get(scanner.secret_start(word)?..)).flat_map(|rest| {
        let first = rest.split([' ', '"', '\'']).find(|piece| !piece.is_empty()).unwrap_or(rest);
        [rest, first, first.split_once([':', '%']).map_or(first, |(_, password)| password)]
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeName, load, masked_text};

    #[test]
    fn passwords_stay_out_of_dumps_diffs_errors_and_compared_settings() {
        for command in [
            "/bin/mysqladmin -uroot -phunter2 ping",
            "/bin/timeout 1 redis-cli -p 6379 -a hunter2 ping",
            "/bin/curl -fsu me:hunter2",
            "/bin/sh -c \"ldapwhoami -w 'hunter2' -x\"",
            "/opt/check -p hunter2",
        ] {
            let text =
                format!("node a 10.0.0.1\nresource r {{\nprocess {command}\ncheck command {command}\n# {command}\n}}");
            let config = load(&text, &NodeName::new("a").unwrap()).config.unwrap();
            let resource = &config.resources[0];
            let error = resource.checks[0].without_secrets("wrong: hunter2".into());
            let shown = format!("{}{}{error}{:?}", config.dump(), masked_text(&text), resource.shared);
            assert!(!shown.contains("hunter2"), "{shown}");
        }
    }

    #[test]
    fn ports_paths_and_other_options_stay() {
        for command in ["x -p 80 -P /run/x -port y", "mysql -P 3306 -p -h db", "systemctl show -p Id", "ls -a b"] {
            let words: Vec<String> = command.split(' ').map(String::from).collect();
            assert_eq!(masked(&words), words);
        }
    }
}
