//! Decides which version of each image a node starts, and when the user's name for it moves. Does no I/O.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::goal::Goal;
use super::image::Image;
use super::surroundings::Surroundings;
use super::survey::Survey;

/// The versions of the node that has last started the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Manifest {
    pub(super) node: String,
    /// The cluster's record on that node. The entries are at least as new.
    pub(super) generation: u64,
    /// By service.
    pub(super) entries: BTreeMap<String, Entry>,
    pub(super) surroundings: Surroundings,
    /// These versions have started successfully.
    pub(super) is_up: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Entry {
    pub(super) version: String,
    /// The user's name, by which a container of this version was created.
    pub(super) name: Option<String>,
    /// The image's ID on that node, if it has a container.
    pub(super) id: Option<String>,
    /// The name has moved on to the version of another service.
    pub(super) is_outrun: bool,
}

/// The last version of a service that has started successfully. The user's name moves to each such version, so that
/// `compose up` after a failover starts the same as before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Followed {
    pub(super) version: String,
    pub(super) settings: String,
    /// The version that the name had afterwards, or when this node was last the primary. The user has put any other one on
    /// the standby.
    pub(super) named: Option<String>,
    /// The name, if hastmon has created it on this node.
    pub(super) created_name: Option<String>,
    /// The version that has kept the name, because a container that hastmon does not run uses it.
    pub(super) foreign: Option<String>,
}

/// The stored state of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    pub(super) manifest: Manifest,
    /// By service.
    pub(super) followed: BTreeMap<String, Followed>,
    /// The IDs of the containers that were here when another node had last started the resource.
    pub(super) outdated: Vec<String>,
}

impl Memory {
    /// The versions that have last begun to start. A manifest can arrive before the record that reflects it.
    pub(super) fn recorded(&self, goal: &Goal) -> BTreeMap<String, String> {
        let Manifest { node, generation, entries, .. } = &self.manifest;
        if goal.is_standby() && *node == goal.last_node && *generation >= goal.generation && !entries.is_empty() {
            return entries.iter().map(|(service, entry)| (service.clone(), entry.version.clone())).collect();
        }
        goal.recorded.clone()
    }

    /// Whether the containers of a part show the versions that count. On the last primary, even stopped ones do: the user
    /// may have upgraded them without hastmon.
    pub(super) fn counts(&self, goal: &Goal, survey: &Survey, is_new: bool) -> bool {
        let are_current =
            !survey.containers.is_empty() && survey.containers.iter().all(|id| !self.outdated.contains(id));
        (survey.is_started && (goal.is_primary || is_new)) || (goal.has_last_started() && are_current)
    }
}

/// The facts about one service on this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub(super) service: String,
    /// The name by which a start refers to the image, and the image that has it.
    pub(super) name: Option<String>,
    pub(super) named: Option<Image>,
    /// The image of a container that counts: see [`Memory::counts`]. So does one that a unit starts again.
    pub(super) running: Option<Image>,
    pub(super) recorded: Option<String>,
    /// A start on this node can use the recorded version.
    pub(super) has_recorded: bool,
    /// The service was added to the file of a stack whose other services have a record, and has never been started.
    pub(super) is_unstarted: bool,
}

/// The image for the next start of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Image(Image),
    Recorded(String),
    Missing,
    /// A new service may be a migration, so it waits for an order.
    Skipped,
}

impl Choice {
    pub(super) fn version(&self) -> Option<&String> {
        match self {
            Self::Image(Image { version, .. }) | Self::Recorded(version) => Some(version),
            Self::Missing | Self::Skipped => None,
        }
    }
}

/// The effect of an order to upgrade on one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Upgrade {
    None,
    To(Image),
    /// The name still refers to the version from before the last upgrade.
    Back(Image),
    /// The file names a new image, which this node lacks.
    Lacking,
}

impl Seen {
    /// The choice without an order. The core bars a node whose choice differs from the record.
    pub(super) fn choice(&self) -> Choice {
        match (&self.running, &self.recorded, &self.named) {
            (Some(running), ..) => Choice::Image(running.clone()),
            (None, Some(recorded), _) if self.has_recorded => Choice::Recorded(recorded.clone()),
            _ if self.is_unstarted => Choice::Skipped,
            (None, _, Some(named)) => Choice::Image(named.clone()),
            (None, _, None) => Choice::Missing,
        }
    }

