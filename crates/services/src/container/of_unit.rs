//! The containers that units run outside their control groups. systemd cannot see or kill them, so they are recorded
//! while the unit runs, ended through their engine, and count as running until the engine says otherwise.

pub(crate) mod images;
pub(crate) mod survey;

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use hastmon_part::container_client;
use hastmon_part::service_manager::now;
use hastmon_sys::files;
use hastmon_sys::place::Place;
use rustix::fs::{Mode, OFlags};

use crate::container::{self, Call, Container, Kind, groups};
use crate::unit::environment::{self, Environment};
use crate::unit::family::{UnitFamily, UnitProperties};

/// Prefix of the recorded lines that hold the properties of a unit.
const PROPERTY: &str = "container ";
/// A noted line: the engine has answered a query during this run, so it may have started containers.
pub(crate) const ENGINE_WORKS: &str = "engine works";
/// A property of the record: the IDs of the unit's containers, by which their control groups are found.
const IDS: &str = "ContainerIds";
/// The properties with commands that may end containers.
const STOPS: [&str; 2] = ["ExecStop", "ExecStopPost"];
/// Errors of engines that mean that a container does not run.
const NOT_RUNNING: [&str; 5] = [
    "no such container",
    "no such object",
    "no container with name",
    "can only kill running containers",
    "is not running",
];
/// Values of `.State.Running` and `.State.Status` for a container that has processes, and for one that has none.
const ALIVE: [&str; 5] = ["true", "running", "paused", "restarting", "stopping"];
const DEAD: [&str; 3] = ["false", "exited", "created"];

/// How the units have ended. It is the only evidence for a container whose name is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The client and `ExecStop=` have succeeded.
    Clean,
    /// The client has ended by itself, but it or `ExecStop=` has failed.
    Failed,
    /// The client or `ExecStop=` was killed.
    Killed,
    /// The unit has failed, and its engine has never answered: the engine is down, or a Compose file is invalid. The stop
    /// commands are run, but may fail unless they time out or the engine reports a container. A failed stop would keep
    /// the resource from a node that works.
    NeverStarted,
}

/// Units with containers, each reduced to the properties that are needed to end them.
#[derive(Debug, Default)]
pub(crate) struct Containers(pub(crate) Vec<UnitProperties>);

impl Containers {
    /// The containers that a family runs when it is started.
    pub(crate) fn of(family: &UnitFamily) -> Self {
        Self(family.all().filter(|unit| has_container(unit)).map(reduce).collect())
    }

    /// Reads what [`lines`](Self::lines) has written, and skips other lines.
    pub(crate) fn parse(lines: &[String]) -> Self {
        let properties = lines.iter().filter_map(|line| line.strip_prefix(PROPERTY));
        let with_gaps = properties.flat_map(|line| [if line.starts_with("Id=") { "\n\n" } else { "\n" }, line]);
        Self(UnitProperties::parse(&with_gaps.collect::<String>()))
    }

