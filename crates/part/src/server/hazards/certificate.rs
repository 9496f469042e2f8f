//! Watches the dates of the certificates that a server presents. A renewed file does not count until it is loaded.

use std::path::Path;
use std::time::Duration;

use hastmon_replica::{Finding, Remedy, Topic};
use hastmon_sys::files;
use hastmon_sys::program::now;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use x509_cert::der::{self, Decode as _, DecodePem as _};
use x509_cert::time::Time;

#[cfg(feature = "tls")]
use super::handshake::served_chain;

/// The notice before an expiry. It outlasts a holiday, and automatic renewals usually come earlier.
const NOTICE: SignedDuration = SignedDuration::from_hours(14 * 24);
/// A short-lived certificate gets this fraction of its life as notice. Renewals usually come when a third is left, or earlier.
const NOTICE_DIVISOR: i32 = 4;
/// Certificates are read again after this time, because not every server shows that it has loaded new ones.
const REPEAT: Duration = Duration::from_secs(600);
/// The same during a warning, and after a failed handshake.
const REPEAT_SOON: Duration = Duration::from_secs(60);

/// A local server that offers TLS.
pub struct TlsServer<'a> {
    /// One address on which it listens, as in its configuration.
    pub listen: &'a str,
    /// The port on which it speaks TLS.
    pub port: u16,
    /// The message that precedes the handshake, if the protocol has one.
    pub request: &'a [u8],
    /// The certificate's file, which is read if no handshake is possible.
    pub file: &'a Path,
    /// The command that loads the file again.
    pub reload: &'a str,
}

/// The last reading of a server's certificates. The default stands for a server without TLS.
#[derive(Clone, Default)]
pub struct Certificate {
    stamp: String,
    due: Duration,
    /// The server's own certificate, then its issuers. `None` for one that cannot be read.
    chain: Vec<Option<Validity>>,
    remedy: Option<Remedy>,
}

impl Certificate {
    /// Whether to [`read`](Self::read) again. `stamp` changes when the server may have loaded a certificate.
    pub fn is_outdated(&self, stamp: &str) -> bool {
        self.stamp != stamp || now() >= self.due
    }

    /// Reads the dates. `stamp` changes when the server may have loaded another certificate.
    pub fn read(server: &TlsServer<'_>, stamp: String) -> Self {
        let served = served_chain(server.listen, server.port, server.request);
        let is_served = served.is_some();
        let mut chain: Vec<_> = match served {
            Some(chain) => chain.iter().map(|der| Validity::of(x509_cert::Certificate::from_der(der))).collect(),
            None => chain_in(&files::read_text(server.file).unwrap_or_default()),
        };
        if chain.is_empty() {
            chain.push(None);
        }
        let advice = format!("Renew {} if it is still the same, then run in that server:", server.file.display());
        let remedy = Some(Remedy::Advice(advice.into(), Some(server.reload.to_owned())));
        let mut read = Self { stamp, due: now(), chain, remedy };
        read.due += if is_served && read.warning().is_none() { REPEAT } else { REPEAT_SOON };
        read
    }

    /// Replaces the expiry in the file with the one that the server reports for its own certificate.
    pub fn set_expiry(&mut self, until: DateTime) {
        if let Some(Some(own)) = self.chain.first_mut() {
            own.until = until;
        }
    }

    pub(super) fn warning(&self) -> Option<Finding> {
        self.warning_at(Offset::UTC.to_datetime(Timestamp::now()))
    }

