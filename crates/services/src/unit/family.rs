//! The state that systemd reports for a unit and its members (`PartOf=`), such as the clusters of Debian's
//! postgresql.service. Members stop with the unit, so they are guarded, started and checked with it. A unit triggered
//! by a socket, timer or path also counts as a member, although systemd would leave it running.

use std::collections::BTreeMap;

use hastmon_part::PartState;
use hastmon_sys::control_group;

/// The properties requested from systemd.
pub(crate) const PROPERTIES: &str = "Id,LoadState,LoadError,UnitFileState,ActiveState,SubState,Result,ExecMainStatus,MainPID,NRestarts,Restart,Type,RemainAfterExit,CanStart,\
    ControlGroup,DropInPaths,NeedDaemonReload,InvocationID,Wants,Requires,BindsTo,WantedBy,RequiredBy,ConsistsOf,Triggers,\
    SourcePath,ExecStartPre,ExecStart,ExecStop,ExecStopEx,ExecStopPost,Job,ActiveExitTimestampMonotonic,RootDirectory,RootImage,\
    RuntimeMaxUSec,ExecMainStartTimestampMonotonic,\
    Names,FragmentPath,PartOf,Upholds,BoundBy,UpheldBy,TriggeredBy,StopWhenUnneeded,ConditionResult,ConditionTimestampMonotonic,\
    StateDirectory,ReadWritePaths,BindPaths,WorkingDirectory,Environment,EnvironmentFiles,User,Group,SupplementaryGroups";

/// The prefix of a saved line that holds a unit's restart count.
const RESTARTS: &str = "restarts ";

/// Not a property of systemd: set on a unit that systemd is restarting.
const RESTARTING: &str = "Restarting";

/// Precedes and follows the command line in a property such as `ExecStart`.
const COMMAND_BEGIN: &str = "argv[]=";
const COMMAND_END: &str = " ; ignore_errors=";

/// Targets that are started at each boot, directly or indirectly.
const BOOT_TARGETS: [&str; 10] = [
    "default.target",
    "graphical.target",
    "multi-user.target",
    "basic.target",
    "sysinit.target",
    "sockets.target",
    "timers.target",
    "paths.target",
    "network-online.target",
    "remote-fs.target",
];

/// The properties of one unit, from `systemctl show`.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnitProperties(BTreeMap<String, String>);

impl UnitProperties {
    /// Parses the output for several units: one line per property, and an empty line between units.
    pub(crate) fn parse(text: &str) -> Vec<Self> {
        let blocks = text.split("\n\n").map(|block| {
            let mut all = BTreeMap::<String, String>::new();
            for (property, value) in block.lines().filter_map(|line| line.split_once('=')) {
                // Each command has a line of its own.
                all.entry(property.into()).and_modify(|before| *before += " ").or_default().push_str(value);
            }
            Self(all)
        });
        blocks.filter(|properties| !properties.id().is_empty()).collect()
    }

    /// The value of a property; empty if this systemd does not know it.
    pub(crate) fn get(&self, property: &str) -> &str {
        self.0.get(property).map_or("", String::as_str)
    }

    /// Sets a property, unless the value is empty.
    pub(crate) fn set(&mut self, property: &str, value: &str) {
        if !value.is_empty() {
            self.0.insert(property.to_owned(), value.to_owned());
        }
    }

