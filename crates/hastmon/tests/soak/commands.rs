//! The operator's commands. To add one, add an entry to `COMMANDS`.

use std::ops::Range;

use hastmon_harness::cluster::protocols::{REDIS_SOCKET, client_database};
use hastmon_harness::cluster::settings::Settings;
use hastmon_harness::cluster::{CONFIG, Cluster, stack};
use hastmon_harness::random::Random;
use hastmon_harness::time::pause;

/// A word that occurs only in a wrong configuration.
pub(crate) const MISTAKE: &str = "mistake";
/// Restores a backup that is taken at that moment. The shell reads `$IFS` as a space.
const RESTORE_COMMAND: &str = "pg_basebackup$IFS-cfast$IFS-D$PGDATA";
/// Keeps Redis busy for 6 s. After 5 s, it answers other clients with BUSY.
const SLOW_SCRIPT: &str = "local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end \
    local last = now() + 6 repeat until now() > last";
/// At Ctrl-C the client would send KILL QUERY, of which hastmon rightly warns for longer than a round lasts.
pub(crate) const MARIADB: &str = "mariadb --sigint-ignore -u app app";

pub(crate) struct Command {
    pub(crate) name: &'static str,
    /// How often it is chosen, relative to the others.
    weight: usize,
    /// The run must have one of these resources, if any is listed.
    needs: &'static [&'static str],
    /// About how long the command and its effects take. The fault strikes within this time.
    pub(crate) span_ms: usize,
    /// Completes the order, and does whatever must come before it.
    pub(crate) prepare: fn(&mut Order, &mut Scene),
}

pub(crate) const fn command(
    name: &'static str,
    weight: usize,
    span_ms: usize,
    prepare: fn(&mut Order, &mut Scene),
) -> Command {
    Command { name, weight, needs: &[], span_ms, prepare }
}

impl Command {
    const fn of(self, needs: &'static [&'static str]) -> Self {
        Self { needs, ..self }
    }

    pub(crate) fn weight_in(&self, settings: &Settings) -> usize {
        if self.needs.is_empty() || self.needs.iter().any(|name| settings.has(name)) { self.weight } else { 0 }
    }
}

