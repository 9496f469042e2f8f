//! Tries the server as a client would: logs in through each address, and writes. A replica is tried as far as it can be.

use std::net::IpAddr;
use std::os::unix::net::UnixStream;

use hastmon_part::server::audit::{Handshake, Rota, TRY_TIMEOUT, not_listening, try_address, unheard_address};
use hastmon_part::store::replica::ReplicaSetup;
use hastmon_replica::{Check, FailedCheck};
use hastmon_sys::program::now;

use crate::client::{Client, Error, Info};
use crate::instance::Instance;
use crate::migrate;

/// The server refuses this like any other write. The key does not exist, so nothing is stored or replicated.
const WRITE: [&str; 4] = ["SET", "hastmon:write-test:absent", "", "XX"];

/// Adds to `findings`. Returns whether some checks have no result yet.
pub(super) fn test(
    (instance, setup): (&Instance, &ReplicaSetup),
    (mut client, info): (Client, &Info),
    rota: &mut Rota,
    findings: &mut Vec<FailedCheck>,
) -> Result<bool, String> {
    let port = u16::try_from(info.number("tcp_port")).unwrap_or_default();
    let unheard: Vec<IpAddr> = not_listening(&setup.addresses, port).collect();
    for address in &unheard {
        let mut finding = unheard_address(*address, &setup.resource);
        if instance.line.load().is_ok_and(|(settings, _)| !settings.has_password()) {
            finding.text = format!(
                "nothing listens on {address}, because the server has no password: set requirepass, and restart it"
            );
        }
        findings.push(finding);
    }
    if !info.is_writable() {
        findings.extend(lack_of_replicas(&mut client, setup)?);
        return Ok(false);
    }
    // This client cannot speak TLS, which a server without a plain port requires.
    let is_plain = client.setting("port")?.is_some_and(|plain| plain == port.to_string());
    let addresses = setup.addresses.iter().filter(|address| is_plain && !unheard.contains(address));
    let addresses = addresses.map(|address| (address.to_string(), String::new())).collect();
    let is_pending = rota.run(Check::Address, &addresses, |address| {
        try_address((address, port, Handshake::Whole), |stream| Some(log_in(instance, stream)))
    });
    findings.extend(rota.finish());
    client.deadline = now() + TRY_TIMEOUT;
    match write(&mut client) {
        Ok(()) => {}
        // The replica helper reports both states.
        Err(why) if why.is_busy() || why.is_loading() => return Err(why.into()),
        Err(why) => findings.push(FailedCheck::new(Check::Write, "", format!("a write fails: {why}"))),
    }
    Ok(is_pending)
}

/// A server may have no command or no right for this test, as an administrator has chosen.
fn write(client: &mut Client) -> Result<(), Error> {
    if client.ask_if_allowed(&WRITE)?.is_some() {
        return Ok(());
    }
    migrate::allow_test_keys(client)?;
    // The server refuses this command too when it would refuse writes for lack of disk space.
    client.ask_if_allowed(&["PING"]).map(drop)
}

fn log_in(instance: &Instance, stream: UnixStream) -> Result<(), String> {
    let client = Client::new(stream, now() + TRY_TIMEOUT).map_err(Error::Io);
    match client.and_then(|mut client| instance.log_in(&mut client)) {
        // The replica reports a password that no longer works.
        Err(error) if !error.is_wrong_password() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Whether this replica would refuse writes after the loss of the primary.
fn lack_of_replicas(client: &mut Client, setup: &ReplicaSetup) -> Result<Option<FailedCheck>, Error> {
    let mut number = |name| Ok::<_, Error>(client.setting(name)?.and_then(|text| text.parse::<usize>().ok()));
    let (needed, left) = (number("min-replicas-to-write")?.unwrap_or(0), setup.peers.len().saturating_sub(1));
    let is_lacking = needed > left && number("min-replicas-max-lag")? != Some(0);
    Ok(is_lacking.then(|| {
        let text = format!("min-replicas-to-write is {needed}, but a failover leaves {left}: lower it");
        FailedCheck::new(Check::Write, "replicas", text)
    }))
}
