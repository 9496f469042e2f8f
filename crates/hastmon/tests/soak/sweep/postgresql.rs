//! The cases of PostgreSQL: wrong values for each setting that names something outside the server.

use std::io;

use super::{CLIENT_TIMEOUT, Case, End, Outcome, Server, bad};
use hastmon_harness::cluster::machine::{Machine, postgresql_bin};
use hastmon_harness::cluster::protocols::Postgresql as Session;
use hastmon_harness::cluster::site::{CLIENT_HOST, address};
use hastmon_harness::cluster::{CONFIG, Cluster, DATA};
use hastmon_harness::command::run;
use hastmon_harness::waiting::{now, within};

/// Words in the description of a setting, and wrong values for it. The first entry that matches counts.
const KINDS: [(&[&str], &[&str]); 6] = [
    // The server treats a missing program differently from one that fails.
    (&["command"], &["/usr/local/bin/mistake %p", "cp %p /var/lib/mistake/%f"]),
    (&["librar", "provider"], &["mistake"]),
    // The second value has the nodes' own addresses, and the third only the floating one.
    (&["address"], &["localhost", "10.79.0.1,10.79.0.2,10.79.0.3", "10.79.0.100"]),
    (&["locale", "language"], &["de_XX.UTF-8"]),
    // The server's user cannot write to the second directory, and cannot read the second file.
    (&["director", "path"], &["/var/lib/mistake", "/var/lib/web"]),
    (&["file"], &["/var/lib/mistake/file", "/var/lib/tls/private"]),
];
/// The features without which the server would ignore some of the settings.
const FEATURES: &str = "ssl = on\nssl_cert_file = '/var/lib/tls/crt'\nssl_key_file = '/var/lib/tls/key'
logging_collector = on\narchive_mode = on\narchive_command = 'cp %p /var/lib/archive/%f'";
/// The exit codes of `apply`.
const UNDONE: i32 = 1;
const REFUSED: i32 = 78;

pub(super) struct Postgresql;

fn line(case: &Case) -> String {
    format!("pg_setting {} \"{}\"\n", case.name, case.value)
}

fn remove_line(node: &Machine, case: &Case) {
    node.save(CONFIG, &node.read(CONFIG).replacen(&line(case), "", 1));
}

fn ask(cluster: &Cluster, sql: &str) -> Result<Vec<String>, String> {
    let primary = cluster.site.holder("db").ok_or(io::Error::other("no host has the address"));
    let rows = primary.and_then(|primary| Session::on(primary, CLIENT_TIMEOUT)?.query(sql));
    rows.map_err(|error| error.to_string())
}

/// Runs statements in a new session, with TLS.
fn psql(cluster: &Cluster, statements: &[&str]) -> Result<String, String> {
    let mut command = cluster.site.hosts.command(CLIENT_HOST, "timeout");
    command.arg(CLIENT_TIMEOUT.as_secs().to_string()).arg(postgresql_bin().join("psql"));
    command.arg(format!("host={} user=postgres sslmode=require connect_timeout=2", address("db")));
    let output = run(command.args(["-XAtq", "-vON_ERROR_STOP=1"]).args(statements.iter().flat_map(|sql| ["-c", sql])));
    if output.code == 0 { Ok(output.stdout) } else { Err(format!("a new client fails: {:?}", output.stderr)) }
}

impl Server for Postgresql {
    const RESOURCE: &str = "db";

    fn prepare(node: &Machine) {
        node.shell(&format!(
            "cd /var/lib; install -d -o postgres archive tls; cd tls; install -m 600 /dev/null private
             openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=db -keyout key -out crt
             chown postgres key crt; [ ! -d {DATA} ] || echo \"{FEATURES}\" >>{DATA}/postgresql.conf"
        ));
    }

    fn cases(cluster: &Cluster) -> Vec<Case> {
        let all = "SELECT name, lower(short_desc) FROM pg_settings WHERE vartype = 'string' ORDER BY 1";
        let mut cases = Vec::new();
        for row in ask(cluster, all).unwrap() {
            let (name, description) = row.split_once('|').unwrap();
            let kind = KINDS.iter().find(|(words, _)| words.iter().any(|word| description.contains(word)));
            let values = kind.into_iter().flat_map(|(_, values)| *values);
            cases.extend(values.map(|value| Case { name: name.to_owned(), value: (*value).to_owned() }));
        }
        cases
    }

    fn change(cluster: &Cluster, case: &Case) -> Result<(), End> {
        let node = cluster.site.machine("a");
        node.save(CONFIG, &node.read(CONFIG).replacen("pg_setting", &(line(case) + "pg_setting"), 1));
        let job = cluster.begin(node.name, "apply --yes");
        let code = cluster.finish(&job, cluster.settings.limits.command * 3);
        let output = job.output();
        // The reason is the last line that has no advice and quotes no file.
        let is_reason = |line: &&str| line.contains(": ") && !line.contains(" | ") && !line.starts_with("The change");
        let reason = output.lines().rfind(is_reason).unwrap_or_default().to_owned();
        let is_installed = cluster.site.members().skip(1).any(|member| member.read(CONFIG).contains(&line(case)));
        if code == Some(REFUSED) {
            // The daemon would not start with a file that it has refused, and reports that.
            remove_line(node, case);
        }
        match (code, is_installed) {
            (Some(0), true) => Ok(()),
            (Some(REFUSED), false) => Err((Outcome::Refused, reason)),
            (Some(UNDONE), false) => Err((Outcome::Undone, reason)),
            _ => Err(bad(cluster, &format!("apply ends with {code:?}: {reason}"))),
        }
    }

    fn revert(cluster: &Cluster, case: &Case) -> bool {
        let node = cluster.site.machine("a");
        remove_line(node, case);
        cluster.order(node.name, "apply --yes") == Some(0)
    }

    /// Also closes a WAL segment, which must reach the archive.
    fn try_service(cluster: &Cluster, standbys: usize) -> Result<(), String> {
        let row = i64::try_from(now().as_micros()).unwrap();
        let write = format!("DO 'BEGIN INSERT INTO written VALUES (-{row}); DELETE FROM written WHERE id < 0; END'");
        let segment = psql(cluster, &[&write, "SELECT pg_walfile_name(pg_switch_wal())"])?;
        let primary = cluster.site.holder("db").ok_or("no host has the address")?;
        if !within(CLIENT_TIMEOUT, || primary.path("/var/lib/archive").join(segment.trim()).exists()) {
            return Err("a closed WAL segment is not archived".to_owned());
        }
        let streaming = psql(cluster, &["SELECT 1 FROM pg_stat_replication WHERE state = 'streaming'"])?;
        if streaming.lines().count() < standbys { Err("a standby does not stream".to_owned()) } else { Ok(()) }
    }

    fn check_data(cluster: &Cluster) -> Result<(), String> {
        let (rows, until) = (&cluster.clients.rows, now());
        let stored: Vec<String> =
            psql(cluster, &["SELECT id FROM written WHERE id >= 0"])?.lines().map(String::from).collect();
        match rows.take_missing(&stored, until).len() {
            0 => rows.two_primaries().map_or(Ok(()), Err),
            lost => Err(format!("{lost} acknowledged rows are lost")),
        }
    }

    fn process(node: &Machine) -> Option<i32> {
        node.process_in(&format!("{DATA}/postmaster.pid"))
    }
}

mod extended {
    use crate::sweep::sweep;

    #[test]
    #[ignore = "takes a minute or two for each setting"]
    fn wrong_postgresql_settings() {
        sweep::<super::Postgresql>();
    }
}
