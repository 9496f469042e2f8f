//! Reads the state of DRBD 8.4 from the kernel, and runs its tools.

use std::fs;
use std::io::ErrorKind;
use std::process::Command;
use std::time::Duration;

use hastmon_sys::program::{PATH, run};

/// The only version whose behaviour is tested. DRBD 9 fences, promotes and fails I/O differently.
const TESTED_VERSION: &str = "8.4.";
/// The time limit of a tool. The daemon replaces a helper that is silent for 15 s.
pub(super) const TOOL_TIMEOUT: Duration = Duration::from_secs(10);
/// The generation of metadata that have never described any data.
pub(super) const JUST_CREATED: u64 = 4;

/// The state of a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Disk {
    /// The disk has failed or was detached.
    #[default]
    Diskless,
    /// The disk is being attached, or belongs to a peer that is not connected.
    Unknown,
    Inconsistent,
    Outdated,
    /// The disk was attached while the peer was not connected.
    Consistent,
    UpToDate,
}

/// The state of the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Link {
    #[default]
    StandAlone,
    Waiting,
    Syncing,
    Connected,
}

/// The state of one DRBD device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) is_primary: bool,
    pub(super) has_primary_peer: bool,
    pub(super) link: Link,
    pub(super) disk: Disk,
    pub(super) peer_disk: Disk,
    pub(super) is_frozen: bool,
}

impl State {
    /// Whether both copies have all writes, and each further write waits for both.
    pub(super) fn is_in_sync(self) -> bool {
        (self.link, self.disk, self.peer_disk) == (Link::Connected, Disk::UpToDate, Disk::UpToDate)
    }

    pub(super) const fn is_connected(self) -> bool {
        matches!(self.link, Link::Syncing | Link::Connected)
    }

    /// Whether the settings must be read again in this new state. A standby's new connection has no checksum yet, and
    /// `detach` disconnects a primary after lifting its fencing. A thaw must not wait for the reading.
    pub(super) fn may_have_new_settings(self) -> bool {
        !self.is_primary || (self.link == Link::StandAlone && !self.is_frozen)
    }
}

/// A device's entry in /proc/drbd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) state: State,
    /// Requests to the backing device have not completed.
    pub(super) has_local_io: bool,
    /// Grows whenever such a request completes.
    pub(super) completed: u64,
    /// The connection has protocol A or B, so a write completes before the peer has stored it.
    pub(super) is_asynchronous: bool,
    /// The copies are being compared.
    pub(super) is_verifying: bool,
    /// The bytes that are known to differ between the copies.
    pub(super) out_of_sync: u64,
    /// The progress of a resynchronization or a comparison in per cent, and the estimated time until its end.
    pub(super) progress: Option<(u8, Duration)>,
}

/// The generation identifiers of an attached disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Generations {
    /// The current one, the one from which the bitmap counts changes, and two older ones.
    pub(super) ids: [u64; 4],
    /// The node went down as a primary, and has not resynchronized with its peer since.
    pub(super) has_crashed: bool,
}

impl Generations {
    fn parse(text: &str) -> Option<Self> {
        let fields: Vec<&str> = text.trim().split(':').collect();
        // The lowest bit only tells the role.
        let id = |at: usize| Some(u64::from_str_radix(fields.get(at)?, 16).ok()? & !1);
        Some(Self { ids: [id(0)?, id(1)?, id(2)?, id(3)?], has_crashed: *fields.get(10)? == "1" })
    }
}

/// A resource as the kernel has it, which can differ from its file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Live {
    pub(super) minor: Option<u32>,
    pub(super) disk: Option<String>,
    /// The local and the remote address, as `drbdsetup` takes them.
    ends: Vec<String>,
    /// I/O is synchronous, and freezes when the peer or the last good disk is lost.
    pub(super) is_protected: bool,
    /// The connection has a checksum for comparing the copies.
    pub(super) can_verify: bool,
}

