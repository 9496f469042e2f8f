//! The usage and help texts of hastmonctl, at most 80 columns wide. Shell completion and the manual pages use the
//! same wording.

pub(super) const CTL_USAGE: &str = "hastmonctl [-dhV] [-c config] [-n node] [--control socket] COMMAND ...";

pub(super) const ROLE_USAGE: &str = "\
hastmonctl role [-d] [-c config] [-n node] ROLE all|name...
       hastmonctl role --force [-dy] [-c config] [-n node] primary name...
where ROLE is init, primary, secondary (or standby), or watchdog (or witness)";

pub(super) const SWITCHOVER_USAGE: &str = "hastmonctl switchover [-dy] [-c config] [-n node] RESOURCE [NODE]";

pub(super) const SWITCHOVER_HELP: &str = "\
Run this on any node (without a secret: on the primary).

It stops the resource, hands the votes to NODE (default: the best node that is
ready), starts the resource there, and shows how long each step took. If no node
is ready, nothing is stopped. If the start on NODE fails, the resource returns.
The command waits for the result; interrupting it does not cancel the move.

Or run it on a standby, with that node's own name as NODE: the primary then
hands the resource over to it, regardless of priorities.

Exit code 1 if the resource has not moved, or if it has moved but its database
server fails a check there. The last line says which, and why.";

pub(super) const DRILL_USAGE: &str = "hastmonctl drill [-dy] [-c config] [-n N] [--json] RESOURCE [NODE]";

pub(super) const DRILL_HELP: &str = "\
Run this on any node (without a secret: the primary). It moves the resource to
NODE and back, N times, and shows how long each step took. The service is
interrupted 2 x N times, so the command asks for confirmation. It stops at the
first switchover that fails and shows where the resource runs. If interrupted
(Ctrl-C, TERM, HUP), it waits for the current switchover and moves the resource
back. Use --node to name this node, because -n is the number of rounds.

Exit code 1 if not all rounds completed, 64 if it cannot ask for confirmation.";

pub(super) const PAUSE_USAGE: &str = "hastmonctl pause [--for DURATION] [-d] [-c config] [-n node] all|name...";

pub(super) const PAUSE_HELP: &str = "\
While a resource is paused, no node starts it, stops it or takes it over.
Everything else continues. You can run this on any node. A pause survives
restarts of hastmon: a daemon that is stopped or upgraded leaves the resource
running.

The command waits briefly and shows how many nodes keep their votes for the
primary. With a quorum of them, the primary's daemon can be stopped safely.
Without one, the exit code is 1: stopping that daemon would stop the resource,
because another node could start it.

DURATION is a time as in the configuration: 90s, 30m, 1.5h, 7d; a year at most.";

pub(super) const RESUME_USAGE: &str = "hastmonctl resume [-d] [-c config] [-n node] all|name...";

pub(super) const RESUME_HELP: &str = "\
Ends a pause on all nodes. An unreachable node is informed when it returns;
until then, no node takes over a resource that its daemon left running. If it
will never return, run on another node: hastmonctl takeover NAME";

pub(super) const STATUS_USAGE: &str = "\
hastmonctl status [--json | --probe] [-d] [-c config] [-n node]
                  [all|name...]";

pub(super) const WATCH_USAGE: &str = "\
hastmonctl watch [-d] [-c config] [-n node] [-s statedir] [all|name...]";

pub(super) const WATCH_HELP: &str = "\
Shows a live view of all resources, the nodes of the selected resource, and the
latest events. Keys: j/k or arrows select, s switches over, p pauses, u resumes,
? shows help, q quits. Every change asks for confirmation. The view survives a
restart of the daemon.

Exit code 64 without a terminal.";

pub(super) const EXPLAIN_USAGE: &str = "hastmonctl explain [-v] [--json] [-d] [-c config] [-n node] [RESOURCE]";

pub(super) const EXPLAIN_HELP: &str = "\
Begins with the causes of any problem, and with what to do. The rest is this
node's view; if two nodes disagree, trust the one that runs the resource.
Without a name, it explains all resources, the worst first.

Exit code 1 if there is no resource of that name.";

pub(super) const CHECK_USAGE: &str = "hastmonctl check [--run] [--json] [-d] [-c config] [-n node]";