pub(crate) const COMMANDS: &[Command] = &[
    SWITCHOVER,
    command("drain", 3, 2500, drain),
    command("undrain", 1, 300, |order, scene| undo(drain, order, scene)),
    command("stop", 2, 1000, stop),
    command("start", 2, 1000, |order, scene| undo(stop, order, scene)),
    command("pause", 2, 1000, pause_resource),
    command("resume", 1, 500, |order, scene| undo(pause_resource, order, scene)),
    command("restart", 3, 1500, |order, _| order.words = format!("restart {}", order.resource)),
    command("drill", 2, 6000, |order, _| order.words = format!("drill --yes {}", order.resource)),
    command("rebuild", 3, 3000, |order, scene| {
        order.resource = scene.resource(&["db", "db", "db", "cache", "wiki", "shop", "stack"]);
        order.host = scene.standby(order.resource);
        order.words = format!("replica --yes rebuild {}", order.resource);
    })
    .of(&["db", "cache", "wiki", "shop", "stack"]),
    command("upgrade-image", 4, 3000, upgrade_image).of(&["stack"]),
    command("prune", 2, 1000, |order, scene| {
        heavy_work(order, scene, "stack", "/usr/local/sbin/docker system prune -af".to_owned());
        order.host = scene.standby("stack");
    })
    .of(&["stack"]),
    command("apply", 3, 4000, harmless_apply),
    command("apply-restart", 4, 9000, |order, scene| change_number(order, scene, "max_connections ", 30..60))
        .of(&["db"]),
    command("apply-mistake", 4, 7000, |order, scene| {
        let web = ("web", "web/nginx.conf", format!("web/{MISTAKE}.conf"));
        let db = ("db", "pg_setting", format!("pg_setting shared_preload_libraries {MISTAKE}\npg_setting"));
        let (resource, old, new) = if scene.resource(&["web", "db"]) == "web" { web } else { db };
        apply(order, scene, resource, |text| text.replacen(old, &new, 1));
    })
    .of(&["db", "web"]),
    // Nothing listens on this port. A standby's requirement is not tested before the change.
    command("apply-failing-probe", 2, 5000, |order, scene| {
        let standby = scene.standby("web");
        let line = format!("on {standby} {{\nrequire http://127.0.0.1:1/{MISTAKE}\n}}\ncheck http");
        apply(order, scene, "web", |text| text.replacen("check http", &line, 1));
    })
    .of(&["web"]),
    // The server accepts this setting at a reload, and then ends every login.
    command("apply-no-logins", 3, 7000, |order, scene| {
        let line = format!("pg_setting session_preload_libraries {MISTAKE}\npg_setting");
        apply(order, scene, "db", |text| text.replacen("pg_setting", &line, 1));
    })
    .of(&["db"]),
    command("rollback", 2, 5000, |order, scene| {
        harmless_apply(order, scene);
        // An apply that an earlier round has interrupted may refuse this one, which leaves the edit to the operator.
        if scene.cluster.order(order.host, &order.words) == Some(0) {
            order.file_before = None;
        }
        order.words += " --rollback";
    }),
    command("restore", 2, 9000, |order, scene| {
        task(order, scene, &format!("restore db {RESTORE_COMMAND}"));
        order.discards_rows = true;
    })
    .of(&["db"]),
    command("detach", 1, 3000, |order, scene| {
        task(order, scene, "detach db");
        order.undo = Some("postgresql --yes undo db".into());
    })
    .of(&["db"]),
    command("daemon-restart", 2, 1000, |order, _| order.words = "leave".to_owned()),
    command("daemon-stop-start", 1, 1500, |_, _| {}),
    command("role-primary", 1, 1500, |order, scene| set_role(order, scene.standby("job"), "primary")).of(&["job"]),
    command("role-away", 2, 1500, |order, scene| {
        let (host, role) = (scene.node_except(""), scene.random.pick(&["init", "secondary", "watchdog"]));
        set_role(order, host, role);
        order.undo = (role != "secondary").then(|| "role secondary job".to_owned());
    })
    .of(&["job"]),
    command("bulk-load", 1, 1000, |order, scene| {
        let load = "CREATE TABLE bulk AS SELECT n, md5(n::text) FROM generate_series(1, 200000) n";
        psql(order, scene, &["DROP TABLE IF EXISTS bulk", load, "CREATE INDEX ON bulk (md5)"]);
    })
    .of(&["db"]),
    command("long-lock", 1, 8000, |order, scene| {
        psql(order, scene, &["CREATE TABLE IF NOT EXISTS held ()", "LOCK held; SELECT pg_sleep(8)"]);
    })
    .of(&["db"]),
    command("drop-database", 1, 2000, |order, scene| {
        let name = if client_database() == "postgres" { "scratch" } else { "postgres" };
        psql(order, scene, &[&format!("DROP DATABASE IF EXISTS {name}"), &format!("CREATE DATABASE {name}")]);
        // A fault between the statements leaves the server without postgres, which the operator must create again.
        if name == "postgres" {
            order.undo = Some(order.words.clone());
        }
    })
    .of(&["db"]),
    command("slow-script", 1, 6000, |order, scene| {
        heavy_work(order, scene, "cache", format!("redis-cli -e -s {REDIS_SOCKET} EVAL \"{SLOW_SCRIPT}\" 0"));
        order.stops_service = true;
    })
    .of(&["cache"]),
    command("many-files", 2, 2000, |order, scene| {
        let script = "cd /var/lib/wiki; rm -rf cache; mkdir cache; head -c 10M /dev/urandom | split -b 20k - cache/";
        heavy_work(order, scene, "wiki", format!("sh -ec '{script}'"));
    })
    .of(&["wiki"]),
    command("snapshot-switchover", 2, 3000, |order, scene| {
        let primary = scene.cluster.site.machine(scene.primary("wiki"));
        // Files vanish while they are linked, so cp may fail.
        primary.shell("cd /var/lib; rm -rf snapshot; cp -al wiki snapshot 2>/dev/null || test -e snapshot/name");
        (order.resource, order.words) = ("wiki", "switchover wiki".to_owned());
    })
    .of(&["wiki"]),
    ALTER_TABLE,
];

pub(crate) const SWITCHOVER: Command = command("switchover", 4, 1000, |order, scene| {
    let target = scene.standby(order.resource);
    order.words = format!("switchover {} {}", order.resource, scene.random.pick(&["", target]));
});

pub(crate) const ALTER_TABLE: Command = command("alter-table", 2, 3000, |order, scene| {
    let load = "CREATE OR REPLACE TABLE bulk (PRIMARY KEY (seq)) SELECT seq, md5(seq) AS pad FROM seq_1_to_50000";
    heavy_work(order, scene, "shop", format!("{MARIADB} -e '{load}; ALTER TABLE bulk ADD INDEX (pad)'"));
})
.of(&["shop"]);

/// Takes the place of the command if a fault must strike alone.
pub(crate) const ONLY_LOOK: Command = command("look", 0, 100, |order, _| {
    order.resource = "job";
    order.words = "status".to_owned();
});

/// The operator's command in one round.
#[derive(Default)]
pub(crate) struct Order {
    /// The resource at which the faults are aimed.
    pub(crate) resource: &'static str,
    pub(crate) host: &'static str,
    /// The arguments of hastmonctl. Without any, the daemon gets SIGTERM instead.
    pub(crate) words: String,
    /// `words` and `undo` are shell commands instead, which run a client of the resource.
    pub(crate) is_client: bool,
    /// The arguments that the operator repeats after the fault, until they succeed.
    pub(crate) undo: Option<String>,
    /// The configuration before the operator's edit.
    pub(crate) file_before: Option<String>,
    /// The order is meant to cause an outage.
    pub(crate) stops_service: bool,
    /// The operator has agreed to lose the rows that the old timeline takes from now on.
    pub(crate) discards_rows: bool,
}

/// The cluster, and the random choices of a round.
pub(crate) struct Scene<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) random: Random,
}

