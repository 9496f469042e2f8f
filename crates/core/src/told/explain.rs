//! Builds the output of `explain`: why a resource runs where it does or not at all, what protects it, and what would
//! change that. The sentences use what the state machines report; this module makes no decisions and recomputes
//! nothing.

mod change;
mod paused;
mod protection;
mod why;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::RoleReason;
use crate::pause::TimeOfDay;
use crate::supervisor::Supervisor;
use crate::supervisor::peers::Word;
use crate::time::{Duration, Instant};
use crate::told::reserve;
use crate::types::{Role, State};
use crate::wire::detail::{Detail, LostWay};

/// The sentences of an explanation, by section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Explanation {
    /// Whether the resource is paused, and the consequences.
    pub(crate) paused: Vec<String>,
    /// Why the resource runs where it does.
    pub(crate) why: Vec<String>,
    /// What prevents the resource from running twice.
    pub(crate) protection: Vec<String>,
    /// What would move or start the resource.
    pub(crate) change: Vec<String>,
    /// The script's failures, with its last output.
    pub(crate) script: Vec<String>,
}

impl Explanation {
    /// Adds the lost network paths to other nodes. hastmon works without them, but the clients of the resource may need
    /// them.
    pub(crate) fn with_ways(mut self, unix_now_s: u64, name: &str, lost: &[LostWay]) -> Self {
        self.protection.extend(lost.iter().map(|lost| {
            let LostWay { node, address, lost_for, why } = lost;
            let since = TimeOfDay(unix_now_s.saturating_sub(lost_for.as_secs()));
            format!(
                "{node} has not been reached at {address} since {since}: {why}. It is reached at another address, so that alone does not move {name}. \
                 But clients in the network of {address} may not reach {name} now: look at the cables and the switch of that network, \
                 here and on {node}."
            )
        }));
        self
    }

    /// Adds the state of the hardware watchdog.
    pub(crate) fn with_hardware_watchdog(mut self, armed: Option<&Result<Duration, String>>) -> Self {
        self.protection.extend(armed.map(|armed| match armed {
            Ok(after) => format!(
                "The hardware resets this host when it stands still for {after:?}: it cannot wake up and run the resource beside another node."
            ),
            Err(why) => format!("The hardware watchdog is not armed: {why}."),
        }));
        self
    }

    /// Returns all sentences, each with its section heading.
    pub(crate) fn into_sentences(self) -> Vec<(String, String)> {
        let parts = [
            ("Paused", self.paused),
            ("Why", self.why),
            ("Protection", self.protection),
            ("What would change that", self.change),
            ("What the script said last", self.script),
        ];
        let flat = parts.into_iter().flat_map(|(heading, sentences)| sentences.into_iter().map(move |s| (heading, s)));
        flat.map(|(heading, sentence)| (heading.to_string(), sentence)).collect()
    }
}

/// The resource being explained, with the data collected for it.
struct Subject<'a> {
    now: Instant,
    supervisor: &'a Supervisor,
    detail: Detail,
    /// The secondaries connected to this node.
    secondaries: Vec<&'a str>,
    /// A primary connected to this node, if any.
    primary: Option<&'a str>,
}

