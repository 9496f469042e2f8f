//! Finds passwords inside a word of the configuration: in a list of mount options, a connection string, a URL or a whole
//! command. [`shown`] is the rule for everything that is displayed.

pub(super) mod output;
pub(super) mod short_options;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use self::short_options::Scanner;
use super::secret::MASK;

/// A shorter value is masked only together with its name or its `@`. By itself it is too likely to be a part of other
/// words.
pub(super) const MIN_BARE_LEN: usize = 4;

/// Whether a parameter or option of this name holds a secret.
pub fn is_like_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["pass", "secret", "token", "key", "credential"].iter().any(|part| name.contains(part))
}

/// Whether the argument after this one is a secret, as in `--password VALUE`.
pub(super) fn announces_secret(argument: &str) -> bool {
    argument.starts_with('-') && !argument.contains('=') && is_like_secret(argument)
}

/// A program and its arguments, with the mask in place of each secret.
pub(super) fn masked_arguments(words: &[String]) -> Vec<String> {
    let mut is_secret = false;
    let shown = |word: &String| {
        let hidden = without_secret(word, is_secret);
        is_secret = announces_secret(word);
        hidden.unwrap_or_else(|| masked(word))
    };
    words.iter().map(shown).collect()
}

/// The masked form of a program argument, or `None` if it is not a named secret.
pub(super) fn without_secret(text: &str, is_secret: bool) -> Option<String> {
    let name = text.split_once('=').map(|(name, _)| name).filter(|name| is_like_secret(name));
    let name = name.filter(|name| !is_secret && secrets(name).is_empty());
    name.map(|name| format!("{name}={MASK}")).or_else(|| is_secret.then(|| String::from(MASK)))
}

/// The word with each password replaced by the mask.
pub(super) fn shown(word: &str) -> String {
    replace(word, all_secrets(word, &mut Scanner::default()))
}

/// The word with only its [`secrets`] masked.
fn masked(word: &str) -> String {
    replace(word, secrets(word))
}

fn replace(word: &str, secrets: Vec<Range<usize>>) -> String {
    let (mut shown, mut from) = (String::new(), 0);
    for secret in secrets {
        if secret.start >= from {
            shown.extend([word.get(from..secret.start).unwrap_or_default(), MASK]);
        }
        from = from.max(secret.end);
    }
    shown + word.get(from..).unwrap_or_default()
}

/// Masks the passwords of `word` wherever a message repeats them.
pub(super) fn remove_from(message: &str, word: &str) -> String {
    let (secrets, words) = (all_secrets(word, &mut Scanner::default()), [word.into()]);
    if secrets.is_empty() {
        return message.into();
    }
    let values = secrets.into_iter().filter_map(|secret| word.get(secret)).chain(short_options::values(&words));
    values.fold(message.replace(word, &shown(word)), |message, value| remove_value(&message, value))
}

/// Masks the passwords among a program's arguments wherever a message repeats them.
pub(super) fn remove_arguments(message: String, words: &[String]) -> String {
    let message = short_options::values(words).fold(message, |message, value| remove_value(&message, value));
    words.iter().zip(words.iter().skip(1)).fold(message, |message, (before, word)| {
        let is_secret = announces_secret(before) && !word.starts_with('-');
        if is_secret { remove_value(&message, word) } else { remove_from(&message, word) }
    })
}

/// Masks one password wherever a message repeats it.
pub(super) fn remove_value(message: &str, value: &str) -> String {
    // The path of a key file is no secret, and an error about that file needs it.
    if value.len() < MIN_BARE_LEN || value.starts_with('/') { message.into() } else { message.replace(value, MASK) }
}

/// The [`secrets`] of a word, and the passwords of a command or URL in it. `scanner` has read the words before it.
pub(super) fn all_secrets(word: &str, scanner: &mut Scanner) -> Vec<Range<usize>> {
    let (mut found, lower) = (secrets(word), word.to_ascii_lowercase());
    let after = |name: &str| lower.find(name).map(|at| at + name.len());
    // The end of these depends on the program that reads them.
    let open = [scanner.secret_start(word), after("authorization:"), after("community="), after_long_option(word)];
    found.extend(open.into_iter().flatten().map(|start| start..word.len()));
    for (at, _) in word.match_indices("://") {
        let start = at + "://".len();
        let url = word.get(start..).and_then(|rest| rest.split([' ', '"', '\'']).next()).unwrap_or_default();
        // A token can take the place of the user, and a query can have a signature under any name.
        let user =
            url.split('/').next().and_then(|host| host.rsplit_once('@')).filter(|(it, _)| !it.contains([':', '%']));
        found.extend(user.map(|(user, _)| start..start + user.len()));
        found.extend(url.find('?').map(|query| start + query + 1..start + url.len()));
    }
    found.retain(|secret| !secret.is_empty());
    found.sort_by_key(|secret| secret.start);
    found
}

