//! The rig for data: a cluster of hosts that boot and lose unsynced data, with the selected resources at hastmon's
//! default timing, and its clients. Needs root and loop devices.

pub mod alerts;
pub mod clients;
pub mod faults;
pub mod groups;
pub mod job;
pub mod machine;
pub mod postgresql;
pub mod protocols;
pub mod redis;
pub mod report;
pub mod settings;
pub mod shop;
pub mod sickness;
pub mod site;
pub mod sqlite;
pub mod stack;
pub mod watch;
pub mod wiki;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::cloud::{self, Cloud};
use crate::cluster::clients::{Clients, PGBOUNCER_PORT, TABLE};
use crate::cluster::machine::{CONFIG_DIRECTORY, DatabaseDisk, Job, Machine, PROGRAMS, postgresql_bin};
use crate::cluster::protocols::{Postgresql, REDIS_SOCKET, client_database, tcp};
use crate::cluster::report::Check;
use crate::cluster::settings::{Limits, Settings};
use crate::cluster::site::{CLIENT_HOST, SHARED, Site, WITNESS, address};
use crate::cluster::watch::Watch;
use crate::command::Output;
use crate::time::{WAIT_TIMEOUT, pause};
use crate::waiting::{now, within};
use crate::webhook::Webhook;
use crate::{process, programs};

pub const CONFIG: &str = "/var/lib/config/hastmon.conf";
pub const DATA: &str = "/var/lib/postgresql/data";
/// The pause between two runs of `hastmonctl cluster`.
pub const ASK_INTERVAL: Duration = Duration::from_millis(300);
/// The time limit for commands that only show something.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

const POSTGRESQL_SETTINGS: &str = "listen_addresses = '*'\nunix_socket_directories = '/run/postgresql'
shared_buffers = 16MB\nmax_wal_size = 32MB\nmin_wal_size = 4MB";
const ORDINARY_SIZES: &str = "shared_buffers = 700MB\nmax_wal_size = 1GB\nmin_wal_size = 80MB\nwal_keep_size = 128MB";
const NGINX: &str = "daemon off; master_process off; pid /run/nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path /run; proxy_temp_path /run; fastcgi_temp_path /run; uwsgi_temp_path /run; scgi_temp_path /run;
    server { listen 8080; location = / { return 200 $hostname; } }
}";
const PGBOUNCER: &str = "[pgbouncer]\nuser = postgres\nlisten_addr = *\nunix_socket_dir = /run/postgresql
auth_type = trust\nauth_file = /var/lib/users.txt\nadmin_users = hastmon\npool_mode = transaction\nlog_stats = 0
server_connect_timeout = 2\nserver_login_retry = 1
tcp_keepidle = 5\ntcp_keepintvl = 1\ntcp_keepcnt = 5\ntcp_user_timeout = 10000";

pub struct Cluster {
    pub clients: Clients,
    pub cloud: Cloud,
    pub alerts: Webhook,
    pub watch: Watch,
    pub site: Arc<Site>,
    pub settings: Settings,
}

impl Cluster {
    /// Returns when the cluster is healthy and serves its clients; `None` if tests that need root are skipped.
    pub fn start(settings: &Settings) -> Option<Self> {
        Self::start_prepared(settings, |_| {})
    }

    /// Like `start`, but `prepare` can change each node's files first. Only the first node has a database by then.
    pub fn start_prepared(settings: &Settings, prepare: fn(&Machine)) -> Option<Self> {
        let mut cluster = Self::create(settings)?;
        cluster.site.nodes().for_each(prepare);
        cluster.launch();
        Some(cluster)
    }

    /// Boots the hosts and installs everything, but starts neither daemons nor clients.
    pub fn create(settings: &Settings) -> Option<Self> {
        let site = Arc::new(Site::create(&[settings.members, &[CLIENT_HOST]].concat())?);
        if let Some(kind) = settings.database_disk {
            site.nodes().for_each(|node| node.add_database_disk(kind));
        }
        if settings.data_megabytes > 0 {
            site.nodes().for_each(|node| node.enlarge_data_disk(settings.data_megabytes));
        }
        for member in site.members() {
            boot(member, settings);
            install_programs(member, &programs::directory());
        }
        site.nodes().for_each(configure_servers);
        if settings.database_disk == Some(DatabaseDisk::Real) {
            create_sized_database(site.machine("a"), 16, ORDINARY_SIZES);
        } else if settings.has("db") {
            create_database(site.machine("a"));
        }
        site.nodes().filter(|_| settings.has("wiki")).for_each(wiki::install);
        site.nodes().filter(|_| settings.has("shop")).for_each(shop::install);
        site.nodes().filter(|_| settings.has("stack")).for_each(|node| stack::install(node, settings));
        site.members().filter(|_| settings.has("job")).for_each(job::install);
        configure(&site, settings);
        if settings.uses_pgbouncer {
            start_pgbouncer(site.machine(CLIENT_HOST));
        }
        let alerts = alerts::start(&site);
        let cloud = Cloud::start(&site.hosts, address(CLIENT_HOST));
        let (clients, watch) = (Clients::default(), Watch::default());
        Some(Self { clients, cloud, alerts, watch, site, settings: settings.clone() })
    }

