//! Finds the cron lines and timers that belong to a service, because they run as its user or name its data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hastmon_config::{Part, word};
use hastmon_services::unit::timers::host_timers;

use super::digest::digest;
use super::entry::Entry;
use super::places::head_of;
use super::references::paths_in;

/// The tables whose lines name a user: a file, and directories of files.
pub(super) const SYSTEM_TABLES: [&str; 3] = ["/etc/crontab", "/etc/cron.d", "/usr/local/etc/cron.d"];
/// The directories with one table for each user.
pub(super) const USER_TABLES: [&str; 3] = ["/var/spool/cron/crontabs", "/var/spool/cron", "/var/cron/tabs"];
/// The directories of scripts that cron runs as root.
const SCRIPTS: [&str; 4] = ["/etc/cron.hourly", "/etc/cron.daily", "/etc/cron.weekly", "/etc/cron.monthly"];
/// The number of words that say when a job runs, unless it has one such as `@daily`.
const TIME_FIELDS: usize = 5;
/// A packaged job tests for this directory if a timer replaces it.
const SYSTEMD: &str = "/run/systemd/system";
const GUARD: &str = "is-primary";

/// Whether cron reads this path. A copy would run its jobs on each host.
pub(super) fn is_of_cron(path: &Path) -> bool {
    SYSTEM_TABLES.iter().chain(&USER_TABLES).chain(&SCRIPTS).any(|top| path.starts_with(top))
}

#[derive(Debug, PartialEq, Eq)]
enum Kind {
    Line,
    Script,
    Timer(String),
}

#[derive(Debug)]
struct Job {
    kind: Kind,
    file: PathBuf,
    user: String,
    /// The command may contain secrets, so no message shows it.
    command: String,
}

fn text_of(path: &Path) -> String {
    head_of(path).ok().and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
}