/// Explains a resource from this node's point of view. `unix_now_s` is `now` in seconds since 1970. `no_turn` says why
/// a queued resource has not started.
pub(crate) fn explain(
    (now, unix_now_s): (Instant, u64),
    supervisor: &Supervisor,
    no_turn: Option<String>,
) -> Explanation {
    let words = supervisor.peers().words(now, supervisor.settings());
    let is_there = |role: Role, word: &Word| word.role == role && word.silent_for.is_none();
    let of = |role: Role| words.iter().filter(move |(_, word)| is_there(role, word)).map(|(node, _)| *node);
    let subject = Subject {
        now,
        supervisor,
        detail: crate::told::status::detail(now, supervisor, no_turn),
        secondaries: of(Role::Secondary).collect(),
        primary: of(Role::Primary).next(),
    };
    let mut why = match supervisor.role() {
        _ if supervisor.is_left_running() => subject.why_left_running(),
        Role::Init => subject.why_init(),
        Role::Primary => subject.why_primary(),
        Role::Secondary | Role::Watchdog => subject.why_elsewhere(),
    };
    if supervisor.is_left_running() && supervisor.is_leaving() {
        return Explanation { why, script: subject.script(), ..Explanation::default() };
    }
    let failed = crate::told::status::failed_starts(now, supervisor, &subject.detail);
    why.splice(..0, failed.iter().map(|failed| format!("It cannot be started {failed}.")));
    why.extend(supervisor.role_since().map(|(since, reason)| {
        let time = TimeOfDay(unix_now_s.saturating_sub(now.since(*since).as_secs()));
        match reason {
            RoleReason::RunsOn => {
                format!("hastmon on {} was started again at {time}, and the resource has run on.", subject.me())
            }
            _ => format!("{} became {} at {time}: {reason}.", subject.me(), supervisor.role()),
        }
    }));
    let worker_is = supervisor.worker_is(now).filter(|_| !supervisor.is_left_running());
    why.extend(worker_is.map(|what| format!("On {}: {what}.", subject.me())));
    let though = if subject.detail.runs_on.is_some() { "Though it runs, not" } else { "Not" };
    why.extend(subject.detail.around.iter().map(|around| format!("{though} all is well: {around}.")));
    why.extend(crate::told::status::to_be_moved(supervisor).map(|move_it| capital(&move_it) + "."));
    why.extend(subject.silent());
    let mut change = match supervisor.role() {
        Role::Init => subject.change_init(),
        Role::Primary => subject.change_primary(),
        Role::Secondary => subject.change_secondary(),
        Role::Watchdog => subject.change_watchdog(),
    };
    if supervisor.is_paused() {
        let resume = subject.resume();
        change.insert(0, format!("The end of the pause ({resume}). Before that nothing of what follows is done."));
    }
    let script = subject.script();
    Explanation { paused: subject.paused(), why, protection: subject.protection(), change, script }
}

/// Explains why this node refuses a switchover. If it does not hold the lease, the message names the holder as far as
/// known.
pub(crate) fn refusal(now: Instant, supervisor: &Supervisor, why: String) -> String {
    let detail = crate::told::status::detail(now, supervisor, None);
    let holds = detail.lease_left.is_some() || detail.is_kept || detail.is_forced;
    // The holder still connects to this node, but this node no longer connects to the holder.
    let holder = detail.runs_on.as_ref().or(detail.bound.as_ref().map(|(holder, _)| holder));
    let stranger = holder.filter(|node| !supervisor.settings().nodes.contains(node));
    if let Some(node) = stranger.filter(|_| supervisor.role() == Role::Secondary) {
        let (name, me) = (&supervisor.settings().name, &detail.node);
        return format!(
            "{node} runs {name}, and is not among its nodes in the file of {me}, which cannot ask it for that reason. On {node}: hastmonctl \
             switchover {name} {me}"
        );
    }
    if holds || supervisor.role() != Role::Primary || supervisor.is_legacy() {
        return why;
    }
    let (name, me) = (&supervisor.settings().name, &detail.node);
    let reach = format!("{} of {} nodes are in reach of it", detail.in_reach.unwrap_or(0), detail.voters);
    let next = match holder.filter(|holder| *holder != me) {
        Some(holder) => format!("{holder} has it, as far as {me} knows: hastmonctl switchover {name} there"),
        None => format!("who does is not known here: hastmonctl explain {name}, on another node, too"),
    };
    format!("{why}: {reach}; {next}")
}

impl Subject<'_> {
    fn me(&self) -> &str {
        &self.detail.node
    }

    fn name(&self) -> &str {
        &self.supervisor.settings().name
    }

    fn state(&self) -> Option<State> {
        self.supervisor.state()
    }

    /// Whether a quorum is reachable; `None` if this node does not know.
    fn has_majority(&self) -> Option<bool> {
        self.detail.in_reach.map(|in_reach| in_reach >= reserve::needed(self.supervisor))
    }

    fn reach(&self) -> String {
        let Detail { in_reach, voters, .. } = &self.detail;
        let needed = match reserve::needed(self.supervisor) {
            1 => "1 is".to_string(),
            needed => format!("{needed} are"),
        };
        format!("{} of {voters} nodes are in reach, and {needed} needed", in_reach.unwrap_or(0))
    }
}

/// Capitalizes the first letter.
fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests;
