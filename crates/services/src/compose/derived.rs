//! The Compose files that hastmon derives from a stack's own. Does no I/O.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::model::Model;
use super::relay::HostNames;

/// Marks the containers of a rehearsal. Its value is the directory of the stack.
pub(super) const REHEARSAL_LABEL: &str = "hastmon.rehearsal";
/// The settings that a rehearsal leaves out. An engine would write to the mounts, and the others need files or hold secrets.
const NOT_REHEARSED: [&str; 21] = [
    "volumes",
    "volumes_from",
    "secrets",
    "configs",
    "env_file",
    "environment",
    "label_file",
    "labels",
    "command",
    "healthcheck",
    "build",
    "pull_policy",
    "extends",
    "depends_on",
    "profiles",
    "develop",
    "pre_start",
    "post_start",
    "pre_stop",
    "models",
    "provider",
];

/// The name of the image for each service and job, where it is not the file's.
pub(super) type Replacements = BTreeMap<String, String>;

fn services(file: &mut Value) -> impl Iterator<Item = (&String, &mut Map<String, Value>)> {
    let all = file.get_mut("services").and_then(Value::as_object_mut).into_iter().flatten();
    all.filter_map(|(name, service)| Some((name, service.as_object_mut()?)))
}

/// The whole file for Docker, with other images.
pub(super) fn with_images(model: &Model, images: &Replacements) -> Value {
    let mut file = model.file.clone();
    for (name, service) in services(&mut file) {
        if let Some(image) = images.get(name) {
            service.remove("build");
            service.remove("pull_policy");
            service.insert("image".into(), image.as_str().into());
        }
        let jobs = service.get_mut("pre_start").and_then(Value::as_array_mut).into_iter().flatten();
        for (job, (key, _)) in jobs.filter_map(Value::as_object_mut).zip(model.jobs_of(name)) {
            job.extend(images.get(&key).map(|image| ("image".to_owned(), image.as_str().into())));
        }
    }
    file
}

/// The file that podman-compose merges last. Podman before 5.1 cannot change the restart policy of a container.
pub(super) fn podman_override(model: &Model, images: &Replacements, host_names: &HostNames) -> Value {
    let mut all = Map::new();
    for name in model.services.iter().map(|service| &service.name) {
        let mut service = Map::from_iter([("restart".to_owned(), "no".into())]);
        service.extend(model.may_pull.then(|| ("pull_policy".to_owned(), "never".into())));
        service.extend(images.get(name).map(|image| ("image".to_owned(), image.as_str().into())));
        let is_set = |key: &&str| model.setting(name, key).is_some();
        if !["hostname", "network_mode", "uts"].iter().any(is_set) && !host_names.contains_key(&format!("{name}#2")) {
            service
                .extend(host_names.get(&format!("{name}#1")).map(|own| ("hostname".to_owned(), own.as_str().into())));
        }
        all.insert(name.clone(), service.into());
    }
    json!({"services": all})
}

/// The file for a rehearsal of the services in `images`. Its containers have no mounts, and could not even be started.
pub(super) fn rehearsal(model: &Model, images: &Replacements, directory: &str) -> Value {
    let mut file = model.file.clone();
    let mut all = Map::new();
    for (name, service) in services(&mut file) {
        let Some(image) = images.get(name) else { continue };
        service.retain(|key, _| !NOT_REHEARSED.contains(&key.as_str()) && !key.starts_with("x-"));
        if let Some(deploy) = service.get_mut("deploy").and_then(Value::as_object_mut) {
            deploy.remove("restart_policy");
        }
        if let Some(options) = service.get_mut("security_opt").and_then(Value::as_array_mut) {
            // Compose would look for the profile beside this file.
            options.retain(|option| option.as_str().is_none_or(|option| !option.starts_with("seccomp")));
        }
        let labels = json!({REHEARSAL_LABEL: directory.replace('$', "$$")});
        let own = [
            ("image", json!(image)),
            ("entrypoint", json!(["/hastmon-rehearsal"])),
            ("restart", json!("no")),
            ("labels", labels),
        ];
        service.extend(own.map(|(key, value)| (key.to_owned(), value)));
        all.insert(name.clone(), service.clone().into());
    }
    let mut derived = Map::from_iter([("services".to_owned(), all.into())]);
    derived
        .extend(["version", "networks"].into_iter().filter_map(|key| Some((key.to_owned(), file.get(key)?.clone()))));
    derived.into()
}

#[cfg(test)]
mod tests {
    use super::super::model::Project;
    use super::*;

    fn model() -> Model {
        let file = "{name: shop, networks: {proxy: {external: true}}, volumes: {data: {}}, services: {
            web: {image: shop, build: ., restart: always, ports: ['80:80'], volumes: ['data:/d'], environment: {PW: hunter2},
                security_opt: ['seccomp=./web.json', no-new-privileges], pre_start: [{image: shop}, {image: tool}]},
            db: {image: db, hostname: own}}}";
        Model::parse(file, &Project { directory: "/srv/shop".as_ref(), engine: "docker", name: None }).unwrap()
    }

    fn replacements<const N: usize>(pairs: [(&str, &str); N]) -> Replacements {
        pairs.into_iter().map(|(service, image)| (service.to_owned(), image.to_owned())).collect()
    }

    #[test]
    fn rehearsal_has_the_ports_and_networks_but_no_mount_and_no_secret() {
        let web = json!({"image": "kept:1", "ports": ["80:80"], "restart": "no", "entrypoint": ["/hastmon-rehearsal"],
            "labels": {REHEARSAL_LABEL: "/srv/shop"}, "security_opt": ["no-new-privileges"]});
        let expected = json!({"services": {"web": web}, "networks": {"proxy": {"external": true}}});
        assert_eq!(rehearsal(&model(), &replacements([("web", "kept:1")]), "/srv/shop"), expected);
    }

    #[test]
    fn job_gets_the_recorded_image_with_its_service() {
        let file = with_images(&model(), &replacements([("web", "kept:1"), ("web.pre_start.2", "kept:2")]));
        let web = &file["services"]["web"];
        assert_eq!(
            [&web["image"], &web["pre_start"][0]["image"], &web["pre_start"][1]["image"]],
            ["kept:1", "kept:1", "kept:2"]
        );
        assert_eq!(file["services"]["db"], model().file["services"]["db"]);
    }

    #[test]
    fn podman_gets_a_host_name_unless_the_file_has_one() {
        let file = podman_override(&model(), &Replacements::new(), &replacements([("web#1", "0a"), ("db#1", "0b")]));
        assert_eq!(file["services"], json!({"web": {"restart": "no", "hostname": "0a"}, "db": {"restart": "no"}}));
    }
}
