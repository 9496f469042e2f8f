//! Names of files, which are the same on all nodes.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The endings of the files in which a SQLite database keeps changes.
pub(super) const JOURNALS: [&str; 2] = ["-wal", "-journal"];
/// The ending of the file through which its connections share memory.
pub(super) const SHARED_MEMORY: &str = "-shm";

/// Any bytes. In JSON, each byte is the character with that number.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bytes(pub(super) Vec<u8>);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match str::from_utf8(&self.0) {
            Ok(text) if text.is_ascii() => to.serialize_str(text),
            _ => to.serialize_str(&self.0.iter().copied().map(char::from).collect::<String>()),
        }
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        if text.is_ascii() {
            return Ok(Self(text.into_bytes()));
        }
        text.chars().map(u8::try_from).collect::<Result<_, _>>().map(Self).map_err(serde::de::Error::custom)
    }
}

/// The escaped name of a tree, followed by a path within it. The empty key is the parent of all trees.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Bytes")]
pub(super) struct Key(Bytes);

impl TryFrom<Bytes> for Key {
    type Error = &'static str;

    fn try_from(bytes: Bytes) -> Result<Self, Self::Error> {
        let leaves_tree = bytes.0.split(|byte| *byte == b'/').any(|name| matches!(name, b"" | b"." | b".."));
        if leaves_tree { Err("invalid file name") } else { Ok(Self(bytes)) }
    }
}

impl Key {
    fn of(bytes: &[u8]) -> Self {
        Self(Bytes(bytes.to_vec()))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0.0
    }

    pub(super) fn join(&self, name: &[u8]) -> Self {
        if self.bytes().is_empty() { Self::of(name) } else { Self(Bytes([self.bytes(), b"/", name].concat())) }
    }

    fn cut(&self, slash: Option<usize>) -> Option<(&[u8], &[u8])> {
        self.bytes().get(..slash?).zip(self.bytes().get(slash? + 1..))
    }

    /// The parent and the last name. Listings are in the order of this pair.
    pub(super) fn split(&self) -> (&[u8], &[u8]) {
        self.cut(self.bytes().iter().rposition(|byte| *byte == b'/')).unwrap_or((b"", self.bytes()))
    }

    /// The tree, and the path within it.
    pub(super) fn in_tree(&self) -> (&[u8], &[u8]) {
        self.cut(self.bytes().iter().position(|byte| *byte == b'/')).unwrap_or((self.bytes(), b""))
    }

    /// The names that lead from the top of the tree to the file.
    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.bytes().split(|byte| *byte == b'/').skip(1)
    }

    pub(super) fn parent(&self) -> Self {
        Self::of(self.split().0)
    }

    pub(super) fn is_root(&self) -> bool {
        !self.bytes().contains(&b'/')
    }

    pub(super) fn is_within(&self, top: &Self) -> bool {
        matches!(self.bytes().strip_prefix(top.bytes()), Some([] | [b'/', ..]))
    }

    /// This key after `from`, which contains it, was renamed.
    pub(super) fn moved(&self, from: &Self, to: &Self) -> Self {
        Self(Bytes([to.bytes(), self.bytes().get(from.bytes().len()..).unwrap_or_default()].concat()))
    }

    pub(super) fn with_suffix(&self, suffix: &str) -> Self {
        Self(Bytes([self.bytes(), suffix.as_bytes()].concat()))
    }

    /// This name without its ending `-wal`, `-journal` or `-shm`, if it has one. The caller must check whether that
    /// file is a SQLite database.
    pub(super) fn database(&self) -> Option<Self> {
        let mut suffixes = JOURNALS.iter().chain([&SHARED_MEMORY]);
        let base = suffixes.find_map(|suffix| self.bytes().strip_suffix(suffix.as_bytes()))?;
        Self::try_from(Bytes(base.to_vec())).ok().filter(|key| !key.is_root())
    }

    /// The three names that a SQLite database, its `-wal` and its `-journal` have if this name is one of them. The
    /// files need not exist.
    pub(super) fn family(&self) -> Vec<Self> {
        let main = self.database().filter(|_| !self.bytes().ends_with(SHARED_MEMORY.as_bytes()));
        let main = main.unwrap_or_else(|| self.clone());
        let [log, journal] = JOURNALS.map(|suffix| main.with_suffix(suffix));
        vec![main, log, journal]
    }
}

impl std::borrow::Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_from_a_peer_cannot_leave_its_tree() {
        for name in ["", "/etc", "t/..", "t/../x", "t//x", "t/./x", "t/"] {
            assert!(Key::try_from(Bytes(name.into())).is_err(), "{name}");
        }
        assert_eq!(Key::default().join(b"t/..-wal").database(), None);
    }
}
