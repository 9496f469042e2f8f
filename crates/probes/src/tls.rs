//! TLS for HTTPS probes: which certificates are trusted, and why a handshake failed.

use std::sync::{Arc, OnceLock};
use std::{fs, io};

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::context::Context;
use crate::outcome::{Outcome, Step, is_exhaustion};
use crate::probe::Http;

/// Bytes of a CA file. The bundle of all public authorities has about 200 KiB.
const MAX_CA_FILE: u64 = 4 << 20;

/// Keeps a probe's TLS configuration between attempts.
#[derive(Default)]
pub(crate) struct Connector(Option<Arc<ClientConfig>>);

impl Connector {
    pub(crate) async fn connect(
        &mut self,
        context: &Context,
        http: &Http,
        name: &str,
        stream: TcpStream,
    ) -> Step<TlsStream<TcpStream>> {
        let name = server_name(name).map_err(Outcome::Failed)?;
        let config = match self.0.take() {
            Some(config) => config,
            None => {
                let http = http.clone();
                context.blocking(move || configure(&http)).await?
            }
        };
        let stream = TlsConnector::from(Arc::clone(&config)).connect(name, stream).await;
        // Kept only after a success, so that a replaced CA file is read at the next attempt.
        self.0 = stream.is_ok().then_some(config);
        stream.map_err(|error| failure(&error))
    }
}

pub(crate) fn validate(http: &Http, name: &str) -> Result<(), String> {
    server_name(name)?;
    configure(http).map(drop).map_err(|(Outcome::Passed(text) | Outcome::Failed(text) | Outcome::Skipped(text))| text)
}

fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.to_owned()).map_err(|_| "the host is not a valid name for TLS".into())
}

fn configure(http: &Http) -> Step<Arc<ClientConfig>> {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, which a health probe can do without")]
    let provider = crypto::ring::default_provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| Outcome::Failed(format!("cannot set up TLS: {error}")))?;
    let trust = match &http.ca_file {
        _ if http.insecure => None,
        Some(path) => Some(file_roots(path)?),
        None => Some(Trust { roots: system_roots()?, listed: Vec::new() }),
    };
    let verifier = Arc::new(Verifier { algorithms, trust });
    let mut config = builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    // A resumed session would hide a certificate that has expired or changed.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn file_roots(path: &str) -> Step<Trust> {
    let unreadable = |error| Outcome::from_error(&format!("cannot read CA file {path}"), &error);
    let invalid = || Outcome::Failed(format!("CA file {path} is not a file of PEM certificates"));
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > MAX_CA_FILE {
        return Err(invalid());
    }
    let mut roots = RootCertStore::empty();
    let listed: Vec<_> = CertificateDer::pem_slice_iter(&fs::read(path).map_err(unreadable)?).flatten().collect();
    roots.add_parsable_certificates(listed.iter().cloned());
    if roots.is_empty() { Err(invalid()) } else { Ok(Trust { roots: Arc::new(roots), listed }) }
}

fn system_roots() -> Step<Arc<RootCertStore>> {
    static ROOTS: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    if let Some(roots) = ROOTS.get() {
        return Ok(Arc::clone(roots));
    }
    let found = rustls_native_certs::load_native_certs();
    for error in found.errors {
        if let rustls_native_certs::ErrorKind::Io { inner, .. } = error.kind
            && is_exhaustion(&inner)
        {
            return Err(inner.into());
        }
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let text = "this host has no trusted certificates: install ca-certificates, or give a CA file";
        return Err(Outcome::Failed(text.into()));
    }
    Ok(Arc::clone(ROOTS.get_or_init(|| Arc::new(roots))))
}

fn failure(error: &io::Error) -> Outcome {
    let fault = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(Error::InvalidCertificate(fault)) => fault,
        Some(Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            let text = "TLS handshake failed: the server may have a P-521 key, only old ciphers, or need a client \
                        certificate; use a command probe with curl";
            return Outcome::Failed(text.into());
        }
        _ => return Outcome::from_error("TLS handshake failed", error),
    };
    Outcome::Failed(match fault {
        CertificateError::UnknownIssuer => "certificate is not signed by a trusted CA: give its CA file".into(),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "certificate is for another name: set the host option to a name that it has".into()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "certificate has expired".into(),
        other if is_ca_certificate(other) => "certificate is a CA certificate: give it as the CA file".into(),
        other => format!("invalid certificate: {other}"),
    })
}

/// rustls has no variant for this fault, which `openssl req -x509` causes by default.
fn is_ca_certificate(fault: &CertificateError) -> bool {
    matches!(fault, CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity"))
}

#[derive(Debug)]
struct Trust {
    roots: Arc<RootCertStore>,
    /// The certificates of the CA file. A server may present one of them as its own.
    listed: Vec<CertificateDer<'static>>,
}

#[derive(Debug)]
struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    /// `None` for `insecure`. The certificate is then not parsed, so old version 1 certificates pass too.
    trust: Option<Trust>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(Trust { roots, listed }) = &self.trust {
            let parsed = ParsedCertificate::try_from(certificate)?;
            match verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, self.algorithms.all) {
                // The period of validity is checked before this fault is found.
                Err(Error::InvalidCertificate(fault)) if is_ca_certificate(&fault) && listed.contains(certificate) => {}
                other => other?,
            }
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trust {
            Some(_) => crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trust {
            Some(_) => crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        if self.trust.is_none() {
            // ring cannot verify these.
            schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
        }
        schemes
    }
}