    /// The record, as lines of a file.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.iter().flat_map(UnitProperties::lines).map(|line| format!("{PROPERTY}{line}")).collect()
    }

    /// Adds a later record. It replaces what is known of the same units, but keeps the IDs unless it has any.
    pub(crate) fn and(mut self, mut later: Self) -> Self {
        for new in later.0.iter_mut().filter(|new| new.get(IDS).is_empty()) {
            let old = self.0.iter().find(|old| old.id() == new.id());
            new.set(IDS, old.map_or("", |old| old.get(IDS)));
        }
        self.0.retain(|old| later.0.iter().all(|new| old.id() != new.id()));
        self.0.extend(later.0);
        self
    }

    /// Adds the IDs of the running containers. The engine is asked only if one of those that are `noted` is gone.
    pub(crate) fn with_ids(mut self, noted: &[String], path: &OsStr, until: Duration) -> Self {
        let noted = Self::parse(noted);
        for unit in &mut self.0 {
            let known = noted.0.iter().find(|old| old.id() == unit.id()).map(ids_of).unwrap_or_default();
            unit.set(IDS, &known.join(" "));
            if known.is_empty() || groups::of(&known).len() < known.len() {
                let running = survey::of_unit(unit, path, until).into_iter().filter(Container::is_alive);
                unit.set(IDS, &running.map(|container| container.id).collect::<Vec<_>>().join(" "));
            }
        }
        self
    }

    /// Kills the recorded containers without their engine, and does not wait.
    pub(crate) fn cut_off(&self) {
        groups::kill(&self.0.iter().flat_map(ids_of).collect::<Vec<_>>());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The record of a running family. Asks the engine until it has answered once, which `noted` remembers.
    pub(crate) fn notes(&self, noted: &[String], path: &OsStr, until: Duration) -> Vec<String> {
        let answers = |unit| {
            let is_known =
                |engine: Engine<'_>| engine.targets.is_empty() || !matches!(engine.presence(), Presence::Unknown(_));
            Engine::of(unit, path, until).is_ok_and(is_known)
        };
        let works = !self.is_empty() && (noted.iter().any(|line| line == ENGINE_WORKS) || self.0.iter().any(answers));
        self.lines().into_iter().chain(works.then(|| ENGINE_WORKS.to_owned())).collect()
    }

    /// Whether these notes leave it open that the engine has worked.
    pub(crate) fn engine_may_have_worked(noted: &[String]) -> bool {
        noted.iter().any(|line| line == ENGINE_WORKS)
    }

    /// Checks that none of them runs, and changes nothing.
    pub(crate) fn verify_gone(&self, path: &OsStr, ending: Ending, until: Duration) -> Result<(), String> {
        self.engines(path, ending, until).try_for_each(|engine| engine?.verify_gone(ending))
    }

    /// Ends all of them at once. A failure for one unit does not spare the containers of the next.
    pub(crate) fn end(&self, path: &OsStr, ending: Ending, until: Duration) -> Result<(), String> {
        let results: Vec<_> = self.engines(path, ending, until).map(|engine| engine?.end(ending)).collect();
        results.into_iter().collect::<Result<(), _>>().inspect_err(|_| self.cut_off())
    }

    /// A missing user or environment file is no error for a unit that has never started: it is the reason.
    fn engines<'a>(
        &self,
        path: &'a OsStr,
        ending: Ending,
        until: Duration,
    ) -> impl Iterator<Item = Result<Engine<'a>, String>> {
        let all = self.0.iter().map(move |unit| Engine::of(unit, path, until));
        all.filter(move |engine| engine.is_ok() || ending != Ending::NeverStarted || now() >= until)
    }
}

fn ids_of(unit: &UnitProperties) -> Vec<String> {
    unit.get(IDS).split_whitespace().map(str::to_owned).collect()
}

/// The client by which a unit starts a container, if the unit has no command that ends it.
pub(crate) fn lacks_stop_command(unit: &UnitProperties) -> Option<&'static str> {
    unit.commands("ExecStart").find_map(container_client::detached_client).filter(|_| !has_stop_command(unit))
}

/// A unit that starts its container from a script is recognised by its `ExecStop=`.
pub(crate) fn has_container(unit: &UnitProperties) -> bool {
    unit.commands("ExecStart").any(|line| container_client::detached_client(line).is_some())
        || (has_stop_command(unit) && !unit.commands("ExecStart").any(container_client::stays_inside))
}

fn has_stop_command(unit: &UnitProperties) -> bool {
    STOPS.iter().flat_map(|property| unit.commands(property)).any(ends_container)
}

fn ends_container(line: &str) -> bool {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    Call::parse(&words).is_some_and(|call| call.ends()) || container::shell_script(line).is_some()
}

fn reduce(unit: &UnitProperties) -> UnitProperties {
    let mut record = UnitProperties::default();
    record.set("Id", unit.id());
    // "ExecStop=+..." runs as root, whatever User= says.
    let is_root = unit.privileged_commands("ExecStopEx").any(ends_container);
    for property in environment::PROPERTIES.into_iter().filter(|property| !(is_root && *property == "User")) {
        record.set(property, unit.get(property));
    }
    record.set_commands(
        "ExecStart",
        unit.commands("ExecStart").filter(|line| container_client::detached_client(line).is_some()),
    );
    for property in STOPS {
        record.set_commands(property, unit.commands(property).filter(|line| ends_container(line)));
    }
    record
}

