//! Why a resource runs where it runs, or why nobody runs it; what protects it; and what it would take to change that: in sentences, made
//! from what the machines say that decide. Decides nothing, and counts nothing again.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::event::StaysSecondary;
use crate::fence::{is_fenced_pair, keeps_votes};
use crate::pause::TimeOfDay;
use crate::rest::REST_BEATS;
use crate::supervisor::peers::Word;
use crate::supervisor::standby::{Standby, standby};
use crate::supervisor::{Supervisor, Wish};
use crate::time::{Duration, Instant};
use crate::timing;
use crate::told::reserve::{self, Lack, Lacking};
use crate::told::whereabouts::{Whereabouts, whereabouts};
use crate::types::{Role, State};
use crate::wire::detail::{Detail, LostWay, Protection};

/// The sentences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Explanation {
    /// That it is paused, and what that means.
    pub(crate) paused: Vec<String>,
    /// Why it runs where it runs.
    pub(crate) why: Vec<String>,
    /// What protects it.
    pub(crate) protection: Vec<String>,
    /// What it would take to change that.
    pub(crate) change: Vec<String>,
    /// What the script has failed at, with what it printed last.
    pub(crate) script: Vec<String>,
}

impl Explanation {
    /// With the ways to other nodes that are lost. hastmon does not need them; those who use the resource may.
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

    /// With what the timer of the hardware does for this host.
    pub(crate) fn with_hardware_watchdog(mut self, armed: Option<&Result<Duration, String>>) -> Self {
        self.protection.extend(armed.map(|armed| match armed {
            Ok(after) => format!(
                "The hardware resets this host when it stands still for {after:?}: it cannot wake up and run the resource beside another node."
            ),
            Err(why) => format!("The hardware watchdog is not armed: {why}."),
        }));
        self
    }

    /// All of them, each with its heading.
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

/// What is explained, with what was looked up for it.
struct Subject<'a> {
    now: Instant,
    supervisor: &'a Supervisor,
    detail: Detail,
    /// Secondaries that are connected to this node.
    secondaries: Vec<&'a str>,
    /// A primary that is.
    primary: Option<&'a str>,
}

/// Explains a resource as this node sees it. `now`: also as the time of day, in seconds since 1970; `no_turn`: what it waits for, in words, that
/// waits for its turn.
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
        Role::Init => subject.why_init(),
        Role::Primary => subject.why_primary(),
        Role::Secondary | Role::Watchdog => subject.why_elsewhere(),
    };
    let failed = crate::told::status::failed_starts(now, supervisor, &subject.detail);
    why.splice(..0, failed.iter().map(|failed| format!("It cannot be started {failed}.")));
    why.extend(supervisor.role_since().map(|(since, reason)| {
        let time = TimeOfDay(unix_now_s.saturating_sub(now.since(*since).as_secs()));
        format!("{} became {} at {time}: {reason}.", subject.me(), supervisor.role())
    }));
    why.extend(supervisor.worker_is(now).map(|what| format!("On {}: {what}.", subject.me())));
    why.extend(subject.detail.around.iter().map(|around| format!("Though it runs, not all is well: {around}.")));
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

