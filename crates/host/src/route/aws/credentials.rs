//! Finds the keys for EC2 where AWS's own client looks: in the environment, in its files, or from the instance's role.

use std::env;
use std::path::{Path, PathBuf};

use hastmon_core::route::Fault;
use serde_json::Value;
use zeroize::Zeroizing;

use super::super::client::{self, Client};
use super::super::read_credentials;
use super::super::rest::{curl, is_token};

const AWS: Client = Client { program: "aws", package: "awscli" };
const METADATA_SERVICE: &str = "http://169.254.169.254";
/// The names of the keys in a profile. The environment has them in capitals.
const KEY_NAMES: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];
/// The settings of a profile that only AWS's own client can turn into keys.
const INDIRECT: [&str; 3] = ["role_arn", "credential_process", "sso_role_name"];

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

    fn from_json(text: &str, session_name: &str) -> Option<Self> {
        let found: Value = serde_json::from_str(text).ok()?;
        Self::new(
            ["AccessKeyId", "SecretAccessKey", session_name].map(|name| Some(found.get(name)?.as_str()?.to_owned())),
        )
    }

    /// Hides the token in an error, which may repeat the request. The secret is never sent.
    pub(super) fn mask(&self, text: &str) -> String {
        self.session.as_ref().map_or_else(|| text.to_owned(), |token| text.replace(token.as_str(), "********"))
    }
}

/// Returns the keys. A faulty token file is never replaced by the instance's role.
pub(super) fn load(token_file: Option<&str>) -> Result<Keys, Fault> {
    if let Some(keys) =
        Keys::new(KEY_NAMES.map(|name| env::var(name.to_uppercase()).ok())).filter(|_| token_file.is_none())
    {
        return Ok(keys);
    }
    let profile = env::var("AWS_PROFILE").unwrap_or_else(|_| "default".to_owned());
    let credentials = token_file.map_or_else(|| own_file("AWS_SHARED_CREDENTIALS_FILE", "credentials"), PathBuf::from);
    let files = [credentials, own_file("AWS_CONFIG_FILE", "config")].map(|path| read_credentials(&path).ok());
    let setting = |name: &str| files.iter().flatten().find_map(|file| setting_in(file, &profile, name));
    if INDIRECT.iter().any(|name| setting(name).is_some()) {
        return from_own_client(token_file);
    }
    match (Keys::new(KEY_NAMES.map(setting)), token_file) {
        (Some(keys), _) => Ok(keys),
        (None, Some(path)) => {
            Err(Fault::denied(format!("{path} lacks aws_access_key_id or aws_secret_access_key in [{profile}]")))
        }
        (None, None) => from_role(),
    }
}

fn own_file(variable: &str, name: &str) -> PathBuf {
    let home = env::var("HOME").unwrap_or_else(|_| "/root".to_owned());
    env::var_os(variable).map_or_else(|| Path::new(&home).join(".aws").join(name), PathBuf::from)
}

fn setting_in(file: &str, profile: &str, name: &str) -> Option<String> {
    let headings = [format!("[{profile}]"), format!("[profile {profile}]")];
    let lines = file.lines().map(str::trim).skip_while(|line| !headings.iter().any(|it| line.starts_with(it.as_str())));
    let mut pairs =
        lines.skip(1).take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once(['=', ':']));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().to_owned())
}

fn from_own_client(token_file: Option<&str>) -> Result<Keys, Fault> {
    let mut command = AWS.command()?;
    if let Some(path) = token_file {
        command.envs([("AWS_SHARED_CREDENTIALS_FILE", path), ("AWS_EC2_METADATA_DISABLED", "true")]);
    }
    let ended = client::run(command.args(["configure", "export-credentials"]), "")?;
    let why = || {
        Fault::unavailable(format!("aws configure export-credentials (version 2.9 or later) fails: {}", ended.error))
    };
    Keys::from_json(&ended.output, "SessionToken").ok_or_else(why)
}

fn from_role() -> Result<Keys, Fault> {
    let missing = || Fault::denied("there are no credentials: give the instance a role, or add token_file=PATH");
    if env::var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err(missing());
    }
    let service = env::var("AWS_EC2_METADATA_SERVICE_ENDPOINT").unwrap_or_else(|_| METADATA_SERVICE.to_owned());
    let failed = |why: &str| Fault::unavailable(format!("cannot read the instance's role: {why}"));
    let ask = |method: &str, path: &str, header: (&str, &str)| -> Result<Zeroizing<String>, Fault> {
        let url = format!("{}/latest/{path}", service.trim_end_matches('/'));
        let (status, body) =
            curl(&url, &["--noproxy", "*", "--request", method], &[header]).map_err(|fault| failed(&fault.text))?;
        match status.as_str() {
            "200" => Ok(body),
            "403" | "404" => Err(missing()),
            _ => Err(failed(&format!("HTTP {status}"))),
        }
    };
    let token = ask("PUT", "api/token", ("X-aws-ec2-metadata-token-ttl-seconds", "60"))?;
    if !is_token(token.trim()) {
        return Err(failed("the answer has no token"));
    }
    let (path, header) = ("meta-data/iam/security-credentials/", ("X-aws-ec2-metadata-token", token.trim()));
    let role = ask("GET", path, header)?;
    let keys = ask("GET", &format!("{path}{}", role.trim()), header)?;
    Keys::from_json(&keys, "Token").ok_or_else(|| failed("the answer has no keys"))
}
