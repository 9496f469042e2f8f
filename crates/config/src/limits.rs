//! The defaults and limits of the configuration, with the reasons for them.

use super::{Algorithm, StopFailure};
use crate::time::Duration;
use crate::types::Role;

/// The path of the control socket.
pub const DEFAULT_CONTROL: &str = "/var/run/hastmonctl";
/// How long a peer may take to answer.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of failed starts after which a node gives up.
pub const DEFAULT_ATTEMPTS: u32 = 5;
/// The time between two heartbeats.
pub const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The default heartbeat interval in a file with `node` lines.
pub const SHORT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The algorithm for a `secret` outside of a `key`. It only matters with legacy nodes.
pub const DEFAULT_ALGORITHM: Algorithm = Algorithm::Sha256;
/// Number of complaints that a secondary tolerates.
pub const DEFAULT_COMPLAINT_COUNT: u32 = 3;
/// How long a complaint stays valid.
pub const DEFAULT_COMPLAINT_INTERVAL: Duration = Duration::from_secs(60);
/// The default priority. If two nodes are primary, the one with the lower number stays primary.
pub const DEFAULT_PRIORITY: i32 = 100;
/// How many resources may be starting on a node at once. A `start` is mostly one busy process plus disk I/O. This many
/// keep the cores of a typical server busy and leave time to renew leases. 1,000 resources that take 1 s each start in
/// about 1 min.
pub const DEFAULT_MAX_HOOKS: u32 = 16;
/// The default weight. Resources with a higher weight start first.
pub const DEFAULT_WEIGHT: i32 = 0;
/// The role taken when the daemon starts.
pub const DEFAULT_ROLE_ON_START: Role = Role::Init;
/// The time limit of the `start` hook.
pub const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of the `stop` hook when `kill` is supported. Most databases stop in half this time.
pub(super) const CLEAN_STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// For parts that can be killed at once, the default `kill_timeout` is the heartbeat interval divided by this.
pub(super) const KILL_TIMEOUT_DIVISOR: u32 = 3;
/// The lower bound of the default `kill_timeout`. A systemd unit takes 0.1 s, and more on a busy host.
pub(super) const MIN_DEFAULT_KILL_TIMEOUT: Duration = Duration::from_millis(300);
/// The time limit of the `status` hook.
pub const DEFAULT_STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of each of the other hooks.
pub const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of the `fence` script. A power switch may be slow.
pub const DEFAULT_FENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The head start of the node that fences first: the time that a power switch needs.
pub const DEFAULT_FENCE_DELAY: Duration = Duration::from_secs(5);
/// The action after a failed `stop`.
pub const DEFAULT_ON_STOP_FAILURE: StopFailure = StopFailure::Log;
/// The time between the starts of two attempts of a probe.
pub const DEFAULT_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of one attempt of a probe.
pub const DEFAULT_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of failed attempts in a row after which a probe has failed. One lost packet must not cause a failover.
pub const DEFAULT_PROBE_FALL: u32 = 2;
/// Number of successful attempts in a row after which a failed probe passes again.
pub const DEFAULT_PROBE_RISE: u32 = 2;
/// The directory for state that must survive a restart of the daemon.
pub const DEFAULT_STATEDIR: &str = if cfg!(target_os = "freebsd") { "/var/db/hastmon" } else { "/var/lib/hastmon" };
/// Disk space limit of the event history. An event takes 300 to 400 bytes and a failover a few dozen events. This holds
/// about 45,000 events: months of a healthy cluster, or hours of a flapping one.
pub const DEFAULT_HISTORY_BYTES: u64 = 16 << 20;
/// How far an asynchronous standby may lag and still be promoted, in bytes. Patroni has the same default.
pub const DEFAULT_MAX_LAG: u64 = 1 << 20;
/// The time limit of a planned `stop` of a built-in database, which first writes all changed data to disk.
pub(super) const DATABASE_STOP_TIMEOUT: Duration = Duration::from_secs(300);

