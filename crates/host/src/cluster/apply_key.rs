//! The credential of `apply`. The configuration, which every node has, holds only its public half.
//!
//! A node refuses a request without a proof, and attaches a challenge. The proof is the one message of Noise's pattern K,
//! from the apply key to a key that exists only for that challenge. It covers the request and the node's name, because a
//! witness has the cluster's secret and could pose as any node.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hastmon_cluster::call::failure;
use hastmon_core::time::Instant;
use hastmon_core::wire::nv::List;
use sha2::{Digest as _, Sha256};
use snow::params::DHChoice;
use snow::resolvers::{CryptoResolver as _, DefaultResolver};
use zeroize::Zeroizing;

use crate::config_file::secret_file;

/// The file beside the configuration that holds the private half.
const FILE: &str = "apply.key";
/// The file with the key that is being replaced.
const OLD_FILE: &str = "apply.key.old";
const PATTERN: &str = "Noise_K_25519_ChaChaPoly_SHA256";
/// An ephemeral key and an authentication tag.
const PROOF_BYTES: usize = 48;
/// How long a challenge is valid. It covers the time limit of a step twice.
const CHALLENGE_TIME: Duration = Duration::from_secs(60);
const WANTED: &str = "apply_key";
const CHALLENGE: &str = "challenge";
const ISSUED: &str = "challenge_time";
const PROOF: &str = "proof";

/// A private key.
pub struct ApplyKey(Zeroizing<[u8; 32]>);

impl fmt::Debug for ApplyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ApplyKey")
    }
}

impl ApplyKey {
    /// The key for any random text. The derivation must never change.
    pub fn new(secret: &str) -> Self {
        Self::derive(b"hastmon apply key", secret.as_bytes())
    }

    fn derive(first: &[u8], second: &[u8]) -> Self {
        Self(Zeroizing::new(Sha256::new_with_prefix(first).chain_update(second).finalize().into()))
    }

    /// The place of the key for the configuration at this path.
    pub fn path(config: &Path) -> PathBuf {
        config.with_file_name(FILE)
    }

    /// The keys that this host has.
    pub fn all(config: &Path) -> Result<Vec<Self>, String> {
        let paths = [FILE, OLD_FILE].map(|name| config.with_file_name(name));
        paths.iter().filter(|path| path.exists()).map(|path| Ok(Self::new(&secret_file::read_line(path)?))).collect()
    }

    fn public_bytes(&self) -> Vec<u8> {
        DefaultResolver.resolve_dh(&DHChoice::Curve25519).map_or_else(Vec::new, |mut pair| {
            pair.set(&*self.0);
            pair.pubkey().to_vec()
        })
    }

    /// The value of `apply_key`.
    pub fn public(&self) -> String {
        hastmon_core::config::hex(self.public_bytes())
    }

    /// The request with a proof, if the reply of `node` asks for this key.
    pub fn prove(&self, node: &str, request: &List, reply: &List) -> Option<List> {
        let challenge = reply.u8s(CHALLENGE).filter(|_| reply.str(WANTED) == Some(self.public().as_str()))?;
        let (request, mut proof) = (request.clone().with_u64(ISSUED, reply.u64(ISSUED)?), [0; PROOF_BYTES]);
        let mut handshake = self.handshake(challenge, &covered(node, &request))?.build_initiator().ok()?;
        handshake.write_message(&[], &mut proof).ok()?;
        Some(request.with_u8s(PROOF, &proof))
    }

    fn handshake<'a>(&'a self, other: &'a [u8], covered: &'a [u8]) -> Option<snow::Builder<'a>> {
        // The library panics if a key is too long.
        let other = <&[u8; 32]>::try_from(other).ok()?;
        let builder = snow::Builder::new(PATTERN.parse().ok()?).local_private_key(&*self.0).ok()?;
        builder.remote_public_key(other).ok()?.prologue(covered).ok()
    }
}

