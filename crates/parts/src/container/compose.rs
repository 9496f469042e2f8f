//! A Compose stack of Docker or Podman as a part. Its containers have no restart policy while hastmon controls them,
//! so that an engine never starts one by itself.
//!
//! - `stack`: the operations; `judge`: the state that the containers amount to; `phases`: how far their start has come
//! - `engine`: runs the programs; `model`: the Compose file; `images`: their presence and versions;
//!   `volumes`: whether they can be replicated
//! - `record`: the facts that a kill needs without the engine
//! - `origin`: whether the containers are those of the file; `access`: who can change the file

use std::time::Duration;

use hastmon_config as config;

use crate::Part;

#[cfg(target_os = "linux")]
mod access;
#[cfg(target_os = "linux")]
mod engine;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod golden_tests;
#[cfg(target_os = "linux")]
mod images;
#[cfg(target_os = "linux")]
mod judge;
#[cfg(target_os = "linux")]
mod model;
#[cfg(target_os = "linux")]
mod origin;
#[cfg(target_os = "linux")]
mod phases;
#[cfg(target_os = "linux")]
mod record;
#[cfg(target_os = "linux")]
mod stack;
#[cfg(target_os = "linux")]
mod volumes;

/// The environment variable that gives a check the images of the last start, if that was on this node. Each line is
/// `SERVICE=VERSION`.
pub const LAST_IMAGES_VARIABLE: &str = "HASTMON_LAST_IMAGES";

/// The stack in a directory. `siblings` are all parts of its resource, and `limit` is the time limit of the hook.
///
/// # Errors
/// On systems other than Linux.
#[cfg(target_os = "linux")]
pub fn new(
    line: &config::ComposeLine,
    resource: &str,
    siblings: &[config::Part],
    limit: Duration,
) -> Result<Box<dyn Part>, String> {
    Ok(Box::new(stack::Stack::new(line, resource, siblings, limit)))
}

/// Containers are ended through their control groups, which only Linux has.
///
/// # Errors
/// Always.
#[cfg(not(target_os = "linux"))]
pub fn new(_: &config::ComposeLine, _: &str, _: &[config::Part], _: Duration) -> Result<Box<dyn Part>, String> {
    Err("`compose` needs Linux".to_owned())
}

/// The services in the output of `compose config`, each with the name of its image.
#[cfg(target_os = "linux")]
pub(crate) fn images_in(config: &str, directory: &std::path::Path, engine: &str) -> Option<Vec<(String, String)>> {
    let model = model::Model::parse(config, &model::Project { directory, engine, name: None }).ok()?;
    Some(model.services.into_iter().map(|service| (service.name, service.image)).collect())
}

/// The names and values in a stack's .env on this host.
#[cfg(target_os = "linux")]
pub fn variables(line: &config::ComposeLine) -> Vec<(String, String)> {
    let text = engine::Engine(line.clone()).env_text();
    engine::variables(&text).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