/// Why this node cannot hand the resource over that it was asked for: with who holds the lease, as far as that is known, when it does not itself.
pub(crate) fn refusal(now: Instant, supervisor: &Supervisor, why: String) -> String {
    let detail = crate::told::status::detail(now, supervisor, None);
    let holds = detail.lease_left.is_some() || detail.is_kept || detail.is_forced;
    // It still calls this node, which does not call it any more.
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
        self.supervisor.report().map(|report| report.state)
    }

    /// Whether so many nodes are in reach that votes can be had; `None`: that is not known here.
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

    /// What to do when too few nodes are in reach.
    fn without_majority(&self) -> String {
        let (name, me) = (self.name(), self.me());
        let is_alone = reserve::reserve(self.now, self.supervisor).is_some_and(|r| r.is_alone(self.detail.voters));
        let first =
            if is_alone { "Look at the network of this host first: it reaches none of the others. " } else { "" };
        format!(
            "{first}Bring a node back: start hastmon there, or mend the network. Only if the others are off for certain, type on {me}: \
             hastmonctl role --force primary {name}. If one of them runs it after all, it runs twice, and its data may be lost."
        )
    }

    fn resume(&self) -> String {
        format!("hastmonctl resume {} on any node", self.name())
    }

    /// That it is paused, what that means, and how it ends.
    fn paused(&self) -> Vec<String> {
        if !self.supervisor.is_paused() {
            return Vec::new();
        }
        let (name, pause, Detail { voters, needed, .. }) =
            (self.name(), self.supervisor.pause_told(self.now), &self.detail);
        let is_timed = pause.paused.as_ref().is_some_and(|paused| paused.left.is_some());
        let end = if is_timed { "" } else { ", until it is resumed" };
        let mut sentences = Vec::from([
            format!("{name} is {pause}{end}."),
            "Meanwhile no node starts it, stops it or takes it over: if what runs it fails, it stays down.".to_string(),
        ]);
        sentences.extend(self.detail.kept.as_ref().map(|(node, kept)| match kept >= needed {
            true => format!(
                "{kept} of {voters} nodes keep their votes for {node}: hastmon may be stopped there and leaves {name} running, and \
                 no other node can start it."
            ),
            false => format!(
                "Only {kept} of {voters} nodes keep their votes for {node}, and {needed} are needed: do not stop hastmon there, it \
                 would stop {name}, and so would the end of its lease."
            ),
        }));
        sentences.push(match self.absent() {
            Some(holder) if self.fences_after_pause() => format!(
                "{} ends it, and the fence script then TURNS {holder} OFF: if that host is well, start hastmon there first.",
                self.resume()
            ),
            Some(holder) => {
                format!("{} ends it; but no other node starts {name} then before {holder} is back.", self.resume())
            }
            None => format!("{} ends it.", self.resume()),
        });
        sentences
    }

    /// A primary that is missing is turned off when the pause is over.
    fn fences_after_pause(&self) -> bool {
        let settings = self.supervisor.settings();
        self.supervisor.is_paused() && settings.fence.is_some() && settings.auto_takeover
    }

    /// The vote of this node is kept for that one, which is not heard.
    fn absent(&self) -> Option<String> {
        match whereabouts(self.now, self.supervisor, &self.detail) {
            Whereabouts::Left(holder) | Whereabouts::MayRun(holder) => {
                let is_bound = self.detail.bound.as_ref().is_some_and(|(bound, _)| *bound == holder);
                Some(holder).filter(|_| is_bound && self.detail.is_bound_kept)
            }
            _ => None,
        }
    }

    /// Of two nodes the other one, whose vote counts though it is away.
    fn stands_for(&self) -> Option<&str> {
        self.supervisor.lease_report()?.stands_for.as_deref()
    }

    /// What follows from that, and what to do.
    fn holds_back(&self, holder: &str) -> String {
        let settings = self.supervisor.settings();
        let standby = standby(self.now, self.supervisor);
        if let Some(Standby::Fences(node, since)) = &standby {
            let (name, me) = (self.name(), self.me());
            return format!(
                "The fence script has been turning {node} off for {} s, and {me} starts {name} as soon as that is done",
                since.as_secs()
            );
        }
        if self.fences_after_pause() {
            return format!(
                "No other node starts {} before the pause is over and {holder} is back or turned off",
                self.name()
            );
        }
        let takes_over = matches!(standby, Some(Standby::Takes(_)));
        if takes_over && settings.fence.is_some() && keeps_votes(settings) {
            let (name, me) = (self.name(), self.me());
            return format!(
                "{me} has {holder} turned off by the fence script first, and starts {name} as soon as that is done"
            );
        }
        self.supervisor.pause_told(self.now).holds_back(self.name(), self.me(), holder)
    }

    /// Where it runs, as far as another node than this one is concerned.
    fn where_else(&self) -> String {
        let (name, me) = (self.name(), self.me());
        let holder = match whereabouts(self.now, self.supervisor, &self.detail) {
            Whereabouts::Runs(node) => return format!("{name} runs on {node}, which is primary, as {node} says."),
            Whereabouts::Down(node, state) => {
                return format!(
                    "No primary says that it runs {name}: {node} is primary and connected to {me}, and its state there is {state}."
                );
            }
            Whereabouts::Left(node) => {
                let next = self.detail.is_bound_kept.then(|| format!(" {}.", self.holds_back(&node)));
                return format!(
                    "{name} may still run on {node}: it was paused there, and hastmon is off there now, so nobody can tell. Look on {node}.{}",
                    next.unwrap_or_default()
                );
            }
            Whereabouts::Unknown => {
                return format!(
                    "{me} does not know whether {name} runs elsewhere: no primary is connected to it, and {}.",
                    self.reach()
                );
            }
            Whereabouts::Nowhere => {
                return format!("Nobody runs {name}, as far as {me} knows: no primary is connected to it.");
            }
            Whereabouts::MayRun(holder) => holder,
        };
        match self.detail.bound.as_ref().filter(|(bound, _)| *bound == holder) {
            Some(_) if self.detail.is_bound_kept => format!(
                "{holder} may run {name}, and is not heard by {me}. It had the lease last{}. {}.",
                if keeps_votes(self.supervisor.settings()) { "" } else { ", and was paused" },
                self.holds_back(&holder)
            ),
            Some((_, left)) if self.detail.is_bound_old => format!(
                "{holder} may run {name}, and is not heard by {me} yet. Before its start {me} voted for {holder}, and waits to hear of it \
                 for another {:.1} s.",
                left.as_secs_f64()
            ),
            Some((_, left)) => format!(
                "{holder} may run {name}, and is not heard by {me}. It had the lease last: the vote of {me} is bound to it for \
                 another {:.1} s.",
                left.as_secs_f64()
            ),
            None => format!(
                "{holder} may run {name}, and is not heard by {me}. It had the lease a moment ago, as other nodes say."
            ),
        }
    }

    /// Nodes of which there is only what they said before.
    fn silent(&self) -> Vec<String> {
        let rests = self.supervisor.settings().heartbeat_interval * REST_BEATS;
        let silent = self.detail.nodes.iter().filter_map(|node| Some((&node.node, node.was?)));
        let told = silent.map(|(node, (role, state, silent_for))| {
            // The end of a link is not seen: what is counted began before it.
            let since = match role {
                Role::Primary => String::new(),
                _ => format!(" It speaks every {rests:?} when all is well, so it was lost up to {rests:?} after that."),
            };
            format!(
                "{} heard {node} last {:.1} s ago: it was {role} then, state {state}.{since}",
                self.me(),
                silent_for.as_secs_f64()
            )
        });
        told.collect()
    }

    /// The calls that keep it from running, or from being stopped, with the lines that the script printed last.
    fn script(&self) -> Vec<String> {
        let mut said = Vec::new();
        for failure in self.supervisor.failures(self.now) {
            let printed = match (failure.parts.is_empty(), failure.output.is_empty()) {
                (false, _) => "",
                (true, true) => " It printed nothing.",
                (true, false) => " It printed:",
            };
            said.push(format!("{failure}.{printed}"));
            said.extend(failure.unsaid().map(|line| format!("| {line}")));
        }
        said
    }

    /// How many nodes may fail, and who cannot be counted on.
    fn reserve(&self) -> Vec<String> {
        let Some(reserve) = reserve::reserve(self.now, self.supervisor) else { return Vec::new() };
        let reach = capital(&self.reach());
        let mut sentences = Vec::from([match (reserve.votes, reserve.may_fail) {
            (None, _) => format!("{reach}: nobody can take the lease here."),
            _ if self.detail.runs_on.is_none() => format!("{reach}."),
            (_, 0) => format!("{reach}: no further node may fail."),
            (_, may_fail) => format!("{reach}: {may_fail} more may fail."),
        }]);
        // What this node itself would do is said below.
        let is_told = |lacking: &&Lacking| lacking.node == self.me() && lacking.what == Lack::Takeover;
        let lacking = reserve.lacking.iter().filter(|lacking| !is_told(lacking));
        sentences.extend(lacking.map(|lacking| format!("{} {}.", lacking.node, lacking.in_words())));
        sentences
    }

    fn why_init(&self) -> Vec<String> {
        let here = format!("{} has the role init for it: nothing is run or checked there.", self.me());
        Vec::from([here, self.where_else()])
    }

    fn why_elsewhere(&self) -> Vec<String> {
        let (name, me, role) = (self.name(), self.me(), self.supervisor.role());
        let mut why = Vec::new();
        match (role, self.state()) {
            (Role::Watchdog, Some(State::Run)) if self.detail.runs_on.is_none() => {
                why.push(format!(
                    "Some primary runs {name}, as {me}, a watchdog, has heard within the last heartbeat."
                ));
            }
            _ => why.push(self.where_else()),
        }
        match (role, self.state()) {
            (Role::Watchdog, _) => why.push(format!("{me} is watchdog: it watches, and never runs it.")),
            (_, Some(State::Stopped)) => why.push(format!("{me} is secondary, and it does not run there.")),
            (_, Some(State::Failed)) => why.push(format!(
                "{me} is secondary, but stop has failed there: it may still run. Stop it by hand; {me} notices at its next \
                 heartbeat."
            )),
            (_, Some(state)) => why.push(format!("{me} is secondary, and its state there is {state}.")),
            (_, None) => why.push(format!("{me} is secondary.")),
        }
        if let Some(waits) = self.detail.waits.as_ref().filter(|_| role == Role::Secondary) {
            why.push(match self.supervisor.is_to_be_primary() {
                true => format!("{me} is to be primary: {waits}."),
                false => format!("{me} wants to take over: {waits}."),
            });
        }
        why
    }

    fn lease(&self) -> String {
        let detail = &self.detail;
        match detail.lease_left {
            _ if detail.is_forced => "by the word of an operator (--force), without waiting for votes".to_string(),
            _ if detail.protection == Protection::None => "without a lease".to_string(),
            None if detail.is_kept => {
                let kept = detail.kept.as_ref().map_or(0, |(_, kept)| *kept);
                format!(
                    "and holds the lease: epoch {}, {kept} of {} votes are kept for it without end",
                    detail.epoch, detail.voters
                )
            }
            Some(left) => format!(
                "and holds the lease: epoch {}, {} of {} votes, for {:.1} s unless it is renewed",
                detail.epoch,
                detail.votes.unwrap_or(0),
                detail.voters,
                left.as_secs_f64()
            ),
            None => "but holds no lease".to_string(),
        }
    }

    fn why_primary(&self) -> Vec<String> {
        let (name, me, lease) = (self.name(), self.me(), self.lease());
        let settings = self.supervisor.settings();
        let attempts = self.supervisor.report().map_or(0, |report| report.attempts);
        let ended = self.detail.ended.map(|times| {
            format!(
                "{name} does not stay up: it has ended by itself {times} times of late, and is started again each time."
            )
        });
        let mut why: Vec<String> = ended.into_iter().collect();
        why.push(match self.state() {
            Some(State::Run) => format!("{name} runs on {me}, which is primary, {lease}."),
            Some(State::Starting) => {
                format!("{me} is primary, {lease}. It starts {name} now: attempt {attempts} of {}.", settings.attempts)
            }
            Some(State::Stopping) => format!("{me} is primary, {lease}. It is stopping {name}."),
            Some(State::Failed) => {
                format!("{me} is primary, {lease}. stop has failed: {name} may still run there. Stop it by hand.")
            }
            Some(State::Stopped) => format!("{me} is primary, {lease}. {name} does not run there."),
            Some(State::Unknown | State::Ready) | None => {
                format!("{me} is primary, {lease}. `status` has not said whether {name} runs there.")
            }
        });
        if self.state() != Some(State::Run) {
            if let Some(waits) = &self.detail.waits {
                why.push(format!("It is not started: {waits}."));
            }
            if let Some(node) = self.detail.runs_on.as_ref().filter(|node| *node != me) {
                why.push(format!("{node} says that it runs {name}."));
            } else if self.detail.is_unsure {
                why.push(self.where_else());
            }
        }
        why
    }

    fn protection(&self) -> Vec<String> {
        let detail = &self.detail;
        let (voters, needed) = (detail.voters, detail.needed);
        let mut sentences = Vec::new();
        match detail.protection {
            Protection::None if detail.is_forced => sentences.push(format!(
                "Nothing keeps another node from running it, too: {} was forced by an operator, and nobody was asked. The lease protects it \
                 again as soon as {needed} of {voters} nodes vote for {0}.",
                self.me()
            )),
            Protection::None => {
                return Vec::from(["Nothing keeps two nodes from running it: the daemon was started with --legacy-peers, and \
                                   hastmon 0.3 knows no lease."
                    .to_string()]);
            }
            // Of two hosts the one that is left does without the vote of the other one.
            _ if is_fenced_pair(self.supervisor.settings()) => sentences.push(format!(
                "Who runs it must have both votes ({}), or have had the other host turned off by the fence script, so two nodes cannot run it at \
                 once.",
                self.supervisor.settings().nodes.join(", ")
            )),
            Protection::Lease | Protection::LeaseAndFencing => sentences.push(format!(
                "Who runs it must hold a lease from {needed} of {voters} nodes ({}), so two nodes cannot run it at once.",
                self.supervisor.settings().nodes.join(", ")
            )),
        }
        if detail.protection == Protection::LeaseAndFencing {
            sentences.push("A node that may still run it can be turned off by the fence script.".to_string());
        }
        sentences.extend(self.reserve());
        sentences
    }

    fn change_init(&self) -> Vec<String> {
        let (name, me) = (self.name(), self.me());
        Vec::from([
            format!(
                "A role given by an operator: hastmonctl role secondary {name} lets {me} take over, hastmonctl role primary {name} runs it there when a majority votes for that."
            ),
            format!("{me} votes nevertheless, as long as its daemon runs."),
        ])
    }

    fn change_primary(&self) -> Vec<String> {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let mut change = Vec::new();
        if self.detail.is_kept {
            change.push(format!(
                "It runs on, renewed or not, while {} nodes keep their votes for {me}.",
                self.detail.needed
            ));
        } else if let Some(off) = reserve::off(self.supervisor).filter(|_| self.state() == Some(State::Run)) {
            change.push(format!(
                "{off} is off, or was stopped in order: {me} runs it without the vote of {off} until that is back."
            ));
        } else if let Some(away) = self.stands_for().filter(|_| self.state() == Some(State::Run)) {
            change.push(format!(
                "{away} is not heard. It keeps its vote for {me} until {me} has been turned off, so {me} runs it without that, also when the fence script \
                 cannot turn {away} off."
            ));
        } else if self.detail.protection != Protection::None && !self.detail.is_forced {
            change.push(match (self.has_majority(), self.state()) {
                (Some(false), Some(State::Run)) => {
                    format!("{}: unless that changes, {me} stops it when its lease ends.", capital(&self.reach()))
                }
                (Some(false), _) => format!("More nodes in reach: {}. {}", self.reach(), self.without_majority()),
                _ => format!(
                    "{me} stops it when fewer than {} of {} nodes have renewed the lease for {:?}.",
                    self.detail.needed, self.detail.voters, settings.lease
                ),
            });
        }
        let attempts = settings.attempts;
        change.push(format!(
            "After {attempts} starts in vain {me} leaves it to another node that can take it, and does not take it again for {:?}, unless \
             an operator wants it there. On {me}: hastmonctl role primary {}.",
            settings.complaint_interval,
            self.name()
        ));
        change.extend(self.successors());
        change
    }

    /// Nodes that answer this one, have a part in it, and do not call.
    fn callees(&self) -> Vec<&str> {
        let lease = self.supervisor.lease_report();
        let words = self.supervisor.peers().words(self.now, self.supervisor.settings());
        let calls = |node: &String| words.contains_key(node.as_str());
        let in_reach = lease
            .into_iter()
            .flat_map(|lease| lease.in_force.iter().map(|(node, _)| node).filter(|node| !lease.idle.contains(node)));
        in_reach.filter(|node| !calls(node)).map(String::as_str).collect()
    }

    /// Who takes over if this primary fails, and who does not, as they say.
    fn successors(&self) -> Vec<String> {
        let (name, me, settings) = (self.name(), self.me(), self.supervisor.settings());
        let callees = self.callees();
        if self.secondaries.is_empty() && !callees.is_empty() {
            return Vec::from([format!(
                "No secondary calls {me}, but {} can be reached. Either the file there does not have {me} any more, or a firewall keeps \
                 calls from {me}. If {me} fails, one of them may take over: hastmonctl explain {name} there.",
                callees.join(" and ")
            )]);
        }
        if self.secondaries.is_empty() {
            return Vec::from([format!("No secondary is connected to {me}: if {me} fails, nobody takes over.")]);
        }
        let lease = self.supervisor.lease_report();
        let is_ready = |node: &&str| lease.and_then(|lease| lease.why_no_takeover(node)).is_none();
        let ready: Vec<&str> = self.secondaries.iter().copied().filter(is_ready).collect();
        let mut sentences = Vec::new();
        if ready.is_empty() {
            sentences.push(format!("If {me} fails now, nobody takes over."));
        } else {
            sentences.push(format!(
                "If {me} loses its power, {} takes over after about {:.1} s. An operator can move it now: hastmonctl \
                 switchover {name}.",
                ready.join(" or "),
                timing::takeover(settings).as_secs_f64()
            ));
        }
        sentences
    }

    fn change_secondary(&self) -> Vec<String> {
        let (name, me, settings) = (self.name(), self.me(), self.supervisor.settings());
        let mut change = Vec::new();
        let limit = timing::silence_limit(settings);
        let absent = self.absent();
        change.push(match self.supervisor.wish(self.now) {
            Wish::Needs(_) | Wish::Stays(_) if self.supervisor.is_legacy() => self.complaints_heard(),
            _ if absent.is_some() => format!(
                "{me} takes over only when {} has given back the votes that are kept for it, or is fenced.",
                absent.unwrap_or_default()
            ),
            Wish::Manual => format!(
                "auto_takeover is off: when the primary fails, an operator has to take over. On {me}: hastmonctl role primary {name}."
            ),
            Wish::WaitsForTurn => format!("{me} takes over when it has its turn."),
            Wish::Stands => format!("No primary is heard: {me} takes over as soon as a majority has free votes."),
            _ => format!("{me} takes over when it has heard no primary for {limit:?} and a majority has free votes."),
        });
        match self.supervisor.why_stay_secondary(self.now) {
            Some(StaysSecondary::Connected) => {
                let primary = self.primary.unwrap_or("A node");
                change.push(format!(
                    "{primary} is primary and connected to {me}: as long as it is, {me} stays secondary."
                ));
            }
            Some(why) => {
                change.push(format!("Until then it stays secondary, whatever it hears: {why}."));
                if matches!(why, StaysSecondary::HoldsOff(_)) {
                    change.push(format!("To start it there now, type on {me}: hastmonctl role primary {name}."));
                }
                if matches!(why, StaysSecondary::NotReady) {
                    change.push(format!(
                        "To start it there all the same, and lose what it does not have, type on {me} when no better node will be back: \
                         hastmonctl role primary {name}."
                    ));
                }
            }
            None => {}
        }
        match (self.has_majority(), self.detail.standby) {
            (Some(false), _) => {
                change.push(format!("No takeover is possible: {}. {}", self.reach(), self.without_majority()));
            }
            (_, Some(after)) if after.is_zero() => {
                change.extend(self.detail.standby_told.as_ref().map(|standby| format!("{me} {standby}.")));
            }
            (_, Some(after)) => change.push(format!(
                "From the last sign of a primary that loses its power, a takeover begins after about {:.1} s: votes for it are \
                 bound for {:.1} s. One that stops it in order gives the lease back, and {me} need not wait.",
                after.as_secs_f64(),
                timing::votes_free(settings).as_secs_f64()
            )),
            _ if self.supervisor.is_paused() => {}
            _ => change.extend(self.detail.standby_told.as_ref().map(|standby| format!("{me} {standby}."))),
        }
        change
    }

    /// Among originals they decide.
    fn complaints_heard(&self) -> String {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let count = complaints(self.supervisor.complaints(self.now));
        let needed = timing::complaints_needed(settings);
        format!("{me} has heard {count} and takes over at {needed} within {:?}.", settings.complaint_interval)
    }

    fn change_watchdog(&self) -> Vec<String> {
        let (me, settings) = (self.me(), self.supervisor.settings());
        let count = self.supervisor.complaints(self.now);
        let follows = match self.supervisor.is_legacy() {
            true => format!("a secondary that hears {} takes over", timing::complaints_needed(settings)),
            false if !settings.auto_takeover => "auto_takeover is off, so an operator has to take over".to_string(),
            false => "secondaries take over by themselves".to_string(),
        };
        let first = format!(
            "{me} has made {} within {:?}. It makes one for each heartbeat ({:?}) in which no primary runs it \
             and no node in reach says that it waits for its turn to start it; {follows}.",
            complaints(count),
            settings.complaint_interval,
            settings.heartbeat_interval,
        );
        let second = match self.secondaries.as_slice() {
            [] => format!("No secondary is connected to {me}: nobody would take over."),
            nodes => format!("Secondaries that are connected to it: {}.", nodes.join(", ")),
        };
        Vec::from([first, second])
    }
}

fn complaints(count: u32) -> String {
    format!("{count} complaint{}", if count == 1 { "" } else { "s" })
}

/// The same at the beginning of a sentence.
fn capital(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or(String::new(), |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests;
