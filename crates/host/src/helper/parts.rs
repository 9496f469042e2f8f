//! The helper process that applies a hook to the parts of a resource. It takes the place of a user's script, with the
//! same events, exit codes and environment. It is therefore killed on timeout, and a hanging part cannot hang hastmon.

mod addresses;
pub mod check;
mod options;
mod order;
mod request;
mod restart;
pub mod scripts;
mod stopping;

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use hastmon_core::config::{Part, ProcessLine, Program, Resource, masked_output};
use hastmon_core::hooks::Hook;
use hastmon_core::types::Role;
use hastmon_core::worker::CutOff;
use hastmon_left_behind as left_behind;
use hastmon_part::detached::DetachMark;
use hastmon_part::filesystem::Filesystem;
use hastmon_part::footprint::Footprint;
use hastmon_part::ocf::Pace;
use hastmon_part::process::{self, Owner};
use hastmon_part::script_group::ScriptGroup;
use hastmon_part::sequence::ending::{self, Ending, end};
use hastmon_part::sequence::journal::Journal;
use hastmon_part::sequence::{self, Named};
use hastmon_part::{PARTS_VARIABLE, Part as _, PartState};
use sha2::{Digest as _, Sha256};

pub use self::options::has_many_addresses;
use self::request::HookRequest;
pub use self::request::HookTask;
pub use self::stopping::StopOptions;
use crate::os::{process::self_program, title};
use crate::plugin_of;
use crate::script::file::why_not_started;

/// The exact title of this process, which no other process has.
pub const TITLE: &str = "hastmon parts";
/// The environment variable with the hook's timeout in seconds. Scripts get it too.
pub const TIMEOUT: &str = "HASTMON_TIMEOUT";
/// The environment variable with this node's name. Scripts get it too.
pub const NODE: &str = "HASTMON_NODE";
/// The timeout if none is given.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The percentage of the timeout that the parts may use. The rest is for reporting errors before the hook is killed.
const TIMEOUT_PERCENT: u32 = 90;

/// A pseudo-event: replace this process with the program named by the other arguments.
const LAUNCH: &str = "launch";
/// A pseudo-event: the same for a script, which first enters its [`ScriptGroup`].
const ENTER: &str = "enter";
/// The exit code if the program cannot be launched, as in a shell.
const NOT_LAUNCHED: u8 = 127;
/// The variables that concern only the hook run, and are removed for a launched program. Its messages may be in any
/// language.
const HOOK_VARIABLES: [&str; 6] =
    [PARTS_VARIABLE, ScriptGroup::REQUEST, TIMEOUT, "HASTMON_EVENT", "HASTMON_REASON", "LC_ALL"];

/// The event that checks whether the parts could work on this node. Scripts never receive it.
pub const CHECK: &str = "check";
/// The event that follows a test run. Scripts never receive it.
pub const AFTER_TEST_RUN: &str = "after-trial";
/// A pseudo-event: reserve space for program output. The arguments are resources, each with its number of programs.
/// Resources that lack space are printed.
pub const RESERVE_SPACE: &str = "room";
/// The event of a role change. Its last argument is the new role.
const ROLE: &str = "role";
/// The exit code of `status` if the resource runs only in part, or its state is unknown.
const STATUS_UNKNOWN: u8 = 2;

/// The command that takes the place of a script. The caller appends the event and its arguments.
///
/// # Errors
/// Fails if this program's executable cannot be found.
pub fn command(parts: &[Part], task: HookTask) -> io::Result<Command> {
    let request = HookRequest { parts: parts.to_vec(), task };
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).envs([request.encode()?]);
    Ok(command)
}

/// The command that runs a script within the requested [`ScriptGroup`].
pub(crate) fn script_in_group(path: &str) -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    command.arg0(TITLE).args([ENTER, path]);
    Ok(command)
}

/// The command that launches a program of a resource.
pub fn launcher() -> io::Result<Command> {
    let mut command = Command::new(self_program()?);
    crate::os::heap::with_default_heap(&mut command).arg0(TITLE).arg(LAUNCH);
    HOOK_VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
    Ok(command)
}

