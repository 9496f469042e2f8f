//! Finds the hosts, the control socket and the state directory in a configuration that may have errors. A daemon may have been
//! running since before the errors were made. The errors are not reported here.

use alloc::borrow::ToOwned as _;
use alloc::string::String;
use alloc::vec::Vec;

use super::diagnostic::Problems;
use super::limits::DEFAULT_STATEDIR;
use super::params::{Name, Scope};
use super::resolve::{Layers, find_own_section};
use super::syntax::{self, Section};
use super::value::Value;
use super::{ConfigFiles, NodeName};

/// The number of `node` and `witness` lines in the files.
pub fn count_hosts(files: &ConfigFiles) -> usize {
    syntax::tree(files).node_lines.len()
}

/// All control socket paths in the files, without duplicates, this node's first. The others are included because a
/// missing brace may have moved a setting into the wrong section.
pub fn control_sockets(files: &ConfigFiles, node: &NodeName) -> Vec<String> {
    let file = syntax::tree(files);
    let here = find_own_section(&file, Scope::TopNode, node, &mut Problems::new("", &[]));
    let mut found: Vec<String> = Vec::new();
    let mut add = |setting: Option<&syntax::Setting>| {
        if let Some(Value::Path(path)) = setting.and_then(|setting| setting.value.as_ref())
            && !found.contains(path)
        {
            found.push(path.clone());
        }
    };
    add(Layers([None, None, here, Some(&file)]).find(Name::Control));
    let mut sections: Vec<&Section> = Vec::from([&file]);
    while let Some(section) = sections.pop() {
        add(section.setting(Name::Control));
        sections.extend(section.node_sections.iter().chain(&section.resources));
    }
    found
}

/// The state directory of this node, or the default if there is no valid setting.
pub fn statedir(files: &ConfigFiles, node: &NodeName) -> String {
    let file = syntax::tree(files);
    let here = find_own_section(&file, Scope::TopNode, node, &mut Problems::new("", &[]));
    Layers([None, None, here, Some(&file)]).path(Name::Statedir).unwrap_or_else(|| DEFAULT_STATEDIR.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use zeroize::Zeroizing;

    fn of(text: &str, node: &str) -> Vec<String> {
        control_sockets(&ConfigFiles::new("/x", Zeroizing::new(text.to_owned())), &NodeName::new(node).unwrap())
    }

    #[test]
    fn own_socket_comes_first_despite_errors() {
        let text = "heartbeet 1\ncontrol /all\non a { control uds:///a }\non b { control /b }\nresource web { exec";
        assert_eq!(of(text, "b").first().map(String::as_str), Some("/b"));
        assert_eq!(of(text, "c").first().map(String::as_str), Some("/all"));
        assert_eq!(of(text, "a").len(), 3);
        let text = "on a {\n listen oops\n control /a\n\non b { control /b }\n";
        assert!(of(text, "a").contains(&"/a".to_owned()), "{:?}", of(text, "a"));
        assert_eq!(of("contorl /x", "a"), ["/x"]);
        assert_eq!(of("heartbeat 1", "a"), Vec::<String>::new());
    }

    #[test]
    fn own_state_directory_is_found_despite_errors() {
        let of = |text: &str, node: &str| {
            statedir(&ConfigFiles::new("/x", Zeroizing::new(text.to_owned())), &NodeName::new(node).unwrap())
        };
        let text = "heartbeet 1\nstatedir /all\non a { statedir /a }\nresource web { exec";
        assert_eq!((of(text, "a").as_str(), of(text, "b").as_str()), ("/a", "/all"));
        assert_eq!(of("heartbeet 1", "a"), DEFAULT_STATEDIR);
    }
}