    /// `is_last`: this node has last started the resource, so its names are those that the user works with.
    pub(super) fn upgrade(&self, memory: &Memory, is_last: bool) -> Upgrade {
        let (entry, followed) = (memory.manifest.entries.get(&self.service), memory.followed.get(&self.service));
        let names = entry.and_then(|entry| entry.name.as_ref()).zip(self.name.as_ref());
        let is_renamed = names.is_some_and(|(old, new)| !Image::is_same_name(old, new));
        let Some(named) = self.named.clone() else {
            return if is_last && (is_renamed || self.is_unstarted) { Upgrade::Lacking } else { Upgrade::None };
        };
        match followed {
            _ if self.recorded.is_none() => Upgrade::To(named),
            // A build may have changed only the settings.
            _ if self.recorded.as_ref() == Some(&named.version) => {
                let is_rebuilt = self.running.as_ref().is_some_and(|running| !running.is_like(&named));
                if is_last && is_rebuilt { Upgrade::To(named) } else { Upgrade::None }
            }
            Some(followed) if followed.version == named.version => Upgrade::Back(named),
            Some(followed) if !is_renamed && followed.foreign.as_ref() == Some(&named.version) => {
                if self.has_recorded {
                    Upgrade::None
                } else {
                    Upgrade::Back(named)
                }
            }
            _ if is_last => Upgrade::To(named),
            // The name was moved for another service.
            _ if self.has_recorded && memory.manifest.entries.values().any(|other| other.version == named.version) => {
                Upgrade::None
            }
            Some(followed) if followed.named.as_ref() == Some(&named.version) => {
                if self.has_recorded {
                    Upgrade::None
                } else {
                    Upgrade::Back(named)
                }
            }
            None if entry.is_some() => Upgrade::Back(named),
            Some(_) | None => Upgrade::To(named),
        }
    }
}