    /// The properties as [`parse`](Self::parse) reads them, `Id` first.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let others = self.0.iter().filter(|(property, _)| *property != "Id");
        std::iter::once(format!("Id={}", self.id()))
            .chain(others.map(|(property, value)| format!("{property}={value}")))
    }

    /// The unit's canonical name, even if an alias was requested.
    pub(crate) fn id(&self) -> &str {
        self.get("Id")
    }

    /// The elements of list properties, which are names or paths.
    pub(crate) fn values(&self, properties: &[&str]) -> impl Iterator<Item = String> {
        properties.iter().flat_map(|property| unquoted(self.get(property)))
    }

    /// The units that this socket, timer or path unit triggers.
    fn triggers(&self) -> impl Iterator<Item = String> {
        let is_trigger = [".socket", ".timer", ".path"].iter().any(|kind| self.id().ends_with(kind));
        self.values(&["Triggers"]).filter(move |_| is_trigger)
    }

    fn wants(&self, other: &Self) -> bool {
        self.values(&["Wants", "Requires", "BindsTo"]).any(|name| name == other.id())
    }

    /// Whether a boot target starts this unit, or it is itself one.
    pub(super) fn starts_at_boot(&self) -> bool {
        self.values(&["WantedBy", "RequiredBy", "UpheldBy", "Names"]).any(|name| BOOT_TARGETS.contains(&&*name))
    }

    /// Its commands run in another root directory, where neither a shell nor hastmon's files need exist.
    pub(super) fn has_own_root(&self) -> bool {
        !self.get("RootDirectory").is_empty() || !self.get("RootImage").is_empty()
    }

    /// Its effect lasts without a process, so only its stop command can undo it: a mount, or a service that has exited.
    pub(super) fn needs_stop_command(&self) -> bool {
        matches!(self.get("SubState"), "exited" | "mounted")
    }

    /// Whether this is a oneshot service without `RemainAfterExit`, which is never seen running.
    pub(super) fn is_transient_oneshot(&self) -> bool {
        self.get("Type") == "oneshot" && self.get("RemainAfterExit") == "no"
    }

    /// Whether systemd left out its last start, because one of its conditions did not hold.
    fn was_skipped(&self) -> bool {
        self.get("ConditionResult") == "no" && !matches!(self.get("ConditionTimestampMonotonic"), "" | "0")
    }

    /// Whether systemd reports the unit as started before the program is ready.
    pub(super) fn has_no_readiness(&self) -> bool {
        matches!(self.get("Type"), "simple" | "idle" | "exec")
    }

    /// The command lines in a property such as `ExecStart`, as far as they can be parsed: `{ path=/bin/a ;
    /// argv[]=/bin/a -b c ; ignore_errors=no ; ... }`.
    pub(crate) fn commands(&self, property: &str) -> impl Iterator<Item = &str> {
        self.get(property).split(COMMAND_BEGIN).skip(1).filter_map(|rest| Some(rest.split_once(COMMAND_END)?.0))
    }

    /// The command lines with the prefix `+` or `!`, of a property such as `ExecStopEx`.
    pub(crate) fn privileged_commands(&self, property: &str) -> impl Iterator<Item = &str> {
        let all = self.get(property).split(COMMAND_BEGIN).filter_map(|rest| rest.split_once(" ; flags="));
        all.filter(|(_, flags)| flags.contains("privileged") || flags.contains("no-setuid")).map(|(line, _)| line)
    }

    /// Sets a property so that [`commands`](Self::commands) returns these lines.
    pub(crate) fn set_commands<'a>(&mut self, property: &str, lines: impl Iterator<Item = &'a str>) {
        self.set(property, &lines.flat_map(|line| [COMMAND_BEGIN, line, COMMAND_END]).collect::<String>());
    }

    /// The saved line with the unit's count of automatic restarts. Each `systemctl start` resets the count.
    fn restarts(&self) -> String {
        format!("{RESTARTS}{} {}", self.id(), self.get("NRestarts"))
    }

    /// Whether systemd has restarted the unit automatically since this state was saved. `systemctl restart` sets the
    /// count to 0.
    pub(super) fn was_restarted_since(&self, saved: &[String]) -> bool {
        let (now, name) = (self.restarts(), format!("{RESTARTS}{} ", self.id()));
        saved.iter().any(|before| before.starts_with(&name) && *before != now)
            && !matches!(self.get("NRestarts"), "" | "0")
    }

    /// Makes the unit count as running until it is read again.
    pub(super) fn mark_restarting(&mut self) {
        self.set(RESTARTING, "yes");
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(self.get("ActiveState"), "active" | "reloading" | "refreshing")
    }

    /// Whether the unit is meant to exit now and then and be restarted by systemd, like a periodically recycled worker.
    /// A container of systemd-nspawn reboots in that way.
    pub(super) fn may_exit(&self) -> bool {
        matches!(self.get("Restart"), "always" | "on-success") || self.id().starts_with("systemd-nspawn@")
    }

    /// Whether systemd ends and restarts the service regularly (`RuntimeMaxSec=`). It records that as a timeout.
    pub(super) fn is_recycled(&self) -> bool {
        !matches!(self.get("RuntimeMaxUSec"), "" | "infinity")
            && matches!(self.get("Restart"), "always" | "on-failure" | "on-abnormal")
    }

    /// Whether the last run has ended in that way. A start that times out has never been active.
    pub(super) fn has_used_up_its_time(&self) -> bool {
        let micros = |property| self.get(property).parse::<u64>().unwrap_or_default();
        let was_active =
            (1..micros("ActiveExitTimestampMonotonic")).contains(&micros("ExecMainStartTimestampMonotonic"));
        self.is_recycled() && self.get("Result") == "timeout" && was_active
    }

    /// The unit's state, including whether processes remain after it has stopped.
    pub(crate) fn state(&self) -> PartState {
        let id = self.id();
        match self.get("ActiveState") {
            _ if self.is_active() || !self.get(RESTARTING).is_empty() => PartState::Running,
            "activating" if self.get("SubState").starts_with("auto-restart") && self.has_used_up_its_time() => {
                PartState::Running
            }
            // The job may start it at any moment.
            "inactive" | "failed" if !self.get("Job").is_empty() => {
                PartState::Unclear(format!("{id} does not run, but systemd has a job queued for it"))
            }
            "inactive" | "failed" => match control_group::any_process(self.get("ControlGroup")) {
                Ok(None) => PartState::Stopped,
                Ok(Some(process)) => {
                    PartState::Unclear(format!("{id} has exited, but its process {process} still runs"))
                }
                Err(error) => PartState::Unclear(error),
            },
            _ if self.get("SubState").starts_with("auto-restart")
                && self.may_exit()
                && self.get("Result") == "success" =>
            {
                PartState::Running
            }
            _ if self.get("SubState").starts_with("auto-restart") => {
                PartState::Unclear(format!("{id} exited ({}), and systemd is about to restart it", self.outcome()))
            }
            state => PartState::Unclear(format!("{id} is {state} ({})", self.get("SubState"))),
        }
    }

    /// The unit's result and exit status, in systemd's terms.
    pub(super) fn outcome(&self) -> String {
        match (self.get("Result"), self.get("ExecMainStatus")) {
            (result, "" | "0") => format!("Result={result}"),
            (result, status) => format!("Result={result}, status {status}"),
        }
    }
}

