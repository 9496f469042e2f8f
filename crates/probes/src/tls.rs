//! TLS for HTTPS probes: which certificates are trusted, and why a handshake failed.

use std::sync::{Arc, OnceLock};
use std::{fs, io};

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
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
    let builder = if http.insecure {
        builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(algorithms)))
    } else {
        builder.with_root_certificates(http.ca_file.as_deref().map_or_else(system_roots, file_roots)?)
    };
    let mut config = builder.with_no_client_auth();
    // A resumed session would hide a certificate that has expired or changed.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn file_roots(path: &str) -> Step<Arc<RootCertStore>> {
    let unreadable = |error| Outcome::from_error(&format!("cannot read CA file {path}"), &error);
    let invalid = || Outcome::Failed(format!("CA file {path} is not a file of PEM certificates"));
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > MAX_CA_FILE {
        return Err(invalid());
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&fs::read(path).map_err(unreadable)?).flatten());
    if roots.is_empty() { Err(invalid()) } else { Ok(Arc::new(roots)) }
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
    let Some(Error::InvalidCertificate(fault)) = error.get_ref().and_then(|cause| cause.downcast_ref()) else {
        return Outcome::from_error("TLS handshake failed", error);
    };
    Outcome::Failed(match fault {
        CertificateError::UnknownIssuer => "certificate is not signed by a trusted CA: give its CA file".into(),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "certificate is for another name: set the host option to a name that it has".into()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "certificate has expired".into(),
        // rustls has no variant for this fault, which `openssl req -x509` causes by default.
        other if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "certificate is a CA certificate: issue one with CA:FALSE, or use insecure".into()
        }
        other => format!("invalid certificate: {other}"),
    })
}

/// The verifier for `insecure`. It does not parse the certificate, so old version 1 certificates pass too.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
