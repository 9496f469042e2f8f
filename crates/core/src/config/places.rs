//! Finds the file and line of each part and script that a resource runs on this node, for messages about missing ones.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};

use super::diagnostic::Problems;
use super::params::{Name, Place};
use super::program::Part;
use super::resolve::{Layers, find_here};
use super::value::Value;
use super::{Files, NodeName, syntax};

/// The source locations of parts and scripts, as `FILE:LINE`.
#[derive(Clone, Debug, Default)]
pub struct Places(BTreeMap<(String, String), String>);

impl Places {
    /// Collects the locations from a valid configuration, as `node` resolves it.
    pub fn of(files: &Files, node: &NodeName) -> Self {
        let (joined, starts) = (files.join(), files.starts());
        let lines = Problems::new(&joined.text, &starts);
        let mut problems = lines.clone();
        let file = syntax::parse(&joined, &mut problems);
        let place = |at: usize| {
            let line = lines.line(at);
            let name = line.file.as_deref().or_else(|| Some(starts.first()?.1));
            format!("{}:{}", name.unwrap_or_default(), line.number)
        };
        let here = find_here(&file, Place::TopNode, node, &mut problems);
        let mut places = Self::default();
        for section in file.sections(Place::Resource) {
            let mut add = |what: String, at: usize| {
                places.0.entry((section.name.clone(), what)).or_insert_with(|| place(at));
            };
            for line in &section.parts {
                add(line.part.to_string(), line.keyword.start);
            }
            let own = find_here(section, Place::ResourceNode, node, &mut problems);
            let layers = Layers([own, Some(section), here, Some(&file)]);
            for name in [Name::Exec, Name::Fence, Name::Notify] {
                let setting = layers.find(name);
                if let Some((setting, Value::Path(path))) = setting.and_then(|of| Some((of, of.value.as_ref()?))) {
                    add(Self::script(setting.parameter.word, path), setting.span.start);
                }
            }
        }
        places
    }

    /// The lookup key of a script.
    fn script(parameter: &str, path: &str) -> String {
        Part::Exec(path.into()).to_string().replacen("exec", parameter, 1)
    }

    /// The location of a part, given as [`Part`] displays it, or of a script, given as `PARAMETER PATH`.
    pub fn part(&self, resource: &str, part: &str) -> Option<&str> {
        self.0.get(&(resource.into(), part.into())).map(String::as_str)
    }

    /// The location of the script that a parameter names: `exec`, `fence` or `notify`.
    pub fn path(&self, resource: &str, parameter: &str, path: &str) -> Option<&str> {
        self.part(resource, &Self::script(parameter, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::borrow::ToOwned as _;
    use zeroize::Zeroizing;

    #[test]
    fn each_part_and_script_is_found_in_its_file_and_line_as_this_node_reads_it() {
        let text = |text: &str| Zeroizing::new(text.to_owned());
        let mut files = Files::new("/one", text("fence /off\ninclude two\nnode a 192.0.2.1"));
        let include = files.next_include().unwrap();
        let two = "resource web {\n\n  unit nginx\n  process /x y\n exec /s.sh\n}\nresource db {\n on b { exec /b }\n on a {\n exec /a } }";
        files.found(&include, [("/two".to_owned(), text(two))]);
        let places = Places::of(&files, &NodeName::new("a.lab").unwrap());
        let of = |part: &str| places.part("web", part);
        assert_eq!([of("unit nginx"), of("process /x y"), of("unit other")], [Some("/two:3"), Some("/two:4"), None]);
        assert_eq!(places.path("web", "exec", "/s.sh"), Some("/two:5"));
        assert_eq!(places.path("web", "fence", "/off"), Some("/one:1"));
        assert_eq!((places.path("db", "exec", "/a"), places.path("db", "exec", "/b")), (Some("/two:10"), None));
    }
}