/// The main function of the helper. Handles the event in the arguments, and exits as a script would.
pub fn main() -> ExitCode {
    title::set_short_name();
    let mut args = std::env::args().skip(1).peekable();
    if let Some(event) = args.next_if(|arg| arg == LAUNCH || arg == ENTER) {
        eprintln!("hastmon: {}", if event == LAUNCH { process::launch(args) } else { scripts::enter(args) });
        return ExitCode::from(NOT_LAUNCHED);
    }
    let request = HookRequest::decode(&|name| std::env::var(name).ok());
    let (Some(event), Some(HookRequest { parts, task })) = (args.next(), request) else {
        eprintln!("this is an internal process of hastmon; do not start it by hand");
        return ExitCode::from(crate::os::sysexits::USAGE);
    };
    let args: Vec<String> = args.collect();
    if event == RESERVE_SPACE {
        lacking_space(&args).for_each(|resource| println!("{resource}"));
        return ExitCode::SUCCESS;
    }
    if let HookTask::Inventory(order) = &task {
        let (resource, local_paths) = args.split_at(args.len().min(1));
        let footprint = footprint(&parts, &std::env::var(NODE).unwrap_or_default(), &resource.concat());
        let inventory = left_behind::Inventory::of(&footprint, &parts, local_paths, order);
        return ExitCode::from(u8::from(serde_json::to_writer(io::stdout(), &inventory).is_err()));
    }
    let mark = DetachMark::new(args.first().map_or("", String::as_str), &std::env::var(NODE).unwrap_or_default());
    if event == CHECK {
        return check::run(&parts, &args, &mark);
    }
    let parts = managed(&parts, &mark);
    if event == Hook::Start.name()
        && let Some(why) = mark.obstacle()
    {
        println!("{why}");
        return ExitCode::FAILURE;
    }
    ExitCode::from(carry_out(task, &event, &parts, &args))
}

/// Builds the parts and carries out the task. Returns an exit code as a script would.
fn carry_out(task: HookTask, event: &str, parts: &[Part], args: &[String]) -> u8 {
    let limit = time_limit();
    let within = limit * TIMEOUT_PERCENT / 100;
    let stop = match &task {
        HookTask::Stop(options) => Some(*options),
        HookTask::RestartParts(_) => Some(StopOptions { is_planned: true, ..StopOptions::default() }),
        _ => None,
    };
    let named = match named_with(parts, &std::env::var(NODE).unwrap_or_default(), args, stop.unwrap_or_default()) {
        Ok(named) => named,
        Err(why) => {
            println!("{}", without_secrets(parts, &why));
            return STATUS_UNKNOWN;
        }
    };
    let result = match task {
        HookTask::RestartParts(restart) => restart::run(restart, &named, limit),
        HookTask::ChangeParts(change) => addresses::change(&change, parts, within),
        _ => {
            let named = order::arrange(event, parts, options::merge_addresses(parts, named));
            let role = if event == ROLE { args.last().map(String::as_str) } else { None };
            return act(event, (parts, &named), role, within, stop);
        }
    };
    if let Err(why) = &result {
        println!("{}", without_secrets(parts, why));
    }
    u8::from(result.is_err())
}

fn time_limit() -> Duration {
    let limit = std::env::var(TIMEOUT).ok().and_then(|text| text.parse().ok());
    limit.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or(DEFAULT_TIMEOUT)
}

/// The traces of all these parts on this host.
pub fn footprint(parts: &[Part], node: &str, resource: &str) -> Footprint {
    let mut all = Footprint { resource: resource.to_owned(), ..Footprint::default() };
    let named = named(parts, node, &[resource.to_owned()]).unwrap_or_default();
    for (position, (part, named)) in parts.iter().zip(named).enumerate() {
        all.add(position, part, named.part.footprint());
    }
    all
}

/// The parts that hooks act on. Of a detached resource that is only PostgreSQL, which has a mark of its own.
fn managed(parts: &[Part], mark: &DetachMark) -> Vec<Part> {
    let is_detached = mark.is_set();
    parts.iter().filter(|part| !is_detached || part.is_postgresql()).cloned().collect()
}

/// Ends what can be ended in the calling process, without a program or a disk.
pub fn cut_off(exec: &Program, node: &str, resource: &str, how: CutOff) {
    let Program::Parts(parts) = exec else { return };
    let parts = &managed(parts, &DetachMark::new(resource, node));
    // The hook reports a part that cannot be built, and such a part has never been started.
    let Ok(named) = named(parts, node, &[resource.to_owned()]) else { return };
    ending::cut_off(&options::merge_addresses(parts, named), how >= CutOff::AsKill, how == CutOff::Everything);
}

