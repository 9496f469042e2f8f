//! The facts about the containers of a primary that move with their images.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The host names and networks that containers must find again after a move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    /// The host names that the engine has chosen, by `STACK/SERVICE#NUMBER`.
    pub host_names: BTreeMap<String, String>,
    /// The networks that stacks use and do not create, by name.
    pub networks: BTreeMap<String, Network>,
    /// The networks for which Docker has chosen a subnet, by name. Each has the text that defines it in its Compose file.
    pub own_networks: BTreeMap<String, (String, Network)>,
}

/// The options of `network create` that make an equal network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Those for the driver and the labels.
    pub options: Vec<String>,
    /// Those for the subnets, which another network of the host may have.
    pub addresses: Vec<String>,
}
