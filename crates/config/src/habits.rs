//! Hints for errors that come from the syntax of other formats: keepalived, Pacemaker, ini, YAML, nginx, fstab and `ip
//! address`. A hint never repeats text of the file, so it cannot reveal a secret.

use alloc::vec::Vec;

use super::diagnostic::Diagnostic;
use super::lexer::Lexer;
use super::params;
use super::problem::Severity;

/// A habit shows in the first words of a line. The limit bounds the work for each error.
const MAX_WORDS: usize = 64;

const COMMENT: &str = "comments begin with #, not with !, ;, //, /* or -- as in other formats";
const SEMICOLON: &str = "unlike in nginx, statements do not end with `;`: leave it out";
const COLON: &str =
    "unlike in YAML or JSON, there is no `:`; write a space before a value, and braces around a section: timeout 5";
const YAML: &str =
    "this file is not YAML: write a list as words on one line, and a section in braces: resource web { ... }";
const INI: &str = "sections are not in brackets as in an ini file, but in braces: resource web { ... }";
const XML: &str = "unlike Pacemaker's CIB, this file is not XML: write resource web { ... }";
const IP_ADDRESS: &str = "leave out `dev` and other words of `ip address`; interface and label are optional: address 192.0.2.10/24 eth0 label=eth0:1";
const CRM: &str = "leave out Pacemaker's `params`, `op`, `meta` and `::`, as in: ocf heartbeat:IPaddr2 ip=192.0.2.10; time limits are settings of the resource";
const FSTAB: &str = "leave out the two numbers that end a line of fstab: filesystem DEVICE DIRECTORY [TYPE [OPTIONS]]";

/// Keywords of other programs, and what to write instead.
const KEYWORDS: [(&str, &str); 18] = [
    ("vrrp_instance vrrp_sync_group", "this is a keyword of keepalived: write resource NAME { ... }"),
    (
        "virtual_ipaddress virtual_ipaddress_excluded",
        "this is a keyword of keepalived: write a line in the resource for each address: address 192.0.2.10/24",
    ),
    ("track_interface", "this is a keyword of keepalived: write `require link INTERFACE` in the resource"),
    ("interface dev nic", "the interface follows the address: address 192.0.2.10/24 eth0"),
    (
        "state",
        "this is a keyword of keepalived: the first `node` line names the preferred node, and `role_on_start` sets a role",
    ),
    ("advert_int", "this is a keyword of keepalived: use `heartbeat_interval`"),
    (
        "nopreempt preempt preempt_delay",
        "this is a keyword of keepalived: a resource stays where it runs, unless `failback on` is set",
    ),
    ("unicast_peer unicast_src_ip", "this is a keyword of keepalived: write a line for each host: node NAME ADDRESS"),
    ("authentication auth_type auth_pass", "this is a keyword of keepalived: use `secret`"),
    (
        "vrrp_script track_script track_process",
        "this is a keyword of keepalived: write `require command PROGRAM` or `require process NAME` in the resource",
    ),
    (
        "notify_master notify_backup notify_fault notify_stop",
        "this is a keyword of keepalived: `exec` starts and stops a service, and `notify` reports events",
    ),
    (
        "global_defs virtual_router_id router_id",
        "this is a keyword of keepalived, and hastmon needs no such setting: leave it out",
    ),
    ("primitive params", "this is a keyword of Pacemaker: write in a resource: ocf PROVIDER:AGENT NAME=VALUE ..."),
    (
        "group colocation order",
        "this is a keyword of Pacemaker: the parts of one resource run together, and start in the order of their lines",
    ),
    ("location", "this is a keyword of Pacemaker: `nodes` lists where a resource may run, the preferred node first"),
    ("op meta", "this is a keyword of Pacemaker: use `start_timeout`, `stop_timeout`, `status_timeout` and `attempts`"),
    (
        "property rsc_defaults op_defaults",
        "this is a keyword of Pacemaker: settings for all resources go at the top level",
    ),
    ("stonith", "this is a keyword of Pacemaker: use `fence_agent`"),
];