/// Containers that an engine can be asked about: one container, or services of a Compose project.
#[derive(Debug, PartialEq, Eq)]
struct Target {
    engine: Vec<String>,
    /// The command that selects the Compose project.
    compose: Option<Vec<String>>,
    /// For a project, none means all of its services.
    names: Vec<String>,
}

impl Target {
    fn all_of(call: &Call) -> Vec<Self> {
        let (engine, mut names) = (call.engine.clone(), call.names());
        match call.kind {
            Kind::Pod => Vec::new(),
            Kind::Compose => vec![Self { engine, compose: Some(call.head.clone()), names }],
            Kind::Container => {
                let id = call.id_file().filter(|_| names.is_empty()).and_then(|file| read_id_file(file.as_ref()));
                let is_id = |id: &String| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
                names.extend(id.map(|id| id.trim().to_owned()).filter(is_id));
                let target = |name| Self { engine: engine.clone(), compose: None, names: vec![name] };
                names.into_iter().map(target).collect()
            }
        }
    }

    fn command(&self, words: &[&str]) -> Vec<String> {
        let head = self.compose.as_ref().unwrap_or(&self.engine).iter().cloned();
        head.chain(words.iter().map(|word| (*word).to_owned())).chain(self.names.iter().cloned()).collect()
    }
}

/// Reads a file that the unit's user may have replaced with a link, to learn the content of another file.
fn read_id_file(path: &Path) -> Option<String> {
    let file = Place::find(path).and_then(|place| place.open(OFlags::RDONLY, Mode::empty()));
    file.and_then(|file| files::tail_of(file, 0)).ok()
}

/// The answer of an engine, from the best to the worst.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    Gone,
    /// With the reason.
    Unknown(String),
    /// With the container's name or ID.
    Running(String),
}

impl Presence {
    fn into_result(self) -> Result<(), String> {
        match self {
            Self::Gone => Ok(()),
            Self::Unknown(why) => Err(why),
            Self::Running(name) => Err(format!("its engine reports {name} as running")),
        }
    }
}

/// Talks to the engine of one unit.
struct Engine<'a> {
    environment: Environment<'a>,
    targets: Vec<Target>,
    /// The unit's calls that end containers, changed so that they do not wait.
    stop_calls: Vec<Vec<String>>,
    /// The unit's shell scripts that end containers. They cannot be changed and may wait, so they are the last resort.
    stop_scripts: Vec<Vec<String>>,
    until: Duration,
}

impl<'a> Engine<'a> {
    fn of(unit: &UnitProperties, path: &'a OsStr, until: Duration) -> Result<Self, String> {
        let environment = Environment::of(unit, path, until)?;
        let parse = |line: &str| Call::parse(&environment.words(line));
        let mut calls: Vec<Call> = unit.commands("ExecStart").filter_map(parse).filter(Call::starts).collect();
        let (mut stop_calls, mut stop_scripts, mut targets) = (Vec::new(), Vec::new(), Vec::new());
        for line in STOPS.iter().flat_map(|property| unit.commands(property)) {
            let call = parse(line).filter(Call::ends);
            match call.as_ref().and_then(Call::without_delay) {
                Some(words) => stop_calls.push(words),
                None => stop_scripts.extend(
                    container::shell_script(line).map(|words| words.map(|word| environment.expand(word)).into()),
                ),
            }
            calls.extend(call);
        }
        for target in calls.iter().flat_map(Target::all_of) {
            if !targets.contains(&target) {
                targets.push(target);
            }
        }
        Ok(Self { environment, targets, stop_calls, stop_scripts, until })
    }

    fn verify_gone(&self, ending: Ending) -> Result<(), String> {
        match self.presence_after(ending) {
            presence if self.is_excused(&presence, ending) => Ok(()),
            presence => presence.into_result(),
        }
    }

