//! The replica helper's connection. It is kept, so that it works when all others are in use. It is also kept while the
//! server is busy, because each new one would wait in the server's queue and count towards `maxclients`.

use std::time::Duration;

use hastmon_sys::program::now;

use super::client::{Client, Error, Info};

#[derive(Default)]
pub(super) struct Session {
    /// The connection, unless the caller of [`query`](Self::query) has it.
    pub(super) client: Option<Client>,
    is_logged_in: bool,
    /// When the reply to an abandoned command last arrived. Its content is outdated, but a slow command has ended.
    pub(super) late_reply_at: Duration,
}

impl Session {
    /// Asks for the server's state.
    pub(super) fn query(
        &mut self,
        deadline: Duration,
        open: impl FnOnce() -> Result<Client, Error>,
        log_in: &dyn Fn(&mut Client) -> Result<(), Error>,
    ) -> Result<(Client, Info), Error> {
        if let Some(mut client) = self.client.take() {
            client.deadline = deadline;
            let answer = self.ask(client, log_in);
            if answer.is_ok() || self.client.is_some() {
                return answer;
            }
        }
        self.is_logged_in = false;
        self.ask(open()?, log_in)
    }

    fn ask(
        &mut self,
        mut client: Client,
        log_in: &dyn Fn(&mut Client) -> Result<(), Error>,
    ) -> Result<(Client, Info), Error> {
        match self.exchange(&mut client, log_in) {
            Ok(info) => Ok((client, info)),
            Err(error) => {
                if error.is_busy() || client.is_reply_due() {
                    self.client = Some(client);
                }
                Err(error)
            }
        }
    }

    fn exchange(
        &mut self,
        client: &mut Client,
        log_in: &dyn Fn(&mut Client) -> Result<(), Error>,
    ) -> Result<Info, Error> {
        if client.is_reply_due() {
            client.receive()?;
            self.late_reply_at = now();
        }
        if !self.is_logged_in {
            log_in(client)?;
        }
        let info = client.info()?;
        self.is_logged_in = true;
        Ok(info)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Takes one step for each entry, after the server has sent that entry. A second connection fails the test.
    /// Returns each step's offset, and all requests.
    fn play(replies: &[&str]) -> (Vec<Option<u64>>, String) {
        let (ours, mut server) = UnixStream::pair().unwrap();
        let (mut ours, mut session, mut offsets) = (Some(ours), Session::default(), Vec::new());
        for reply in replies {
            server.write_all(reply.as_bytes()).unwrap();
            let deadline = now() + Duration::from_secs(600);
            let open = || {
                let stream = ours.take().expect("only one connection is opened");
                let client = Client::new(stream.try_clone().unwrap(), deadline).unwrap();
                // A missing reply times out at once.
                stream.set_nonblocking(true).unwrap();
                Ok(client)
            };
            match session.query(deadline, open, &|client: &mut Client| client.call(&["AUTH"]).map(drop)) {
                Ok((client, info)) => {
                    session.client = Some(client);
                    offsets.push(Some(info.offset()));
                }
                Err(_) => offsets.push(None),
            }
        }
        drop(session);
        let mut requests = String::new();
        server.read_to_string(&mut requests).unwrap();
        (offsets, requests)
    }

    #[test]
    fn busy_server_gets_one_connection_and_its_late_reply_is_not_reported() {
        let (old, new) = ("+master_repl_offset:1\r\n", "+master_repl_offset:2\r\n");
        let (offsets, requests) = play(&[&format!("+OK\r\n{old}"), "", "", "-BUSY\r\n", "", &format!("{old}{new}")]);
        assert_eq!(offsets, [Some(1), None, None, None, None, Some(2)]);
        assert_eq!(["AUTH", "INFO"].map(|command| requests.matches(command).count()), [1, 4]);
    }

    #[test]
    fn login_waits_on_one_connection() {
        assert_eq!(play(&["", "", "+OK\r\n+OK\r\n+master_repl_offset:1\r\n"]).0, [None, None, Some(1)]);
    }

    #[test]
    fn replica_with_modules_is_asked_twice_only_at_first() {
        let text = "master_port:1\r\nmodule:name=json,ver=1";
        let info = format!("${}\r\n{text}\r\n", text.len());
        let (offsets, requests) = play(&[&format!("+OK\r\n{info}{info}"), &info, &info]);
        assert_eq!(offsets, [Some(0); 3]);
        assert_eq!(["INFO", "all"].map(|word| requests.matches(word).count()), [4, 3]);
    }
}