/// Whether a name that refers to `present` is to move to `kept`, which has started successfully.
pub(super) fn name_moves(present: &Image, kept: &Image, followed: Option<&Followed>, is_last: bool) -> bool {
    let is_of =
        |followed: &Followed, image: &Image| followed.version == image.version && followed.settings == image.settings;
    if present.is_like(kept) || followed.is_some_and(|followed| is_of(followed, kept)) {
        return false;
    }
    // On the last primary, any other image is the next upgrade.
    !is_last || followed.is_some_and(|followed| is_of(followed, present))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(version: &str) -> Image {
        Image { id: format!("id{version}"), version: version.into(), settings: String::new(), layers: Vec::new() }
    }

    /// Version 2 is recorded.
    fn seen(named: Option<&str>, has_recorded: bool) -> Seen {
        let (service, name, recorded) = ("web".into(), Some("shop".into()), Some("2".into()));
        Seen { service, name, named: named.map(image), recorded, has_recorded, ..Seen::default() }
    }

    fn memory(followed: &str, named: &str) -> Memory {
        let entry =
            Entry { version: "2".into(), name: Some("docker.io/library/shop:latest".into()), ..Entry::default() };
        let followed = Followed { version: followed.into(), named: Some(named.into()), ..Followed::default() };
        let manifest = Manifest { entries: [("web".into(), entry)].into(), ..Manifest::default() };
        Memory { manifest, followed: [("web".into(), followed)].into(), ..Memory::default() }
    }

    #[test]
    fn recorded_version_starts_whatever_the_name_refers_to() {
        for named in [None, Some("1"), Some("2"), Some("3")] {
            assert_eq!(seen(named, true).choice(), Choice::Recorded("2".into()));
        }
        assert_eq!(seen(Some("1"), false).choice(), Choice::Image(image("1")));
        assert_eq!(seen(None, false).choice(), Choice::Missing);
        assert_eq!(Seen { running: Some(image("3")), ..seen(None, true) }.choice(), Choice::Image(image("3")));
        assert_eq!(Seen { recorded: None, is_unstarted: true, ..seen(Some("1"), false) }.choice(), Choice::Skipped);
    }

    #[test]
    fn order_takes_only_an_image_that_the_user_has_put_there() {
        for (named, followed, is_last, expected) in [
            ("3", ["2", "2"], false, Upgrade::To(image("3"))),
            ("3", ["2", "2"], true, Upgrade::To(image("3"))),
            ("2", ["2", "2"], true, Upgrade::None),
            // The user returns to version 1 after version 2 has worked.
            ("1", ["2", "2"], true, Upgrade::To(image("1"))),
            // Version 2 has not finished its start.
            ("1", ["1", "1"], false, Upgrade::Back(image("1"))),
            ("1", ["1", "1"], true, Upgrade::Back(image("1"))),
            ("7", ["2", "7"], false, Upgrade::None),
        ] {
            let memory = memory(followed[0], followed[1]);
            assert_eq!(seen(Some(named), true).upgrade(&memory, is_last), expected, "{named} {followed:?} {is_last}");
        }
        let fresh = Memory { followed: BTreeMap::new(), ..memory("", "") };
        assert_eq!(seen(Some("1"), true).upgrade(&fresh, false), Upgrade::Back(image("1")));
    }

    #[test]
    fn name_that_others_use_is_no_order() {
        let mut shared = memory("2", "2");
        shared.manifest.entries.insert("blog".into(), Entry { version: "3".into(), ..Entry::default() });
        assert_eq!(seen(Some("3"), true).upgrade(&shared, false), Upgrade::None);
        assert_eq!(seen(Some("3"), true).upgrade(&shared, true), Upgrade::To(image("3")));
        shared.followed.get_mut("web").unwrap().foreign = Some("1".into());
        assert_eq!(seen(Some("1"), true).upgrade(&shared, true), Upgrade::None);
        let renamed = Seen { name: Some("shop:1".into()), ..seen(Some("1"), true) };
        assert_eq!(renamed.upgrade(&shared, true), Upgrade::To(image("1")));
    }

    #[test]
    fn stopped_container_counts_only_if_no_other_node_has_started_since() {
        let memory = Memory { outdated: vec!["old".into()], ..Memory::default() };
        let counts = |last: &str, id: &str| {
            let goal = Goal { node: "a".into(), last_node: last.into(), ..Goal::default() };
            memory.counts(&goal, &Survey { containers: vec![id.into()], ..Survey::default() }, false)
        };
        assert!(counts("a", "new") && !counts("a", "old") && !counts("b", "new"));
    }

    #[test]
    fn order_is_refused_only_for_a_new_name_without_an_image() {
        let renamed = Seen { name: Some("shop:3".into()), ..seen(None, true) };
        assert_eq!(renamed.upgrade(&memory("2", "2"), true), Upgrade::Lacking);
        assert_eq!(renamed.upgrade(&memory("2", "2"), false), Upgrade::None);
        assert_eq!(seen(None, true).upgrade(&memory("2", "2"), true), Upgrade::None);
    }

    #[test]
    fn name_follows_each_upgrade_once_and_spares_a_pull_on_the_primary() {
        let moves = |present, followed: &str, is_last| {
            name_moves(&image(present), &image("2"), memory(followed, "").followed.get("web"), is_last)
        };
        assert!(moves("1", "1", false) && moves("1", "1", true) && moves("3", "1", false));
        assert!(!moves("3", "1", true) && !moves("3", "2", false) && !moves("2", "1", false));
    }

    #[test]
    fn manifest_outranks_only_an_older_record_of_its_own_node() {
        let recorded = |node: &str, generation| {
            let mut memory = memory("1", "1");
            (memory.manifest.node, memory.manifest.generation) = (node.into(), generation);
            let recorded = [("web".into(), "1".into())].into();
            let goal = Goal { node: "b".into(), last_node: "a".into(), generation: 5, recorded, ..Goal::default() };
            memory.recorded(&goal).remove("web").unwrap()
        };
        assert_eq!([recorded("a", 5), recorded("a", 4), recorded("c", 9)], ["2", "1", "1"]);
    }

    #[test]
    fn stored_state_keeps_its_fields() {
        let old = r#"{"manifest":{"node":"a","generation":3,"entries":{"s/web":{"version":"1a","name":"shop","id":"f"}},
            "surroundings":{"host_names":{"s/web#1":"ab"},"networks":{"proxy":{"options":["--internal"],"addresses":[]}}},
            "is_up":true},"followed":{"s/web":{"version":"1a","settings":"2b","named":"1a","created_name":"shop"}}}"#;
        hastmon_testing::golden::assert_kept(old, &serde_json::json!(serde_json::from_str::<Memory>(old).unwrap()));
    }
}
