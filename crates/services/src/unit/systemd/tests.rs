//! Tests with a mock systemd, for cases that a real one does not show: hangs, no reply, ignored commands and packaged
//! units. Everything else is tested on real systems by tests/booted/units.

use super::super::mock_programs::{MockPrograms, engine, why};
use super::super::{Claims, Upkeep};
use super::*;

/// An nginx unit with its own /run.
fn nginx(programs: &MockPrograms) -> Systemd {
    let run = programs.directory().join("run");
    fs::create_dir_all(run.join("systemd/system")).unwrap();
    Systemd { path: programs.path(), run, ..Systemd::new("nginx".into(), "web".into(), Vec::new()) }
}

fn permission(programs: &MockPrograms) -> PathBuf {
    programs.directory().join("run/hastmon/resource-web/may-run-nginx.service")
}

const ACTIVE: &str = "Id=nginx.service\nLoadState=loaded\nActiveState=active\nSubState=running\n";
const INACTIVE: &str = "Id=nginx.service\nLoadState=loaded\nActiveState=inactive\nSubState=dead\n";

#[test]
fn hanging_stop_leaves_time_to_kill_the_unit() {
    let script = format!(
        "case $* in show*) cat $dir/shown ;; stop*) exec sleep 3600 ;; kill*KILL*) printf '{}' >$dir/shown ;; esac",
        INACTIVE.replace('\n', "\\n")
    );
    let programs = MockPrograms::new("systemctl", &script);
    programs.put("shown", ACTIVE);
    let began = now();
    nginx(&programs).stop(Duration::from_secs(8)).unwrap();
    assert!(now() - began >= Duration::from_secs(6));
    assert!(programs.log().contains("stop --job-mode=ignore-dependencies"), "{}", programs.log());
}

#[test]
fn generated_unit_is_disabled_in_its_source() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    for (source, fix, is_adoptable) in [
        (
            "/etc/containers/systemd/nginx.container",
            "remove the section [Install] from /etc/containers/systemd/nginx.c",
            false,
        ),
        ("/etc/fstab", "add the option noauto to its line in /etc/fstab", false),
        ("/etc/init.d/nginx", "systemctl disable nginx.service", true),
    ] {
        programs.put(
            "shown",
            &format!("{ACTIVE}UnitFileState=generated\nWantedBy=multi-user.target\nSourcePath={source}\n"),
        );
        assert!(nginx(&programs).check().unwrap_err().contains(fix), "{source}");
        assert_eq!(nginx(&programs).check_adoptable().is_ok(), is_adoptable, "{source}");
    }
}

#[test]
fn unkillable_unit_is_reported_and_stays_forbidden() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    programs.put("shown", ACTIVE);
    let nginx = nginx(&programs);
    nginx.guard().unwrap().permit(&[]).unwrap();
    let error = nginx.stop(Duration::from_secs(8)).unwrap_err();
    assert_eq!(error, "nginx still runs after being killed: systemctl status nginx");
    assert!(!permission(&programs).exists());
}

#[test]
fn late_cut_off_forbids_a_restart_without_calling_systemd() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    let nginx = nginx(&programs);
    nginx.guard().unwrap().permit(&["/no-such-group".to_owned()]).unwrap();
    nginx.cut_off(false);
    assert!(permission(&programs).exists(), "`kill` needs the saved control groups");
    nginx.cut_off(true);
    assert_eq!((permission(&programs).exists(), programs.log().as_str()), (false, ""));
    programs.put("shown", INACTIVE);
    assert_eq!(nginx.kill(Duration::from_secs(60)), Ok(()));
}

#[test]
fn unreachable_systemd_gives_unclear_state_with_its_error() {
    let programs = MockPrograms::new("systemctl", "echo 'Failed to connect to bus: Connection refused' >&2; exit 1");
    let nginx = nginx(&programs);
    nginx.guard().unwrap().permit(&[]).unwrap();
    let message = "cannot query systemd about nginx.service: Failed to connect to bus: Connection refused";
    assert_eq!(why(nginx.status()), message);
    assert_eq!(nginx.stop(Duration::from_secs(4)).unwrap_err(), message);
    assert!(!permission(&programs).exists());
    assert_eq!(nginx.start().unwrap_err(), message);
    assert!(!permission(&programs).exists());
}

