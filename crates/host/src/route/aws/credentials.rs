//! Finds the keys for EC2 where AWS's own client looks: in the environment, in its files, or from the instance's role.

use std::env;
use std::path::{Path, PathBuf};

use hastmon_core::route::Fault;
use serde_json::Value;
use zeroize::Zeroizing;

use super::super::read_credentials;
use super::super::rest::{curl, is_token};

const METADATA_SERVICE: &str = "http://169.254.169.254";
/// In a container, the answer with the token may never arrive.
const METADATA_TIMEOUT_S: &str = "2";
/// The names of the keys in a profile. The environment has them in capitals.
const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
/// The settings that only AWS's own client applies. The environment has them in capitals, after `AWS_`.
const FOREIGN_SETTINGS: &str = "role_arn credential_process sso_role_name login_session default_profile credential_file \
    container_credentials_relative_uri container_credentials_full_uri security_token aws_security_token \
    ec2_metadata_service_endpoint_mode ca_bundle endpoint_url endpoint_url_ec2 services use_fips_endpoint \
    use_dualstack_endpoint";

pub(super) struct Keys {
    pub(super) id: String,
    pub(super) secret: Zeroizing<String>,
    /// The token that comes with temporary keys.
    pub(super) session: Option<Zeroizing<String>>,
}

impl Keys {
    fn new(values: [Option<String>; 3]) -> Option<Self> {
        let [id, secret, session] = values.map(|value| value.filter(|value| is_token(value)));
        Some(Self { id: id?, secret: Zeroizing::new(secret?), session: session.map(Zeroizing::new) })
    }

    fn from_json(text: &str) -> Option<Self> {
        let found: Value = serde_json::from_str(text).ok()?;
        Self::new(["AccessKeyId", "SecretAccessKey", "Token"].map(|name| Some(found.get(name)?.as_str()?.to_owned())))
    }

    /// Hides the token in an error, which may repeat the request. The secret is never sent.
    pub(super) fn mask(&self, text: &str) -> String {
        self.session.as_ref().map_or_else(|| text.to_owned(), |token| text.replace(token.as_str(), "********"))
    }
}

/// Returns the keys, or `None` if AWS's own client must make the request. A faulty token file is never replaced by the
/// instance's role.
pub(super) fn load(token_file: Option<&str>) -> Result<Option<Keys>, Fault> {
    let profile = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    let credentials =
        token_file.map_or_else(|| own_file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), PathBuf::from);
    let files = [credentials, own_file("AWS_CONFIG_FILE", ".aws/config")].map(|path| read_credentials(&path).ok());
    let setting = |name: &str| {
        let in_files = || files.iter().flatten().find_map(|file| setting_in(file, &profile, name));
        env::var(format!("AWS_{}", name.to_uppercase())).ok().or_else(in_files)
    };
    if FOREIGN_SETTINGS.split(' ').any(|name| setting(name).is_some()) {
        return Ok(None);
    }
    let keys = Keys::new(KEY_NAMES.map(|name| env::var(name.to_uppercase()).ok())).or_else(|| {
        files.iter().flatten().find_map(|file| Keys::new(KEY_NAMES.map(|name| setting_in(file, &profile, name))))
    });
    let has_boto_file = own_file("BOTO_CONFIG", ".boto").exists() || Path::new("/etc/boto.cfg").exists();
    match (keys, token_file) {
        (Some(keys), _) => Ok(Some(keys)),
        (None, Some(path)) => {
            Err(Fault::denied(format!("{path} lacks aws_access_key_id or aws_secret_access_key in [{profile}]")))
        }
        (None, None) if has_boto_file || profile != "default" => Ok(None),
        (None, None) => {
            from_role(setting("ec2_metadata_service_endpoint").as_deref().unwrap_or(METADATA_SERVICE)).map(Some)
        }
    }
}

fn own_file(variable: &str, name: &str) -> PathBuf {
    let home = env::var("HOME").unwrap_or_else(|_| "/root".to_owned());
    env::var_os(variable).map_or_else(|| Path::new(&home).join(name), PathBuf::from)
}

fn setting_in(file: &str, profile: &str, name: &str) -> Option<String> {
    let headings = [format!("[{profile}]"), format!("[profile {profile}]")];
    let lines = file.lines().map(str::trim).skip_while(|line| !headings.iter().any(|it| line.starts_with(it.as_str())));
    let mut pairs =
        lines.skip(1).take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(['=', ':']));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
}

fn from_role(service: &str) -> Result<Keys, Fault> {
    let missing = || Fault::denied("there are no credentials: give the instance a role, or add token_file=PATH");
    if env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(missing());
    }
    let failed = |why: &str| Fault::unavailable(format!("cannot read the instance's role: {why}"));
    let ask = |method: &str, path: &str, headers: &[(&str, &str)]| -> Result<Zeroizing<String>, Fault> {
        let url = format!("{}/latest/{path}", service.trim_end_matches('/'));
        let (status, body) =
            curl(&url, &["--noproxy", "*", "--max-time", METADATA_TIMEOUT_S, "--request", method], headers)
                .map_err(|fault| failed(&fault.text))?;
        match status.as_str() {
            "200" => Ok(body),
            "403" | "404" => Err(missing()),
            _ => Err(failed(&format!("HTTP {status}"))),
        }
    };
    // Version 1 of the service needs no token.
    let token = ask("PUT", "api/token", &[("X-aws-ec2-metadata-token-ttl-seconds", "60")]).unwrap_or_default();
    let header = is_token(token.trim()).then_some(("X-aws-ec2-metadata-token", token.trim()));
    let path = "meta-data/iam/security-credentials/";
    let role = ask("GET", path, header.as_slice())?;
    let keys = ask("GET", &format!("{path}{}", role.trim()), header.as_slice())?;
    Keys::from_json(&keys).ok_or_else(|| failed("the answer has no keys"))
}