/// The smallest useful history: a few failovers.
pub const MIN_HISTORY_BYTES: u64 = 64 << 10;
/// Enough for tens of millions of events. A larger value probably has the wrong unit.
pub const MAX_HISTORY_BYTES: u64 = 16 << 30;
/// The maximum configuration size, in bytes. The dump of 10,000 resources fits; anything longer is probably the wrong
/// file.
pub const MAX_FILE_LEN: usize = 8 << 20;
/// The maximum number of files in a configuration: one for each resource, plus some spare.
pub const MAX_FILES: usize = 10_100;
/// The maximum number of parts of a resource, besides addresses. A service with its file systems has about ten.
pub const MAX_PARTS: usize = 32;
/// The maximum number of addresses of a resource: a whole /24. They must fit into one message to its worker.
pub const MAX_ADDRESSES: usize = 256;
/// The longest name of a witness instance, in bytes. The paths of its sockets must stay short enough.
pub(super) const MAX_INSTANCE_LEN: usize = 24;
/// The parent of each witness instance's directory for its configuration and votes, as in hastmon-witness@.service.
pub const WITNESS_STATE_DIRECTORY: &str = "/var/lib/hastmon-witness";
/// The parent of each witness instance's directory for sockets, as in hastmon-witness@.service.
pub(super) const WITNESS_RUN_DIRECTORY: &str = "/run/hastmon-witness";
/// The maximum number of `check` and `require` lines of a resource on one node. Each runs at every interval, and a
/// service needs only a few.
pub const MAX_PROBES: usize = 32;
/// The shortest `interval` or `timeout` of a probe. Attempts never start closer together than this.
pub(super) const MIN_PROBE_TIME: Duration = Duration::from_millis(10);
/// The longest `interval` or `timeout` of a probe. A longer one is probably meant as milliseconds.
pub(super) const MAX_PROBE_TIME: Duration = Duration::from_secs(600);
/// The upper limit of `fall` and `rise`: over a quarter of an hour at the default interval.
pub(super) const MAX_PROBE_COUNT: u32 = 1000;
/// The maximum number of hosts of one `ping`. Each gets an echo request at every attempt.
pub(super) const MAX_PING_HOSTS: usize = 16;
/// The longest URL of a probe, in bytes. Every common web server accepts this length.
pub(super) const MAX_URL_LEN: usize = 2048;
/// The longest interface name on Linux, in bytes.
pub(super) const MAX_INTERFACE_LEN: usize = 15;
/// The longest systemd unit name, in bytes.
pub(super) const MAX_UNIT_LEN: usize = 255;
/// The maximum number of resources. Each may need a process, and more would not fit on one machine.
pub const MAX_RESOURCES: usize = 10_000;
/// The upper limit of `max_hooks`. It equals the maximum number of resources, so that no start has to be queued.
pub const MAX_MAX_HOOKS: u32 = 10_000;
/// The largest absolute value of `weight`: more than enough to order all resources.
pub const MAX_WEIGHT: i32 = 1_000_000;
/// The maximum number of remotes. Each one adds network traffic on every heartbeat.
pub const MAX_REMOTES: usize = 64;
/// The maximum number of addresses of one node: two networks, each with IPv4 and IPv6. Each address needs its own
/// connection.
pub const MAX_NODE_ADDRESSES: usize = 4;
/// The maximum number of nodes: one node plus its remotes.
pub const MAX_NODES: usize = MAX_REMOTES + 1;
/// The maximum number of friends. Each is resolved periodically and compared with every client's address.
pub const MAX_FRIENDS: usize = 256;
/// The longest name, in bytes. It keeps tables of nodes and resources readable and fits a string of protocol 0.
pub const MAX_NAME_LEN: usize = 255;
/// The shortest duration: the resolution of the daemon's timers.
pub const MIN_DURATION: Duration = Duration::from_millis(1);
/// The shortest `heartbeat_interval`. Each heartbeat runs `status`, and a process needs about this long to start and
/// exit.
pub const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest lease, in heartbeats. The lease is renewed at each heartbeat and must survive a late one.
pub const MIN_LEASE_HEARTBEATS: u32 = 2;
/// The longest duration, 30 days. A longer one probably has the wrong unit. In seconds it fits the int32 of protocol 0.
pub const MAX_DURATION: Duration = Duration::from_secs(30 * 24 * 3600);
/// The upper limit of `attempts`: effectively unlimited, but it fits the int32 of protocol 0.
pub const MAX_ATTEMPTS: u32 = 1_000_000;
/// The upper limit of `complaint_count`. A secondary stores the time of each complaint up to this count.
pub const MAX_COMPLAINT_COUNT: u32 = 10_000;
/// The longest path that every system can open, in bytes: PATH_MAX of FreeBSD without its NUL.
pub(super) const MAX_PATH_LEN: usize = 1023;
/// The longest path of a socket, in bytes: `sun_path` of FreeBSD without its NUL.
pub(super) const MAX_SOCKET_PATH_LEN: usize = 103;
/// The device for `hardware_watchdog on`: the first one that the kernel found.
pub const HARDWARE_WATCHDOG: &str = "/dev/watchdog";
