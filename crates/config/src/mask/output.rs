//! Masks passwords in the output of other programs, which reaches logs, alerts and witnesses. Unlike a word of the
//! configuration, such a text is mostly prose, so a value ends at the next space.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::{MASK, is_like_secret, remove_value, replace, short_options, url_password};

/// The endings of names whose value follows a colon or a space. Fewer words count than before `=`, because a unit or a
/// resource may be named keycloak.
const ENDINGS: [&str; 11] = [
    "password",
    "passwd",
    "_pass",
    "passphrase",
    "secret",
    "token",
    "_key",
    "api-key",
    "apikey",
    "secretkey",
    "privatekey",
];
/// These count anywhere in a name, as in `secret_key_base` and `password_hash`.
const STEMS: [&str; 8] =
    ["password_", "passwd_", "secret_", "secret-key", "secretkey", "token_", "api_key_", "private_key_"];
/// The endings of settings that only describe a secret.
const DESCRIPTIONS: [&str; 3] = ["file", "_path", "_encryption"];

/// After "password:", these words continue a sentence, as in "cannot set the password: no such user".
const PROSE: &str = "access authentication bad can cannot could empty error failed file invalid is missing must no not \
                     operation permission required the too unable wrong yes";

/// The text with a mask in place of each of the `known` values, and of whatever looks like a password.
#[must_use]
pub fn masked_output(text: &str, known: &[String]) -> String {
    // A value may contain another one.
    let mut known: Vec<&String> = known.iter().collect();
    known.sort_by_key(|value| core::cmp::Reverse(value.len()));
    let text = known.into_iter().fold(String::from(text), |text, value| remove_value(&text, value));
    let mut found: Vec<Range<usize>> =
        text.match_indices(['=', ':', ' ']).filter_map(|(at, sign)| value_after(&text, at, sign)).collect();
    let mut offset = 0;
    for word in text.split(|letter: char| letter.is_ascii_whitespace()) {
        found.extend(credentials(word).map(|secret| offset + secret.start..offset + secret.end));
        offset += word.len() + 1;
    }
    let mut offset = 0;
    for line in text.split('\n') {
        found
            .extend(short_options::attached(line).into_iter().map(|secret| offset + secret.start..offset + secret.end));
        offset += line.len() + 1;
    }
    found.retain(|secret| !secret.is_empty());
    found.sort_by_key(|secret| secret.start);
    replace(&text, found)
}

fn begins_with_prose(text: &str) -> bool {
    let word = text.split_whitespace().next().unwrap_or_default().trim_end_matches([')', ',', '.']);
    PROSE.split(' ').any(|prose| prose.eq_ignore_ascii_case(word))
}

fn names_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    ends_with(&ENDINGS) || (STEMS.iter().any(|stem| name.contains(stem)) && !ends_with(&DESCRIPTIONS))
}

/// The value after the `sign` at this offset, if the name before it is that of a secret.
fn value_after(text: &str, at: usize, sign: &str) -> Option<Range<usize>> {
    let (before, after) = (text.get(..at)?, text.get(at + 1..)?);
    let is_in_name = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '-');
    let is_spaced = sign == "=" && before.ends_with(' ');
    let before = if is_spaced { before.trim_end_matches(' ') } else { before };
    let name = before.trim_end_matches(['"', '\'']).rsplit(|letter| !is_in_name(letter)).next()?;
    let is_secret = match sign {
        "=" if is_spaced => names_secret(name),
        "=" => is_like_secret(name) || name.to_ascii_lowercase().ends_with("pwd"),
        ":" if name.eq_ignore_ascii_case("authorization") => {
            return Some(at + 1..at + 1 + after.find('\n').unwrap_or(after.len()));
        }
        ":" if before.ends_with('"') || !name.contains(|letter: char| letter.is_ascii_lowercase()) => {
            names_secret(name)
        }
        ":" => names_secret(name) && !begins_with_prose(after),
        _ => name.starts_with("--") && !after.starts_with('-') && names_secret(name),
    };
    let rest = if sign == ":" || is_spaced { after.trim_start_matches(' ') } else { after };
    // The path of a key file is no secret, and an error about that file needs it. A password may begin with a slash too.
    let is_path = rest.starts_with('/') && !name.to_ascii_lowercase().ends_with("password");
    if !is_secret || is_path || rest.starts_with(MASK) {
        return None;
    }
    let quote = rest.chars().next().filter(|first| matches!(first, '"' | '\''));
    let start = text.len() - rest.len() + usize::from(quote.is_some());
    let is_end = |letter: char| quote.map_or(letter.is_whitespace(), |quote| letter == quote || letter == '\n');
    Some(start..text.get(start..)?.find(is_end).map_or(text.len(), |end| start + end))
}

