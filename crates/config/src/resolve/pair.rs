//! Resolves and checks the settings for two nodes without fencing.

use super::Layers;
use crate::diagnostic::Problems;
use crate::params::Name;
use crate::problem::Problem;
use crate::value::Value;
use crate::{PairSettings, Resource};

/// `has_lines`: the file has `node` lines, and so is not one of hastmon 0.3.
pub(super) fn settings(layers: &Layers<'_>, has_lines: bool) -> PairSettings {
    PairSettings {
        primary_needs_peer: layers.get(Name::PrimaryNeedsPeer, Value::try_as_switch).or(has_lines.then_some(false)),
        allows_address_on_both: layers.switch(Name::AllowAddressOnBoth, false),
    }
}

/// Refuses `allow_address_on_both` for anything that could have data.
pub(super) fn check(resource: &Resource, layers: &Layers<'_>, problems: &mut Problems) {
    let Some(setting) = layers.find(Name::AllowAddressOnBoth) else { return };
    if !resource.pair.allows_address_on_both || layers.damaged() {
        return;
    }
    if !resource.exec.has_only_addresses() || !resource.routes.is_empty() {
        problems.report(setting.span.clone(), &Problem::MoreThanAddresses);
    } else if !resource.may_be_on_both() {
        let why = "it applies only to two nodes without a witness or fencing";
        problems.report(setting.span.clone(), &Problem::NoEffect { word: setting.parameter.keyword, why });
    }
}
