//! Real client programs and proxies on the host `x`, configured as docs/clients.md shows. They end with that host.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use crate::command::{Output, run};
use crate::database::{Database, address, bin};
use crate::process;
use crate::time::wait_for;

pub const ADDRESS_LINE: &str = "address 10.78.0.10/24";
pub const THROUGH_PGBOUNCER: &str = "host=127.0.0.1 port=6432 dbname=app user=app";
const PAGE: &str = include_str!("../../../docs/clients.md");
const PASSWORD: &str = "only-for-tests";

/// Replaces the addresses of the documentation with those of the test hosts.
pub fn localized(text: &str) -> String {
    text.replace("192.0.2.21", &address("x").to_string()).replace("192.0.2.", "10.78.0.")
}

/// The code block of the page that begins with these words.
pub fn printed(start: &str) -> String {
    let mut blocks = PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    localized(blocks.find(|block| block.starts_with(start)).expect(start).trim())
}

impl Database {
    /// A cluster with a floating address, the user and database `app`, and the page's PgBouncer without the settings that
    /// begin with one of `left_out`. hastmon is not started yet.
    pub fn with_pgbouncer(globals: &str, options: &str, left_out: &[&str]) -> Option<Self> {
        let lines = format!("{ADDRESS_LINE}\n{} {options}", printed("pgbouncer "));
        let db = Self::create(&["a", "b", "w"], globals, &lines)?;
        let ini = printed("[databases]").replace("/etc/pgbouncer/", "") + "\nunix_socket_dir =\n";
        let kept = ini.split_inclusive('\n').filter(|line| !left_out.iter().any(|start| line.starts_with(start)));
        fs::write(db.path("", "pgbouncer.ini"), kept.collect::<String>()).unwrap();
        let script = format!(
            r#"printf '"%s" "{PASSWORD}"\n' app hastmon >userlist.txt
               (umask 077; echo {PASSWORD} >password)
               sed -i "s,/etc/hastmon/pgbouncer,$PWD/password," hastmon.conf
               echo 'host app app 10.78.0.0/24 trust' >>a/disk/data/pg_hba.conf
               single() {{ runuser -u postgres -- postgres --single -F -D a/disk/data $1; }}
               printf 'CREATE USER app SUPERUSER\nCREATE DATABASE app\n' | single postgres
               echo 'CREATE TABLE orders ()' | single app"#
        );
        db.shell("", &script);
        db.start_client("pgbouncer", &["pgbouncer", "-u", "postgres", "pgbouncer.ini"]);
        wait_for("PgBouncer answers", || db.admin("SHOW VERSION").code == 0);
        Some(db)
    }

    fn on_client_host(&self, words: &[&str]) -> Command {
        let mut command = self.hosts.command("x", words[0]);
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", bin().display());
        command.args(&words[1..]).env("PATH", path).env("PGPASSWORD", PASSWORD).current_dir(self.path("", ""));
        command
    }

    fn spawn_client(&self, name: &str, words: &[&str]) -> Child {
        let log = File::create(self.path("", &format!("{name}.log"))).unwrap();
        self.on_client_host(words).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()
    }

    /// Starts a program whose output [`client_log`](Self::client_log) returns. Returns its PID.
    pub fn start_client(&self, name: &str, words: &[&str]) -> i32 {
        let mut child = self.spawn_client(name, words);
        let pid = child.id().cast_signed();
        std::thread::spawn(move || child.wait());
        pid
    }

    pub fn client_log(&self, name: &str) -> String {
        fs::read_to_string(self.path("", &format!("{name}.log"))).unwrap()
    }

    pub fn psql(&self, settings: &str, sql: &str) -> Output {
        run(&mut self.on_client_host(&["psql", "-XAtq", settings, "-c", sql]))
    }

    /// Runs a command in PgBouncer's admin console.
    pub fn admin(&self, command: &str) -> Output {
        self.psql("host=127.0.0.1 port=6432 dbname=pgbouncer user=hastmon", command)
    }

    pub fn start_haproxy(&self, adapt: impl Fn(String) -> String) {
        let example = localized(include_str!("../../../examples/haproxy.cfg"));
        fs::write(self.path("", "haproxy.cfg"), adapt(example)).unwrap();
        self.start_client("haproxy", &["haproxy", "-db", "-f", "haproxy.cfg"]);
    }

    /// Runs `work` while pgbench writes through PgBouncer, and checks that no transaction failed or was lost. Returns the
    /// duration of each transaction in seconds, longest first.
    pub fn under_pgbench(&self, work: impl FnOnce()) -> Vec<f64> {
        let rows =
            || self.psql(THROUGH_PGBOUNCER, "SELECT count(*) FROM orders").stdout.trim().parse::<usize>().unwrap();
        let transaction = "BEGIN;\nINSERT INTO orders DEFAULT VALUES;\n\\sleep 20 ms\nCOMMIT;\n";
        fs::write(self.path("", "order.sql"), transaction).unwrap();
        let before = rows();
        let words = ["pgbench", "-nl", "-c4", "-R50", "-T3600", "-forder.sql", THROUGH_PGBOUNCER];
        let mut pgbench = self.spawn_client("pgbench", &words);
        wait_for("pgbench writes", || rows() > before);
        work();
        // This signal marks the end of its time.
        process::signal(pgbench.id().cast_signed(), Signal::ALARM);
        assert!(pgbench.wait().unwrap().success(), "{}", self.client_log("pgbench"));
        let log = fs::read_to_string(self.path("", &format!("pgbench_log.{}", pgbench.id()))).unwrap();
        let duration = |line: &str| {
            let fields: Vec<f64> = line.split(' ').map(|field| field.parse().expect(line)).collect();
            // The latency includes the lag behind the schedule.
            (fields[2] - fields[6]) / 1e6
        };
        let mut durations: Vec<f64> = log.lines().map(duration).collect();
        assert_eq!(rows() - before, durations.len());
        durations.sort_by(|a, b| b.total_cmp(a));
        durations
    }
}
