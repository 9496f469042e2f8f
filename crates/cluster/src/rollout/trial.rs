//! The command's side of a trial: changes one node after the other, watches all of them, and then confirms the change or
//! orders its undo. The daemons carry out the undo (`guard.rs`).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use hastmon_core::preview::{CopyEffect, Effect};
use hastmon_core::time::{Duration, Instant};

use super::Plan;
use super::ask::{Answer, Ask, Round, each};
use super::message::{Report, Step};
use super::overview::View;
use super::roll::{self, Move};
use super::terms::{GRACE, Order, PATIENCE, Phase, Standing, Standings, Terms, WORK_TIME, view_of};
use super::trouble::{self, Trouble};
use crate::procedure::{Failure, Next, Procedure, Replies};

/// A change must work for this many heartbeats, so that `status` has run and the leases were renewed with it.
const SETTLE_BEATS: u32 = 3;
/// The bounds of that time. A server with a wrong option may need a moment to exit, and the operator is waiting.
const SETTLE_TIME: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(15));
/// Slow replies lengthen the pause between two looks up to this time, so that watching adds little to a busy host.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Start,
    Survey,
    Begin,
    Change,
    Confirm,
    /// Waits for the undo, which has this reason.
    Undo(String),
    End(Result<(), String>),
}

/// An `apply` that rolls and undoes itself. The sender also repeats [`Order::Renew`].
#[derive(Clone, Debug, Default)]
pub struct Trial {
    terms: Terms,
    /// The operator's limit for every wait, where it is longer than the usual one.
    wait: Duration,
    /// The interrupted resources that change on each node.
    changed: BTreeMap<String, BTreeSet<String>>,
    /// The resources that the change starts or interrupts, and those whose server restarts although it is unchanged.
    starting: BTreeSet<String>,
    forced: BTreeSet<String>,
    renames: BTreeMap<String, String>,
    /// The nodes that have the new configuration already, as after a reboot with an edited file. No undo changes them.
    ahead: BTreeSet<String>,
    /// The connections that did not work before the change.
    unreached: BTreeMap<String, BTreeSet<String>>,
    /// The holder of each removed resource.
    stops: BTreeMap<String, String>,
    stage: Stage,
    sent: Round,
    rounds: VecDeque<Round>,
    pending: Vec<String>,
    is_resumed: bool,
    /// The latest switchover, and why it has not begun.
    switchover: Option<(Move, String)>,
    /// How long each trouble has lasted in all, so that one that comes and goes also reaches its limit.
    lasted: BTreeMap<(String, Duration), Duration>,
    asked_at: Instant,
    looked_at: Option<Instant>,
    /// When the stage began, and when it last had a reason to go on.
    since: Instant,
    active_at: Instant,
    /// The first trouble in the last look, which the change waits for.
    trouble: Option<String>,
}

impl Trial {
    /// A trial from the node `me`, with a random `id`. The servers of the resources `forced` restart in any case.
    pub fn new(
        id: u64,
        identity: u64,
        me: &str,
        plan: &Plan<'_>,
        reports: &BTreeMap<&str, Report>,
        wait: Duration,
        forced: &[String],
    ) -> Self {
        let nodes: Vec<String> = plan.order.iter().map(ToString::to_string).collect();
        let stops: BTreeMap<_, _> = plan.stops.iter().map(|(name, on)| (name.to_string(), on.to_string())).collect();
        let mut trial =
            Self { wait, pending: nodes.clone(), forced: forced.iter().cloned().collect(), ..Self::default() };
        let (origin, grace) = (me.into(), wait.max(GRACE));
        trial.terms =
            Terms { id, identity, origin, nodes, grace, stops: stops.keys().cloned().collect(), ..Terms::default() };
        let mut interrupted = trial.forced.clone();
        for Report { preview, .. } in reports.values() {
            let with =
                |effect| preview.effects.iter().filter(move |(_, it)| **it == effect).map(|(name, _)| name.clone());
            interrupted.extend(with(Effect::Restarted));
            interrupted.extend(preview.copies.iter().filter(|(_, it)| it.restarts()).map(|(name, _)| name.clone()));
            trial.terms.added.extend(with(Effect::Started).chain(with(Effect::Added)));
            trial.starting.extend(with(Effect::Started).chain(with(Effect::Readdressed)));
            let volatile =
                preview.copies.iter().filter(|(_, it)| matches!(it, CopyEffect::Emptied | CopyEffect::Moved));
            trial.terms.volatile.extend(volatile.map(|(name, _)| name.clone()));
            trial.renames.extend(preview.renames.clone());
        }
        for (node, Report { preview, diff, .. }) in reports {
            if preview.is_same && diff.is_empty() {
                trial.ahead.insert(node.to_string());
            }
            let names = preview.effects.keys().chain(forced).filter(|name| interrupted.contains(*name));
            trial.changed.insert(node.to_string(), names.cloned().collect());
        }
        trial.starting.append(&mut interrupted);
        Self { stops, ..trial }
    }

