//! The images that units run or would start. A unit finds its image by a name, so hastmon gives that name to the planned
//! version before a start.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use super::{Engine, Target, has_container, survey};
use crate::compose::{self, Images};
use crate::container::{Call, Container, Kind};
use crate::images::{Client, Plan, Source, Survey, Workload};
use crate::unit::family::{UnitFamily, UnitProperties};

/// A call that starts containers.
struct Start<'a> {
    unit: &'a UnitProperties,
    engine: Engine<'a>,
    call: Call,
    /// The name under which the cluster records its image. A Compose service follows after a slash.
    service: String,
}

fn starts<'a>(family: &'a UnitFamily, path: &'a OsStr, until: Duration) -> Vec<Start<'a>> {
    let mut all = Vec::new();
    // Most units are spared the lookup of their user.
    for unit in family.all().filter(|unit| unit.commands("ExecStart").any(hastmon_part::container_client::has_client)) {
        let mut number = 0;
        for line in unit.commands("ExecStart") {
            let Ok(engine) = Engine::of(unit, path, until) else { continue };
            let Some(call) = Call::parse(&engine.environment.words(line)).filter(Call::starts) else { continue };
            number += 1;
            let service = if number == 1 { unit.id().to_owned() } else { format!("{}#{number}", unit.id()) };
            all.push(Start { unit, engine, call, service });
        }
    }
    all
}

pub(crate) fn has_any(family: &UnitFamily, path: &OsStr, until: Duration) -> bool {
    !starts(family, path, until).is_empty()
}

pub(crate) fn survey(family: &UnitFamily, path: &OsStr, until: Duration) -> Result<Survey, String> {
    let mut workloads = Vec::new();
    for start in starts(family, path, until) {
        workloads.extend(start.workloads()?);
    }
    let (prefix, is_started) = (family.unit.id().to_owned(), family.all().any(UnitProperties::is_active));
    Ok(Survey { prefix, workloads, is_started, ..Survey::default() })
}

/// Gives the names of the images to the planned versions. Returns whether the plan has any for this family.
pub(crate) fn assign_names(family: &UnitFamily, plan: &Plan, path: &OsStr, until: Duration) -> Result<bool, String> {
    let mut is_planned = false;
    for start in starts(family, path, until).iter().filter(|start| !start.unit.is_active()) {
        is_planned |= plan.assign_names(&start.client(), &start.service)?;
    }
    Ok(is_planned)
}

/// Describes a unit that would replace the recorded version with a download or a build of its own.
pub(crate) fn download(family: &UnitFamily, path: &OsStr, until: Duration) -> Option<String> {
    let start = starts(family, path, until).into_iter().find(Start::downloads)?;
    Some(format!(
        "{} downloads or builds its image at each start, so a failover may run another version on the data. Remove that \
         step: hastmon copies the image to the standbys",
        start.unit.id()
    ))
}

/// Warns of a unit whose version hastmon cannot control.
pub(crate) fn warning(family: &UnitFamily, path: &OsStr, until: Duration) -> Option<String> {
    let starts = starts(family, path, until);
    let is_hidden =
        |unit: &&UnitProperties| has_container(unit) && starts.iter().all(|start| start.unit.id() != unit.id());
    let Some(unit) = family.all().find(is_hidden) else { return download(family, path, until) };
    Some(format!(
        "{} does not show its image, so a failover may run another version on the data: call the engine directly in its ExecStart=",
        unit.id()
    ))
}

impl Start<'_> {
    fn program(&self) -> &'static str {
        if self.call.engine.first().is_some_and(|word| word.ends_with("podman")) { "podman" } else { "docker" }
    }

    fn client(&self) -> Client {
        Client::like(self.program(), &self.engine.environment.command(&self.call.engine))
    }

    fn downloads(&self) -> bool {
        let lines = self.unit.commands("ExecStartPre").chain(self.unit.commands("ExecStart"));
        let mut calls = lines.filter_map(|line| Call::parse(&self.engine.environment.words(line)));
        calls.any(|call| call.pulls()) || (self.call.kind == Kind::Compose && self.project().is_ok_and(|it| it.pulls))
    }

    fn project(&self) -> Result<Images, String> {
        let words = [self.call.head.as_slice(), &["config".to_owned()]].concat();
        let ran = self.engine.environment.run(&words, self.engine.until)?;
        // The errors of Compose quote the files, passwords included.
        let images = compose::images_in(&ran.output, Path::new(self.unit.get("WorkingDirectory")), self.program());
        images.ok_or_else(|| format!("Compose cannot read the files of {}", self.unit.id()))
    }

    fn workloads(&self) -> Result<Vec<Workload>, String> {
        let (Self { unit, engine, call, service }, client) = (self, self.client());
        let mut containers: Vec<Container> = Vec::new();
        if unit.is_active() || !call.creates() {
            containers.extend(Target::all_of(call).iter().filter_map(|it| survey::list_target(engine, it)).flatten());
        }
        let workload = |service: String, source, container: Option<&Container>| Workload {
            service,
            client: client.clone(),
            source: if call.creates() { source } else { Source::Container },
            container: container.map(|it| (it.image_id.clone(), it.image_name.clone())),
            is_started: unit.is_active(),
        };
        if call.kind == Kind::Compose {
            let selected = call.names();
            let services = self.project()?.names.into_iter().filter(|(name, _)| {
                selected.is_empty() || selected.contains(name) || containers.iter().any(|it| it.service == *name)
            });
            let of_service = |(name, image): (String, String)| {
                workload(
                    format!("{service}/{name}"),
                    Source::Unit(vec![image]),
                    containers.iter().find(|it| it.service == name),
                )
            };
            return Ok(services.map(of_service).collect());
        }
        let words = call.image_candidates();
        let mut found = workload(service.clone(), Source::Unit(words.clone()), containers.first());
        // A container without a name cannot be found, so its image is taken to be the one that has the name now.
        if unit.is_active() && Target::all_of(call).is_empty() {
            let images = client.find_all(&Vec::from_iter(words.iter().map(String::as_str)))?;
            found.container = images.into_iter().zip(words).find_map(|(image, word)| Some((image?.id, word)));
        }
        Ok(vec![found])
    }
}

