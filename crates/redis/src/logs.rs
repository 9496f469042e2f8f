//! Reads the format of append-only files and of the manifest that lists them, to find out what a repair would cost.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read as _, Seek, SeekFrom};

use super::settings::{quote, split};

/// The longest line between the arguments of commands. It holds a count, a length or a time stamp.
const MAX_LINE: u64 = 128;
/// The beginning of a snapshot, with which the single append-only file of Redis 6 may begin.
const SNAPSHOT: &[u8] = b"REDIS";
/// The last byte of a snapshot before its checksum.
const SNAPSHOT_END: u8 = 0xff;
const CHECKSUM_BYTES: usize = 8;
/// The beginning of the first command after a snapshot.
const FIRST_COMMAND: &[u8] = b"*2\r\n$6\r\nSELECT\r\n";

/// The part of a log that the server can load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Intact {
    /// The length of the whole commands and transactions before the first damage.
    pub(super) bytes: u64,
    /// Another command begins after the damage. A power loss leaves only a partial command and zeros.
    pub(super) has_later_commands: bool,
}

/// Reads a whole log. `None` if it begins with a snapshot whose end is not found.
pub(super) fn intact_part(log: &mut (impl BufRead + Seek)) -> io::Result<Option<Intact>> {
    let start = if log.fill_buf()?.starts_with(SNAPSHOT) { end_of_snapshot(log)? } else { Some(0) };
    let Some(start) = start else { return Ok(None) };
    log.seek(SeekFrom::Start(start))?;
    let mut reader = Reader { log, at: start };
    let (mut parsed, mut bytes, mut is_in_transaction) = (start, start, false);
    while let Some(name) = reader.command()? {
        is_in_transaction = name == b"MULTI" || (is_in_transaction && name != b"EXEC");
        parsed = reader.at;
        if !is_in_transaction {
            bytes = parsed;
        }
    }
    log.seek(SeekFrom::Start(parsed + 1))?;
    Ok(Some(Intact { bytes, has_later_commands: has_command(log)? }))
}

fn end_of_snapshot(log: &mut impl BufRead) -> io::Result<Option<u64>> {
    let (mut window, mut at) = (VecDeque::from([0; 1 + CHECKSUM_BYTES + FIRST_COMMAND.len()]), 0);
    for byte in log.bytes() {
        window.pop_front();
        window.push_back(byte?);
        at += 1;
        if window.front() == Some(&SNAPSHOT_END) && window.iter().skip(1 + CHECKSUM_BYTES).eq(FIRST_COMMAND) {
            return Ok(Some(at - FIRST_COMMAND.len() as u64));
        }
    }
    Ok(None)
}

/// Whether the beginning of a command, such as `*3\r\n$`, occurs anywhere.
pub(super) fn has_command(log: &mut impl BufRead) -> io::Result<bool> {
    let mut matched = 0;
    for byte in log.bytes() {
        matched = match (matched, byte?) {
            (_, b'*') => 1,
            (1 | 2, b'0'..=b'9') => 2,
            (2, b'\r') => 3,
            (3, b'\n') => 4,
            (4, b'$') => return Ok(true),
            _ => 0,
        };
    }
    Ok(false)
}

struct Reader<'a, R> {
    log: &'a mut R,
    at: u64,
}

impl<R: BufRead> Reader<'_, R> {
    /// Reads one command or annotation, and returns its name in capitals. `None` at damage and at the end.
    fn command(&mut self) -> io::Result<Option<Vec<u8>>> {
        let (Some(line), mut name) = (self.line()?, Vec::new()) else { return Ok(None) };
        if line.starts_with('#') {
            return Ok(Some(name));
        }
        let Some(count) = number(&line, '*').filter(|count| *count > 0) else { return Ok(None) };
        for index in 0..count {
            let Some(length) = self.line()?.and_then(|line| number(&line, '$')) else { return Ok(None) };
            let mut argument = self.log.by_ref().take(length);
            if index == 0 {
                self.at += argument.by_ref().take(MAX_LINE).read_to_end(&mut name)? as u64;
            }
            self.at += io::copy(&mut argument, &mut io::sink())?;
            if self.line()?.is_none_or(|rest| !rest.is_empty()) {
                return Ok(None);
            }
        }
        Ok(Some(name.to_ascii_uppercase()))
    }

    fn line(&mut self) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        self.at += self.log.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)? as u64;
        Ok(line.strip_suffix(b"\r\n").map(|line| String::from_utf8_lossy(line).into_owned()))
    }
}

fn number(line: &str, prefix: char) -> Option<u64> {
    line.strip_prefix(prefix)?.parse().ok()
}

