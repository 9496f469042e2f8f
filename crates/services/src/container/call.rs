//! One call of a container client: which containers it names, and whether it ends them.

use hastmon_part::container_client::{after_client, client};

/// Words that may precede a client without changing the engine that it talks to.
const WRAPPERS: [&str; 7] = ["sh", "bash", "dash", "-c", "-ec", "exec", "env"];
/// Subcommands that end containers.
const END_COMMANDS: [&str; 4] = ["stop", "kill", "rm", "down"];
/// Options for the time that a container gets to end by itself. Docker 28 refuses two of them in one call.
const TIMEOUT_OPTIONS: [&str; 3] = ["-t", "--time", "--timeout"];
/// Options before the subcommand that take no value.
const GLOBAL_FLAGS: [&str; 10] = [
    "-D",
    "-r",
    "--debug",
    "--tls",
    "--tlsverify",
    "--remote",
    "--syslog",
    "--verbose",
    "--compatibility",
    "--no-ansi",
];
/// Long options of `run` that take no value. After one that is missing here, the container's name may go unnoticed.
const RUN_FLAGS: [&str; 16] = [
    "--rm",
    "--rmi",
    "--detach",
    "--init",
    "--interactive",
    "--tty",
    "--privileged",
    "--read-only",
    "--replace",
    "--publish-all",
    "--no-healthcheck",
    "--no-hosts",
    "--oom-kill-disable",
    "--sig-proxy",
    "--env-host",
    "--quiet",
];
/// Options that take a value, of the subcommands other than `run`.
const VALUE_OPTIONS: [&str; 13] = [
    "-t",
    "--time",
    "--timeout",
    "-s",
    "--signal",
    "--cidfile",
    "--detach-keys",
    "--filter",
    "--rmi",
    "--pull",
    "--scale",
    "--exit-code-from",
    "--wait-timeout",
];

/// Each argument that may be an image costs a question to the engine.
const MAX_IMAGE_CANDIDATES: usize = 12;

/// The objects that a call acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Container,
    /// The services of a Compose project.
    Compose,
    Pod,
}

/// A call, split at its subcommand.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// The client with the options that select its engine.
    pub(crate) engine: Vec<String>,
    /// All words before the subcommand. For Compose, they select the project.
    pub(crate) head: Vec<String>,
    pub(crate) kind: Kind,
    command: String,
    arguments: Vec<String>,
    /// A shell would do more than make this call.
    is_partial: bool,
}

impl Call {
    /// Parses a command line whose variables are expanded. `None`: it is not a call of a client, or a shell does
    /// something before the call, such as changing the directory.
    pub(crate) fn parse(words: &[String]) -> Option<Self> {
        let at = words.iter().position(|word| !WRAPPERS.contains(&word.rsplit('/').next().unwrap_or(word)))?;
        let (all, in_shell) = (words.get(at..)?, at > 0);
        let is_plain = |word: &&String| !in_shell || !word.contains([';', '&', '|', '<', '>', '(', '`', '$', '#']);
        let unquote = |word: &String| if in_shell { word.trim_matches(['"', '\'']).to_owned() } else { word.clone() };
        let plain: Vec<String> = all.iter().take_while(is_plain).map(unquote).collect();
        let is_partial = plain.len() < all.len();
        let mut words = plain.into_iter();
        let program = words.next()?;
        let compose_of = client(&program)?.strip_suffix("-compose");
        let mut kind = if compose_of.is_some() { Kind::Compose } else { Kind::Container };
        let (mut engine, mut head) = (compose_of.map(|engine| vec![engine.to_owned()]), vec![program]);
        loop {
            let word = words.next()?;
            match word.as_str() {
                "container" => continue,
                "compose" | "pod" | "kube" => {
                    kind = if word == "compose" { Kind::Compose } else { Kind::Pod };
                    engine.get_or_insert_with(|| head.clone());
                }
                option if option.starts_with('-') => {}
                _ => {
                    let engine = engine.unwrap_or_else(|| head.clone());
                    return Some(Self { engine, head, kind, command: word, arguments: words.collect(), is_partial });
                }
            }
            let takes_value = word.starts_with('-') && !has_value(&word) && !GLOBAL_FLAGS.contains(&word.as_str());
            head.push(word);
            if takes_value {
                head.extend(words.next());
            }
        }
    }

