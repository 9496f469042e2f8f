//! The serialized form of [`Part::Replicated`](super::Part::Replicated), which processes of different releases exchange:
//! `{"KIND":{"KEY":PATH,"options":[...]}}`. Each kind has its own key for the path.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::de::Error as _;
use serde::ser::SerializeStruct as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::super::params::ReplicatedKind;

type Options = Vec<(String, String)>;

struct Written<'a> {
    key: &'static str,
    path: &'a str,
    options: &'a [(String, String)],
}

impl Serialize for Written<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_struct("Replicated", 2)?;
        fields.serialize_field(self.key, self.path)?;
        fields.serialize_field("options", self.options)?;
        fields.end()
    }
}

#[derive(Deserialize)]
struct Read {
    #[serde(alias = "directory", alias = "config", alias = "disk")]
    path: String,
    options: Options,
}

pub(super) fn write<S: Serializer>(
    kind: &ReplicatedKind,
    path: &str,
    options: &[(String, String)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map([(kind, Written { key: kind.row().json_key, path, options })])
}

pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(ReplicatedKind, String, Options), D::Error> {
    let mut entries = BTreeMap::<ReplicatedKind, Read>::deserialize(deserializer)?.into_iter();
    match (entries.next(), entries.next()) {
        (Some((kind, Read { path, options })), None) => Ok((kind, path, options)),
        _ => Err(D::Error::custom("a part has exactly one kind")),
    }
}
