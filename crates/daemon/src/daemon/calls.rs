//! Dispatches [calls](hastmon_cluster::call). Each runs as a task, so that the loop never waits for a node or a disk.

use std::rc::Rc;
use std::time::Duration;

use hastmon_cluster::call::{self, CallError, Relay, failure, is_read_only, json_of, with_json};
use hastmon_cluster::view::report::NodeReport;
use hastmon_core::node::{Client, Daemon, Input, NEEDS_SECRET};
use hastmon_core::wire::nv::List;
use hastmon_host::cluster::history::{HistorySurvey, excerpt};
use hastmon_host::cluster::incoming::{Call, Caller};
use hastmon_host::cluster::peer::Peer;
use hastmon_host::cluster::survey::Survey;
use hastmon_host::cluster::transfer::CONTROL;
use hastmon_host::os::task::spawn_local;
use hastmon_host::os::{clock, thread};
use tokio::sync::oneshot;

use super::Shell;

/// A node must accept the connection within this time, so that `cluster` answers within a second if one is down.
const SURVEY_WAIT: Duration = Duration::from_millis(700);
/// The same for `history --cluster`, where completeness matters more than speed.
const HISTORY_WAIT: Duration = Duration::from_secs(2);

impl Shell {
    /// Handles a first message that begins a call, and returns any other input for the core.
    pub(super) fn take_call(&mut self, daemon: &Daemon, input: Input) -> Option<Input> {
        match input {
            Input::Message { conn, client: Client::ControlSocket(operator), message, .. }
                if message.str("op").is_some() =>
            {
                let reply = self.inbound.reply_later(conn)?;
                self.route_call(daemon, Call { caller: Caller::Local(operator), message, reply })
            }
            Input::Hello { conn, client: Client::Network { peer, .. }, ref message } if message.flag(CONTROL) => {
                // The core sends and logs the refusal.
                let Some((from, key)) = daemon.admit_operator(peer.ip(), message) else { return Some(input) };
                self.inbound.serve_remote(conn, daemon.own_name(), from, key);
                None
            }
            input => Some(input),
        }
    }

    /// Passes a request to another node, to a task, or to the core.
    pub(super) fn route_call(&mut self, daemon: &Daemon, call: Call) -> Option<Input> {
        match (call.message.str("op"), &call.caller) {
            (Some(call::RELAY), Caller::Local(_)) => {
                let relay = Relay::decode(&call.message)?;
                if relay.to == daemon.own_name() || relay.to == daemon.config().node {
                    return self.route_call(daemon, Call { message: relay.message, ..call });
                }
                self.relay(daemon, relay, call.reply);
            }
            (Some(call::CONNECTIONS | call::CLIENT_HOLD), _) => self.clients.on_call(daemon, call),
            (Some(super::timers::OP), _) => self.timers.on_call(daemon, call),
            (_, Caller::Remote(from)) if !from.has_secret && !is_read_only(&call.message) => {
                let _ = call.reply.send(CallError::Refused(NEEDS_SECRET.to_string()).encode());
            }
            (Some(_), _) => self.on_call(daemon, call),
            (None, _) => {
                let Call { caller, message, reply } = call;
                let (conn, unix_now_s) = (self.inbound.await_reply(reply), clock::unix_time_s());
                return Some(match caller {
                    Caller::Remote(from) => Input::RemoteRequest { conn, from: Box::new(from), message, unix_now_s },
                    Caller::Local(operator) => {
                        // Only handshakes from the network use the random bytes.
                        let (client, random) = (Client::ControlSocket(operator), [0; 16]);
                        Input::Message { conn, client, message, unix_now_s, random }
                    }
                });
            }
        }
        None
    }

    fn relay(&self, daemon: &Daemon, Relay { to, by, timeout, message }: Relay, reply: oneshot::Sender<List>) {
        // A command that is meant for a former host, such as `stop`, must not change the cluster.
        if let Some(dismissal) = daemon.host_dismissal() {
            return drop(reply.send(CallError::Refused(dismissal.to_string()).encode()));
        }
        // A request about one resource needs the key of that resource.
        let peers = match message.str("resource0").and_then(|name| daemon.resource(name)) {
            Some(resource) => Peer::all(daemon.config(), [resource.settings()]),
            None => Peer::of_daemon(daemon),
        };
        let resolver = self.resolver.clone();
        answer(reply, async move {
            let unknown = || CallError::Unreachable(format!("{to} is not in the configuration that is in effect here"));
            peers.iter().find(|peer| peer.name == to).ok_or_else(unknown)?.call(&resolver, &by, &message, timeout).await
        });
    }

    fn on_call(&mut self, daemon: &Daemon, call: Call) {
        let (resolver, me) = (self.resolver.clone(), daemon.own_name().to_string());
        let is_local = matches!(call.caller, Caller::Local(_));
        match call.message.str("op").unwrap_or_default() {
            hastmon_host::cluster::apply::OP => self.on_apply(daemon, call),
            hastmon_host::cluster::trial::OP => self.on_trial(daemon, call),
            hastmon_host::cluster::images::OP => self.on_image_call(daemon, call),
            hastmon_host::route::reach::OP => super::clients::try_routes(daemon, call),
            hastmon_left_behind::OP => {
                self.comparisons.request(call.message.str("resource0"));
                super::left_behind::on_call(daemon, Rc::clone(&self.starter), resolver, call)
            }
            call::REPORT => {
                _ = call.reply.send(
                    NodeReport::of(clock::now(), daemon, self.apply.revision.lineage(), self.events.alerts.notes())
                        .encode(),
                )
            }
            call::ALERT_TEST => {
                let results = self.events.alerts.test(daemon);
                answer(call.reply, async move { Ok(with_json(List::new(), &results.await)) });
            }
            call::LINEAGE => _ = call.reply.send(self.apply.revision.reply()),
            call::RELOAD_PLAN if is_local => {
                let plan = json_of(&call.message).map(|wanted| daemon.interruptions(clock::now(), &wanted));
                _ = call.reply.send(plan.map_or_else(|error| error.encode(), |plan| with_json(List::new(), &plan)));
            }
            call::CLUSTER if is_local => {
                let survey = Survey::new(daemon, self.apply.revision.lineage(), self.events.alerts.notes());
                answer(call.reply, async move {
                    let replies = survey.ask(&resolver, SURVEY_WAIT).await;
                    let view = thread::run("cluster", || with_json(List::new(), &replies.view())).await;
                    Ok(view.unwrap_or_else(|error| failure(&format!("{me} cannot start a thread: {error}"))))
                });
            }
            call::HISTORY => {
                let (directory, query) = (daemon.config().statedir.clone().into(), json_of(&call.message));
                answer(call.reply, async move {
                    let found = excerpt(&me, directory, query?).await;
                    Ok(found.map_or_else(|why| failure(&why), |found| with_json(List::new(), &found)))
                });
            }
            call::CLUSTER_HISTORY if is_local => {
                let (survey, query) = (HistorySurvey::new(daemon), json_of(&call.message));
                answer(call.reply, async move {
                    Ok(with_json(List::new(), &survey.merged(&resolver, query?, HISTORY_WAIT).await))
                });
            }
            _ => _ = call.reply.send(CallError::too_old(&me).encode()),
        }
    }
}

/// Sends the result of `work` as the reply. The client may be gone by then.
fn answer(reply: oneshot::Sender<List>, work: impl Future<Output = Result<List, CallError>> + 'static) {
    spawn_local(async move { reply.send(work.await.unwrap_or_else(|error| error.encode())) });
}
