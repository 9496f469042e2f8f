//! Connects to whichever address of a host accepts first.

use std::time::Duration;

use hastmon_config::time::HumanDuration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{self, Instant};

use crate::context::Context;
use crate::outcome::{Outcome, Step};

/// Head start of each address over the next, so that a silent one does not use up the timeout. RFC 8305's minimum.
const HEAD_START: Duration = Duration::from_millis(100);

pub(crate) async fn attempt(context: &Context, host: &str, port: u16) -> Step<String> {
    let start = Instant::now();
    connect(context, host, port).await?;
    Ok(format!("connected after {}", HumanDuration(start.elapsed())))
}

pub(crate) async fn connect(context: &Context, host: &str, port: u16) -> Step<TcpStream> {
    let mut race = Race::new();
    for address in context.resolve(host, port).await? {
        race.add(async move { Ok(TcpStream::connect(address).await?) });
        if let Ok(Some(stream)) = time::timeout(HEAD_START, race.next_success()).await {
            return Ok(stream);
        }
    }
    race.finish().await
}

/// Alternatives that run at the same time, of which one has to succeed. Dropping the race cancels them.
pub(crate) struct Race<T> {
    running: JoinSet<Step<T>>,
    error: Option<Outcome>,
}

impl<T: Send + 'static> Race<T> {
    pub(crate) fn new() -> Self {
        Self { running: JoinSet::new(), error: None }
    }

    pub(crate) fn add(&mut self, alternative: impl Future<Output = Step<T>> + Send + 'static) {
        self.running.spawn(alternative);
    }

    /// `None` once all alternatives have ended without success.
    async fn next_success(&mut self) -> Option<T> {
        while let Some(ended) = self.running.join_next().await {
            match ended {
                Ok(Ok(value)) => return Some(value),
                // An alternative that was skipped might have succeeded, so it outranks failures.
                Ok(Err(error)) if !matches!(self.error, Some(Outcome::Skipped(_))) => self.error = Some(error),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        None
    }

    pub(crate) async fn finish(mut self) -> Step<T> {
        let value = self.next_success().await;
        value.ok_or_else(|| self.error.unwrap_or_else(|| Outcome::Failed("no address to try".into())))
    }
}
