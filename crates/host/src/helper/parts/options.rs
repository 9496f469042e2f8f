//! Builds the `address` and `process` parts from their lines.

use hastmon_core::config::{MAX_PARTS, Part, ProcessLine};
use hastmon_part::address::{Address, ManyAddresses};
use hastmon_part::process::{Context, Launcher, Owner, Process};
use hastmon_part::sequence::Named;

pub(super) fn process(words: &[String], owner: Owner<'_>, launcher: Launcher) -> Process {
    let line = ProcessLine::of(words);
    let [user, group, directory] = [line.user, line.group, line.directory].map(|value| value.map(str::to_owned));
    let environment = line.environment.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    Process::new(line.command.to_vec(), owner, launcher).with_context(Context {
        has_private_files: false,
        user,
        group,
        directory,
        environment,
    })
}

/// Whether a resource has too many addresses to handle and watch each of them separately.
pub fn has_many_addresses(parts: &[Part]) -> bool {
    parts.iter().filter(|part| part.is_address()).count() > MAX_PARTS
}

/// If there are many addresses, merges each run of them into one part with the name of the first.
pub(super) fn merge_addresses(parts: &[Part], named: Vec<Named>) -> Vec<Named> {
    if !has_many_addresses(parts) {
        return named;
    }
    let address = |part: &Part| {
        let Part::Address { address, prefix, interface, label } = part.clone() else { return None };
        Some(Address::new(address, prefix, interface).with_label(label))
    };
    let mut named = named.into_iter();
    let merge = |run: &[Part]| {
        let first = named.by_ref().take(run.len()).reduce(|first, _| first)?;
        let addresses: Vec<Address> = run.iter().filter_map(address).collect();
        Some(if addresses.is_empty() { first } else { Named { part: Box::new(ManyAddresses(addresses)), ..first } })
    };
    parts.chunk_by(|one, next| one.is_address() && next.is_address()).filter_map(merge).collect()
}
