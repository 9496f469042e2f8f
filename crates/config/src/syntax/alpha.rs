//! Files of 0.3 may name hosts like parameters that were added later. Such a file is read with the first keywords if it
//! has errors otherwise and uses nothing newer. Each such host gets a warning.

use core::net::IpAddr;

use super::super::lexer::Lexeme;
use super::super::params::{self, Parameter, ValueKind};
use super::{Parser, Section, raw};

/// The first keywords: those of 0.3, and of the lease. The list never grows.
const KEYWORDS: &str = "control listen statedir history metrics realtime max_hooks exec fence notify remote friends priority weight role_on_start \
    attempts timeout heartbeat_interval complaint_count complaint_interval lease start_timeout stop_timeout status_timeout hook_timeout \
    fence_timeout on_stop_failure algorithm secret key on resource";
/// Words that are meant as the value of a switch, whether they are valid or not.
const SWITCHES: [&str; 8] = ["on", "off", "yes", "no", "true", "false", "enabled", "disabled"];

fn is_later(parameter: &Parameter) -> bool {
    !KEYWORDS.split(' ').any(|keyword| keyword == parameter.keyword)
}

/// Whether the section holds a valid statement with a later keyword.
pub(super) fn has_later_syntax(section: &Section) -> bool {
    !section.node_lines.is_empty()
        || !section.parts.is_empty()
        || !section.probes.is_empty()
        || !section.proxies.is_empty()
        || !section.routes.is_empty()
        || !section.alerts.is_empty()
        || section.settings.iter().any(|setting| setting.value.is_some() && is_later(setting.parameter))
        || section.node_sections.iter().chain(&section.resources).any(has_later_syntax)
}

impl Parser<'_, '_> {
    /// Whether the next token is a host in the value of `parameter`, although it is spelled like a later keyword.
    pub(super) fn next_is_alpha_host(&self, parameter: &Parameter) -> bool {
        let mut tokens = self.tokens.clone();
        let Some(next) = tokens.next().filter(|next| next.kind == Lexeme::Word) else { return false };
        // `fence_required yes` and `fence_delay 5sec` are mistakes, not pairs of hosts.
        let has_value = tokens.next().filter(|after| !after.first_on_line).is_some_and(|after| {
            let word = raw(self.text, &after);
            let is_ip = word.split(':').next().is_some_and(|host| host.parse::<IpAddr>().is_ok());
            SWITCHES.iter().any(|switch| switch.eq_ignore_ascii_case(word))
                || (word.starts_with(|c: char| c.is_ascii_digit() || c == '-') && !is_ip)
        });
        matches!(parameter.kind, ValueKind::Address | ValueKind::Addresses { .. })
            && params::find(raw(self.text, &next)).is_some_and(is_later)
            && !has_value
    }
}
