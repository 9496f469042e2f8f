//! The operator's actions that do not count as a human's help: running the commands that `cluster` prints after "Next:",
//! running its first command about two copies that have diverged,
//! undoing the own order, reviewing files that were set aside, and removing an edit that was not applied.

use std::collections::BTreeSet;
use std::time::Duration;

use hastmon_cluster::rollout::LOCK_TIME;
use hastmon_harness::cluster::{ASK_INTERVAL, CONFIG, Cluster, describe};
use hastmon_harness::time::pause;
use hastmon_harness::waiting::now;
use serde_json::Value;

use crate::commands::{MISTAKE, Order, Scene};
use crate::recoveries::advice::Decision;

/// An earlier OK may only mean that the last fault has not been noticed yet.
const NOTICE_TIME: Duration = Duration::from_millis(1500);
/// The operator leaves the nodes this long to finish or undo an apply by themselves.
const APPLY_PATIENCE: Duration = Duration::from_secs(3);
/// The operator reads the advice of `cluster` this often.
const ADVICE_INTERVAL: Duration = Duration::from_secs(5);
/// During a fault, the operator gives up an advised command after this time.
const ADVICE_PATIENCE: Duration = Duration::from_secs(5);
const MAX_REPEATS: usize = 3;
/// The least time for the OK after a repeated apply.
const AFTER_REPEAT: Duration = Duration::from_secs(15);
/// The exit code of an apply that asks to be repeated.
const TRY_AGAIN: i32 = 75;

pub(crate) struct Operator<'a> {
    order: &'a Order,
    /// The exit code of the latest run of the order, and when it ended.
    code: Option<i32>,
    acted: Duration,
    repeats: usize,
    follows_advice: bool,
    /// Two faults have struck, so a standby that has restarted may have replaced a primary that has crashed.
    pub(crate) may_decide: bool,
    pub(crate) notes: Vec<String>,
}

impl<'a> Operator<'a> {
    /// `code` is the exit code of the order.
    pub(crate) fn new(order: &'a Order, code: Option<i32>, follows_advice: bool) -> Self {
        Self { order, code, acted: now(), repeats: 0, follows_advice, may_decide: false, notes: Vec::new() }
    }

    /// Acts until `cluster` says OK and all hosts have the same, correct file. Otherwise returns the reason.
    pub(crate) fn recover(&mut self, scene: &mut Scene, mended: Duration, limit: Duration) -> Result<(), String> {
        // The advice alone must lead back to OK. Only the operator knows whether a detach or a role was meant to last.
        if self.order.undo.is_some() && !self.is_local() && !self.order.is_client && scene.random.below(2) == 0 {
            self.await_ok(scene, (mended + limit).max(now() + limit / 2))?;
        }
        let end = (mended + limit).max(now() + limit / 2);
        self.undo(scene, end)?;
        pause((mended + NOTICE_TIME).saturating_sub(now()));
        self.await_ok(scene, end)
    }

    /// Whether the order is a task or sets a role. Either must be undone on the host where it was given.
    fn is_local(&self) -> bool {
        self.order.words.starts_with("postgresql") || self.order.words.starts_with("role ")
    }

