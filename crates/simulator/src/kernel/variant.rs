//! The configurations that a simulated `apply` chooses between. They differ only in the script or in the port of the
//! database, so other faults can edit the rest of the file independently.

use hastmon_core::config::{Config, Part, Program};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Variant {
    #[default]
    First,
    Second,
    /// The file is valid, but the resource or the database server cannot start with it.
    Broken,
}

impl Variant {
    /// The directory of the script. All have the same length.
    const fn directory(self) -> &'static str {
        match self {
            Self::First => "/bin/",
            Self::Second => "/opt/",
            Self::Broken => "/bad/",
        }
    }

    const fn port(self) -> Option<&'static str> {
        match self {
            Self::First => None,
            Self::Second => Some("5433"),
            Self::Broken => Some("80"),
        }
    }

    pub(crate) fn of(program: &Program) -> Self {
        let matches = |variant: &Self| match program {
            Program::Script(path) => path.starts_with(variant.directory()),
            Program::Parts(parts) => matches!(
                &parts[..],
                [Part::Replicated { options, .. }] if options.first().map(|(_, port)| port.as_str()) == variant.port()
            ),
        };
        [Self::Second, Self::Broken].into_iter().find(matches).unwrap_or_default()
    }

    pub(crate) fn write_to(self, config: &mut Config) {
        for resource in &mut config.resources {
            match &mut resource.exec {
                Program::Script(path) => path.replace_range(..self.directory().len(), self.directory()),
                Program::Parts(parts) => {
                    let [Part::Replicated { options, .. }] = &mut parts[..] else { unreachable!("only one part") };
                    *options = Vec::from_iter(self.port().map(|port| ("port".to_string(), port.to_string())));
                }
            }
        }
    }
}
