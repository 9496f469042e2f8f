//! Compares the way in which a user has started a stack with the way in which hastmon would. With another project name
//! or other files, the stack would come up on new, empty volumes. The same goes for `~` and the variables of a shell.

use std::net::SocketAddr;
use std::path::Path;

use super::model::{Definition, Model, Service, unescaped};
use crate::container::Container;
use crate::images::Image;

/// The end of each message about a container that its file does not describe.
const REMEDY: &str = "Correct the file or .env, or run compose up -d as root if they are right";

/// The first difference, with its remedy. `files` are those that hastmon uses, and `env` is the text of .env.
pub(super) fn difference(container: &Container, model: &Model, files: &str, env: &str) -> Option<String> {
    let Container { project, service, config_files, env_files, .. } = container;
    let setting = |name: &str| {
        let mut lines = env.lines().filter(|line| !line.trim_start().starts_with('#'));
        lines.rfind(|line| line.contains(name)).unwrap_or_default()
    };
    let is_used = |name: &str| file_names(files).any(|own| own == name) || setting("COMPOSE_FILE").contains(name);
    if *project != model.name && !setting("COMPOSE_PROJECT_NAME").contains(project.as_str()) {
        Some(format!("it runs as the project {project}: add COMPOSE_PROJECT_NAME={project} to its .env"))
    } else if !file_names(config_files).all(is_used) {
        let names = file_names(config_files).collect::<Vec<_>>().join(":");
        Some(format!("it was started from other files: write \"DIRECTORY file={names}\""))
    } else if file_names(env_files).any(|name| name != ".env") {
        Some(format!(
            "it was started with {env_files}: put those variables into .env, and run compose down and up without --env-file"
        ))
    } else if model.services.iter().all(|known| known.name != *service) {
        Some(format!("service {service} would not be started: set COMPOSE_PROFILES in .env, or stop that container"))
    } else {
        let definition = model.definitions.get(service)?;
        let found = missing_mount(container, definition)
            .or_else(|| other_port(container, definition))
            .or_else(|| other_variable(container, definition));
        found.map(|what| format!("container {} {what}. {REMEDY}", container.name))
    }
}

/// The refusal of a stack without containers that runs under another path, as those of a panel in a container do. hastmon
/// would start it a second time, on empty volumes. `others` are the running containers of all projects.
pub(super) fn twin(others: &[Container], model: &Model, directory: &Path) -> Option<String> {
    let is_twin = |container: &&Container| {
        let files = container.config_files.split(',').filter(|file| !file.is_empty());
        // The labels of a different stack name its own files, unless those are in a panel too.
        let mut present = files.filter_map(|file| Path::new(&container.directory).join(file).canonicalize().ok());
        let has_own_files =
            present.next().is_some_and(|file| !directory.canonicalize().is_ok_and(|own| file.starts_with(own)));
        let is_like = |service: &Service| {
            // An image that Compose builds is named after the project.
            let built = format!("{}-{}", container.project, service.name);
            service.name == container.service
                && [&service.image, &built].iter().any(|name| Image::is_same_name(name, &container.image_name))
        };
        !has_own_files && !container.is_one_off && model.services.iter().any(is_like)
    };
    let Container { name, project, directory: seen_as, .. } = others.iter().find(is_twin)?;
    Some(format!(
        "container {name} seems to be of this stack, but was started from {seen_as} as the project {project}, and hastmon \
         would start a second one with empty volumes. Add COMPOSE_PROJECT_NAME={project} and its other variables to .env, \
         check that relative paths lead to its data, and run in {}: compose up -d --force-recreate",
        directory.display()
    ))
}

/// A mount that the container would lose at its next start, which leaves the data behind.
pub(super) fn lost_mount(container: &Container, model: &Model) -> Option<String> {
    let definition = model.definitions.get(&container.service).filter(|_| !container.is_one_off)?;
    container.named_mounts().find_map(|actual| {
        let instead = match definition.mount_at(&actual.target) {
            Some(own) if own.has_source_of(&actual) => return None,
            Some(own) if own.source.starts_with("/root") => format!("{}, because `~` and $HOME are root's", own.source),
            Some(own) => own.source.clone(),
            // Secrets and configs are read-only mounts too.
            None if actual.is_writable && !definition.inherits_mounts => "nothing".to_owned(),
            None => return None,
        };
        let (name, source, target) = (&container.name, &actual.source, actual.target.display());
        Some(format!("container {name} has {source} at {target}, but hastmon would mount {instead}. {REMEDY}"))
    })
}

/// The containers of the project that its file does not have, such as those that a manager has started.
pub(super) fn strays(containers: &[Container]) -> Option<String> {
    let describe = |container: &Container| {
        let data: Vec<String> = container.named_mounts().filter(|it| it.is_writable).map(|it| it.source).collect();
        if data.is_empty() { container.name.clone() } else { format!("{} (with {})", container.name, data.join(", ")) }
    };
    let all: Vec<String> = containers.iter().map(describe).collect();
    (!all.is_empty()).then(|| {
        format!(
            "the project has containers that Compose has not created, and a move would leave them running here with their \
             data: {}. Write them into the Compose file, or remove them",
            all.join(", ")
        )
    })
}

fn missing_mount(container: &Container, definition: &Definition) -> Option<String> {
    let mut own = definition.mounts.iter().map(|(mount, _)| mount);
    let missing = own.find(|own| container.named_mounts().all(|actual| actual.target != own.target))?;
    Some(format!("lacks {} at {}, which hastmon would mount", missing.source, missing.target.display()))
}

