//! Lowers `max_connections` and similar limits. A standby cannot run with less than the last primary had, so hastmon
//! raises them on its command line. A lower value takes effect by a restart right after the promotion.
//!
//! A value counts as lowered if it is a `pg_setting`, or if this node's own files had a higher one before. A standby
//! whose files merely missed a raise keeps the primary's value when it is promoted.

use super::connection::Connection;
use super::control::{self, LIMITS};
use super::files;
use super::instance::Instance;
use super::side::Entry;

/// Settings and their values.
pub(super) type Limits = Vec<(&'static str, u32)>;

/// Finds the first `--NAME=VALUE` of each limit.
fn parse(text: &str) -> Limits {
    let value = |name: &str| text.split_once(&format!("--{name}="))?.1.split(['"', '\n']).next()?.parse().ok();
    LIMITS.iter().filter_map(|(name, _)| Some((*name, value(name)?))).collect()
}

pub(super) fn arguments(limits: &Limits) -> impl Iterator<Item = String> {
    limits.iter().map(|(name, value)| format!("--{name}={value}"))
}

/// The limits on the command line of the running server.
pub(super) fn raised(instance: &Instance) -> Limits {
    parse(&files::text(&instance.data.join("postmaster.opts")))
}

/// Records the limits that the running server has from its configuration.
pub(super) fn record(instance: &Instance, connection: &mut Connection) -> Result<(), String> {
    let live = connection.query(
        "SELECT format('--%s=%s', name, setting) FROM pg_settings WHERE name ~ '^max_' AND source <> 'command line'",
    )?;
    let own = parse(&(live.concat().join("\n") + "\n" + &files::read_text(&instance.path(Entry::Limits))?));
    files::replace(&instance.path(Entry::Limits), arguments(&own).map(|line| line + "\n").collect::<String>()).map(drop)
}

/// The raised limits that the administrator has lowered.
pub(super) fn lowered(instance: &Instance) -> Limits {
    let is_lowered = |(name, live): &(&str, u32)| {
        let own = parse(&files::text(&instance.path(Entry::Limits))).into_iter().find(|own| own.0 == *name);
        let before = instance.setting(name).map(|_| *live).or(own.map(|own| own.1));
        let wanted = || instance.configured(name).ok()?.parse::<u32>().ok();
        before.is_some_and(|before| wanted().is_some_and(|wanted| wanted < before.min(*live)))
    };
    raised(instance).into_iter().filter(is_lowered).collect()
}

/// Whether a standby has raised limits that the primary no longer has. A restart now spares one during a failover.
pub(super) fn are_outdated(instance: &Instance) -> bool {
    let raised = raised(instance);
    !raised.is_empty()
        && control::limits_to_raise(instance, |_| Some("0".to_owned()))
            .iter()
            .any(|(name, needed)| raised.iter().any(|(other, live)| other == name && live > needed))
}
