//! The resource stack: a Compose stack with one container and a replicated bind mount. The engine is the mock
//! engine.sh, and the container runs stack.py, and may also run PostgreSQL.

use std::collections::BTreeSet;
use std::{fs, io};

use socket2::SockAddr;

use crate::cluster::machine::Machine;
use crate::cluster::protocols::Postgresql;
use crate::cluster::settings::Settings;
use crate::cluster::site::Site;
use crate::time::WAIT_TIMEOUT;

pub const PORT: u16 = 8082;
/// The container stores each number as a file in this directory.
pub const DATA: &str = "/var/lib/stack/data";
/// The container's program.
pub const PROGRAM: &str = "/var/lib/stack.py";
pub const FILE: &str = "/var/lib/stack/compose.yaml";
/// The version that the image's name refers to on a host. Without this file, it is 1.
pub const IMAGE: &str = "/var/lib/stack.version";
/// The version of the container on a host.
pub const STARTED_IMAGE: &str = "/var/lib/engine/image";
/// A host has this file once it has started a version on the data of a later one.
pub const DAMAGED: &str = "/var/lib/engine/damaged";
/// Shell commands that the container runs first, if a host has this file. It is unhealthy meanwhile.
pub const MIGRATION: &str = "/var/lib/stack.migration";

/// A link to PostgreSQL's programs, if the container runs that server.
const PROGRAMS: &str = "/var/lib/stack.bin";
/// The data is two levels below its volume, as in the official image, and the socket has a volume too.
const CREATE_DATABASE: &str = "cd /var/lib/stack; install -d -o postgres db sockets
    runuser -u postgres -- initdb --no-sync --wal-segsize=1 --locale=C --auth=trust db/18/docker
    echo \"listen_addresses = ''\nunix_socket_directories = '$PWD/sockets'\nrecovery_init_sync_method = syncfs
    shared_buffers = 16MB\nmax_wal_size = 4MB\nmin_wal_size = 2MB\ncheckpoint_timeout = 30s\" >>db/18/docker/postgresql.conf
    echo 'CREATE TABLE written (id bigint)' | runuser -u postgres -- postgres --single -F -D $PWD/db/18/docker postgres";

const COMPOSE_FILE: &str = "name: stack
services:
  web:
    image: web:1
    restart: always
    ports: ['8082:8082']
    volumes: ['./data:/data']
";

pub fn lines(settings: &Settings) -> String {
    // Unlike a real container, the mock's sees the host's files, and so counts as a user of the account postgres.
    let option = if settings.has_database_in_stack { " databases=allow\nlocal_path /var/lib/postgresql" } else { "" };
    format!("directory /var/lib/stack{option}\ncompose /var/lib/stack engine=docker")
}

/// Installs and starts the engine on a host that has just booted. hastmon searches this directory first.
pub fn mount(member: &Machine) {
    member.shell("mount -t tmpfs -o mode=755 none /usr/local/sbin");
    member.save("/usr/local/sbin/docker", include_str!("engine.sh"));
    member.shell("cd /usr/local/sbin; chmod +x docker; ln -s docker docker-compose; ./docker boot");
}

/// Only the first node begins with the stack's files.
pub fn install(node: &Machine, settings: &Settings) {
    node.save(PROGRAM, include_str!("stack.py"));
    node.shell("mkdir /var/lib/stack");
    if node.name == "a" {
        node.shell(&format!("mkdir {DATA}"));
        node.save(FILE, COMPOSE_FILE);
    }
    if settings.has_database_in_stack {
        node.shell(&format!("ln -s $(dirname $(realpath $(command -v initdb))) {PROGRAMS}"));
        if node.name == "a" {
            node.shell(CREATE_DATABASE);
        }
    }
}

/// The numbers of which the primary has both the file and the row. `replica recover` brings back only files.
pub fn committed(primary: &Machine) -> io::Result<Vec<String>> {
    let files = stored(primary)?;
    if !primary.path(PROGRAMS).is_symlink() {
        return Ok(files);
    }
    let socket = SockAddr::unix(primary.path("/var/lib/stack/sockets/.s.PGSQL.5432"))?;
    let rows = Postgresql::open(&socket, "postgres", "postgres", WAIT_TIMEOUT)?.query("SELECT id FROM written")?;
    let rows = BTreeSet::from_iter(rows);
    Ok(files.into_iter().filter(|number| rows.contains(number)).collect())
}

/// The numbers in a node's files.
pub fn stored(node: &Machine) -> io::Result<Vec<String>> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(node.path(DATA))? {
        let file = file?;
        let name = file.file_name().to_string_lossy().into_owned();
        if fs::read_to_string(file.path()).is_ok_and(|text| text.trim_end() == name) {
            numbers.push(name);
        }
    }
    Ok(numbers)
}

/// The numbers of the files that are anywhere on a node's disk, including those that were set aside.
pub fn files_anywhere(site: &Site) -> BTreeSet<u64> {
    let find = |node: &Machine| node.run(&["find", "/var/lib", "-regex", ".*/data/[0-9]+"], WAIT_TIMEOUT).1;
    let paths: String = site.nodes().filter(|node| node.is_on()).map(find).collect();
    paths.lines().filter_map(|path| path.rsplit_once("/data/")?.1.parse().ok()).collect()
}
