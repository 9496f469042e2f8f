//! Connects to the first address of a name that answers ("happy eyeballs", RFC 8305), so that a firewall that drops
//! packets to one address blocks no other. Decides only the order and timing of the attempts.

use std::future::{pending, poll_fn};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// The delay before the next address is tried in parallel; after a failure it is tried at once. Cluster nodes answer
/// sooner, and the shortest usual `timeout` allows several attempts.
const HEAD_START: Duration = Duration::from_millis(50);
/// After one address has refused, the others get this long to succeed. Then it is better to report the refusal and
/// retry, because hastmon may be starting on that host.
const AFTER_REFUSAL: Duration = Duration::from_millis(500);
/// The maximum number of addresses tried. A node has one or two in each network.
const MAX_TRIED: usize = 16;

/// Orders the addresses so that IPv4 and IPv6 alternate, because a network that drops one address usually drops the
/// whole IP version.
pub(super) fn interleave_families(ips: impl IntoIterator<Item = IpAddr>) -> Vec<IpAddr> {
    let ips: Vec<IpAddr> = ips.into_iter().collect();
    let begins = ips.first().is_some_and(IpAddr::is_ipv4);
    let (one, other): (Vec<IpAddr>, Vec<IpAddr>) = ips.into_iter().partition(|ip| ip.is_ipv4() == begins);
    let (mut one, mut other) = (one.into_iter(), other.into_iter());
    let mut ordered = Vec::new();
    while ordered.len() < MAX_TRIED {
        let next = [one.next(), other.next()];
        if next == [None; 2] {
            break;
        }
        ordered.extend(next.into_iter().flatten());
    }
    ordered
}

/// Returns the result of the first attempt that succeeds, and cancels the others. `None` if there are no attempts.
pub(super) async fn first_success<T, F>(calls: impl IntoIterator<Item = F>) -> Option<io::Result<T>>
where
    F: Future<Output = io::Result<T>>,
{
    let (mut waiting, mut running) = (calls.into_iter(), Vec::new());
    let mut why: Option<io::Error> = None;
    loop {
        let next = waiting.next();
        let delay = match (&next, &why) {
            (Some(_), _) => Some(HEAD_START),
            (None, Some(why)) if is_refused(why) => Some(AFTER_REFUSAL),
            (None, _) => None,
        };
        let is_last_chance = next.is_none();
        running.extend(next.map(Box::pin));
        if running.is_empty() {
            return why.map(Err);
        }
        tokio::select! {
            biased;
            ended = any(&mut running) => match ended {
                Ok(answer) => return Some(Ok(answer)),
                // A refusal, meaning that hastmon is not running there, is more informative than an unreachable
                // network.
                Err(error) => why = Some(why.filter(is_refused).unwrap_or(error)),
            },
            () = pause(delay) => if is_last_chance { return why.map(Err) },
        }
    }
}

fn is_refused(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}

/// Waits for the first future to finish, and removes it.
async fn any<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for at in 0..running.len() {
            if let Some(Poll::Ready(ended)) = running.get_mut(at).map(|call| call.as_mut().poll(context)) {
                drop(running.remove(at));
                return Poll::Ready(ended);
            }
        }
        Poll::Pending
    })
    .await
}

async fn pause(delay: Option<Duration>) {
    match delay {
        Some(delay) => tokio::time::sleep(delay).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    /// The test timeout, long enough for a busy host. A passing test never waits for it.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    /// How an address responds to a connection attempt.
    #[derive(Clone, Copy)]
    enum Net {
        Answers,
        Swallows,
        Refuses,
        IsMissing,
    }

    /// The result of connecting to these addresses, and the number of attempts made.
    fn call(nets: &[Net]) -> (Option<Result<usize, io::ErrorKind>>, usize) {
        let made = RefCell::new(0);
        let calls = nets.iter().enumerate().map(|(at, net)| {
            let made = &made;
            async move {
                *made.borrow_mut() += 1;
                match net {
                    Net::Answers => Ok(at),
                    Net::Swallows => pending().await,
                    Net::Refuses => Err(io::ErrorKind::ConnectionRefused.into()),
                    Net::IsMissing => Err(io::ErrorKind::NetworkUnreachable.into()),
                }
            }
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let first = runtime.block_on(async { tokio::time::timeout(TEST_TIMEOUT, first_success(calls)).await });
        let first = first.expect("it does not end").map(|first| first.map_err(|error| error.kind()));
        (first, made.into_inner())
    }

    #[test]
    fn address_that_drops_packets_blocks_no_other() {
        use Net::{Answers, IsMissing, Refuses, Swallows};
        assert_eq!(call(&[Swallows, Answers]), (Some(Ok(1)), 2));
        assert_eq!(call(&[Swallows, Swallows, Refuses, IsMissing, Answers]), (Some(Ok(4)), 5));
        assert_eq!(call(&[Answers, Answers]), (Some(Ok(0)), 1), "the second address is not tried");
    }

    #[test]
    fn refusal_is_the_preferred_error_when_no_address_answers() {
        use Net::{IsMissing, Refuses, Swallows};
        let refused = Some(Err(io::ErrorKind::ConnectionRefused));
        for nets in [[Refuses, IsMissing], [IsMissing, Refuses], [Refuses, Swallows], [Swallows, Refuses]] {
            assert_eq!(call(&nets), (refused, 2));
        }
        assert_eq!(call(&[IsMissing]), (Some(Err(io::ErrorKind::NetworkUnreachable)), 1));
        assert_eq!(call(&[]), (None, 0));
    }

    #[test]
    fn ip_versions_alternate_in_the_order_of_the_name_service() {
        let ips = |text: &str| text.split_whitespace().map(|ip| ip.parse().unwrap()).collect::<Vec<IpAddr>>();
        assert_eq!(
            interleave_families(ips("fd00::1 fd00::2 fd00::3 10.0.0.1")),
            ips("fd00::1 10.0.0.1 fd00::2 fd00::3")
        );
        assert_eq!(interleave_families(ips("10.0.0.1 10.0.0.2 fd00::1")), ips("10.0.0.1 fd00::1 10.0.0.2"));
        assert_eq!(interleave_families((0..1000u32).map(|number| IpAddr::V4(number.into()))).len(), MAX_TRIED);
    }
}
