//! Fetches the certificates that the local server presents. Nothing is sent over the connection, so nothing is verified.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, crypto};

/// The time limit of each exchange. The server's other checks wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// After the handshake, a server sends only session tickets and an alert.
const MAX_TRAILING_BYTES: u64 = 1 << 16;

/// The certificates in DER; an empty list if the server declines `request`. `None` if the handshake fails before them.
pub(super) fn served_chain(listen: &str, port: u16, request: &[u8]) -> Option<Vec<Vec<u8>>> {
    let host = match listen {
        "" | "*" | "0.0.0.0" => "127.0.0.1",
        "::" | "::*" => "::1",
        other => other,
    };
    let mut addresses = (host, port).to_socket_addrs().ok()?;
    let mut stream = addresses.find_map(|address| TcpStream::connect_timeout(&address, TIMEOUT).ok())?;
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(TIMEOUT)).ok()?;
    if !request.is_empty() {
        let mut answer = [0];
        stream.write_all(request).ok()?;
        stream.read_exact(&mut answer).ok()?;
        if answer == *b"N" {
            return Some(Vec::new());
        }
    }
    let name = ServerName::from(stream.peer_addr().ok()?.ip());
    let mut session = ClientConnection::new(Arc::new(configure().ok()?), name).ok()?;
    // A server that demands a client certificate ends the handshake, but only after it has presented its own.
    if session.complete_io(&mut stream).is_ok() {
        // The server would log a connection that is reset.
        session.send_close_notify();
        let _ = session.complete_io(&mut stream);
        let _ = io::copy(&mut stream.take(MAX_TRAILING_BYTES), &mut io::sink());
    }
    Some(session.peer_certificates()?.iter().map(|certificate| certificate.to_vec()).collect())
}

fn configure() -> Result<ClientConfig, Error> {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but this connection carries no data")]
    let provider = crypto::ring::default_provider();
    let mut schemes = provider.signature_verification_algorithms.supported_schemes();
    schemes.extend([SignatureScheme::ECDSA_NISTP521_SHA512, SignatureScheme::ED448]);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAny(schemes))).with_no_client_auth())
}

#[derive(Debug)]
struct AcceptAny(Vec<SignatureScheme>);

impl ServerCertVerifier for AcceptAny {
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
        self.0.clone()
    }
}