    /// The host for a command.
    fn host(&self, scene: &mut Scene) -> &'static str {
        if self.is_local() { self.order.host } else { scene.member() }
    }

    fn await_ok(&mut self, scene: &mut Scene, mut end: Duration) -> Result<(), String> {
        let (cluster, mut advised) = (scene.cluster, now());
        loop {
            let is_late = now() > end;
            let view = cluster.view(scene.member());
            let (has_trial, obstacle) = (has_open_trial(cluster), file_obstacle(cluster, &view));
            if view["level"] == "ok" && !has_trial && obstacle.is_none() {
                return Ok(());
            }
            if is_late {
                let trial = has_trial.then_some("; an apply is still open");
                return Err([&describe(&view), obstacle.unwrap_or_default(), trial.unwrap_or_default()].concat());
            }
            let are_all_up = view["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["up"] == true));
            // An apply that was killed in the previous round still has its lock, and the refusal says to wait for that.
            let patience = if self.repeats + 1 == MAX_REPEATS { LOCK_TIME } else { APPLY_PATIENCE };
            let is_due = self.order.words.starts_with("apply") && now() > self.acted + patience;
            if is_due && are_all_up && !has_trial && self.follow_up_apply(cluster, &view) {
                end = end.max(now() + AFTER_REPEAT);
            }
            if self.follows_advice && now() > advised + ADVICE_INTERVAL {
                for words in advice(&view) {
                    cluster.order(self.host(scene), words);
                    self.notes.extend((!words.starts_with("explain")).then(|| format!("advised: {words}")));
                }
                if let Some(decision) = Decision::first(cluster, scene.member()).filter(|_| self.may_decide) {
                    self.notes.push(decision.obey(cluster).map_err(|(_, why)| why)?);
                }
                self.notes.extend(cluster.recover_files(&view));
                self.notes.extend(cluster.confirm_repairs(&view));
                advised = now();
            }
            pause(ASK_INTERVAL);
        }
    }

    fn run_undo(&self, scene: &mut Scene, words: &str) -> Option<i32> {
        let cluster = scene.cluster;
        if self.order.is_client {
            let job = cluster.begin_client(scene.primary(self.order.resource), words);
            return cluster.finish(&job, cluster.settings.limits.command);
        }
        cluster.order(self.host(scene), words)
    }

    fn undo(&mut self, scene: &mut Scene, end: Duration) -> Result<(), String> {
        let Some(words) = &self.order.undo else { return Ok(()) };
        let mut failures = 0;
        while self.run_undo(scene, words) != Some(0) {
            if now() > end {
                return Err(format!("`{words}` keeps failing: {}", scene.cluster.summary()));
            }
            failures += 1;
            pause(ASK_INTERVAL * 2);
        }
        self.notes.extend((failures > 0).then(|| format!("{failures} retries")));
        Ok(())
    }

    /// Removes an edit that no other node has taken, or repeats the apply. Returns whether it was repeated.
    fn follow_up_apply(&mut self, cluster: &Cluster, view: &Value) -> bool {
        let problems = view["problems"].as_array().into_iter().flatten();
        let advice: Vec<&Value> = problems.filter(|problem| problem.to_string().contains("hastmonctl apply")).collect();
        let was_asked = self.code == Some(TRY_AGAIN);
        let host = cluster.site.machine(self.order.host);
        if let Some(before) = &self.order.file_before {
            let edited = cluster.site.members().filter(|member| member.read(CONFIG) != *before);
            let is_only_here = edited.map(|member| member.name).eq([host.name]);
            if is_only_here && (host.read(CONFIG).contains(MISTAKE) || advice.is_empty() && !was_asked) {
                cluster.site.log(&format!("{}: the edit was not taken, and the operator removes it", host.name));
                host.save(CONFIG, before);
                self.notes.push("edit removed".to_owned());
                return false;
            }
        }
        let is_needed = !advice.is_empty() || was_asked && file_obstacle(cluster, view).is_some();
        if !is_needed || self.repeats == MAX_REPEATS {
            return false;
        }
        let commands = advice.iter().filter_map(|problem| problem["command"].as_str());
        let words: Vec<&str> = commands.flat_map(|text| text.split(|letter: char| !letter.is_alphanumeric())).collect();
        let named = words.windows(2).find_map(|pair| cluster.site.nodes().find(|node| pair == ["on", node.name]));
        self.code = cluster.order(named.unwrap_or(host).name, "apply --yes");
        self.acted = now();
        self.repeats += 1;
        self.notes.push("apply repeated".to_owned());
        true
    }
}

/// The arguments of each command that follows "Next:". None has `--yes`, and a question gets no answer.
fn advice(view: &Value) -> BTreeSet<&str> {
    let problems = view["problems"].as_array().into_iter().flatten();
    problems.filter_map(|problem| problem["command"].as_str()?.strip_prefix("hastmonctl ")).collect()
}

/// Runs the advice of a host there, without waiting for the faults to end.
pub(crate) fn follow_advice(scene: &mut Scene) {
    let (cluster, host) = (scene.cluster, scene.member());
    if cluster.site.machine(host).is_running() {
        for words in advice(&cluster.view(host)) {
            cluster.finish(&cluster.begin(host, words), ADVICE_PATIENCE);
        }
    }
}

fn has_open_trial(cluster: &Cluster) -> bool {
    cluster.site.members().any(|member| {
        let trial = member.read("/var/lib/hastmon/config.trial");
        ["trying", "confirmed", "undoing"].iter().any(|phase| trial.contains(&format!("\"phase\":\"{phase}\"")))
    })
}

fn file_obstacle(cluster: &Cluster, view: &Value) -> Option<&'static str> {
    let files: Vec<String> = cluster.site.members().map(|member| member.read(CONFIG)).collect();
    let mut nodes = view["nodes"].as_array().into_iter().flatten();
    if files.iter().any(|file| *file != files[0]) || nodes.any(|node| node["same_configuration"] == false) {
        return Some("; the files differ");
    }
    files[0].contains(MISTAKE).then_some("; all files have the mistake")
}