/// Splits a list. `systemctl` quotes values that have special shell characters, such as the backslash of an escaped
/// name.
fn unquoted(list: &str) -> Vec<String> {
    let (mut values, mut value, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut rest = list.chars();
    while let Some(c) = rest.next() {
        match c {
            '"' => is_quoted = !is_quoted,
            '\\' if is_quoted => value.extend(rest.next()),
            _ if c.is_whitespace() && !is_quoted => values.push(std::mem::take(&mut value)),
            _ => value.push(c),
        }
    }
    values.push(value);
    values.retain(|value| !value.is_empty());
    values
}

/// A unit and its members.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnitFamily {
    pub(crate) unit: UnitProperties,
    pub(crate) members: Vec<UnitProperties>,
}

impl UnitFamily {
    /// All units, the main one first.
    pub(crate) fn all(&self) -> impl Iterator<Item = &UnitProperties> {
        std::iter::once(&self.unit).chain(&self.members)
    }

    /// All units, mutably.
    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut UnitProperties> {
        std::iter::once(&mut self.unit).chain(&mut self.members)
    }

    /// The names of members that have not been loaded yet.
    pub(crate) fn missing(&self) -> Vec<String> {
        let mut missing: Vec<String> =
            self.all().flat_map(|unit| unit.values(&["ConsistsOf"]).chain(unit.triggers())).collect();
        missing.retain(|name| self.all().all(|unit| unit.id() != name));
        missing.sort_unstable();
        missing.dedup();
        missing
    }

    /// Whether a member must run when the unit does. Other members may be off.
    pub(crate) fn is_wanted(&self, member: &UnitProperties) -> bool {
        // A service can have optional helpers, as the NFS server has for Kerberos. A unit that only groups others cannot.
        let does_work = self.unit.commands("ExecStart").any(|line| !line.ends_with("/true"));
        !(does_work && member.was_skipped()) && self.all().any(|unit| unit.wants(member) && !self.is_on_demand(unit))
    }