pub(super) const CHECK_HELP: &str = "\
Works without a daemon. If a daemon answers, the command also lists the nodes
whose configuration differs. Warnings do not change the exit code.

Exit code 78 if there is an error, otherwise 0.";

pub(super) const REPLICA_USAGE: &str = "hastmonctl replica [-dy] [--replace] [-c config] ACTION RESOURCE [NODE]";

pub(super) const REPLICA_HELP: &str = "\
Actions:                                                     Run it on:
  restart  stop a standby server and start it again          any node
  rebuild  REPLACE a standby's data with the primary's       NODE or the primary
  confirm  accept a LOSS of data that waits for a decision   NODE
  recover  bring back the files that a node has set aside    NODE
  discard  DELETE set-aside files and databases              any data node
  init     prepare new DRBD devices on all data nodes        any node

For one action: hastmonctl help replica ACTION";

pub(super) const IN_SYNC_USAGE: &str = "hastmonctl in-sync [-d] [-c config] [-n node] RESOURCE NODE...";

pub(super) const IN_SYNC_HELP: &str = "\
For a script with synchronous replication, on the primary. Only the primary and
the named nodes may be promoted from now on. Writes must already wait for them.

Exit code 0 once a quorum has recorded the change. After any other exit code,
either the old or the new set may be in force.";

pub(super) const TEST_EXEC_USAGE: &str = "hastmonctl test-exec [-dy] [-c config] [-n node] RESOURCE";

pub(super) const TEST_EXEC_HELP: &str = "\
Starts the resource on this node twice, stops it twice, runs status after each
step, and calls the script with an unknown event. The configured timeouts apply.
The resource is left stopped. A replicating script gets its own events instead,
and needs --yes, because its data is promoted.

The resource must have the role init here and must not run on any node; the
other nodes are asked. If one of them does not answer, if a vote for the
resource is still promised, or if the resource is paused, pass --yes to confirm
that it runs nowhere.

Exit code 1 if the script breaks the contract or the test was refused.";

pub(super) const UPGRADE_USAGE: &str = "hastmonctl upgrade [--no-pause] [-d] [-c config] [-n node]";

pub(super) const UPGRADE_HELP: &str = "\
Packages run this automatically. It checks the configuration with the new
version and has the service manager restart the daemon, without interrupting
resources. A daemon that was started by hand is restarted with the same options.

Nothing is changed if a check fails, or if a daemon or a worker in the cluster
is older than the last release.

Exit code 1 or higher if the new version is not running; the output says why.";

pub(super) const LEAVE_USAGE: &str = "hastmonctl leave [-d] [-c config] [-n node]";

pub(super) const LEAVE_HELP: &str = "\
Ends the daemon for a restart: no resource is stopped, and no other node takes
over. Running resources are stopped unless hastmon is started again before their
lease expires; paused resources keep running indefinitely. The next daemon keeps
the roles if it starts within 90 s of their last save; they are saved every
10 s. \"systemctl restart hastmon\" runs this command automatically.

  hastmonctl leave && hastmon";

pub(super) const MAN_USAGE: &str = "hastmonctl man [PAGE]";

pub(super) const MAN_HELP: &str = "\
The pages are hastmon (roles, failover, signals), hastmonctl (commands and their
output) and hastmon.conf (all settings, and the script). They are built into
this program, so they match its version and need no other software.";

pub(super) const COMPLETION_USAGE: &str = "hastmonctl completion bash|zsh|fish";

pub(super) const COMPLETION_HELP: &str = "\
bash: hastmonctl completion bash > /etc/bash_completion.d/hastmonctl
zsh:  hastmonctl completion zsh > a directory of $fpath, as _hastmonctl
fish: hastmonctl completion fish > ~/.config/fish/completions/hastmonctl.fish";

pub(super) const APPLY_USAGE: &str = "hastmonctl apply [--dry-run [--json]] [--rollback] [--overwrite]
                        [--wait time] [--restart name] [--at-once]
                        [-dy] [-c config] [-n node]
       hastmonctl apply --make-key [-c config]";

pub(super) const APPLY_HELP: &str = "\
Every node validates this node's configuration and its included files. If one
finds an error, nothing changes, and the exit code is 78. Otherwise the changes
and their effects are shown. After you confirm, each node writes the files and
reloads, in a safe order. The exit code is 75 if a node was not reached.