/// The resources in `args` with a program that has no space for its output, or soon will not.
fn lacking_space(args: &[String]) -> impl Iterator<Item = &String> {
    let pairs = args.as_chunks().0.iter().filter_map(|[name, count]| Some((name, count.parse::<usize>().ok()?)));
    let has_room = |resource: &str, number| process::maintain_log(Owner { resource, node: "", number }).is_ok();
    pairs
        .filter(move |(resource, programs)| !(1..=*programs).all(|number| has_room(resource, number)))
        .map(|pair| pair.0)
}

/// Builds the runnable parts for this node. `args` are the arguments after the event, starting with the resource name.
///
/// # Errors
/// Fails if a part can never be used.
pub fn named(parts: &[Part], node: &str, args: &[String]) -> Result<Vec<Named>, String> {
    named_with(parts, node, args, StopOptions::default())
}

fn named_with(parts: &[Part], node: &str, args: &[String], options: StopOptions) -> Result<Vec<Named>, String> {
    let resource = args.first().cloned().unwrap_or_default();
    let (mut programs, mut agents) = (0, 0);
    let mut mount_points = Vec::new();
    let mut part = |part: &Part, group| -> Result<Box<dyn hastmon_part::Part>, String> {
        Ok(match part.clone() {
            Part::Optional(_) => return Err("a part has the word optional twice".into()),
            Part::Address { address, prefix, interface, label } => {
                Box::new(hastmon_part::address::Address::new(address, prefix, interface).with_label(label))
            }
            Part::Filesystem { device, directory, kind, options } => {
                let directory = PathBuf::from(directory);
                let earlier = mount_points.clone();
                mount_points.push(directory.clone());
                let is_provided = part.mounts_drbd() && parts.iter().any(|part| part.drbd().is_some());
                let filesystem = Filesystem::new(device, directory, kind, options);
                Box::new(filesystem.in_resource(node, earlier).with_provided_device(is_provided))
            }
            Part::Unit(name) => hastmon_services::unit::new(name, resource.clone(), parts),
            Part::Compose(line) => hastmon_services::compose::new(&line, &resource, parts, time_limit())?,
            Part::Ocf { agent, parameters, interval } => {
                agents += 1;
                let pace =
                    interval.map(|time| Pace::new(time, &resource, node, &journal_key(agents, &part.to_string())));
                Box::new(
                    hastmon_part::ocf::Ocf::new(agent, parameters, &resource, agents)?
                        .with_pace(pace)
                        .in_group(group)
                        .with_planned_stop(options.is_planned),
                )
            }
            Part::Process(program) => {
                programs += 1;
                let owner = Owner { resource: &resource, node, number: programs };
                Box::new(options::process(&program, owner, launcher))
            }
            Part::Replicated { .. } => {
                plugin_of(part).ok_or("the part does not replicate")?.hooks(&resource, node, launcher)?
            }
            Part::Exec(path) | Part::ReplicatedExec(path) => {
                let script = hastmon_part::exec::Script::new(path, args.to_vec(), why_not_started).in_group(group);
                let script = if part.is_replicated() { script.replicating() } else { script };
                Box::new(script.with_kill_support(options.defaults.kill.is_none()))
            }
        })
    };
    let named = |(at, one): (usize, &Part)| {
        let name = one.to_string();
        let journal = one.properties().needs_journal.then(|| Journal::new(&resource, node, &journal_key(at, &name)));
        Ok(Named {
            name,
            part: part(one.plain(), scripts::group_at(parts, at))?,
            journal: journal.unwrap_or_default(),
            is_optional: one.is_optional(),
        })
    };
    let marker = parts.iter().all(Part::is_optional).then(|| Ok(marker(&resource, node)));
    parts.iter().enumerate().map(named).chain(marker).collect()
}

fn marker(resource: &str, node: &str) -> Named {
    let part = Box::new(hastmon_part::marker::Marker::new(resource, node));
    Named { name: resource.to_owned(), part, journal: Journal::default(), is_optional: false }
}

/// Identifies a part by its position and its line, so that a part from a changed file does not inherit the journal of
/// another.
fn journal_key(at: usize, line: &str) -> String {
    format!("{}-{}", at + 1, hastmon_core::config::hex(Sha256::digest(line).into_iter().take(4)))
}

/// Why a part cannot work on this node.
pub struct PartFault {
    /// The part, as written in the configuration.
    pub part: String,
    /// The reason, with advice.
    pub why: String,
    /// An earlier part may fix this fault when it is started.
    pub may_resolve: bool,
}