/// The file `top`, or the files in it. Debian's cron ignores the names with a dot, such as those that dpkg leaves.
fn files(top: &str) -> Vec<PathBuf> {
    let Ok(entries) = Path::new(top).read_dir() else { return vec![top.into()] };
    let ignores_dots = top.starts_with("/etc") && Path::new("/etc/debian_version").exists();
    let is_read = |name: &str| !(name.ends_with('~') || (ignores_dots && name.contains('.')));
    entries.flatten().filter(|entry| is_read(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect()
}

/// The jobs in a table. `owner` is the user of a table whose lines name none.
fn lines(file: &Path, text: &str, owner: Option<&str>) -> Vec<Job> {
    let parse = |line: &str| {
        let times = match line.trim_start().chars().next()? {
            '@' => 1,
            '*' | '0'..='9' => TIME_FIELDS,
            _ => return None,
        };
        let mut words = line.split_whitespace().skip(times);
        let user = owner.or_else(|| words.next())?.to_owned();
        Some(Job { kind: Kind::Line, file: file.to_owned(), user, command: words.collect::<Vec<_>>().join(" ") })
    };
    text.lines().filter_map(parse).collect()
}

fn all_jobs(parts: &[Part]) -> Vec<Job> {
    let has_unit = |name: &str| parts.iter().any(|part| matches!(part.plain(), Part::Unit(own) if own == name));
    let mut all = Vec::new();
    for timer in host_timers().into_iter().filter(|timer| !has_unit(&timer.name)) {
        all.push(Job { kind: Kind::Timer(timer.name), file: timer.file.into(), user: timer.user, command: timer.job });
    }
    // A cron that is a part runs only on the primary.
    if ["cron", "cron.service", "crond", "crond.service"].into_iter().any(has_unit) {
        return all;
    }
    for file in SYSTEM_TABLES.into_iter().flat_map(files) {
        all.extend(lines(&file, &text_of(&file), None));
    }
    for file in USER_TABLES.into_iter().flat_map(files) {
        all.extend(lines(&file, &text_of(&file), file.file_name().and_then(|name| name.to_str())));
    }
    for file in SCRIPTS.into_iter().flat_map(files) {
        all.push(Job { kind: Kind::Script, user: String::new(), command: text_of(&file), file });
    }
    all
}

/// The facts by which a service's jobs are recognized.
pub(super) struct Service<'a> {
    pub(super) resource: &'a str,
    pub(super) users: Vec<&'a String>,
    /// The paths of its data.
    pub(super) data: Vec<PathBuf>,
    /// The paths of its `local_path` lines.
    pub(super) local: &'a [PathBuf],
}

impl Service<'_> {
    /// Returns a finding for each job that runs whether or not the service does. Also returns the jobs that `is-primary`
    /// guards, which each host needs: the file of each, by its digest.
    pub(super) fn jobs(&self, parts: &[Part], key: &str) -> (Vec<Entry>, BTreeMap<u64, String>) {
        let (mut findings, mut guarded) = (Vec::new(), BTreeMap::new());
        for job in all_jobs(parts).iter().filter(|job| !self.local.iter().any(|top| job.file.starts_with(top))) {
            // The job's own scripts count too. A package's program, which is in /usr, can run for any service.
            let is_own = |path: &&str| {
                path.starts_with("/usr/local/") || !["/usr/", "/bin/", "/sbin/"].iter().any(|top| path.starts_with(top))
            };
            let called = paths_in(&job.command).map(|(path, _)| path).filter(is_own).map(|path| text_of(path.as_ref()));
            let scripts: String = called.filter(|text| text.starts_with("#!")).collect();
            let text = format!("{}\n{scripts}", job.command);
            if !text.contains(GUARD) {
                findings.extend(self.finding(job, &text));
            } else if job.kind == Kind::Line && text.split([' ', '\n', ';', '&', '|']).any(|it| it == self.resource) {
                let sum = digest(key, &[job.user.as_bytes(), job.command.as_bytes()]);
                guarded.insert(sum, job.file.display().to_string());
            }
        }
        (findings, guarded)
    }

    /// The finding for a job without a guard. `text` is its command, with the scripts that it runs.
    fn finding(&self, job: &Job, text: &str) -> Option<Entry> {
        if !matches!(job.kind, Kind::Timer(_)) && job.command.contains(SYSTEMD) {
            return None;
        }
        let named = paths_in(text).find_map(|(path, _)| self.data.iter().find(|top| Path::new(path).starts_with(top)));
        let why = match named {
            _ if self.users.contains(&&job.user) => format!("it runs as {}", job.user),
            Some(top) => format!("it names {}", top.display()),
            None => return None,
        };
        let (file, guard) = (job.file.display(), format!("/usr/sbin/hastmonctl {GUARD} {}", word(self.resource)));
        let (name, remedy) = match &job.kind {
            Kind::Timer(name) => (name.clone(), format!("add `unit {}` after the service", word(name))),
            Kind::Line => (format!("a job in {file}"), format!("put `{guard} &&` before its command")),
            Kind::Script => (format!("the job {file}"), format!("begin it with `{guard} || exit 0`")),
        };
        let text = format!("{name} belongs to the service ({why}), but does not move with it: {remedy}");
        // The scripts of packages also name paths that they leave alone.
        Some(Entry::finding(file.to_string(), &text, &job.file, job.kind != Kind::Script))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_are_recognized_by_user_or_data_and_their_commands_are_not_shown() {
        let user = "app".to_owned();
        let service = Service { resource: "web", users: vec![&user], data: vec!["/srv/app".into()], local: &[] };
        let table = "MAILTO=app\n# 0 0 * * * app old\n*/5 * * * * app digest --password=secret\n\
                     @daily root find /srv/app/spool -delete\n0 3 * * * root backup /srv/application\n\
                     0 4 * * * app test -d /run/systemd/system || digest";
        let jobs = lines(Path::new("/etc/cron.d/x"), table, None);
        let texts: Vec<String> = jobs.iter().filter_map(|job| Some(service.finding(job, &job.command)?.text)).collect();
        assert_eq!((jobs.len(), texts.len()), (4, 2), "{texts:?}");
        assert!(texts[0].contains("(it runs as app)") && !texts[0].contains("secret"), "{texts:?}");
        assert!(texts[1].contains("(it names /srv/app)") && texts[1].contains("is-primary web &&"), "{texts:?}");
    }
}
