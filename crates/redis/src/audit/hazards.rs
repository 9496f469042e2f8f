//! Tests a server for an expiring certificate and replaced code.

use std::path::Path;

use hastmon_part::server::hazards::{Certificate, Hazards, TlsServer};
use hastmon_part::store::replica::ReplicaSetup;

use crate::client::{Client, Info};
use crate::settings::quote;

pub(super) fn test(
    setup: &ReplicaSetup,
    client: &mut Client,
    info: &Info,
    hazards: &mut Hazards,
) -> Result<(), String> {
    hazards.replaced.test(info.text("process_id"), &setup.resource, &setup.node, info.is_writable());
    let port: u16 = client.setting("tls-port")?.unwrap_or_default().parse().unwrap_or_default();
    if port == 0 {
        hazards.certificate = Certificate::default();
        return Ok(());
    }
    // The server loads its certificate at its start and at a CONFIG SET. Redis 6 does not count those separately.
    let counts = Info::new(client.ask_if_allowed(&["INFO", "commandstats"])?.unwrap_or_default());
    let stamp = format!("{} {}", info.text("run_id"), counts.text("cmdstat_config|set"));
    if hazards.certificate.is_outdated(&stamp) {
        let mut setting = |name: &str| client.setting(name).map(Option::unwrap_or_default);
        let (bind, directory, file) = (setting("bind")?, setting("dir")?, setting("tls-cert-file")?);
        let server = TlsServer {
            // An address with a dash is optional, and may belong to another host.
            listen: bind.split(' ').find(|address| !address.starts_with('-')).unwrap_or_default(),
            port,
            request: &[],
            file: &Path::new(&directory).join(&file),
            reload: &format!("CONFIG SET tls-cert-file {}", quote(&file)),
        };
        hazards.certificate = Certificate::read(&server, stamp);
    }
    Ok(())
}