/// Checks each part without changing anything. `named` are the same parts in runnable form.
pub fn faults(parts: &[Part], named: &[Named]) -> Vec<PartFault> {
    faults_by(parts, named, |part| part.check())
}

fn faults_by(
    parts: &[Part],
    named: &[Named],
    check: fn(&dyn hastmon_part::Part) -> Result<(), String>,
) -> Vec<PartFault> {
    let (mut found, mut may_come) = (Vec::new(), false);
    for (at, (part, named)) in parts.iter().zip(named).enumerate() {
        let before = parts.get(..at).unwrap_or_default();
        // An agent also checks the files of its service, which may be on a disk that an earlier part mounts.
        let may_resolve = may_come || (at > 0 && matches!(part, Part::Ocf { .. }));
        let fault = match part.plain() {
            Part::Process(words) => {
                let args = ProcessLine::of(words).command;
                let may_resolve = may_resolve || args.first().is_some_and(|path| is_on_any(parts, path));
                let unknown_user = check(&*named.part).err().map(|why| (why, false));
                unknown_user.or_else(|| program_fault(args).map(|why| (why, may_resolve)))
            }
            _ if may_resolve => check(&*named.part).err().map(|why| (why, true)),
            _ => check(&*named.part).err().map(|why| fault_without_earlier_parts(part, &*named.part, before, why)),
        };
        found.extend(fault.map(|(why, may_resolve)| PartFault {
            part: named.name.clone(),
            why: masked_output(&part.without_secrets(&why), &[]),
            may_resolve,
        }));
        // A script or an agent may provide what later parts need, such as a volume group or a replicated disk.
        may_come |= matches!(part, Part::Exec(_) | Part::ReplicatedExec(_) | Part::Ocf { .. });
    }
    found
}

/// The fault of a part on a node where the earlier parts are not running, and whether they may fix it.
fn fault_without_earlier_parts(
    part: &Part,
    as_it_is: &dyn hastmon_part::Part,
    before: &[Part],
    why: String,
) -> (String, bool) {
    // A unit may provide a tunnel interface or an encrypted disk, but not what a package or an administrator must
    // install.
    let has_unit = before.iter().any(|part| matches!(part, Part::Unit(_)));
    let Part::Filesystem { device, directory, kind, options } = part else {
        return (why, has_unit && matches!(part, Part::Address { .. }));
    };
    // This checks only fstab(5), which no part changes.
    if let Err(why) = as_it_is.take_control() {
        return (why, false);
    }
    let device_may_come = (has_unit || is_on_any(before, device)) && !Path::new(device).exists();
    if Path::new(directory).is_dir() {
        return (why, device_may_come);
    }
    let Some(around) = before.iter().find_map(|part| mount_point_around(part, directory)) else {
        let mounts = |part: &Part| matches!(part, Part::Unit(name) if name.ends_with(".mount"));
        return (why, before.iter().any(mounts));
    };
    // The directory is on an earlier file system. Check for other faults as if this one were mounted at that mount
    // point.
    let elsewhere = Filesystem::new(device.clone(), around.into(), kind.clone(), options.clone());
    elsewhere.check().map_or_else(|why| (why, device_may_come), |()| (why, true))
}

/// Why a program cannot be started.
fn program_fault(args: &[String]) -> Option<String> {
    let path = args.first()?;
    match std::fs::metadata(path) {
        Err(error) => Some(match path.split_once(' ') {
            Some((program, _)) if Path::new(program).is_file() => {
                format!("{error}; there is {program}: write its arguments outside of the quotes")
            }
            _ => error.to_string(),
        }),
        Ok(file) if !file.is_file() => Some("it is not a file".to_string()),
        Ok(file) if file.permissions().mode() & 0o111 == 0 => Some(format!("it is not executable: chmod +x {path}")),
        Ok(_) => None,
    }
}

/// Whether a path is on a file system of the resource, which may not be mounted yet.
pub fn is_on_any(parts: &[Part], path: &str) -> bool {
    parts.iter().any(|part| mount_point_around(part, path).is_some())
}

/// The mount point of `part`, if it is a file system that contains `path`.
fn mount_point_around<'p>(part: &'p Part, path: &str) -> Option<&'p str> {
    match part {
        Part::Filesystem { directory, .. } if Path::new(path).starts_with(directory) => Some(directory),
        _ => None,
    }
}