The other nodes need `remote_apply on` and the secret in their configuration.
With `apply_key`, this host needs the file apply.key beside its configuration.";

pub(super) const RELOAD_USAGE: &str = "hastmonctl reload [--dry-run] [-d] [-c config] [-n node]";

pub(super) const RELOAD_HELP: &str = "\
The daemon first checks the whole configuration. If it has errors, nothing
changes, every error is shown, and the exit code is 78. Resources whose settings
have not changed are not affected. If the new configuration moves the control
socket, name the old socket with --control, or send the daemon a HUP signal.";

pub(super) const HISTORY_USAGE: &str = "\
hastmonctl history [-d] [-c config] [-s statedir] [-n N] [--since T]
               [--level L] [--json] [-f | --cluster] [RESOURCE]";

pub(super) const HISTORY_HELP: &str = "\
Shows past events: roles, votes, leases, script calls with their last lines of
output, connections, complaints, refusals and operator commands. They are read
from files in the state directory, so the daemon need not run. Without -s, a
running daemon is asked which state directory it uses.

T is an age (30m, 2h, 3d, or seconds), a local time (01:30, 2026-11-23,
\"2026-11-23 01:30\"), or a time with a zone (2026-11-23T00:30:00Z).
Use --node to name this node, because -n is the number of events.

  hastmonctl history web --since 2h --level info
  hastmonctl history -f
  hastmonctl history --json | jq -r 'select(.kind == \"role_changed\").text'";

pub(super) const DUMP_USAGE: &str = "\
hastmonctl dump [--short [-o FILE]] [-d] [-c config] [-n node]";

pub(super) const SETUP_USAGE: &str = "\
hastmonctl setup [-c config] [--address ADDR/PREFIX] [--unit NAME]
               [--process COMMAND] [--exec PATH] [--postgresql DIR]
               [--redis FILE] [--drbd DEVICE [--mount DIR]] [--resource NAME]
               [--directory DIR] [--witness NAME=ADDR] [--fence PATH]
               [--compose DIR] [--local-path PATH] [--mariadb DIR]
               [--alert TO] [--deploy [--package FILE] [--yes]] [NAME=ADDR...]";

pub(super) const SETUP_HELP: &str = "\
With --deploy, checks all hosts through ssh, shows a plan, sets them up, and
waits until a failover would work. Repeat it after a failure, or to add or
replace a host. Without --deploy, only writes a new configuration on this host.
List the hosts in order of preference, or none to be asked.

  hastmonctl setup --deploy --package hastmon_*.deb a=192.0.2.1 b=192.0.2.2 \\
      --witness w=192.0.2.3 --address 192.0.2.10/24 --unit nginx

The same for the PostgreSQL database that runs on a:

  hastmonctl setup --deploy --package hastmon_*.deb a=192.0.2.1 b=192.0.2.2 \\
      --witness w=192.0.2.3 --address 192.0.2.11/24 \\
      --postgresql /var/lib/postgresql/17/main --set-aside

With --yes, the data of a standby is replaced only if you add --set-aside. Files
that differ in its directories are then REPLACED with those of the primary, and
Debian's unused database with a clone. The old data is kept on that standby.

Exit code 1 if the file exists or a step fails, 75 if a failover would not work
yet, 78 if the configuration is invalid or a host is not suitable.";

/// The template of `hastmonctl --help`. With the next prompt, it fits a terminal of 24 lines.
pub(super) const CTL_HELP: &str = "\
Usage: {usage}

Inspect                                 Operate
  cluster    all nodes and resources      switchover      move a resource
  status     this node in detail          drain, undrain  keep a node empty
  explain    why it runs there, or not    pause, resume   suspend failover
  watch      live status                  stop, start     keep a resource down
  history    past events                  restart         restart it in place
  is-primary  guard a cron job            drill           time a move and back

Configure                               Repair
  apply      put edits on all nodes       takeover    after a host is lost
  check      find problems                replica     restart or rebuild a copy
  dump       print all settings           postgresql  restore or upgrade
  setup      set up a cluster             role        set this node's role
  import     convert from keepalived      report      collect a bug report
  alert      send a test alert
  detach     give it back to systemd

Details: hastmonctl help COMMAND. More commands: hastmonctl help all
The manual and exit codes: hastmonctl man";

/// Takes the place of the last paragraph of [`CTL_HELP`] in `hastmonctl help all`.
pub(super) const RARE_COMMANDS: &str = "\
For scripts, packages and rare tasks
  reload      load edits on this node alone
  upgrade     restart the daemon with the installed version
  leave       end the daemon for a restart; its resources keep running
  test-exec   test a resource's script
  in-sync     record which copies have all writes, from a replicating script
  completion  print the completion for bash, zsh or fish

Details: hastmonctl help COMMAND. The manual and exit codes: hastmonctl man";

pub(super) const ROLE_HELP: &str = "\
Roles:
  primary    runs the resource
  secondary  or standby: keeps the resource stopped here, and takes over when
             the primary fails
  watchdog   or witness: votes, and never runs the resource
  init       STOPS the resource and its database server here. This node then
             takes nothing over, until you give it another role

To move a resource, run on any node: hastmonctl switchover NAME

--force: a primary starts its resource only after a quorum of the nodes has
voted for it, so that no two nodes run it. --force skips this wait, for when a
quorum is permanently lost. Use it only if you know that the other nodes are
off: a node that still runs the resource keeps running it, and data written by
both may be lost. The command asks for confirmation unless you pass --yes.
On a copy with acknowledged writes that the running primary lacks, --force stops
that primary and starts this copy. Prefer hastmonctl takeover, which compares
the copies first.";

pub(super) const STATUS_HELP: &str = "\
Exit code 1 if there is no resource of a given name.";

pub(super) const DUMP_HELP: &str = "\
Prints a valid configuration with every value that applies on this node; secrets
are hidden. The daemon is not contacted. Errors are reported with file, line and
column, and exit code 78.

--short prints the shortest configuration that means the same on every node,
which converts an old file to the current syntax. Comments are dropped and
included files are merged in. With -o, the file contains the secrets and has
mode 0600.";

/// Commands that users of other tools often try, each with a text that names the hastmonctl equivalent. `NAME` is
/// replaced by the arguments, `FIRST` by the first argument.
pub(super) const COMMAND_SUGGESTIONS: [(&[&str], &str); 8] = [
    (
        &["move", "migrate", "failover", "promote"],
        "\
To move a resource to another node:
  hastmonctl switchover NAME
If that node is dead, another one takes over automatically. If none does:
  hastmonctl explain FIRST
  hastmonctl takeover NAME",
    ),
    (
        &["log", "logs"],
        "\
To see past events and script output:
  hastmonctl history --resource FIRST
To follow new events:
  hastmonctl history -f --resource FIRST
For all resources and hastmon itself:
  hastmonctl history",
    ),
    (
        &["unpause", "unfreeze"],
        "\
To end a pause:
  hastmonctl resume NAME
To end a stop instead:
  hastmonctl start NAME",
    ),
    (
        &["maintenance", "freeze"],
        "\
To work on a service, which is then neither restarted nor moved:
  hastmonctl pause RESOURCE
To work on a host, after its resources have moved away:
  hastmonctl drain NODE
To keep a service down on all nodes:
  hastmonctl stop RESOURCE
To end these: hastmonctl resume, hastmonctl undrain, hastmonctl start",
    ),
    (
        &["standby", "demote"],
        "\
To move all resources off a node, and keep them off:
  hastmonctl drain NODE
To move one resource to a standby:
  hastmonctl switchover RESOURCE
To make this node a standby again after the role init:
  hastmonctl role standby RESOURCE",
    ),
    (
        &["rebuild", "reinit", "resync"],
        "\
To replace a standby's data with the primary's, run this there, or add its name:
  hastmonctl replica rebuild NAME",
    ),
    (
        &["restore", "recover"],
        "\
To replace a PostgreSQL database with a backup:
  hastmonctl postgresql restore FIRST COMMAND
To bring back the files that this node has set aside:
  hastmonctl replica recover FIRST
To return to the previous configuration:
  hastmonctl apply --rollback",
    ),
    (
        &["validate", "verify", "configtest"],
        "\
To check the configuration on this node:
  hastmonctl check
To have all nodes check it, and see what it would change:
  hastmonctl apply --dry-run",
    ),
];
