//! Queries the other nodes' daemons for the status of a resource, authenticated with the configured secret.

use std::net::IpAddr;

use hastmon_core::config::{Address, Config, Host, Resource};
use hastmon_core::reason::{NoContact, Reason};
use hastmon_core::report::test_exec::PeerStatusResult;
use hastmon_core::wire::remote_status::Inquiry;
use hastmon_core::wire::reply::{Entry, Reply, ResourceStatus, StatusReply};
use hastmon_host::net::multipath::DialRequest;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::net::{Dialer, literal_ips};
use tokio::task::{JoinSet, LocalSet};

use crate::client::ControlError;

/// The maximum number of friends queried. Friends may be nodes, or other hosts whose silence does not matter.
const MAX_FRIENDS_QUERIED: usize = 64;

/// Each other node of the resource with its status reply, or the reason why there is none.
pub(crate) fn query_peers(config: &Config, resource: &Resource) -> Result<Vec<PeerStatusResult>, ControlError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answers = LocalSet::new().block_on(&runtime, query_all(config, resource));
    // Do not wait for a hanging DNS lookup.
    runtime.shutdown_background();
    let me = resource.own_name(&config.node);
    let of = |node: &String| {
        let reply = answers.iter().find_map(|(_, answer)| {
            answer.as_ref().ok().filter(|status| status.detail.as_ref().is_some_and(|detail| detail.node == *node))
        });
        let is_there = |address: &Address| {
            resource.peer_names.iter().any(|(known, name)| name == node && known.shares_endpoint(address))
        };
        let why =
            || answers.iter().find(|(address, _)| is_there(address)).and_then(|(_, answer)| answer.as_ref().err());
        let why = || why().cloned().unwrap_or_else(|| "no daemon answers under this node name".into());
        (node.clone(), reply.cloned().ok_or_else(why))
    };
    Ok(resource.nodes.iter().filter(|node| *node != me).map(of).collect())
}

/// Queries every address at which another node may be.
async fn query_all(config: &Config, resource: &Resource) -> Vec<(Address, Result<ResourceStatus, Reason<NoContact>>)> {
    let source: Option<IpAddr> = match config.listen.host {
        Host::Ip(ip) if !ip.is_unspecified() => Some(ip),
        _ => None,
    };
    let dialer = Dialer { source, own: literal_ips(&resource.own_addresses), resolver: Resolver::new() };
    let hello = Inquiry {
        version: env!("CARGO_PKG_VERSION").to_string(),
        node: resource.own_name(&config.node).to_string(),
        resource: resource.name.clone(),
    };
    let mut queries = JoinSet::new();
    for address in resource.remotes.iter().chain(resource.friends.iter().take(MAX_FRIENDS_QUERIED)).cloned() {
        let (dialer, key, hello, timeout) = (dialer.clone(), resource.key.clone(), hello.encode(), resource.timeout);
        queries.spawn_local(async move {
            // A reply counts for the node that it names, whichever address it came from.
            let call = DialRequest { dialer, address: address.clone(), not_there: Vec::new(), key, hello, timeout };
            (address, query_one(call).await)
        });
    }
    queries.join_all().await
}

async fn query_one(call: DialRequest) -> Result<ResourceStatus, Reason<NoContact>> {
    let (line, answer) = Box::new(call).open().await.map_err(|error| Reason::new(error.kind(), error.to_string()))?;
    line.close().await;
    match StatusReply::decode(&answer).map_err(|error| error.to_string())? {
        Reply::Entries(entries) => match entries.into_iter().next() {
            Some(Entry { outcome: Ok(status), .. }) => Ok(status),
            _ => Err("it does not know the resource".into()),
        },
        Reply::Failed(error) => Err(format!("error {error}").into()),
    }
}