    fn warning_at(&self, time: DateTime) -> Option<Finding> {
        let show = |time: DateTime| format!("{} {} UTC", time.date(), time.time());
        let mut problems = Vec::new();
        for (place, validity) in self.chain.iter().enumerate() {
            let subject = if place == 0 { "its TLS certificate" } else { "an issuer in its TLS certificate chain" };
            let (since, summary, problem) = match *validity {
                None => (
                    DateTime::MAX,
                    "a TLS certificate cannot be read",
                    "cannot be read, so its expiry is unknown".to_owned(),
                ),
                Some(Validity { until, .. }) if until < time => {
                    let problem = format!("expired on {}, so clients that verify it cannot connect", show(until));
                    (until, "a TLS certificate has expired", problem)
                }
                Some(Validity { from, .. }) if time < from => {
                    (time, "a TLS certificate is not valid yet", format!("is not valid before {}", show(from)))
                }
                Some(validity @ Validity { until, .. }) if time.duration_until(until) <= validity.notice() => {
                    (until, "a TLS certificate expires soon", format!("expires on {}", show(until)))
                }
                Some(_) => continue,
            };
            problems.push((since, format!("{subject} {problem}"), summary));
        }
        let (_, text, summary) = problems.into_iter().min()?;
        Some(Finding::of_copy(Topic::Certificate, summary).because(text).with(self.remedy.clone()))
    }
}

/// A build without TLS has only the file.
#[cfg(not(feature = "tls"))]
fn served_chain(_listen: &str, _port: u16, _request: &[u8]) -> Option<Vec<Vec<u8>>> {
    None
}

/// The certificates in a PEM file. `Certificate::load_pem_chain` would refuse a file that also holds the key.
fn chain_in(text: &str) -> Vec<Option<Validity>> {
    let blocks = text.split_inclusive("-----END CERTIFICATE-----");
    let blocks = blocks.filter_map(|block| block.get(block.find("-----BEGIN CERTIFICATE-----")?..));
    blocks.map(|block| Validity::of(x509_cert::Certificate::from_pem(block))).collect()
}

/// The period in which a certificate is valid, in UTC.
#[derive(Clone, Copy)]
struct Validity {
    from: DateTime,
    until: DateTime,
}

impl Validity {
    fn notice(self) -> SignedDuration {
        NOTICE.min(self.from.duration_until(self.until) / NOTICE_DIVISOR)
    }

