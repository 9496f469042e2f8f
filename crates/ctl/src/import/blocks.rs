//! Resolves repeated blocks as keepalived 2.2 does, and refuses a file with too many.

use std::collections::BTreeSet;
use std::io;

use super::remarks::Remarks;
use super::syntax::{Statement, too_large};

/// The limits below keep the conversion short, which compares blocks and entries in pairs. One network has room for
/// only 255 instances.
const MAX_BLOCKS: usize = 2000;
/// The lines directly inside one block. No block has that many keywords.
const MAX_LINES: usize = 200;
/// The words in all lists of addresses, peers, members and tracked items.
const MAX_LIST_WORDS: usize = 20_000;

pub(super) fn resolve(mut file: Statement, remarks: &mut Remarks) -> io::Result<Statement> {
    if file.block.len() > MAX_BLOCKS {
        return Err(too_large(MAX_BLOCKS, "top-level blocks"));
    }
    let (mut names, mut grouped) = (BTreeSet::new(), BTreeSet::new());
    for mut next in std::mem::take(&mut file.block) {
        let is_named =
            (next.keyword().starts_with("vrrp_") || next.keyword() == "track_file") && !next.block.is_empty();
        if is_named && !names.insert(next.words.clone()) {
            next.not_converted("this name is defined twice, and keepalived uses only the first block", remarks);
            continue;
        }
        match next.keyword() {
            "global_defs" => {
                if let Some(first) = file.block.iter_mut().find(|earlier| earlier.keyword() == "global_defs") {
                    first.block.append(&mut next.block);
                    continue;
                }
            }
            "vrrp_sync_group" => drop_repeated_members(&mut next, &mut grouped, remarks),
            keyword if keyword.starts_with("virtual_server") => next.block.clear(),
            _ => {}
        }
        file.block.push(next);
    }
    if file.block.iter().any(|top| top.block.len() > MAX_LINES) {
        return Err(too_large(MAX_LINES, "lines in one block"));
    }
    let entries = file.block.iter().flat_map(|top| &top.block).flat_map(|list| &list.block);
    if entries.map(|entry| entry.words.len()).sum::<usize>() > MAX_LIST_WORDS {
        return Err(too_large(MAX_LIST_WORDS, "words in lists"));
    }
    Ok(file)
}

fn drop_repeated_members(group: &mut Statement, grouped: &mut BTreeSet<String>, remarks: &mut Remarks) {
    let mut has_list = false;
    group.block.retain_mut(|list| {
        if list.keyword() != "group" {
            return true;
        }
        if std::mem::replace(&mut has_list, true) {
            list.not_converted("it is given twice, and only the first is used", remarks);
            return false;
        }
        for line in &mut list.block {
            for name in line.words.extract_if(.., |name| !grouped.insert(name.clone())) {
                remarks.loss(&line.location, &format!("{name} is already in a sync group, and stays only in that one"));
            }
        }
        true
    });
}
