//! The record of the cluster-wide commands that daemons have received, and of their replies.

use hastmon_core::node::ConnId;
use hastmon_core::wire::nv::List;
use hastmon_core::wire::operation::Operation;
use hastmon_core::wire::reply::PauseReply;
use hastmon_core::wire::request::Request;

use crate::event_queue::Time;
use crate::kernel::Kernel;
use crate::kernel::ids::Pid;

#[derive(Debug)]
pub(crate) struct Command {
    /// `None` for a whole run of hastmonctl.
    client: Option<(Pid, ConnId)>,
    pub(crate) operation: Operation,
    pub(crate) at: Time,
    /// The time of the reply, and whether it reports success.
    pub(crate) reply: Option<(Time, bool)>,
}

impl Command {
    /// Whether the command failed at once, and so has changed nothing.
    pub(crate) fn was_refused(&self) -> bool {
        self.reply == Some((self.at, false))
    }
}

impl Kernel {
    pub(crate) fn record_command(&mut self, client: (Pid, ConnId), request: &Request) {
        if let Request::Operate { operation, .. } = request {
            let (client, operation) = (Some(client), operation.clone());
            self.commands.push(Command { client, operation, at: self.now, reply: None });
        }
    }

    /// Records that a command of several requests, which began at `at`, has just succeeded.
    pub(crate) fn record_success(&mut self, operation: Operation, at: Time) {
        let index = self.commands.partition_point(|earlier| earlier.at < at);
        self.commands.insert(index, Command { client: None, operation, at, reply: Some((self.now, true)) });
    }

    pub(crate) fn record_reply(&mut self, client: (Pid, ConnId), reply: &List) {
        let Some(command) = self.commands.iter_mut().find(|command| command.client == Some(client)) else { return };
        let entries = PauseReply::decode(reply).unwrap().entries;
        command.reply = Some((self.now, entries.iter().all(Result::is_ok)));
        self.trace.log(self.now, "####", || format!("{}: {entries:?}", command.operation));
    }
}