/// Masks the passwords of all parts in a message, since mount(8) and agents repeat their arguments in errors. The name
/// of a part at its start is masked already, and stays as it is so that the worker recognizes it.
pub fn without_secrets(parts: &[Part], message: &str) -> String {
    let name = parts.iter().map(Part::to_string).find(|name| message.starts_with(name)).unwrap_or_default();
    let rest = message.strip_prefix(&name).unwrap_or(message).to_string();
    name + &masked_output(&parts.iter().fold(rest, |rest, part| part.without_secrets(&rest)), &[])
}

/// Applies an event to the parts, and returns an exit code as a script would. `role` is the new role, for a role
/// change.
fn act(
    event: &str,
    (written, parts): (&[Part], &[Named]),
    role: Option<&str>,
    within: Duration,
    options: Option<StopOptions>,
) -> u8 {
    let print = |line: &String| println!("{}", without_secrets(written, line));
    let failed: Vec<String> = if event == Hook::Start.name() {
        sequence::start(parts, within).err().into_iter().collect()
    } else if event == Hook::Stop.name() {
        stopping::stop(parts, within, options).err().unwrap_or_default()
    } else if event == Hook::Kill.name() {
        end(parts, within, Ending::Kill).err().unwrap_or_default()
    } else if event == Hook::Status.name() {
        let (state, lines) = sequence::status(parts);
        lines.iter().for_each(print);
        return match state {
            PartState::Running | PartState::Degraded(_) => 0,
            PartState::Stopped => 1,
            PartState::Unclear(_) => STATUS_UNKNOWN,
        };
    } else if event == AFTER_TEST_RUN {
        parts.iter().filter_map(|named| named.tell(named.part.clean_up_test_run()).err()).collect()
    } else {
        let charge = |part: &dyn hastmon_part::Part| match role {
            None => Ok(()),
            // In the role init hastmon does nothing by itself, so administrators may control the part.
            Some(role) if role == Role::Init.as_str() => part.release(),
            // A witness never runs the resource. A unit or a database of the same name there is the host's own.
            Some(role) if role == Role::Witness.as_str() => Ok(()),
            Some(_) => part.take_control(),
        };
        let charged = parts.iter().filter_map(|named| named.tell(charge(&*named.part)).err());
        charged.chain(parts.iter().filter_map(|named| named.tell(named.part.notify(event)).err())).collect()
    };
    failed.iter().for_each(print);
    u8::from(!failed.is_empty())
}

/// Why this node's server would not accept the resource's `pg_setting` and `pg_hba` lines. Runs programs.
pub fn server_lines_fault(resource: &Resource) -> Option<String> {
    let has_server = resource.role_on_start != Role::Witness && !resource.server_lines().is_empty();
    let part = resource.replica_part().filter(|_| has_server)?;
    let why = plugin_of(&part)?.check_settings().err()?;
    Some(format!("{}: {why}", resource.name))
}

#[cfg(test)]
mod tests {

    use super::*;

    /// A part that fails wherever a role change would alter the host.
    struct Untouchable;

    impl hastmon_part::Part for Untouchable {
        fn check(&self) -> Result<(), String> {
            Ok(())
        }

        fn take_control(&self) -> Result<(), String> {
            Err("control was taken".into())
        }

        fn release(&self) -> Result<(), String> {
            Err("it was released".into())
        }

        fn start(&self) -> Result<(), String> {
            Ok(())
        }

        fn stop(&self, _: Duration) -> Result<(), String> {
            Ok(())
        }

        fn status(&self) -> PartState {
            PartState::Stopped
        }
    }

    #[test]
    fn only_a_witness_leaves_the_parts_of_its_host_alone() {
        let parts = [Named {
            name: "own".into(),
            part: Box::new(Untouchable),
            journal: Journal::default(),
            is_optional: false,
        }];
        let touches = |role: Role| act(ROLE, (&[], &parts), Some(role.as_str()), DEFAULT_TIMEOUT, None) != 0;
        assert_eq!([Role::Witness, Role::Init, Role::Secondary, Role::Primary].map(touches), [false, true, true, true]);
    }

    #[test]
    fn arguments_inside_the_quotes_of_a_program_are_diagnosed() {
        let fault = |arg: &str| program_fault(&[arg.to_string()]);
        assert!(
            fault("/bin/sh -c true").unwrap().ends_with("there is /bin/sh: write its arguments outside of the quotes")
        );
        assert!(fault("/nonexistent/sh -c").unwrap().ends_with("(os error 2)"));
        assert_eq!(fault("/bin/sh"), None);
    }

