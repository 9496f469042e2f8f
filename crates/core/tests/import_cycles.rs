//! Checks that there are no import cycles between files, so that each can be understood from those it imports. Imports
//! between a module and its own submodules are ignored. Also checks which crates may depend on which.

// Makes clippy treat the helper functions as test code.
#![cfg(test)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

type Modules = BTreeMap<String, PathBuf>;

/// Collects the files of a crate by module path, skipping test files.
fn modules(root: &Path, at: &Path, found: &mut Modules) {
    for entry in fs::read_dir(at).unwrap().map(|entry| entry.unwrap().path()) {
        let name = entry.file_stem().unwrap().to_string_lossy().into_owned();
        if name.contains("test") || name == "bin" {
            continue;
        }
        if entry.is_dir() {
            modules(root, &entry, found);
            continue;
        }
        // A script can have the same name as the module that embeds it.
        if entry.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let relative = entry.strip_prefix(root).unwrap().with_extension("");
        let mut path: Vec<_> = relative.iter().map(|part| part.to_string_lossy().into_owned()).collect();
        if matches!(&*name, "mod" | "lib" | "main") {
            path.pop();
        }
        found.insert(path.join("::"), entry);
    }
}

/// Expands the path `prefix` + `text`: `a::{b, c::d}` gives two paths.
fn expand_paths(prefix: &str, text: &str, found: &mut BTreeSet<String>) {
    let end = text.find(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | ':'))).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let path = format!("{prefix}{name}");
    let Some(group) = rest.strip_prefix('{') else {
        found.insert(path);
        return;
    };
    let (mut depth, mut begin) = (0, 0);
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            ',' | '}' if depth == 0 => {
                expand_paths(&path, group[begin..at].trim_start(), found);
                begin = at + 1;
                if c == '}' {
                    return;
                }
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
}

/// The paths from the crate's root that the code of `module` names, in `use` lines and elsewhere.
fn named_paths(module: &str, code: &str) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for (at, _) in code.match_indices("crate::") {
        expand_paths("", &code[at + "crate::".len()..], &mut named);
    }
    for (at, _) in code.match_indices("super::") {
        // The first `super` of a path has dealt with the others, and a visibility imports nothing.
        if code[..at].ends_with("super::") || code[..at].ends_with("pub(in ") {
            continue;
        }
        let mut base: Vec<&str> = module.split("::").collect();
        let mut rest = &code[at..];
        while let Some(above) = rest.strip_prefix("super::") {
            base.pop();
            rest = above;
        }
        let base = if base.is_empty() { String::new() } else { base.join("::") + "::" };
        expand_paths(&base, rest, &mut named);
    }
    named
}

/// The modules of the crate that a file refers to, except its ancestors and descendants.
fn imports(module: &str, file: &Path, all: &Modules) -> BTreeSet<String> {
    let text = fs::read_to_string(file).unwrap();
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code: String = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    let named = named_paths(module, &code);
    let is_ancestor = |one: &str, other: &str| one.is_empty() || other.starts_with(&format!("{one}::")) || one == other;
    let file_of = |path: &String| {
        let ends = path.match_indices("::").map(|(at, _)| at).chain([path.len()]);
        ends.filter(|end| all.contains_key(&path[..*end])).max().map(|end| path[..end].to_string())
    };
    named.iter().filter_map(file_of).filter(|file| !is_ancestor(file, module) && !is_ancestor(module, file)).collect()
}

/// Finds an import cycle, if there is one.
fn find_cycle(graph: &BTreeMap<String, BTreeSet<String>>) -> Option<Vec<String>> {
    let mut done = BTreeSet::new();
    for start in graph.keys() {
        let mut stack: Vec<(&String, Vec<&String>)> = vec![(start, graph[start].iter().collect())];
        while let Some((_, next)) = stack.last_mut() {
            let Some(file) = next.pop() else {
                done.insert(stack.pop().unwrap().0);
                continue;
            };
            if let Some(at) = stack.iter().position(|(passed, _)| *passed == file) {
                return Some(stack[at..].iter().map(|(file, _)| (*file).clone()).collect());
            }
            if !done.contains(file) {
                stack.push((file, graph[file].iter().collect()));
            }
        }
    }
    None
}

