//! Masks the secrets of a configuration wherever a text repeats them, even in prose.

use alloc::string::String;

use super::mask::{self, MIN_BARE_LEN};
use super::postgresql::{ServerLine, holds_secret};
use super::probe::ProbeTarget;
use super::program::Program;
use super::secret::MASK;
use super::{Config, Resource};

impl Config {
    /// The text without this configuration's keys, the URLs of its alerts, and the passwords in its lines.
    pub fn without_secrets(&self, mut text: String) -> String {
        let keys = self.resources.iter().filter_map(|resource| resource.key.as_ref());
        for secret in keys.filter_map(|key| str::from_utf8(key.secret.as_bytes()).ok()) {
            // Unlike the value of an option, a key that begins with a slash is no path.
            if secret.len() >= MIN_BARE_LEN && text.contains(secret) {
                text = text.replace(secret, MASK);
            }
        }
        for receiver in self.alerts.iter().filter(|receiver| receiver.is_url()) {
            text = mask::remove_value(&text, receiver.address());
        }
        for password in self.fence_agents.iter().flat_map(|agent| agent.secrets()) {
            text = mask::remove_value(&text, password);
        }
        for resource in &self.resources {
            text = without_passwords(resource, text);
        }
        text
    }
}

fn without_passwords(resource: &Resource, mut text: String) -> String {
    if let Program::Parts(parts) = &resource.exec {
        for part in parts.iter().filter(|part| part.has_secrets()) {
            text = part.without_secrets(&text);
        }
    }
    for line in resource.server_lines() {
        match line {
            ServerLine::Setting(name, value) if holds_secret(name) => text = mask::remove_value(&text, value),
            ServerLine::Setting(_, value) => text = mask::remove_from(&text, value),
            ServerLine::Access(words) => text = mask::remove_arguments(text, words),
        }
    }
    for probe in resource.checks.iter().chain(&resource.requirements) {
        match &probe.target {
            _ if probe.line(true) == probe.line(false) => {}
            ProbeTarget::Command(words) => text = mask::remove_arguments(text, words),
            ProbeTarget::Http(http) => text = mask::remove_from(&text, &http.url),
            _ => {}
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeName, load};

    #[test]
    fn each_kind_of_secret_is_masked_in_prose() {
        let file = "secret \"/a key in base 64\"\nnode a 192.0.2.1\nnode b 192.0.2.2\nalert https://example.org/hook\n\
            fence_agent a ipmilan password=of-the-agent\nfence_agent b ipmilan\nresource r {\npostgresql /db\n\
            pg_setting app.jwt_secret of-the-setting\nprocess /web --password of-the-process\n\
            check http://x:of-the-page@h/\nrequire command mysql -pof-the-probe\n}\n";
        let config = load(file, &NodeName::new("a").unwrap()).config.unwrap();
        let text = "/web: /a key in base 64, https://example.org/hook, of-the-agent, of-the-setting, of-the-process, \
            of-the-page, of-the-probe";
        assert_eq!(config.without_secrets(text.into()).replace(MASK, "*"), "/web: *, *, *, *, *, *, *");
    }
}