fn other_port(container: &Container, definition: &Definition) -> Option<String> {
    let (address, number) = container.ports.iter().find(|(address, number)| {
        !definition.ports.iter().any(|own| own.address == *address && own.numbers.contains(number))
    })?;
    let port = address.map_or(number.to_string(), |address| SocketAddr::new(address, *number).to_string());
    Some(format!("publishes the port {port}, which it would not under hastmon"))
}

/// Names no value, because it may be a password.
fn other_variable(container: &Container, definition: &Definition) -> Option<String> {
    let has = |name: &str, value: &str| container.environment.contains(&format!("{name}={value}"));
    let (name, _) =
        definition.environment.iter().find(|(name, value)| !has(name, value) && !has(name, &unescaped(value)))?;
    Some(format!("has another value of {name} than it would get from hastmon, which has no variables of your shell"))
}

/// Engines record paths in different forms, so only the last names count.
fn file_names(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ':']).filter_map(|path| path.rsplit('/').next()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::model::Project;
    use super::*;

    #[test]
    fn container_that_differs_from_its_file_is_named_with_the_difference() {
        let inspected = json!([{
            "Name": "/web-1",
            "Config": {
                "Labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"},
                "Env": ["PW=hunter$2"],
            },
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "192.0.2.1", "HostPort": "8080"}]}},
            "Mounts": [
                {"Type": "bind", "Source": "/home/app/notes", "Destination": "/notes", "RW": true},
                {"Type": "volume", "Name": "shop_db", "Destination": "/db", "RW": true},
                {"Type": "volume", "Name": "0a".repeat(32), "Destination": "/unnamed", "RW": true},
                {"Type": "bind", "Source": "/srv/shop/pw", "Destination": "/run/secrets/pw", "RW": false},
            ],
        }]);
        let container = Container::parse_all(&inspected.to_string()).unwrap().remove(0);
        let file = "services: {web: {ports: ['192.0.2.1:8080:80'], environment: {PW: hunter$$2},
            volumes: ['/home/app/notes:/notes', 'db:/db']}}";
        for (old, new, named) in [
            ("", "", ""),
            ("/home/app", "~", "has /home/app/notes at /notes, but hastmon would mount /root/notes, because `~`"),
            ("'db:", "'other:", "has shop_db at /db, but hastmon would mount shop_other"),
            (", 'db:/db'", "", "has shop_db at /db, but hastmon would mount nothing"),
            ("'db:/db'", "'db:/db', 'new:/unnamed'", "lacks shop_new at /unnamed"),
            ("192.0.2.1:", "", "publishes the port 192.0.2.1:8080"),
            ("8080", "8081", "publishes the port 192.0.2.1:8080"),
            ("hunter$$2", "''", "another value of PW"),
        ] {
            let project = Project { directory: "/srv/shop".as_ref(), engine: "docker", name: None };
            let model = Model::parse(&file.replace(old, new), &project).unwrap();
            let found = difference(&container, &model, "", "");
            let found = lost_mount(&container, &model).or(found).unwrap_or_default();
            assert!(found.contains(named) && found.is_empty() == named.is_empty(), "{new}: {found}");
            assert!(!found.contains("hunter"), "{found}");
        }
    }

    #[test]
    fn stack_that_was_started_with_options_is_not_taken_over() {
        let services = vec![Service { name: "web".into(), ..Service::default() }];
        let model = Model { name: "shop".into(), services, ..Model::default() };
        for (labels, env, remedy) in [
            (["shop", "web", "/s/compose.yaml", "/s/.env"], "", ""),
            (["prod", "web", "", ""], "#COMPOSE_PROJECT_NAME=prod", "COMPOSE_PROJECT_NAME=prod"),
            (["prod", "web", "", ""], "COMPOSE_PROJECT_NAME=prod", ""),
            (["shop", "web", "/s/compose.yaml,/s/p.yml", ""], "", "file=compose.yaml:p.yml"),
            (["shop", "web", "/s/p.yml", ""], "COMPOSE_FILE=p.yml", ""),
            (["shop", "web", "", "/s/prod.env"], "", "--env-file"),
            (["shop", "mail", "", ""], "", "COMPOSE_PROFILES"),
        ] {
            let [project, service, config_files, env_files] = labels.map(String::from);
            let container = Container { project, service, config_files, env_files, ..Container::default() };
            let found = difference(&container, &model, "compose.yaml:compose.yml", env).unwrap_or_default();
            assert!(found.contains(remedy) && found.is_empty() == remedy.is_empty(), "{labels:?}: {found}");
        }
    }

    #[test]
    fn stack_that_a_panel_runs_under_another_path_is_not_started_again() {
        let [own, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own_file, other_file] = [&own, &other].map(|it| it.path().join("compose.yaml").display().to_string());
        [&own_file, &other_file].iter().for_each(|file| std::fs::write(file, "").unwrap());
        let services = vec![Service { name: "web".into(), image: "shop".into(), ..Service::default() }];
        let model = Model { services, ..Model::default() };
        for (labels, is_twin) in [
            (["/data/compose/1/compose.yaml", "web", "shop:latest"], true),
            (["/data/compose/1/compose.yaml", "web", "notes-web"], true),
            ([&own_file, "web", "shop"], true),
            ([&other_file, "web", "shop"], false),
            (["/data/compose/1/compose.yaml", "web", "wiki"], false),
            (["/data/compose/1/compose.yaml", "db", "shop"], false),
        ] {
            let [config_files, service, image_name] = labels.map(String::from);
            let container =
                Container { project: "notes".into(), config_files, service, image_name, ..Container::default() };
            let refusal = twin(&[container], &model, own.path()).unwrap_or_default();
            assert_eq!(refusal.contains("COMPOSE_PROJECT_NAME=notes"), is_twin, "{labels:?}");
        }
    }
}