    /// Describes the order of the restarts and switchovers, given the present state of the nodes.
    ///
    /// # Errors
    /// Why a restart is not possible.
    pub fn forecast(&self, all: &Standings) -> Result<String, String> {
        let terms = self.terms_for(all);
        for name in &self.forced {
            if terms.before.of(name).filter(|(_, it)| it.copy.is_some() && it.may_run).count() < 2 {
                return Err(format!(
                    "--restart: {name} is not a replicated resource with a standby that could take over"
                ));
            }
        }
        for node in &terms.nodes {
            if let Some(name) =
                roll::last_copy(&terms, &terms.before, node).filter(|name| terms.before.is_in_sync(node, name))
            {
                return Err(format!(
                    "{name}: {node} has the only reachable copy, and after its restart {name} would stay down. Bring the standby back first"
                ));
            }
        }
        Ok(roll::forecast(&terms))
    }

    /// The resources that no node has yet, and that the change starts.
    pub fn added(&self, all: &Standings) -> BTreeSet<String> {
        self.terms_for(all).added
    }

    /// The replicated resources whose primary the change moves or restarts.
    pub fn interrupted(&self, all: &Standings) -> BTreeSet<String> {
        let terms = self.terms_for(all);
        let mut found = BTreeSet::new();
        for (node, names) in &terms.restarts {
            found.extend(names.iter().filter(|name| terms.before.get(node, name).is_some_and(|it| it.runs)).cloned());
        }
        found
    }

    fn terms_for(&self, all: &Standings) -> Terms {
        let mut terms = Terms { before: view_of(all), restarts: self.changed.clone(), ..self.terms.clone() };
        terms.added.retain(|name| terms.before.of(name).next().is_none());
        for (node, names) in &mut terms.restarts {
            names.retain(|name| terms.before.get(node, name).is_some_and(|it| it.copy.is_some()));
        }
        terms
    }

    fn enter(&mut self, now: Instant, stage: Stage) {
        (self.stage, self.since, self.active_at) = (stage, now, now);
        self.rounds.clear();
    }

    fn fail(&mut self, now: Instant, why: &str, shown: &mut String) {
        match self.stage {
            Stage::Undo(_) | Stage::End(_) => {}
            Stage::Survey | Stage::Begin if !self.is_resumed => {
                self.enter(now, Stage::End(Err(format!("{why}\nNothing was changed."))));
                self.rounds.push_back(each(&self.terms.nodes, &Ask::Order(Order::Cancel(self.terms.id))));
            }
            _ => {
                *shown += "The change has failed, and is being undone.\n";
                self.enter(now, Stage::Undo(why.into()));
            }
        }
    }

    fn begin(&mut self, now: Instant, all: &Standings) {
        self.terms = self.terms_for(all);
        self.unreached = all.iter().map(|(node, of)| (node.clone(), of.unreached.clone())).collect();
        let is_confirming = all.values().any(|of| of.phase == Phase::Confirmed);
        if let Some(open) = all.values().find(|of| of.phase == Phase::Trying && !is_confirming) {
            (self.terms.id, self.is_resumed) = (open.id, true);
        } else if all.values().any(|of| of.phase.is_unproven()) {
            let why = "An interrupted apply is being undone. Repeat the command after that.";
            return self.enter(now, Stage::End(Err(format!("{why}\nNothing was changed."))));
        }
        self.enter(now, Stage::Begin);
        self.rounds.push_back(each(&self.terms.nodes, &Ask::Begin(Box::new(self.terms.clone()))));
    }