impl Live {
    fn parse(shown: &str, name: &str) -> Option<Self> {
        let lines =
            shown.lines().map(|line| line.split([' ', '\t', ';', '"']).filter(|word| !word.is_empty()).collect());
        let mut lines = lines.skip_while(|words: &Vec<&str>| *words != ["resource", name, "{"]);
        lines.next()?;
        let (mut live, mut protections) = (Self::default(), 0);
        for words in lines.take_while(|words| words.first() != Some(&"resource")) {
            match words[..] {
                ["device", "minor", minor] => live.minor = minor.parse().ok(),
                ["disk", path] if path != "{" => live.disk = Some(path.to_owned()),
                // The remote address comes first.
                ["address", family, address] => live.ends.insert(0, format!("{family}:{address}")),
                ["fencing", "resource-and-stonith"] | ["on-no-data-accessible", "suspend-io"] => protections += 1,
                ["verify-alg", _] => live.can_verify = true,
                // Defaults are not shown.
                ["protocol", "A" | "B"] | ["allow-two-primaries", "yes"] => protections -= 1,
                ["on-io-error", "pass_on" | "call-local-io-error"] => protections -= 1,
                _ => {}
            }
        }
        Some(Self { is_protected: protections == 2, ..live })
    }
}

/// Runs a system program, and returns its output.
pub(super) fn tool(program: &str, args: &[&str]) -> Result<String, String> {
    tool_within(program, args, Some(TOOL_TIMEOUT))
}

pub(super) fn tool_within(program: &str, args: &[&str], within: Option<Duration>) -> Result<String, String> {
    let what = || [program].iter().chain(args).copied().collect::<Vec<_>>().join(" ");
    match run(Command::new(program).args(args).env("PATH", PATH).env("LC_ALL", "C"), within) {
        Ok(ended) if ended.succeeded() => Ok(ended.output),
        Ok(ended) if ended.status.is_none() => Err(format!("{} hangs: see dmesg", what())),
        Ok(ended) => Err(format!("{} failed: {}", what(), without_secret(&ended.reason()))),
        Err(error) if error.kind() == ErrorKind::NotFound && program.starts_with("drbd") => {
            Err(format!("{program} is missing: install the package drbd-utils"))
        }
        Err(error) => Err(format!("cannot run {program}: {error}")),
    }
}

/// `drbdadm` repeats the command line of a call that has failed.
fn without_secret(text: &str) -> String {
    text.split(' ').filter(|word| !word.contains("shared-secret=")).collect::<Vec<_>>().join(" ")
}

/// Checks the version of the module that is loaded, or else of the one that would be.
pub(super) fn check_module() -> Result<(), String> {
    let version =
        fs::read_to_string("/sys/module/drbd/version").or_else(|_| tool("modinfo", &["-F", "version", "drbd"]));
    judge_version(version.ok().as_deref().map(str::trim))?;
    // The kernel calls the fence-peer handler through this program. A promotion without the peer depends on that.
    let helper = fs::read_to_string("/sys/module/drbd/parameters/usermode_helper")
        .unwrap_or_else(|_| "/sbin/drbdadm".to_owned());
    match helper.trim() {
        path if !path.ends_with("/drbdadm") => {
            Err(format!("remove the option usermode_helper={path} of the module drbd, and load it again"))
        }
        path if !fs::exists(path).unwrap_or(false) => Err(format!("{path} is missing: install the package drbd-utils")),
        _ => Ok(()),
    }
}

fn judge_version(version: Option<&str>) -> Result<(), String> {
    match version {
        Some(version) if version.starts_with(TESTED_VERSION) => Ok(()),
        Some(version) => Err(format!(
            "the kernel module is DRBD {version}, but hastmon is tested only with 8.4 and could lose writes: use the \
             module that comes with the kernel, or ELRepo's kmod-drbd84"
        )),
        None => {
            Err("this kernel has no module drbd: install Debian's linux-image-amd64, Ubuntu's linux-modules-extra, or \
                     ELRepo's kmod-drbd84"
                .to_owned())
        }
    }
}

pub(super) fn load_module() -> Result<(), String> {
    check_module()?;
    if fs::exists("/proc/drbd").unwrap_or(false) { Ok(()) } else { tool("modprobe", &["drbd"]).map(drop) }
}

fn proc_file() -> Result<String, String> {
    match fs::read_to_string("/proc/drbd") {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(|error| format!("cannot read /proc/drbd: {error}")),
    }
}

/// Whether any DRBD device of this host is primary.
pub(super) fn has_any_primary() -> Result<bool, String> {
    Ok(proc_file()?.contains(" ro:Primary/"))
}

