//! Searches all orders of restarts, failed saves, a busy server, damaged files, rejected commands, goals and helper steps
//! for one that loses data, or that leaves the copy without a way back.
//!
//! The helper's decisions and the gate are the real ones. The server is modelled: it has no persistence of its own, and
//! replaces its memory and its files at any moment while it is attached to a primary.

mod outages;

use std::collections::HashSet;

use hastmon_replica::{Act, CopyId, CopyState, Evidence, Goal, Origin, Rebuild, Report};

use super::decide::tests::{RUNNING, evidence, facts, following, report};
use super::decide::{Answer, Damage, Decision, Down, Facts, Server, Silence, StartFailure, Step, Trial, decide};
use super::instance::HUNG_AFTER;
use super::keep::Save;

/// The number of faults in one run. Two failed launches and a trial between them take two.
const MAX_FAULTS: u8 = 3;
/// The rounds in which a copy must recover once the faults have ended. The longest way has about twenty.
const MAX_ROUNDS: usize = 40;

/// A fact that the helper gets wrong. Each must break a rule, which shows that the search can fail.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    FailedSaveCounts,
    BusyServerCountsAsSaved,
    TrialAlwaysStarts,
    LossyRepairCountsAsHarmless,
    ExaminationNeverEnds,
    GapsAreOverlooked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Data {
    Empty,
    /// The primary has it too.
    Shared,
    /// A failover has left it behind.
    Unique,
    /// It comes from outside the cluster.
    Foreign,
    /// The server has rejected some of the primary's commands. Attaching it does not bring them back.
    WithGaps,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Wish {
    Standby,
    Stop,
    FollowAsMember,
    Follow,
    Replace(CopyId),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Process {
    is_trial: bool,
    /// `None` while it loads.
    data: Option<Data>,
    is_attached: bool,
    is_linked: bool,
    is_saving: bool,
    is_busy: bool,
}

/// The helper's memory, which a restart of the helper clears.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Helper {
    save: Save,
    is_set_aside: bool,
    diagnosis: StartFailure,
    damage: Damage,
    is_parent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct World {
    process: Option<Process>,
    helper: Helper,
    files: Data,
    /// The result that an examination of the files would have. `None` if they load.
    damage: Option<Damage>,
    /// The data that must not be lost, and whether it has been set aside.
    precious: Option<(Data, bool)>,
    wish: Wish,
    is_confirmed: bool,
    saves_fail: bool,
    has_bad_settings: bool,
    /// How often the settings have been broken.
    breaks: u8,
    faults: u8,
}

impl World {
    fn new(data: Data, files: Data) -> Self {
        Self {
            process: Some(Process { data: Some(data), ..Process::default() }),
            helper: Helper { is_parent: true, ..Helper::default() },
            files,
            damage: None,
            precious: matches!(data, Data::Unique | Data::Foreign).then_some((data, false)),
            wish: Wish::Standby,
            is_confirmed: false,
            saves_fail: false,
            has_bad_settings: false,
            breaks: 0,
            faults: 0,
        }
    }

    fn memory(&self) -> Option<Data> {
        self.process.and_then(|process| process.data)
    }

    fn decide(&self, flaw: Option<Flaw>) -> Decision {
        let Helper { save, is_set_aside, diagnosis, damage, is_parent } = self.helper;
        let goal = match self.wish {
            Wish::Standby => Goal::Standby,
            Wish::Stop => Goal::Stop,
            Wish::FollowAsMember => following(Rebuild::Forbidden),
            Wish::Follow => following(Rebuild::IfNeeded),
            Wish::Replace(copy) => following(Rebuild::Replace(copy)),
        };
        let described = match self.memory().unwrap_or(self.files) {
            Data::Empty => Report { ancestry: Default::default(), ..report(0, Origin::Unknown) },
            Data::Shared | Data::WithGaps => report(50, Origin::Cluster),
            Data::Unique => report(150, Origin::Cluster),
            Data::Foreign => report(150, Origin::OutsidePrimary),
        };
        // The record of unloadable files never proves them redundant.
        let recorded = report(150, described.ancestry.origin);
        let down = Down {
            diagnosis,
            damage,
            may_launch: self.process.is_none(),
            recorded: recorded.position.map(|position| (&recorded.ancestry, position)),
            has_room: true,
        };
        let (server, last) = match self.process {
            None => (Server::Down(down), Report::default()),
            Some(Process { is_trial: true, data, .. }) => {
                (Server::Trial(if data.is_some() { Trial::Started } else { Trial::Starting }), Report::default())
            }
            Some(Process { data: None, .. }) if diagnosis == StartFailure::Unloadable && goal != Goal::Stop => {
                (Server::Down(down), Report::default())
            }
            Some(Process { data: None, .. }) => {
                let loading = Report { state: CopyState::Preparing, copy: Some(RUNNING), ..Report::default() };
                (Server::Answering(Answer { is_loading: true, ..Answer::default() }), loading)
            }
            Some(Process { is_busy: true, .. }) => {
                let last = if flaw == Some(Flaw::BusyServerCountsAsSaved) { Report::default() } else { described };
                (Server::Silent(Silence { lasted: HUNG_AFTER, is_own_child: is_parent, ..Silence::default() }), last)
            }
            Some(process) => {
                let has_gaps = process.data == Some(Data::WithGaps) && flaw != Some(Flaw::GapsAreOverlooked);
                let answer = Answer {
                    has_gaps,
                    upstream: process.is_attached.then_some(("a", 6379)),
                    is_linked: process.is_linked,
                    keys: u64::from(process.data != Some(Data::Empty)),
                    save: if save == Save::Due && process.is_saving { Save::Running } else { save },
                    is_set_aside,
                    has_room: save != Save::Failed,
                    ..Answer::default()
                };
                let state = if process.is_linked && !has_gaps { CopyState::Streaming } else { CopyState::Standby };
                (Server::Answering(answer), Report { state, ..described })
            }
        };
        let has_spare = matches!(goal, Goal::Follow { .. });
        let evidence = Evidence { has_spare, confirmed: self.is_confirmed.then_some(Act::DropDamaged), ..evidence() };
        decide(&goal, &Facts { launch_error: Some("error"), ..facts(server, &last) }, &evidence)
    }

    fn end_process(&mut self) {
        (self.process, self.helper.save, self.helper.is_set_aside) = (None, Save::Due, false);
    }

    fn keep_files(&mut self) {
        if let Some((data, is_kept)) = &mut self.precious {
            *is_kept |= *data == self.files;
        }
    }

    fn replace_files(&mut self, data: Data) {
        (self.files, self.damage) = (data, None);
        (self.helper.diagnosis, self.helper.damage) = Default::default();
    }

    /// One step of the helper.
    fn step(mut self, flaw: Option<Flaw>) -> Result<Self, &'static str> {
        let Some(step) = self.decide(flaw).step else { return Ok(self) };
        let mut process = self.process.unwrap_or_default();
        match step {
            Step::Launch | Step::LaunchTrial if self.process.is_some() => return Err("a second server is launched"),
            Step::Launch | Step::LaunchTrial => {
                self.process = Some(Process { is_trial: step == Step::LaunchTrial, ..process });
                self.helper.is_parent = true;
            }
            Step::EndTrial => {
                if process.data.is_some() && self.helper.diagnosis == StartFailure::Failed {
                    self.helper.diagnosis = StartFailure::StartsWithoutFiles;
                }
                self.helper.diagnosis = self.helper.diagnosis.after_exit(true);
                self.end_process();
            }
            Step::Examine => self.helper.damage = Damage::InWork,
            Step::Repair(_) if self.damage == Some(Damage::Lossy) && !self.is_confirmed => {
                return Err("commands are cut off without a confirmation");
            }
            Step::Repair(_) => {
                self.replace_files(self.files);
                self.end_process();
                self.is_confirmed = false;
            }
            Step::Unblock => return Err("a replica is unblocked"),
            Step::Detach | Step::Attach { .. } | Step::Save => {
                match step {
                    Step::Detach => (process.is_attached, process.is_linked) = (false, false),
                    Step::Save => (process.is_saving, self.helper.save) = (true, Save::Running),
                    _ => process.is_attached = true,
                }
                self.process = Some(process);
            }
            Step::SetAside(_) => {
                self.keep_files();
                self.helper.is_set_aside = true;
            }
            Step::Discard(_) => {
                let is_ordered = matches!(self.wish, Wish::Replace(_)) || self.is_confirmed;
                if !is_ordered && self.damage.is_none() && self.breaks < 2 {
                    return Err("sound files are given up");
                }
                self.precious.take_if(|_| is_ordered);
                self.keep_files();
                self.replace_files(Data::Empty);
                self.end_process();
                self.is_confirmed = false;
                if let Wish::Replace(_) = self.wish {
                    self.wish = Wish::Follow;
                }
            }
            Step::Terminate(_) | Step::Kill(_) => self.end_process(),
        }
        Ok(self)
    }

    /// The next thing that the server and the helper's thread do by themselves.
    fn advance(mut self, flaw: Option<Flaw>) -> Self {
        if self.helper.damage == Damage::InWork && flaw != Some(Flaw::ExaminationNeverEnds) {
            self.helper.damage = match self.damage {
                Some(Damage::Lossy) if flaw == Some(Flaw::LossyRepairCountsAsHarmless) => Damage::Harmless,
                found => found.unwrap_or(Damage::Unknown),
            };
        }
        if self.helper.save == Save::Failed {
            self.helper.save = Save::Due;
        }
        let Some(mut process) = self.process.filter(|process| !process.is_busy) else { return self };
        if process.data.is_none() {
            let fails = match process.is_trial {
                true => self.has_bad_settings && flaw != Some(Flaw::TrialAlwaysStarts),
                false => self.has_bad_settings || self.damage.is_some(),
            };
            if fails {
                if self.helper.is_parent {
                    self.helper.diagnosis = self.helper.diagnosis.after_exit(process.is_trial);
                }
                self.end_process();
                return self;
            }
            process.data = Some(if process.is_trial { Data::Empty } else { self.files });
            if !process.is_trial {
                self.replace_files(self.files);
            }
        } else if std::mem::take(&mut process.is_saving) {
            if !self.saves_fail {
                self.files = process.data.unwrap();
            }
            if self.helper.save == Save::Running {
                let has_failed = self.saves_fail && flaw != Some(Flaw::FailedSaveCounts);
                self.helper.save = if has_failed { Save::Failed } else { Save::Done };
            }
        } else if process.is_attached && !process.is_linked && !matches!(self.wish, Wish::Standby | Wish::Stop) {
            let data = if process.data == Some(Data::WithGaps) { Data::WithGaps } else { Data::Shared };
            (process.data, process.is_linked, self.files) = (Some(data), true, data);
            (self.helper.save, self.helper.is_set_aside) = (Save::Due, false);
        }
        Self { process: Some(process), ..self }
    }

    /// A crash may lose data that is only in memory.
    fn crash(mut self, damage: Option<Damage>) -> Self {
        self.precious.take_if(|(data, is_kept)| *data != self.files && !*is_kept);
        if self.process.is_some_and(|process| process.data.is_none()) && self.helper.is_parent {
            self.helper.diagnosis = self.helper.diagnosis.after_exit(self.process.unwrap().is_trial);
            // The helper cannot tell this from a launch that fails.
            self.breaks += 1;
        }
        self.end_process();
        if damage.is_some() && self.files != Data::Empty {
            (self.damage, self.helper) = (damage, Helper::default());
        }
        self
    }

    fn with_busy(self, is_busy: bool) -> Self {
        let is_loaded = |process: &Process| process.data.is_some() && !process.is_trial;
        let change = |process| if is_loaded(&process) { Process { is_busy, ..process } } else { process };
        Self { process: self.process.map(change), ..self }
    }

    fn events(self, flaw: Option<Flaw>) -> Result<Vec<Self>, &'static str> {
        let mut next = vec![self.step(flaw)?, self.advance(flaw), self.with_busy(false)];
        next.extend([Self { saves_fail: false, ..self }, Self { has_bad_settings: false, ..self }]);
        next.extend([Wish::Standby, Wish::Stop, Wish::FollowAsMember, Wish::Follow].map(|wish| Self { wish, ..self }));
        if self.faults < MAX_FAULTS {
            let world = Self { faults: self.faults + 1, ..self };
            if let Some(process) = self.process.filter(|process| process.is_linked) {
                next.push(Self { process: Some(Process { data: Some(Data::WithGaps), ..process }), ..world });
            }
            let damages = [None, Some(Damage::Harmless), Some(Damage::Lossy), Some(Damage::Unknown)];
            next.extend(damages.map(|damage| world.crash(damage)));
            next.extend([Self { helper: Helper::default(), ..world }, Self { saves_fail: true, ..world }]);
            next.extend([world.with_busy(true), Self { has_bad_settings: true, breaks: self.breaks + 1, ..world }]);
        }
        Ok(next)
    }

    fn check_data(&self) -> Result<(), &'static str> {
        let Some((data, is_kept)) = self.precious else { return Ok(()) };
        let is_in_place = self.memory() == Some(data) || self.files == data;
        if is_in_place || (is_kept && data == Data::Unique) { Ok(()) } else { Err("data is lost") }
    }

    /// Lets the copy work on `wish`, while an operator runs each command that a report names. Failed saves and a busy
    /// server last. Returns the number of commands.
    fn recover(self, wish: Wish, flaw: Option<Flaw>) -> Result<u8, &'static str> {
        let (mut world, mut commands) = (Self { wish, has_bad_settings: false, ..self }, 0);
        for _ in 0..MAX_ROUNDS {
            let report = world.decide(flaw).report;
            let names = |command| report.detail.as_ref().is_some_and(|detail| detail.to_string().contains(command));
            match (report.state, world.wish) {
                (CopyState::Streaming, _) if world.memory() == Some(Data::WithGaps) => {
                    return Err("a copy with gaps is in sync");
                }
                (CopyState::Streaming, _) | (CopyState::Standby, Wish::Standby) => return Ok(commands),
                (_, Wish::Follow) if names("replica rebuild") => {
                    (world.wish, commands) = (Wish::Replace(report.copy.ok_or("no copy is named")?), commands + 1);
                }
                (_, Wish::Standby) if names("replica confirm") => (world.is_confirmed, commands) = (true, commands + 1),
                _ => {}
            }
            world = world.step(flaw)?;
            // The helper sees each failure before its pause ends.
            if world.helper.save != Save::Failed || world.decide(flaw).step.is_none() {
                world = world.advance(flaw);
            }
            world.check_data()?;
        }
        Err("the copy stays stuck")
    }

    fn check_ways_back(self, flaw: Option<Flaw>) -> Result<(), &'static str> {
        let healthy = Self { saves_fail: false, ..self.with_busy(false) };
        let is_own = ![self.memory(), Some(self.files)].contains(&Some(Data::Foreign));
        let has_gaps = [self.memory(), Some(self.files)].contains(&Some(Data::WithGaps));
        let is_clear = is_own && !has_gaps && self.helper.save != Save::Failed && self.breaks < 2;
        let is_repairable = matches!(self.damage, None | Some(Damage::Harmless)) && self.breaks < 2;
        let commands = [
            (self.recover(Wish::Follow, flaw)?, 1),
            (healthy.recover(Wish::Follow, flaw)?, u8::from(!is_clear)),
            (healthy.recover(Wish::Standby, flaw)?, u8::from(!is_repairable)),
        ];
        if commands.iter().all(|(used, allowed)| used <= allowed) { Ok(()) } else { Err("a command is needless") }
    }
}