    fn of(certificate: der::Result<x509_cert::Certificate>) -> Option<Self> {
        let dates = *certificate.ok()?.tbs_certificate().validity();
        let utc = |time: Time| DateTime::constant(1970, 1, 1, 0, 0, 0, 0).saturating_add(time.to_unix_duration());
        Some(Self { from: utc(dates.not_before), until: utc(dates.not_after) })
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    /// Valid from 2026-12-31 to 2126-12-07, so it has both formats of a time.
    const PEM: &str = "-----BEGIN CERTIFICATE-----
MIIBcTCCARegAwIBAgIUe3CkmYpSum4MjxdYgU17oAhQDKkwCgYIKoZIzj0EAwIw
DTELMAkGA1UEAwwCZGIwIBcNMjYxMjMxMjAzMTI2WhgPMjEyNjEyMDcyMDMxMjZa
MA0xCzAJBgNVBAMMAmRiMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAERdvedvoO
73DEKR0lDJfr92cBIavl/XlhUU8ykwvudmuVUws9whRGTCBFJhRfrlcT38fuk8vm
FSA1vAlLDMD7xqNTMFEwHQYDVR0OBBYEFH3Q3NOWVWNnMYLOTPTIH2+ikn6oMB8G
A1UdIwQYMBaAFH3Q3NOWVWNnMYLOTPTIH2+ikn6oMA8GA1UdEwEB/wQFMAMBAf8w
CgYIKoZIzj0EAwIDSAAwRQIhALm14G9qdyRAHXpBZKkxPCCU6zcloU/p5WobNcCK
Wh/yAiAujmYID1ob2QexwirLxgexecOS2EFX809mj6fQyvXHXA==
-----END CERTIFICATE-----";

    /// A certificate without the version field. OpenSSL 1 makes these with `x509 -req` if there are no extensions.
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBATCBqAIBATAKBggqhkjOPQQDAjANMQswCQYDVQQDDAJkYjAeFw0yMDAxMDIw
MzA0MDVaFw00MDAxMDIwMzA0MDVaMA0xCzAJBgNVBAMMAmRiMFkwEwYHKoZIzj0C
AQYIKoZIzj0DAQcDQgAEGIBxFflcbf5wRjLEsXdNH4YnFjo9+6R9TFJIBwK6CH2D
Ixmwt0TMzK/EgF22TrbbEiMiCGkX6+a0uRHDfnTq/TAKBggqhkjOPQQDAgNIADBF
AiBbrZ31/GQfYHNW+4LAQO0icHIsw+C/XBYYzI+kJITa6gIhAJ/4TDaYQz7t154h
tXLGOE69rGoE8tHIclAuRiT2JLOY
-----END CERTIFICATE-----";

    #[test]
    fn warning_begins_two_weeks_before_the_expiry() {
        let certificate = Certificate { chain: chain_in(PEM), ..Certificate::default() };
        let on =
            |year, month, day| Some(certificate.warning_at(date(year, month, day).at(0, 0, 0, 0))?.detail.to_string());
        assert!(on(2026, 12, 31).unwrap().contains("not valid before 2026-12-31 20:31:26 UTC"));
        assert_eq!([on(2027, 1, 1), on(2126, 11, 23)], [None, None]);
        assert!(on(2126, 11, 24).unwrap().contains("expires on 2126-12-07 20:31:26 UTC"));
        assert!(on(2126, 12, 8).unwrap().contains("expired on"));
    }

    #[test]
    fn short_lived_certificate_warns_only_after_its_renewal_is_overdue() {
        let day = |day| date(2030, 1, day).at(0, 0, 0, 0);
        let certificate =
            Certificate { chain: vec![Some(Validity { from: day(1), until: day(9) })], ..Certificate::default() };
        assert_eq!([1, 6, 7].map(|today| certificate.warning_at(day(today)).is_some()), [false, false, true]);
    }

    #[test]
    fn issuer_that_expires_first_is_named() {
        let (from, day) = (date(2029, 1, 1).at(0, 0, 0, 0), |day| date(2030, 1, day).at(0, 0, 0, 0));
        let chain = [9, 5].map(|last| Some(Validity { from, until: day(last) })).to_vec();
        let warning = Certificate { chain, ..Certificate::default() }.warning_at(day(2)).unwrap().detail;
        assert!(warning.starts_with("an issuer") && warning.contains("2030-01-05"));
    }

    #[test]
    fn truncated_certificate_has_no_dates() {
        assert!(matches!(chain_in(&PEM[..200])[..], [None]));
        assert!(matches!(chain_in(&format!("{}{}", &PEM[..220], &PEM[285..]))[..], [None]));
    }

    #[test]
    fn certificate_of_version_1_has_dates() {
        let parsed = x509_cert::Certificate::from_pem(VERSION_1).unwrap();
        assert_eq!(parsed.tbs_certificate().version(), x509_cert::Version::V1);
        let [Some(dates)] = chain_in(VERSION_1)[..] else { panic!("no dates") };
        assert_eq!([dates.from, dates.until], [2020, 2040].map(|year| date(year, 1, 2).at(3, 4, 5, 0)));
    }

    #[test]
    fn key_and_other_text_around_certificates_are_skipped() {
        let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----";
        let file = format!("{key}\nsubject=CN = db\n{PEM}\n\n{VERSION_1}\n{key}\n");
        for text in [file.replace('\n', "\r\n"), file] {
            assert!(matches!(chain_in(&text)[..], [Some(_), Some(_)]), "{text}");
        }
    }

    #[test]
    fn file_is_read_if_no_handshake_is_possible() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let server = TlsServer { listen: "*", port: 0, request: &[], file: file.path(), reload: "" };
        assert!(Certificate::read(&server, String::new()).warning().unwrap().detail.contains("cannot be read"));
        std::fs::write(file.path(), PEM.repeat(2)).unwrap();
        let read = Certificate::read(&server, "first".into());
        assert_eq!(read.chain.iter().flatten().count(), 2);
        assert!(!read.is_outdated("first") && read.is_outdated("second"));
    }
}
