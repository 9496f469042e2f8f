//! Reads an HTTP/1 response as leniently as curl does. Health responders are often shell scripts, whose output a strict
//! client rejects, and a probe that fails on a working service causes an outage.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader, Take};

use crate::outcome::{Outcome, Step};

/// Bytes of response headers, as in curl.
const MAX_HEADERS: u64 = 300 << 10;
/// Bytes of the body that are read. The message in `judge` names this limit.
const MAX_BODY: u64 = 1 << 20;

/// A response whose headers have been read.
pub(crate) struct Response<S> {
    pub(crate) status: u16,
    stream: Take<BufReader<S>>,
    is_chunked: bool,
    /// The bytes left of the body or of the current chunk. `None` if the body ends with the connection.
    left: Option<usize>,
}

impl<S: AsyncRead + Unpin> Response<S> {
    /// Reads up to the body of the final response.
    pub(crate) async fn read(stream: S) -> Step<Self> {
        let mut response = Self { status: 0, stream: BufReader::new(stream).take(0), is_chunked: false, left: None };
        while response.status < 200 {
            response.stream.set_limit(MAX_HEADERS);
            response.read_head().await?;
        }
        response.is_chunked &= !matches!(response.status, 204 | 304);
        if response.is_chunked || matches!(response.status, 204 | 304) {
            response.left = Some(0);
        }
        response.stream.set_limit(MAX_BODY);
        Ok(response)
    }

    async fn read_head(&mut self) -> Step<()> {
        let first = self.filled_line().await?;
        let first = first.ok_or_else(|| Outcome::Failed("connection closed without a complete response".into()))?;
        let status = first.strip_prefix("http/").and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok());
        self.status = status.filter(|code| (100..1000).contains(code)).ok_or_else(|| invalid("no status line"))?;
        (self.is_chunked, self.left) = (false, None);
        while let Some(line) = self.line().await?.filter(|line| !line.is_empty()) {
            match line.split_once(':') {
                Some(("content-length", value)) => self.left = value.trim().parse().ok(),
                Some(("transfer-encoding", value)) => self.is_chunked |= value.contains("chunked"),
                _ => {}
            }
        }
        if self.is_cut_off() { Err(invalid("the headers are too large")) } else { Ok(()) }
    }

    /// The next line, in lower case and without its ending. `None` at the end of the stream or at the limit.
    async fn line(&mut self) -> Step<Option<String>> {
        let mut line = Vec::new();
        or_closed(self.stream.read_until(b'\n', &mut line).await)?;
        let text = String::from_utf8_lossy(&line);
        Ok((!line.is_empty()).then(|| text.trim_end_matches(['\r', '\n']).to_ascii_lowercase()))
    }

    /// The next line that is not empty.
    async fn filled_line(&mut self) -> Step<Option<String>> {
        loop {
            match self.line().await? {
                Some(line) if line.is_empty() => {}
                other => return Ok(other),
            }
        }
    }

    /// Whether reading has ended at a limit.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.stream.limit() == 0
    }

    /// The next piece of the body.
    pub(crate) async fn next(&mut self) -> Step<Option<Vec<u8>>> {
        if self.is_chunked && self.left == Some(0) {
            let Some(line) = self.filled_line().await? else { return Ok(None) };
            let size = usize::from_str_radix(line.split(';').next().unwrap_or_default().trim(), 16);
            let size = size.map_err(|_| invalid("a chunk has no size"))?;
            (self.left, self.is_chunked) = (Some(size), size > 0);
        }
        if self.left == Some(0) {
            return Ok(None);
        }
        let buffer = or_closed(self.stream.fill_buf().await)?;
        let data = self.left.and_then(|left| buffer.get(..left)).unwrap_or(buffer).to_vec();
        self.stream.consume(data.len());
        self.left = self.left.map(|left| left - data.len());
        Ok((!data.is_empty()).then_some(data))
    }

    /// Reads the body until it has shown `text`, which must not be empty.
    pub(crate) async fn contains(&mut self, text: &[u8]) -> Step<bool> {
        let mut window = Vec::new();
        while let Some(data) = self.next().await? {
            window.extend_from_slice(&data);
            if window.windows(text.len()).any(|candidate| candidate == text) {
                return Ok(true);
            }
            // The text may continue in the next piece.
            window.drain(..window.len().saturating_sub(text.len()));
        }
        Ok(false)
    }
}

fn invalid(why: &str) -> Outcome {
    Outcome::Failed(format!("invalid HTTP response: {why}"))
}

/// Many servers close a TLS connection without announcing it. That is an ordinary end.
fn or_closed<T: Default>(read: io::Result<T>) -> Step<T> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(T::default()),
        other => other.map_err(|error| Outcome::from_error("cannot read the response", &error)),
    }
}
