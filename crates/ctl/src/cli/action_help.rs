//! The help of each action of `replica` and `postgresql`, at most 80 columns wide.

/// The command, the action, and the text that follows both in the usage line.
pub(super) const ACTIONS: [(&str, &str, &str); 11] = [
    (
        "replica",
        "restart",
        "RESOURCE [NODE]

Stops the standby server on NODE (default: this node) and starts it again, for
example after a change of its settings. Run it on any node. It is refused for
the primary's server, and during a pause.

To restart the primary's server instead: hastmonctl restart RESOURCE",
    ),
    (
        "replica",
        "rebuild",
        "[-y] RESOURCE [NODE]

Asks, and then REPLACES the data on NODE (default: this node) with that of the
primary. Run it on that node or on the primary. NODE cannot take over until the
copy is complete. To follow the progress: hastmonctl status RESOURCE

If two copies conflict at a first start, run it on the node with the unwanted
one. If only the directories need a decision, the database is left alone.
If a directory of the primary was replaced or lost, run it there to give that
directory up for a standby's. Otherwise the primary's data is never replaced.",
    ),
    (
        "replica",
        "confirm",
        "[-y] RESOURCE

Run it on the node whose copy needs a decision. It shows what would be LOST,
asks, and then lets hastmon continue. A copy waits for this command if:

  - PostgreSQL has rows in unlogged tables, which its start would empty;
  - Redis has data that only its memory holds, and must be stopped;
  - Redis cannot load its files, and no primary runs;
  - a directory of the primary was replaced, unmounted or emptied. Its present
    content then counts, and the other nodes remove the files that it lacks.",
    ),
    (
        "replica",
        "recover",
        "[--replace] [-y] RESOURCE

Run it on the node that has set files aside; hastmonctl status lists them as
\"kept\". They are brought to the primary, unless it has or has deleted a file of
the same name. At a terminal, it lists them and asks.

With --replace it asks, and then puts those of one incident in place of the last
primary's files, which are kept. It refuses if other files have changed too.
First run: hastmonctl stop RESOURCE",
    ),
    (
        "replica",
        "discard",
        "[-y] RESOURCE [NODE]

Lists the files and data directories that all data nodes, or only NODE, have set
aside. It asks, and then DELETES them, which ends their warning. They may be the
only copies. Run it on any data node. The service's own files are not touched.",
    ),
    (
        "replica",
        "init",
        "[-y] RESOURCE

Shows what the new DRBD devices of all data nodes hold, asks, and then prepares
them. A device with recognized data becomes the source, and the other one is
OVERWRITTEN. Run it on any node. It can be repeated after a failure.",
    ),
    (
        "postgresql",
        "restore",
        "[-y] [--dry-run] RESOURCE COMMAND

Recovers the backup that the shell command COMMAND writes to $PGDATA, while the
database keeps running. It then asks, and REPLACES the database on all nodes
with that backup. With --dry-run, it only recovers the backup.",
    ),
    (
        "postgresql",
        "upgrade",
        "[-y] [--dry-run] [--link] [--all-nodes]
                  [--before-start COMMAND] RESOURCE DIR [OPTION...]

Changes to another major version, with the data in the new directory DIR. On the
primary it checks, asks, stops the database and runs pg_upgrade. Then run it on
each standby, which clones the primary; --all-nodes does that through ssh.
Each OPTION is one of the `postgresql` line, such as bin=DIRECTORY.",
    ),
    (
        "postgresql",
        "detach",
        "[-y] [--dry-run] RESOURCE

Makes the primary an ordinary server, so that hastmon can be removed. Prefer
hastmonctl detach RESOURCE, which also covers the other parts of the resource.",
    ),
    (
        "postgresql",
        "continue",
        "RESOURCE

Ends a task that was interrupted on this node. The task is finished if the new
data is complete, and is otherwise undone.",
    ),
    (
        "postgresql",
        "undo",
        "[-y] RESOURCE

Returns to the old data, unless the new data may have taken writes, or takes a
detached server back. On another node it asks, and then ends the task of a node
that does not answer. That node must be off, and its newer writes are LOST.",
    ),
];