    fn stop_removed(&mut self, now: Instant) {
        self.enter(now, Stage::Change);
        self.rounds.extend(super::ask::stops(&self.terms.nodes, &self.stops));
    }

    fn troubles(&self, all: &Standings, view: &View) -> Vec<Trouble> {
        let terms = &self.terms;
        let renamed = |name| self.renames.get(name).filter(|_| self.pending.is_empty());
        let wanted = terms
            .before
            .healthy()
            .filter_map(|name| if terms.stops.contains(name) { renamed(name) } else { Some(name) });
        let silent = terms.nodes.iter().filter(|node| !all.contains_key(*node));
        let mut found: Vec<_> = silent.map(|node| Trouble::new(node, GRACE, "does not answer")).collect();
        for (node, of) in all {
            let lost = of.unreached.iter().filter(|to| self.unreached.get(node).is_none_or(|was| !was.contains(*to)));
            found.extend(lost.map(|to| Trouble::new(node, GRACE, &format!("cannot connect to {to}"))));
        }
        found.extend(trouble::find(terms, view, &wanted.collect(), &self.starting));
        found
    }

    /// Adds up the time of each trouble, and describes one that has reached its limit.
    fn overdue(&mut self, now: Instant, troubles: &[Trouble]) -> Option<String> {
        let passed = self.looked_at.replace(now).map_or(Duration::ZERO, |at| now.since(at));
        let mut counted = BTreeSet::new();
        troubles.iter().filter(|it| counted.insert((&it.subject, it.limit))).find_map(
            |Trouble { subject, limit, text }| {
                let lasted = self.lasted.entry((subject.clone(), *limit)).and_modify(|sum| *sum += passed).or_default();
                (*lasted >= self.wait.max(*limit)).then(|| match lasted.as_secs() {
                    0 => text.clone(),
                    seconds => format!("{text} (for {seconds} s; --wait allows more time)"),
                })
            },
        )
    }

    fn change(&mut self, now: Instant, all: &Standings, shown: &mut String) {
        let view = view_of(all);
        let mut troubles = self.troubles(all, &view);
        let next = roll::next(&self.terms, &view, &self.pending).map(|(node, step)| (node.clone(), step));
        match (&next, &self.switchover) {
            (Some((_, Move::Wait(name))), _) => {
                troubles.extend(view.of(name).filter_map(|(node, _)| trouble::replica(&view, node, name)));
                troubles.push(Trouble::new(name, WORK_TIME, "not healthy"));
            }
            (Some((node, step)), Some((last, why))) if step == last => troubles.push(Trouble::new(node, PATIENCE, why)),
            _ => {}
        }
        if let Some(why) = self.overdue(now, &troubles) {
            return self.fail(now, &why, shown);
        }
        if next.is_some() || !troubles.is_empty() {
            self.active_at = now;
        }
        self.trouble = troubles.first().map(|trouble| trouble.text.clone());
        let heartbeat = view.all().map(|(.., it)| it.heartbeat).max().unwrap_or_default();
        match next {
            _ if all.len() < self.terms.nodes.len() => {}
            Some((node, Move::Reload)) => {
                self.lasted.retain(|(subject, _), _| troubles.iter().any(|it| it.subject == *subject));
                self.reload(&node);
            }
            Some((_, Move::Switchover { ref resource, ref to }))
                if trouble::checks(&self.terms, &view, to, resource).is_some() => {}
            Some((node, ref step @ Move::Switchover { ref resource, ref to })) => {
                if self.switchover.as_ref().is_none_or(|(last, _)| last != step) {
                    *shown += &format!("{resource}: {to} is in sync; switching over from {node}\n");
                    self.switchover = Some((step.clone(), format!("{resource} has not moved to {to}")));
                }
                self.rounds.push_back(each([node], &Ask::Switchover(resource.clone(), to.clone())));
            }
            None if now.since(self.active_at) >= (heartbeat * SETTLE_BEATS).clamp(SETTLE_TIME.0, SETTLE_TIME.1) => {
                self.enter(now, Stage::Confirm);
            }
            _ => {}
        }
    }