/// Whether a word begins a comment in another format.
pub(super) fn begins_comment(word: &str) -> bool {
    word == "--" || ["!", ";", "//", "/*"].iter().any(|marker| word.starts_with(marker))
}

/// Replaces the hint of each error that a habit explains. `text`: all files.
pub(super) fn explain(text: &str, diagnostics: &mut [Diagnostic]) {
    for error in diagnostics.iter_mut().filter(|found| found.severity == Severity::Error && found.span != (0..0)) {
        let Some((before, after)) = text.split_at_checked(error.span.start) else { continue };
        let start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let end = before.len() + after.find('\n').unwrap_or(after.len());
        let spans: Vec<_> = Lexer::for_range(text, start..end).take(MAX_WORDS).map(|token| token.span).collect();
        let Some(at) = spans.iter().position(|span| span.contains(&error.span.start)) else { continue };
        let words: Vec<&str> = spans.into_iter().filter_map(|span| text.get(span)).collect();
        // The statement begins after the last brace before the error.
        let brace = words.iter().take(at).rposition(|word| matches!(*word, "{" | "}"));
        let first = brace.map_or(0, |brace| brace + 1);
        if let Some(hint) = habit(words.get(first..).unwrap_or_default(), at - first) {
            error.hint = Some(hint.into());
        }
    }
}

/// The habit in a statement whose word number `at` has the error.
fn habit(words: &[&str], at: usize) -> Option<&'static str> {
    let (&first, &faulty) = (words.first()?, words.get(at)?);
    let is_last = words.get(at + 1).is_none_or(|next| *next == "}");
    // The device of a network file system begins with `//`, and the arguments of a program may be anything.
    let is_comment = |(number, word): (usize, &&str)| match first {
        "filesystem" | "secret" if number == 1 => false,
        "process" | "check" | "require" => number == at && begins_comment(word),
        _ => begins_comment(word),
    };
    // A `;` that touches a secret without quotes may belong to it.
    if is_last && (faulty == ";" || (faulty.ends_with(';') && at > 0 && !words.contains(&"secret"))) {
        return Some(SEMICOLON);
    }
    if words.iter().take(at + 1).enumerate().any(is_comment) {
        return Some(COMMENT);
    }
    // The errors of a probe have hints of their own, and its URL may look like a key of YAML.
    if matches!(first, "check" | "require") {
        return None;
    }
    of_part(first, words, faulty).or_else(|| of_first_word(words, at)).or_else(|| {
        let known = KEYWORDS.iter().find(|(keywords, _)| keywords.split(' ').any(|keyword| keyword == faulty));
        known.filter(|_| at == 0).map(|(_, hint)| *hint)
    })
}

fn of_part(keyword: &str, words: &[&str], faulty: &str) -> Option<&'static str> {
    let has = |foreign: &[&str]| words.iter().any(|word| foreign.contains(word));
    match keyword {
        "address" if has(&["dev", "label", "brd", "broadcast", "scope", "netmask"]) => Some(IP_ADDRESS),
        "ocf" if matches!(faulty, "params" | "op" | "meta") || faulty.starts_with("ocf::") => Some(CRM),
        "filesystem" if words.len() > 5 && matches!(faulty, "0" | "1" | "2") => Some(FSTAB),
        _ => None,
    }
}

fn of_first_word(words: &[&str], at: usize) -> Option<&'static str> {
    let first = *words.first()?;
    let is_name = |word: &str| word.starts_with(|c: char| c.is_ascii_alphabetic()) && !word.contains(':');
    let ends_key = |word: &&str| word.strip_suffix(':').is_some_and(|key| key.is_empty() || is_name(key));
    let joins_value = first.split_once(':').is_some_and(|(key, _)| params::find(key).is_some());
    if matches!(first, "-" | "---") {
        Some(YAML)
    } else if first.strip_prefix('[').is_some_and(is_name) {
        Some(INI)
    } else if first.starts_with('<') {
        Some(XML)
    } else {
        (at <= 2 && (joins_value || words.iter().take(2).any(ends_key))).then_some(COLON)
    }
}