/// The offset of the value in `--password VALUE`, within a whole command.
fn after_long_option(command: &str) -> Option<usize> {
    let mut offset = 0;
    for piece in command.split(' ') {
        offset += piece.len() + 1;
        let value = command.get(offset..)?;
        if piece.starts_with("--") && announces_secret(piece) && !value.starts_with(['-', '/']) {
            return Some(offset);
        }
    }
    None
}

/// The byte ranges of the passwords in options and URLs, ordered by their start. They may overlap.
pub(super) fn secrets(word: &str) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> = Vec::new();
    let mut from = 0;
    for (equals, _) in word.match_indices('=') {
        if let Some(secret) = (equals >= from).then(|| option_value(word, equals)).flatten() {
            from = secret.end;
            found.push(secret);
        }
    }
    found.extend(url_password(word));
    found.retain(|secret| !secret.is_empty());
    found.sort_by_key(|secret| secret.start);
    found
}

/// The secret in the option whose `=` is at `equals`: `password=SECRET`, or `username=NAME%SECRET` as mount.cifs takes
/// it.
fn option_value(word: &str, equals: usize) -> Option<Range<usize>> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let name = word.get(..equals)?.rsplit(|c| !is_in_name(c)).next()?.to_ascii_lowercase();
    let (start, is_user) = (equals + 1, matches!(name.as_str(), "user" | "username"));
    if !is_user && !is_like_secret(&name) && name != "pwd" {
        return None;
    }
    let rest = word.get(start..)?;
    let value = rest.get(..value_len(rest))?;
    if value.starts_with('/') && (name.ends_with("file") || name == "credentials") {
        return None;
    }
    let skipped = if is_user { value.find('%').map_or(value.len(), |sign| sign + 1) } else { 0 };
    Some(start + skipped..start + value.len())
}

/// A value ends at a comma, unless that is doubled or in quotes.
fn value_len(rest: &str) -> usize {
    let quote = rest.chars().next().filter(|first| matches!(first, '"' | '\''));
    let mut is_quoted = false;
    let mut characters = rest.char_indices().peekable();
    while let Some((at, character)) = characters.next() {
        is_quoted ^= Some(character) == quote;
        if character == ',' && !is_quoted && characters.next_if(|(_, next)| *next == ',').is_none() {
            return at;
        }
    }
    rest.len()
}

/// The password in `scheme://NAME:SECRET@host`, `//NAME%SECRET@host` or `NAME:SECRET@host`.
fn url_password(word: &str) -> Option<Range<usize>> {
    let end = word.rfind('@')?;
    let before = word.get(..end)?;
    let slashes = before.find("//").map(|at| at + 2);
    let start = slashes.unwrap_or(0);
    let (user, password) = before.get(start..)?.split_once(|c| c == ':' || (c == '%' && slashes.is_some()))?;
    // In `host:/export@snapshot` and `https://host:8080/@me` the sign belongs to a path.
    let is_path = password.split_once('/').is_some_and(|(port, _)| port.bytes().all(|byte| byte.is_ascii_digit()));
    (!user.contains(['/', '[']) && !is_path).then_some(end - password.len()..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_masked_and_the_rest_stays() {
        for (word, shown) in [
            ("username=x,password=hunter2,vers=3.0", "username=x,password=*,vers=3.0"),
            ("pass=a,,b,ro", "pass=*,ro"),
            ("PASSWORD=\"a,b\",password2=c=d", "PASSWORD=*,password2=*"),
            ("user=dom/x%hunter2,ro", "user=dom/x%*,ro"),
            ("name=admin,secret=AQD+x/y==", "name=admin,secret=*"),
            ("host=db password=two words", "host=db password=*"),
            ("https://x:hun@t/er2@dav.example/share", "https://x:*@dav.example/share"),
            ("//x%hunter2@nas/share", "//x%*@nas/share"),
            ("curlftpfs#x:hunter2@host", "curlftpfs#x:*@host"),
            ("postgres://x:a@db/web?sslpassword=b", "postgres://x:*@db/web?sslpassword=*"),
        ] {
            assert_eq!(masked(word).replace(MASK, "*"), shown);
        }
    }

    #[test]
    fn words_without_a_password_stay() {
        for word in [
            "noatime,subvol=@home",
            "credentials=/etc/cifs,secretfile=/etc/ceph/x,sec=krb5,user=x",
            "x@host:/srv",
            "nas:/pool@today",
            "[2001:db8::1]:/a@b",
            "https://host:8080/@me",
            "/dev/disk/by-path/pci-0000:00:1f@2",
        ] {
            assert_eq!(masked(word), word);
        }
    }
}