    /// Starts the daemons and the clients. Returns when the cluster is healthy and serves them.
    pub fn launch(&mut self) {
        self.site.members().for_each(Machine::start_service);
        self.clients = Clients::start(&self.site, &self.settings);
        self.watch = Watch::start(&self.site);
        self.wait_until_healthy();
    }

    /// Replaces the configuration file of each host that is on. It keeps its apply key, and gets the secret, the nodes and
    /// this text.
    pub fn configure(&self, text: &str) {
        self.edit_config(|old| {
            let key: String = old.split_inclusive('\n').filter(|line| line.starts_with("apply_key ")).collect();
            key + &secret_and_nodes(&self.settings) + text
        });
    }

    /// Edits the configuration file of each host that is on.
    pub fn edit_config(&self, edit: impl Fn(String) -> String) {
        for member in self.site.members().filter(|member| member.is_on()) {
            member.save(CONFIG, &edit(member.read(CONFIG)));
        }
    }

    /// Runs hastmonctl on a host that is on.
    pub fn ctl(&self, host: &str, arguments: &[&str]) -> Output {
        self.site.machine(host).output(&[&["hastmonctl", "-c", CONFIG], arguments].concat())
    }

    #[track_caller]
    pub fn wait_until_healthy(&self) {
        let since = now();
        let is_healthy = within(Limits::PATIENT.recovery, || {
            pause(ASK_INTERVAL);
            self.clients.unserved(since).is_empty() && self.view("a")["level"] == "ok"
        });
        assert!(is_healthy, "no answer from {:?}: {}", self.clients.unserved(since), self.summary());
    }

    /// Leaves the services idle. The watch ends too, because it writes to Redis.
    pub fn stop_clients(&mut self) {
        self.clients.stop();
        self.watch.stop();
    }

    /// Ends all faults. Returns whether a power loss has torn the append-only file of Redis.
    pub fn mend(&self) -> bool {
        let (on, off): (Vec<_>, Vec<_>) = self.site.members().partition(|member| member.is_on());
        on.into_iter().for_each(Machine::mend);
        self.site.heal();
        self.cloud.state().failure = None;
        self.cloud.state().failed_actions = 0;
        let mut has_torn_log = false;
        for member in off {
            boot(member, &self.settings);
            let files = fs::read_dir(member.path("/var/lib/redis/appendonlydir")).into_iter().flatten().flatten();
            let mut logs = files.map(|file| file.path()).filter(|path| path.to_string_lossy().ends_with(".incr.aof"));
            has_torn_log |= logs.any(|path| fs::read(path).unwrap().ends_with(&[0]));
            // hastmon may soon replace a file that the power loss has left half copied.
            wiki::damaged_upload(member).into_iter().for_each(|what| self.watch.add(Check::UploadDamaged, what));
            member.start_service();
        }
        self.site.log("all faults are mended");
        has_torn_log
    }

    pub fn power_on(&self, member: &Machine) {
        self.site.log(&format!("{} boots", member.name));
        boot(member, &self.settings);
        member.start_service();
    }

    /// Boots a host with its programs and configuration, but without data and state.
    pub fn reinstall(&self, member: &Machine) {
        self.site.log(&format!("{} is reinstalled", member.name));
        boot(member, &self.settings);
        member.shell("cd /var/lib; rm -rf hastmon postgresql redis web");
        if member.name != WITNESS {
            configure_servers(member);
        }
        member.start_service();
    }

    /// Suspends hastmon on all data nodes, so that it repairs nothing.
    pub fn suspend_hastmon(&self) {
        let of_hastmon = |node: &Machine| node.titled(|title| faults::program(title).starts_with("hastmon"));
        process::signal_all(|| self.site.nodes().flat_map(of_hastmon).map(|(_, pid)| pid).collect(), Signal::STOP);
    }