#[cfg(test)]
mod tests {
    use hastmon_part::service_manager::now;

    use super::*;
    use crate::unit::mock_programs::MockPrograms;

    /// The container `web` was created from the image `old`. The name `shop` refers to the image `new`.
    const ENGINE: &str = r#"case $* in
"image inspect -- shop") echo '[{"Id": "new"}]' ;;
"image inspect"*) echo "Error: No such image" >&2; exit 1 ;;
"inspect --type=container web") echo '[{"Image": "old", "Config": {"Labels": {"com.docker.compose.service": "app"}}}]' ;;
"compose ps"*) echo web ;;
"compose config") echo 'services: {app: {image: shop}, db: {image: other}}' ;;
"compose -f pulls config") echo 'services: {app: {image: shop, pull_policy: always}}' ;;
esac"#;

    fn family(state: &str, before: &str, start: &str) -> UnitFamily {
        let command = |line: &str| format!("{{ path=x ; argv[]={line} ; ignore_errors=no ; pid=0 }}");
        let (before, start) = (command(before), command(start));
        let text = format!("Id=u\nActiveState={state}\nSubState=running\nExecStartPre={before}\nExecStart={start}\n");
        UnitFamily { unit: UnitProperties::parse(&text).remove(0), members: Vec::new() }
    }

    #[test]
    fn unit_shows_the_image_of_its_container_and_the_words_that_may_name_one() {
        let programs = MockPrograms::new("docker", ENGINE);
        let found = |family: &UnitFamily| {
            let all = survey(family, &programs.path(), now() + Duration::from_secs(60)).unwrap().workloads;
            let describe = |Workload { service, source, container, .. }: Workload| {
                let words = if let Source::Unit(words) = source { words.join("|") } else { "existing".into() };
                format!("{service}:{words}={}", container.unwrap_or_default().0)
            };
            all.into_iter().map(describe).collect::<Vec<_>>().join(" ")
        };
        for (start, stopped, running) in [
            ("docker run --rm --name web shop serve", "u:shop|serve=", "u:shop|serve=old"),
            ("docker run --name=web --cgroups=split -e MOTTO=good day -p 80:80 shop", "u:day|shop=", "u:day|shop=old"),
            ("docker run --rm shop", "u:shop=", "u:shop=new"),
            ("docker start -a web", "u:existing=old", "u:existing=old"),
            ("docker compose up", "u/app:shop= u/db:other=", "u/app:shop=old u/db:other="),
            ("/usr/sbin/nginx", "", ""),
        ] {
            assert_eq!(
                ["inactive", "active"].map(|state| found(&family(state, "", start))),
                [stopped, running],
                "{start}"
            );
        }
    }

    #[test]
    fn unit_that_pulls_or_hides_its_image_is_named() {
        let programs = MockPrograms::new("docker", ENGINE);
        let until = now() + Duration::from_secs(60);
        for (before, start, named) in [
            ("docker pull shop", "docker run shop", "downloads"),
            ("docker image pull shop", "docker run shop", "downloads"),
            ("", "docker run --pull=always shop", "downloads"),
            ("", "docker compose up --build", "downloads"),
            ("", "docker compose -f pulls up", "downloads"),
            ("", "/bin/sh -c cd /srv && docker compose up", "does not show"),
        ] {
            let family = family("inactive", before, start);
            assert!(warning(&family, &programs.path(), until).unwrap().contains(named), "{start}");
        }
        assert_eq!(warning(&family("inactive", "", "docker run --pull never shop"), &programs.path(), until), None);
    }
}