#[test]
fn unloaded_drop_in_causes_one_reload_and_failure_is_reported() {
    let programs = MockPrograms::new(
        "systemctl",
        "case $* in show*) cat $dir/shown ;; daemon-reload*) [ ! -e $dir/next ] || mv $dir/next $dir/shown ;; esac",
    );
    programs.put("shown", INACTIVE);
    let nginx = nginx(&programs);
    assert!(nginx.take_control().unwrap_err().contains("systemd has not reloaded the files of nginx.service"));
    // As after an interrupted call: the file exists, but systemd has not loaded it.
    let drop_in = nginx.guard().unwrap().path("nginx.service");
    programs.put("next", &format!("{INACTIVE}DropInPaths=/etc/a.conf {}\nNeedDaemonReload=no\n", drop_in.display()));
    for _ in 0..3 {
        nginx.take_control().unwrap();
    }
    assert_eq!(programs.log().matches("daemon-reload").count(), 2, "{}", programs.log());
}

#[test]
fn quoted_drop_in_path_of_an_escaped_unit_is_recognized() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    let mount = Systemd { name: r"srv-my\x2ddata.mount".into(), ..nginx(&programs) };
    let drop_in = mount.guard().unwrap().path(&mount.name).display().to_string();
    let quoted = drop_in.replace('\\', r"\\");
    let shown = INACTIVE.replace("nginx.service", &mount.name);
    programs.put("shown", &format!("{shown}DropInPaths=\"{quoted}\"\nNeedDaemonReload=no\n"));
    mount.take_control().unwrap();
}

#[test]
fn unexpected_exit_is_reported_with_the_journal_command() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    programs.put("shown", &format!("{INACTIVE}Result=exit-code\nExecMainStatus=3\n"));
    let nginx = nginx(&programs);
    assert_eq!(nginx.exit_reason(), None, "hastmon has stopped it, or never started it");
    nginx.guard().unwrap().permit(&[]).unwrap();
    let expected = "nginx.service exited (Result=exit-code, status 3): journalctl -u nginx.service -n 20";
    assert_eq!(nginx.exit_reason().as_deref(), Some(expected));
}

#[test]
fn last_output_has_no_value_of_a_variable() {
    let programs = MockPrograms::new("journalctl", "echo 'the login with hunter2 has failed'");
    let unit = UnitProperties::parse("Id=nginx.service\nEnvironment=DB_PW=hunter2\n");
    assert_eq!(nginx(&programs).journal_tail(&unit[0]).unwrap(), "the login with ******** has failed");
}

#[test]
fn automatic_restart_after_a_crash_is_reported_once() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    let nginx = nginx(&programs);
    let crashed = |times: u32| programs.put("shown", &format!("{ACTIVE}MainPID={}\nNRestarts={times}\n", 100 + times));
    crashed(0);
    assert_eq!(nginx.status(), PartState::Running);
    nginx.guard().unwrap().permit(&[]).unwrap();
    assert_eq!((nginx.status(), nginx.status()), (PartState::Running, PartState::Running));
    for times in 1..4 {
        crashed(times);
        assert!(why(nginx.status()).starts_with("nginx.service exited unexpectedly and systemd restarted it"));
        assert_eq!(nginx.status(), PartState::Running);
        assert_eq!(nginx.guard().unwrap().main_processes(), [(100 + times).to_string()]);
    }
    // A unit that is meant to exit has crashed only if systemd has recorded a new failure.
    let exited = |times: u32| programs.put("shown", &format!("{ACTIVE}NRestarts={times}\nRestart=always\n"));
    exited(4);
    assert_eq!(nginx.status(), PartState::Running);
    programs.put("run/hastmon/resource-web/failed-nginx.service", "1f signal\n");
    exited(7);
    assert!(why(nginx.status()).contains("exited unexpectedly"));
    exited(8);
    assert_eq!(nginx.status(), PartState::Running);
    // If the state cannot be saved, the crash is not reported, because it would be reported for ever.
    nginx.guard().unwrap().forbid().unwrap();
    crashed(4);
    assert_eq!(nginx.status(), PartState::Running);
}

#[test]
fn restart_job_counts_as_running_for_a_while_but_stop_job_does_not() {
    let programs =
        MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; list-jobs*) cat $dir/jobs ;; esac");
    let nginx = nginx(&programs);
    let status = |state: &str, job: &str, since: Duration| {
        let since = since.as_micros();
        programs.put(
            "shown",
            &format!("Id=nginx.service\nActiveState={state}\nJob=7\nActiveExitTimestampMonotonic={since}\n"),
        );
        programs.put("jobs", &format!("70 other.service start running\n7 nginx.service {job} running\n"));
        nginx.status()
    };
    nginx.guard().unwrap().permit(&[]).unwrap();
    assert_ne!(status("activating", "start", now()), PartState::Running, "its first start");
    assert_eq!(status("active", "restart", now()), PartState::Running);
    for (state, job) in [("deactivating", "restart"), ("failed", "start"), ("activating", "start")] {
        assert_eq!(status(state, job, now()), PartState::Running, "{state}");
    }
    assert!(why(status("deactivating", "stop", now())).contains("is deactivating"));
    assert_ne!(status("activating", "start", now().saturating_sub(Duration::from_secs(301))), PartState::Running);
    nginx.guard().unwrap().forbid().unwrap();
    assert!(why(status("inactive", "start", now())).contains("has a job queued"));
}