    /// Whether a unit runs only when a socket, timer or path of this family triggers it.
    fn is_on_demand(&self, unit: &UnitProperties) -> bool {
        let is_triggered = |unit: &UnitProperties| {
            unit.id() != self.unit.id() && self.all().any(|other| other.triggers().any(|name| name == unit.id()))
        };
        is_triggered(unit) && !self.all().any(|other| other.wants(unit) && !is_triggered(other))
    }

    /// The control groups of all running units. Empty if killing them would not be enough: a mount or a socket has a
    /// group too, but works while that is empty. Also empty if only systemd can keep a unit from coming back: it has a
    /// job, or no drop-in can refuse its restart.
    fn groups(&self) -> Vec<&str> {
        fn group(unit: &UnitProperties) -> &str {
            let is_its_processes = unit.id().ends_with(".service") || unit.id().ends_with(".scope");
            let may_come_back = !unit.is_active() || (unit.has_own_root() && unit.get("Restart") != "no");
            if is_its_processes && !unit.needs_stop_command() && !may_come_back { unit.get("ControlGroup") } else { "" }
        }
        let groups: Vec<&str> = self.all().filter(|unit| unit.state() != PartState::Stopped).map(group).collect();
        if groups.iter().any(|group| group.is_empty()) { Vec::new() } else { groups }
    }

    /// The main PIDs of the units that have one.
    fn main_processes(&self) -> Vec<&str> {
        self.all().map(|unit| unit.get("MainPID")).filter(|number| !matches!(*number, "" | "0")).collect()
    }

    /// The run state to save, one item per line: control groups and PIDs to detect an exit, and counts to detect a
    /// restart.
    pub(super) fn run_state(&self) -> Vec<String> {
        let seen = self.groups().into_iter().chain(self.main_processes()).map(str::to_owned);
        seen.chain(self.all().map(UnitProperties::restarts)).collect()
    }

    /// The units listed in a saved run state.
    pub(super) fn saved_units(saved: &[String]) -> impl Iterator<Item = &str> {
        saved.iter().filter_map(|line| line.strip_prefix(RESTARTS)?.split(' ').next())
    }

    /// Whether this run state was saved while the unit was running.
    pub(super) fn was_seen_running(saved: &[String]) -> bool {
        Self::saved_units(saved).next().is_some()
    }

    /// The required units that are not running.
    pub(super) fn not_running(&self) -> Vec<&UnitProperties> {
        let wanted = self.members.iter().filter(|member| self.is_wanted(member) && !member.is_transient_oneshot());
        std::iter::once(&self.unit).chain(wanted).filter(|unit| unit.state() != PartState::Running).collect()
    }

    /// The combined state of the family.
    pub(crate) fn state(&self) -> PartState {
        let whole = self.unit.state();
        let id = self.unit.id();
        for member in &self.members {
            match (&whole, member.state()) {
                (PartState::Unclear(_), _) => break,
                // A triggered job that is starting or has failed does not affect the state of its timer.
                (PartState::Running, _) if self.is_on_demand(member) => {}
                (_, PartState::Unclear(why)) => return PartState::Unclear(why),
                (PartState::Stopped, PartState::Running) => {
                    return PartState::Unclear(format!(
                        "{id} has stopped, but {}, which is part of it, still runs",
                        member.id()
                    ));
                }
                (PartState::Running, PartState::Stopped)
                    if self.is_wanted(member) && !member.is_transient_oneshot() =>
                {
                    let (member, outcome) = (member.id(), member.outcome());
                    return PartState::Unclear(format!("{member}, which is part of {id}, does not run ({outcome})"));
                }
                _ => {}
            }
        }
        whole
    }

    /// A unit of the family that starts at boot, before hastmon can prevent it, with the reason.
    pub(super) fn started_at_boot_by(&self) -> Option<(&UnitProperties, &str)> {
        if self.unit.get("UnitFileState") == "enabled" {
            return Some((&self.unit, "it is enabled"));
        }
        self.all().find(|unit| unit.starts_at_boot()).map(|unit| (unit, "a boot target wants it"))
    }

