//! Signs a request to EC2 with Signature Version 4. curl can do that only from version 7.75 on.

use hastmon_core::config::hex;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::digest::Output;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::credentials::Keys;

fn hmac(key: &[u8], text: &str) -> Output<Sha256> {
    // HMAC accepts a key of any length.
    Hmac::<Sha256>::new_from_slice(key).map(|mac| mac.chain_update(text).finalize().into_bytes()).unwrap_or_default()
}

/// The headers of a POST. `time` has the form `20260102T030405Z`.
pub(super) fn headers(keys: &Keys, region: &str, url: &str, time: &str, body: &str) -> Vec<(&'static str, String)> {
    let (host, path) = url.split_once("://").and_then(|(_, rest)| rest.split_once('/')).unwrap_or_default();
    let mut headers = vec![("host", host.to_owned()), ("x-amz-date", time.to_owned())];
    headers.extend(keys.session.as_ref().map(|token| ("x-amz-security-token", token.as_str().to_owned())));
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines = headers.iter().map(|(name, value)| format!("{name}:{value}")).collect::<Vec<_>>().join("\n");
    let request = format!("POST\n/{path}\n\n{lines}\n\n{names}\n{}", hex(Sha256::digest(body)));
    let scope = format!("{}/{region}/ec2/aws4_request", time.split('T').next().unwrap_or_default());
    let mut key = Zeroizing::new(["AWS4", keys.secret.as_str()].concat().into_bytes());
    for word in scope.split('/') {
        key = Zeroizing::new(hmac(&key, word).to_vec());
    }
    let signature = hmac(&key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(Sha256::digest(request))));
    let proof = format!("Credential={}/{scope}, SignedHeaders={names}, Signature={}", keys.id, hex(signature));
    headers.push(("Authorization", format!("AWS4-HMAC-SHA256 {proof}")));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_that_of_botocore() {
        let secret = |text: &str| Zeroizing::new(text.to_owned());
        let keys = Keys { id: "id".into(), secret: secret("secret"), session: Some(secret("token")) };
        let url = "https://ec2.eu-west-1.amazonaws.com/";
        let signed = headers(&keys, "eu-west-1", url, "20260102T030405Z", "Action=DescribeAddresses");
        assert!(signed[3].1.ends_with("=8ffe5a5a8c639e121a1d811995f238473baa33e23d97fa534e633e5904fa64af"));
    }
}
