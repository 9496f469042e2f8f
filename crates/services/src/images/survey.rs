//! The interface between the helper that keeps the images and the parts that run containers.

use std::path::{Path, PathBuf};

use super::client::Client;
use super::plan::Plan;
use super::surroundings::Surroundings;

/// A part that runs containers.
pub trait Containers {
    /// Whether the part has any. A unit knows that once it has been checked.
    fn has_any(&self) -> bool {
        true
    }

    /// The containers that the part runs or would start. Changes nothing.
    ///
    /// # Errors
    /// If its engine or its files do not show them.
    fn survey(&self) -> Result<Survey, String>;

    /// Files whose change calls for a new survey. Looking at them must be cheap.
    fn signs(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Whether a start has begun on this node, so that nothing may be rehearsed or cleared.
    fn is_claimed(&self) -> bool {
        false
    }

    /// Removes the stopped containers and the unused networks, but no volume. The output of each container is saved in
    /// `logs` first.
    ///
    /// # Errors
    /// If a container remains.
    fn clear(&self, _logs: &Path) -> Result<(), String> {
        Ok(())
    }

    /// Creates the containers and networks without their mounts, and starts nothing.
    ///
    /// # Errors
    /// If a start would fail.
    fn rehearse(&self, _plan: &Plan) -> Result<(), String> {
        Ok(())
    }

    /// Tests what an engine finds out only at a start, such as whether the ports are free.
    ///
    /// # Errors
    /// If a start would fail.
    fn test_host(&self) -> Result<(), String> {
        Ok(())
    }
}

/// The containers of one part on this node.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Begins the service of each workload.
    pub prefix: String,
    /// One for each image that a start needs.
    pub workloads: Vec<Workload>,
    /// The part runs here, or has been started and not stopped.
    pub is_started: bool,
    /// Its start is not over.
    pub is_starting: bool,
    /// Of the started part.
    pub surroundings: Surroundings,
    /// Changes with its files.
    pub definition: u64,
    /// The IDs of its containers.
    pub containers: Vec<String>,
}

/// One service, and the ways to find its image.
#[derive(Clone, PartialEq, Eq)]
pub struct Workload {
    /// The name under which the cluster records its version.
    pub service: String,
    /// Its engine.
    pub client: Client,
    /// Where a start gets the image.
    pub source: Source,
    /// The ID of the image of its container, and the name by which that container was created.
    pub container: Option<(String, String)>,
    /// The service belongs to the running part, even if its container is gone.
    pub is_started: bool,
}

/// Where a start gets an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// A stack names the image, and hastmon can put another in its place.
    Stack(String),
    /// A unit uses the image that one of these words names.
    Unit(Vec<String>),
    /// A unit starts an existing container.
    Container,
}
