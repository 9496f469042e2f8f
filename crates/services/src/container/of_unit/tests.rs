//! Tests with a mock engine. tests/booted/units runs container units under a real systemd.

use super::*;
use crate::unit::mock_programs::{MockPrograms, engine};

/// A unit with these properties, after a round trip through its record.
fn containers(properties: &str, start: &str, stop: &str) -> Containers {
    let command = |line: &str| format!("{{ path=x ; argv[]={line} ; ignore_errors=no ; pid=0 }}");
    let text = format!("Id=web.service\n{properties}\nExecStart={}\nExecStop={}\n", command(start), command(stop));
    let family = UnitFamily { unit: UnitProperties::parse(&text.replace("\n\n", "\n")).remove(0), members: Vec::new() };
    Containers::parse(&Containers::of(&family).lines())
}

fn end(engine: &MockPrograms, containers: &Containers, ending: Ending) -> Result<(), String> {
    containers.end(&engine.path(), ending, now() + Duration::from_secs(60))
}

fn runs(engine: &MockPrograms) -> bool {
    engine.directory().join("web.runs").exists()
}

#[test]
fn a_container_is_ended_however_its_unit_starts_and_stops_it() {
    for (start, stop) in [
        ("docker run --name web nginx", "docker stop --time 30 web"),
        ("docker run --name web nginx", "docker stop --timeout=30 web"),
        ("docker run --name web nginx", "docker stop other"),
        ("docker run --name web nginx", "/usr/local/bin/stop-web"),
        ("docker run --cgroups=no-conmon --cidfile=DIR/id nginx", "docker stop --cidfile=DIR/id"),
        ("docker run --name ${NAME} nginx", "docker stop $NAME"),
        ("/usr/local/bin/start-web", "docker stop web"),
        ("/usr/local/bin/start-web", "/bin/sh -c true ; docker stop $$NAME"),
        ("docker compose up -d", "docker compose down"),
        ("docker compose up", ""),
    ] {
        let engine = engine();
        let dir = engine.directory().display().to_string();
        engine.put("web.runs", "");
        engine.put("id", "web\n");
        engine.put("compose.yml", "");
        let properties = format!("WorkingDirectory={dir}\nEnvironment=NAME=web");
        let unit = containers(&properties, &start.replace("DIR", &dir), &stop.replace("DIR", &dir));
        assert!(unit.verify_gone(&engine.path(), Ending::Killed, now() + Duration::from_secs(60)).is_err(), "{start}");
        assert_eq!(end(&engine, &unit, Ending::Killed), Ok(()), "{start}, {stop}");
        assert!(!runs(&engine), "{start}, {stop}: {}", engine.log());
    }
}

#[test]
fn a_container_that_survives_is_a_failed_stop_whatever_the_commands_have_answered() {
    let engine = engine();
    engine.put("web.runs", "");
    engine.put("immortal", "");
    let unit = containers("", "docker run --name web nginx", "docker stop web");
    for ending in [Ending::Clean, Ending::Failed, Ending::Killed] {
        assert_eq!(end(&engine, &unit, ending).unwrap_err(), "its engine reports web as running");
    }
    engine.put("error", "The Docker daemon is not running.");
    assert_eq!(end(&engine, &unit, Ending::Clean).unwrap_err(), "The Docker daemon is not running");
}

#[test]
fn a_container_without_a_name_is_gone_only_if_its_client_has_ended_by_itself() {
    let (engine, unit) = (engine(), containers("", "docker run --rm nginx", ""));
    assert_eq!(end(&engine, &unit, Ending::Failed), Ok(()));
    assert_eq!(end(&engine, &unit, Ending::Killed).unwrap_err(), "the unit does not name its container");
}

#[test]
fn a_failed_start_is_followed_by_the_stop_commands() {
    for (start, stop) in [
        ("/bin/sh -c cd DIR && docker compose up -d", "/bin/sh -c cd DIR && docker compose down"),
        ("/usr/local/bin/start-web", "/bin/sh -c true ; docker stop web"),
    ] {
        let engine = engine();
        let dir = engine.directory().display().to_string();
        engine.put("web.runs", "");
        engine.put("compose.yml", "");
        let unit = containers("", &start.replace("DIR", &dir), &stop.replace("DIR", &dir));
        assert_eq!((end(&engine, &unit, Ending::NeverStarted), runs(&engine)), (Ok(()), false), "{start}");
        engine.put("error", "Cannot connect to the Docker daemon.");
        assert_eq!(end(&engine, &unit, Ending::NeverStarted), Ok(()), "{start}");
    }
}

#[test]
fn a_failed_start_does_not_excuse_an_engine_that_times_out() {
    let engine = MockPrograms::new("docker", "exec sleep 60");
    let unit = containers("", "docker run --name web nginx", "docker stop web");
    for check in [Containers::verify_gone, Containers::end] {
        let result = check(&unit, &engine.path(), Ending::NeverStarted, now() + Duration::from_millis(200));
        assert!(result.unwrap_err().contains("did not finish in time"));
    }
}

#[test]
fn containers_of_others_and_those_inside_the_unit_are_left_alone() {
    assert!(containers("", "/usr/sbin/nginx", "docker kill -s HUP web").is_empty());
    assert!(containers("", "podman run --cgroups=split --name web nginx", "podman rm -f web").is_empty());
}

#[test]
fn container_whose_engine_fails_is_killed_through_its_control_group() {
    let id = format!("{:064x}", std::process::id());
    let group = std::path::Path::new("/sys/fs/cgroup");
    let root = [group.to_owned(), group.join("systemd")].into_iter().find(|root| root.join("cgroup.procs").exists());
    let Some(group) =
        root.map(|root| root.join(format!("docker-{id}.scope"))).filter(|it| std::fs::create_dir(it).is_ok())
    else {
        return hastmon_testing::skip("no control group can be created");
    };
    let mut process = std::process::Command::new("sleep").arg("60").spawn().unwrap();
    std::fs::write(group.join("cgroup.procs"), process.id().to_string()).unwrap();
    let (engine, unit) = (engine(), || containers("", "docker run --name web nginx", "docker stop web"));
    engine.put("error", "the engine is busy");
    let noted = [unit().lines(), vec![format!("{PROPERTY}{IDS}={id}")]].concat();
    // The ID outlasts a check at which the engine fails, and the fresh record of a stop.
    let recorded = Containers::parse(&unit().with_ids(&noted, &engine.path(), now()).lines()).and(unit());
    assert!(end(&engine, &recorded, Ending::Killed).is_err());
    let status = process.wait().unwrap();
    std::fs::remove_dir(group).unwrap();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
}
