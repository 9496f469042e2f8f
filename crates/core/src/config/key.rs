//! The shared key of a resource: an algorithm and a secret. Never shows the secret.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

pub use crate::wire::signature::{Algorithm, NotAnAlgorithm};

/// What signs the first message of a connection of protocol 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The hash function.
    pub algorithm: Algorithm,
    /// What only the nodes of the cluster know.
    pub secret: Secret,
    /// The secret before it, as long as another node may have nothing else. It is never in a file; protocol 0 does without.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Secret>,
}

impl Key {
    /// The key of a file.
    pub const fn new(algorithm: Algorithm, secret: Secret) -> Self {
        Self { algorithm, secret, former: None }
    }

    /// Whether it stands for the same in a file: secrets of before do not count.
    pub fn is_same(one: Option<&Self>, other: Option<&Self>) -> bool {
        one.map(Self::in_file) == other.map(Self::in_file)
    }

    const fn in_file(&self) -> (Algorithm, &Secret) {
        (self.algorithm, &self.secret)
    }

    /// All secrets that are good, that of the file first.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        core::iter::once(&self.secret).chain(&self.former)
    }
}

/// Which secret a node that has called has in its file, as the connection has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Theirs {
    /// That of the file here, or none is needed.
    Same,
    /// The one that was here before.
    Former,
    /// One that this node has not: both still have the one before.
    Unknown,
}

/// A secret: wiped when dropped, compared in constant time, never printed. Its clones share one copy.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(Arc<Zeroizing<String>>);

impl Secret {
    /// Takes the text of a secret. The caller keeps no copy.
    pub fn new(text: Zeroizing<String>) -> Self {
        Self(Arc::new(text))
    }

    /// The secret itself, to compute a signature and for nothing else.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes().ct_eq(other.as_bytes()).into()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::ToString;

    fn secret(text: &str) -> Secret {
        Secret::new(Zeroizing::new(text.into()))
    }

    #[test]
    fn every_algorithm_survives_its_name() {
        for algorithm in Algorithm::ALL {
            assert_eq!(algorithm.to_string().parse(), Ok(algorithm));
        }
        assert_eq!("md5".parse::<Algorithm>(), Err(NotAnAlgorithm));
    }

    #[test]
    fn a_secret_is_compared_by_its_bytes_and_never_printed() {
        assert_eq!(secret("one"), secret("one"));
        assert_ne!(secret("one"), secret("two"));
        assert_ne!(secret("one"), secret("on"));
        let key = Key::new(Algorithm::Sha1, secret("hunter2"));
        assert_eq!(format!("{key:?}"), "Key { algorithm: Sha1, secret: ***, former: None }");
    }

    #[test]
    fn a_key_reaches_the_worker_whole() {
        let key = Key::new(Algorithm::Sha256, secret("hunter2"));
        let text = serde_json::to_string(&key).unwrap();
        assert_eq!(serde_json::from_str::<Key>(&text).unwrap(), key);
    }
}