    /// Whether it starts containers that can be found again by its arguments.
    pub(crate) fn starts(&self) -> bool {
        matches!(
            (self.kind, self.command.as_str()),
            (Kind::Container, "run" | "start") | (Kind::Compose, "up" | "start")
        )
    }

    /// Whether it creates its containers, as opposed to starting existing ones.
    pub(crate) fn creates(&self) -> bool {
        self.command != "start"
    }

    /// Whether it downloads or builds an image that the host already has.
    pub(crate) fn pulls(&self) -> bool {
        let command =
            if self.command == "image" { self.arguments.first().unwrap_or(&self.command) } else { &self.command };
        matches!(command.as_str(), "pull" | "build")
            || matches!(self.option(&["--pull"]), Some("always" | "newer"))
            || (self.kind == Kind::Compose && self.arguments.iter().any(|word| word == "--build"))
    }

    /// The arguments of `run` among which the image is, in their order. systemd shows a command line without its quotes,
    /// so the rest of an option's value may come first.
    pub(crate) fn image_candidates(&self) -> Vec<String> {
        let is_name = |word: &&str| {
            word.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit())
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-:/@".contains(&byte))
        };
        let others = if self.command == "run" { self.split_up_to(usize::MAX).1 } else { Vec::new() };
        others.into_iter().filter(is_name).take(MAX_IMAGE_CANDIDATES).map(str::to_owned).collect()
    }

    /// Whether it ends containers. `kill --signal=HUP` does not.
    pub(crate) fn ends(&self) -> bool {
        let signal = self.option(&["-s", "--signal"]).filter(|_| self.command == "kill");
        END_COMMANDS.contains(&self.command.as_str())
            && signal.is_none_or(|signal| matches!(signal, "9" | "KILL" | "SIGKILL"))
    }

    /// The call that ends the same containers without waiting for them. `None`: this call ends none, or needs a shell.
    pub(crate) fn without_delay(&self) -> Option<Vec<String>> {
        if !self.ends() || self.is_partial {
            return None;
        }
        let mut kept = Vec::new();
        let mut arguments = self.arguments.iter();
        while let Some(word) = arguments.next() {
            if TIMEOUT_OPTIONS.contains(&word.as_str()) {
                arguments.next();
            } else if !TIMEOUT_OPTIONS.contains(&split_option(word).0) {
                kept.push(word.clone());
            }
        }
        // Without the option, these wait ten seconds.
        let waits = self.command == "stop" || (self.command == "down" && self.kind == Kind::Compose);
        let mut words = self.head.clone();
        words.push(self.command.clone());
        if waits || kept.len() < self.arguments.len() {
            words.extend(["-t", "0"].map(str::to_owned));
        }
        words.extend(kept);
        Some(words)
    }

    /// The containers or Compose services that it names.
    pub(crate) fn names(&self) -> Vec<String> {
        let names = if self.command == "run" { self.option(&["--name"]).into_iter().collect() } else { self.split().1 };
        let is_name = |name: &&str| {
            name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        };
        names.into_iter().filter(is_name).map(str::to_owned).collect()
    }

    /// The file that holds the ID of its container.
    pub(crate) fn id_file(&self) -> Option<&str> {
        self.option(&["--cidfile"])
    }

    fn option(&self, names: &[&str]) -> Option<&str> {
        self.split().0.into_iter().rfind(|(name, _)| names.contains(name)).map(|(_, value)| value)
    }

    /// Options with their values, and the other arguments. Those of `run` end at the image: the rest is the
    /// container's.
    fn split(&self) -> (Vec<(&str, &str)>, Vec<&str>) {
        self.split_up_to(if self.command == "run" { 0 } else { usize::MAX })
    }

    /// Ends where more than `most` arguments are no options.
    fn split_up_to(&self, most: usize) -> (Vec<(&str, &str)>, Vec<&str>) {
        let (mut options, mut others) = (Vec::new(), Vec::new());
        let is_run = self.command == "run";
        let mut words = self.arguments.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                if others.len() == most {
                    break;
                }
                others.push(word);
            } else if has_value(word) {
                options.push(split_option(word));
            } else if if is_run { !is_run_flag(word) } else { VALUE_OPTIONS.contains(&word) } {
                let value = words.next_if(|value| !value.starts_with("--"));
                options.push((word, value.unwrap_or_default()));
            }
        }
        (options, others)
    }
}