    #[test]
    fn agents_of_one_resource_use_separate_files() {
        let dummy = "/usr/lib/ocf/resource.d/heartbeat/Dummy";
        if !Path::new(dummy).exists() || !rustix::process::geteuid().is_root() {
            hastmon_testing::skip("agents side by side: this needs root and the package resource-agents");
            return;
        }
        let resource = format!("test-agents-{}", std::process::id());
        let agent = Part::Ocf { agent: "heartbeat:Dummy".to_owned(), parameters: Vec::new(), interval: None };
        let agents = named(&[agent.clone(), agent], "a", std::slice::from_ref(&resource)).unwrap();
        let states = || agents.iter().map(|agent| agent.part.status()).collect::<Vec<_>>();
        let first = &agents.first().unwrap().part;
        first.start().unwrap();
        let with_one = states();
        let stopped = sequence::stop(&agents[1..], DEFAULT_TIMEOUT);
        let after = states();
        first.stop(DEFAULT_TIMEOUT).unwrap();
        assert_eq!(stopped, Ok(()));
        assert_eq!(
            [with_one, after],
            [[PartState::Running, PartState::Stopped], [PartState::Running, PartState::Stopped]]
        );
    }

    /// For each faulty part, whether an earlier part may fix it.
    fn may_go(parts: &[Part]) -> Vec<(String, bool)> {
        let named = named(parts, "", &["res".to_owned()]).unwrap();
        faults(parts, &named).into_iter().map(|fault| (fault.part, fault.may_resolve)).collect()
    }

    fn filesystem(device: &str, directory: &str, kind: Option<&str>) -> Part {
        let [device, directory] = [device, directory].map(str::to_owned);
        let options = kind.filter(|kind| *kind == "none").map(|_| "bind".to_owned());
        Part::Filesystem { device, directory, kind: kind.map(str::to_owned), options }
    }

    #[test]
    fn path_on_an_earlier_unmounted_file_system_is_not_a_certain_fault() {
        let lab = tempfile::tempdir().unwrap();
        let [srv, other] = ["srv", "other"].map(|name| lab.path().join(name).to_str().unwrap().to_owned());
        [&srv, &other].into_iter().for_each(|directory| std::fs::create_dir(directory).unwrap());
        let disk = lab.path().join("disk").to_str().unwrap().to_owned();
        std::fs::write(&disk, "").unwrap();
        let first = filesystem(&disk, &srv, None);
        let below = format!("{srv}/db");
        for (second, expected) in [
            (filesystem(&disk, &below, None), Some(true)),
            (filesystem(&below, &other, Some("none")), Some(true)),
            (filesystem(&disk, &other, None), None),
            // Real mistakes, which no earlier part can fix.
            (filesystem("/dev/none", &below, None), Some(false)),
            (filesystem("/dev/none", &other, None), Some(false)),
            (filesystem(&disk, &format!("{other}/db"), None), Some(false)),
            (filesystem(&below, &format!("{other}/db"), Some("none")), Some(false)),
        ] {
            let expected: Vec<_> = expected.map(|may_resolve| (second.to_string(), may_resolve)).into_iter().collect();
            assert_eq!(may_go(&[first.clone(), second.clone()]), expected);
            // A file system that is mounted later does not help.
            let alone = expected.iter().map(|(part, _)| (part.clone(), false)).collect::<Vec<_>>();
            assert_eq!(may_go(&[second, first.clone()]), alone);
        }
    }

    #[test]
    fn unit_may_provide_an_interface_or_disk_but_no_installed_file() {
        let unit = Part::Unit("hastmon-test-none".to_owned());
        let address = Part::Address {
            address: [192, 0, 2, 10].into(),
            prefix: 24,
            interface: Some("none0".to_owned()),
            label: None,
        };
        let disk = filesystem("/dev/mapper/none", "/etc", None);
        let directory = filesystem("/dev/mapper/none", "/etc/none", None);
        let program = Part::Process(vec!["/none".to_owned()]);
        for (part, with_unit) in [(address, true), (disk, true), (directory, false), (program, false)] {
            let lines = |may_resolve| Some((part.to_string(), may_resolve));
            assert_eq!(may_go(std::slice::from_ref(&part)).pop(), lines(false));
            assert_eq!(may_go(&[unit.clone(), part.clone()]).pop(), lines(with_unit));
        }
        let other = Part::Unit("hastmon-test-other".to_owned());
        assert_eq!(may_go(&[unit, other.clone()]).pop(), Some((other.to_string(), false)));
    }
}
