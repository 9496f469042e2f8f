//! The usage and help texts of the commands that act on the whole cluster, at most 80 columns wide.

pub(super) const CLUSTER_USAGE: &str = "hastmonctl cluster [--json | --probe] [-d] [-c config] [-n node]";

pub(super) const CLUSTER_HELP: &str = "\
Asks all nodes, and shows whether anything is wrong, then a table of the nodes
and a table of the resources. It works on any node, including a witness. The
exit code is 0 whatever it finds.

With --probe, it prints only the first line. The exit code is then 0 if all is
well, 1 for a warning, and 2 if a problem is critical or hastmon is down.";

pub(super) const REPORT_USAGE: &str = "hastmonctl report [-d] [-c config] [-n node] [-s statedir] > FILE";

pub(super) const REPORT_HELP: &str = "\
Prints the state of the cluster, this node's configuration, and from each node
its version, status, explanations and last events. It changes nothing. A node
that does not answer is named and left out, even if it is this one.

Secrets are masked. Names, addresses, paths and the output of scripts are not,
so read the report before you send it. Run it as root on a data node: only
there can hastmon recognize the passwords in the environment files of services.";

pub(super) const TAKEOVER_USAGE: &str = "hastmonctl takeover [-dy] [-c config] [-n node] RESOURCE...";

pub(super) const TAKEOVER_HELP: &str = "\
The way out when a resource is down and no node starts it by itself. Run it on
the node that should serve. It shows the copies and the loss, and asks whether
the missing hosts are off: one that is only cut off may still be serving.
It then ends a pause, stop, drain or detach, and waits for the start.
It refuses if a reachable node runs the resource or has better data, if another
host answers for its address, or if the data on this node has vanished.
On the last of two hosts, it interrupts nothing. That host then starts alone
after a reboot, and the other can be removed.
Exit code 1 if a resource does not run here, 64 if it is not confirmed.";

pub(super) const DRAIN_USAGE: &str = "hastmonctl drain [-dy] [-c config] [-n node] [--for-shutdown] NODE";

pub(super) const DRAIN_HELP: &str = "\
Moves every resource off NODE, one at a time, and keeps resources off it through
restarts and reboots, until undrain. NODE keeps voting. If a resource has
nowhere to go, nothing is moved. An interrupted drain can be repeated.

To reboot a host: drain it, reboot it, and undrain it when it is back. The last
line says whether the host can be shut down now. Scripts need --for-shutdown.

Run it on any node. It needs a quorum, and a secret in the configuration.
Exit code 1 if NODE is not fully drained. With --for-shutdown, exit code 75 if
it is drained but still needed.";

pub(super) const IS_PRIMARY_USAGE: &str = "hastmonctl is-primary [-d] [-c config] [-n node] RESOURCE";

pub(super) const IS_PRIMARY_HELP: &str = "\
Guards a job that must run on one node only. Any user may run it:

  0 3 * * * www-data /usr/sbin/hastmonctl is-primary wiki && /srv/wiki/digest

Exit code 1, without output, if the resource does not run here; 66 if there is
no such resource, 71 if hastmon does not answer.";

pub(super) const DETACH_USAGE: &str = "hastmonctl detach [--undo] [-dy] [-c config] [-n node] RESOURCE";

pub(super) const DETACH_HELP: &str = "\
Run this on the primary. The resource keeps running there, and starts at boot,
without failover. No other node starts it. PostgreSQL and MariaDB restart once.
You can then remove the resource, or hastmon, on all nodes.

If the command is interrupted, repeat it.";

pub(super) const UNDRAIN_USAGE: &str = "hastmonctl undrain [-d] [-c config] [-n node] NODE";

pub(super) const UNDRAIN_HELP: &str = "\
Lets NODE run resources again. Nothing moves back, unless failback is on.";

pub(super) const STOP_USAGE: &str = "hastmonctl stop [-dy] [-c config] [-n node] all|name...";

pub(super) const STOP_HELP: &str = "\
Stops resources wherever they run, and keeps them down through restarts and
power cuts, until start. A node that is away cannot start them when it returns.

Run it on any node. It needs a quorum, and a secret in the configuration.
Exit code 1 if a resource is not known to have stopped.";

pub(super) const ALERT_USAGE: &str = "hastmonctl alert --test [-d] [-c config] [-n node] [NODE]";

pub(super) const ALERT_HELP: &str = "\
Every node sends a test to each alert line that is in effect, because any node
may have to send a real alert. Such lines are:

  alert ops@example.org
  alert https://ntfy.example.org/TOPIC
  alert https://chat.example.org/hooks/TOKEN format=slack

Exit code 1 if a test was not sent; the output says why.";

pub(super) const START_USAGE: &str = "hastmonctl start [-dy] [-c config] [-n node] all|name...";

pub(super) const START_HELP: &str = "\
Ends a stop, and waits until the resources run. Run it on any node. It changes
no role: for a node in the role init, use hastmonctl role secondary NAME there.
It asks first if a resource has directories, and its last primary is unreachable
or drained: files that were changed there during the stop would be set aside.

Exit code 1 if a resource is not running, 64 if it is not confirmed.";

pub(super) const RESTART_USAGE: &str = "hastmonctl restart [-dy] [-c config] [-n node] RESOURCE [PART]";

pub(super) const RESTART_HELP: &str = "\
Stops the resource and starts it again on the same node. Run it on any node. If
the start fails, the resource is retried and fails over as usual.

With PART, the other parts keep running: hastmonctl restart db pgbouncer

To restart hastmon itself, which interrupts nothing: systemctl restart hastmon";
