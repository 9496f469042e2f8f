//! A Compose stack of Docker or Podman as a part. Its containers have no restart policy while hastmon controls them,
//! so that an engine never starts one by itself.
//!
//! - `stack`: the operations; `judge`: the state that the containers amount to; `phases`: how far their start has come
//! - `engine`: runs the programs; `launcher`, `relay`: the Compose that starts containers, and the one that creates them
//! - `model`: the Compose file; `derived`: hastmon's versions of it; `networks`, `volumes`: what the containers need
//! - `record`: the facts that a kill needs without the engine; `stops`: the services that somebody has stopped
//! - `origin`: whether the containers are those of the file; `access`: who can change the file

use std::time::Duration;

use hastmon_config as config;
use hastmon_part::Part;

#[cfg(target_os = "linux")]
mod access;
#[cfg(target_os = "linux")]
mod derived;
#[cfg(target_os = "linux")]
mod engine;
#[cfg(test)]
#[cfg(target_os = "linux")]
mod golden_tests;
#[cfg(target_os = "linux")]
mod judge;
#[cfg(target_os = "linux")]
mod launcher;
#[cfg(target_os = "linux")]
mod model;
#[cfg(target_os = "linux")]
mod networks;
#[cfg(target_os = "linux")]
mod origin;
#[cfg(target_os = "linux")]
mod phases;
#[cfg(target_os = "linux")]
mod record;
#[cfg(target_os = "linux")]
mod relay;
#[cfg(target_os = "linux")]
pub(crate) mod stack;
#[cfg(target_os = "linux")]
mod stops;
#[cfg(target_os = "linux")]
mod volumes;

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

/// The images in the output of `compose config`.
#[cfg(target_os = "linux")]
pub(crate) struct Images {
    /// The services, each with the name of its image.
    pub(crate) names: Vec<(String, String)>,
    /// `up` downloads or builds an image that the host has.
    pub(crate) pulls: bool,
}

#[cfg(target_os = "linux")]
pub(crate) fn images_in(config: &str, directory: &std::path::Path, engine: &str) -> Option<Images> {
    let model = model::Model::parse(config, &model::Project { directory, engine, name: None }).ok()?;
    let mut policies =
        model.services.iter().filter_map(|service| model.setting(&service.name, "pull_policy")?.as_str());
    let pulls = policies.any(|policy| !matches!(policy, "never" | "missing" | "if_not_present"));
    Some(Images { names: model.services.iter().map(|it| (it.name.clone(), it.image.clone())).collect(), pulls })
}

/// The names of the networks that a stack creates, and of those that it only uses. Empty if its files cannot be read.
#[cfg(target_os = "linux")]
#[must_use]
pub fn networks_of(line: &config::ComposeLine) -> [Vec<String>; 2] {
    stack::Stack::new(line, "", &[], Duration::ZERO).networks()
}

/// Stacks need Linux.
#[cfg(not(target_os = "linux"))]
#[must_use]
pub fn networks_of(_: &config::ComposeLine) -> [Vec<String>; 2] {
    Default::default()
}

/// The names and values in a stack's .env on this host.
#[cfg(target_os = "linux")]
pub fn variables(line: &config::ComposeLine) -> Vec<(String, String)> {
    let text = engine::Engine(line.clone()).env_text();
    engine::variables(&text).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