    fn reload(&mut self, node: &String) {
        let forced = self.terms.restarts_on(node).filter(|name| self.forced.contains(*name));
        let asks = [Ask::Step(Step::Install), Ask::Reload].into_iter().chain(forced.cloned().map(Ask::RestartCopy));
        self.rounds.extend(asks.map(|ask| each([node], &ask)));
        self.pending.retain(|other| other != node);
        self.looked_at = None;
    }

    /// From the first confirmation on, only the daemons may decide to undo.
    fn confirm(&mut self, now: Instant, all: &Standings) {
        let has = |of: &Standing, phase| (of.id, of.phase) == (self.terms.id, phase);
        let is_missing = |node: &&String| !all.get(*node).is_some_and(|of| has(of, Phase::Confirmed));
        let missing = self.terms.nodes.iter().filter(is_missing).cloned().collect::<Vec<_>>().join(", ");
        if missing.is_empty() || all.values().any(|of| has(of, Phase::Kept)) {
            self.enter(now, Stage::End(Ok(())));
            self.rounds.push_back(each(&self.terms.nodes, &Ask::Order(Order::Keep(self.terms.id))));
        } else if now.since(self.since) >= PATIENCE {
            let text = format!(
                "The new configuration is in effect and works, but {missing} has not confirmed it. All nodes may \
                 still undo it when {missing} is back. To keep it in any case: hastmonctl apply"
            );
            self.enter(now, Stage::End(Err(text)));
        }
    }

    fn await_undo(&mut self, now: Instant, all: &Standings, why: &str) {
        let terms = &self.terms;
        let is_open = |of: &Standing| of.id == terms.id && of.phase.is_open();
        if all.values().any(|of| is_open(of) && of.postponed.is_none()) {
            self.active_at = now;
        }
        let (mut done, mut notes) = (Vec::new(), String::new());
        for node in BTreeSet::from_iter(&terms.nodes) {
            let note = match all.get(node) {
                None => "does not answer. Its daemon undoes the change by itself, at the latest when it starts",
                Some(Standing { postponed: Some(why), .. }) => why,
                Some(of) if is_open(of) => "is still undoing the change. More: hastmonctl history --cluster",
                Some(of) if of.has_new && of.id == terms.id => {
                    "could NOT undo the change. More: hastmonctl history --cluster"
                }
                Some(_) => {
                    done.push(node.as_str());
                    continue;
                }
            };
            notes += &format!("\n{node} {note}");
        }
        let view = view_of(all);
        let down = terms.before.healthy().filter(|name| view.healthy_on(name).is_none());
        notes.extend(down.map(|name| format!("\n{name} is NOT known to be healthy again: hastmonctl explain {name}")));
        if !notes.is_empty() && now.since(self.active_at) < GRACE * 2 && now.since(self.since) < WORK_TIME {
            return;
        }
        let is_split = !self.is_resumed && self.ahead.len() < terms.nodes.len();
        let (ahead, done): (Vec<&str>, Vec<&str>) =
            done.into_iter().partition(|node| is_split && self.ahead.contains(*node));
        if !ahead.is_empty() {
            notes += &format!(
                "\nThe new configuration was in effect on {} before this command, and stays.",
                ahead.join(", ")
            );
            // A witness has no apply key.
            let is_data_node = |node: &&&str| terms.before.all().any(|(on, _, it)| on == **node && it.may_run);
            if let Some(node) = done.iter().find(is_data_node) {
                notes += &format!(" To return to the previous one, run on {node}: hastmonctl apply --overwrite");
            }
        }
        let mut text = why.to_string();
        if !done.is_empty() {
            text +=
                &format!("\nThe change was undone: the previous configuration is in effect on {}.", done.join(", "));
        }
        self.enter(now, Stage::End(Err(text + &notes)));
    }