/// The entry of a device. `None` if it is down.
pub(super) fn entry(minor: u32) -> Result<Option<Entry>, String> {
    Ok(parse_entry(&proc_file()?, minor))
}

pub(super) fn parse_entry(text: &str, minor: u32) -> Option<Entry> {
    let head = format!("{minor}: cs:");
    let mut lines = text.lines().skip_while(|line| !line.trim_start().starts_with(&head));
    let first: Vec<&str> = lines.next()?.split_whitespace().collect();
    let rest: Vec<&str> = lines.take_while(|line| !line.contains(": cs:")).flat_map(str::split_whitespace).collect();
    let field = |name: &str| first.iter().chain(&rest).find_map(|word| word.strip_prefix(name));
    let ((role, peer_role), (disk, peer_disk)) = (field("ro:")?.split_once('/')?, field("ds:")?.split_once('/')?);
    let link = match field("cs:")? {
        "StandAlone" => Link::StandAlone,
        "Connected" | "VerifyS" | "VerifyT" => Link::Connected,
        word if word.contains("Sync") || word.contains("BitMap") || matches!(word, "Ahead" | "Behind") => Link::Syncing,
        _ => Link::Waiting,
    };
    let state = State {
        is_primary: role == "Primary",
        has_primary_peer: peer_role == "Primary",
        link,
        disk: parse_disk(disk),
        peer_disk: parse_disk(peer_disk),
        is_frozen: first.last()?.starts_with('s'),
    };
    let joined = rest.join("");
    let done = joined.split_once("sync'ed:").or_else(|| joined.split_once("verified:"));
    let done = done.and_then(|(_, after)| after.split_once('.')?.0.parse().ok());
    let clock = rest.iter().skip_while(|word| **word != "finish:").nth(1);
    let left =
        clock.and_then(|clock| clock.split(':').try_fold(0, |sum, part| Some(sum * 60 + part.parse::<u64>().ok()?)));
    let out_of_sync = field("oos:").and_then(|kilobytes| kilobytes.parse::<u64>().ok()).unwrap_or(0) << 10;
    let completed = ["dw:", "dr:", "al:", "bm:"].into_iter().filter_map(|name| field(name)?.parse::<u64>().ok()).sum();
    let (has_local_io, is_verifying) = (field("lo:") != Some("0"), field("cs:")?.starts_with("Verify"));
    Some(Entry {
        state,
        has_local_io,
        completed,
        is_asynchronous: matches!(first[..], [.., "A" | "B", _]),
        is_verifying,
        out_of_sync,
        progress: done.zip(left.map(Duration::from_secs)),
    })
}

fn parse_disk(word: &str) -> Disk {
    match word {
        "Diskless" | "Failed" => Disk::Diskless,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => Disk::Unknown,
    }
}

pub(super) fn generations(minor: u32) -> Result<Generations, String> {
    let text = tool("drbdsetup", &["get-gi", &minor.to_string()])?;
    Generations::parse(&text).ok_or_else(|| format!("drbdsetup get-gi printed {:?}", text.trim()))
}

/// The kernel's configuration of a resource. `None` if it has none.
pub(super) fn live(name: &str) -> Result<Option<Live>, String> {
    Ok(Live::parse(&tool("drbdsetup", &["show", "all"])?, name))
}

/// The size of the replicated device in bytes.
pub(super) fn size(minor: u32) -> Option<u64> {
    let sectors: u64 = fs::read_to_string(format!("/sys/block/drbd{minor}/size")).ok()?.trim().parse().ok()?;
    Some(sectors << 9).filter(|bytes| *bytes > 0)
}

/// Closes the connection without a word to the peer. An orderly disconnect would mark one copy as outdated.
pub(super) fn disconnect(name: &str) -> Result<(), String> {
    match live(name)?.as_ref().map(|live| live.ends.as_slice()) {
        Some([local, remote]) => tool("drbdsetup", &["disconnect", local, remote, "--force"]).map(drop),
        _ => Ok(()),
    }
}

/// Gives the connection a checksum for comparing the copies, on both nodes. It is not in the file, because DRBD refuses to
/// connect two nodes of which only one has it.
pub(super) fn enable_verify(name: &str) -> Result<(), String> {
    match live(name)?.as_ref().map(|live| live.ends.as_slice()) {
        Some([local, remote]) => tool("drbdsetup", &["net-options", local, remote, "--verify-alg=crc32c"]).map(drop),
        _ => Ok(()),
    }
}