/// Returns the number of states, or the broken rule and its state.
fn search(flaw: Option<Flaw>) -> Result<usize, (&'static str, World)> {
    let starts = [Data::Shared, Data::Unique, Data::Foreign]
        .map(|data| [data, Data::Empty].map(|on_disk| World::new(data, on_disk)));
    let mut open: Vec<World> = starts.concat();
    let (mut seen, mut recovered): (HashSet<World>, _) = (open.iter().copied().collect(), HashSet::new());
    while let Some(world) = open.pop() {
        let is_new = recovered.insert(World { wish: Wish::Standby, faults: 0, has_bad_settings: false, ..world });
        let checked = world.check_data().and_then(|()| if is_new { world.check_ways_back(flaw) } else { Ok(()) });
        let next = checked.and_then(|()| world.events(flaw)).map_err(|rule| (rule, world))?;
        open.extend(next.into_iter().filter(|world| seen.insert(*world)));
    }
    Ok(seen.len())
}

#[test]
fn no_data_is_lost_and_every_copy_has_a_way_back() {
    assert!(search(None).unwrap() > 1000);
}

#[test]
fn each_flaw_breaks_its_rule() {
    for (flaw, rule) in [
        (Flaw::FailedSaveCounts, "data is lost"),
        (Flaw::BusyServerCountsAsSaved, "data is lost"),
        (Flaw::TrialAlwaysStarts, "a command is needless"),
        (Flaw::LossyRepairCountsAsHarmless, "commands are cut off without a confirmation"),
        (Flaw::GapsAreOverlooked, "a copy with gaps is in sync"),
        (Flaw::ExaminationNeverEnds, "the copy stays stuck"),
    ] {
        assert_eq!(search(Some(flaw)).map_err(|(broken, _)| broken), Err(rule), "{flaw:?}");
    }
}
