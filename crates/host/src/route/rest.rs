//! Requests to a JSON API with a bearer token. curl makes them, so the host's certificates and proxy settings apply.

use std::path::Path;

use hastmon_core::route::{Call, Fault, FaultKind};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use zeroize::Zeroizing;

use super::client::{self, Client};
use crate::config_file::secret_file;

pub(super) const CURL: Client = Client { program: "curl", package: "curl" };
/// `-q` must be first, and ignores the user's .curlrc. No redirect is followed, so the token reaches no other host.
const OPTIONS: &str =
    "-q --silent --show-error --globoff --connect-timeout 4 --max-time 8 --max-filesize 4000000 --config -";
/// The exit codes of curl for a failed lookup of the proxy or the host, a failed connection, and a timeout.
const NO_ANSWER: [i32; 4] = [5, 6, 7, 28];

/// The base URL of an API, unless the line has `api=`.
pub(super) struct Rest(pub(super) &'static str);

impl Rest {
    pub(super) fn get(&self, call: &Call, path: &str) -> Result<Value, Fault> {
        self.request(call, "GET", path, None)
    }

    pub(super) fn send(&self, call: &Call, method: &str, path: &str, body: &Value) -> Result<Value, Fault> {
        self.request(call, method, path, Some(body))
    }

    fn request(&self, call: &Call, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Fault> {
        let file = call.route.token_file().unwrap_or_default();
        let token = secret_file::read_line(Path::new(file)).map_err(Fault::denied)?;
        let token = token.trim();
        if !is_token(token) {
            return Err(Fault::denied(format!("{file} must hold the token and nothing else")));
        }
        let base = call.route.option("api").unwrap_or(self.0).trim_end_matches('/');
        let body = body.map(Value::to_string);
        let mut arguments = vec!["--request", method];
        if let Some(body) = &body {
            arguments.extend(["--header", "Content-Type: application/json", "--data-raw", body.as_str()]);
        }
        let bearer = Zeroizing::new(["Bearer ", token].concat());
        let (status, body) = curl(&format!("{base}{path}"), &arguments, &[("Authorization", bearer.as_str())])?;
        parse(&status, &body.replace(token, "********"))
    }
}

/// Whether a secret can be sent in a header as it is.
pub(super) fn is_token(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '"' | '\\'))
}

/// Makes one request, and returns the HTTP status and the body. The headers appear in no argument.
pub(super) fn curl(
    url: &str,
    arguments: &[&str],
    headers: &[(&str, &str)],
) -> Result<(String, Zeroizing<String>), Fault> {
    let mut command = CURL.command()?;
    command.args(OPTIONS.split(' ')).args(arguments).args(["--write-out", "\n%{http_code}", "--url", url]);
    let lines: Vec<&str> =
        headers.iter().flat_map(|&(name, value)| ["header = \"", name, ": ", value, "\"\n"]).collect();
    let ended = client::run(&mut command, &Zeroizing::new(lines.concat()))?;
    let output = Zeroizing::new(ended.output);
    match ended.code {
        Some(0) => {
            let (body, status) = output.rsplit_once('\n').unwrap_or_default();
            Ok((status.to_owned(), Zeroizing::new(body.to_owned())))
        }
        Some(code) if NO_ANSWER.contains(&code) => Err(Fault::unreachable(ended.error)),
        _ => Err(Fault::unavailable(ended.error)),
    }
}

fn parse(status: &str, body: &str) -> Result<Value, Fault> {
    let value = serde_json::from_str::<Value>(body);
    let kind = match (status.parse(), &value) {
        (Ok(200..300), Ok(value)) => return Ok(value.clone()),
        (Ok(429), _) => FaultKind::Limited,
        // Without JSON, the answer is that of a proxy or a firewall in front of the API.
        (Ok(400 | 401 | 403 | 404), Ok(_)) => FaultKind::Denied,
        _ => FaultKind::Unavailable,
    };
    let value = value.unwrap_or_default();
    let message = ["/error/message", "/errors/0/message", "/message"].iter().find_map(|at| value.pointer(at)?.as_str());
    Err(Fault { kind, text: format!("the API answers HTTP {status}: {}", message.unwrap_or("no known message")) })
}

/// The string or number at a JSON pointer, or an empty text.
pub(super) fn text(value: &Value, pointer: &str) -> String {
    match value.pointer(pointer) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Number(number)) => number.to_string(),
        _ => String::new(),
    }
}

/// The list at a JSON pointer. An answer without it says nothing about the route.
pub(super) fn list<'a>(value: &'a Value, pointer: &str) -> Result<&'a [Value], Fault> {
    let found = value.pointer(pointer).and_then(Value::as_array);
    found.map(Vec::as_slice).ok_or_else(|| Fault::unavailable(format!("the API's answer lacks {pointer}")))
}

/// The list at a JSON pointer, which may be absent.
pub(super) fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    list(value, pointer).unwrap_or_default()
}

/// Escapes a word for a URL.
pub(super) fn escape(word: &str) -> String {
    const UNSAFE: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(word, UNSAFE).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_api_itself_can_deny_a_request() {
        let kind = |status, body| parse(status, body).err().map(|fault| fault.kind);
        assert_eq!(kind("201", "{}"), None);
        assert_eq!(kind("401", "{}"), Some(FaultKind::Denied));
        assert_eq!(kind("429", ""), Some(FaultKind::Limited));
        for (status, body) in
            [("403", "<html>"), ("200", "<html>"), ("423", "{}"), ("422", "{}"), ("503", "{}"), ("", "")]
        {
            assert_eq!(kind(status, body), Some(FaultKind::Unavailable), "{status}");
        }
    }
}
