//! Compares the way in which a user has started a stack with the way in which hastmon would. With another project name
//! or other files, the stack would come up on new, empty volumes. Does no I/O.

use super::model::Model;
use crate::container::Container;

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
        None
    }
}

/// Engines record paths in different forms, so only the last names count.
fn file_names(list: &str) -> impl Iterator<Item = &str> {
    list.split([',', ':']).filter_map(|path| path.rsplit('/').next()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::super::model::Service;
    use super::*;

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
}