#[test]
fn unit_that_a_package_has_stopped_is_awaited_but_a_crashed_one_is_not() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    let (nginx, mut installer) = (nginx(&programs), hastmon_testing::packages::lock(programs.directory(), "unpacked"));
    let status = |shown: &str, result: &str| {
        programs.put("shown", &format!("{shown}Result={result}\n"));
        nginx.status()
    };
    assert_eq!(status(INACTIVE, "success"), PartState::Stopped, "on a standby");
    nginx.guard().unwrap().permit(&[]).unwrap();
    assert_eq!(status(ACTIVE, "success"), PartState::Running);
    assert_eq!(status(INACTIVE, "signal"), PartState::Stopped);
    for _ in 0..2 {
        assert!(matches!(status(INACTIVE, "success"), PartState::Degraded(why) if why.contains("being installed")));
    }
    installer.wait().unwrap();
    assert_eq!(status(INACTIVE, "success"), PartState::Stopped, "the package has not started it");
}

#[test]
fn unit_is_not_stopped_while_its_container_may_run() {
    let script = "case $* in show*) cat $dir/shown ;; stop*) cp $dir/stopped $dir/shown ;; esac";
    let (programs, engine) = (MockPrograms::new("systemctl", script), engine());
    let docker = engine.directory().join("docker").display().to_string();
    let command = |name: &str, message: &str| {
        format!("{name}={{ path={docker} ; argv[]={docker} {message} ; ignore_errors=no ; start_time=[n/a] }}\n")
    };
    let nginx = nginx(&programs);
    let client = format!("ControlGroup=/no-such-group\n{}", command("ExecStart", "run --name web nginx"));
    programs.put("shown", &format!("{ACTIVE}{client}"));
    let warning = nginx.warning().unwrap();
    assert!(warning.contains("add ExecStop=/usr/bin/docker stop NAME"), "{warning}");
    let unit = format!("{client}{}", command("ExecStop", "stop web"));
    let drop_in = nginx.guard().unwrap().path("nginx.service");
    programs.put("stopped", &format!("{INACTIVE}{unit}DropInPaths={}\n", drop_in.display()));
    let run = || {
        programs.put("shown", &format!("{ACTIVE}{unit}"));
        engine.put("web.runs", "");
        nginx.guard().unwrap().permit(&[]).unwrap();
        assert_eq!(nginx.status(), PartState::Running);
    };
    let within = Duration::from_secs(60);
    let survives = "the container of nginx may still run: its engine reports web as running";
    run();
    assert_eq!((nginx.warning(), nginx.advised_kill()), (None, Some(CONTAINER_KILL_TIME)));
    for end in [Systemd::kill, Systemd::stop] {
        run();
        engine.put("immortal", "");
        assert!(end(&nginx, within).unwrap_err().starts_with(survives));
        assert!(why(nginx.status()).starts_with(survives));
        engine.remove("immortal");
        assert_eq!(end(&nginx, within), Ok(()));
        assert_eq!(nginx.status(), PartState::Stopped);
    }
    // The client dies, the role changes, and an administrator ends the container.
    run();
    fs::copy(programs.directory().join("stopped"), programs.directory().join("shown")).unwrap();
    assert_eq!(why(nginx.status()), survives);
    nginx.take_control().unwrap();
    assert!(why(nginx.status()).starts_with(survives));
    engine.remove("web.runs");
    assert_eq!(nginx.status(), PartState::Stopped);
    // A standby does not need its engine.
    engine.put("error", "Cannot connect to the Docker daemon.");
    assert_eq!((nginx.status(), nginx.stop(within)), (PartState::Stopped, Ok(())));
}