impl Scene<'_> {
    pub(crate) fn member(&mut self) -> &'static str {
        self.random.pick(self.cluster.settings.members)
    }

    pub(crate) fn resource(&mut self, preferred: &[&'static str]) -> &'static str {
        self.cluster.settings.pick_resource(&mut self.random, preferred)
    }

    /// The node that runs a resource, or the first node if none does.
    pub(crate) fn primary(&self, resource: &str) -> &'static str {
        self.cluster.site.holder(resource).map_or("a", |node| node.name)
    }

    pub(crate) fn standby(&mut self, resource: &str) -> &'static str {
        self.node_except(self.primary(resource))
    }

    pub(crate) fn node_except(&mut self, except: &str) -> &'static str {
        let nodes: Vec<_> = self.cluster.site.nodes().map(|node| node.name).filter(|name| *name != except).collect();
        self.random.pick(&nodes)
    }
}

/// An order that lasts until the operator undoes it.
fn lasting(order: &mut Order, command: &str, undo: &str, subject: &str) {
    order.words = format!("{command} {subject}");
    order.undo = Some(format!("{undo} {subject}"));
}

fn set_role(order: &mut Order, host: &'static str, role: &str) {
    *order = Order { resource: "job", host, words: format!("role {role} job"), ..Order::default() };
}

/// A task of `hastmonctl postgresql` on the primary.
fn task(order: &mut Order, scene: &Scene, words: &str) {
    let (host, words) = (scene.primary("db"), format!("postgresql --yes {words}"));
    *order = Order { resource: "db", host, words, stops_service: true, ..Order::default() };
}

/// A client's command on the primary.
pub(crate) fn heavy_work(order: &mut Order, scene: &Scene, resource: &'static str, words: String) {
    *order = Order { resource, host: scene.primary(resource), words, is_client: true, ..Order::default() };
}

/// Pulls a later version on the primary, and restarts the stack once hastmon has seen the pull.
fn upgrade_image(order: &mut Order, scene: &mut Scene) {
    let primary = scene.cluster.site.machine(scene.primary("stack"));
    primary.shell(&format!("date +%s >{0} && sync {0} && touch {1}", stack::IMAGE, stack::FILE));
    pause(std::time::Duration::from_secs(2));
    (order.resource, order.words) = ("stack", "restart stack".to_owned());
}

fn psql(order: &mut Order, scene: &Scene, statements: &[&str]) {
    let mut words = format!("psql -X -v ON_ERROR_STOP=1 -h /run/postgresql -U postgres -d {}", client_database());
    for statement in statements {
        words += &format!(" -c '{statement}'");
    }
    heavy_work(order, scene, "db", words);
}

fn drain(order: &mut Order, scene: &mut Scene) {
    let (primary, standby) = (scene.primary(order.resource), scene.standby(order.resource));
    let command = scene.random.pick(&["drain", "drain --for-shutdown"]);
    lasting(order, command, "undrain", scene.random.pick(&[primary, primary, standby]));
}

fn stop(order: &mut Order, scene: &mut Scene) {
    order.stops_service = true;
    lasting(order, "stop", "start --yes", scene.random.pick(&[order.resource, order.resource, "all"]));
}

fn pause_resource(order: &mut Order, scene: &mut Scene) {
    lasting(order, "pause", "resume", scene.random.pick(&[order.resource, order.resource, "all"]));
}

/// Gives a lasting order without a fault, and makes its undoing the order of the round.
fn undo(prepare: fn(&mut Order, &mut Scene), order: &mut Order, scene: &mut Scene) {
    prepare(order, scene);
    scene.cluster.order(scene.member(), &order.words);
    pause(scene.random.ms(0, 1000));
    order.words = order.undo.clone().unwrap();
}

fn harmless_apply(order: &mut Order, scene: &mut Scene) {
    let setting = if scene.cluster.settings.has("db") { "work_mem " } else { "max_hooks " };
    change_number(order, scene, setting, 4..64);
}

/// Applies another value from `range` for the setting that follows `prefix`.
fn change_number(order: &mut Order, scene: &mut Scene, prefix: &str, range: Range<usize>) {
    let step = 1 + scene.random.below(range.len() - 1);
    let resource = if scene.cluster.settings.has("db") { "db" } else { order.resource };
    apply(order, scene, resource, |text| {
        let (before, rest) = text.split_once(prefix).unwrap();
        let (old, after) = rest.split_at(rest.find(|letter: char| !letter.is_ascii_digit()).unwrap());
        let new = range.start + (old.parse::<usize>().unwrap() - range.start + step) % range.len();
        format!("{before}{prefix}{new}{after}")
    });
}

/// Edits the file of a node, and applies it from there.
fn apply(order: &mut Order, scene: &mut Scene, resource: &'static str, edit: impl FnOnce(&str) -> String) {
    let node = scene.cluster.site.machine(scene.node_except(""));
    let before = node.read(CONFIG);
    node.save(CONFIG, &edit(&before));
    *order =
        Order { resource, host: node.name, words: "apply --yes".into(), file_before: Some(before), ..Order::default() };
}