fn crates_folder() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn crate_names() -> Vec<String> {
    let entries = fs::read_dir(crates_folder()).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// The crates of the product that the manifest of `name` lists, also for its tests and for single targets.
fn dependencies(name: &str) -> BTreeSet<String> {
    let manifest = fs::read_to_string(crates_folder().join(name).join("Cargo.toml")).unwrap();
    let paths = manifest.split("path = \"../").skip(1).map(|rest| rest.split('"').next().unwrap());
    paths.filter(|path| *path != "testing").map(String::from).collect()
}

#[test]
fn no_import_cycles_between_files() {
    // The crate `hastmon` has only the two `main` functions, and the others are test code.
    const EXEMPT: [&str; 3] = ["harness", "hastmon", "testing"];
    for name in crate_names().into_iter().filter(|name| !EXEMPT.contains(&name.as_str())) {
        let (root, mut all) = (crates_folder().join(&name).join("src"), Modules::new());
        modules(&root, &root, &mut all);
        assert!(all.contains_key(""), "{name}: the root module was not found");
        let graph = all.iter().map(|(module, file)| (module.clone(), imports(module, file, &all))).collect();
        assert_eq!(find_cycle(&graph), None, "{name}");
    }
}

#[test]
fn only_the_programs_import_ctl() {
    let users: Vec<_> = crate_names().into_iter().filter(|name| dependencies(name).contains("ctl")).collect();
    assert_eq!(users, ["hastmon"]);
}

/// The code for hastmon 0.3 has a part in each layer, so it is exempt.
#[test]
fn modules_of_the_core_form_layers() {
    let (root, mut all) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), Modules::new());
    modules(&root, &root, &mut all);
    let top = |module: &String| module.split("::").next().unwrap().to_string();
    let mut graph: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, file) in &all {
        let used = imports(module, file, &all);
        let others = used.iter().map(top).filter(|other| *other != top(module) && other != "legacy");
        graph.entry(top(module)).or_default().extend(others);
    }
    assert_eq!(find_cycle(&graph), None);
}

#[test]
fn no_engine_depends_on_another() {
    const ENGINES_AND_SERVICES: [&str; 6] = ["directory", "drbd", "mariadb", "postgresql", "redis", "services"];
    for name in ENGINES_AND_SERVICES.into_iter().chain(["part"]) {
        let used = dependencies(name);
        assert!(used.contains("config"), "{name}: the manifest was not understood");
        for other in ENGINES_AND_SERVICES {
            assert!(!used.contains(other), "{name} depends on {other}");
        }
    }
}

#[test]
fn lease_depends_only_on_config_and_replica() {
    assert_eq!(dependencies("lease").into_iter().collect::<Vec<_>>(), ["config", "replica"]);
}

/// Such a folder collects unrelated code.
#[test]
fn no_folder_is_called_shared() {
    let mut folders = vec![crates_folder().to_path_buf()];
    while let Some(folder) = folders.pop() {
        assert!(!folder.ends_with("shared"), "name {} after its subject", folder.display());
        folders.extend(fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()));
    }
}

#[test]
fn paths_outside_use_lines_are_read() {
    let code = "pub(in super::super) fn f() { super::super::c::g(super::d::E, crate::h::I) }";
    assert_eq!(named_paths("a::b", code).into_iter().collect::<Vec<_>>(), ["a::d::E", "c::g", "h::I"]);
}

#[test]
fn cycle_is_detected() {
    let graph = [("a", "b"), ("b", "c"), ("c", "b"), ("d", "a")];
    let graph = graph.map(|(from, to)| (from.to_string(), BTreeSet::from([to.to_string()]))).into();
    assert_eq!(find_cycle(&graph), Some(vec!["b".to_string(), "c".to_string()]));
    let mut found = BTreeSet::new();
    expand_paths("", "a::{b, c::{d, e}};", &mut found);
    assert_eq!(found.into_iter().collect::<Vec<_>>(), ["a::b", "a::c::d", "a::c::e"]);
}