#[test]
fn container_of_a_failed_start_is_stopped_before_its_record_is_dropped() {
    let (programs, engine) = (MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac"), engine());
    let (nginx, dir) = (nginx(&programs), engine.directory().display());
    let stop = format!("ExecStop={{ argv[]=/bin/sh -c true ; {dir}/docker stop web ; ignore_errors=no }}");
    let drop_in = nginx.guard().unwrap().path("nginx.service");
    programs.put("shown", &format!("{INACTIVE}Result=exit-code\n{stop}\nDropInPaths={}\n", drop_in.display()));
    assert!(nginx.start().is_err());
    engine.put("web.runs", "");
    nginx.take_control().unwrap();
    assert!(!engine.directory().join("web.runs").exists());
}

#[test]
fn oneshot_is_stopped_only_if_its_stop_command_succeeds() {
    let script = "case $* in show*) cat $dir/shown ;; stop*) cp $dir/stopped $dir/shown ;; esac";
    let programs = MockPrograms::new("systemctl", script);
    let (nginx, within) = (nginx(&programs), Duration::from_secs(60));
    let unit = "Type=oneshot\nExecStop={ argv[]=/bin/umount /srv ; ignore_errors=no }\n";
    let record = nginx.guard().unwrap().stop_commands_file;
    let run = |result: &str| {
        programs.put("shown", &format!("{}{unit}", ACTIVE.replace("running", "exited")));
        programs.put("stopped", &format!("{INACTIVE}{unit}Result={result}\n"));
    };
    for end in [Systemd::stop, Systemd::kill] {
        run("success");
        assert_eq!((end(&nginx, within), nginx.status(), nginx.advised_kill()), (Ok(()), PartState::Stopped, None));
        run("exit-code");
        let error = end(&nginx, within).unwrap_err();
        assert!(error.ends_with(&format!("remove {}", record.display())), "{error}");
        // As after `systemctl reset-failed`.
        programs.put("shown", &format!("{INACTIVE}{unit}Result=success\n"));
        assert_eq!((end(&nginx, within), why(nginx.status())), (Err(error.clone()), error));
        fs::remove_file(&record).unwrap();
        assert_eq!((end(&nginx, within), nginx.status()), (Ok(()), PartState::Stopped));
    }
}

#[test]
fn upkeep_adds_missing_drop_in_and_keeps_the_earlier_one() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    programs.put("shown", ACTIVE);
    let nginx = nginx(&programs);
    let guard = nginx.guard().unwrap();
    guard.write("nginx.service").unwrap();
    let claims = Claims { units: vec![("web".into(), "nginx".into())], ..Claims::default() };
    assert_eq!([nginx.upkeep(&claims), nginx.upkeep(&claims)], [[], []]);
    assert!(!guard.lacks_service_drop_in("nginx.service"));
    assert_eq!(guard.write("nginx.service"), Ok(false));
    assert_eq!(programs.log().matches("daemon-reload").count(), 1);
}

#[test]
fn upkeep_reloads_after_a_crash_at_any_step_of_adding_a_drop_in() {
    for is_written in [false, true] {
        let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
        programs.put("shown", ACTIVE);
        let nginx = nginx(&programs);
        let (guard, units) = (nginx.guard().unwrap(), vec!["nginx.service".to_owned()]);
        guard.write("nginx.service").unwrap();
        let shown = if is_written { UnitProperties::parse(ACTIVE) } else { Vec::new() };
        migrate::add_service_drop_ins((&nginx.run, &guard), units, |_| Ok(shown)).unwrap();
        assert_eq!(nginx.upkeep(&Claims { units: vec![("web".into(), "nginx".into())], ..Claims::default() }), []);
        assert!(!guard.lacks_service_drop_in("nginx.service"));
        assert_eq!(programs.log().matches("daemon-reload").count(), 1);
    }
}

#[test]
fn upkeep_releases_a_stopped_unit_that_nobody_else_guards() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    programs.put("shown", INACTIVE);
    let nginx = nginx(&programs);
    let guard = nginx.guard().unwrap();
    guard.write("nginx.service").unwrap();
    let none = Claims { owner: "ours".into(), peers_heard: true, ..Claims::default() };
    assert_eq!(nginx.upkeep(&none), [], "it may be of another daemon");
    assert_eq!(nginx.upkeep(&Claims { units: vec![("web".into(), "nginx".into())], ..none.clone() }), []);
    assert_eq!(nginx.upkeep(&Claims { owner: "other".into(), takes_unowned: true, ..none.clone() }), []);
    assert_eq!(nginx.upkeep(&Claims { units: vec![("renamed".into(), "nginx.service".into())], ..none.clone() }), []);
    assert_eq!(nginx.upkeep(&Claims { peers_heard: false, ..none.clone() }), [Upkeep::TooEarly]);
    assert!(matches!(nginx.upkeep(&Claims { disputed: vec!["web".into()], ..none.clone() })[..], [Upkeep::Kept(..)]));
    programs.put("shown", ACTIVE);
    assert_eq!(nginx.upkeep(&none), [Upkeep::Kept("nginx.service".into(), "it has not stopped".into())]);
    assert!(guard.path("nginx.service").exists());
    programs.put("shown", INACTIVE);
    assert_eq!(nginx.upkeep(&none), [Upkeep::Released("nginx.service".into())]);
    assert!(!guard.path("nginx.service").parent().unwrap().exists());
    assert!(programs.log().lines().last().unwrap().starts_with("daemon-reload"));
}