    /// States on the survivor of a pair that the other host is off, once `cluster` names the command for that.
    pub fn take_over(&self, lost: &str, limit: Duration) -> Result<(), String> {
        let survivor = self.site.nodes().find(|node| node.name != lost).unwrap().name;
        let is_down = |resource: &&&str| **resource != SHARED && self.site.holder(resource).is_none();
        for resource in self.settings.resources.iter().filter(is_down) {
            let is_advised = within(limit, || {
                pause(ASK_INTERVAL);
                self.view(survivor).to_string().contains(&format!("hastmonctl takeover {resource}"))
            });
            if !is_advised || self.order(survivor, &format!("takeover --yes {resource}")) != Some(0) {
                return Err(format!("{survivor} cannot be made to take {resource} over: {}", self.summary()));
            }
        }
        Ok(())
    }

    /// Follows the advice about set-aside data: brings the files back, and later discards the rest. It first links the
    /// remaining files elsewhere, as an operator takes what is needed. Returns a note for each command.
    pub fn recover_files(&self, view: &Value) -> Vec<String> {
        let (problems, mut notes) = (view["problems"].to_string(), Vec::new());
        for resource in self.settings.resources {
            let words = format!("replica recover {resource}");
            for node in
                self.site.nodes().filter(|node| problems.contains(&format!("{}: hastmonctl {words}", node.name)))
            {
                notes.push(format!("recovered on {} ({:?})", node.name, self.order(node.name, &words)));
            }
            if !problems.contains(&words) && problems.contains(&format!("hastmonctl replica discard {resource}")) {
                let save = format!(
                    "for old in /var/lib/hastmon/files-{resource}/trees/*/set-aside/*; do
                         [ ! -e $old ] || cp -al $old $(mktemp -dp /var/lib); done; sync -f /var/lib"
                );
                for node in self.site.nodes().filter(|node| problems.contains(&format!("set aside on {}", node.name))) {
                    node.shell(&save);
                    let code = self.order(node.name, &format!("replica discard --yes {resource} {}", node.name));
                    notes.push(format!("discarded on {} ({code:?})", node.name));
                }
            }
        }
        notes
    }

    /// Declares each node repaired on which a start has failed, as `view` advises. Returns a note for each.
    pub fn confirm_repairs(&self, view: &Value) -> Vec<String> {
        let (problems, mut notes) = (view["problems"].to_string(), Vec::new());
        for resource in self.settings.resources {
            let words = format!("role secondary {resource}");
            let is_advised =
                |node: &&Machine| problems.contains(&format!("or run on {}: hastmonctl {words}", node.name));
            for node in self.site.nodes().filter(is_advised) {
                notes.push(format!("{resource} repaired on {} ({:?})", node.name, self.order(node.name, &words)));
            }
        }
        notes
    }

    pub fn daemon(&self, host: &str) -> Option<i32> {
        self.site.machine(host).process_in("/run/hastmon.pid")
    }

    /// Starts hastmonctl, and returns when that program runs.
    pub fn begin(&self, host: &str, words: &str) -> Job {
        self.site.log(&format!("{host}# hastmonctl {words}"));
        let job = self.site.machine(host).begin(&hastmonctl(words));
        let runs = || process::title(job.pid).is_some_and(|title| title.starts_with("hastmonctl"));
        within(WAIT_TIMEOUT, || (0..20).any(|_| job.wait(Duration::from_millis(2)).is_some() || runs()));
        job
    }

    /// Starts one shell command. It replaces the shell, so that signals reach it.
    pub fn begin_client(&self, host: &str, line: &str) -> Job {
        self.site.log(&format!("{host}# {line}"));
        self.site.machine(host).begin(&["sh", "-c", &format!("exec {line}")])
    }

    /// Waits for a command, and logs its output. Returns its exit code, or `None` if it still runs.
    pub fn finish(&self, job: &Job, limit: Duration) -> Option<i32> {
        let code = job.wait(limit);
        let end = code.map_or("no end".to_owned(), |code| format!("exit {code}"));
        self.site.log(&format!("{end}\n{}", job.output()));
        code
    }

    /// Runs hastmonctl, and returns its exit code.
    pub fn order(&self, host: &str, words: &str) -> Option<i32> {
        self.finish(&self.begin(host, words), self.settings.limits.command)
    }

    /// The output of a command that only shows something.
    pub fn ask(&self, host: &str, words: &str) -> String {
        self.site.machine(host).run(&hastmonctl(words), ASK_TIMEOUT).1
    }