/// The incremental files in a manifest, oldest first. `None` if the manifest is damaged.
pub(super) fn listed_logs(manifest: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for line in manifest.strip_suffix('\n')?.split('\n').filter(|line| !line.starts_with('#')) {
        let words = split(line);
        let value = |key: &str| words.chunks(2).find(|pair| pair.first().is_some_and(|word| word == key))?.get(1);
        let name = value("file").filter(|name| !name.contains('/'))?;
        if value("type")? == "i" {
            names.push(name.clone());
        }
    }
    Some(names)
}

/// The manifest for files with names like `appendonly.aof.2.base.rdb`. `None` unless they are one base file and an
/// unbroken series of incremental files, because only then is there no doubt about it.
pub(super) fn manifest_for(names: &[String]) -> Option<String> {
    let (mut bases, mut logs) = (Vec::new(), Vec::new());
    for name in names {
        let mut words = name.rsplit('.').skip(1);
        match (words.next(), words.next().and_then(|number| number.parse::<u64>().ok())) {
            (Some("base"), Some(number)) => bases.push((number, name, 'b')),
            (Some("incr"), Some(number)) => logs.push((number, name, 'i')),
            _ => {}
        }
    }
    logs.sort();
    let is_unbroken = logs.last()?.0 - logs.first()?.0 == logs.len() as u64 - 1;
    let line = |(number, name, kind): &(u64, &String, char)| {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && !b"\\\"'".contains(&byte));
        format!("file {} seq {number} type {kind}\n", if is_plain { (*name).clone() } else { quote(name) })
    };
    (bases.len() == 1 && is_unbroken).then(|| bases.iter().chain(&logs).map(line).collect())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The commands in the format of a log.
    pub(crate) fn log(commands: &[&str]) -> Vec<u8> {
        let word = |word: &str| format!("${}\r\n{word}\r\n", word.len());
        let command =
            |text: &&str| format!("*{}\r\n{}", text.split(' ').count(), text.split(' ').map(word).collect::<String>());
        commands.iter().map(command).collect::<String>().into_bytes()
    }

    fn read(bytes: &[u8]) -> Option<(usize, bool)> {
        let intact = intact_part(&mut io::Cursor::new(bytes)).unwrap()?;
        Some((intact.bytes.try_into().unwrap(), intact.has_later_commands))
    }

    #[test]
    fn log_that_is_torn_at_any_byte_keeps_its_whole_commands_and_transactions() {
        let units = [log(&["SELECT 0"]), b"#TS:17\r\n".into(), log(&["multi", "SET a *1", "exec"]), log(&["SET b 22"])];
        let whole = units.concat();
        for length in 0..=whole.len() {
            let ends = (0..=units.len()).map(|count| units[..count].concat().len());
            let expected = ends.filter(|end| *end <= length).max().unwrap();
            for rest in [vec![], vec![0; whole.len() - length], vec![0; 4096], b"a stale block".into()] {
                assert_eq!(read(&[&whole[..length], &rest].concat()), Some((expected, false)), "{length}");
            }
        }
    }

    #[test]
    fn commands_after_the_damage_are_noticed() {
        let (first, second) = (log(&["SET a 1"]), log(&["SET b 2"]));
        for damage in [&b"\0\0\0"[..], b"x", b"*1\r\n$99999999999\r\n", b"*0\r\n"] {
            assert_eq!(read(&[&first, damage, &second].concat()), Some((first.len(), true)));
        }
    }

    #[test]
    fn snapshot_at_the_beginning_is_never_cut() {
        let (snapshot, commands) = (&b"REDIS0009 keys \xff\0\0\0\0\0\0\0\0"[..], log(&["SELECT 0", "SET a 1"]));
        assert_eq!(read(&[snapshot, &commands, &[0; 9]].concat()), Some((snapshot.len() + commands.len(), false)));
        assert_eq!(read(snapshot), None);
    }

    #[test]
    fn manifest_is_written_only_for_files_that_leave_no_doubt() {
        let of = |names: &str| manifest_for(&names.split(' ').map(|name| format!("a.aof.{name}")).collect::<Vec<_>>());
        let manifest = of("10.incr.aof 3.base.rdb 9.incr.aof manifest").unwrap();
        assert!(manifest.starts_with("file a.aof.3.base.rdb seq 3 type b\nfile a.aof.9.incr.aof seq 9 type i\n"));
        assert_eq!(listed_logs(&manifest).unwrap(), ["a.aof.9.incr.aof", "a.aof.10.incr.aof"]);
        for names in
            ["1.base.rdb", "1.incr.aof", "1.base.rdb 2.base.rdb 2.incr.aof", "1.base.rdb 1.incr.aof 3.incr.aof"]
        {
            assert_eq!(of(names), None, "{names}");
        }
        for damaged in ["", &manifest[..50], "\0\0\0\n", "file ../x seq 1 type i\n"] {
            assert_eq!(listed_logs(damaged), None, "{damaged}");
        }
    }
}
