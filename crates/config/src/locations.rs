//! Finds the file and line of each part, probe and script that a resource runs on this node, for messages about missing ones.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};

use super::diagnostic::Problems;
use super::params::{Name, Scope};
use super::probe::Probe;
use super::program::Part;
use super::resolve::{Layers, find_own_section};
use super::value::Value;
use super::{ConfigFiles, NodeName, syntax};

/// The source locations of parts, probes and scripts, as `FILE:LINE`.
#[derive(Clone, Debug, Default)]
pub struct SourceLocations(BTreeMap<(String, String), String>);

impl SourceLocations {
    /// Collects the locations from a valid configuration, as `node` resolves it.
    pub fn of(files: &ConfigFiles, node: &NodeName) -> Self {
        let (joined, starts) = (files.join(), files.starts());
        let lines = Problems::new(&joined.text, &starts);
        let mut problems = lines.clone();
        let file = syntax::parse(&joined, &mut problems);
        let location = |at: usize| {
            let line = lines.line(at);
            let name = line.file.as_deref().or_else(|| Some(starts.first()?.1));
            format!("{}:{}", name.unwrap_or_default(), line.number)
        };
        let here = find_own_section(&file, Scope::TopNode, node, &mut problems);
        let mut locations = Self::default();
        for section in file.sections(Scope::Resource) {
            let mut add = |key: String, at: usize| {
                locations.0.entry((section.name.clone(), key)).or_insert_with(|| location(at));
            };
            let own = find_own_section(section, Scope::ResourceNode, node, &mut problems);
            for line in own.into_iter().chain([section]).flat_map(|section| &section.parts) {
                add(line.part.to_string(), line.keyword.start);
            }
            for line in [section].into_iter().chain(own).flat_map(|section| &section.probes) {
                add(Self::probe_key(&line.probe), line.keyword.start);
            }
            let layers = Layers([own, Some(section), here, Some(&file)]);
            for name in [Name::Exec, Name::Fence, Name::Notify] {
                let setting = layers.find(name);
                if let Some((setting, Value::Path(path))) = setting.and_then(|of| Some((of, of.value.as_ref()?))) {
                    add(Self::script_key(setting.parameter.keyword, path), setting.span.start);
                }
            }
        }
        locations
    }

    /// The lookup key of a script.
    fn script_key(parameter: &str, path: &str) -> String {
        Part::Exec(path.into()).to_string().replacen("exec", parameter, 1)
    }

    /// The lookup key of a probe.
    fn probe_key(probe: &Probe) -> String {
        format!("probe {}", probe.line(true))
    }

    /// The location of the first `check` or `require` line that has this probe.
    pub fn probe(&self, resource: &str, probe: &Probe) -> Option<&str> {
        self.part(resource, &Self::probe_key(probe))
    }

    /// The location of a part, given as [`Part`] displays it, or of a script, given as `PARAMETER PATH`.
    pub fn part(&self, resource: &str, part: &str) -> Option<&str> {
        self.0.get(&(resource.into(), part.into())).map(String::as_str)
    }

    /// The location of the script that a parameter names: `exec`, `fence` or `notify`.
    pub fn path(&self, resource: &str, parameter: &str, path: &str) -> Option<&str> {
        self.part(resource, &Self::script_key(parameter, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned as _;
    use zeroize::Zeroizing;

    #[test]
    fn parts_and_scripts_are_located_by_file_and_line() {
        let text = |text: &str| Zeroizing::new(text.to_owned());
        let mut files = ConfigFiles::new("/one", text("fence /off\ninclude two\nnode a 192.0.2.1"));
        let include = files.next_include().unwrap();
        let two = "resource web {\n\n  unit nginx\n  process /x y\n exec /s.sh\n}\nresource db {\n on b { exec /b }\n on a {\n exec /a } }";
        files.add_included(&include, [("/two".to_owned(), text(two))]);
        let locations = SourceLocations::of(&files, &NodeName::new("a.lab").unwrap());
        let of = |part: &str| locations.part("web", part);
        assert_eq!([of("unit nginx"), of("process /x y"), of("unit other")], [Some("/two:3"), Some("/two:4"), None]);
        assert_eq!(locations.path("web", "exec", "/s.sh"), Some("/two:5"));
        assert_eq!(locations.path("web", "fence", "/off"), Some("/one:1"));
        assert_eq!((locations.path("db", "exec", "/a"), locations.path("db", "exec", "/b")), (Some("/two:10"), None));
    }
}
