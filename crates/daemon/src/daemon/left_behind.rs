//! Looks for files and accounts that a move would leave behind: for `check`, `drill` and `setup`, and regularly on the
//! primary.
//!
//! The node that gets the call sends its inventory to each other data node, which compares it with its own. No reply
//! has an inventory, because a witness has the secret and could ask under any name.

pub(super) mod watch;

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{checked, failure, json_of, op, with_json};
use hastmon_core::config::{Program, Resource};
use hastmon_core::node::Daemon;
use hastmon_core::resource::Supervisor;
use hastmon_core::types::Role;
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::incoming::Call;
use hastmon_host::cluster::peer::Peer;
use hastmon_host::helper::parts::HookTask;
use hastmon_host::net::resolver::Resolver;
use hastmon_host::os::realtime::Starter;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::thread;
use hastmon_host::script::prepare_in;
use hastmon_left_behind::{
    Comparison, Entry, Inventory, OP, Order, Scope, Signs, Survey, compare, data_of_others, elsewhere,
};

/// Leaves time for the slowest answers of a container engine.
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// Longer than the other node's own limit.
const CALL_TIMEOUT: Duration = Duration::from_secs(35);
/// The fields of a request from another data node: its inventory, and its name.
const INVENTORY: &str = "inventory";
const PRIMARY: &str = "primary";

/// One comparison.
struct Search {
    starter: Rc<Starter>,
    resolver: Resolver,
    resource: Resource,
    node: String,
    elsewhere: Vec<String>,
    of_others: BTreeMap<String, String>,
    /// The other nodes that may run the resource.
    standbys: Vec<Peer>,
}

pub(super) fn on_call(daemon: &Daemon, starter: Rc<Starter>, resolver: Resolver, Call { message, reply, .. }: Call) {
    let Some(resource) = message.str("resource0").and_then(|name| daemon.resource(name)).map(Supervisor::settings)
    else {
        return drop(reply.send(failure("there is no such resource")));
    };
    let search = Search::new(daemon, resource, starter, resolver);
    spawn_local(async move {
        let _ = reply.send(match search.answer(&message).await {
            Ok(survey) => with_json(List::new(), &survey),
            Err(error) => failure(&error.to_string()),
        });
    });
}

/// An order with a new key.
fn new_order(scope: Scope) -> io::Result<Order> {
    Ok(Order { scope, key: hastmon_sys::random::token()?, ..Order::default() })
}

impl Search {
    fn new(daemon: &Daemon, resource: &Resource, starter: Rc<Starter>, resolver: Resolver) -> Box<Self> {
        let mut standbys = Peer::all(daemon.config(), [resource]);
        standbys.retain(|peer| resource.remotes.iter().any(|address| resource.node_at(address) == Some(&peer.name)));
        Box::new(Self {
            starter,
            resolver,
            node: resource.own_name(&daemon.config().node).to_owned(),
            elsewhere: elsewhere(&resource.name, daemon.resources().iter().map(Supervisor::settings)),
            of_others: data_of_others(&resource.name, daemon.resources().iter().map(Supervisor::settings)),
            resource: resource.clone(),
            standbys,
        })
    }

    async fn answer(&self, message: &List) -> io::Result<Survey> {
        let order: Order = json_of(message).map_err(io::Error::other)?;
        if let (Some(primary), Some(theirs)) = (message.str(PRIMARY), message.u8s(INVENTORY)) {
            return self.compare_with_primary(primary.to_owned(), theirs.to_vec(), &order).await;
        }
        let mut order = new_order(order.scope)?;
        let (survey, _) = self.compare_with_standbys(&order).await?;
        order.deep = survey.comparison.unfinished.clone();
        if order.deep.is_empty() { Ok(survey) } else { Ok(self.compare_with_standbys(&order).await?.0) }
    }

    async fn compare_with_primary(&self, primary: String, theirs: Vec<u8>, order: &Order) -> io::Result<Survey> {
        let (own, node) = (self.inventory(order).await?, self.node.clone());
        let work = move || {
            let (theirs, own): (Inventory, Inventory) =
                (serde_json::from_slice(&theirs)?, serde_json::from_slice(&own)?);
            let comparison = compare((&primary, &theirs), (&node, &own));
            Ok(Survey { data: own.stores, comparison, ..Survey::default() })
        };
        thread::run("compare", work).await?
    }

    /// Also returns the signs that outdate the result.
    async fn compare_with_standbys(&self, order: &Order) -> io::Result<(Survey, Signs)> {
        let json = self.inventory(order).await?;
        let request = op(OP).with_str("resource0", &self.resource.name).with_str(PRIMARY, &self.node);
        let request = request.with_u8s(INVENTORY, &json);
        // An inventory can be large, so the thread also frees it.
        let read = move || {
            let own: Inventory = serde_json::from_slice(&json)?;
            io::Result::Ok((own.used_places(), own.stores, own.findings, own.open, own.signs))
        };
        let (used, data, entries, open, signs) = thread::run("compare", read).await??;
        let request = with_json(request, &Order { used, ..order.clone() });
        let mut all = Comparison { entries, ..Comparison::default() };
        if order.scope > Scope::Stores && self.standbys.len() < self.resource.remotes.len() {
            all.gaps.push("a node was not compared, because no `node` line gives its name and address".into());
        }
        for peer in self.standbys.iter().filter(|_| order.scope > Scope::Stores) {
            let reply = peer.call(&self.resolver, "hastmon", &request, CALL_TIMEOUT).await.and_then(checked);
            match reply.and_then(|reply| json_of::<Survey>(&reply)) {
                Ok(Survey { data: stores, comparison: found, .. }) => {
                    all.entries.extend(found.entries);
                    let stores = stores.into_iter().map(|(subject, text)| Entry::of_store(subject, text));
                    all.entries.extend(stores.map(|entry| entry.on(&peer.name)));
                    all.unfinished.extend(found.unfinished);
                    all.late.extend(found.late);
                    all.standbys.push(peer.name.clone());
                }
                Err(why) => all.gaps.push(format!("the files and accounts of {} were not compared: {why}", peer.name)),
            }
        }
        Ok((Survey { data, comparison: all, open, ..Survey::default() }, signs.unwrap_or_default()))
    }

    /// The inventory of this host, as JSON.
    async fn inventory(&self, order: &Order) -> io::Result<Vec<u8>> {
        let Resource { exec, name, role_on_start, local_paths, .. } = &self.resource;
        if !matches!(exec, Program::Parts(_)) || *role_on_start == Role::Witness {
            return Err(io::Error::other(format!("{} does not run the parts of {name}", self.node)));
        }
        let reason = "hastmon looks for files that a move would leave behind";
        let order = Order { elsewhere: self.elsewhere.clone(), of_others: self.of_others.clone(), ..order.clone() };
        let (task, program) = (HookTask::Inventory(order), (exec, name.as_str(), false));
        let mut command = prepare_in(None, task, program, &self.node, *role_on_start, (OP, TIME_LIMIT), reason)?;
        command.arg(OP).arg(name).args(local_paths);
        Ok(super::part_checks::run(&self.starter, command, TIME_LIMIT).await?.ok_or(io::ErrorKind::TimedOut)?.stdout)
    }
}
