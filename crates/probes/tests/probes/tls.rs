//! HTTPS probes, with certificates from `openssl`.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use hastmon_probes::{Http, Target, validate};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::support::{Helper, echo, failed, get, listen, passed, probe, url};

/// Writes NAME.pem and NAME.key, and returns the path of the certificate.
fn certificate(directory: &Path, name: &str, options: &str) -> String {
    let arguments = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={name} -keyout {name}.key \
         -out {name}.pem -addext subjectAltName=DNS:web.test {options}"
    );
    let output = Command::new("openssl").args(arguments.split_whitespace()).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    format!("{}/{name}.pem", directory.display())
}

/// A server that answers with the SNI name and the request.
#[expect(deprecated, reason = "ring is the only provider in this build")]
fn server(certificate: &str) -> Http {
    let chain = vec![CertificateDer::from_pem_file(certificate).unwrap()];
    let key = PrivateKeyDer::from_pem_file(Path::new(certificate).with_extension("key")).unwrap();
    let config = Arc::new(ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap());
    let address = listen("127.0.0.1:0", move |mut stream| {
        let mut connection = ServerConnection::new(Arc::clone(&config)).unwrap();
        if connection.complete_io(&mut stream).is_ok() {
            let name = format!("SNI {} ", connection.server_name().unwrap_or_default());
            echo(&mut StreamOwned::new(connection, stream), &name);
        }
    });
    Http { host: Some("web.test:8443".into()), ..url(format!("https://{address}/")) }
}

#[test]
fn the_issuer_and_the_name_are_verified_unless_insecure() {
    let directory = tempfile::tempdir().unwrap();
    let [ca, other_ca] = ["ca", "other"].map(|name| certificate(directory.path(), name, ""));
    let leaf = certificate(directory.path(), "leaf", "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE");
    let plain = server(&leaf);
    let http = Http { ca_file: Some(ca.clone()), ..plain.clone() };
    assert_eq!(validate(&probe(Target::Http(http.clone()))), Ok(()));
    passed(get(Http { body: Some("SNI web.test GET".into()), ..http.clone() }), "HTTP 200");
    failed(get(Http { host: Some("wrong.test".into()), ..http.clone() }), "another name");
    failed(get(Http { host: None, ..http.clone() }), "another name");
    failed(get(Http { ca_file: Some(other_ca.clone()), ..http }), "not signed by a trusted CA");
    passed(get(Http { host: None, insecure: true, ..plain.clone() }), "HTTP 200");
    let self_signed = Http { ca_file: Some(ca.clone()), ..server(&ca) };
    passed(get(self_signed.clone()), "HTTP 200");
    failed(get(Http { host: None, ..self_signed.clone() }), "another name");
    failed(get(Http { ca_file: Some(other_ca.clone()), ..self_signed }), "is a CA certificate");

    let with_system_roots = |file: &str| {
        let mut helper = Helper::with(|command| _ = command.env("SSL_CERT_FILE", file).env_remove("SSL_CERT_DIR"));
        helper.start(1, probe(Target::Http(plain.clone())));
        helper.outcome()
    };
    passed(with_system_roots(&ca), "HTTP 200");
    failed(with_system_roots(&other_ca), "not signed by a trusted CA");
}

#[test]
fn a_self_signed_server_certificate_can_be_the_ca_file() {
    let directory = tempfile::tempdir().unwrap();
    let own = certificate(directory.path(), "own", "-addext basicConstraints=CA:FALSE");
    passed(get(Http { ca_file: Some(own.clone()), ..server(&own) }), "HTTP 200");
}

#[test]
fn a_bad_ca_file_is_rejected() {
    let empty = tempfile::NamedTempFile::new().unwrap();
    for (file, error) in [("/no/such/file", "cannot read CA file"), (empty.path().to_str().unwrap(), "PEM")] {
        let http = Http { ca_file: Some(file.into()), ..url("https://web.test".into()) };
        assert!(validate(&probe(Target::Http(http))).unwrap_err().contains(error));
    }
}