/// The bytes that a proof covers.
fn covered(node: &str, request: &List) -> Vec<u8> {
    let fields = request.pairs().filter(|(name, _)| *name != PROOF);
    fields.fold(List::new().with_str("to", node), |list, (name, value)| list.with(name, value.clone())).encode()
}

/// A daemon's side. An open challenge needs no state, so a caller without the key cannot displace one.
#[derive(Debug, Default)]
pub struct Verifier {
    /// The random value from which the keys of the challenges are derived.
    seed: Option<ApplyKey>,
    last_issued: u64,
    answered: BTreeSet<u64>,
}

impl Verifier {
    /// Accepts each proof once. `wanted` is the value of `apply_key`.
    ///
    /// # Errors
    /// The reply to send, with a new challenge.
    pub fn admit(&mut self, now: Instant, me: &str, wanted: &str, request: &List) -> Result<(), List> {
        let is_fresh = |issued: &u64| now.since(Instant::from_nanos(*issued)) < CHALLENGE_TIME;
        self.answered.retain(is_fresh);
        if let Some(issued) = request.u64(ISSUED).filter(is_fresh)
            && self.verify(issued, me, wanted, request).is_some()
            && self.answered.insert(issued)
        {
            return Ok(());
        }
        self.last_issued = now.as_nanos().max(self.last_issued.saturating_add(1));
        let key = self.key(self.last_issued).ok_or_else(|| failure("it cannot read random numbers"))?;
        let why = format!("it accepts a configuration only from a host whose file {FILE} belongs to its apply_key");
        let reply = failure(&why).with_str(WANTED, wanted);
        Err(reply.with_u64(ISSUED, self.last_issued).with_u8s(CHALLENGE, &key.public_bytes()))
    }

    fn key(&mut self, issued: u64) -> Option<ApplyKey> {
        if self.seed.is_none() {
            let mut random = Zeroizing::new([0; 32]);
            hastmon_sys::random::fill(random.as_mut_slice()).ok()?;
            self.seed = Some(ApplyKey(random));
        }
        self.seed.as_ref().map(|seed| ApplyKey::derive(&*seed.0, &issued.to_be_bytes()))
    }

    fn verify(&mut self, issued: u64, me: &str, wanted: &str, request: &List) -> Option<()> {
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let public: Vec<u8> = wanted.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        let proof = request.u8s(PROOF).filter(|proof| proof.len() == PROOF_BYTES)?;
        let mut handshake = self.key(issued)?.handshake(&public, &covered(me, request))?.build_responder().ok()?;
        handshake.read_message(proof, &mut []).ok().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_valid_once_for_one_request_to_one_daemon() {
        let (now, mut verifier) = (Instant::from_nanos(1), Verifier::default());
        let ([key, other], request) = (["one", "other"].map(ApplyKey::new), List::new().with_str("op", "apply"));
        let mut admit = |at, key: &ApplyKey, request: &List| verifier.admit(at, "b", &key.public(), request);
        let challenge = admit(now, &key, &request).unwrap_err();
        let proven = key.prove("b", &request, &challenge).unwrap();
        let with_other_key = other.prove("b", &request, &admit(now, &other, &request).unwrap_err()).unwrap();
        let for_witness = key.prove("w", &request, &challenge).unwrap();
        for wrong in [with_other_key, for_witness, proven.clone().with_str("files", "more")] {
            assert!(admit(now, &key, &wrong).is_err());
        }
        assert!(admit(now + CHALLENGE_TIME, &key, &proven).is_err());
        assert!(Verifier::default().admit(now, "b", &key.public(), &proven).is_err());
        assert!(admit(now, &key, &proven).is_ok());
        assert!(admit(now, &key, &proven).is_err());
        assert!(key.handshake(&[1; 99], &[]).is_none());
    }

    #[test]
    fn public_key_of_a_file_never_changes() {
        assert_eq!(ApplyKey::new("one").public(), "391a89430ae77be687dabbc691bd14d453ea7937f8b74ecd36ab47619ec5ba55");
    }
}