/// The shell and its script, if a command line is `sh -c SCRIPT` and the script ends containers.
pub(crate) fn shell_script(line: &str) -> Option<[&str; 3]> {
    let (shell, rest) = line.split_once(' ')?;
    let (option, script) = rest.split_once(' ')?;
    let (_, words) = after_client(script)?;
    let ends = words.iter().any(|word| END_COMMANDS.contains(&word.trim_end_matches(';')));
    let is_shell = matches!(shell.rsplit('/').next(), Some("sh" | "bash" | "dash"));
    (ends && is_shell && option.starts_with('-') && option.ends_with('c')).then_some([shell, option, script])
}

fn is_run_flag(word: &str) -> bool {
    RUN_FLAGS.contains(&word) || word.chars().skip(1).all(|letter| "ditPq".contains(letter))
}

/// Whether an option includes its value: `--time=5` or `-t5`.
fn has_value(word: &str) -> bool {
    word.contains('=') || (!word.starts_with("--") && word.len() > 2)
}

fn split_option(word: &str) -> (&str, &str) {
    let short = word.split_at_checked(2).filter(|_| !word.starts_with("--"));
    word.split_once('=').or(short).unwrap_or((word, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Option<Call> {
        Call::parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_call_that_ends_containers_gets_one_timeout_of_zero() {
        for (line, expected) in [
            ("docker stop web", Some("docker stop -t 0 web")),
            ("docker stop -t 30 web", Some("docker stop -t 0 web")),
            ("docker stop --time 30 web", Some("docker stop -t 0 web")),
            ("docker container stop --timeout=30 web", Some("docker stop -t 0 web")),
            ("docker -H unix:///e stop web -t30", Some("docker -H unix:///e stop -t 0 web")),
            ("podman rm -f --ignore -t 10 --cidfile=/i", Some("podman rm -t 0 -f --ignore --cidfile=/i")),
            ("docker rm -f web", Some("docker rm -f web")),
            ("docker compose -p stop down --timeout 60", Some("docker compose -p stop down -t 0")),
            ("docker-compose -f a.yml stop", Some("docker-compose -f a.yml stop -t 0")),
            ("/bin/sh -c exec podman pod stop web", Some("podman pod stop -t 0 web")),
            ("/bin/sh -c docker stop web || true", None),
            ("docker exec web nginx -s stop", None),
            ("docker kill -s HUP proxy", None),
            ("docker network rm web", None),
            ("/usr/bin/pg_ctl stop", None),
        ] {
            let found = call(line).and_then(|call| call.without_delay()).map(|words| words.join(" "));
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn only_the_names_of_containers_are_taken_for_them() {
        for (line, expected) in [
            ("docker run --rm -it -p 80:80 --name web nginx", "web"),
            ("podman run --cidfile=/i --replace -d --unknown-flag --name=web nginx", "web"),
            ("docker run --rm nginx serve --name other", ""),
            ("/bin/sh -c docker start -a \"web\" 2>&1 | logger", "web"),
            ("docker stop -t 5 web db", "web db"),
            ("docker compose -f a.yml up -d --pull always web", "web"),
        ] {
            assert_eq!(call(line).unwrap().names().join(" "), expected, "{line}");
        }
        assert!(call("/bin/sh -c cd /srv && docker compose up").is_none());
        assert!(call("/usr/bin/sudo -u web podman run --name web nginx").is_none());
        assert_eq!(call("podman stop --cidfile /i").unwrap().id_file(), Some("/i"));
        assert_eq!(call("docker -H unix:///e compose -p web up").unwrap().engine, ["docker", "-H", "unix:///e"]);
    }
}
