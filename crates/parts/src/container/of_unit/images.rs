//! The versions of the images that units run or would start. The cluster compares them as it does those of a stack.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use hastmon_config::part_output::{MISSING_IMAGE, UNKNOWN_IMAGE};

use super::{Engine, Target, has_container, survey};
use crate::container::{Call, Container, Image, Kind};
use crate::unit::family::{UnitFamily, UnitProperties};

/// Errors of engines that mean that they lack an image.
const NO_IMAGE: [&str; 4] = ["no such image", "no such object", "image not known", "invalid reference format"];

/// Each service of the family with its version. A unit's only container has the name of the unit.
pub(crate) fn versions(family: &UnitFamily, path: &OsStr, until: Duration) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for unit in family.all() {
        let Some((engine, calls)) = starts_of(unit, path, until) else { continue };
        if downloads_at_each_start(unit, &engine) {
            continue;
        }
        for (at, call) in calls.iter().enumerate() {
            let name = if at == 0 { unit.id().to_owned() } else { format!("{}#{}", unit.id(), at + 1) };
            let found = versions_of(&engine, call, unit).unwrap_or_else(|| vec![(String::new(), UNKNOWN_IMAGE.into())]);
            for (service, version) in found {
                all.push((if service.is_empty() { name.clone() } else { format!("{name}/{service}") }, version));
            }
        }
    }
    all
}

/// Warns of a unit whose versions are not compared.
pub(crate) fn warning(family: &UnitFamily, path: &OsStr, until: Duration) -> Option<String> {
    family.all().find_map(|unit| {
        let (cause, remedy) = match starts_of(unit, path, until) {
            Some((engine, _)) if downloads_at_each_start(unit, &engine) => {
                ("downloads its image at each start", "remove the pull")
            }
            None if has_container(unit) => ("does not show its image", "call the engine directly in its ExecStart="),
            _ => return None,
        };
        Some(format!("{} {cause}, so a failover may run another version on the data: {remedy}", unit.id()))
    })
}

/// The calls that start the unit's containers. `None` if it has none.
fn starts_of<'a>(unit: &UnitProperties, path: &'a OsStr, until: Duration) -> Option<(Engine<'a>, Vec<Call>)> {
    // Most units are spared the lookup of their user.
    if !unit.commands("ExecStart").any(crate::container::has_client) {
        return None;
    }
    let engine = Engine::of(unit, path, until).ok()?;
    let calls: Vec<Call> = calls(unit, "ExecStart", &engine).filter(Call::starts).collect();
    (!calls.is_empty()).then_some((engine, calls))
}

fn calls(unit: &UnitProperties, property: &str, engine: &Engine<'_>) -> impl Iterator<Item = Call> {
    unit.commands(property).filter_map(|line| Call::parse(&engine.environment.words(line)))
}

/// The images that such a unit has on a standby say nothing about its next start.
fn downloads_at_each_start(unit: &UnitProperties, engine: &Engine<'_>) -> bool {
    calls(unit, "ExecStartPre", engine).chain(calls(unit, "ExecStart", engine)).any(|call| call.pulls())
}

/// The versions for one call, by Compose service. `None` if the engine does not show them.
fn versions_of(engine: &Engine<'_>, call: &Call, unit: &UnitProperties) -> Option<Vec<(String, String)>> {
    // A name may refer to a newer image than the one that runs.
    let mut containers = Vec::new();
    if unit.is_active() || !call.creates() {
        containers.extend(Target::all_of(call).iter().filter_map(|it| survey::list_target(engine, it)).flatten());
    }
    let named = if !containers.is_empty() {
        let service = |it: &Container| if call.kind == Kind::Compose { it.service.clone() } else { String::new() };
        containers.iter().map(|container| (service(container), container.image_id.clone())).collect()
    } else if call.kind == Kind::Compose {
        services_of(engine, call, unit)?
    } else {
        return Some(vec![(String::new(), version_of_run(engine, call, unit.is_active())?)]);
    };
    let (services, images): (Vec<String>, Vec<String>) = named.into_iter().unzip();
    let versions = match inspect(engine, call, &images)? {
        Found::All(versions) => versions,
        Found::NotAll => {
            images.chunks(1).map(|one| inspect(engine, call, one).map(Found::first)).collect::<Option<_>>()?
        }
    };
    let mut all: Vec<_> = services.into_iter().zip(versions).collect();
    all.sort();
    all.dedup_by(|later, first| later.0 == first.0);
    Some(all)
}

/// The services of a Compose project, each with the name of its image.
fn services_of(engine: &Engine<'_>, call: &Call, unit: &UnitProperties) -> Option<Vec<(String, String)>> {
    let words = [call.head.as_slice(), &["config".to_owned()]].concat();
    let ran = engine.environment.run(&words, engine.until).ok().filter(|ran| ran.succeeded())?;
    let program = if call.engine.first()?.ends_with("podman") { "podman" } else { "docker" };
    crate::container::compose::images_in(&ran.output, Path::new(unit.get("WorkingDirectory")), program)
}

