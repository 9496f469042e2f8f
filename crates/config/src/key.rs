//! The shared key of a resource: an algorithm and a secret. Never shows the secret.

use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

/// The hash algorithm of a `key`. None is broken in a way that matters here, but none makes the signature of protocol 0
/// a proper MAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::IntoStaticStr)]
#[serde(rename_all = "UPPERCASE")]
#[strum(serialize_all = "UPPERCASE")]
pub enum Algorithm {
    /// 16 bytes.
    Md5,
    /// 20 bytes.
    Sha1,
    /// 32 bytes.
    Sha256,
    /// 20 bytes.
    Ripemd160,
}

impl Algorithm {
    /// All algorithms.
    pub const ALL: [Self; 4] = [Self::Md5, Self::Sha1, Self::Sha256, Self::Ripemd160];

    /// The name in the configuration.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Error: the name is not a known algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an algorithm: MD5, SHA1, SHA256 or RIPEMD160")]
pub struct NotAnAlgorithm;

impl FromStr for Algorithm {
    type Err = NotAnAlgorithm;

    fn from_str(name: &str) -> Result<Self, NotAnAlgorithm> {
        Self::ALL.into_iter().find(|algorithm| algorithm.as_str() == name).ok_or(NotAnAlgorithm)
    }
}

/// The shared key. In protocol 0 it signs the first message of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Key {
    /// The hash function.
    pub algorithm: Algorithm,
    /// The secret that all nodes of the cluster share.
    pub secret: Secret,
    /// The previous secret, kept while another node may not have the new one yet. It never comes from the
    /// configuration, and protocol 0 does not use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<Secret>,
}

impl Key {
    /// Creates a key as configured, without a previous secret.
    pub const fn new(algorithm: Algorithm, secret: Secret) -> Self {
        Self { algorithm, secret, former: None }
    }

    /// Whether both keys have the same configured algorithm and secret. Previous secrets are ignored.
    pub fn is_same(one: Option<&Self>, other: Option<&Self>) -> bool {
        one.map(Self::configured) == other.map(Self::configured)
    }

    const fn configured(&self) -> (Algorithm, &Secret) {
        (self.algorithm, &self.secret)
    }

    /// All accepted secrets, the configured one first.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        core::iter::once(&self.secret).chain(&self.former)
    }
}

/// Which secret a connecting peer has configured, as shown by its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretMatch {
    /// The same secret as this node, or no secret is needed.
    Same,
    /// This node's previous secret.
    Former,
    /// A secret that this node does not have. Both nodes still share the previous one.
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

    /// The raw secret. Use it only to compute signatures.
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
    fn algorithm_names_round_trip() {
        for algorithm in Algorithm::ALL {
            assert_eq!(algorithm.to_string().parse(), Ok(algorithm));
        }
        assert_eq!("md5".parse::<Algorithm>(), Err(NotAnAlgorithm));
    }

    #[test]
    fn secret_is_compared_by_bytes_and_never_printed() {
        assert_eq!(secret("one"), secret("one"));
        assert_ne!(secret("one"), secret("two"));
        assert_ne!(secret("one"), secret("on"));
        let key = Key::new(Algorithm::Sha1, secret("hunter2"));
        assert_eq!(format!("{key:?}"), "Key { algorithm: Sha1, secret: ***, former: None }");
    }

    #[test]
    fn key_round_trips_through_json() {
        let key = Key::new(Algorithm::Sha256, secret("hunter2"));
        let text = serde_json::to_string(&key).unwrap();
        assert_eq!(serde_json::from_str::<Key>(&text).unwrap(), key);
    }
}
