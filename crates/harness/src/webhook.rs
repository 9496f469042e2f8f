//! A mock of ntfy and of a Slack-compatible chat. Paths under /hooks/ belong to the chat, which accepts only JSON with
//! a `text`. Any other path is a topic of ntfy, which takes the body as it is.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

#[derive(Clone, Default)]
pub struct Webhook {
    /// The path and the text of each accepted message.
    accepted: Arc<Mutex<Vec<(String, String)>>>,
    is_down: Arc<AtomicBool>,
}

impl Webhook {
    pub fn start(listener: TcpListener) -> Self {
        let webhook = Self::default();
        let server = webhook.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(&stream));
            }
        });
        webhook
    }

    pub fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::Relaxed);
    }

    pub fn messages(&self, path: &str) -> Vec<String> {
        self.accepted.lock().unwrap().iter().filter(|(to, _)| to == path).map(|(_, text)| text.clone()).collect()
    }

    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
        let path = header("POST ")?.split(' ').next()?.to_owned();
        let mut body = vec![0; header("Content-Length: ")?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let mut text = String::from_utf8(body).ok()?;
        if path.starts_with("/hooks/") {
            header("Content-Type: application/json")?;
            text = serde_json::from_str::<serde_json::Value>(&text).ok()?.get("text")?.as_str()?.to_owned();
        }
        let status = if self.is_down.load(Ordering::Relaxed) {
            "503 Unavailable"
        } else {
            self.accepted.lock().unwrap().push((path, text));
            "200 OK"
        };
        write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").ok()
    }
}
