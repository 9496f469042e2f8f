//! Answers the server's request for the superuser's password, from a password file in libpq's format.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;

use super::files;
use super::instance::Instance;
use super::processes::Postmaster;

/// The password exchange of one login.
pub(super) struct Password {
    file: PathBuf,
    /// The socket's directory, the port, the database and the user.
    key: [String; 4],
    /// The password, if it does not come from the file.
    known: Option<String>,
    scram: Option<ScramSha256>,
}

impl Password {
    pub(super) fn new(instance: &Instance, postmaster: &Postmaster, database: &str) -> Self {
        let file = instance.option("passfile").map_or_else(|| instance.account.home.join(".pgpass"), PathBuf::from);
        let directory = postmaster.socket.as_ref().and_then(|path| path.parent()?.to_str()).unwrap_or_default();
        let port = postmaster.port.unwrap_or_default().to_string();
        Self {
            file,
            key: [directory, &port, database, instance.superuser()].map(str::to_owned),
            known: None,
            scram: None,
        }
    }

    pub(super) fn known(user: &str, password: &str) -> Self {
        let key = ["", "", "", user].map(str::to_owned);
        Self { file: PathBuf::new(), key, known: Some(password.to_owned()), scram: None }
    }

    /// The reply to a message of the server; empty if none is needed.
    pub(super) fn reply(&mut self, message: &Message) -> io::Result<BytesMut> {
        let mut reply = BytesMut::new();
        match (message, &mut self.scram) {
            (Message::AuthenticationCleartextPassword, _) => frontend::password_message(&self.read()?, &mut reply)?,
            (Message::AuthenticationMd5Password(body), _) => {
                let hash = md5_hash(self.key[3].as_bytes(), &self.read()?, body.salt());
                frontend::password_message(hash.as_bytes(), &mut reply)?;
            }
            (Message::AuthenticationSasl(_), _) => {
                let scram = ScramSha256::new(&self.read()?, ChannelBinding::unsupported());
                frontend::sasl_initial_response(SCRAM_SHA_256, self.scram.insert(scram).message(), &mut reply)?;
            }
            (Message::AuthenticationSaslContinue(body), Some(scram)) => {
                scram.update(body.data())?;
                frontend::sasl_response(scram.message(), &mut reply)?;
            }
            (Message::AuthenticationSaslFinal(body), Some(scram)) => scram.finish(body.data())?,
            _ => {}
        }
        Ok(reply)
    }

    /// The message for a refused login, with the remedies.
    pub(super) fn explain(&self, why: &str) -> String {
        let (user, file) = (&self.key[3], self.file.display());
        format!(
            "cannot log in as {user}: {why}; admit it on the Unix socket in pg_hba.conf, put any password in {file} \
             (mode 600), or set superuser=NAME"
        )
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        if let Some(known) = &self.known {
            return Ok(known.clone().into_bytes());
        }
        let is_public = fs::metadata(&self.file).is_ok_and(|file| file.mode() & 0o077 != 0);
        let found = find(&files::text(&self.file), &self.key).filter(|_| !is_public);
        found.map(String::into_bytes).ok_or_else(|| io::Error::other("the server asks for a password"))
    }
}

/// The password of the first matching line. The host `localhost` also stands for the Unix socket.
fn find(text: &str, key: &[String; 4]) -> Option<String> {
    text.lines().map(fields).find_map(|line| {
        let fits = |(at, (field, wanted))| field == wanted || field == "*" || (at == 0 && field == "localhost");
        line.get(4).filter(|_| line.iter().zip(key).enumerate().all(fits)).cloned()
    })
}

fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut letters) = (Vec::new(), String::new(), line.chars());
    while let Some(letter) = letters.next() {
        match letter {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(letters.next().unwrap_or(letter)),
            _ => field.push(letter),
        }
    }
    fields.push(field);
    fields
}

/// Splits a connection string of `name=value` pairs into its password and the rest, which may be on a command line.
pub(super) fn split_conninfo(mut text: &str) -> Option<(String, Option<String>)> {
    let (mut rest, mut password) = (String::new(), None);
    while !text.trim().is_empty() {
        let (name, tail) = text.split_once('=').filter(|(name, _)| !name.contains(':'))?;
        let (tail, mut value) = (tail.trim_start(), String::new());
        let (is_quoted, mut letters) = (tail.starts_with('\''), tail.strip_prefix('\'').unwrap_or(tail).chars());
        while let Some(letter) = letters.next().filter(|at| if is_quoted { *at != '\'' } else { !at.is_whitespace() }) {
            value.push(if letter == '\\' { letters.next()? } else { letter });
        }
        match name.trim() {
            "password" => password = Some(value),
            "sslpassword" => return None,
            _ => rest += text.strip_suffix(letters.as_str())?,
        }
        text = letters.as_str();
    }
    Some((rest, password))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_has_the_password() {
        let key = ["/tmp", "5432", "postgres", "boss"].map(str::to_owned);
        for (text, expected) in [
            ("*:*:*:*:a\r\n*:*:*:boss:b", Some("a")),
            ("#*:*:*:*:a\n*:5433:*:*:b\nlocalhost:5432:postgres:boss:c\\:d\\\\", Some("c:d\\")),
            ("/tmp:*:*:boss:a", Some("a")),
            ("db:*:*:*:a\n*:*:*:app:b\n*:*:*:boss", None),
        ] {
            assert_eq!(find(text, &key).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn password_stays_off_the_command_line() {
        let split = split_conninfo(r"user='a b' password = 'it\'s so' host=h");
        assert_eq!(split, Some(("user='a b' host=h".to_owned(), Some("it's so".to_owned()))));
        assert_eq!(split_conninfo("postgresql://u:secret@h?port=1"), None);
    }
}
