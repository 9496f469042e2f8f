//! Finds the directory of a container volume, such as `docker:shop_data`. The lookup needs no engine, so that copying goes
//! on while it is down. The `compose` part checks that the engine agrees.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use hastmon_sys::{files, program};

/// The time for an engine to create a volume, also just after a boot.
const CREATE_TIMEOUT: Duration = Duration::from_secs(20);

/// The directory that a configured path or volume stands for on this host. It need not exist.
#[must_use]
pub fn resolve(path: &str) -> PathBuf {
    let (root, name) = match path.split_once(':') {
        Some(("docker", name)) => (docker_root().unwrap_or_else(|| "/var/lib/docker".into()), name),
        Some(("podman", name)) => (podman_root().unwrap_or_else(|| "/var/lib/containers/storage".into()), name),
        _ => return path.into(),
    };
    // Administrators move an engine to another disk with a link.
    root.canonicalize().unwrap_or(root).join("volumes").join(name).join("_data")
}

/// Has the engine create a missing volume before it is filled. Docker would otherwise do that at the first takeover, and
/// give the directory to root. A failure is ignored, because Docker adopts the directories that it finds at its start.
pub fn create_if_missing(path: &str) {
    if let Some((engine @ ("docker" | "podman"), name)) = path.split_once(':')
        && !resolve(path).exists()
    {
        let mut command = Command::new(engine);
        let _ = program::run(command.env("PATH", program::PATH).args(["volume", "create", name]), Some(CREATE_TIMEOUT));
    }
}

fn docker_root() -> Option<PathBuf> {
    let text = files::read(Path::new("/etc/docker/daemon.json")).ok()?;
    let settings: serde_json::Value = serde_json::from_slice(&text).ok()?;
    settings.get("data-root")?.as_str().filter(|root| root.starts_with('/')).map(PathBuf::from)
}

fn podman_root() -> Option<PathBuf> {
    let text = files::read_text(Path::new("/etc/containers/storage.conf")).ok()?;
    let line = text.lines().find(|line| line.trim_start().starts_with("graphroot"))?;
    line.split(['"', '\'']).nth(1).filter(|root| root.starts_with('/')).map(PathBuf::from)
}