    /// A service that this target starts but does not stop.
    pub(super) fn left_behind(&self) -> Option<String> {
        let is_target = self.unit.id().ends_with(".target");
        let mut wanted = self.unit.values(&["Wants", "Requires", "BindsTo"]).filter(|name| name.ends_with(".service"));
        wanted.find(|name| is_target && self.members.iter().all(|member| member.id() != name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family(text: &str) -> UnitFamily {
        let mut units = UnitProperties::parse(text).into_iter();
        UnitFamily { unit: units.next().unwrap(), members: units.collect() }
    }

    fn why(state: PartState) -> String {
        let PartState::Unclear(why) = state else { panic!("{state:?}") };
        why
    }

    #[test]
    fn member_whose_condition_does_not_hold_is_optional_for_a_service_that_does_work() {
        for (program, checked_at, is_up) in
            [("/sbin/rpc.nfsd", 7, true), ("/sbin/rpc.nfsd", 0, false), ("/bin/true", 7, false)]
        {
            let family = family(&format!(
                "Id=a.service\nLoadState=loaded\nActiveState=active\nWants=b.service\nExecStart=argv[]={program} ; ignore_errors=no\n\n\
                 Id=b.service\nLoadState=loaded\nActiveState=inactive\nConditionResult=no\nConditionTimestampMonotonic={checked_at}"
            ));
            assert_eq!(
                (family.state().is_up(), family.not_running().is_empty()),
                (is_up, is_up),
                "{program} {checked_at}"
            );
        }
    }

    #[test]
    fn systemctl_show_output_is_parsed_per_unit() {
        let units =
            UnitProperties::parse("Type=simple\nId=a.service\nExecStart={ a=b }\n\nId=b.service\nResult=success\n");
        assert_eq!(units.iter().map(UnitProperties::id).collect::<Vec<_>>(), ["a.service", "b.service"]);
        assert_eq!((units[0].get("ExecStart"), units[0].get("Result")), ("{ a=b }", ""));
        assert!(UnitProperties::parse("Failed to connect to bus: No such file or directory\n").is_empty());
    }

    #[test]
    fn quoted_list_values_are_parsed() {
        let text = r#"Id=srv-my\x2ddata.mount
ConsistsOf=a.service "srv-my\\x2ddata-b.mount" c.service
DropInPaths="/run/a b/\"c\".conf" /etc/d.conf
Wants=
"#;
        let properties = &UnitProperties::parse(text)[0];
        let values = |property: &str| properties.values(&[property]).collect::<Vec<_>>();
        assert_eq!(properties.id(), r"srv-my\x2ddata.mount");
        assert_eq!(values("ConsistsOf"), ["a.service", r"srv-my\x2ddata-b.mount", "c.service"]);
        assert_eq!(values("DropInPaths"), [r#"/run/a b/"c".conf"#, "/etc/d.conf"]);
        assert_eq!(values("Wants"), [""; 0]);
    }

    #[test]
    fn each_systemd_state_is_mapped() {
        let state =
            |active: &str, sub: &str| family(&format!("Id=a.service\nActiveState={active}\nSubState={sub}\n")).state();
        for active in ["active", "reloading"] {
            assert_eq!(state(active, "running"), PartState::Running);
        }
        for over in ["inactive", "failed"] {
            assert_eq!(state(over, "dead"), PartState::Stopped);
        }
        assert_eq!(why(state("deactivating", "stop-sigterm")), "a.service is deactivating (stop-sigterm)");
        assert!(why(state("activating", "auto-restart")).contains("about to restart it"));
        let again = |how: &str| {
            family(&format!(
                "Id=a.service\nActiveState=activating\nSubState=auto-restart\nRestart=always\nResult={how}\n"
            ))
        };
        assert_eq!(again("success").state(), PartState::Running, "a worker that begins afresh");
        assert!(why(again("exit-code").state()).contains("exited (Result=exit-code)"));
        assert!(why(family("Id=a.service\nActiveState=inactive\nJob=7\n").state()).contains("has a job queued"));
        assert_eq!(why(state("", "")), "a.service is  ()");
    }

    #[test]
    fn automatic_restart_is_distinguished_from_a_manual_one() {
        let with = |count: &str| family(&format!("Id=a.service\nNRestarts={count}\n"));
        let is_restarted = |before: &str, now: &str| with(now).unit.was_restarted_since(&with(before).run_state());
        assert!(is_restarted("0", "1") && is_restarted("3", "4"));
        assert!(is_restarted("3", "1"), "by an administrator, and then by systemd");
        assert!(!is_restarted("3", "3") && !is_restarted("3", "0") && !is_restarted("", ""));
        assert!(
            !with("7").unit.was_restarted_since(&["/system.slice/a.service".to_owned()]),
            "nobody has counted before"
        );
    }

    #[test]
    fn failed_member_keeps_the_family_from_running() {
        let both = |whole: &str, wants: &str, part: &str| {
            family(&format!(
                "Id=pg.service\nActiveState={whole}\nWants={wants}\nConsistsOf=pg@1.service\n\n\
                 Id=pg@1.service\nActiveState={part}\nResult=signal\nExecMainStatus=9\n"
            ))
        };
        assert_eq!(both("active", "pg@1.service", "active").state(), PartState::Running);
        assert_eq!(
            why(both("active", "pg@1.service", "failed").state()),
            "pg@1.service, which is part of pg.service, does not run (Result=signal, status 9)"
        );
        assert_eq!(both("active", "", "inactive").state(), PartState::Running);
        assert_eq!(both("inactive", "", "failed").state(), PartState::Stopped);
        assert!(why(both("inactive", "", "active").state()).ends_with("which is part of it, still runs"));
        assert_eq!(both("active", "", "active").missing(), Vec::<String>::new());
    }

    #[test]
    fn triggered_service_may_come_and_go_but_must_stop_with_its_timer() {
        let timer = |timer: &str| format!("Id=a.timer\nActiveState={timer}\nTriggers=a.service\n\n");
        let both = |whole: &str, job: &str| {
            let job = format!("Id=a.service\nActiveState={job}\nRequires=b.service\nConsistsOf=b.service\n\n");
            family(&format!("{}{job}Id=b.service\nActiveState=inactive\n", timer(whole)))
        };
        assert_eq!(family(&timer("active")).missing(), ["a.service"]);
        for job in ["inactive", "activating", "active", "deactivating", "failed"] {
            assert_eq!(both("active", job).state(), PartState::Running, "{job}");
            assert!(both("active", job).not_running().is_empty(), "{job}");
        }
        for job in ["activating", "active", "deactivating"] {
            assert!(why(both("inactive", job).state()).contains("a.service"), "{job}");
        }
        assert_eq!(both("inactive", "failed").state(), PartState::Stopped);
        // A target may want the service itself, and a service may have a socket as its part.
        let wanted = "Id=a.target\nActiveState=active\nWants=a.service\n\nId=a.socket\nActiveState=active\nTriggers=a.service\n\n\
                      Id=a.service\nActiveState=failed\n";
        assert!(why(family(wanted).state()).starts_with("a.service, which is part of a.target, does not run"));
    }

    #[test]
    fn mount_and_socket_cannot_be_stopped_by_their_group() {
        let groups = |id: &str| {
            let text = format!("Id={id}\nActiveState=active\nControlGroup=/system.slice/{id}\n");
            family(&text).groups().len()
        };
        assert_eq!(["web.service", "web.scope", "srv.mount", "web.socket"].map(groups), [1, 1, 0, 0]);
    }

    #[test]
    fn unit_started_at_boot_is_detected_however_it_is_enabled() {
        for text in [
            "UnitFileState=enabled",
            "UnitFileState=enabled-runtime\nWantedBy=multi-user.target",
            "UnitFileState=generated\nWantedBy=multi-user.target",
        ] {
            assert!(family(&format!("Id=a.service\n{text}\n")).started_at_boot_by().is_some(), "{text}");
        }
        for text in [
            "UnitFileState=disabled",
            "UnitFileState=static\nWantedBy=web.target",
            "UnitFileState=enabled-runtime\nWantedBy=postgresql.service",
        ] {
            assert!(family(&format!("Id=a.service\n{text}\n")).started_at_boot_by().is_none(), "{text}");
        }
    }

    #[test]
    fn target_that_does_not_stop_a_service_is_detected() {
        let text = "Id=web.target\nWants=a.service b.service\nConsistsOf=a.service\n\nId=a.service\n";
        assert_eq!(family(text).left_behind().as_deref(), Some("b.service"));
        assert_eq!(family("Id=web.service\nWants=b.service\n").left_behind(), None);
    }
}