/// Gives a resource that was brought up with older settings those that safety needs. An unsafe connection is closed,
/// so that the next one takes the settings of the file.
pub(super) fn protect(name: &str, minor: u32) -> Result<(), String> {
    tool("drbdsetup", &["resource-options", name, "--on-no-data-accessible=suspend-io"])?;
    set("disk-options", minor, &["--fencing=resource-and-stonith", "--on-io-error=detach"])?;
    if live(name)?.is_some_and(|live| !live.is_protected) { disconnect(name) } else { Ok(()) }
}

/// Runs a command of `drbdsetup` on a device.
pub(super) fn set(command: &str, minor: u32, options: &[&str]) -> Result<(), String> {
    tool("drbdsetup", &[&[command, &minor.to_string()], options].concat()).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries of one real device at different times, with other minors.
    const PROC: &str = include_str!("recorded/proc.txt");

    #[test]
    fn the_settings_of_a_detached_primary_are_read_again() {
        let detached = State { is_primary: true, link: Link::StandAlone, ..State::default() };
        assert!(detached.may_have_new_settings());
        assert!(!State { is_frozen: true, ..detached }.may_have_new_settings());
        assert!(!State { link: Link::Connected, ..detached }.may_have_new_settings());
    }

    #[test]
    fn recorded_states_are_read() {
        let state = |minor| parse_entry(PROC, minor).map(|entry| entry.state);
        assert!(state(0).is_some_and(|state| state.is_in_sync() && state.is_primary && !state.is_frozen));
        let frozen = State {
            is_primary: true,
            link: Link::Waiting,
            disk: Disk::UpToDate,
            peer_disk: Disk::Unknown,
            ..State::default()
        };
        assert_eq!(state(1), Some(State { is_frozen: true, ..frozen }));
        assert_eq!(state(10), Some(State { link: Link::StandAlone, ..frozen }));
        assert_eq!((state(3), state(4)), (None, None));
        let syncing = parse_entry(PROC, 2).unwrap();
        assert_eq!((syncing.state.link, syncing.state.disk), (Link::Syncing, Disk::Inconsistent));
        assert_eq!((syncing.progress, syncing.has_local_io), (Some((33, Duration::from_secs(21))), true));
        assert_eq!((syncing.out_of_sync, syncing.is_verifying), (42_532 << 10, false));
        assert_eq!(parse_entry(PROC, 1).map(|entry| (entry.progress, entry.has_local_io)), Some((None, false)));
    }

    #[test]
    fn generations_ignore_the_role_bit() {
        let found =
            Generations::parse("00000000000ABCD1:0000000000000000:0000000000000005:0000000000000000:1:1:0:0:0:0:1\n");
        assert_eq!(found, Some(Generations { ids: [0xabcd0, 0, 4, 0], has_crashed: true }));
        assert_eq!(Generations::parse("0:1"), None);
    }

    #[test]
    fn running_resource_is_protected_only_with_all_settings() {
        let shown = include_str!("recorded/show.txt");
        let live = Live::parse(shown, "hastmon0").unwrap();
        assert_eq!((live.minor, live.disk.as_deref(), live.is_protected), (Some(0), Some("/dev/vdb"), true));
        assert_eq!(live.ends, ["ipv4:192.0.2.1:7788", "ipv4:192.0.2.2:7788"]);
        for (old, new) in
            [("resource-and-stonith", "resource-only"), ("suspend-io", "io-error"), ("net {", "protocol A;")]
        {
            assert!(!Live::parse(&shown.replace(old, new), "hastmon0").unwrap().is_protected, "{new}");
        }
        assert_eq!(Live::parse(shown, "hastmon"), None);
    }

    #[test]
    fn missing_and_untested_modules_are_named() {
        assert_eq!(judge_version(Some("8.4.11")), Ok(()));
        assert!(judge_version(Some("9.2.8")).unwrap_err().contains("DRBD 9.2.8"));
        assert!(judge_version(None).unwrap_err().contains("no module drbd"));
    }

    #[test]
    fn failed_command_line_loses_its_secret() {
        assert_eq!(without_secret("drbdsetup connect r0 --shared-secret=abc' failed"), "drbdsetup connect r0 failed");
    }
}