    /// The output of `cluster --json`; null if the daemon does not answer.
    pub fn view(&self, host: &str) -> Value {
        serde_json::from_str(&self.ask(host, "cluster --json")).unwrap_or_default()
    }

    /// The level and the problems that the first running host reports.
    pub fn summary(&self) -> String {
        let member = self.site.members().find(|member| member.is_running());
        member.map_or("all hosts are off".to_owned(), |member| describe(&self.view(member.name)))
    }

    /// Runs a command of PgBouncer's console.
    pub fn pgbouncer(&self, command: &str) -> std::io::Result<Vec<String>> {
        let console = tcp(address(CLIENT_HOST), PGBOUNCER_PORT);
        let open = || Postgresql::open(&console, "hastmon", "pgbouncer", WAIT_TIMEOUT);
        self.site.hosts.inside(CLIENT_HOST, open)?.query(command)
    }

    /// Logs what each host uses, so that a leak shows in the course of a run.
    pub fn log_usage(&self) {
        for member in self.site.members() {
            let all = member.processes();
            let zombies = all.iter().filter(|pid| !process::alive(**pid)).count();
            let daemon = self.daemon(member.name).unwrap_or_default();
            let status = fs::read_to_string(format!("/proc/{daemon}/status")).unwrap_or_default();
            let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap_or_default().trim();
            let (name, count, files) = (member.name, all.len(), process::descriptors(daemon).len());
            self.site.log(&format!("{name}: {count} processes, {zombies} zombies; daemon: {files} files, {memory}"));
        }
    }

    /// Keeps the logs, and adds each host's state to them.
    pub fn keep_evidence(&self) {
        self.site.keep_logs();
        for member in self.site.members().filter(|member| member.is_running()) {
            let explanations: Vec<_> = self.settings.resources.iter().map(|name| format!("explain {name}")).collect();
            let questions =
                ["cluster", "status", "history -n 400"].into_iter().chain(explanations.iter().map(String::as_str));
            member.save("/var/log/end.txt", &questions.map(|words| self.ask(member.name, words)).collect::<String>());
            let script = "cd /var/log; ps -eo pid,ppid,stat,etime,args >processes.txt; ls -lR /var/lib/redis >redis.txt
                 mkdir -p lib; tar -cC /var/lib --exclude='*kept' \
                 hastmon config redis postgresql/data.hastmon wiki mysql.hastmon | tar -xC lib";
            member.run(&["sh", "-c", script], ASK_TIMEOUT);
        }
    }
}

/// The level and the problems of a `view`.
pub fn describe(view: &Value) -> String {
    let mut text = view["level"].as_str().unwrap_or("no answer").to_owned();
    for problem in view["problems"].as_array().into_iter().flatten() {
        text += &format!("; {} {} [{}]", problem["resources"], problem["text"], problem["command"]);
    }
    text
}

fn hastmonctl(words: &str) -> Vec<&str> {
    ["hastmonctl", "-c", CONFIG].into_iter().chain(words.split_whitespace()).collect()
}

pub fn boot(member: &Machine, settings: &Settings) {
    member.boot(&format!("hastmon -F -c {CONFIG}"), settings.has_groups);
    if settings.has("shop") {
        shop::mount(member);
    }
    if settings.has("stack") {
        stack::mount(member);
    }
}

