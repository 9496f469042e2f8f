//! The protection that the option `sslmode` gives to connections to the primary.

use super::instance::Instance;

/// Whether connections between the nodes fail without TLS.
pub(super) fn is_required(instance: &Instance) -> bool {
    instance.option("sslmode").is_some_and(requires_tls)
}

/// The same for the options of a line. The servers then replicate without a tunnel.
pub(super) fn is_required_by(options: &[(String, String)]) -> bool {
    options.iter().any(|(name, value)| name == "sslmode" && requires_tls(value))
}

fn requires_tls(mode: &str) -> bool {
    matches!(mode, "require" | "verify-ca" | "verify-full")
}

/// Whether the primary must prove that it knows the replication password. With `verify-full`, its certificate identifies
/// it. With `prefer`, a primary without TLS must remain usable.
pub(super) fn needs_channel_binding(instance: &Instance) -> bool {
    matches!(instance.option("sslmode"), Some("require" | "verify-ca"))
}

fn is_off(instance: &Instance) -> bool {
    instance.configured("ssl").is_ok_and(|ssl| ssl == "off")
}

/// A warning if this server could have no standby as a primary.
pub(super) fn warning(instance: &Instance) -> Option<String> {
    let text = "sslmode requires TLS, but this server has ssl = off, so no standby can follow it: turn that on";
    (is_required(instance) && is_off(instance)).then(|| text.to_owned())
}