/// The version for `run`: that of the first of its arguments which is an image.
fn version_of_run(engine: &Engine<'_>, call: &Call, is_running: bool) -> Option<String> {
    let candidates = call.image_candidates();
    for candidate in &candidates {
        if let found @ Found::All(_) = inspect(engine, call, std::slice::from_ref(candidate))? {
            return Some(found.first());
        }
    }
    // A running container has its image, so the command line was not understood.
    (!is_running && !candidates.is_empty()).then(|| MISSING_IMAGE.to_owned())
}

enum Found {
    All(Vec<String>),
    NotAll,
}

impl Found {
    fn first(self) -> String {
        match self {
            Self::All(versions) => versions.into_iter().next().unwrap_or_default(),
            Self::NotAll => MISSING_IMAGE.to_owned(),
        }
    }
}

fn inspect(engine: &Engine<'_>, call: &Call, images: &[String]) -> Option<Found> {
    let words = [call.engine.as_slice(), &["image", "inspect", "--"].map(str::to_owned), images].concat();
    let ran = engine.environment.run(&words, engine.until).ok()?;
    if ran.succeeded() {
        return Some(Found::All(Image::parse_all(&ran.output).ok()?.into_iter().map(|it| it.version).collect()));
    }
    let error = ran.errors.to_lowercase();
    NO_IMAGE.iter().any(|words| error.contains(words)).then_some(Found::NotAll)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::command::now;
    use crate::unit::mock_programs::MockPrograms;

    /// The container `web` was created from the image `old`. The name `shop` refers to another one.
    const ENGINE: &str = r#"[ ! -e $dir/down ] || exit 1
case $* in
"image inspect -- old") echo '[{"RootFS": {"Layers": [1]}}]' ;;
"image inspect -- shop") echo '[{"RootFS": {"Layers": [2]}}]' ;;
"image inspect"*) echo "Error: No such image" >&2; exit 1 ;;
"inspect --type=container web") echo '[{"Image": "old", "Config": {"Labels": {"com.docker.compose.service": "app"}}}]' ;;
"compose ps"*) echo web ;;
"compose config") echo 'services: {app: {image: shop}, db: {image: other}}' ;;
esac"#;

    fn family(state: &str, before: &str, start: &str) -> UnitFamily {
        let command = |line: &str| format!("{{ path=x ; argv[]={line} ; ignore_errors=no ; pid=0 }}");
        let (before, start) = (command(before), command(start));
        let text = format!("Id=u\nActiveState={state}\nSubState=running\nExecStartPre={before}\nExecStart={start}\n");
        UnitFamily { unit: UnitProperties::parse(&text).remove(0), members: Vec::new() }
    }

    #[test]
    fn unit_reports_the_image_that_runs_or_would_start() {
        let programs = MockPrograms::new("docker", ENGINE);
        let version =
            |layer| Image::parse_all(&format!(r#"[{{"RootFS": {{"Layers": [{layer}]}}}}]"#)).unwrap().remove(0);
        let found = |family: &UnitFamily| {
            let all = versions(family, &programs.path(), now() + Duration::from_secs(60));
            let all: Vec<String> = all.iter().map(|(service, version)| format!("{service}={version}")).collect();
            all.join(" ").replace(&version(1).version, "old").replace(&version(2).version, "new")
        };
        for (start, stopped, running) in [
            ("docker run --rm --name web shop serve", "u=new", "u=old"),
            ("docker run --name=web --cgroups=split -e MOTTO=good day -p 80:80 shop", "u=new", "u=old"),
            ("docker run --rm shop", "u=new", "u=new"),
            ("docker run --rm other", "u=missing", "u=unknown"),
            ("docker start -a web", "u=old", "u=old"),
            ("docker compose up", "u/app=new u/db=missing", "u/app=old"),
            ("/usr/sbin/nginx", "", ""),
        ] {
            assert_eq!(
                ["inactive", "active"].map(|state| found(&family(state, "", start))),
                [stopped, running],
                "{start}"
            );
        }
        programs.put("down", "");
        assert_eq!(found(&family("inactive", "", "docker run shop")), "u=unknown");
    }

    #[test]
    fn unit_that_pulls_or_hides_its_image_gets_a_warning_instead() {
        let programs = MockPrograms::new("docker", ENGINE);
        let until = now() + Duration::from_secs(60);
        for (before, start, named) in [
            ("docker pull shop", "docker run shop", "downloads"),
            ("", "docker run --pull=always shop", "downloads"),
            ("", "/bin/sh -c cd /srv && docker compose up", "does not show"),
        ] {
            let family = family("inactive", before, start);
            assert_eq!(versions(&family, &programs.path(), until), []);
            assert!(warning(&family, &programs.path(), until).unwrap().contains(named), "{start}");
        }
        assert_eq!(warning(&family("inactive", "", "docker run --pull never shop"), &programs.path(), until), None);
    }
}
