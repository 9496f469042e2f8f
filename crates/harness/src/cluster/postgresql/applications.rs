//! Real client programs and proxies on the host `x`, configured as docs/clients.md shows. They end with that host.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::cluster::machine::{CONFIG_DIRECTORY, postgresql_bin};
use crate::cluster::postgresql::{self, address_line};
use crate::cluster::settings::Settings;
use crate::cluster::site::{CLIENT_HOST, address};
use crate::command::{Output, run};
use crate::process;
use crate::time::wait_for;

pub const THROUGH_PGBOUNCER: &str = "host=127.0.0.1 port=6432 dbname=app user=app";
const PAGE: &str = include_str!("../../../../../docs/clients.md");
pub const PASSWORD: &str = "only-for-tests";

/// Replaces the addresses of the documentation with those of the test hosts.
pub fn localized(text: &str) -> String {
    let names = [("192.0.2.21", CLIENT_HOST), ("192.0.2.10", "db"), ("192.0.2.1", "a"), ("192.0.2.2", "b")];
    names.iter().fold(text.to_owned(), |text, (printed, name)| text.replace(printed, &address(name).to_string()))
}

/// The code block of the page that begins with these words.
pub fn printed(start: &str) -> String {
    let mut blocks = PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    localized(blocks.find(|block| block.starts_with(start)).expect(start).trim())
}

/// A cluster with a floating address, the user and database `app`, and the page's PgBouncer without the settings that
/// begin with one of `left_out`. hastmon is not started yet.
pub fn create_with_pgbouncer(settings: &Settings, globals: &str, options: &str, left_out: &[&str]) -> Option<Cluster> {
    let line = printed("pgbouncer ").replace("/etc/hastmon", CONFIG_DIRECTORY);
    let db = postgresql::create_with(settings, globals, &format!("{}\n{line} {options}", address_line()))?;
    let ini = printed("[databases]").replace("/etc/pgbouncer/", "") + "\nunix_socket_dir =\n";
    let kept = ini.split_inclusive('\n').filter(|line| !left_out.iter().any(|start| line.starts_with(start)));
    fs::write(db.client_file("pgbouncer.ini"), kept.collect::<String>()).unwrap();
    let users = ["app", "hastmon"].map(|user| format!("\"{user}\" \"{PASSWORD}\"\n"));
    fs::write(db.client_file("userlist.txt"), users.concat()).unwrap();
    db.set_pgbouncer_password(PASSWORD);
    db.shell(
        "a",
        "single() { runuser -u postgres -- postgres --single -F -D data $1; }
         printf 'CREATE USER app SUPERUSER\\nCREATE DATABASE app\\n' | single postgres
         echo 'CREATE TABLE orders ()' | single app",
    );
    db.start_client("pgbouncer", &["pgbouncer", "-u", "postgres", "pgbouncer.ini"]);
    wait_for("PgBouncer answers", || db.admin("SHOW VERSION").code == 0);
    Some(db)
}

impl Cluster {
    /// Sets the password with which hastmon logs in to PgBouncer.
    pub fn set_pgbouncer_password(&self, password: &str) {
        self.site
            .nodes()
            .for_each(|node| node.save(&format!("{CONFIG_DIRECTORY}/pgbouncer"), &format!("{password}\n")));
    }

    /// A file in the working directory of the client programs, which is kept with the logs.
    pub fn client_file(&self, name: &str) -> PathBuf {
        self.site.logs().join(CLIENT_HOST).join(name)
    }

    fn on_client_host(&self, words: &[&str]) -> Command {
        let mut command = self.site.hosts.command(CLIENT_HOST, words[0]);
        let path = format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", postgresql_bin().display());
        command.args(&words[1..]).env("PATH", path).env("PGPASSWORD", PASSWORD).current_dir(self.client_file(""));
        command
    }

    fn spawn_client(&self, name: &str, words: &[&str]) -> Child {
        let log = File::create(self.client_file(&format!("{name}.log"))).unwrap();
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
        fs::read_to_string(self.client_file(&format!("{name}.log"))).unwrap()
    }

    pub fn psql(&self, settings: &str, sql: &str) -> Output {
        run(&mut self.on_client_host(&["psql", "-XAtq", settings, "-c", sql]))
    }

    /// Runs a command in PgBouncer's admin console.
    pub fn admin(&self, command: &str) -> Output {
        self.psql("host=127.0.0.1 port=6432 dbname=pgbouncer user=hastmon", command)
    }

    pub fn start_haproxy(&self, adapt: impl Fn(String) -> String) {
        let example = localized(include_str!("../../../../../examples/haproxy.cfg"));
        fs::write(self.client_file("haproxy.cfg"), adapt(example)).unwrap();
        self.start_client("haproxy", &["haproxy", "-db", "-f", "haproxy.cfg"]);
    }

    /// Runs `work` while pgbench writes through PgBouncer, and checks that no transaction failed or was lost. Returns the
    /// duration of each transaction in seconds, longest first.
    pub fn under_pgbench(&self, work: impl FnOnce()) -> Vec<f64> {
        let rows =
            || self.psql(THROUGH_PGBOUNCER, "SELECT count(*) FROM orders").stdout.trim().parse::<usize>().unwrap();
        let transaction = "BEGIN;\nINSERT INTO orders DEFAULT VALUES;\n\\sleep 20 ms\nCOMMIT;\n";
        fs::write(self.client_file("order.sql"), transaction).unwrap();
        let before = rows();
        let words = ["pgbench", "-nl", "-c4", "-R50", "-T3600", "-forder.sql", THROUGH_PGBOUNCER];
        let mut pgbench = self.spawn_client("pgbench", &words);
        wait_for("pgbench writes", || rows() > before);
        work();
        // This signal marks the end of its time.
        process::signal(pgbench.id().cast_signed(), Signal::ALARM);
        assert!(pgbench.wait().unwrap().success(), "{}", self.client_log("pgbench"));
        let log = fs::read_to_string(self.client_file(&format!("pgbench_log.{}", pgbench.id()))).unwrap();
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