    /// Returns the replies to orders.
    fn read(&mut self, now: Instant, replies: Replies<Answer>, shown: &mut String) -> Standings {
        let mut all = Standings::new();
        for ((node, ask), reply) in core::mem::take(&mut self.sent).into_iter().zip(replies) {
            match (ask, reply) {
                (_, Ok(Answer::Standing(of))) => _ = all.insert(node, *of),
                (_, Ok(Answer::Begun(_))) if !self.is_resumed => {}
                (_, Ok(Answer::Begun(first))) => (self.terms.before, self.terms.stops) = (first.before, first.stops),
                (_, Ok(Answer::Reloaded(changes))) => {
                    *shown += &format!("{node}: reloaded. Resources: {changes}\n");
                }
                (_, Ok(Answer::NotYet(why))) => self.switchover.iter_mut().for_each(|(_, last)| last.clone_from(&why)),
                (Ask::RestartCopy(name), Ok(_)) => *shown += &format!("{node}: restarting the server of {name}\n"),
                (_, Ok(Answer::Done)) | (Ask::Switchover(..), Err(Failure::Lost(_))) => {}
                (Ask::Order(_), Err(_)) if self.stage != Stage::Survey => {}
                (_, Err(failure)) => self.fail(now, &failure.to_string(), shown),
            }
        }
        if let Some(of) = all.values().find(|of| of.undoes(self.terms.id)) {
            self.fail(now, &of.why, shown);
        }
        all
    }
}

impl Procedure for Trial {
    type Ask = (String, Ask);
    type Answer = Answer;

    fn step(&mut self, now: Instant, replies: Replies<Answer>, shown: &mut String) -> Next<Self::Ask> {
        let (stage, has_looked) = (self.stage.clone(), matches!(self.sent.first(), Some((_, Ask::Order(_)))));
        let has_reloaded = matches!(self.sent.first(), Some((_, Ask::Reload)));
        let all = self.read(now, replies, shown);
        match &stage {
            _ if stage != self.stage => {}
            Stage::Start => self.enter(now, Stage::Survey),
            Stage::Survey => self.begin(now, &all),
            Stage::Begin => self.stop_removed(now),
            Stage::Change if has_looked => self.change(now, &all, shown),
            Stage::Change => self.active_at = now,
            Stage::Confirm => self.confirm(now, &all),
            Stage::Undo(why) => self.await_undo(now, &all, why),
            Stage::End(_) => {}
        }
        if let Some(round) = self.rounds.pop_front() {
            self.sent.clone_from(&round);
            return Next::now(round);
        }
        let order = match &self.stage {
            Stage::End(outcome) => return Next::End(outcome.clone().map_err(Failure::Refused)),
            Stage::Undo(why) => Order::Undo(self.terms.id, why.clone()),
            Stage::Confirm => Order::Confirm(self.terms.id),
            Stage::Change if !self.pending.is_empty() => Order::Look,
            _ => Order::Reach(self.terms.nodes.clone()),
        };
        self.sent = each(&self.terms.nodes, &Ask::Order(order));
        let waits = stage == self.stage && !has_reloaded;
        let backoff = if has_looked { (now.since(self.asked_at) * 2).min(MAX_BACKOFF) } else { Duration::ZERO };
        let pause = if waits { self.terms.poll_interval().max(backoff) } else { Duration::ZERO };
        self.asked_at = now + pause;
        Next::Round(pause, self.sent.clone())
    }

    fn waits_for(&self) -> Option<String> {
        match self.stage {
            Stage::Change => self.trouble.clone().or_else(|| Some("the resources must work for a moment".into())),
            Stage::Confirm => Some("not all nodes have confirmed the change".into()),
            Stage::Undo(_) => Some("not all nodes have undone the change".into()),
            Stage::Start | Stage::Survey | Stage::Begin | Stage::End(_) => None,
        }
    }
}

#[cfg(test)]
mod tests;