/// Installs the programs of a directory as new files, as a package upgrade does.
pub fn install_programs(member: &Machine, programs: &Path) {
    fs::create_dir_all(member.path(PROGRAMS)).unwrap();
    for program in ["hastmon", "hastmonctl"] {
        let copy = member.path(PROGRAMS).join(program);
        let _ = fs::remove_file(&copy);
        fs::copy(programs.join(program), &copy).unwrap();
        // Cached pages count as the memory of whoever has used them first, which must be the host.
        let file = fs::File::open(copy).unwrap();
        file.sync_all().unwrap();
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
}

pub fn configure_servers(node: &Machine) {
    node.shell("cd /var/lib; mkdir web; install -d -o nobody redis; install -d -o postgres -g postgres postgresql");
    node.save("/var/lib/web/nginx.conf", NGINX);
    let common = "bind *\nprotected-mode no\ndir /var/lib/redis\nappendonly yes\nrepl-diskless-sync-delay 0";
    node.save("/var/lib/redis/redis.conf", &format!("{common}\nunixsocket {REDIS_SOCKET}\n"));
}

pub fn create_database(node: &Machine) {
    create_sized_database(node, 1, "");
}

fn create_sized_database(node: &Machine, segment_mb: u32, sizes: &str) {
    node.shell(&format!(
        "runuser -u postgres -- initdb --no-sync --wal-segsize={segment_mb} --locale=C --auth=trust {DATA}
         echo \"{POSTGRESQL_SETTINGS}\n{sizes}\" >>{DATA}/postgresql.conf
         echo 'host all all samenet trust' >>{DATA}/pg_hba.conf"
    ));
    let (single_user, database) = (format!("runuser -u postgres -- postgres --single -D {DATA}"), client_database());
    if database != "postgres" {
        node.shell(&format!("echo 'CREATE DATABASE {database}' | {single_user} postgres"));
    }
    node.shell(&format!("echo '{TABLE}' | {single_user} {database}"));
}

fn secret_and_nodes(settings: &Settings) -> String {
    let mut text = "secret \"a secret only for these tests\"\n".to_owned();
    for member in settings.members {
        text += &format!("{} {member} {}\n", if *member == WITNESS { "witness" } else { "node" }, address(member));
    }
    text
}

fn configuration(settings: &Settings) -> String {
    let mut text = secret_and_nodes(settings) + "remote_apply on\n";
    if !settings.has("db") {
        // A number for `apply` to change.
        text += "max_hooks 40\n";
    }
    if settings.has_alerts {
        text += &alerts::line();
    }
    let mut db = format!("postgresql {DATA} bin={}\n{}\n", postgresql_bin().display(), settings.line);
    db += "only_copy_needs_quorum off\npg_setting work_mem 4MB\npg_setting max_connections 40";
    if settings.uses_pgbouncer {
        db += &format!("\npgbouncer {} database=app password_file={CONFIG_DIRECTORY}/pgbouncer", address(CLIENT_HOST));
    }
    let cache = "redis /var/lib/redis/redis.conf";
    let api = format!("api=http://{}:{}/v1", address(CLIENT_HOST), cloud::PORT);
    let route = format!("route hetzner {} token_file={CONFIG_DIRECTORY}/token {api}", cloud::FLOATING_IP);
    let web =
        format!("process /usr/sbin/nginx -e stderr -c /var/lib/web/nginx.conf\ncheck http://127.0.0.1:8080/\n{route}");
    for resource in settings.resources {
        let floating = format!("address {}/24", address(resource));
        let lines = match *resource {
            "db" => format!("{floating}\n{db}"),
            "cache" => format!("{floating}\n{cache}"),
            "web" => format!("{floating}\n{web}"),
            "wiki" => format!("{}\n{floating}", wiki::LINES),
            "shop" => format!("{}\n{floating}\n{}", shop::line(&settings.mariadb_options), settings.line),
            "stack" => format!("{}\n{floating}", stack::lines(settings)),
            "job" => format!("{}\n{floating}", job::LINES),
            _ => format!("{floating}\nallow_address_on_both on"),
        };
        text += &format!("resource {resource} {{\n{lines}\n}}\n");
    }
    text
}

fn configure(site: &Site, settings: &Settings) {
    let (first, key_file) = (site.machine("a"), format!("{CONFIG_DIRECTORY}/apply.key"));
    first.save(CONFIG, &configuration(settings));
    let output = first.shell(&format!("chmod 600 {CONFIG}; hastmonctl -c {CONFIG} apply --make-key"));
    let key_line = output.lines().find(|line| line.starts_with("apply_key ")).expect("an apply key");
    for node in site.nodes() {
        node.save(&key_file, &first.read(&key_file));
        node.save(&format!("{CONFIG_DIRECTORY}/pgbouncer"), "unused\n");
        node.save(&format!("{CONFIG_DIRECTORY}/token"), cloud::TOKEN);
    }
    for member in site.members() {
        member.save(CONFIG, &format!("{key_line}\n{}", configuration(settings)));
        member.shell(&format!("cd {CONFIG_DIRECTORY}; chmod go= *; sync -f . /var/lib"));
    }
}

fn start_pgbouncer(host: &Machine) {
    host.boot("pgbouncer /var/lib/pgbouncer.ini", false);
    let databases = format!("[databases]\napp = host={} dbname={} user=postgres", address("db"), client_database());
    host.save("/var/lib/pgbouncer.ini", &format!("{databases}\n{PGBOUNCER}\n"));
    host.save("/var/lib/users.txt", "\"hastmon\" \"unused\"\n\"postgres\" \"\"\n");
    host.start_service();
}