    /// Like [`presence`](Self::presence), but uses `ending` as evidence for a container without a name.
    fn presence_after(&self, ending: Ending) -> Presence {
        // A client that stays in the foreground ends by itself only when its container has ended.
        let is_foreground = self.stop_calls.is_empty() && self.stop_scripts.is_empty();
        if self.targets.is_empty() && (ending == Ending::Clean || (ending == Ending::Failed && is_foreground)) {
            return Presence::Gone;
        }
        self.presence()
    }

    /// Whether an engine's error is only the reason why the unit did not start. A timeout is not: the engine may be
    /// slow because it is starting the container.
    fn is_excused(&self, presence: &Presence, ending: Ending) -> bool {
        ending == Ending::NeverStarted && matches!(presence, Presence::Unknown(_)) && now() < self.until
    }

    fn end(&self, ending: Ending) -> Result<(), String> {
        let mut presence = (ending != Ending::Killed).then(|| self.presence_after(ending));
        if presence == Some(Presence::Gone) {
            return Ok(());
        }
        let kills = self.targets.iter().map(|target| target.command(&["kill"])).collect();
        let mut first_error = None;
        for commands in [&self.stop_calls, &kills, &self.stop_scripts].into_iter().filter(|all| !all.is_empty()) {
            let errors: Vec<String> = commands.iter().filter_map(|words| self.run_stop(words).err()).collect();
            match self.presence() {
                Presence::Gone => return Ok(()),
                // The engine cannot be asked, but it has confirmed each command that ends the containers.
                Presence::Unknown(_) if errors.is_empty() && !matches!(presence, Some(Presence::Running(_))) => {
                    return Ok(());
                }
                other => presence = presence.max(Some(other)),
            }
            first_error = first_error.or(errors.into_iter().next());
        }
        let presence = presence.unwrap_or_else(|| self.presence());
        if self.is_excused(&presence, ending) {
            Ok(())
        } else {
            first_error.map_or_else(|| presence.into_result(), Err)
        }
    }

    fn run_stop(&self, words: &[String]) -> Result<(), String> {
        let ended = self.environment.run(words, self.until)?;
        if ended.succeeded() || says_not_running(&ended.reason()) { Ok(()) } else { Err(ended.reason()) }
    }

    fn presence(&self) -> Presence {
        let each = self.targets.iter().map(|target| self.presence_of(target).unwrap_or_else(Presence::Unknown));
        each.max().unwrap_or_else(|| Presence::Unknown("the unit does not name its container".to_owned()))
    }

    fn presence_of(&self, target: &Target) -> Result<Presence, String> {
        if target.compose.is_some() {
            let listed = self.environment.run(&target.command(&["ps", "-q"]), self.until)?;
            if !listed.succeeded() {
                return Err(listed.reason());
            }
            // Some versions of Compose list stopped containers too.
            let inspect = |id: &str| {
                let one = Target { engine: target.engine.clone(), compose: None, names: vec![id.to_owned()] };
                self.presence_of(&one).unwrap_or_else(|_| Presence::Running(id.to_owned()))
            };
            return Ok(listed.output.split_whitespace().map(inspect).max().unwrap_or(Presence::Gone));
        }
        let command = target.command(&["inspect", "--type=container", "--format={{.State.Running}} {{.State.Status}}"]);
        let ended = self.environment.run(&command, self.until)?;
        let shows = |values: &[&str]| ended.output.split_whitespace().any(|word| values.contains(&word));
        match ended.succeeded() {
            true if shows(&ALIVE) => Ok(Presence::Running(target.names.join(" "))),
            true if shows(&DEAD) => Ok(Presence::Gone),
            false if says_not_running(&ended.reason()) => Ok(Presence::Gone),
            _ => Err(ended.reason()),
        }
    }
}

/// "The daemon is not running" says nothing about a container.
fn says_not_running(error: &str) -> bool {
    let error = error.to_lowercase();
    NOT_RUNNING.iter().any(|words| error.contains(words)) && !error.contains("daemon is not running")
}

#[cfg(test)]
mod tests;