#[test]
fn cleanup_after_test_run_resets_failed_state_and_releases_the_unit() {
    let programs = MockPrograms::new("systemctl", "case $* in show*) cat $dir/shown ;; esac");
    programs.put("shown", &INACTIVE.replace("inactive", "failed"));
    let nginx = nginx(&programs);
    let guard = nginx.guard().unwrap();
    guard.write("nginx.service").unwrap();
    nginx.clean_up_test_run().unwrap();
    assert!(
        programs.log().contains("reset-failed --no-pager --no-ask-password -- nginx.service"),
        "{}",
        programs.log()
    );
    assert!(!guard.path("nginx.service").exists());
}

#[test]
fn postgresql_cluster_may_be_wanted_by_a_service_not_started_at_boot() {
    let script = "case $* in show*' postgresql.service') cat $dir/starter ;; show*) cat $dir/shown ;; esac";
    let programs = MockPrograms::new("systemctl", script);
    let id = "postgresql@15-main.service";
    let shown = INACTIVE.replace("nginx.service", id);
    programs.put("shown", &format!("{shown}UnitFileState=enabled-runtime\nWantedBy=postgresql.service\n"));
    let cluster = Systemd { name: "postgresql@15-main".into(), ..nginx(&programs) };
    let check = |starter: &str| {
        programs.put("starter", &format!("Id=postgresql.service\n{starter}\n"));
        cluster.check()
    };
    assert_eq!(check("UnitFileState=disabled"), Ok(()));
    let expected = format!("each boot starts postgresql.service, and that starts {id}, so it may run on two hosts: ");
    let expected = |fix: &str| Err(format!("{expected}systemctl disable {fix}"));
    assert_eq!(check("UnitFileState=enabled\nWantedBy=multi-user.target"), expected("postgresql.service"));
    assert_eq!(check("UnitFileState=static\nWantedBy=multi-user.target"), expected(&format!("--runtime {id}")));
    // The status check at each heartbeat needs only one `systemctl` call.
    programs.put("log", "");
    assert_eq!(cluster.status(), PartState::Stopped);
    assert_eq!(programs.log().lines().count(), 1, "{}", programs.log());
}

#[test]
fn a_unit_that_another_one_starts_at_boot_fails_the_check_and_can_still_be_taken_over() {
    let script = "case $* in show*' exporter.service') cat $dir/starter ;; show*) cat $dir/shown ;; esac";
    let programs = MockPrograms::new("systemctl", script);
    programs.put("shown", &format!("{INACTIVE}UnitFileState=disabled\nWantedBy=exporter.service\n"));
    programs.put("starter", "Id=exporter.service\nUnitFileState=enabled\nWantedBy=multi-user.target\n");
    assert!(nginx(&programs).check().unwrap_err().ends_with("systemctl disable exporter.service"));
    assert_eq!(nginx(&programs).check_can_start(), Ok(()));
}

#[test]
fn host_without_systemd_fails_the_check() {
    let programs = MockPrograms::new("systemctl", "exit 1");
    let nginx = nginx(&programs);
    fs::remove_dir_all(&nginx.run).unwrap();
    assert_eq!(
        nginx.check().unwrap_err(),
        "this host does not run systemd, so there is no unit nginx: use exec with a script"
    );
}

#[test]
fn unit_names_are_completed_and_patterns_rejected() {
    for (name, expected) in [
        ("nginx", "nginx.service"),
        ("nginx@1", "nginx@1.service"),
        ("web.target", "web.target"),
        ("org.example.web", "org.example.web.service"),
        (r"srv-a\x2db.mount", r"srv-a\x2db.mount"),
    ] {
        assert_eq!(full_name(name).as_deref(), Ok(expected));
    }
    for name in ["", "ngin*", "a b", "../a", ".service", "nginx@", "nginx@.service", &"a".repeat(248)] {
        assert!(full_name(name).is_err(), "{name}");
    }
}