/// The password of a URL or of a connection string such as `user:SECRET@tcp(host)`, or a token in place of the user.
fn credentials(word: &str) -> Option<Range<usize>> {
    if !word.contains("://") && !word.contains("@tcp(") {
        return None;
    }
    url_password(word).or_else(|| {
        let start = word.find("https://")? + "https://".len();
        Some(start..start + word.get(start..)?.split('/').next()?.rfind('@')?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_masked_and_the_rest_of_the_message_stays() {
        for (text, shown) in [
            ("bad line DB_PASSWORD=hunter2 in .env", "bad line DB_PASSWORD=* in .env"),
            ("host=db password='two words' failed", "host=db password='*' failed"),
            ("unterminated: API_KEY=\"a b\nnext", "unterminated: API_KEY=\"*\nnext"),
            ("{\"user\": \"x\", \"token\": \"a b\"}", "{\"user\": \"x\", \"token\": \"*\"}"),
            ("SMTP_PASSWORD: hunter2 is too short", "SMTP_PASSWORD: * is too short"),
            ("DB_PASS: hunter2, PGPASSWORD=/hunter2", "DB_PASS: * PGPASSWORD=*"),
            ("é postgres://x:hunter2@db/web: refused", "é postgres://x:*@db/web: refused"),
            ("dial x:hunter2@tcp(db)/web", "dial x:*@tcp(db)/web"),
            ("fetch https://hunter2@git/x failed", "fetch https://*@git/x failed"),
            ("app --db-password hunter2 failed", "app --db-password * failed"),
            ("refused: -H X-Api-Key: hunter2 x", "refused: -H X-Api-Key: * x"),
            ("sent Authorization: Bearer hunter2", "sent Authorization:*"),
            ("line 3: password: hunter2 is too short", "line 3: password: * is too short"),
            ("db_password = 'a b', api_token = hunter2", "db_password = '*', api_token = *"),
            ("+ mysql -uroot -phunter2 shop\nls -p", "+ mysql -uroot -p* shop\nls -p"),
            ("secret_key_base: hunter2 is too short", "secret_key_base: * is too short"),
            ("{'password_hash': 'a b', secretKeyBase: hunter2 }", "{'password_hash': '*', secretKeyBase: * }"),
            ("API_KEY_2: hunter2, token_value = hunter2", "API_KEY_2: * token_value = *"),
            ("invalid value known-too, known", "invalid value *, *"),
        ] {
            let masked = masked_output(text, &["known".into(), "known-too".into()]);
            assert_eq!(masked.replace(MASK, "*"), shown);
            assert_eq!(masked_output(&masked, &[]), masked);
        }
    }

    #[test]
    fn prose_paths_and_names_stay() {
        for text in [
            "unit keycloak: cannot set the password: no such user",
            "Access denied for user 'x'@'db' (using password: YES)",
            "token-service: runs on a, password_encryption = md5, secret_file: x.txt",
            "mysqld: unknown option -p given\nx -pidfile y",
            "sslkey=/etc/x.key cannot be read; run apply --make-key on a",
            "image shop:2@sha256:ab, https://host:8080/@me, postgres://app@db",
        ] {
            assert_eq!(masked_output(text, &[]), text);
        }
    }
}
